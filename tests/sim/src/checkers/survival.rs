//! The rules that hold whatever the disks have lost: a committed message stays for as long as a
//! member has an intact copy, and no sequence is assigned twice.
//!
//! A record's removal ends that obligation, and so does a fault that destroys the last copy. A message
//! that the nodes discard in any other way is still owed. In a plain group, entries take the place of messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::StoreChange;
use jetwake::event::StoreMark;
use jetwake::ids::{GroupId, Index, Sequence};
use smallvec::SmallVec;

use super::committed_stays::touched;
use crate::disk::Disk;
use crate::log::Log;
use crate::records;
use crate::store::Store;

pub(crate) const SURVIVES: &str = "a message with an intact copy is kept";
pub(crate) const ONCE: &str = "no sequence is assigned twice";

/// What a group owes for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Debt {
    /// The group must serve it.
    Served,
    /// The group was rescued without it, so it must only remain on some disk.
    Kept,
    /// The log has removed it, or its last copy is destroyed or set aside.
    Nothing,
}

/// A committed message or entry.
#[derive(Debug)]
pub(crate) struct Item {
    /// `None` for an entry of a plain group.
    pub(crate) sequence: Option<Sequence>,
    /// The record that brought it, and that record's digest.
    pub(crate) index: Index,
    digest: Option<u64>,
    pub(crate) bytes: Bytes,
    pub(crate) debt: Debt,
    /// Whether a replica has removed it while it applied a record.
    pub(crate) is_removed: bool,
}

/// The intact data of one replica.
pub(crate) struct Copies<'a> {
    log: &'a Log,
    store: &'a Store,
}

impl<'a> Copies<'a> {
    pub(crate) fn on(disk: &'a Disk, group: GroupId) -> Option<Self> {
        Some(Self { log: disk.log(group)?, store: disk.store(group)? })
    }

    /// Whether the item's own record is readable, even if an earlier one is not.
    fn has_record_of(&self, item: &Item) -> bool {
        item.digest.is_some_and(|digest| self.log.digest(item.index) == Some(digest))
            && self.log.is_readable(item.index)
    }

    /// Whether the replica has stored the message, and can no longer read it.
    pub(crate) fn has_lost(&self, item: &Item) -> bool {
        let store = self.store;
        item.sequence.is_some_and(|at| store.messages().contains_key(&at) && store.is_lost(at))
    }

    /// Whether the replica has the item, or can apply its log up to it.
    pub(crate) fn has(&self, item: &Item) -> bool {
        let Self { log, store } = self;
        let follows = |applied: Index| {
            (log.base()..item.index).contains(&applied)
                && self.has_record_of(item)
                && !log.corrupt().any(|index| applied < index && index <= item.index)
        };
        let Some(sequence) = item.sequence else {
            return item.index <= log.snapshot_index() || follows(log.snapshot_index());
        };
        match store.messages().get(&sequence) {
            Some(stored) => !store.is_lost(sequence) && is_same(stored, &item.bytes),
            None => follows(store.mark().unwrap_or_default().applied),
        }
    }
}

/// A catchup encodes a message differently than the log does.
fn is_same(one: &Bytes, other: &Bytes) -> bool {
    let decoded = || records::stream_message(one).zip(records::stream_message(other));
    one == other || decoded().is_some_and(|(one, other)| one.same_as(&other))
}

/// Everything that a group has committed, in all its incarnations.
#[derive(Debug, Default)]
pub(crate) struct Survival {
    pub(crate) items: Vec<Item>,
    /// The positions in `items` for each sequence, or for each index of a plain group.
    places: BTreeMap<u64, SmallVec<usize, 2>>,
}

impl Survival {
    /// Follows a store write of the replica with this log. Returns the sequences that other
    /// messages have had.
    pub(crate) fn store(
        &mut self,
        change: &StoreChange,
        mark: &StoreMark,
        log: &Log,
        debt: Debt,
    ) -> Vec<Sequence> {
        let index = touched(mark);
        let removed = match change {
            // A catchup also removes the messages that its source has lost.
            _ if index <= log.snapshot_index() => &[][..],
            StoreChange::Remove(ranges) | StoreChange::EraseRanges(ranges) => ranges,
            StoreChange::Clear => &[(Sequence::ZERO, mark.last)],
            StoreChange::Exchange(exchange) => &exchange.removed,
            StoreChange::Erase(sequence) => &[(*sequence, *sequence)],
            _ => &[],
        };
        for (first, last) in removed.iter().filter(|(first, last)| first <= last) {
            for place in self.places.range(first.get()..=last.get()).flat_map(|(_, it)| it) {
                self.items[*place].debt = Debt::Nothing;
                self.items[*place].is_removed = true;
            }
        }
        let Some((block, places)) = records::appended(change) else { return Vec::new() };
        // A replica in add-only mode follows one that has applied the record. If that has not stored
        // a message, the record has also removed it.
        let debt = if mark.only_added { Debt::Nothing } else { debt };
        let mut reused = Vec::new();
        for place in places {
            let Some(bytes) = records::at_place(block, place) else { continue };
            let known = self.places.entry(place.sequence.get()).or_default();
            if known.iter().any(|at| is_same(&self.items[*at].bytes, &bytes)) {
                continue;
            }
            if !known.is_empty() {
                reused.push(place.sequence);
            }
            known.push(self.items.len());
            let (sequence, digest) = (Some(place.sequence), log.digest(index));
            self.items.push(Item {
                sequence,
                index,
                digest,
                bytes,
                debt,
                is_removed: mark.only_added,
            });
        }
        reused
    }

