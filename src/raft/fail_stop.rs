//! Fail-stop handling for a member whose disk failed or that read inconsistent data.
//!
//! A halted member stops voting and acknowledging, and drops any votes and acks still queued. If it
//! is the leader, it transfers leadership to the most up-to-date follower without writing to disk,
//! so the group does not wait for an election timeout.

use alloc::format;
use alloc::string::String;

use super::progress::transfer_to;
use super::{Cancelled, Context, Raft, State, view};
use crate::command::{Report, SnapshotRefusal};
use crate::event::Failure;

impl Raft {
    /// Whether this member has halted and no longer takes part in the group.
    pub(crate) const fn is_halted(&self) -> bool {
        matches!(self.state, State::Halted(_))
    }

    /// Halts after a failed write to the group's log or store, so that nothing depends on that
    /// write.
    pub(crate) fn handle_failure(&mut self, context: &mut Context<'_>, failure: &Failure) {
        self.stop(context, format!("a write failed: {failure}"));
    }

    /// Halts this member because its state machine cannot continue.
    pub(crate) fn stop(&mut self, context: &mut Context<'_>, why: String) {
        if !matches!(self.state, State::Halted(_)) {
            self.halt(context, why);
        }
    }

    pub(super) fn halt(&mut self, context: &mut Context<'_>, why: String) {
        self.transfer_before_halt(context);
        self.cancel_catchup(context.out, Cancelled::Halted);
        self.end_checkpoint(context.out, &SnapshotRefusal::Halted(why.clone()));
        self.terms.drop_unsent();
        self.loads.cancel(|_| true);
        self.snapshots.halt();
        self.recovery.halt();
        context.out.report(self.group, Report::StoodAside(why.clone()));
        self.state = State::Halted(why);
    }

    /// Transfers leadership to the most up-to-date follower. The transfer record is sent but not
    /// written: like any record of a leader that crashes, the others may or may not keep it.
    pub(super) fn transfer_before_halt(&mut self, context: &mut Context<'_>) {
        let State::Leader(leader) = &self.state else { return };
        let Some(target) = leader.successor(context, view!(self), &self.lagging, None) else {
            return;
        };
        self.broadcast(context, view!(self).next_record(transfer_to(target), self.term()));
        context.out.report(self.group, Report::HandedOver { to: target });
    }
}
