//! The part of a group's history that the clients' rules cover after a loss.
//!
//! Invariant: a stretch has only messages that the recovered leader had, or that were first published
//! since. No response from an earlier history can therefore concern one of them.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::ids::Sequence;

/// What a group owes its clients since it last recovered.
#[derive(Clone, Debug, Default)]
pub(super) struct Stretch {
    /// The number of the first message that was published in it.
    pub(super) first_publication: usize,
    /// The numbers of a stream's acknowledged messages, by sequence.
    pub(super) messages: BTreeMap<Sequence, usize>,
    /// The numbers of a plain group's acknowledged entries.
    pub(super) entries: BTreeSet<usize>,
    /// The messages that a client has asked to delete.
    deleting: BTreeSet<Sequence>,
    /// The messages that each requested purge covers, by the purge's number.
    purging: BTreeMap<usize, Vec<Sequence>>,
    /// The messages whose removal was acknowledged.
    removed: BTreeSet<Sequence>,
}

impl Stretch {
    pub(super) fn beginning_at(first_publication: usize) -> Self {
        Self { first_publication, ..Self::default() }
    }

    pub(super) fn ask_delete(&mut self, sequence: Sequence) {
        if self.messages.contains_key(&sequence) {
            self.deleting.insert(sequence);
        }
    }

    pub(super) fn deleted(&mut self, sequence: Sequence) {
        if self.deleting.remove(&sequence) {
            self.removed.insert(sequence);
        }
    }

    pub(super) fn ask_purge(&mut self, purge: usize, covers: impl Fn(Sequence, usize) -> bool) {
        let covered =
            self.messages.iter().filter(|(sequence, number)| covers(**sequence, **number));
        self.purging.insert(purge, covered.map(|(sequence, _)| *sequence).collect());
    }

    pub(super) fn purged(&mut self, purge: usize) {
        self.removed.extend(self.purging.remove(&purge).unwrap_or_default());
    }

    pub(super) fn has_removed(&self, sequence: Sequence) -> bool {
        self.removed.contains(&sequence)
    }
}
