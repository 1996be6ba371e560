//! Dispatches committed records to the state machine, in order and each once.

use alloc::vec::Vec;

use super::apply_progress::{ApplyProgress, Intake};
use super::{Committed, Context, Load, Raft, State, lend};
use crate::command::{Report, SnapshotRefusal};
use crate::ids::{Index, PeerId};
use crate::wire::AppendEntry;

/// The influence of state machines that are behind on the choice of leaders and members.
#[derive(Debug, Default)]
pub(crate) struct Lagging {
    /// The campaigns that this member leaves out, so that another is elected if one can be.
    pub(crate) skipped_campaigns: u8,
    /// The followers that should not succeed this leader.
    pub(crate) followers: Vec<PeerId>,
    /// Whether a joining peer waits for [`Raft::admit`].
    pub(crate) holds_joining: bool,
    /// Whether only the state machine has failed, so that the halted member knows where its log ends.
    pub(crate) has_failed_alone: bool,
}

impl Raft {
    pub(crate) const fn applies(&self) -> &ApplyProgress {
        &self.applies
    }

    /// Returns the next record that is committed and durable here, each record once. Also returns
    /// `None` while the record is being loaded from disk, and after the member has halted: its
    /// state machine may have failed on the previous record, leaving its state unknown.
    #[inline(always)]
    pub(crate) fn next_committed(&mut self, context: &mut Context<'_>) -> Option<Committed> {
        if self.is_halted() {
            return None;
        }
        let last = self.log.commit().min(self.log.durable());
        let index = self.applies.next(last).filter(|_| !self.snapshots.replaces_state())?;
        let Some(record) = self.log.record(index).cloned() else {
            self.loads.records(lend!(self, context), index, last, Load::Machine(index));
            self.applies.set_loading(true);
            return None;
        };
        match AppendEntry::decode(&record) {
            Ok(entry) => {
                self.applies.set_dispatched(index);
                Some(Committed { index, entry, record })
            }
            Err(error) => {
                self.halt(context, alloc::format!("log record {index}: {error}"));
                None
            }
        }
    }

    /// Notes that the state machine was given this record and will report when it is done.
    pub(crate) fn handed_out(&mut self, index: Index) {
        self.applies.expect_report(index);
    }

    /// Notes that the state machine has processed the records up to `through`, and that its state
    /// contains those up to `applied`. A report beyond the dispatched records is ignored, and
    /// neither index ever decreases.
    pub(crate) fn machine_processed(&mut self, through: Index, applied: Index) {
        self.applies.report(through, applied);
    }

    /// Stops dispatching to the state machine. A member that cannot apply does not lead.
    pub(crate) fn pause_applies(&mut self, context: &mut Context<'_>) {
        if self.applies.paused() {
            return;
        }
        self.applies.set_intake(Intake::Paused);
        context.out.report(self.group, Report::Paused);
        self.set_may_lead(false);
        match &self.state {
            State::Leader(_) => {
                // Cannot fail: this member is the leader.
                let _ = self.step_down(context, None);
            }
            State::Candidate(_) => self.become_follower(context, None),
            _ => {}
        }
    }

    /// Resumes dispatching to the state machine.
    pub(crate) fn resume_applies(&mut self, context: &mut Context<'_>) {
        if !self.applies.paused() {
            return;
        }
        self.applies.set_intake(Intake::Open);
        let waiting = self.log.commit().since(self.applies.processed());
        context.out.report(self.group, Report::Resumed { waiting });
        self.set_may_lead(true);
    }

    /// Dispatches the newest snapshot again, and no later record until applies are resumed. Returns
    /// false, and changes nothing, if there is no snapshot.
    pub(crate) fn replay_snapshot(&mut self, context: &mut Context<'_>) -> bool {
        let Some(index) = self.snapshots.newest().map(|snapshot| snapshot.position.index) else {
            return false;
        };
        self.pause_applies(context);
        self.snapshots.end_unwritten_checkpoint(context.out, &SnapshotRefusal::Over);
        self.loads.cancel(|load| matches!(load, Load::Machine(_)));
        self.applies.rewind(index);
        // A leader's snapshot that is still being written is dispatched once it is durable.
        if !self.receiving_snapshot() {
            self.snapshots.schedule_restore(&mut self.applies);
        }
        true
    }
}
