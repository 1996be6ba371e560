//! The sorted map. Invariant: its keys ascend strictly.

use core::borrow::Borrow;
use core::fmt;
use core::hint::select_unpredictable;
use core::marker::PhantomData;
use core::ops::{Bound, Index, RangeBounds};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};

use super::chunks::{Chunks, Position};
use super::iterators::{IntoIter, IntoKeys, Iter, IterMut, Keys, Range, Values};

/// A map in the order of its keys. Each method has the result of that of `BTreeMap`, except that a
/// range that ends before it starts is empty and causes no panic. `last`, `min` and `max` of its
/// iterators visit every entry.
#[derive(Clone)]
pub struct SortedMap<K, V>(pub(super) Chunks<(K, V)>);

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self(Chunks::new())
    }

    pub const fn len(&self) -> usize {
        self.0.len()
    }

    pub const fn is_empty(&self) -> bool {
        self.0.len() == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    fn whole(&self) -> Range<'_, K, V> {
        Range { entries: &self.0, start: Position::default(), end: self.0.end() }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { range: self.whole(), len: self.len() }
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys { range: self.whole(), len: self.len() }
    }

    pub fn values(&self) -> Values<'_, K, V> {
        Values { range: self.whole(), len: self.len() }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut(self.0.iter_mut())
    }

    pub fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> IntoKeys<K, V> {
        IntoKeys(self.into_iter())
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.whole().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.whole().next_back()
    }

    pub fn first_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        if self.is_empty() {
            return None;
        }
        Some(OccupiedEntry { entries: &mut self.0, position: Position::default() })
    }

    pub fn last_entry(&mut self) -> Option<OccupiedEntry<'_, K, V>> {
        if self.is_empty() {
            return None;
        }
        let position = self.0.before(self.0.end());
        Some(OccupiedEntry { entries: &mut self.0, position })
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        Some(self.first_entry()?.remove_entry())
    }

    pub fn pop_last(&mut self) -> Option<(K, V)> {
        Some(self.last_entry()?.remove_entry())
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        let mut position = Position::default();
        let mut judge = |key: &K, value: &mut V| Some(!keeps(key, value));
        while self.extract_next(&mut position, &mut judge).is_some() {}
    }

    /// Removes the first entry from `position` on for which `judge` returns true, and moves
    /// `position` past it. `None` from `judge` ends the search.
    fn extract_next(
        &mut self,
        position: &mut Position,
        judge: &mut dyn FnMut(&K, &mut V) -> Option<bool>,
    ) -> Option<(K, V)> {
        let end = self.0.end();
        while *position != end {
            let (key, value) = self.0.at_mut(*position);
            if judge(key, value)? {
                let (entry, next) = self.0.remove(*position);
                *position = next;
                return Some(entry);
            }
            *position = self.0.after(*position);
        }
        None
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    /// The position of a key, or else the position at which to insert it.
    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        if self.is_empty() {
            return Err(Position::default());
        }
        // Most maps have one chunk, and `partition_point` would add three functions for each type.
        let (mut chunks, mut chunk) = (self.0.chunks(), 0);
        while chunks.len() > 1 {
            let (lower, upper) = chunks.split_at(chunks.len() / 2);
            let is_in_upper = upper[0][0].0.borrow() <= key;
            (chunks, chunk) =
                select_unpredictable(is_in_upper, (upper, chunk + lower.len()), (lower, chunk));
        }
        match chunks[0].binary_search_by(|(other, _)| other.borrow().cmp(key)) {
            Ok(offset) => Ok(Position { chunk, offset }),
            Err(offset) => Err(self.0.normalized(Position { chunk, offset })),
        }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.search(key).is_ok()
    }

    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.0.at(self.search(key).ok()?);
        Some((key, value))
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(&self.0.at(self.search(key).ok()?).1)
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Some(&mut self.0.at_mut(self.search(key).ok()?).1)
    }

    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        Some(self.0.remove(self.search(key).ok()?).0)
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(position) => Some(core::mem::replace(&mut self.0.at_mut(position).1, value)),
            Err(position) => {
                self.0.insert(position, (key, value));
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        match self.search(&key) {
            Ok(position) => Entry::Occupied(OccupiedEntry { entries: &mut self.0, position }),
            Err(position) => Entry::Vacant(VacantEntry { entries: &mut self.0, position, key }),
        }
    }

    pub fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Range<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let start = self.start_of(range.start_bound());
        let end = match range.end_bound() {
            Bound::Included(key) => self.first_above(key),
            Bound::Excluded(key) => self.first_from(key),
            Bound::Unbounded => self.0.end(),
        };
        Range { entries: &self.0, start, end: end.max(start) }
    }

    pub fn extract_if(
        &mut self,
        range: impl RangeBounds<K>,
        mut extracts: impl FnMut(&K, &mut V) -> bool,
    ) -> impl Iterator<Item = (K, V)> {
        let mut position = self.start_of(range.start_bound());
        let mut judge =
            move |key: &K, value: &mut V| range.contains(key).then(|| extracts(key, value));
        core::iter::from_fn(move || self.extract_next(&mut position, &mut judge))
    }

    pub fn append(&mut self, other: &mut Self) {
        if self.is_empty() {
            core::mem::swap(self, other);
        } else {
            self.extend(core::mem::take(other));
        }
    }

    /// Takes a step for each entry that it returns.
    pub fn split_off(&mut self, key: &K) -> Self {
        self.extract_if(key.., |_, _| true).collect()
    }

    fn start_of<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Position
    where
        K: Borrow<Q>,
    {
        match bound {
            Bound::Included(key) => self.first_from(key),
            Bound::Excluded(key) => self.first_above(key),
            Bound::Unbounded => Position::default(),
        }
    }

    fn first_from<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        K: Borrow<Q>,
    {
        let (Ok(position) | Err(position)) = self.search(key);
        position
    }

    fn first_above<Q: Ord + ?Sized>(&self, key: &Q) -> Position
    where
        K: Borrow<Q>,
    {
        match self.search(key) {
            Ok(position) => self.0.after(position),
            Err(position) => position,
        }
    }
}

