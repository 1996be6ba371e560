//! A [pin](crate::command::PinOperation) of a store in memory. It holds only what the store has removed since.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use bytes::Bytes;

use super::Store;
use super::store::removed_by;
use crate::command::StoreChange;
use crate::event::StoredMessage;
use crate::ids::{ByteCount, Sequence};

#[derive(Clone, Debug)]
pub(super) struct Pin {
    /// The range that may still be read.
    first: Sequence,
    last: Sequence,
    removed: BTreeMap<Sequence, Bytes>,
    /// The total length of those.
    pub(super) bytes: u64,
    /// The ranges in which the store may have got other messages since.
    replaced: Vec<RangeInclusive<Sequence>>,
}

impl Pin {
    pub(super) fn of(store: &Store) -> Self {
        let last = store.messages.last_key_value().map_or(Sequence::ZERO, |(last, _)| *last);
        Self {
            first: Sequence::ZERO,
            last,
            removed: BTreeMap::new(),
            bytes: 0,
            replaced: Vec::new(),
        }
    }

    /// Keeps the messages that a change is about to remove from the store.
    pub(super) fn keep(&mut self, store: &Store, change: &StoreChange) {
        for (first, last) in removed_by(change) {
            let last = last.min(self.last);
            let unread = store.messages.range(first.max(self.first)..);
            for (sequence, record) in unread.take_while(|(at, _)| **at <= last) {
                if !self.is_replaced(sequence)
                    && self.removed.insert(*sequence, record.clone()).is_none()
                {
                    self.bytes += record.len() as u64;
                }
            }
            let may_add = matches!(change, StoreChange::Mend(_) | StoreChange::Clear);
            if may_add && !self.replaced.contains(&(first..=last)) {
                self.replaced.push(first..=last);
            }
        }
    }

    fn is_replaced(&self, sequence: &Sequence) -> bool {
        self.replaced.iter().any(|range| range.contains(sequence))
    }

    /// Like [`Store::read`]. It frees the messages before `first`.
    pub(super) fn read(
        &mut self,
        store: &Store,
        (first, last): (Sequence, Sequence),
        max_messages: usize,
        bytes: ByteCount,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        let freed = self.removed.extract_if(..first, |_, _| true);
        self.bytes -= freed.map(|(_, record)| record.len() as u64).sum::<u64>();
        self.first = first;
        let mut removed = self.removed.iter().peekable();
        let last = last.min(self.last);
        let stored = store.messages.range(first..).take_while(|(at, _)| **at <= last);
        let stored = stored.filter(|(at, _)| !self.is_replaced(at));
        let mut stored = stored.peekable();
        let merged = core::iter::from_fn(|| {
            let next = stored.peek().map_or(Sequence::MAX, |(at, _)| **at);
            removed.next_if(|(at, _)| **at < next).or_else(|| stored.next())
        });
        store.read_from(merged, last, max_messages, bytes)
    }
}
