//! A dense map from log indexes to values.

use jetwake::ids::Index;

/// A vector indexed by [`Index`]. Skipped indexes have the default value.
#[derive(Clone, Debug)]
pub(crate) struct ByIndex<T>(Vec<T>);

impl<T> Default for ByIndex<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Default> ByIndex<T> {
    /// The value at an index, or `None` beyond the highest index that was set.
    pub(crate) fn get(&self, index: Index) -> Option<&T> {
        self.0.get(index.get() as usize)
    }

    /// The value at an index, after growing the vector to include it.
    pub(crate) fn at(&mut self, index: Index) -> &mut T {
        let place = index.get() as usize;
        if place >= self.0.len() {
            self.0.resize_with(place + 1, T::default);
        }
        &mut self.0[place]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipped_indexes_have_the_default_value() {
        let mut texts = ByIndex::<&str>::default();
        *texts.at(Index::new(3)) = "three";
        assert_eq!((texts.get(Index::new(2)), texts.get(Index::new(4))), (Some(&""), None));
        *texts.at(Index::new(2)) = "two";
        assert_eq!(texts.get(Index::new(2)), Some(&"two"));
    }
}
