//! Copies of groups that let this server go.
//!
//! The rule: the meta group says who was let go, and up to where in the group's log nobody needs their copies. A
//! server may hear of it late, or hear it again after a start, when it is a member anew, or is being added, and
//! others count on what it acknowledged. So such a copy is opened, or stays open, until its log is read; it is
//! erased if that goes no further. Else the group's leader is asked, and the meta group says so anew if nobody
//! needs the copy. Who was let go stands in the assignment, so each start looks again, and no copy is forgotten.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::Node;
use crate::command::Command;
use crate::ids::{GroupId, GroupName, PeerId};
use crate::raft::Position;
use crate::wire::RaftGroup;

/// What is known of such copies.
#[derive(Debug, Default)]
pub(super) struct RemovedReplicas {
    /// Groups that are open and let this server go, and up to where in their logs its copies are not needed.
    open: BTreeMap<GroupId, Position>,
    /// Groups of which nothing is left here.
    erased: BTreeSet<String>,
}

impl RemovedReplicas {
    /// Whether a group is to be open on a server.
    pub(super) fn wants(&self, group: &RaftGroup, me: PeerId) -> bool {
        group.peers.contains(&me) || group.may_be_on(me) && !self.erased.contains(&group.name)
    }

    /// An open group is assigned like this.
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

    /// A group is no more; whether nothing was left of it here.
    pub(super) fn forget(&mut self, name: &GroupName) -> bool {
        self.erased.remove(name.as_str())
    }
}

impl Node {
    /// Erases the copies that nobody needs.
    pub(super) fn erase_removed_replicas(&mut self) {
        let removed = self.assigned.removed.open.iter();
        let needed = |id: GroupId, at: Position| {
            self.group_at(id).is_some_and(|group| group.raft.may_be_needed(at))
        };
        let idle: Vec<_> =
            removed.filter(|(id, at)| !needed(**id, **at)).map(|(id, _)| *id).collect();
        for id in idle {
            self.close_group(id);
            if let Some(name) = self.assigned.take(id) {
                self.assigned.removed.erased.insert(name.as_str().into());
                self.out.push(Command::EraseGroup(name));
            }
        }
    }
}
