//! Removes expired messages while no new ones arrive. The leader proposes the removal, so that
//! every replica removes the same messages at the same log position.
//!
//! nats-server does this only for streams with subject delete markers, with one delete per message.
//! jetwake uses one purge for a run at the front. nats-server replicas understand both operations.

use crate::command::Message;
use crate::context::Context;
use crate::ids::Sequence;
use crate::stream::Stream;
use crate::stream::publish::Proposal;
use crate::stream::publish::inflight::{Leadership, Pending, PendingKind};
use crate::time::{Duration, Time};
use crate::wire::{MessageDelete, PurgeRequest, StreamPurge};

/// Maximum messages examined in one step.
const MAX_EXPIRED_PER_STEP: usize = 4096;
/// The pause after a step that left nothing. A message that arrives meanwhile makes the next unnecessary.
const STEP_INTERVAL: Duration = Duration::from_millis(250);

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
        let idle =
            |own: &&Leadership| own.expiring == 0 && own.ended.is_empty() && !self.is_applying();
        let leadership = self.leadership.as_deref().filter(idle)?;
        let next = self.wall.reaches(self.contents.lifetimes.next()?);
        Some(next.max(leadership.expire_after))
    }

    /// Handles an expired [`expiry_deadline`](Self::expiry_deadline).
    pub(in crate::stream) fn remove_ended(&mut self, context: &Context<'_>) {
        let due = self.expiry_deadline().is_some_and(|at| at <= context.now);
        let Some(leadership) = self.leadership.as_mut().filter(|_| due) else { return };
        leadership.expire_after = context.now + STEP_INTERVAL;
        let marked = self.contents.lifetimes.markers.enabled();
        if leadership.messages() > 0 && !marked {
            // The messages in flight will remove whatever has expired by their timestamps.
            return;
        }
        let now = context.wall_time().as_timestamp();
        let ended = self.contents.lifetimes.ended(&self.contents.index, now, MAX_EXPIRED_PER_STEP);
        if let Some(below) = ended.below {
            self.propose_purge_below(below);
        }
        match marked {
            true => self.end_with_markers(&ended.single),
            false => ended.single.into_iter().for_each(|sequence| self.propose_end(sequence)),
        }
        // A leader whose proposals are rejected keeps its pause.
        let removals = Some(self.contents.index.removals());
        if let Some(leadership) = self.leadership.as_mut().filter(|_| ended.has_more)
            && core::mem::replace(&mut leadership.removals_at_expiry, removals) != removals
        {
            leadership.expire_after =
                leadership.expire_after.min(self.contents.index.resume_at(context.now));
        }
    }

    pub(in crate::stream) fn propose_end(&mut self, sequence: Sequence) {
        let stream = self.config.name.clone();
        let delete = MessageDelete { stream, sequence, no_erase: true, ..MessageDelete::default() };
        let pending = Pending { request: None, kind: PendingKind::Delete };
        self.proposals.push_back(Proposal::json(delete.to_bytes(), pending));
    }

    pub(super) fn propose_purge_below(&mut self, before: Sequence) {
        let purge = StreamPurge {
            stream: self.config.name.clone(),
            last: self.contents.index.last(),
            request: Some(PurgeRequest { before, ..PurgeRequest::default() }),
            ..StreamPurge::default()
        };
        let pending = Pending { request: None, kind: PendingKind::Purge { end: Sequence::ZERO } };
        self.proposals.push_back(Proposal::json(purge.to_bytes(), pending));
    }
}
