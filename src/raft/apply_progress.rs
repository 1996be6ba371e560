//! The state machine's progress: records dispatched to it, processed by it, and applied to its
//! state.
//!
//! A member dispatches records in order and never waits for the state machine. Reported progress
//! affects health, snapshots and who leads, never safety. Records without a normal entry are never passed
//! to the state machine; they count as done together with the records before them.

use super::Health;
use crate::ids::Index;

/// The progress that a state machine has reported.
#[derive(Debug, Default)]
pub(crate) struct ApplyProgress {
    /// The last committed record dispatched to the state machine.
    dispatched: Index,
    /// Whether the next records are being loaded.
    is_loading: bool,
    /// The last record or snapshot index passed to the state machine, on which it must report.
    expected: Index,
    processed: Index,
    applied: Index,
    intake: Intake,
}

/// The input that a state machine currently accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Intake {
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
    pub(super) fn rewind(&mut self, index: Index) {
        (self.dispatched, self.expected) = (index, index);
        (self.intake, self.is_loading) = (Intake::Replay, false);
        self.processed = self.processed.min(index.previous());
        self.applied = self.applied.min(index.previous());
    }

    /// Whether the state machine accepts a snapshot. A replay is allowed once.
    pub(super) fn admits_snapshot(&mut self) -> bool {
        if self.intake == Intake::Replay {
            self.intake = Intake::Paused;
            return true;
        }
        !self.paused()
    }

    /// The record to dispatch now, if those up to `last` are committed and durable.
    pub(super) fn next(&self, last: Index) -> Option<Index> {
        Some(self.dispatched.next()).filter(|it| *it <= last && !self.paused() && !self.is_loading)
    }

    pub(crate) const fn dispatched(&self) -> Index {
        self.dispatched
    }

    pub(super) const fn set_dispatched(&mut self, index: Index) {
        self.dispatched = index;
    }

    pub(super) const fn set_loading(&mut self, is_loading: bool) {
        self.is_loading = is_loading;
    }

    pub(super) const fn set_intake(&mut self, intake: Intake) {
        self.intake = intake;
    }

    /// Takes the state machine's report, unless it is beyond the dispatched records.
    pub(super) fn report(&mut self, through: Index, applied: Index) {
        if through <= self.dispatched {
            self.processed = self.processed.max(through);
            self.applied = self.applied.max(applied.min(through));
        }
    }

    /// The last record or snapshot that the state machine was given.
    pub(crate) const fn last_handed_out(&self) -> Index {
        self.expected
    }

    /// The last record that the state machine has processed.
    pub(crate) fn processed(&self) -> Index {
        self.effective_index(self.processed)
    }

    /// The last record that the state machine's state contains.
    pub(crate) fn applied(&self) -> Index {
        self.effective_index(self.applied)
    }

    /// Extends a reported index over the later dispatched records that need no report.
    fn effective_index(&self, reported: Index) -> Index {
        if reported >= self.expected { self.dispatched } else { reported }
    }

    /// Whether dispatching to the state machine is paused.
    pub(crate) const fn paused(&self) -> bool {
        !matches!(self.intake, Intake::Open)
    }

    /// The health of the state machine relative to the commit index.
    pub(super) fn health(&self, commit: Index) -> Health {
        let left = commit.since(self.applied());
        match left {
            _ if commit == Index::ZERO => Health::NothingCommitted,
            0 => Health::Healthy,
            waiting if self.paused() => Health::Paused { waiting },
            left => Health::Applying { left },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_admits_one_snapshot_and_no_record() {
        let mut progress = ApplyProgress::default();
        progress.set_dispatched(Index::new(9));
        progress.rewind(Index::new(5));
        assert!(progress.admits_snapshot() && !progress.admits_snapshot());
        assert_eq!(progress.next(Index::new(9)), None);
        progress.set_intake(Intake::Open);
        assert_eq!(progress.next(Index::new(9)), Some(Index::new(6)));
    }
}
