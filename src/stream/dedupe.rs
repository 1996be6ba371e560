//! The message ids within a stream's duplicate window, so that a message published twice is stored
//! once.
//!
//! An id is kept as its keyed 128-bit hash, and takes 32 bytes plus a table slot whatever its
//! length. Only the leader consults the ids, so they are not part of the stream's state. Every
//! replica keeps them so that it can take over. Ids in flight exist only on the leader, and are
//! dropped when its leadership ends (nats-server pull request 6486).

use alloc::collections::VecDeque;

use hashbrown::HashTable;
use siphasher::sip128::SipHasher13;

use crate::ids::Sequence;

/// nats-server's default duplicate window: two minutes, in nanoseconds.
const DEFAULT_WINDOW: i64 = 120_000_000_000;

/// The ids of one stream.
#[derive(Debug)]
pub struct Dedupe {
    hasher: SipHasher13,
    window: i64,
    max: usize,
    /// In the order in which they were seen.
    ids: VecDeque<Id>,
    /// The number of ids popped from the front. Positions in `places` include this offset.
    gone: u64,
    /// Positions by hash. Only looked up, never iterated, which keeps the core deterministic.
    places: HashTable<u64>,
    in_flight: usize,
}

#[derive(Clone, Copy, Debug)]
struct Id {
    hash: u128,
    /// Zero while it is proposed and not yet applied.
    sequence: Sequence,
    timestamp: i64,
}

/// The status of a known id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// It was stored at this sequence.
    Stored(Sequence),
    /// It is proposed and not yet applied.
    InFlight,
}

impl Dedupe {
    /// Keeps up to `max` ids for `window` nanoseconds. A window of zero means nats-server's default
    /// of two minutes, and a negative one disables deduplication.
    pub fn new(key: u64, window: i64, max: usize) -> Self {
        Self {
            hasher: SipHasher13::new_with_keys(key, 1),
            window: or_default(window),
            max,
            ids: VecDeque::new(),
            gone: 0,
            places: HashTable::new(),
            in_flight: 0,
        }
    }

    /// Changes the window, in nanoseconds. Ids that have already expired are not restored.
    pub const fn set_window(&mut self, window: i64) {
        self.window = or_default(window);
    }

    /// The number of known ids.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Whether no id is known.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Looks up an id.
    pub fn find(&mut self, id: &[u8], now: i64) -> Option<Seen> {
        self.expire(now);
        let hash = self.hash(id);
        let known = self.ids.get(self.position(hash)?)?;
        match known.sequence {
            Sequence::ZERO => Some(Seen::InFlight),
            // An earlier id with a later timestamp has kept `expire` from reaching this one.
            _ if now.saturating_sub(known.timestamp) >= self.window => None,
            sequence => Some(Seen::Stored(sequence)),
        }
    }

    /// Records an id as in flight.
    pub fn propose(&mut self, id: &[u8], now: i64) {
        self.insert(Id { hash: self.hash(id), sequence: Sequence::ZERO, timestamp: now });
    }

    /// Records that a message with this id was stored.
    pub fn store(&mut self, id: &[u8], sequence: Sequence, timestamp: i64) {
        let hash = self.hash(id);
        let stored = Id { hash, sequence, timestamp };
        let known = self.position(hash).and_then(|position| self.ids.get_mut(position));
        match known.filter(|known| known.sequence == Sequence::ZERO) {
            Some(known) => {
                *known = stored;
                self.in_flight -= 1;
            }
            None => self.insert(stored),
        }
    }

    /// Forgets an id that was proposed, as its message was not stored.
    pub fn withdraw(&mut self, id: &[u8]) {
        let hash = self.hash(id);
        let Some(position) = self.position(hash) else { return };
        if let Some(known) = self.ids.get_mut(position).filter(|id| id.sequence == Sequence::ZERO) {
            // The entry stays in the queue, but the table no longer points to it.
            known.sequence = Sequence::MAX;
            self.in_flight -= 1;
            self.unplace(hash, self.gone + position as u64);
        }
    }

    /// Forgets all ids.
    pub fn clear(&mut self) {
        self.ids.clear();
        self.places.clear();
        self.in_flight = 0;
    }

