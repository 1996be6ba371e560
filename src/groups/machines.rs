//! Plain groups that an application creates at run time.
//!
//! The meta group holds each as a stream's assignment in an account of its own, so placement, moves,
//! resizes and erasure are those of streams. The placement requires the tag of the group's kind. No
//! server gets a replica that it cannot run, and that includes servers of earlier releases.

use alloc::format;
use alloc::vec::Vec;

use super::Groups;
use crate::cluster::assignments::{Assigned, Change, StreamKey};
use crate::event::GroupPlacement;
use crate::ids::GroupName;
use crate::machine::{ACCOUNT, PlacedGroup};

/// The assignment of a group. No stream's name has a slash.
pub(crate) fn key(kind: &str, name: &str) -> StreamKey {
    StreamKey { account: ACCOUNT.into(), name: format!("{kind}/{name}") }
}

/// Whether a change of the assignments concerns a plain group.
pub(crate) fn is_of_machine(change: &Change) -> bool {
    use Change::{StreamAssigned, StreamRemoved, StreamUpdated};
    matches!(change, StreamAssigned(key) | StreamUpdated(key) | StreamRemoved(key) if key.account == ACCOUNT)
}

impl Groups {
    /// The plain groups that the meta group has placed, by kind and name.
    pub(crate) fn placed_groups(&self) -> impl Iterator<Item = PlacedGroup> {
        let all = self.assignments().into_iter().flat_map(|all| all.of_account(ACCOUNT));
        all.filter_map(|(key, assigned)| self.describe_placed(key, assigned))
    }

    pub(crate) fn placed_group(&self, kind: &str, name: &str) -> Option<PlacedGroup> {
        let key = key(kind, name);
        self.describe_placed(&key, self.assignment(&key)?)
    }

    fn describe_placed(&self, key: &StreamKey, assigned: &Assigned) -> Option<PlacedGroup> {
        let ((kind, name), stream) = (key.name.split_once('/')?, &assigned.assignment);
        let tags = stream.config.placement.iter().flat_map(|it| it.tags.iter().skip(1).cloned());
        let server = |peer| self.peers.get(peer).cloned().unwrap_or_else(|| format!("{peer}"));
        let mut servers: Vec<_> = stream.group.peers.iter().map(server).collect();
        servers.sort();
        let replicas = u8::try_from(stream.config.num_replicas).ok()?;
        Some(PlacedGroup {
            kind: kind.into(),
            name: name.into(),
            id: GroupName::new(&*stream.group.name).ok()?,
            placement: GroupPlacement { replicas, tags: tags.collect() },
            servers,
            local: self.assigned_stream(key),
        })
    }
}
