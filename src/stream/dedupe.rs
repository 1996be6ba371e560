//! The message ids within a stream's duplicate window, so that a message published twice is stored
//! once.
//!
//! An id is kept as its 128-bit hash, and takes 32 bytes plus a table slot whatever its length. Only
//! the leader consults the ids, so they are not part of the stream's state. Every replica keeps them
//! so that it can take over. Ids in flight exist only on the leader, and are dropped when its
//! leadership ends (nats-server pull request 6486).
//!
//! Invariant: an id leaves only at the end of its window. A leader without room refuses new ones.

use alloc::collections::VecDeque;

use hashbrown::HashTable;
use siphasher::sip128::SipHasher13;

use crate::ids::Sequence;
use crate::wire::{KnownId as Id, StreamConfig};

/// nats-server's default duplicate window: two minutes, in nanoseconds.
const DEFAULT_WINDOW: i64 = 120_000_000_000;

/// The capacity up to which the queue doubles, and does not shrink unless it is empty.
const SMALL: usize = 1024;

/// The ids of one stream.
#[derive(Debug)]
pub(crate) struct Dedupe {
    /// Makes the places in the table unpredictable.
    key: u64,
    window: i64,
    /// In the order in which they were seen. The sequence is zero while an id is in flight, and the
    /// highest one once that was withdrawn.
    ids: VecDeque<Id>,
    /// The number of ids popped from the front, modulo 2^32. Positions in `places` include this offset.
    gone: u32,
    /// Positions by hash. Only looked up, never iterated, which keeps the core deterministic.
    places: HashTable<u32>,
    in_flight: usize,
}

/// An id's hash. It is the same on all replicas, so that a snapshot can carry it. A publisher who could
/// find a collision gains nothing, because it may as well use the id itself.
pub(super) fn hash(id: &[u8]) -> u128 {
    SipHasher13::new_with_keys(0x6a65_7477, 1).hash(id).as_u128()
}

/// A stream's window, for [`Dedupe::new`]. One with origins has no default, because their ids are unrelated.
pub(super) fn window_of(config: &StreamConfig) -> i64 {
    if config.duplicate_window == 0 && config.has_origins() { -1 } else { config.duplicate_window }
}

/// The status of a known id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// It was stored at this sequence.
    Stored(Sequence),
    /// It is proposed and not yet applied.
    InFlight,
}

impl Dedupe {
    /// Keeps ids for `window` nanoseconds. A window of zero means nats-server's default
    /// of two minutes, and a negative one disables deduplication.
    pub(crate) fn new(key: u64, window: i64) -> Self {
        Self {
            key,
            window: or_default(window),
            ids: VecDeque::new(),
            gone: 0,
            places: HashTable::new(),
            in_flight: 0,
        }
    }

    /// Changes the window, in nanoseconds. Ids that have already expired are not restored.
    pub(crate) const fn set_window(&mut self, window: i64) {
        self.window = or_default(window);
    }

    /// Whether no id is known.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The number of ids, with those that are in flight or were withdrawn.
    pub(super) fn count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Looks up an id, and forgets those that are past the window.
    pub(crate) fn find(&mut self, id: &[u8], now: i64) -> Option<Seen> {
        self.expire(now);
        self.peek(id, now)
    }

    /// Looks up an id.
    pub(super) fn peek(&self, id: &[u8], now: i64) -> Option<Seen> {
        let hash = hash(id);
        let known = self.ids.get(self.position(hash)?)?;
        match known.sequence {
            Sequence::ZERO => Some(Seen::InFlight),
            // An earlier id with a later timestamp has kept `expire` from reaching this one.
            _ if now.saturating_sub(known.timestamp) >= self.window => None,
            sequence => Some(Seen::Stored(sequence)),
        }
    }

    /// Records an id as in flight.
    pub(crate) fn propose(&mut self, id: &[u8], now: i64) {
        self.insert(Id { hash: hash(id), sequence: Sequence::ZERO, timestamp: now });
    }

    /// Records that a message with this id was stored.
    pub(crate) fn store(&mut self, id: &[u8], sequence: Sequence, timestamp: i64) {
        self.store_hashed(Id { hash: hash(id), sequence, timestamp });
    }

    /// Like [`store`](Self::store), with the id's hash.
    pub(super) fn store_hashed(&mut self, stored: Id) {
        let Id { hash, sequence, timestamp } = stored;
        let known = self.position(hash).and_then(|position| self.ids.get_mut(position));
        match known {
            Some(known) if known.sequence == Sequence::ZERO => {
                *known = stored;
                self.in_flight -= 1;
            }
            // A snapshot or the log has brought this message's id already, or that of a later one.
            Some(known) if known.timestamp == timestamp => known.sequence = sequence,
            Some(known) if known.timestamp > timestamp && known.sequence > sequence => {}
            _ => self.insert(stored),
        }
    }

