//! How far the machine is: what it was handed, what it has taken in, what its state contains.
//!
//! A member hands records out in order and never waits for the machine; what the machine says it
//! has done counts for health and snapshots, never for consensus. Records without a normal entry
//! are never handed out: they count as done with those before them.

use super::snapshot::SnapshotTask;
use super::{Context, Raft, State};
use crate::command::{Report, SnapshotRefusal};
use crate::ids::Index;

/// What a machine has said.
#[derive(Debug, Default)]
pub(super) struct ApplyProgress {
    /// The last record that it was handed, or a snapshot's: what it has to speak of.
    expected: Index,
    processed: Index,
    applied: Index,
    intake: Intake,
}

/// What a machine may be handed.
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
    /// The machine was handed this record, or the snapshot of it.
    pub(super) fn expect_report(&mut self, index: Index) {
        self.expected = index;
    }

    /// The machine goes back to the snapshot of this record.
    fn rewind(&mut self, index: Index) {
        self.expected = index;
        self.processed = self.processed.min(index.previous());
        self.applied = self.applied.min(index.previous());
    }

    /// Whether the machine takes records.
    pub(super) const fn open(&self) -> bool {
        matches!(self.intake, Intake::Open)
    }

    /// Whether the machine takes a snapshot; a replay is granted once.
    pub(super) fn admits_snapshot(&mut self) -> bool {
        if self.intake == Intake::Replay {
            self.intake = Intake::Paused;
            return true;
        }
        self.open()
    }
}

impl Raft {
    /// The machine was handed this record and will say when it has done it.
    pub fn handed_out(&mut self, index: Index) {
        self.apply_progress.expect_report(index);
    }

    /// The machine has taken in what it was handed up to `through`, and its state contains what is
    /// up to `applied`. More than it was handed is ignored, and neither ever goes back.
    pub fn machine_processed(&mut self, through: Index, applied: Index) {
        if through <= self.dispatched {
            let progress = &mut self.apply_progress;
            progress.processed = progress.processed.max(through);
            progress.applied = progress.applied.max(applied.min(through));
        }
    }

    /// The last record that the machine has taken in.
    pub(super) fn processed(&self) -> Index {
        self.effective_index(self.apply_progress.processed)
    }

    /// The last record that the machine's state contains.
    pub(super) fn machine_applied(&self) -> Index {
        self.effective_index(self.apply_progress.applied)
    }

    /// What was handed out behind the last record that the machine must speak of needs no word.
    fn effective_index(&self, reported: Index) -> Index {
        if reported >= self.apply_progress.expected { self.dispatched } else { reported }
    }

    /// The machine takes nothing more for now. Who cannot apply does not lead.
    pub fn pause_applies(&mut self, context: &mut Context<'_>) {
        if !self.apply_progress.open() {
            return;
        }
        self.apply_progress.intake = Intake::Paused;
        context.out.report(self.group, Report::Paused);
        self.set_may_lead(false);
        match &self.state {
            State::Leader(_) => {
                // It leads, so this cannot be refused.
                let _ = self.step_down(context, None);
            }
            State::Candidate(_) => self.become_follower(context, None),
            _ => {}
        }
    }

    /// The machine goes on with what it lacks.
    pub fn resume_applies(&mut self, context: &mut Context<'_>) {
        if self.apply_progress.open() {
            return;
        }
        self.apply_progress.intake = Intake::Open;
        let waiting = self.commit.since(self.processed());
        context.out.report(self.group, Report::Resumed { waiting });
        self.set_may_lead(true);
    }

    /// Whether the machine takes nothing for now.
    pub(super) const fn paused(&self) -> bool {
        !self.apply_progress.open()
    }

    /// Hands the newest snapshot out again, and nothing behind it before the machine goes on.
    /// Whether there is one; without it nothing changes.
    pub fn replay_snapshot(&mut self, context: &mut Context<'_>) -> bool {
        let Some(index) = self.newest_snapshot().map(|snapshot| snapshot.position.index) else {
            return false;
        };
        self.pause_applies(context);
        self.apply_progress.intake = Intake::Replay;
        if matches!(self.task, SnapshotTask::Checkpoint(_) | SnapshotTask::Verifying(_)) {
            self.end_checkpoint(context.out, &SnapshotRefusal::Over);
        }
        if let Some(load) = self.applying.take() {
            self.loads.remove(&load);
        }
        self.dispatched = index;
        self.apply_progress.rewind(index);
        // A leader's that is still being written is offered when it is durable.
        if !self.receiving_snapshot() {
            self.schedule_restore();
        }
        true
    }
}
