//! Notices that a consumer's stream went back, and finds the message at which the consumer goes on.
//!
//! Invariant: the leader delivers nothing before the local replica of the stream has confirmed the
//! consumer's trail.

use super::pulls::REPLICA_WAIT;
use super::turn::{Source, Task, Turn};
use crate::ids::{GroupId, Sequence};
use crate::internal::trail::Landmark;
use crate::internal::work::Exhausted;
use crate::raft::ReadIndex;
use crate::stream::index::StreamIndex;
use crate::time::Time;
use crate::wire::ConsumerOp;

/// The state of one leadership's comparison of the trail with the stream.
#[derive(Debug, Default)]
pub(super) struct Rewind {
    /// The group of the stream's replica that the other fields refer to.
    replica: Option<GroupId>,
    /// Whether that replica has confirmed the trail.
    is_confirmed: bool,
    /// The time since which that replica ends before the trail, or was last asked about that.
    behind_since: Option<Time>,
    /// The read that tells a replica which lags from a stream that went back.
    pub(super) read: Option<ReadIndex>,
    /// The last first delivery.
    delivered: Landmark,
    /// The end of the trail, including the steps in flight.
    end: Sequence,
    /// The last of those steps.
    step: u64,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Confirmed,
    /// The replica ends before the trail, or a step that changes the trail is in flight.
    Open,
    /// The consumer has passed other messages than the stream's after this sequence.
    WentBack(Sequence),
}

impl Rewind {
    /// Compares the trail with the stream, unless this replica of it has confirmed that.
    pub(super) fn compare(&mut self, turn: &mut Turn<'_>) -> Result<Finding, Exhausted> {
        let replica = turn.source.map(|source| source.id);
        if self.replica != replica {
            // Another replica may be of another history.
            *self = Self { replica, step: self.step, ..Self::default() };
        }
        let Some(source) = turn.source else { return Ok(Finding::Open) };
        if self.is_confirmed {
            return Ok(Finding::Confirmed);
        }
        if source.is_applying || self.step > turn.consumer.steps_committed() {
            return Ok(Finding::Open);
        }
        let (trail, index) = (&turn.consumer.extensions.trail, source.index);
        self.end = trail.end();
        let is_past_end = self.end > index.last();
        if trail.check(index)? || is_past_end && self.is_current(source) {
            return Ok(Finding::WentBack(trail.parting(index)?.passed));
        }
        if is_past_end {
            self.ask_leader(turn);
            return Ok(Finding::Open);
        }
        *self = Self { replica, is_confirmed: true, end: self.end, ..Self::default() };
        Ok(Finding::Confirmed)
    }

    /// Whether the replica has applied all that the stream had committed when it was asked.
    fn is_current(&self, Source { raft, applied, .. }: Source<'_>) -> bool {
        self.read.is_some_and(|read| raft.is_readable(read) == Ok(true))
            && applied >= raft.handed().index
    }

    /// Starts a read if the replica does not catch up by itself, or the last one has failed.
    fn ask_leader(&mut self, turn: &mut Turn<'_>) {
        let now = turn.context.now;
        let read = self.read.zip(turn.source);
        let is_asked = read.is_some_and(|(read, source)| source.raft.is_readable(read).is_ok());
        if !is_asked && now.since(*self.behind_since.get_or_insert(now)) >= REPLICA_WAIT {
            self.behind_since = Some(now);
            turn.shared.tasks.push(Task::ReadStream);
        }
    }

    pub(super) const fn note_delivery(&mut self, landmark: Landmark) {
        self.delivered = landmark;
    }

    /// Adds the consumer's position to its trail, if it has moved on.
    pub(super) fn record_position(&mut self, turn: &mut Turn<'_>) {
        let position = turn.consumer.projected().delivered.stream;
        let Some(source) = turn.source.filter(|_| self.is_confirmed && position > self.end) else {
            return;
        };
        let landmark = Landmark::at(source.index, position.min(source.index.last()));
        let landmark = landmark.filter(|_| !source.is_applying).unwrap_or(self.delivered);
        let is_readable = turn.raft.has_only_jetwake_members();
        if landmark.sequence > self.end && is_readable && turn.has_room() {
            self.propose(turn, landmark);
        }
    }

    /// Takes the trail back to a sequence. Returns the first message to deliver again, if there is one.
    pub(super) fn go_back(
        &mut self,
        turn: &mut Turn<'_>,
        index: &StreamIndex,
        common: Sequence,
    ) -> Option<Sequence> {
        let state = turn.consumer.projected();
        // A reset forgets the unacknowledged messages, so it must not pass over them.
        let open = state.pending.keys().take(1).chain(state.redelivered.keys().take(1));
        let start = Sequence::new(turn.consumer.config().opt_start_seq);
        let from = open.fold(common.next().max(start), |from, open| from.min(*open));
        let from = (common < state.delivered.stream).then_some(from);
        if let Some(stream) = from {
            turn.propose(&ConsumerOp::ResetSequence { stream, reply: bytes::Bytes::new() });
        }
        self.propose(
            turn,
            Landmark::at(index, common).unwrap_or(Landmark { sequence: common, time: 0 }),
        );
        *self = Self { step: self.step, ..Self::default() };
        from
    }

    fn propose(&mut self, turn: &mut Turn<'_>, Landmark { sequence, time }: Landmark) {
        turn.propose(&ConsumerOp::Passed { stream: sequence, timestamp: time });
        self.end = sequence;
        self.step = turn.consumer.steps_proposed();
    }
}
