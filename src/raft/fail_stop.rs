//! Fail-stop handling for a member whose disk failed or that read inconsistent data.
//!
//! A halted member stops voting and acknowledging, and drops any votes and acks still queued. If it
//! is the leader, it transfers leadership to the most up-to-date follower without writing to disk,
//! so the group does not wait for an election timeout.

use alloc::format;
use alloc::string::String;

use super::leader::append_entry_of;
use super::{Cancelled, Context, Raft, State};
use crate::command::{Report, SnapshotRefusal};
use crate::event::Failure;
use crate::ids::Term;
use crate::wire::{EntryKind, NamedPeer};

impl Raft {
    /// Whether this member has halted and no longer takes part in the group.
    #[doc(alias = "is_halted")]
    pub const fn stands_aside(&self) -> bool {
        matches!(self.state, State::Halted(_))
    }

    /// Halts after a failed write to the group's log or store, so that nothing depends on that
    /// write.
    pub fn handle_failure(&mut self, context: &mut Context<'_>, failure: &Failure) {
        self.stop(context, format!("a write failed: {failure}"));
    }

    /// Halts this member because its state machine cannot continue.
    pub fn stop(&mut self, context: &mut Context<'_>, why: String) {
        if !matches!(self.state, State::Halted(_)) {
            self.halt(context, why);
        }
    }

    pub(super) fn halt(&mut self, context: &mut Context<'_>, why: String) {
        self.transfer_before_halt(context);
        self.cancel_catchup(context.out, Cancelled::Aside);
        self.end_checkpoint(context.out, &SnapshotRefusal::Aside(why.clone()));
        self.deferred_sends.clear();
        self.loads.clear();
        self.snapshots.restore = None;
        context.out.report(self.group, Report::StoodAside(why.clone()));
        self.state = State::Halted(why);
    }

    /// Transfers leadership to the most up-to-date follower. The transfer record is sent but not
    /// written: like any record of a leader that crashes, the others may or may not keep it.
    pub(super) fn transfer_before_halt(&mut self, context: &mut Context<'_>) {
        let Some(target) = self.transfer_target(context, None) else { return };
        let last = self.log.last();
        let transfer =
            append_entry_of(&[(EntryKind::LeaderTransfer, &NamedPeer(target).to_bytes())]);
        let payload =
            transfer.finish(self.me, self.term, self.commit, last.term, last.index, Term::ZERO);
        self.broadcast(context, payload);
        context.out.report(self.group, Report::HandedOver { to: target });
    }
}
