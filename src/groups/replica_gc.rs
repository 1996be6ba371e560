//! Garbage collection of replicas whose group has removed this server.
//!
//! The assignment lists the removed servers, and the log position up to which their replicas are
//! not needed. A server may learn of its removal late, or again after a restart, when it has been
//! added back or is being added, and others rely on its acknowledgements. Such a replica is
//! therefore opened, or stays open, until its log has been read, and is erased only if the log does
//! not extend past that position. Otherwise the server asks the group's leader, and the meta group
//! records a new position if the replica is not needed. Because removals are part of the
//! assignment, every restart checks again, and no replica is leaked.
//!
//! A stream's replica that has missed its removal also waits until it meets a leader, because the
//! remaining members may have been restored since.

use alloc::string::String;
use alloc::vec::Vec;

use super::Groups;
use super::recovery::{Superseded, facts, surroundings};
use crate::command::Command;
use crate::ids::{GroupId, GroupName, PeerId};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::raft::Position;
use crate::recovery::Incarnation;
use crate::recovery::decide::{Fate, fate_of_removed};
use crate::wire::RaftGroup;

/// The local replicas of groups that removed this server.
#[derive(Debug, Default)]
pub(super) struct RemovedReplicas {
    /// The open ones, each with the log position up to which it is not needed.
    open: SortedMap<GroupId, Position>,
    /// The names of those already erased.
    erased: SortedSet<String>,
}

impl RemovedReplicas {
    /// Whether a group should be open on this server.
    pub(super) fn wants(&self, group: &RaftGroup, me: PeerId) -> bool {
        group.peers.contains(&me) || group.may_be_on(me) && !self.erased.contains(&group.name)
    }

    /// Records the current assignment of an open group.
    pub(super) fn note(&mut self, id: GroupId, group: &RaftGroup, me: PeerId) {
        if group.peers.contains(&me) {
            self.open.remove(&id);
            self.erased.remove(&group.name);
        } else {
            self.open.insert(id, Position::from(&group.let_go));
        }
    }

    pub(super) fn closed(&mut self, id: GroupId) {
        self.open.remove(&id);
    }

    /// Forgets a deleted group. Returns whether its replica was already erased.
    pub(super) fn forget(&mut self, name: &GroupName) -> bool {
        self.erased.remove(name.as_str())
    }
}

impl Groups {
    /// Erases the removed replicas that are not needed.
    pub(super) fn erase_removed_replicas(&mut self) {
        let removed = self.assigned.removed.open.iter();
        let decide = |(id, at): (&GroupId, &Position)| {
            let fate = match self.group_at(*id) {
                Some(group) if group.member.raft.may_be_needed(*at) => Fate::Wait,
                Some(group)
                    if group.member.doubts_removal(&surroundings(group), &self.common.cluster) =>
                {
                    Fate::Wait
                }
                Some(group) => {
                    fate_of_removed(&facts(group, &self.common.cluster), Incarnation::of(at.term))
                }
                None => Fate::Erase,
            };
            (fate != Fate::Wait).then_some((*id, fate))
        };
        let idle: Vec<_> = removed.filter_map(decide).collect();
        for (id, fate) in idle {
            if let Some(group) = self.remove_group(id) {
                if fate == Fate::SetAside {
                    Superseded::keep_data(self, &group);
                }
                self.out.push(Command::CloseGroup(id));
            }
            if let Some(name) = self.assigned.take(id) {
                self.assigned.removed.erased.insert(name.as_str().into());
                self.out.push(Command::EraseGroup(name));
            }
        }
    }
}
