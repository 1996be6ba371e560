//! The server's part in a rollback: the replicas that are not open, and the end of the review.

use alloc::vec::Vec;

use crate::command::Command;
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::ids::GroupName;
use crate::internal::context::Context;
use crate::recovery::rollback::taints_unassigned;

/// Responds for the replicas that the meta group does not assign here. A later assignment would
/// otherwise open one of another history as intact.
pub(crate) fn review_unassigned(group: &mut Group, context: &mut Context<'_>) {
    let is_needed = context.common.cluster.rollbacks.iter().any(taints_unassigned);
    let Some(meta) = group.meta().filter(|_| is_needed) else { return };
    let groups = meta.assignments().streams().flat_map(|(_, stream)| {
        stream.consumers().map(|it| &it.assignment.group).chain([&stream.assignment.group])
    });
    let local = groups.filter(|it| it.may_be_on(group.member.raft.me()));
    let mut assigned: Vec<_> =
        local.filter_map(|it| GroupName::new(it.name.clone()).ok()).collect();
    assigned.sort();
    context.out.push(Command::SetAsideUnassigned { assigned });
    context.out.push(Command::ListCopies);
    // The rollback stays stored until this write is durable, and with it the move.
    group.member.raft.terms.persist(context.out);
}

/// The number of the last rollback, if all replicas have stored their response to it; otherwise zero.
pub(crate) fn reviewed_through(groups: &Groups) -> u64 {
    let cluster = &groups.common.cluster;
    let last = cluster.last_rollback();
    let is_done = |group: &Group| group.member.has_reviewed(last);
    // Until then, the disk may have replicas that are not open.
    let knows_all = groups.meta.is_none() || cluster.knows_assignments;
    if last > 0 && knows_all && groups.slots.iter().all(is_done) { last } else { 0 }
}
