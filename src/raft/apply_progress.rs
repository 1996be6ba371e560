//! The state machine's progress: records dispatched to it, processed by it, and applied to its
//! state.
//!
//! A member dispatches records in order and never waits for the state machine. Reported progress
//! affects health, snapshots and who leads, never safety. Records without a normal entry are never passed
//! to the state machine; they count as done together with the records before them.

use alloc::vec::Vec;

use super::snapshot::SnapshotTask;
use super::{Context, Raft, State};
use crate::command::{Report, SnapshotRefusal};
use crate::ids::{Index, PeerId};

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

/// The progress that a state machine has reported.
#[derive(Debug, Default)]
pub(super) struct ApplyProgress {
    /// The last record or snapshot index passed to the state machine, on which it must report.
    expected: Index,
    processed: Index,
    applied: Index,
    intake: Intake,
}

/// The input that a state machine currently accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Intake {
    #[default]
    Open,
    /// Nothing.
    Paused,
    /// The last snapshot, and then nothing.
    Replay,
}

impl ApplyProgress {
    /// Notes that the state machine was given this record, or a snapshot at this index.
    pub(super) fn expect_report(&mut self, index: Index) {
        self.expected = index;
    }

    /// Rewinds the progress for a replay of the snapshot at this index.
    fn rewind(&mut self, index: Index) {
        self.expected = index;
        self.processed = self.processed.min(index.previous());
        self.applied = self.applied.min(index.previous());
    }

    /// Whether the state machine accepts records.
    pub(super) const fn open(&self) -> bool {
        matches!(self.intake, Intake::Open)
    }

    /// Whether the state machine accepts a snapshot. A replay is allowed once.
    pub(super) fn admits_snapshot(&mut self) -> bool {
        if self.intake == Intake::Replay {
            self.intake = Intake::Paused;
            return true;
        }
        self.open()
    }
}

impl Raft {
    /// Notes that the state machine was given this record and will report when it is done.
    pub fn handed_out(&mut self, index: Index) {
        self.apply_progress.expect_report(index);
    }

    /// The last record or snapshot that the state machine was given.
    pub(crate) const fn last_handed_out(&self) -> Index {
        self.apply_progress.expected
    }

    /// Notes that the state machine has processed the records up to `through`, and that its state
    /// contains those up to `applied`. A report beyond the dispatched records is ignored, and
    /// neither index ever decreases.
    pub fn machine_processed(&mut self, through: Index, applied: Index) {
        if through <= self.dispatched {
            let progress = &mut self.apply_progress;
            progress.processed = progress.processed.max(through);
            progress.applied = progress.applied.max(applied.min(through));
        }
    }

    pub(crate) const fn commit_index(&self) -> Index {
        self.commit
    }

    /// The last record that the state machine has processed.
    pub(crate) fn processed(&self) -> Index {
        self.effective_index(self.apply_progress.processed)
    }

    /// The last record that the state machine's state contains.
    pub(super) fn machine_applied(&self) -> Index {
        self.effective_index(self.apply_progress.applied)
    }

    /// Extends a reported index over the later dispatched records that need no report.
    fn effective_index(&self, reported: Index) -> Index {
        if reported >= self.apply_progress.expected { self.dispatched } else { reported }
    }

    /// Stops dispatching to the state machine. A member that cannot apply does not lead.
    pub fn pause_applies(&mut self, context: &mut Context<'_>) {
        if !self.apply_progress.open() {
            return;
        }
        self.apply_progress.intake = Intake::Paused;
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
    pub fn resume_applies(&mut self, context: &mut Context<'_>) {
        if self.apply_progress.open() {
            return;
        }
        self.apply_progress.intake = Intake::Open;
        let waiting = self.commit.since(self.processed());
        context.out.report(self.group, Report::Resumed { waiting });
        self.set_may_lead(true);
    }

    /// Whether dispatching to the state machine is paused.
    pub(crate) const fn paused(&self) -> bool {
        !self.apply_progress.open()
    }

    /// Dispatches the newest snapshot again, and no later record until applies are resumed. Returns
    /// false, and changes nothing, if there is no snapshot.
    pub fn replay_snapshot(&mut self, context: &mut Context<'_>) -> bool {
        let Some(index) = self.newest_snapshot().map(|snapshot| snapshot.position.index) else {
            return false;
        };
        self.pause_applies(context);
        self.apply_progress.intake = Intake::Replay;
        if matches!(self.snapshots.task, SnapshotTask::Checkpoint(_) | SnapshotTask::Verifying(_)) {
            self.end_checkpoint(context.out, &SnapshotRefusal::Over);
        }
        if let Some(load) = self.applying.take() {
            self.loads.remove(&load);
        }
        self.dispatched = index;
        self.apply_progress.rewind(index);
        // A leader's snapshot that is still being written is dispatched once it is durable.
        if !self.receiving_snapshot() {
            self.schedule_restore();
        }
        true
    }
}
