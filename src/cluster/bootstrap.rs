//! Groups that are new to this server's disk: nothing was ever promised here for them, so an empty disk is an empty
//! log, and not a lost one.
//!
//! The rule: a server opens a group only once its disk has the record of the meta group's log that names it. If that
//! disk forgot nothing since an earlier record, then what a later one makes was never here. A group is made by the
//! first record that names it, as no name is used twice; of one that was named before, or of which only a later wish
//! is known, nobody can say that, and it asks the others as before. `docs/decisions.md` says what rests on it.
//!
//! Upstream takes each group that it did not find on its disk for a new one (`initializing` in `server/raft.go`).

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::meta::Meta;
use crate::ids::{Index, PeerId};
use crate::wire::{MetaOp, MetaSnapshot, RaftGroup};

/// What was heard of groups since they were opened last.
#[derive(Debug, Default)]
pub(super) struct NewGroups {
    /// The last record that this disk may have forgotten; none while that is not known.
    lost_through: Option<Index>,
    /// The members that a group begins with; none if it may have been here.
    initial_members: BTreeMap<String, Option<Vec<PeerId>>>,
}

impl NewGroups {
    /// All that was heard of is open, or was refused.
    pub(super) fn clear(&mut self) {
        self.initial_members.clear();
    }
}

impl Meta {
    /// What this server's disk said of the meta group up to this record may be forgotten, and nothing that came later;
    /// none while that is not known.
    pub const fn may_have_forgotten(&mut self, through: Option<Index>) {
        self.new_groups.lost_through = through;
    }

    /// The members that a group begins with, if nothing of it can ever have been on this server's disk. That is known
    /// until the [changes](Self::take_changes) were taken with which it came.
    pub fn founders(&self, group: &str) -> Option<&[PeerId]> {
        self.new_groups.initial_members.get(group)?.as_deref()
    }

    fn is_after_lost_records(&self, index: Index) -> bool {
        self.new_groups.lost_through.is_some_and(|lost_through| index > lost_through)
    }

    /// A record of the log names groups.
    pub(super) fn note_entry_groups(&mut self, index: Index, op: &MetaOp) {
        let new = self.is_after_lost_records(index);
        match op {
            MetaOp::AssignStream(stream) => self.note_group(&stream.group, new),
            MetaOp::AssignConsumer(consumer) => self.note_group(&consumer.group, new),
            // A wish for what was never made makes nothing.
            _ => {}
        }
    }

    /// A leader's snapshot names groups, and takes the place of all that was applied.
    pub(super) fn note_snapshot_groups(&mut self, index: Index, snapshot: &MetaSnapshot) {
        let new = self.is_after_lost_records(index);
        for stream in &snapshot.streams {
            self.note_group(&stream.stream.group, new);
            stream.consumers.iter().for_each(|consumer| self.note_group(&consumer.group, new));
        }
    }

    /// Whom it was made with is said until it has begun and has others.
    fn note_group(&mut self, group: &RaftGroup, new: bool) {
        let known =
            self.assignments.has_group(&group.name) || self.groups_on_disk.contains(&group.name);
        let initial_members = group.founded_by();
        let new = new && !known && initial_members.contains(&self.me);
        let initial_members = new.then(|| initial_members.to_vec());
        // What is gathered is in no assignment yet.
        if initial_members.is_some() || self.replay.is_some() {
            self.new_groups.initial_members.entry(group.name.clone()).or_insert(initial_members);
        }
    }
}
