//! Compares the sorted collections and the sort with those of the standard library.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::ops::Bound;

use super::chunks::CHUNK;
use super::map::Entry;
use super::{SortedMap, SortedSet, sort_by_key};
use crate::internal::random::Random;

/// A map beside its model.
#[derive(Default)]
struct Twins {
    map: SortedMap<u64, u64>,
    model: BTreeMap<u64, u64>,
}

impl Twins {
    fn grow(&mut self, key: u64, value: u64) {
        let Self { map, model } = self;
        match value % 3 {
            0 => assert_eq!(map.insert(key, value), model.insert(key, value)),
            1 => assert_eq!(
                map.entry(key).and_modify(|old| *old += 1).or_insert(value),
                model.entry(key).and_modify(|old| *old += 1).or_insert(value)
            ),
            _ => match map.entry(key) {
                Entry::Occupied(mut old) => {
                    assert_eq!(Some(old.insert(value)), model.insert(key, value));
                }
                Entry::Vacant(place) => assert_eq!(place.insert(0), model.entry(key).or_default()),
            },
        }
    }

    fn shrink(&mut self, key: u64, choice: u64) {
        let Self { map, model } = self;
        let is_selected = |key: &u64, value: &mut u64| {
            *value += 1;
            !key.is_multiple_of(choice % 7 + 2)
        };
        match choice % 100 {
            0 => {
                map.retain(is_selected);
                model.retain(is_selected);
            }
            1 => assert!(map.split_off(&key).into_iter().eq(model.split_off(&key))),
            2..6 => {
                // The entries that the caller does not take stay.
                let (range, taken) = (key..key + 3 * CHUNK as u64, choice as usize % (2 * CHUNK));
                let extracted = map.extract_if(range.clone(), is_selected).take(taken);
                assert!(extracted.eq(model.extract_if(range, is_selected).take(taken)));
            }
            6..20 => assert_eq!(map.pop_first(), model.pop_first()),
            20..34 => assert_eq!(map.pop_last(), model.pop_last()),
            _ => assert_eq!(map.remove(&key), model.remove(&key)),
        }
    }

    fn compare_near(&self, key: u64, choice: u64) {
        let Self { map, model } = self;
        assert_eq!(map.len(), model.len());
        assert_eq!(map.get_key_value(&key), model.get_key_value(&key));
        assert_eq!(map.first_key_value(), model.first_key_value());
        assert_eq!(map.last_key_value(), model.last_key_value());
        let bounds = |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded];
        let start = bounds(key)[choice as usize % 3];
        let end = bounds(key + 1 + choice % 100)[choice as usize / 3 % 3];
        assert!(map.range((start, end)).take(CHUNK).eq(model.range((start, end)).take(CHUNK)));
        assert_eq!(map.range((start, end)).next_back(), model.range((start, end)).next_back());
    }

    fn compare_whole(&mut self) {
        let Self { map, model } = self;
        assert!(map.iter().eq(model.iter()));
        assert!(map.values().rev().eq(model.values().rev()));
        assert!(map.iter_mut().rev().eq(model.iter_mut().rev()));
        assert!(map.clone().into_keys().eq(model.clone().into_keys()));
        assert_eq!(map.keys().skip(1).len(), model.keys().skip(1).len());
        assert_eq!(*map, model.clone().into_iter().rev().collect());
    }

    /// The invariants, which bound the cost of a change and the unused memory.
    fn check_chunks(&self) {
        let chunks = self.map.0.chunks();
        for chunk in chunks {
            assert!(chunk.len() <= CHUNK && (!chunk.is_empty() || chunks.len() == 1));
            assert!(chunk.capacity() <= 8.max(4 * chunk.len()), "{}", chunk.capacity());
        }
        for pair in chunks.windows(2) {
            assert!(pair[0].len() + pair[1].len() > CHUNK / 2);
        }
    }
}

