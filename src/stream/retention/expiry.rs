//! The instant at which a message expires, and when a leader may remove more.
//!
//! Invariant: a message expires when its removal is applied, and so at one log position for all
//! observers. Nobody hides a stored message. An observer that meets one whose time has passed waits
//! for that removal.

use super::remover::STEP_INTERVAL;
use crate::command::Message;
use crate::ids::Sequence;
use crate::internal::context::Context;
use crate::stream::Stream;
use crate::stream::contents::Contents;
use crate::time::Time;

/// The time within which a leader normally removes a message whose time has passed.
const GRACE: i64 = 2 * STEP_INTERVAL.as_nanos() as i64;

/// The stored messages whose time had passed at one instant of the leader's clock.
#[derive(Clone, Copy)]
pub(crate) struct Expiring<'a> {
    contents: &'a Contents,
    at: i64,
}

impl Expiring<'_> {
    /// Only those whose removal is late. A reader at the front of a busy stream would otherwise wait
    /// for ever.
    pub(crate) const fn overdue(self) -> Self {
        Self { at: self.at.saturating_sub(GRACE), ..self }
    }

    /// Whether a message is one of them.
    pub(crate) fn contains(self, message: &Message) -> bool {
        let Contents { lifetimes, index, .. } = self.contents;
        let parts = (message.sequence, message.time.as_timestamp(), &message.header[..]);
        lifetimes.has_ended(index, parts, self.at) && index.contains(message.sequence)
    }

    /// Whether any is known without a search.
    pub(crate) fn any(self) -> bool {
        self.contents.lifetimes.has_due(&self.contents.index, self.at)
    }
}

impl Stream {
    /// The messages that await their removal, as of this time on this node's wall clock.
    pub(crate) const fn expiring(&self, time: Time) -> Expiring<'_> {
        let at = time.as_timestamp().saturating_sub(self.clock_lead);
        Expiring { contents: &self.contents, at }
    }

    /// Whether some message has a limited lifetime.
    pub(crate) fn may_expire(&self) -> bool {
        self.contents.lifetimes.next().is_some()
    }

    /// Adopts the node's new wall-clock offset.
    pub(crate) fn wall_clock_changed(&mut self, context: &Context<'_>) {
        self.wall = context.common.wall;
        self.contents.schedules.reset_retries();
    }

    /// The time of the leader's next expiry step. `None` while earlier removals are still pending.
    pub(in crate::stream) fn expiry_deadline(&self) -> Option<Time> {
        let own = self.leadership().filter(|own| !own.is_removing() && !self.is_applying())?;
        // A message in flight removes whatever has ended by its timestamp, unless that needs a marker.
        if own.messages() > 0 && !self.contents.lifetimes.markers.enabled() {
            return None;
        }
        self.remover.deadline(&self.contents, self.wall)
    }

    /// Whether this replica leads, and its earlier removals are all applied or rejected. Expiry
    /// goes first, because it waits for the same condition.
    pub(crate) fn may_release(&self, now: Time) -> bool {
        self.leadership().is_some_and(|own| !own.is_removing() && own.is_configured())
            && !self.is_applying()
            && !self.remover.has_proposals()
            && self.expiry_deadline().is_none_or(|at| at > now)
    }

    /// Proposes to remove messages that consumers no longer need, given in ascending order.
    pub(crate) fn release(&mut self, sequences: &[Sequence]) {
        self.remover.release(&self.config, &self.contents.index, sequences);
    }
}
