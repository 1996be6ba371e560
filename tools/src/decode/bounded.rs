//! A map of bounded size: at the bound whatever came first goes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};

/// Entries at most. Far more than a cluster has groups, or inboxes that are in use.
const MAX_ENTRIES: usize = 16 * 1024;

/// The map. What was forgotten and is heard of again is known again.
#[derive(Clone, Debug)]
pub(crate) struct BoundedMap<K, V> {
    entries: BTreeMap<K, V>,
    /// In the order in which they came.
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

    /// Adds an entry, or puts another in its place.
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

    /// The entry, which is made if it is not there.
    pub(crate) fn get_or_insert_with<Q>(&mut self, key: &Q, make: impl FnOnce() -> V) -> &mut V
    where
        K: Borrow<Q>,
        Q: Ord + ?Sized + ToOwned<Owned = K>,
    {
        if !self.entries.contains_key(key) {
            self.insert(key.to_owned(), make());
        }
        self.entries.get_mut(key).expect("it was there, or was added and another went for it")
    }

    /// In the order of the keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.entries.iter()
    }

    /// Keeps what `keep` says.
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
