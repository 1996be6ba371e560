//! Tracks groups that are new to this server's disk. The server never voted or acknowledged in such
//! a group, so an empty disk means an empty log rather than a lost one.
//!
//! Invariant: a server opens a group only after the meta log record that names it is on its disk.
//! So if the disk has lost nothing since some record, a group created by a later record was never
//! here. Group names are not reused, so the first record that names a group creates it. A group
//! that was named earlier, or that is known only from a later update, may have been here, and
//! recovers from its peers as usual. `docs/design/meta-group.md` describes what depends on this.
//!
//! Upstream: `initializing` in `server/raft.go`. nats-server treats every group that it does not
//! find on disk as new.

use alloc::string::String;
use alloc::vec::Vec;

use super::meta::Meta;
use crate::ids::{Index, PeerId};
use crate::internal::sorted::SortedMap;
use crate::wire::{MetaOp, MetaSnapshot, RaftGroup};

/// The groups named by the meta log since groups were last opened.
#[derive(Debug, Default)]
pub(super) struct NewGroups {
    /// The last meta log record that this disk may have lost; `None` while unknown.
    lost_through: Option<Index>,
    /// The initial members of each group; `None` if the group may have been on this disk.
    initial_members: SortedMap<String, Option<Vec<PeerId>>>,
}

impl NewGroups {
    /// Resets the map once every group in it has been opened or rejected.
    pub(super) fn clear(&mut self) {
        self.initial_members.clear();
    }
}

impl Meta {
    /// Records that this disk may have lost meta log records up to `through`, but none after it.
    /// `None` means that the extent of any loss is not known yet.
    pub const fn may_have_forgotten(&mut self, through: Option<Index>) {
        self.new_groups.lost_through = through;
    }

    /// The initial members of a group that can never have been on this server's disk. Available
    /// until the [changes](Self::take_changes) that introduced the group have been taken.
    pub fn founders(&self, group: &str) -> Option<&[PeerId]> {
        self.new_groups.initial_members.get(group)?.as_deref()
    }

    /// The [`founders`](Self::founders) of all groups.
    pub(crate) fn all_founders(&self) -> SortedMap<String, Option<Vec<PeerId>>> {
        self.new_groups.initial_members.clone()
    }

    pub(super) fn is_after_lost_records(&self, index: Index) -> bool {
        self.new_groups.lost_through.is_some_and(|lost_through| index > lost_through)
    }

    /// Notes the group that a log entry creates.
    pub(super) fn note_entry_groups(&mut self, index: Index, op: &MetaOp) {
        let new = self.is_after_lost_records(index);
        match op {
            MetaOp::AssignStream(stream) => self.note_group(&stream.group, new),
            MetaOp::AssignConsumer(consumer) => self.note_group(&consumer.group, new),
            // Other operations create no group, even if they refer to an unknown one.
            _ => {}
        }
    }

    /// Notes the groups in a leader's snapshot, which replaces all applied state.
    pub(super) fn note_snapshot_groups(&mut self, index: Index, snapshot: &MetaSnapshot) {
        let new = self.is_after_lost_records(index);
        for stream in &snapshot.streams {
            self.note_group(&stream.stream.group, new);
            stream.consumers.iter().for_each(|consumer| self.note_group(&consumer.group, new));
        }
    }

    /// Notes one group. Its assignment lists the initial members until its first resize completes.
    fn note_group(&mut self, group: &RaftGroup, new: bool) {
        let known =
            self.assignments.has_group(&group.name) || self.groups_on_disk.contains(&group.name);
        let initial_members = group.founded_by();
        let new = new && !known && initial_members.contains(&self.me);
        let initial_members = new.then(|| initial_members.to_vec());
        // Staged groups are not in the assignments yet, so remember their first mention here.
        if initial_members.is_some() || self.replay.is_some() {
            self.new_groups.initial_members.entry(group.name.clone()).or_insert(initial_members);
        }
    }
}