#[test]
fn a_map_does_what_the_standard_map_does() {
    for seed in 0..16 {
        let (mut twins, mut random) = (Twins::default(), Random::new(seed));
        let keys = [10, 100, 500, 3000][seed as usize % 4];
        let mut most_chunks = 0;
        for step in 0..6000 {
            let (key, choice) = (random.bits() % keys, random.bits() >> 8);
            // The map grows in one of three orders, changes at random, and then drains.
            match (step / 1000 % 3, seed / 4) {
                (0, 0) => twins.grow(step % keys, choice),
                (0, 1) => twins.grow(keys - step % keys, choice),
                (0, _) => twins.grow(key, choice),
                (1, _) if random.bits().is_multiple_of(2) => twins.grow(key, choice),
                _ => twins.shrink(key, choice),
            }
            twins.compare_near(random.bits() % keys, choice);
            twins.check_chunks();
            if step % 50 == 0 {
                twins.compare_whole();
            }
            most_chunks = most_chunks.max(twins.map.0.chunks().len());
        }
        assert!(keys < 500 || most_chunks > 4, "seed {seed} needs more chunks than {most_chunks}");
    }
}

#[test]
fn ascending_insertions_fill_their_chunks() {
    let map: SortedMap<_, _> = (0..10 * CHUNK).map(|key| (key, ())).collect();
    assert_eq!(map.0.chunks().len(), 10);
}

#[test]
fn a_range_that_ends_before_it_starts_is_empty() {
    let mut set: SortedSet<u64> = (0..200).collect();
    let reversed = (Bound::Included(150), Bound::Excluded(20));
    assert_eq!(set.range(reversed).next(), None);
    assert_eq!(set.range(reversed).next_back(), None);
    assert_eq!(set.extract_if(reversed, |_| true).next(), None);
}

#[test]
fn sets_combine_as_the_standard_sets_do() {
    let multiples = |step: usize| (0..400_u64).step_by(step);
    for (left_step, right_step) in [(1, 1), (2, 3), (6, 2), (2, 6), (500, 7)] {
        let mut left: SortedSet<_> = multiples(left_step).collect();
        let mut right: SortedSet<_> = multiples(right_step).collect();
        let left_model: BTreeSet<_> = multiples(left_step).collect();
        let right_model: BTreeSet<_> = multiples(right_step).collect();
        assert!(left.difference(&right).eq(left_model.difference(&right_model)));
        assert!(left.intersection(&right).eq(left_model.intersection(&right_model)));
        assert_eq!(left.is_subset(&right), left_model.is_subset(&right_model));
        left.append(&mut right);
        assert!(left.iter().eq(left_model.union(&right_model)));
        assert!(right.is_empty());
    }
}

/// Stored data and peers' messages hold these collections.
#[test]
fn the_encodings_are_those_of_the_standard_collections() {
    let entries = || (0..200_u64).rev().map(|key| (key * 3, [key, 1, key]));
    let ours: SortedMap<_, _> = entries().map(|(key, it)| (key, SortedSet::from(it))).collect();
    let model: BTreeMap<_, _> = entries().map(|(key, it)| (key, BTreeSet::from(it))).collect();
    let binary = postcard::to_vec(&model).unwrap();
    assert_eq!(postcard::to_vec(&ours).unwrap(), binary);
    assert_eq!(ours, postcard::from_bytes(&binary).unwrap());
    let json = serde_json::to_string(&model).unwrap();
    assert_eq!(serde_json::to_string(&ours).unwrap(), json);
    assert_eq!(ours, serde_json::from_str(&json).unwrap());
    assert_eq!(format!("{ours:?}"), format!("{model:?}"));
    let repeated: SortedMap<u64, u64> = serde_json::from_str(r#"{"2":1,"1":1,"2":5}"#).unwrap();
    assert_eq!(repeated, SortedMap::from([(1, 1), (2, 5)]));
}

#[test]
fn the_sort_keeps_equal_items_in_order() {
    let mut random = Random::new(1);
    for len in 0..100 {
        let mut items: Vec<_> = (0..len).map(|place| (random.bits() % 10, place)).collect();
        let mut expected = items.clone();
        expected.sort_by_key(|(key, _)| *key);
        sort_by_key(&mut items, |(key, _)| *key);
        assert_eq!(items, expected);
    }
}
