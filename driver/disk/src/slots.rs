//! A map from the ids of the open groups to their state.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut, Index, IndexMut};

/// One value for each open group. Ids are not reused, so a vector would grow without limit.
/// Indexing panics if the group is not open.
pub(super) struct Slots<T>(BTreeMap<usize, T>);

impl<T> FromIterator<T> for Slots<T> {
    fn from_iter<I: IntoIterator<Item = T>>(values: I) -> Self {
        Self(values.into_iter().enumerate().collect())
    }
}

impl<T> Deref for Slots<T> {
    type Target = BTreeMap<usize, T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Slots<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<T> Index<usize> for Slots<T> {
    type Output = T;

    fn index(&self, group: usize) -> &T {
        &self.0[&group]
    }
}

impl<T> IndexMut<usize> for Slots<T> {
    fn index_mut(&mut self, group: usize) -> &mut T {
        self.0.get_mut(&group).expect("the caller has checked that the group is open")
    }
}