/// The place of a key in a map.
pub enum Entry<'a, K, V> {
    /// The map has the key.
    Occupied(OccupiedEntry<'a, K, V>),
    /// The map lacks the key.
    Vacant(VacantEntry<'a, K, V>),
}

impl<'a, K, V> Entry<'a, K, V> {
    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => entry.insert(value()),
        }
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    pub fn and_modify(mut self, change: impl FnOnce(&mut V)) -> Self {
        if let Self::Occupied(entry) = &mut self {
            change(entry.get_mut());
        }
        self
    }
}

pub struct OccupiedEntry<'a, K, V> {
    entries: &'a mut Chunks<(K, V)>,
    position: Position,
}

impl<'a, K, V> OccupiedEntry<'a, K, V> {
    pub fn key(&self) -> &K {
        &self.entries.at(self.position).0
    }

    pub fn get(&self) -> &V {
        &self.entries.at(self.position).1
    }

    pub fn get_mut(&mut self) -> &mut V {
        &mut self.entries.at_mut(self.position).1
    }

    pub fn into_mut(self) -> &'a mut V {
        &mut self.entries.at_mut(self.position).1
    }

    pub fn insert(&mut self, value: V) -> V {
        core::mem::replace(self.get_mut(), value)
    }

    pub fn remove_entry(self) -> (K, V) {
        self.entries.remove(self.position).0
    }

    pub fn remove(self) -> V {
        self.remove_entry().1
    }
}

pub struct VacantEntry<'a, K, V> {
    entries: &'a mut Chunks<(K, V)>,
    position: Position,
    key: K,
}

impl<'a, K, V> VacantEntry<'a, K, V> {
    pub fn insert(self, value: V) -> &'a mut V {
        &mut self.entries.insert(self.position, (self.key, value)).1
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

/// Equal maps may be cut into different chunks.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

impl<K: Ord + Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the caller knows that the map has the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(self) -> IntoIter<K, V> {
        IntoIter::new(self.0)
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SortedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for SortedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
    type Value = SortedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SortedMap::new();
        while let Some((key, value)) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}
