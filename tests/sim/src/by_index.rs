//! A dense map from log indexes to values.

use jetwake::ids::Index;

/// A vector indexed by [`Index`]. Skipped indexes have the default value.
#[derive(Clone, Debug)]
pub struct ByIndex<T>(Vec<T>);

impl<T> Default for ByIndex<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Default> ByIndex<T> {
    /// The value at an index, or `None` beyond the highest index that was set.
    pub fn get(&self, index: Index) -> Option<&T> {
        self.0.get(index.get() as usize)
    }

    /// The value at an index, after growing the vector to include it.
    pub fn at(&mut self, index: Index) -> &mut T {
        let place = index.get() as usize;
        if place >= self.0.len() {
            self.0.resize_with(place + 1, T::default);
        }
        &mut self.0[place]
    }

    /// The values from an index on.
    pub fn from(&self, index: Index) -> &[T] {
        self.0.get(index.get() as usize..).unwrap_or(&[])
    }

    pub fn from_mut(&mut self, index: Index) -> &mut [T] {
        self.0.get_mut(index.get() as usize..).unwrap_or(&mut [])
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
        assert_eq!(
            (texts.from(Index::new(2)), texts.from(Index::new(5))),
            (&["", "three"][..], &[][..])
        );
        texts.from_mut(Index::new(2))[0] = "two";
        assert_eq!(texts.get(Index::new(2)), Some(&"two"));
    }
}
