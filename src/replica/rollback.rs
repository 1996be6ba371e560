//! Has a member respond once to each rollback that its server learns of.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::divergence::Divergence;
use super::{Member, Surroundings};
use crate::canary::inject_bug;
use crate::event::{Damage, Impairment};
use crate::internal::cluster_facts::{ClusterFacts, Rollback};
use crate::internal::context::Context;
use crate::raft::LostState;
use crate::recovery::Facts;
use crate::recovery::rollback::{Leadership, Taint, after_rollback, is_unused, needs_assignment};

impl Member {
    /// The next rollback, if the member is able to respond to one.
    #[inline(always)]
    pub(crate) fn next_rollback<'a>(&self, cluster: &'a ClusterFacts) -> Option<&'a Rollback> {
        let rollback = cluster.rollbacks.iter().find(|rollback| rollback.number > self.reviewed)?;
        let raft = &self.raft;
        let is_busy = raft.is_halted() || raft.is_opening() || raft.is_survivor();
        (self.policy.takes_census && !is_busy).then_some(rollback)
    }

    /// Whether its response to every rollback up to this number is on its disk.
    pub(crate) fn has_reviewed(&self, last: u64) -> bool {
        let has_responded = self.reviewed == last && self.raft.has_durable_term();
        !self.raft.is_opening() && (!self.policy.takes_census || has_responded)
    }

    /// Whether its response waits for its assignment. Meanwhile it takes no message of its group, and
    /// does not campaign.
    #[inline(always)]
    pub(crate) fn is_suspended(&self, around: &Surroundings<'_>, cluster: &ClusterFacts) -> bool {
        let rollback = self.next_rollback(cluster);
        rollback.is_some_and(|rollback| needs_assignment(&self.facts(around, cluster), rollback))
    }

    /// Responds to the next rollback, before the member applies a record. Returns whether it must
    /// settle again.
    pub(crate) fn review_rollback(
        &mut self,
        context: &mut Context<'_>,
        around: &Surroundings<'_>,
    ) -> bool {
        let cluster = &context.common.cluster;
        let Some(rollback) = self.next_rollback(cluster) else { return false };
        let raft = &self.raft;
        // A leader may not have noticed yet that it has lost its quorum.
        let supports = |peer: &&_| !rollback.distrusts(**peer) && raft.keeps_up(context, **peer);
        let has_quorum =
            raft.others().iter().filter(supports).count() + 1 >= raft.members().quorum();
        let leadership = match raft.leader().filter(|leader| *leader != raft.me() || has_quorum) {
            Some(leader) => Leadership::Current(leader),
            None if around.had_leader => Leadership::Lost,
            None => Leadership::NoneYet,
        };
        let taint = after_rollback(&self.facts(around, cluster), leadership, rollback);
        if taint.is_none() && self.is_suspended(around, cluster) {
            let has_leader = raft.leader().is_some();
            if has_leader {
                self.raft.wake(context);
                self.raft.transfer(context, None);
            }
            return has_leader;
        }
        self.reviewed = rollback.number;
        inject_bug!(context.limits, RollbackIgnored, { return true });
        let is_own = rollback.server == self.raft.me();
        let Some(taint) = taint else {
            if is_own && self.raft.is_intact() {
                let is_known = rollback.is_first_run && rollback.is_of_known_branch;
                Divergence::note_restore(self, is_known);
            }
            return true;
        };
        let found = findings(&self.facts(around, cluster), rollback, taint);
        if is_own || !self.raft.recovery().is_forked() {
            let is_bypassed = !is_own && self.raft.is_intact();
            Divergence::of(self).set_bypassed(is_bypassed);
        }
        self.fence(context, around, LostState::Everything, found);
        true
    }
}

/// The marks that a replica stores for a rollback.
fn findings(facts: &Facts<'_>, rollback: &Rollback, taint: Taint) -> Vec<Damage> {
    if rollback.server != facts.me {
        let what = format!("{} went on from an earlier state of its disk", rollback.server);
        return vec![Damage::of_replica(Impairment::FORKED, what)];
    }
    let what = "a peer knows a later state of this disk, so it was restored or copied";
    let mut found = vec![Damage::of_replica(Impairment::ROLLED_BACK, what)];
    if taint == Taint::Forked {
        found.push(Damage::of_replica(Impairment::FORKED, "this disk was restored or copied"));
    }
    if is_unused(facts, rollback) {
        let what = "no client has written to this replica since then";
        found.push(Damage::of_replica(Impairment::EXPENDABLE, what));
    }
    found
}
