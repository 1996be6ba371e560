//! The core's side of a plain group: committed entries are dispatched to the driver unchanged.

use alloc::collections::VecDeque;
use alloc::format;

use bytes::Bytes;

use super::refusal;
use crate::command::{Answer, CheckpointUpdate, Command, Success};
use crate::context::Context;
use crate::ids::{GroupId, Index, RequestId};
use crate::outbox::Outbox;
use crate::raft::{Committed, Installed, Raft};
use crate::time::Time;
use crate::wire::{ApiError, EntryKind};

/// The times that the state machine is asked for a requested snapshot, one heartbeat apart.
const SNAPSHOT_ATTEMPTS: u8 = 10;

/// The pending proposals of a plain group, and the progress of its state machine.
#[derive(Debug, Default)]
pub(crate) struct Plain {
    /// The uncommitted proposals of this leadership, in order. `None` stands for a forwarded
    /// proposal, which has no local client.
    waiting: VecDeque<Option<RequestId>>,
    /// The last record that the state machine held at its start, until the log is known to have it.
    pub(super) recovered: Index,
    /// The bytes in `unprocessed` at which dispatching waits; `None` if it never does.
    pub(super) window: Option<u64>,
    /// The dispatched records that are not processed, with their sizes, and the sum of those.
    unprocessed: (VecDeque<(Index, u64)>, u64),
    requested: Option<RequestedSnapshot>,
}

/// A snapshot that a client waits for.
#[derive(Debug)]
struct RequestedSnapshot {
    /// The record that it must cover.
    through: Index,
    /// The time at which to ask the state machine again; `None` while a snapshot is in progress.
    ask_at: Option<Time>,
    attempts: u8,
}

impl Plain {
    /// Proposes a local client's entry, to respond once it is committed.
    pub(super) fn propose(
        &mut self,
        context: &Context<'_>,
        raft: &mut Raft,
        id: RequestId,
        entry: &[u8],
    ) -> Result<(), ApiError> {
        self.check_room(context)?;
        let encode = |buffer: &mut alloc::vec::Vec<u8>| buffer.extend_from_slice(entry);
        raft.propose(context, EntryKind::Normal, entry.len(), encode).map_err(refusal)?;
        self.waiting.push_back(Some(id));
        Ok(())
    }

    /// Refuses a proposal if too many wait for a slow state machine.
    pub(super) fn check_room(&self, context: &Context<'_>) -> Result<(), ApiError> {
        let is_full =
            self.window.is_some() && self.waiting.len() >= context.limits.publishes_in_flight;
        if is_full { Err(ApiError::INSUFFICIENT_RESOURCES) } else { Ok(()) }
    }

    /// Notes the state machine's progress. Returns whether it takes another record.
    pub(super) fn processed(&mut self, through: Index) -> bool {
        let (records, total) = &mut self.unprocessed;
        while let Some((_, bytes)) = records.pop_front_if(|(index, _)| *index <= through) {
            *total -= bytes;
        }
        self.window.is_none_or(|window| records.is_empty() || *total < window)
    }

    /// Halts a member whose state machine holds records that its complete log does not. The two then
    /// belong to different histories.
    pub(super) fn check_recovered(&mut self, context: &mut Context<'_>, raft: &mut Raft) {
        if self.recovered > Index::ZERO && !raft.is_opening() && raft.is_intact() {
            let (applied, last) = (core::mem::take(&mut self.recovered), raft.last_index());
            if applied > last {
                let why = format!(
                    "the state machine has applied record {applied}, but the group's log ends at \
                     {last}: delete the state machine's data"
                );
                raft.stop(context, why);
            }
        }
    }

    /// Requests a snapshot of the dispatched records.
    pub(super) fn request_snapshot(&mut self, raft: &Raft) {
        let through = raft.handed().index;
        self.requested = Some(RequestedSnapshot { through, ask_at: None, attempts: 0 });
    }

    /// Asks the state machine for the requested snapshot. Returns whether it is on disk, or `None`
    /// while that is open.
    pub(super) fn settle_snapshot(
        &mut self,
        context: &mut Context<'_>,
        group: GroupId,
        raft: &Raft,
    ) -> Option<bool> {
        let requested = self.requested.as_mut()?;
        let is_done = raft.compacted() >= requested.through;
        if !is_done && !raft.stands_aside() {
            if raft.snapshotting() {
                requested.ask_at = None;
                return None;
            }
            if requested.ask_at.is_some_and(|due| context.now < due) {
                return None;
            }
            if requested.attempts < SNAPSHOT_ATTEMPTS {
                requested.attempts += 1;
                requested.ask_at = Some(context.now + context.timers.heartbeat);
                let news = CheckpointUpdate::Wanted { frees: raft.compactable() };
                context.out.push(Command::Checkpoint { group, news });
                return None;
            }
        }
        self.requested = None;
        Some(is_done)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.requested.as_ref()?.ask_at
    }

    /// Records an accepted proposal that another member forwarded.
    pub(super) fn forwarded(&mut self) {
        self.waiting.push_back(None);
    }

    /// Dispatches a committed record, and responds to the clients that proposed its entries.
    /// Returns whether it had entries to dispatch.
    pub(super) fn apply(
        &mut self,
        group: GroupId,
        committed: &Committed,
        own: bool,
        out: &mut Outbox,
    ) -> bool {
        let entries = committed.entry.entries.data_of(EntryKind::Normal);
        if own {
            let (index, mut answer) = (committed.index, None);
            for position in 0..entries.len() {
                if let Some(Some(id)) = self.waiting.pop_front() {
                    let json = || answer.get_or_insert_with(|| index_answer(index)).clone();
                    out.succeed(id, Success::Committed { index, position }, json);
                }
            }
        }
        let any = !entries.is_empty();
        if any {
            if self.window.is_some() {
                self.unprocessed.0.push_back((committed.index, committed.record.len() as u64));
                self.unprocessed.1 += committed.record.len() as u64;
            }
            out.push(Command::Apply { group, index: committed.index, entries });
        }
        any
    }

    /// Dispatches a snapshot, or one chunk of it.
    pub(super) fn install(&mut self, group: GroupId, installed: Installed, out: &mut Outbox) {
        let Installed { position, offset, data, last } = installed;
        let index = position.index;
        out.push(match (offset, last) {
            (0, true) => Command::ApplySnapshot { group, index, data },
            _ => Command::ApplySnapshotPart { group, index, offset, part: data, last },
        });
    }

    /// Fails all pending proposals. The next leader may or may not commit them.
    pub(super) fn leadership_lost(&mut self, out: &mut Outbox) {
        for id in self.waiting.drain(..).flatten() {
            out.answer(id, super::error_answer(ApiError::CLUSTER_NOT_AVAIL));
        }
    }
}

/// The JSON response that names a record: `{"index":n}`.
pub(super) fn index_answer(index: Index) -> Answer {
    Answer::Json(Bytes::from(format!("{{\"index\":{index}}}").into_bytes()))
}
