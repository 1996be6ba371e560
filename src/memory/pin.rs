//! A [pin](crate::command::PinOperation) of a store in memory. It holds only what the store has removed since.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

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
}

impl Pin {
    pub(super) fn of(store: &Store) -> Self {
        let last = store.messages.last_key_value().map_or(Sequence::ZERO, |(last, _)| *last);
        Self { first: Sequence::ZERO, last, removed: BTreeMap::new() }
    }

    /// Keeps the messages that a change is about to remove from the store.
    pub(super) fn keep(&mut self, store: &Store, change: &StoreChange) {
        for (first, last) in removed_by(change) {
            let last = last.min(self.last);
            let unread = store.messages.range(first.max(self.first)..);
            for (sequence, record) in unread.take_while(|(at, _)| **at <= last) {
                self.removed.entry(*sequence).or_insert_with(|| record.clone());
            }
        }
    }

    /// Like [`Store::read`]. It frees the messages before `first`.
    pub(super) fn read(
        &mut self,
        store: &Store,
        (first, last): (Sequence, Sequence),
        max_messages: usize,
        bytes: ByteCount,
    ) -> (Vec<StoredMessage>, Option<Sequence>) {
        (self.first, self.removed) = (first, self.removed.split_off(&first));
        let mut removed = self.removed.iter().peekable();
        // A repair may have stored a removed message again.
        let stored = store.messages.range(first..).filter(|(at, _)| !self.removed.contains_key(at));
        let mut stored = stored.peekable();
        let merged = core::iter::from_fn(|| {
            let next = stored.peek().map_or(Sequence::MAX, |(at, _)| **at);
            removed.next_if(|(at, _)| **at < next).or_else(|| stored.next())
        });
        store.read_from(merged, last.min(self.last), max_messages, bytes)
    }
}
