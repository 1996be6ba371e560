//! Tracks the changes sent to one stream's store: which are written, and which are synced.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::command::{Command, StoreChange};
use crate::event::StoreMark;
use crate::ids::{ByteCount, GroupId, LoadId, Sequence, StoreId};
use crate::internal::outbox::Outbox;

/// The pending changes of one store.
#[derive(Debug)]
pub(crate) struct StoreQueue {
    group: GroupId,
    /// Changes that the store has not written yet, with their sizes in bytes.
    waiting: VecDeque<(StoreId, u64)>,
    bytes: u64,
    last: StoreId,
    /// The last synced change. `None` before the first sync, because an earlier run may have left
    /// unsynced data.
    synced: Option<StoreId>,
    syncing: Option<StoreId>,
    /// Whether a consumer or a get has read from the store, or a consumer waits for a message.
    pub(super) is_read: bool,
    /// The reads that wait for the rest of a record, while the index is ahead of the store.
    held: Option<Vec<Command>>,
}

impl StoreQueue {
    pub(super) const fn new(group: GroupId) -> Self {
        Self {
            group,
            waiting: VecDeque::new(),
            bytes: 0,
            last: StoreId::ZERO,
            synced: None,
            syncing: None,
            is_read: false,
            held: None,
        }
    }

    /// Sends a change to the store.
    pub(super) fn change(
        &mut self,
        out: &mut Outbox,
        change: StoreChange,
        mark: StoreMark,
        bytes: u64,
    ) {
        let is_read = self.is_read || out.direct_gets.contains(&self.group);
        out.clients.recent.follow(self.group, &change, is_read);
        self.last = out.store(self.group, change, mark);
        self.waiting.push_back((self.last, bytes));
        self.bytes += bytes;
    }

    /// Reads messages that were selected in the index, once the store has caught up with it.
    pub(super) fn read(
        &mut self,
        out: &mut Outbox,
        (first, last): (Sequence, Sequence),
        messages: usize,
        bytes: ByteCount,
    ) -> LoadId {
        let (id, group) = (out.next_load(self.group), self.group);
        let read = Command::Read { id, group, first, last, messages, bytes };
        match &mut self.held {
            Some(held) => held.push(read),
            None => out.push(read),
        }
        id
    }

    /// Holds further reads back. Each reader limits the number of its own.
    pub(super) fn hold_reads(&mut self) {
        self.held.get_or_insert_default();
    }

    pub(super) fn release_reads(&mut self, out: &mut Outbox) {
        self.held.take().into_iter().flatten().for_each(|read| out.push_held(read));
    }

    /// Records that the store has written every change up to this one.
    pub(crate) fn stored(&mut self, through: StoreId) {
        while let Some((_, bytes)) = self.waiting.pop_front_if(|(id, _)| *id <= through) {
            self.bytes -= bytes;
        }
    }

    pub(super) fn release_memory(&mut self) {
        self.waiting.shrink_to_fit();
    }

    /// Bytes that the store has not written yet.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The last change.
    pub(crate) const fn last(&self) -> StoreId {
        self.last
    }

    /// The last change that is known to be on disk.
    pub(crate) const fn last_synced(&self) -> Option<StoreId> {
        self.synced
    }

    /// Requests an fsync of all changes so far, unless one is already requested or complete.
    /// Returns the change to pass to [`is_synced`](Self::is_synced).
    pub(crate) fn sync(&mut self, out: &mut Outbox) -> StoreId {
        if !self.is_synced(self.last) && self.syncing.is_none_or(|requested| requested < self.last)
        {
            out.sync_store(self.group, self.last);
            self.syncing = Some(self.last);
        }
        self.last
    }

    /// Whether a sync is in progress.
    pub(crate) const fn syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Records that every change up to this one is on disk.
    pub(crate) fn synced(&mut self, through: StoreId) {
        self.stored(through);
        self.synced = self.synced.max(Some(through));
        if self.syncing.is_some_and(|requested| requested <= through) {
            self.syncing = None;
        }
    }

    /// Whether a change is on disk.
    pub(super) fn is_synced(&self, change: StoreId) -> bool {
        self.synced >= Some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_earlier_run_left_is_synced_once() {
        let (mut out, mut queue) = (Outbox::new(), StoreQueue::new(GroupId(3)));
        let before = queue.sync(&mut out);
        assert!(!queue.is_synced(before));
        assert!(matches!(out.pop(), Some(Command::SyncStore { group: GroupId(3), .. })));
        queue.sync(&mut out);
        assert!(out.is_empty());
        queue.synced(before);
        assert!(queue.is_synced(before) && !queue.syncing());
        queue.sync(&mut out);
        assert!(out.is_empty());
    }

    #[test]
    fn what_comes_behind_a_sync_that_is_under_way_is_synced_too() {
        let (mut out, mut queue) = (Outbox::new(), StoreQueue::new(GroupId(0)));
        let mut syncs = || {
            queue.change(&mut out, StoreChange::Mark, StoreMark::default(), 1);
            queue.sync(&mut out);
            queue.sync(&mut out);
            core::iter::from_fn(|| out.pop())
                .filter(|command| matches!(command, Command::SyncStore { .. }))
                .count()
        };
        assert_eq!([syncs(), syncs()], [1, 1]);
    }

    #[test]
    fn a_held_read_leaves_with_a_higher_id_than_those_that_overtook_it() {
        let (mut out, mut queue) = (Outbox::new(), StoreQueue::new(GroupId(0)));
        let (range, bytes) = ((Sequence::new(1), Sequence::new(2)), ByteCount::new(9));
        queue.hold_reads();
        let held = queue.read(&mut out, range, 1, bytes);
        let other = out.read(GroupId(1), range, 1, bytes);
        queue.release_reads(&mut out);
        let (_, Some(Command::Read { id, .. })) = (out.pop(), out.pop()) else { panic!("no read") };
        assert!(id > other);
        assert_eq!([id, other].map(|id| out.original_load(id)), [held, other]);
    }

    #[test]
    fn bytes_count_until_they_are_taken() {
        let (mut out, mut queue) = (Outbox::new(), StoreQueue::new(GroupId(0)));
        for bytes in [10, 20] {
            queue.change(&mut out, StoreChange::Mark, StoreMark::default(), bytes);
        }
        queue.stored(StoreId::new(1));
        assert_eq!(queue.bytes(), 20);
        let through = queue.sync(&mut out);
        queue.change(&mut out, StoreChange::Mark, StoreMark::default(), 5);
        queue.synced(through);
        assert_eq!(queue.bytes(), 5);
        assert!(queue.is_synced(through) && !queue.is_synced(queue.last()));
    }
}
