//! Has each replica respond once to each rollback that its server learns of.

use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Divergence, facts};
use crate::canary::inject_bug;
use crate::command::Command;
use crate::context::Context;
use crate::event::{Damage, Impairment};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::GroupName;
use crate::internal::cluster_facts::{ClusterFacts, Rollback};
use crate::raft::LostState;
use crate::recovery::Facts;
use crate::recovery::rollback::{
    Leadership, Taint, after_rollback, is_unused, needs_assignment, taints_unassigned,
};

/// The next rollback, if the replica is able to respond to one.
fn next<'a>(group: &Group, cluster: &'a ClusterFacts) -> Option<&'a Rollback> {
    let rollback = cluster.rollbacks.iter().find(|it| it.number > group.reviewed)?;
    let raft = &group.raft;
    let is_busy = raft.stands_aside() || raft.is_opening() || raft.is_survivor();
    (raft.policy.takes_census && !is_busy).then_some(rollback)
}

/// Whether the replica's response waits for its assignment. Meanwhile it takes no message of its group,
/// and does not campaign.
pub(in crate::groups) fn is_suspended(group: &Group, cluster: &ClusterFacts) -> bool {
    next(group, cluster).is_some_and(|it| needs_assignment(&facts(group, cluster), it))
}

/// Responds to the next rollback, before the replica applies a record. Returns whether the group must
/// settle again.
pub(in crate::groups) fn review(group: &mut Group, context: &mut Context<'_>) -> bool {
    let cluster = &context.pace.cluster;
    let Some(rollback) = next(group, cluster) else { return false };
    let raft = &group.raft;
    // A leader may not have noticed yet that it has lost its quorum.
    let supports = |it: &&_| !rollback.distrusts(**it) && raft.keeps_up(context, **it);
    let has_quorum = raft.others().iter().filter(supports).count() + 1 >= raft.members().quorum();
    let leadership = match raft.leader().filter(|it| *it != raft.me() || has_quorum) {
        Some(leader) => Leadership::Current(leader),
        None if group.info.had_leader => Leadership::Lost,
        None => Leadership::NoneYet,
    };
    let taint = after_rollback(&facts(group, cluster), leadership, rollback);
    if taint.is_none() && is_suspended(group, cluster) {
        let has_leader = raft.leader().is_some();
        if has_leader {
            group.raft.wake(context);
            group.raft.transfer(context, None);
        }
        return has_leader;
    }
    group.reviewed = rollback.number;
    inject_bug!(context.limits, RollbackIgnored, { return true });
    let is_own = rollback.server == group.raft.me();
    let Some(taint) = taint else {
        if is_own && group.raft.is_intact() {
            let is_known = rollback.is_first_run && rollback.is_of_known_branch;
            Divergence::note_restore(group, is_known);
        }
        return true;
    };
    let found = findings(&facts(group, cluster), rollback, taint);
    if is_own || !group.raft.recovery().is_forked() {
        let is_bypassed = !is_own && group.raft.is_intact();
        Divergence::set_bypassed(group, is_bypassed);
    }
    Divergence::fence(group, context, LostState::Everything, found);
    true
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

/// Responds for the replicas that the meta group does not assign here. A later assignment would
/// otherwise open one of another history as intact.
pub(crate) fn review_unassigned(group: &mut Group, context: &mut Context<'_>) {
    let is_needed = context.pace.cluster.rollbacks.iter().any(taints_unassigned);
    let Some(meta) = group.meta().filter(|_| is_needed) else { return };
    let groups = meta.assignments().streams().flat_map(|(_, stream)| {
        stream.consumers().map(|it| &it.assignment.group).chain([&stream.assignment.group])
    });
    let local = groups.filter(|it| it.may_be_on(group.raft.me()));
    let mut assigned: Vec<_> =
        local.filter_map(|it| GroupName::new(it.name.clone()).ok()).collect();
    assigned.sort();
    context.out.push(Command::SetAsideUnassigned { assigned });
    context.out.push(Command::ListCopies);
    // The rollback stays stored until this write is durable, and with it the move.
    group.raft.terms.persist(context.out);
}

/// The number of the last rollback, if all replicas have stored their response to it; otherwise zero.
pub(crate) fn reviewed_through(groups: &Groups) -> u64 {
    let cluster = &groups.pace.cluster;
    let last = cluster.last_rollback();
    let is_done = |Group { raft, reviewed, .. }: &Group| {
        !raft.is_opening()
            && (!raft.policy.takes_census || *reviewed == last && raft.has_durable_term())
    };
    // Until then, the disk may have replicas that are not open.
    let knows_all = groups.meta.is_none() || cluster.knows_assignments;
    if last > 0 && knows_all && groups.slots.iter().all(is_done) { last } else { 0 }
}