    /// Forgets an id that was proposed, as its message was not stored.
    pub(crate) fn withdraw(&mut self, id: &[u8]) {
        let hash = hash(id);
        let Some(position) = self.position(hash) else { return };
        if let Some(known) = self.ids.get_mut(position).filter(|id| id.sequence == Sequence::ZERO) {
            // The entry stays in the queue, but the table no longer points to it.
            known.sequence = Sequence::MAX;
            self.in_flight -= 1;
            self.unplace(hash, position);
        }
    }

    /// Forgets the ids that were proposed and not applied.
    pub(crate) fn drop_in_flight(&mut self) {
        for position in (0..self.ids.len()).rev() {
            if self.in_flight == 0 {
                break;
            }
            let Some(id) = self.ids.get_mut(position) else { break };
            if id.sequence == Sequence::ZERO {
                // The entry stays in the queue, but the table no longer points to it.
                id.sequence = Sequence::MAX;
                let hash = id.hash;
                self.in_flight -= 1;
                self.unplace(hash, position);
            }
        }
    }

    /// Forgets the ids that are past the window.
    pub(crate) fn expire(&mut self, now: i64) {
        while let Some(id) = self.ids.front()
            && now.saturating_sub(id.timestamp) >= self.window
        {
            self.forget_oldest();
        }
        self.shrink();
    }

    /// The first message whose id is within the window.
    pub(super) fn oldest(&self, now: i64) -> Option<Sequence> {
        self.current(now).map(|id| id.sequence).min()
    }

    /// The ids of stored messages that are within the window, about in the order of their age.
    pub(super) fn current(&self, now: i64) -> impl Iterator<Item = &Id> {
        let is_stored = |id: &&Id| id.sequence != Sequence::ZERO && id.sequence != Sequence::MAX;
        self.ids.iter().filter(is_stored).filter(move |id| self.end_of(id.timestamp) > now)
    }

    /// The time at which the window of a message with this timestamp ends.
    pub(super) const fn end_of(&self, timestamp: i64) -> i64 {
        timestamp.saturating_add(self.window)
    }

    /// The time at which [`expire`](Self::expire) has work.
    pub(super) fn next_expiry(&self) -> Option<i64> {
        self.ids.front().map(|id| self.end_of(id.timestamp))
    }

    /// Adds an id from a snapshot or the log, unless it is known for the same or a later message.
    pub(super) fn recall(&mut self, id: Id) {
        let known = self.position(id.hash).and_then(|position| self.ids.get(position));
        if known.is_none_or(|known| known.timestamp < id.timestamp) {
            self.insert(id);
        }
    }

    /// The memory of the ids.
    pub(super) fn bytes(&self) -> u64 {
        (self.ids.capacity() * size_of::<Id>() + self.places.allocation_size()) as u64
    }

    /// An id's position in `ids`.
    fn position(&self, hash: u128) -> Option<usize> {
        let is = |place: &u32| self.at(*place).is_some_and(|id| id.hash == hash);
        let place = self.places.find(table_hash(self.key, hash), is)?;
        Some(place.wrapping_sub(self.gone) as usize)
    }

    fn at(&self, place: u32) -> Option<&Id> {
        self.ids.get(place.wrapping_sub(self.gone) as usize)
    }

    fn insert(&mut self, id: Id) {
        if self.window <= 0 {
            return;
        }
        self.make_room();
        if let Some(position) = self.position(id.hash) {
            // The newer entry counts. The older one stays in the queue, unreferenced.
            self.unplace(id.hash, position);
        }
        let place = self.gone.wrapping_add(self.ids.len() as u32);
        self.ids.push_back(id);
        self.in_flight += usize::from(id.sequence == Sequence::ZERO);
        let rehash = rehasher(self.key, &self.ids, self.gone);
        self.places.insert_unique(table_hash(self.key, id.hash), place, rehash);
    }

    /// Makes room for one more id.
    fn make_room(&mut self) {
        let count = self.ids.len();
        if count == self.ids.capacity() && count >= SMALL {
            // Doubling would take far more than the ledger has admitted.
            self.ids.reserve_exact(count / 8);
        }
    }

    fn forget_oldest(&mut self) {
        let Some(id) = self.ids.front().copied() else { return };
        self.unplace(id.hash, 0);
        self.ids.pop_front();
        self.gone = self.gone.wrapping_add(1);
        self.in_flight -= usize::from(id.sequence == Sequence::ZERO);
    }

    /// Releases the memory of expired ids, once they were the majority.
    fn shrink(&mut self) {
        let count = self.ids.len();
        if count * 2 < self.ids.capacity() && (count == 0 || self.ids.capacity() > SMALL) {
            self.ids.shrink_to(count + count / 8);
            self.places.shrink_to(count, rehasher(self.key, &self.ids, self.gone));
        }
    }

