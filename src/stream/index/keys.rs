//! An ordered set of 64-bit keys, in which neighbouring keys take little more than a bit each.

use alloc::collections::{BTreeMap, btree_map};
use alloc::vec::Vec;

use crate::internal::work::Garbage;

/// The maximum number of words in a leaf.
const LEAF: usize = 128;
/// The maximum number of words by which a leaf grows.
const GROWTH: usize = 16;

/// The keys among 32 consecutive ones. The halves of the first keep the size at 12 bytes.
#[derive(Clone, Copy, Debug)]
struct Word {
    high: u32,
    low: u32,
    /// Never zero.
    bits: u32,
}

impl Word {
    const fn start(self) -> u64 {
        (self.high as u64) << 32 | self.low as u64
    }
}

/// The start of a key's word, and its bit there.
const fn place(key: u64) -> (u64, u32) {
    (key & !31, 1 << (key & 31))
}

/// Sorted leaves of words. A leaf has the words from its key up to the next leaf's key.
#[derive(Debug, Default)]
pub(super) struct Keys {
    leaves: BTreeMap<u64, Vec<Word>>,
    words: u64,
}

impl Keys {
    pub(super) fn into_garbage(self) -> impl Garbage {
        self.leaves.into_values().map(drop)
    }

    /// The memory of the words, and of the room that their leaves have to spare.
    pub(super) const fn bytes(&self) -> u64 {
        self.words * (size_of::<Word>() as u64 + 2)
    }

    pub(super) fn insert(&mut self, key: u64) {
        let (start, bits) = place(key);
        let word = Word { high: (start >> 32) as u32, low: start as u32, bits };
        let Some((_, leaf)) = self.leaves.range_mut(..=start).next_back() else {
            // The first leaf's key is zero from now on, so that it takes all lower words.
            self.leaves.insert(0, alloc::vec![word]);
            self.words += 1;
            return;
        };
        match leaf.binary_search_by_key(&start, |word| word.start()) {
            Ok(at) => leaf[at].bits |= bits,
            Err(at) => {
                if leaf.len() == leaf.capacity() {
                    leaf.reserve_exact(leaf.len().min(GROWTH));
                }
                leaf.insert(at, word);
                self.words += 1;
            }
        }
        if leaf.len() >= LEAF {
            let upper = leaf.split_off(LEAF / 2);
            leaf.shrink_to_fit();
            self.leaves.insert(upper[0].start(), upper);
        }
    }

    pub(super) fn remove(&mut self, key: u64) {
        let (start, bit) = place(key);
        let Some((&bound, leaf)) = self.leaves.range_mut(..=start).next_back() else { return };
        let Ok(at) = leaf.binary_search_by_key(&start, |word| word.start()) else { return };
        leaf[at].bits &= !bit;
        if leaf[at].bits == 0 {
            leaf.remove(at);
            self.words -= 1;
            if leaf.is_empty() {
                self.leaves.remove(&bound);
            } else if leaf.capacity() > leaf.len() + 2 * GROWTH {
                leaf.shrink_to_fit();
            }
        }
    }

    /// The keys from `first` on, in ascending order.
    pub(super) fn starting_at(&self, first: u64) -> Iter<'_> {
        let (start, bit) = place(first);
        let leaf = self.leaves.range(..=start).next_back().map_or(&[][..], |(_, leaf)| leaf);
        let mut words = &leaf[leaf.partition_point(|word| word.start() < start)..];
        let word = words.first().filter(|word| word.start() == start);
        let bits = word.map_or(0, |word| word.bits & !(bit - 1));
        words = &words[usize::from(word.is_some())..];
        Iter { keys: self, start, bits, words, leaves: None }
    }
}

/// Iterates over keys.
#[derive(Debug)]
pub(super) struct Iter<'a> {
    keys: &'a Keys,
    /// The current word's start, and its remaining keys.
    start: u64,
    bits: u32,
    /// The rest of its leaf.
    words: &'a [Word],
    /// The later leaves, which most searches do not reach.
    leaves: Option<btree_map::Range<'a, u64, Vec<Word>>>,
}

impl Iterator for Iter<'_> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        while self.bits == 0 {
            if let Some(word) = self.words.split_off_first() {
                (self.start, self.bits) = (word.start(), word.bits);
            } else {
                let later = || self.keys.leaves.range(self.start + 1..);
                self.words = self.leaves.get_or_insert_with(later).next()?.1;
            }
        }
        let key = self.start + u64::from(self.bits.trailing_zeros());
        self.bits &= self.bits - 1;
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::internal::random::Random;

    #[test]
    fn keys_match_an_ordinary_set_while_leaves_split_and_vanish() {
        let (mut keys, mut model, mut random) = (Keys::default(), BTreeSet::new(), Random::new(1));
        for step in 0..24_000 {
            let key =
                [0, 1 << 40, u64::MAX - 19_999][random.below(3)] + random.below(20_000) as u64;
            // Phases of growth alternate with phases that remove most keys.
            if (step / 4000 % 2 == 0) == (random.below(20) > 0) {
                keys.insert(key);
                model.insert(key);
            } else {
                let key = model.range(key..).next().map_or(key, |found| *found);
                keys.remove(key);
                model.remove(&key);
            }
            assert!(keys.starting_at(key).take(4).eq(model.range(key..).take(4).copied()));
            if step % 1000 == 0 {
                assert!(keys.starting_at(0).eq(model.iter().copied()));
            }
        }
    }
}
