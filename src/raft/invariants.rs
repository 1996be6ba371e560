//! What holds between any two events, whatever came before: the second half of every assertion.
//!
//! The rule: a room keeps its own relation while it changes a field, and here the outcome is looked at
//! as a whole. So a defect is met where it is made, many events before it would do harm. Nothing here
//! is asked in a server at work: simulations do, again and again.

use alloc::string::String;

use super::{Raft, State};
use crate::ids::Index;
use crate::limits::Limits;

/// Goes on if a relation holds; else it is said, with what it is about.
macro_rules! holds {
    ($relation:expr, $($what:tt)*) => {
        if !$relation {
            return Err(alloc::format!($($what)*));
        }
    };
}
pub(crate) use holds;

impl Raft {
    /// Looks for a relation of the member's state that does not hold, and says which. `machine` is the
    /// last record that the machine says it applied, if it says so.
    pub(crate) fn check_invariants(
        &self,
        limits: &Limits,
        machine: Option<Index>,
    ) -> Result<(), String> {
        if matches!(self.state, State::Startup(_) | State::Halted(_)) {
            return Ok(());
        }
        self.log.check_invariants()?;
        self.deferred_sends.check_invariants()?;
        self.check_order()?;
        self.check_members()?;
        let (machine, last) = (machine.unwrap_or_default(), self.log.last().index);
        // A store may have applied what a damaged log has lost, until the leader has brought it again.
        let ahead = machine > last && self.is_intact();
        holds!(!ahead, "the machine applied {machine}, and the log ends at {last}");
        match &self.state {
            State::Leader(leader) => leader.check_invariants(&self.log, self.commit, self.term),
            State::Follower(follower) => follower.check_invariants(&self.log, limits),
            State::Candidate(_) | State::Startup(_) | State::Halted(_) => Ok(()),
        }
    }

    /// What was compacted was applied, what was applied is committed, and what is committed is here.
    fn check_order(&self) -> Result<(), String> {
        let (base, last) = (self.log.base(), self.log.last());
        let (applied, commit) = (self.dispatched, self.commit);
        holds!(base.index <= applied, "{} is compacted, and {applied} applied", base.index);
        holds!(applied <= commit, "{applied} is applied, and {commit} committed");
        holds!(commit <= last.index, "{commit} is committed, and the log ends at {}", last.index);
        let (promised, term) = (self.hard_state.term, self.term);
        holds!(term <= promised, "it is in term {term}, and promised no more than {promised}");
        holds!(last.term <= term, "a record has term {}, and the member {term}", last.term);
        let (state, processed) = (self.machine_applied(), self.processed());
        holds!(state <= processed, "the machine's state has {state}, of {processed} taken in");
        holds!(processed <= applied, "the machine took in {processed}, of {applied} handed out");
        let covered =
            self.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.position.index);
        holds!(
            base.index <= covered,
            "{} is compacted, and a snapshot covers {covered}",
            base.index
        );
        holds!(covered <= commit, "a snapshot covers {covered}, of {commit} committed");
        Ok(())
    }

    /// Whom it sends to are those whom it counts.
    fn check_members(&self) -> Result<(), String> {
        let others = self.members().iter().filter(|peer| *peer != self.me);
        holds!(others.eq(self.others.iter().copied()), "it does not send to whom it counts");
        let size = self.members().size();
        holds!(self.members().iter().count() <= size, "more members than the {size} it counts");
        Ok(())
    }
}