    /// Follows a record that a plain group applies.
    pub(crate) fn apply(&mut self, index: Index, entries: &[Bytes], log: &Log, debt: Debt) {
        let (known, digest) = (self.places.entry(index.get()).or_default(), log.digest(index));
        // The model lacks a corrupt record whose compaction was lost. The node applies a peer's copy.
        let is_same = |it: &Item| {
            it.digest == digest || digest.is_none() && entries.first() == Some(&it.bytes)
        };
        if !entries.is_empty() && !known.iter().any(|at| is_same(&self.items[*at])) {
            known.push(self.items.len());
            let item =
                |bytes| Item { sequence: None, index, digest, bytes, debt, is_removed: false };
            self.items.extend(entries.iter().cloned().map(item));
        }
    }

    /// The positions in `items` of those that are owed, and that a replica has.
    pub(crate) fn held_by(&self, copies: &Copies<'_>) -> Vec<usize> {
        // A running state machine applies the records after a corrupt one that it has passed.
        let has = |it: &Item| copies.has(it) || it.sequence.is_none() && copies.has_record_of(it);
        let is_held = |at: &usize| self.items[*at].debt != Debt::Nothing && has(&self.items[*at]);
        (0..self.items.len()).filter(is_held).collect()
    }
}

#[cfg(test)]
mod tests {
    use jetwake::command::{LogChange, Place};
    use jetwake::ids::Term;

    use super::*;

    const FIRST: Sequence = Sequence::new(1);

    fn message(payload: &[u8]) -> StoreChange {
        let block = Bytes::from(records::tests::encode_message(0, 1, "s.1", "", payload));
        let places = vec![Place { sequence: FIRST, offset: 0, length: block.len() as u32 }];
        StoreChange::Messages { block, places }
    }

    fn mark(applied: u64) -> StoreMark {
        StoreMark { applied: Index::new(applied), ..StoreMark::default() }
    }

    #[test]
    fn another_message_with_the_same_sequence_is_found() {
        let (mut survival, log) = (Survival::default(), Log::default());
        let stored =
            [b"a", b"a", b"b"].map(|it| survival.store(&message(it), &mark(1), &log, Debt::Served));
        assert_eq!(stored, [vec![], vec![], vec![FIRST]]);
    }

    #[test]
    fn an_entry_is_owed_once_although_a_replica_applies_it_from_a_peers_copy() {
        let (mut survival, log) = (Survival::default(), Log::default());
        survival.apply(Index::new(1), &["a".into()], &log, Debt::Served);
        survival.items[0].digest = Some(7);
        for (entry, owed) in [("a", 1), ("b", 2)] {
            survival.apply(Index::new(1), &[entry.into()], &log, Debt::Served);
            assert_eq!(survival.items.len(), owed);
        }
    }

    #[test]
    fn a_message_is_owed_until_a_record_removes_it_and_held_while_it_is_readable() {
        let (mut survival, mut log, mut store) =
            (Survival::default(), Log::default(), Store::default());
        survival.store(&message(b"a"), &mark(1), &log, Debt::Served);
        store.apply(&message(b"a"), &mark(1));
        assert_eq!(survival.held_by(&Copies { log: &log, store: &store }), [0]);
        store.lose_range(FIRST, FIRST, true);
        assert!(survival.held_by(&Copies { log: &log, store: &store }).is_empty());

        log.apply(&LogChange::Snapshot {
            index: Index::new(5),
            term: Term::new(1),
            file: Bytes::new(),
        });
        for (applied, debt) in [(5, Debt::Served), (6, Debt::Nothing)] {
            survival.store(&StoreChange::Erase(FIRST), &mark(applied), &log, Debt::Served);
            assert_eq!(survival.items[0].debt, debt);
        }
    }
}
