//! Copies of the messages that a node has recently stored or looked up. A get, or a consumer at the
//! end of its stream, finds them without a turn of the disk's queue, where it may wait for an fsync.
//!
//! A copy may outlive its message: the stream's index decides what exists.

use alloc::collections::VecDeque;

use bytes::Bytes;

use crate::command::StoreChange;
use crate::ids::{GroupId, Sequence};
use crate::internal::sorted::SortedMap;

/// Maximum messages of a batch that is copied. A larger batch spreads the cost of its read.
const MAX_BATCH: usize = 16;
/// Maximum bytes of a message that is copied.
const MAX_MESSAGE: usize = 16 << 10;
/// The bytes that a copy counts in addition to its own.
const OVERHEAD: u64 = 160;

type Key = (GroupId, Sequence);

/// The copies of all streams. The oldest make room for new ones.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    /// Maximum bytes.
    capacity: u64,
    records: SortedMap<Key, Bytes>,
    /// Each insertion and its bytes, which count until it leaves this queue.
    order: VecDeque<(Key, u64)>,
    bytes: u64,
    version: u64,
}

impl Recent {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the maximum bytes, and drops the oldest copies beyond them.
    pub(crate) fn resize(&mut self, capacity: u64) {
        self.capacity = capacity;
        self.evict();
    }

    fn evict(&mut self) {
        while let Some((key, bytes)) = self.order.pop_front_if(|_| self.bytes > self.capacity) {
            self.records.remove(&key);
            self.bytes -= bytes;
        }
    }

    pub(crate) fn get(&self, group: GroupId, sequence: Sequence) -> Option<&Bytes> {
        self.records.get(&(group, sequence))
    }

    /// A number that changes when a store replaces messages. The result of a read that began before
    /// must not be inserted.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn insert(&mut self, group: GroupId, sequence: Sequence, record: &[u8]) {
        let bytes = record.len() as u64 + OVERHEAD;
        if record.len() > MAX_MESSAGE || bytes > self.capacity {
            return;
        }
        self.bytes += bytes;
        self.evict();
        self.records.insert((group, sequence), Bytes::copy_from_slice(record));
        self.order.push_back(((group, sequence), bytes));
    }

    /// Drops the copies that a change of a store outdates. If the stream `is_read`, copies the
    /// messages that the change adds.
    pub(crate) fn follow(&mut self, group: GroupId, change: &StoreChange, is_read: bool) {
        let (block, places) = match change {
            StoreChange::Messages { block, places } => (block, places),
            StoreChange::Exchange(exchange) => (&exchange.block, &exchange.places),
            StoreChange::Erase(sequence) => {
                self.records.remove(&(group, *sequence));
                return;
            }
            StoreChange::Clear | StoreChange::Mend(_) | StoreChange::EraseRanges(_) => {
                self.version += 1;
                return self.forget_from(group, Sequence::ZERO);
            }
            _ => return,
        };
        // A catchup may have removed the end of the stream, and now stores those sequences again.
        let Some(first) = places.first() else { return };
        self.forget_from(group, first.sequence);
        for place in places.iter().filter(|_| is_read && places.len() <= MAX_BATCH) {
            let rest = block.get(place.offset as usize..);
            if let Some(record) = rest.and_then(|rest| rest.get(..place.length as usize)) {
                self.insert(group, place.sequence, record);
            }
        }
    }

    fn forget_from(&mut self, group: GroupId, first: Sequence) {
        let range = (group, first)..=(group, Sequence::new(u64::MAX));
        self.records.extract_if(range, |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::command::{Place, RepairRange};

    fn messages(sequences: impl IntoIterator<Item = u64>) -> StoreChange {
        let place = |at| Place { sequence: Sequence::new(at), offset: at as u32, length: 1 };
        let places = sequences.into_iter().map(place).collect();
        StoreChange::Messages { block: (0..=255).collect(), places }
    }

    #[test]
    fn copies_are_bounded_and_never_outdated() {
        let (first, last) = (Sequence::new(2), Sequence::new(2));
        let repair = RepairRange { first, last, block: Bytes::new(), places: Vec::new() };
        for (change, is_read, expected) in [
            (messages([4]), true, &[1_u8, 2, 3, 4][..]),
            (messages([4, 5, 6]), true, &[2, 3, 4, 5, 6]),
            (messages([4]), false, &[1, 2, 3]),
            (messages(2..99), true, &[1]),
            (StoreChange::Erase(first), true, &[1, 3]),
            (StoreChange::Clear, true, &[]),
            (StoreChange::Mend(repair.into()), true, &[]),
        ] {
            let mut recent = Recent { capacity: 5 * (1 + OVERHEAD), ..Recent::default() };
            recent.follow(GroupId(1), &messages(1..=3), true);
            recent.follow(GroupId(0), &StoreChange::Clear, true);
            recent.follow(GroupId(1), &change, is_read);
            let copies = (0..99).filter_map(|at| recent.get(GroupId(1), Sequence::new(at)));
            assert_eq!(copies.map(|copy| copy[0]).collect::<Vec<_>>(), expected, "{change:?}");
        }
    }
}
