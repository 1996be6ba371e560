//! The iterators of the sorted collections. They are types of their own, because the standard
//! adapters need several functions for each use.

use alloc::vec::{self, Vec};
use core::iter::Flatten;
use core::slice;

use super::chunks::{Chunks, Position};

/// The entries between two positions.
pub struct Range<'a, K, V> {
    pub(super) entries: &'a Chunks<(K, V)>,
    pub(super) start: Position,
    pub(super) end: Position,
}

impl<K, V> Clone for Range<'_, K, V> {
    fn clone(&self) -> Self {
        Self { ..*self }
    }
}

impl<'a, K, V> Iterator for Range<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.start == self.end {
            return None;
        }
        let (key, value) = self.entries.at(self.start);
        self.start = self.entries.after(self.start);
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for Range<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.start == self.end {
            return None;
        }
        self.end = self.entries.before(self.end);
        let (key, value) = self.entries.at(self.end);
        Some((key, value))
    }
}

/// Defines an iterator over a part of each entry of a whole map.
macro_rules! whole_map {
    ($(#[$doc:meta])* $name:ident: $item:ty, |$entry:pat_param| $part:expr) => {
        $(#[$doc])*
        pub struct $name<'a, K, V> {
            pub(super) range: Range<'a, K, V>,
            pub(super) len: usize,
        }

        impl<K, V> Clone for $name<'_, K, V> {
            fn clone(&self) -> Self {
                Self { range: self.range.clone(), len: self.len }
            }
        }

        impl<'a, K, V> Iterator for $name<'a, K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                let $entry = self.range.next()?;
                self.len -= 1;
                Some($part)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.len, Some(self.len))
            }
        }

        impl<'a, K, V> DoubleEndedIterator for $name<'a, K, V> {
            fn next_back(&mut self) -> Option<$item> {
                let $entry = self.range.next_back()?;
                self.len -= 1;
                Some($part)
            }
        }

        impl<K, V> ExactSizeIterator for $name<'_, K, V> {}
    };
}

whole_map! {
    /// The entries of a map.
    Iter: (&'a K, &'a V), |entry| entry
}

whole_map! {
    /// The keys of a map, or the members of a set.
    Keys: &'a K, |(key, _)| key
}

whole_map! {
    /// The values of a map.
    Values: &'a V, |(_, value)| value
}

/// The members of a set between two positions.
#[derive(Clone)]
pub struct Members<'a, T>(pub(super) Range<'a, T, ()>);

impl<'a, T> Iterator for Members<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        Some(self.0.next()?.0)
    }
}

impl<T> DoubleEndedIterator for Members<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.0)
    }
}

/// The entries of a map, with values that can change.
pub struct IterMut<'a, K, V>(pub(super) Flatten<slice::IterMut<'a, Vec<(K, V)>>>);

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        let (key, value) = self.0.next()?;
        Some((key, value))
    }
}

impl<K, V> DoubleEndedIterator for IterMut<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (key, value) = self.0.next_back()?;
        Some((key, value))
    }
}

/// The entries of a map, by value.
pub struct IntoIter<K, V> {
    current: vec::IntoIter<(K, V)>,
    later: vec::IntoIter<Vec<(K, V)>>,
    len: usize,
}

impl<K, V> IntoIter<K, V> {
    pub(super) fn new(entries: Chunks<(K, V)>) -> Self {
        let len = entries.len();
        Self { current: Vec::new().into_iter(), later: entries.into_chunks().into_iter(), len }
    }
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.len = self.len.checked_sub(1)?;
        if self.current.as_slice().is_empty() {
            self.current = self.later.next()?.into_iter();
        }
        self.current.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

/// The keys of a map or the members of a set, by value.
pub struct IntoKeys<K, V>(pub(super) IntoIter<K, V>);

impl<K, V> Iterator for IntoKeys<K, V> {
    type Item = K;

    fn next(&mut self) -> Option<K> {
        Some(self.0.next()?.0)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}
