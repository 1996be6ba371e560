//! Brings back a stream's replica whose assignment a rescued meta group has lost, or whose removal a restore may have
//! made wrong.
//!
//! A poll shows that the stream has no leader. The server then asks the meta leader to assign it again, as a
//! server that is leaving. Its replica thus counts in the census, and is erased only once the stream has moved.

use super::{facts, named, surroundings};
use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::ids::{GroupName, PeerId};
use crate::wire::control::recovery::Condition;
use crate::wire::{RaftGroup, StreamChange};

/// Handles a poll for an assigned group that is not open here. Returns whether this server may be about to
/// open a replica of it.
pub(super) fn claim(groups: &mut Groups, name: &str) -> bool {
    let Ok(group) = GroupName::new(name) else { return false };
    if groups.common.cluster.removed.contains(&groups.me) {
        return false;
    }
    if !groups.copies.has_unassigned(&group) {
        return groups.copies.is_expired();
    }
    request_assignment(groups, name, |group, me| !group.may_be_on(me))
}

/// Handles a poll for an open group. Returns the condition to report in place of a removed replica's state.
/// That replica counts again after a restore, which its own census or the meta group's rescue shows.
pub(super) fn claim_removed(groups: &mut Groups, name: &str, sender: PeerId) -> Option<Condition> {
    let cluster = &groups.common.cluster;
    let group =
        named(groups, name).filter(|it| it.member.doubts_removal(&surroundings(it), cluster))?;
    let state = group.member.census().and_then(|census| census.replicas.get(&sender));
    let is_assigned = group.wanted.as_ref().is_some_and(|it| it.assigned.contains(&sender));
    let is_unknown = is_assigned && state.is_none_or(|it| !it.exists());
    let is_needed = facts(group, cluster).may_be_outdated()
        || state.is_some_and(|it| it.provenance.is_declared);
    let is_claimed =
        is_needed && request_assignment(groups, name, |group, me| !group.peers.contains(&me));
    Some(if is_claimed || is_unknown { Condition::Busy } else { Condition::NoReplica })
}

fn request_assignment(
    groups: &mut Groups,
    name: &str,
    lacks: fn(&RaftGroup, PeerId) -> bool,
) -> bool {
    let streams = groups.assignments().into_iter().flat_map(|all| all.streams());
    let found = streams.map(|(_, stream)| stream).find(|it| it.assignment.group.name == name);
    let found = found.filter(|it| it.offline().is_none() && lacks(&it.assignment.group, groups.me));
    let Some(stream) = found else { return false };
    // Applying this report changes nothing. The meta leader then proposes the update.
    let mut report = stream.assignment.clone();
    report.group.peers.insert(0, groups.me);
    groups.mail.push_back(ToCoordinator::Propose(report.to_bytes(StreamChange::Resized)));
    true
}