    /// Forgets the ids that were proposed and not applied.
    pub fn drop_in_flight(&mut self) {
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
                self.unplace(hash, self.gone + position as u64);
            }
        }
    }

    /// Forgets the ids that are past the window.
    pub fn expire(&mut self, now: i64) {
        while let Some(id) = self.ids.front()
            && now.saturating_sub(id.timestamp) >= self.window
        {
            self.forget_oldest();
        }
    }

    /// The first message whose id is within the window.
    pub(super) fn oldest(&self, now: i64) -> Option<Sequence> {
        let current = self.ids.iter().filter(|id| now.saturating_sub(id.timestamp) < self.window);
        current.map(|id| id.sequence).filter(|sequence| *sequence > Sequence::ZERO).min()
    }

    fn hash(&self, id: &[u8]) -> u128 {
        self.hasher.hash(id).as_u128()
    }

    /// An id's position in `ids`.
    fn position(&self, hash: u128) -> Option<usize> {
        let is = |place: &u64| self.at(*place).is_some_and(|id| id.hash == hash);
        let place = self.places.find(table_hash(hash), is)?;
        usize::try_from(place - self.gone).ok()
    }

    fn at(&self, place: u64) -> Option<&Id> {
        self.ids.get(usize::try_from(place.checked_sub(self.gone)?).ok()?)
    }

    fn insert(&mut self, id: Id) {
        if self.window <= 0 || self.max == 0 {
            return;
        }
        if self.ids.len() >= self.max {
            self.forget_oldest();
        }
        if let Some(position) = self.position(id.hash) {
            // The newer entry counts. The older one stays in the queue, unreferenced.
            self.unplace(id.hash, self.gone + position as u64);
        }
        let place = self.gone + self.ids.len() as u64;
        self.ids.push_back(id);
        self.in_flight += usize::from(id.sequence == Sequence::ZERO);
        let (gone, ids) = (self.gone, &self.ids);
        self.places.insert_unique(table_hash(id.hash), place, |place| {
            // Every position in the table is at least `gone`, and refers to a queued id.
            ids.get((*place - gone) as usize).map_or(0, |id| table_hash(id.hash))
        });
    }

    fn forget_oldest(&mut self) {
        let Some(id) = self.ids.front().copied() else { return };
        self.unplace(id.hash, self.gone);
        self.ids.pop_front();
        self.gone += 1;
        self.in_flight -= usize::from(id.sequence == Sequence::ZERO);
        if self.ids.capacity() > 1024 && self.ids.len() * 4 < self.ids.capacity() {
            self.shrink();
        }
    }

    /// Releases unused memory.
    fn shrink(&mut self) {
        self.ids.shrink_to(self.ids.len() * 2);
        let (gone, ids) = (self.gone, &self.ids);
        self.places.shrink_to(self.places.len() * 2, |place| {
            ids.get((*place - gone) as usize).map_or(0, |id| table_hash(id.hash))
        });
    }

    fn unplace(&mut self, hash: u128, place: u64) {
        if let Ok(entry) = self.places.find_entry(table_hash(hash), |found| *found == place) {
            entry.remove();
        }
    }
}

const fn or_default(window: i64) -> i64 {
    if window == 0 { DEFAULT_WINDOW } else { window }
}

/// The half of an id's hash that the table uses.
const fn table_hash(hash: u128) -> u64 {
    hash as u64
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
        let mut dedupe = Dedupe::new(3, 0, 10);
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
        let mut dedupe = Dedupe::new(3, 0, 10);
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
    fn the_oldest_is_forgotten_at_the_bound() {
        let mut dedupe = Dedupe::new(3, 0, 2);
        for (number, id) in [b"a", b"b", b"c"].iter().enumerate() {
            dedupe.store(*id, Sequence::new(number as u64 + 1), 0);
        }
        assert_eq!((dedupe.find(b"a", 0), dedupe.len()), (None, 2));
        let mut none = Dedupe::new(3, -1, 2);
        none.store(b"a", Sequence::new(1), 0);
        assert_eq!(none.find(b"a", 0), None);
    }

    #[test]
    fn ids_that_stay_are_found_after_memory_was_given_back() {
        let mut dedupe = Dedupe::new(3, 0, usize::MAX);
        let id = |number: u64| format!("id {number}");
        for number in 1..=5000 {
            let time = if number <= 4900 { 0 } else { SECOND };
            dedupe.store(id(number).as_bytes(), Sequence::new(number), time);
        }
        let before = dedupe.places.capacity();
        dedupe.expire(120 * SECOND);
        assert_eq!(dedupe.len(), 100);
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
            let mut dedupe = Dedupe::new(3, 1000, usize::MAX);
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
                prop_assert_eq!(dedupe.len(), model.len());
            }
            let known: Vec<_> = model.keys().collect();
            prop_assert_eq!(dedupe.len(), known.len());
        }
    }
}
