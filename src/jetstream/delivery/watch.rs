//! Finds the consumers that a change to their stream concerns, without visiting the others.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::ids::{GroupId, Sequence};
use crate::internal::filter_tree::FilterTree;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::stream::Preview;
use crate::stream::index::StreamIndex;

/// Maximum consumers that are woken for one message in flight. A reservation costs each a further record.
const MAX_RESERVING: usize = 16;

/// What a consumer waits for from its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Await {
    Nothing,
    /// A new message that matches its filters.
    Message,
    /// The same, or the preview of one.
    Preview,
    /// Any progress of the replica.
    Progress,
}

/// The consumers of one stream that this node leads.
#[derive(Debug, Default)]
pub(super) struct Watch {
    filters: SortedMap<GroupId, Vec<Bytes>>,
    by_filter: FilterTree<SortedSet<GroupId>>,
    await_message: SortedSet<GroupId>,
    /// A subset of `await_message`.
    await_preview: SortedSet<GroupId>,
    await_progress: SortedSet<GroupId>,
    /// The last message for which consumers were woken.
    seen: Sequence,
    /// The same for the messages in flight; zero if there were none.
    previewed: Sequence,
}

impl Watch {
    /// Adds a consumer with at least one filter.
    pub(super) fn insert(&mut self, consumer: GroupId, filters: Vec<Bytes>) {
        for filter in &filters {
            let mut consumers = self.by_filter.remove(filter).unwrap_or_default();
            consumers.insert(consumer);
            self.by_filter.insert(filter, consumers);
        }
        self.filters.insert(consumer, filters);
    }

    pub(super) fn remove(&mut self, consumer: GroupId) {
        self.set(consumer, Await::Nothing);
        for filter in self.filters.remove(&consumer).unwrap_or_default() {
            let mut consumers = self.by_filter.remove(&filter).unwrap_or_default();
            consumers.remove(&consumer);
            if !consumers.is_empty() {
                self.by_filter.insert(&filter, consumers);
            }
        }
    }

    pub(super) fn consumers(&self) -> impl Iterator<Item = GroupId> {
        self.filters.keys().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filters.is_empty()
    }

    pub(super) fn set(&mut self, consumer: GroupId, awaits: Await) {
        let sets = [
            (&mut self.await_message, matches!(awaits, Await::Message | Await::Preview)),
            (&mut self.await_preview, awaits == Await::Preview),
            (&mut self.await_progress, awaits == Await::Progress),
        ];
        for (set, belongs) in sets {
            match belongs {
                true => set.insert(consumer),
                false => set.remove(&consumer),
            };
        }
    }

    /// Whether no matching message has arrived since the consumer began to wait for one.
    pub(super) fn is_drained(&self, consumer: GroupId) -> bool {
        self.await_message.contains(&consumer)
    }

    /// Adds the consumers to `woken` that wait for a message which is newly in flight.
    pub(super) fn show<'a>(
        &mut self,
        previews: impl Iterator<Item = &'a Preview>,
        woken: &mut SortedSet<GroupId>,
    ) {
        let shown = core::mem::take(&mut self.previewed);
        for Preview { sequence, subject, .. } in previews {
            self.previewed = *sequence;
            if *sequence > shown && !self.await_preview.is_empty() {
                let mut left = MAX_RESERVING;
                self.by_filter.matching(subject, &mut |consumers| {
                    for consumer in consumers.intersection(&self.await_preview).take(left) {
                        woken.insert(*consumer);
                        left -= 1;
                    }
                });
            }
        }
    }

    /// Moves the consumers whose wait is over to `woken`. `index` is `None` if the replica is
    /// closed or not current.
    pub(super) fn wake(&mut self, index: Option<&StreamIndex>, woken: &mut SortedSet<GroupId>) {
        let last = index.map_or(Sequence::ZERO, StreamIndex::last);
        let seen = core::mem::replace(&mut self.seen, last);
        let mut waiting = core::mem::take(&mut self.await_message);
        woken.extend(core::mem::take(&mut self.await_progress));
        // With more new messages than waiting consumers, waking all is cheaper than matching.
        let few = last >= seen && last.since(seen) < waiting.len() as u64;
        let Some(index) = index.filter(|_| few) else { return woken.extend(waiting) };
        for sequence in seen.get()..last.get() {
            if index.require(Sequence::new(sequence + 1)).is_err() {
                return woken.extend(waiting);
            }
            let Some((subject, _)) = index.subject_of(Sequence::new(sequence + 1)) else {
                continue;
            };
            self.by_filter.matching(subject, &mut |consumers| {
                woken.extend(consumers.iter().filter(|consumer| waiting.remove(consumer)));
            });
        }
        self.await_message = waiting;
    }
}
