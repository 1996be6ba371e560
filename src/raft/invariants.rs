//! Invariants that hold between any two events, complementing the assertions.
//!
//! Each module maintains its own invariants as it changes a field; this one checks the combined
//! state. A bug is thus detected where it occurs, many events before it would do harm. Only
//! simulations run these checks, never a production server.

use alloc::string::String;

use super::{Raft, State};
use crate::ids::Index;
use crate::limits::Limits;

/// Returns the formatted message as an error unless the condition holds.
macro_rules! holds {
    ($relation:expr, $($what:tt)*) => {
        if !$relation {
            return Err(alloc::format!($($what)*));
        }
    };
}

pub(crate) use holds;

impl Raft {
    /// Returns a description of the first violated invariant, if any. `machine` is the last record
    /// that the state machine reports as applied, if it reports one.
    pub(crate) fn check_invariants(
        &self,
        limits: &Limits,
        machine: Option<Index>,
    ) -> Result<(), String> {
        if !self.state.is_running() {
            return Ok(());
        }
        self.log.check_invariants()?;
        self.terms.check_invariants()?;
        self.check_order()?;
        self.membership.check_invariants()?;
        let (machine, last) = (machine.unwrap_or_default(), self.log.last().index);
        // The store may have applied records that a damaged log has lost, until the leader sends
        // them again.
        let ahead = machine > last && self.is_intact();
        holds!(!ahead, "the state machine applied {machine}, but the log ends at {last}");
        match &self.state {
            State::Leader(leader) => leader.check_invariants(&self.log, self.term()),
            State::Follower(follower) => follower.check_invariants(&self.log, limits),
            State::Candidate(_) | State::Startup(_) | State::Halted(_) => Ok(()),
        }
    }

    /// Checks that `compacted <= applied <= committed <= last`, and the related orderings.
    fn check_order(&self) -> Result<(), String> {
        let (base, last) = (self.log.base(), self.log.last());
        let (applied, commit) = (self.applies.dispatched(), self.log.commit());
        holds!(base.index <= applied, "{} is compacted, but only {applied} applied", base.index);
        holds!(applied <= commit, "{applied} is applied, but only {commit} committed");
        holds!(commit <= last.index, "{commit} is committed, but the log ends at {}", last.index);
        let (promised, term) = (self.terms.promised(), self.term());
        holds!(term <= promised, "term {term} exceeds the hard state's term {promised}");
        holds!(last.term <= term, "a record has term {}, above the current {term}", last.term);
        let (state, processed) = (self.applies.applied(), self.applies.processed());
        holds!(state <= processed, "the state contains {state}, but only {processed} is processed");
        holds!(processed <= applied, "{processed} is processed, but only {applied} dispatched");
        let covered = self.snapshots.covered().unwrap_or_default().index;
        holds!(
            base.index <= covered
                || self.snapshots.is_missing(&self.log) && self.mandate.policy.takes_census,
            "{} is compacted, but the snapshot ends at {covered}",
            base.index
        );
        holds!(covered <= commit, "the snapshot ends at {covered}, after commit index {commit}");
        Ok(())
    }
}
