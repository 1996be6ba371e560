//! Brings back a stream's replica whose assignment a rescued meta group has lost.
//!
//! A poll shows that the stream has no leader. The server then asks the meta leader to assign it again, as a
//! server that is leaving. Its replica thus counts in the census, and is erased only once the stream has moved.

use crate::exchange::ToCoordinator;
use crate::groups::Groups;
use crate::ids::GroupName;
use crate::wire::StreamChange;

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
    let streams = groups.assignments().into_iter().flat_map(|all| all.streams());
    let found = streams.map(|(_, stream)| stream).find(|it| it.assignment.group.name == name);
    let Some(stream) = found.filter(|it| it.offline().is_none()) else { return false };
    if stream.assignment.group.may_be_on(groups.me) {
        return false;
    }
    // Applying this report changes nothing. The meta leader then proposes the update.
    let mut report = stream.assignment.clone();
    report.group.peers.insert(0, groups.me);
    groups.mail.push_back(ToCoordinator::Propose(report.to_bytes(StreamChange::Resized)));
    true
}
