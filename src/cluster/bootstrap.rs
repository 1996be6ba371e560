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
pub(super) struct Founding {
    /// The last record that this disk may have forgotten; none while that is not known.
    forgot: Option<Index>,
    /// The members that a group begins with; none if it may have been here.
    founders: BTreeMap<String, Option<Vec<PeerId>>>,
}

impl Founding {
    /// All that was heard of is open, or was refused.
    pub(super) fn clear(&mut self) {
        self.founders.clear();
    }
}

impl Meta {
    /// What this server's disk said of the meta group up to this record may be forgotten, and nothing that came later;
    /// none while that is not known.
    pub const fn may_have_forgotten(&mut self, through: Option<Index>) {
        self.founding.forgot = through;
    }

    /// The members that a group begins with, if nothing of it can ever have been on this server's disk. That is known
    /// until the [changes](Self::take_changes) were taken with which it came.
    pub fn founders(&self, group: &str) -> Option<&[PeerId]> {
        self.founding.founders.get(group)?.as_deref()
    }

    fn is_behind_what_was_forgotten(&self, index: Index) -> bool {
        self.founding.forgot.is_some_and(|forgot| index > forgot)
    }

    /// A record of the log names groups.
    pub(super) fn hear_of_group(&mut self, index: Index, op: &MetaOp) {
        let new = self.is_behind_what_was_forgotten(index);
        match op {
            MetaOp::AssignStream(stream) => self.hear(&stream.group, new),
            MetaOp::AssignConsumer(consumer) => self.hear(&consumer.group, new),
            // A wish for what was never made makes nothing.
            _ => {}
        }
    }

    /// A leader's snapshot names groups, and takes the place of all that was applied.
    pub(super) fn hear_of_groups(&mut self, index: Index, snapshot: &MetaSnapshot) {
        let new = self.is_behind_what_was_forgotten(index);
        for stream in &snapshot.streams {
            self.hear(&stream.stream.group, new);
            stream.consumers.iter().for_each(|consumer| self.hear(&consumer.group, new));
        }
    }

    /// Whom it was made with is said until it has begun and has others.
    fn hear(&mut self, group: &RaftGroup, new: bool) {
        let known = self.assignments.has_group(&group.name) || self.named.contains(&group.name);
        let founders = group.founded_by();
        let new = new && !known && founders.contains(&self.me);
        let founders = new.then(|| founders.to_vec());
        // What is gathered is in no assignment yet.
        if founders.is_some() || self.gathering.is_some() {
            self.founding.founders.entry(group.name.clone()).or_insert(founders);
        }
    }
}
