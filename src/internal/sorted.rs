//! Sorted maps and sets, and a sort, that need little code for each type.
//!
//! The compiler copies a generic collection for each type of key and value. A copy of `BTreeMap`
//! has about a hundred functions, and the core has more than two hundred types of maps.
//! [`SortedMap`] and [`SortedSet`] have the methods, the order and the serialized form of
//! `BTreeMap` and `BTreeSet`, and compile several times as fast.
//!
//! Use the standard collections outside the core, in its documented API, and for a collection that can have millions
//! of entries: see the costs in `chunks.rs`. They also search faster among many thousands of keys
//! that lie on the heap, such as subjects.

mod chunks;
mod iterators;
mod map;
mod set;
#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::cmp::Ordering;

pub(crate) use map::SortedMap;
pub(crate) use set::SortedSet;

/// Like `slice::sort_by`, but all callers share one copy of the algorithm. It allocates and makes an
/// indirect call for each comparison, so code that runs for each message uses the standard sorts.
pub(crate) fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    for (left, right) in sorting_swaps(items.len(), &|a, b| compare(&items[a], &items[b])) {
        items.swap(left, right);
    }
}

/// Like `slice::sort_by_key`, with the costs of [`sort_by`].
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |a, b| key(a).cmp(&key(b)));
}

/// The swaps that sort `len` items and keep equal ones in order. `compare` takes their positions
/// before the first swap.
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    // For each position, the position of the item that belongs there.
    let mut sources: Vec<usize> = (0..len).collect();
    sources.sort_by(|a, b| compare(*a, *b));
    let mut swaps = Vec::new();
    for start in 0..len {
        // Each swap fills one position, and moves the item from `start` along their cycle.
        let mut position = start;
        loop {
            let source = core::mem::replace(&mut sources[position], position);
            if source == start {
                break;
            }
            swaps.push((position, source));
            position = source;
        }
    }
    swaps
}
