//! Hands committed records and snapshots to the driver's state machine, and takes its snapshots.
//!
//! Invariant: Raft counts a record as applied only once the driver has polled it.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Output;
use super::requests::Requests;
use crate::command::Report;
use crate::ids::{GroupId, Index};
use crate::internal::context::Context;
use crate::raft::{Installed, Raft};
use crate::wire::EntryKind;

#[derive(Debug, Default)]
pub(super) struct Applier {
    /// The index of the last `Apply` or `Restore`.
    last: Index,
    /// The chunks so far of a large snapshot.
    restoring: Vec<u8>,
    /// Whether the driver has yet to be asked for a snapshot.
    pub(super) wants_snapshot: bool,
    /// The compactable bytes of the log at the last such request; zero once the log is compacted.
    asked_at: u64,
}

impl Applier {
    /// The next change of the state machine.
    #[inline(always)]
    pub(super) fn next(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        requests: &mut Requests,
    ) -> Option<Output> {
        while let Some(installed) = raft.take_installed(context) {
            if let Some(restore) = self.restore(context, raft, installed) {
                return Some(restore);
            }
        }
        while let Some(record) = raft.next_committed(context) {
            let (index, entries) = (record.index, record.entry.entries.data_of(EntryKind::Normal));
            if !entries.is_empty() {
                raft.handed_out(index);
                raft.machine_processed(index, index);
                requests.applied(index, record.entry.term, entries.len());
                self.last = index;
                return Some(Output::Apply { index, entries });
            }
        }
        None
    }

    /// Takes a snapshot's chunk, and returns the whole after the last.
    fn restore(
        &mut self,
        context: &mut Context<'_>,
        raft: &mut Raft,
        installed: Installed,
    ) -> Option<Output> {
        let Installed { position, offset, mut data, last } = installed;
        let (index, end, max) =
            (position.index, offset + data.len() as u64, context.limits.snapshot);
        if offset == 0 {
            self.restoring.clear();
        }
        if end > max.get() {
            self.restoring = Vec::new();
            raft.stop(
                context,
                format!("the snapshot of {index} exceeds limits.snapshot, which is {max}"),
            );
            return None;
        }
        if offset > 0 || !last {
            self.restoring.extend_from_slice(&data);
            raft.machine_took_part(context, index, end);
            if !last {
                return None;
            }
            data = core::mem::take(&mut self.restoring).into();
        }
        raft.machine_processed(index, index);
        self.last = index;
        Some(Output::Restore { index, state: data })
    }

    /// Stores the state machine's snapshot.
    pub(super) fn take_snapshot(
        &self,
        context: &mut Context<'_>,
        (group, raft): (GroupId, &mut Raft),
        index: Index,
        state: Bytes,
    ) {
        // The records without entries that follow the last `Apply` do not change the state.
        let is_current = index == self.last && !raft.restore_pending();
        let index = if is_current { raft.applies().applied().max(index) } else { index };
        if let Err(why) = raft.take_snapshot(context, index, state, true) {
            context.out.report(group, Report::SnapshotRefused(why));
        }
    }

    /// Asks for a snapshot if that replaces corrupt data, and each time that the log has grown by a step.
    #[inline(always)]
    pub(super) fn review_log(&mut self, context: &Context<'_>, raft: &mut Raft) {
        if raft.needs_snapshot() {
            raft.began_snapshot();
            self.wants_snapshot = true;
        }
        let limit = context.limits.log_before_snapshot.get();
        if raft.log_bytes() < limit {
            self.asked_at = 0;
            return;
        }
        // A snapshot larger than the log that it frees would take disk bandwidth from the log.
        let (step, bytes) = (limit.max(raft.snapshot_bytes()), raft.compactable().bytes);
        if bytes < step {
            self.asked_at = 0;
        }
        // A follower that catches up from the log would have to start over, so it gets some time.
        let is_forced = bytes >= step.saturating_mul(2);
        if bytes >= self.asked_at.saturating_add(step) && raft.may_snapshot(is_forced).is_ok() {
            self.asked_at = bytes;
            self.wants_snapshot = true;
        }
    }
}
