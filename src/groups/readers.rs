//! Tells a follower that a reader waits for the records that it applies.

use super::Groups;
use super::group::Group;
use crate::ids::GroupId;
use crate::raft::Readers;

/// Has a group's leader announce its commits to this node at once. It is cheap to repeat, and a reader
/// that goes on waiting must repeat it whenever the group takes a record.
pub(crate) fn await_commits(groups: &mut Groups, id: GroupId) {
    let is_new = |group: &Group| {
        Readers::are_unexpected(&group.member.raft, groups.now, &groups.config.timers)
    };
    if groups.common.defers_commits && groups.group_at(id).is_some_and(is_new) {
        groups.with(id, |group, context| Readers::arrive(&mut group.member.raft, context));
    }
}
