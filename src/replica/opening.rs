//! Prepares a member for its disk.
//!
//! Invariant: an empty replica of a group that has had records is marked before Raft sees it, so that it
//! never helps to found the group again.

use alloc::vec;

use super::divergence::Divergence;
use super::{Member, Surroundings};
use crate::command::{LogChange, Report};
use crate::event::{Damage, Impairment, Loss, Opened, RecoveryStatus, TermAndVote};
use crate::internal::context::Context;
use crate::recovery::halt::Attempts;
use crate::recovery::{Incarnation, Policy};

/// The finding of a member that asks to be added again. It is stored, so its text must not change.
const FORMER_MEMBER: &str = "empty, because the group was rescued without this member";

/// What the owner knows of a replica's past besides its disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Opening {
    /// What the replica that was set aside in this run has left to this one.
    pub(crate) successor: Option<Successor>,
    /// What its predecessors have tried against a halt.
    pub(crate) tried: Attempts,
    /// Whether an empty disk may have had the group.
    pub(crate) may_be_lost: bool,
    /// Whether a declared restore accounts for that loss.
    pub(crate) is_declared: bool,
    /// Whether it is a mirror that has just been cut.
    pub(crate) is_cut: bool,
}

/// The replica that takes the place of one that was set aside.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Successor {
    incarnation: Incarnation,
    was_member: bool,
    /// Whether it is a copy that comes back, instead of an empty replica.
    is_copy: bool,
}

impl Member {
    /// Describes the replica that follows this one in an incarnation.
    pub(crate) fn successor(&self, incarnation: Incarnation, is_copy: bool) -> Successor {
        let was_member = self.raft.may_be_elected()
            || self.census().is_some_and(|census| census.rejoins || census.was_named);
        Successor { incarnation, was_member, is_copy }
    }

    /// Sets how the group recovers, before [`prepare`](Self::prepare).
    pub(crate) const fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
    }

    /// Marks the disk if it is not what it seems. The owner then opens Raft with it.
    pub(crate) fn prepare(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
        opening: Opening,
        disk: &mut Opened,
    ) {
        self.halt.tried = opening.tried;
        let is_unused = disk.is_blank() && disk.standing == RecoveryStatus::Unknown;
        let is_copy = opening.successor.is_some_and(|successor| successor.is_copy) && !is_unused;
        let is_emptied = is_unused && (opening.successor.is_some() || opening.may_be_lost);
        if self.policy.takes_census && (is_copy || is_emptied) {
            self.mark(context, opening, is_copy, disk);
        }
        let has_marked_disk = disk.standing == RecoveryStatus::Rejoining;
        let rejoins = match &disk.standing {
            RecoveryStatus::Impaired(marks) => {
                marks.found.iter().any(|damage| damage.what == FORMER_MEMBER)
            }
            _ => has_marked_disk,
        };
        if self.policy.takes_census && rejoins && around.assignment.is_none() {
            let census = self.start_census(context);
            census.rejoins = true;
            census.has_marked_disk = has_marked_disk;
        }
        if is_unused {
            self.reviewed = context.common.cluster.last_rollback();
        }
        if is_copy {
            self.consent(context);
        }
        if opening.is_cut {
            Divergence::of(self).note_cut();
            self.choose(context);
        }
    }

    fn mark(&self, context: &mut Context<'_>, opening: Opening, is_copy: bool, disk: &mut Opened) {
        let (file, what) = match opening.successor {
            _ if is_copy => ("log", "this copy was set aside, and comes back for a rescue"),
            Some(Successor { was_member: true, .. }) => (Impairment::EMPTY_DISK, FORMER_MEMBER),
            _ => (Impairment::EMPTY_DISK, "empty, but the group is not new"),
        };
        let damage = Damage { file: file.into(), offset: None, what: what.into() };
        let mut impairment = Impairment { lost: Loss::Everything, found: vec![damage] };
        if opening.is_declared && opening.successor.is_none() {
            let what = "the restored disk is older than this replica";
            impairment.add(vec![Damage::of_replica(Impairment::DECLARED, what)]);
        }
        disk.standing = RecoveryStatus::Impaired(impairment.clone());
        context.out.write(self.id, LogChange::Standing(disk.standing.clone()));
        context.out.report(self.id, Report::Impaired(impairment));
        if let Some(Successor { incarnation, .. }) = opening.successor
            && disk.vote.is_none_or(|vote| vote.term < incarnation.first_term())
        {
            let vote = TermAndVote { term: incarnation.first_term(), vote: None };
            context.out.write(self.id, LogChange::TermAndVote(*disk.vote.insert(vote)));
        }
    }
}
