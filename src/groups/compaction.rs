//! Decides when a group's state machine takes a snapshot, and responds to those who have asked for one.

use alloc::format;

use bytes::Bytes;

use super::error_answer;
use super::group::{Group, StateMachine};
use super::memory::Thresholds;
use crate::cluster::meta::Meta;
use crate::command::Answer;
use crate::context::Context;
use crate::raft::{LogMemory, Raft};
use crate::stream::Stream;
use crate::time::{Duration, Time};
use crate::wire::ApiError;

/// The least time between two snapshots for a full follower.
const RELIEF_PAUSE: Duration = Duration::from_secs(1);

/// Takes snapshots of a stream in memory for a full follower. That one takes no records with messages,
/// so only a snapshot tells it of the later removals which would make room.
#[derive(Debug, Default)]
pub(super) struct Relief {
    /// The stream's count of removals at the last such snapshot, and the earliest time for the next.
    removals: u64,
    after: Time,
}

impl Relief {
    fn is_due(&mut self, now: Time, stream: &Stream, raft: &Raft) -> bool {
        let removals = stream.index().removals();
        let is_due =
            removals != self.removals && now >= self.after && LogMemory::has_full_follower(raft);
        if is_due {
            *self = Self { removals, after: now + RELIEF_PAUSE };
        }
        is_due
    }
}

impl Group {
    /// Starts a snapshot when the log has grown enough, and tries again when it has grown by the
    /// same amount. Log catchups in progress delay it for a while.
    pub(super) fn compact_log(&mut self, context: &mut Context<'_>) {
        if let (true, StateMachine::Stream(stream)) = (self.in_memory, &self.machine) {
            self.compaction_requested |= self.relief.is_due(context.now, stream, &self.member.raft);
        }
        if self.compaction_requested
            && self.stream().is_none_or(Stream::is_current)
            && self.meta().is_none_or(Meta::may_snapshot)
            && self.member.raft.may_snapshot(true).is_ok()
        {
            // If this attempt fails, the disk asks again when the log has changed.
            self.compaction_requested = false;
            self.begin_snapshot(context);
        }
        let Thresholds { usual: step, forced } = Thresholds::of(self, context);
        let bytes = match self.member.raft.log_bytes() < step {
            true => 0,
            false => self.member.raft.compactable().bytes,
        };
        if bytes < step {
            self.snapshot_tried = 0;
        }
        let due = self.snapshot_tried.saturating_add(step);
        if bytes < due || self.member.raft.may_snapshot(bytes >= forced).is_err() {
            return;
        }
        // A rejected snapshot costs as much, and an immediate retry would be rejected too.
        if self.begin_snapshot(context) {
            self.snapshot_tried = bytes;
        }
    }

    /// Returns whether the state machine began a snapshot, or was asked for one.
    pub(super) fn begin_snapshot(&mut self, context: &mut Context<'_>) -> bool {
        match &mut self.machine {
            StateMachine::Plain(_) => self.ask_for_snapshot(context),
            StateMachine::Stream(stream) => stream.snapshot(context),
            StateMachine::Consumer(_) => self.snapshot_consumer(context),
            StateMachine::Meta(_) => self.snapshot_meta(context),
        }
    }

    pub(super) fn answer_snapshots(&mut self, context: &mut Context<'_>) {
        let writes = match &mut self.machine {
            StateMachine::Plain(plain) => {
                match plain.settle_snapshot(context, self.id, &self.member.raft) {
                    None => return,
                    Some(true) => false,
                    Some(false) => {
                        let description = "the state machine did not complete a snapshot".into();
                        let error = ApiError { description, ..ApiError::CLUSTER_NOT_AVAIL };
                        let fail = |id| context.out.answer(id, error_answer(error.clone()));
                        return self.snapshot_requests.drain(..).for_each(fail);
                    }
                }
            }
            StateMachine::Stream(stream) => {
                stream.snapshotting() || self.member.raft.snapshotting()
            }
            StateMachine::Meta(meta) => {
                meta.snapshotting.is_some() || self.member.raft.snapshotting()
            }
            StateMachine::Consumer(_) => self.member.raft.snapshotting(),
        };
        // A halted member never finishes its snapshot.
        if self.snapshot_requests.is_empty() || writes && !self.member.raft.stands_aside() {
            return;
        }
        for id in self.snapshot_requests.drain(..) {
            let answer =
                format!("{{\"compacted\":{}}}", self.member.raft.status().first.previous());
            context.out.answer(id, Answer::Json(Bytes::from(answer.into_bytes())));
        }
    }
}
