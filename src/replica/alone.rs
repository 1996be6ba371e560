//! The steps of a member that goes on alone.
//!
//! Invariant: a replica gives data up only if it is the only one, or the survivor of a rescue.

use bytes::Bytes;

use super::{Action, Machine, Member, Surroundings};
use crate::internal::context::Context;
use crate::recovery::alone::{Remains, Step, Store, next_step, skips_corrupt_records};
use crate::recovery::{Company, Phase};

impl Member {
    /// Finds out who else may have the group. Call it first in each step.
    #[inline(always)]
    pub(crate) fn review_company(&mut self, context: &mut Context<'_>, around: &Surroundings<'_>) {
        self.company = self.facts(around, &context.common.cluster).company();
        self.instruct(context);
        if let Some(assignment) = around.assignment {
            self.raft.ask_for_records(assignment.servers);
        }
    }

    /// Whether no other server can have the group, so that there may be steps to take.
    pub(crate) fn goes_on_alone(&self) -> bool {
        self.company == Company::Nobody
    }

    /// Takes the next step, if there is one. A stream shows its `store`.
    pub(crate) fn advance_alone(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
        store: Option<Store>,
    ) -> Option<Action> {
        if skips_corrupt_records(&self.facts(around, &context.common.cluster))
            && self.raft.skip_corrupt_record(context, store.is_some())
        {
            let through = self.raft.recovery().stored_end(self.raft.log()).index;
            return Some(Action::NoteGap { through });
        }
        if !self.raft.recovers_alone() {
            let is_renumbering = self.raft.renumbers_to().is_some() && self.raft.is_intact();
            return (is_renumbering && self.raft.commit_alone()).then_some(Action::Settle);
        }
        let remains = match around.machine {
            Machine::Stream(_) => Remains::Stream(store?),
            Machine::Consumer => Remains::Consumer,
            Machine::Meta => Remains::Meta { lost_only_end: self.raft.log_damage().lost_only_end },
            Machine::Plain { recovered, .. } => Remains::Plain { applied: recovered },
        };
        match next_step(self.phase(), &self.facts(around, &context.common.cluster), remains) {
            Step::Wait => None,
            Step::Commit => self.raft.commit_alone().then_some(Action::Settle),
            Step::Rebase => Some(Action::Rebase),
            Step::Fill => {
                self.raft.fill(context);
                Some(Action::Settle)
            }
            Step::Accept(entry) => Some(Action::AcceptLoss(entry)),
        }
    }

    /// Gives up the lost records, and appends the state machine's `entry`, if any.
    pub(crate) fn accept_loss(&mut self, context: &mut Context<'_>, entry: Option<Bytes>) {
        let is_survivor = self.phase().is_salvaging();
        if is_survivor {
            self.enter(context, Phase::renumber);
        }
        self.raft.accept_loss(context, entry, is_survivor);
    }
}
