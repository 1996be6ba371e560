//! Decides when a group's state machine takes a snapshot, and responds to those who have asked for one.

use alloc::boxed::Box;
use alloc::format;
use core::mem::replace;

use super::group::{Group, StateMachine};
use super::memory::Thresholds;
use crate::cluster::meta::Meta;
use crate::ids::Index;
use crate::internal::context::Context;
use crate::internal::response::Response;
use crate::raft::{LogMemory, Raft};
use crate::stream::Stream;
use crate::time::{Duration, Time};
use crate::wire::ApiError;

/// The time without progress after which a follower counts as full, and the least between two snapshots for it.
const RELIEF_PAUSE: Duration = Duration::from_secs(1);

/// Takes snapshots of a stream in memory for a full follower, which takes no committed records with
/// messages. Only a snapshot tells it of the later removals that would make room. If the leader needs
/// it for a quorum, only a snapshot lets it take the next records, such as a purge.
#[derive(Debug)]
pub(super) struct Relief {
    /// The end of the follower's log.
    lags_at: Index,
    /// The time of the next look, and the stream's last applied record at the one before.
    after: Time,
    applied: Index,
    /// The stream's count of removals at the last such snapshot.
    removals: u64,
}

impl Relief {
    /// Follows the slowest follower, and returns whether a snapshot is due.
    fn review(
        slot: &mut Option<Box<Self>>,
        context: &Context<'_>,
        stream: &Stream,
        raft: &Raft,
    ) -> bool {
        let Some(lags_at) = LogMemory::lagging_at(raft, context) else {
            *slot = None;
            return false;
        };
        let (after, applied) = (context.now + RELIEF_PAUSE, stream.applied());
        let relief =
            slot.get_or_insert_with(|| Box::new(Self { lags_at, after, applied, removals: 0 }));
        if context.now < relief.after {
            return false;
        }
        relief.after = after;
        let is_full = replace(&mut relief.lags_at, lags_at) == lags_at;
        let is_stuck =
            replace(&mut relief.applied, applied) == applied && raft.last_index() > applied;
        let removals = stream.index().removals();
        is_full
            && (replace(&mut relief.removals, removals) != removals
                || is_stuck && raft.compactable().bytes > 0)
    }
}

impl Group {
    /// Starts a snapshot when the log has grown enough, and tries again when it has grown by the
    /// same amount. Log catchups in progress delay it for a while.
    pub(super) fn compact_log(&mut self, context: &mut Context<'_>) {
        if let StateMachine::Stream(stream) = &self.machine
            && self.in_memory
            && context.common.allowed.has_budget()
        {
            self.compaction_requested |=
                Relief::review(&mut self.relief, context, stream, &self.member.raft);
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
                        let fail = |id| context.out.answer(id, Response::error(error.clone()));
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
        if self.snapshot_requests.is_empty() || writes && !self.member.raft.is_halted() {
            return;
        }
        for id in self.snapshot_requests.drain(..) {
            let answer =
                format!("{{\"compacted\":{}}}", self.member.raft.status().first.previous());
            context.out.answer(id, Response::done(answer));
        }
    }
}
