//! A map of limited size that evicts its oldest entry when it is full.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};

/// Far more than the number of groups or active inboxes in a cluster.
const MAX_ENTRIES: usize = 16 * 1024;

/// A map with FIFO eviction. An evicted key can be inserted again.
#[derive(Clone, Debug)]
pub(crate) struct BoundedMap<K, V> {
    entries: BTreeMap<K, V>,
    /// The keys in insertion order.
    order: VecDeque<K>,
}

impl<K, V> Default for BoundedMap<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<K: Ord + Clone, V> BoundedMap<K, V> {
    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.entries.get_mut(key)
    }

    /// Adds or replaces an entry. A replaced entry keeps its place in the eviction order.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.entries.insert(key.clone(), value).is_none() {
            self.order.push_back(key);
            if self.order.len() > MAX_ENTRIES
                && let Some(first) = self.order.pop_front()
            {
                self.entries.remove(&first);
            }
        }
    }

    /// Returns the value for `key`, inserting it first if it is absent.
    pub(crate) fn get_or_insert_with<Q>(&mut self, key: &Q, make: impl FnOnce() -> V) -> &mut V
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized + ToOwned<Owned = K>,
    {
        if !self.entries.contains_key(key) {
            self.insert(key.to_owned(), make());
        }
        self.entries.get_mut(key).expect("an insert never evicts its own key")
    }

    /// Iterates in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter()
    }

    /// Removes the entries for which `keep` returns false.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.entries.retain(&mut keep);
        self.order.retain(|key| self.entries.contains_key(key));
    }
}

#[cfg(test)]
mod tests {
    use super::{BoundedMap, MAX_ENTRIES};

    #[test]
    fn what_came_first_goes_at_the_bound() {
        let mut map = BoundedMap::default();
        for key in 0..=MAX_ENTRIES {
            map.insert(key, key);
            map.insert(key, key + 1);
        }
        assert_eq!(map.get(&0), None);
        assert_eq!(map.get(&1), Some(&2));
        assert_eq!(map.iter().count(), MAX_ENTRIES);
        *map.get_or_insert_with(&0, || 0) += 7;
        assert_eq!((map.get(&0), map.get(&1)), (Some(&7), None));
        map.retain(|key, _| *key == 0);
        assert_eq!((map.iter().count(), map.order.len()), (1, 1));
    }
}
