//! When a stream's messages count as expired, and when its leader may remove more.

use super::remover::STEP_INTERVAL;
use crate::command::Message;
use crate::context::Context;
use crate::ids::Sequence;
use crate::stream::Stream;
use crate::time::Time;

/// The time within which a leader normally removes an expired message.
const GRACE: i64 = 2 * STEP_INTERVAL.as_nanos() as i64;

/// The state of a stored message on this node's clock. Only a live one is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Age {
    Live,
    /// Its removal is imminent. A reader skips it, or at the front of a busy stream it would always wait.
    Expired,
    /// Its removal is late, so this node's clock may be wrong. A reader waits for the leader's decision.
    Overdue,
}

impl Stream {
    /// The state of a stored message at this wall-clock time.
    pub(crate) fn age_of(&self, message: &Message, now: Time) -> Age {
        let message = (message.sequence, message.time.as_timestamp(), &message.header[..]);
        let has_ended =
            |time| self.contents.lifetimes.has_ended(&self.contents.index, message, time);
        match now.as_timestamp().saturating_sub(self.clock_lead) {
            now if !has_ended(now) => Age::Live,
            now if has_ended(now.saturating_sub(GRACE)) => Age::Overdue,
            _ => Age::Expired,
        }
    }

    /// Whether some message may be [overdue](Age::Overdue) at this wall-clock time.
    pub(crate) fn may_be_overdue(&self, now: Time) -> bool {
        self.contents.lifetimes.next().is_some_and(|next| {
            next.saturating_add(GRACE) <= now.as_timestamp().saturating_sub(self.clock_lead)
        })
    }

    /// Whether some message has a limited lifetime.
    pub(crate) fn may_expire(&self) -> bool {
        self.contents.lifetimes.next().is_some()
    }

    /// Adopts the node's new wall-clock offset.
    pub(crate) fn wall_clock_changed(&mut self, context: &Context<'_>) {
        self.wall = context.pace.wall;
        self.contents.schedules.reset_retries();
    }

    /// The time of the leader's next expiry step. `None` while earlier removals are still pending.
    pub(in crate::stream) fn expiry_deadline(&self) -> Option<Time> {
        self.leadership().filter(|own| !own.is_removing() && !self.is_applying())?;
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