    fn unplace(&mut self, hash: u128, position: usize) {
        let place = self.gone.wrapping_add(position as u32);
        let found = self.places.find_entry(table_hash(self.key, hash), |found| *found == place);
        if let Ok(entry) = found {
            entry.remove();
        }
    }
}

/// Finds the table's hash for a place in it. Each refers to a queued id.
fn rehasher(key: u64, ids: &VecDeque<Id>, gone: u32) -> impl Fn(&u32) -> u64 {
    move |place| ids.get(place.wrapping_sub(gone) as usize).map_or(0, |id| table_hash(key, id.hash))
}

const fn or_default(window: i64) -> i64 {
    if window == 0 { DEFAULT_WINDOW } else { window }
}

/// The hash that the table uses.
const fn table_hash(key: u64, hash: u128) -> u64 {
    let product = (hash as u64 ^ key) as u128 * ((hash >> 64) as u64 ^ key.rotate_left(32)) as u128;
    product as u64 ^ (product >> 64) as u64
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::format;
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn an_id_is_known_for_the_window() {
        let mut dedupe = Dedupe::new(3, 0);
        dedupe.propose(b"a", 5 * SECOND);
        assert_eq!(dedupe.find(b"a", 6 * SECOND), Some(Seen::InFlight));
        dedupe.store(b"a", Sequence::new(9), 5 * SECOND);
        assert_eq!(dedupe.find(b"a", 124 * SECOND), Some(Seen::Stored(Sequence::new(9))));
        assert_eq!(dedupe.find(b"b", 124 * SECOND), None);
        assert_eq!(dedupe.find(b"a", 125 * SECOND), None);
        assert!(dedupe.is_empty());
    }

    #[test]
    fn ids_in_flight_leave_with_the_leadership() {
        let mut dedupe = Dedupe::new(3, 0);
        dedupe.store(b"kept", Sequence::new(1), 0);
        dedupe.propose(b"a", 1);
        dedupe.propose(b"b", 2);
        dedupe.propose(b"lost", 2);
        dedupe.propose(b"withdrawn", 2);
        dedupe.withdraw(b"withdrawn");
        dedupe.withdraw(b"kept");
        assert_eq!(dedupe.find(b"withdrawn", 2), None);
        dedupe.store(b"a", Sequence::new(2), 1);
        dedupe.store(b"late", Sequence::new(3), 2);
        dedupe.drop_in_flight();
        assert_eq!(dedupe.find(b"lost", 3), None);
        assert_eq!(dedupe.find(b"late", 3), Some(Seen::Stored(Sequence::new(3))));
        assert_eq!(dedupe.find(b"b", 3), None);
        assert_eq!(dedupe.find(b"a", 3), Some(Seen::Stored(Sequence::new(2))));
        assert_eq!(dedupe.find(b"kept", 3), Some(Seen::Stored(Sequence::new(1))));
    }

    #[test]
    fn a_negative_window_keeps_no_id() {
        let mut none = Dedupe::new(3, -1);
        none.store(b"a", Sequence::new(1), 0);
        assert_eq!(none.find(b"a", 0), None);
    }

    #[test]
    fn ids_that_stay_are_found_after_memory_was_given_back() {
        let mut dedupe = Dedupe::new(3, 0);
        let id = |number: u64| format!("id {number}");
        for number in 1..=5000 {
            let time = if number <= 4900 { 0 } else { SECOND };
            dedupe.store(id(number).as_bytes(), Sequence::new(number), time);
        }
        let before = dedupe.places.capacity();
        dedupe.expire(120 * SECOND);
        assert_eq!(dedupe.places.len(), 100);
        assert!(dedupe.places.capacity() < before / 2, "{}", dedupe.places.capacity());
        for number in 4901..=5000 {
            let stored = Some(Seen::Stored(Sequence::new(number)));
            assert_eq!(dedupe.find(id(number).as_bytes(), 120 * SECOND), stored);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn it_does_what_a_map_does(ids in prop::collection::vec((0..300_u32, 0..40_i64), 1..3000)) {
            let mut dedupe = Dedupe::new(3, 1000);
            let mut model = BTreeMap::new();
            let mut now = 0;
            for (number, (id, wait)) in ids.into_iter().enumerate() {
                now += wait;
                model.retain(|_, (_, time)| now - *time < 1000);
                let text = format!("id {id}");
                let known = model.get(&id).map(|(sequence, _)| Seen::Stored(*sequence));
                prop_assert_eq!(dedupe.find(text.as_bytes(), now), known);
                let sequence = Sequence::new(number as u64 + 1);
                dedupe.store(text.as_bytes(), sequence, now);
                model.insert(id, (sequence, now));
                prop_assert_eq!(dedupe.places.len(), model.len());
            }
            let known: Vec<_> = model.keys().collect();
            prop_assert_eq!(dedupe.places.len(), known.len());
        }
    }
}
