//! A cache of values that are computed from shared bytes, so that each machine does not decode them
//! again.
//!
//! The key is the address and length of the bytes. The cache holds a reference, so the address is
//! not reused.

use bytes::Bytes;

/// A direct-mapped cache with `SLOTS` entries.
#[derive(Debug)]
pub(crate) struct Known<T, const SLOTS: usize = 2_048>(Vec<Option<(Bytes, T)>>);

impl<T, const SLOTS: usize> Default for Known<T, SLOTS> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T, const SLOTS: usize> Known<T, SLOTS> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Returns the cached value for these bytes, or computes it.
    pub(crate) fn of(
        &mut self,
        bytes: &Bytes,
        compute: impl FnOnce(&Bytes) -> Option<T>,
    ) -> Option<&T> {
        if self.0.is_empty() {
            self.0.resize_with(SLOTS, || None);
        }
        let place = bytes.as_ptr() as usize as u64;
        let slot = (place.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40) as usize % SLOTS;
        let slot = &mut self.0[slot];
        let same = |other: &Bytes| (other.as_ptr(), other.len()) == (bytes.as_ptr(), bytes.len());
        if !slot.as_ref().is_some_and(|(other, _)| same(other)) {
            *slot = Some((bytes.clone(), compute(bytes)?));
        }
        slot.as_ref().map(|(_, known)| known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_of_shared_bytes_is_computed_once() {
        let mut known = Known::<_, 16>::new();
        let bytes = Bytes::from(vec![1, 2, 3]);
        let length = |bytes: &Bytes| Some(bytes.len());
        assert_eq!(known.of(&bytes, |_| None), None);
        assert_eq!(known.of(&bytes, length), Some(&3));
        assert_eq!(known.of(&bytes.clone(), |_| unreachable!("they are known")), Some(&3));
        assert_eq!(known.of(&bytes.slice(..2), length), Some(&2));
        assert_eq!(known.of(&Bytes::from(vec![1, 2, 3]), |_| Some(7)), Some(&7));
    }
}
