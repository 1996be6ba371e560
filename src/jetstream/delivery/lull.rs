//! Keeps back the steps that no client waits for, while a consumer waits for its stream's next message.
//!
//! They are the deliveries that have left under a [reservation](super::reservations), and plain acks. The
//! next reservation takes them along. With a record of their own, the next publish would wait for its fsync.

use super::turn::Turn;
use crate::consumer::Consumer;
use crate::ids::Index;
use crate::time::{Duration, Time};
use crate::wire::RetentionPolicy;

const MAX_DELAY: Duration = Duration::from_millis(5);
/// The most bytes of steps that are kept back.
const MAX_BYTES: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct Lull {
    is_on: bool,
    /// The start of the last lull, and the last step that it has kept back.
    began: Time,
    through: u64,
    /// The last step that was left to the leader to send, and the leader's last record at that time.
    released: (u64, Index),
    /// The last step that is in a record. A released one may still be queued behind a full pipeline.
    sent: u64,
    /// Whether a client has begun to wait for the steps.
    is_awaited: bool,
}

impl Lull {
    /// Decides after a run whether the proposed steps wait. `is_idle` says that the consumer would reserve
    /// the next message. `awaited` has the steps that its messages and reservations wait for, newest first.
    pub(super) fn review(
        &mut self,
        turn: &mut Turn<'_>,
        is_idle: bool,
        mut awaited: impl Iterator<Item = u64>,
    ) {
        let (now, last_record) = (turn.context.now, turn.raft.last_index());
        if last_record > self.released.1 {
            self.sent = self.sent.max(self.released.0);
        }
        // Under another policy, a publish or a request for the stream's info may wait for an ack.
        let keeps_messages =
            turn.source.is_some_and(|it| it.stream.config().retention == RetentionPolicy::Limits);
        let is_awaited = core::mem::take(&mut self.is_awaited);
        let may_wait = is_idle
            && !is_awaited
            && keeps_messages
            && turn.context.common.defers_commits
            && (1..=MAX_BYTES).contains(&turn.raft.queued_bytes())
            && awaited.all(|step| step <= self.sent);
        if may_wait && !self.is_on {
            self.began = now;
        }
        self.is_on = may_wait && now < self.began + MAX_DELAY;
        turn.raft.keeps_proposals = self.is_on;
        if self.is_on {
            self.through = turn.consumer.steps_proposed();
        } else if turn.raft.queued_bytes() > 0 {
            self.released = (turn.consumer.steps_proposed(), last_record);
        } else {
            self.sent = turn.consumer.steps_proposed();
        }
    }

    /// Whether the consumer's committed state lacks a step that was kept back at this time. If so, the
    /// next run ends the lull.
    pub(super) fn await_steps(&mut self, consumer: &Consumer, at: Time) -> bool {
        let lacks_steps = self.began <= at && consumer.steps_committed() < self.through;
        self.is_awaited |= lacks_steps && self.is_on;
        lacks_steps
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.is_on.then(|| self.began + MAX_DELAY)
    }
}
