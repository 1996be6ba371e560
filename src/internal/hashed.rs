//! A hash map for the lookups that every event makes, which must stay cheap with many thousands of
//! groups.
//!
//! The hash has no key, so use it only for keys that peers and clients cannot insert at will.
//! Iterating is forbidden by a lint, because hash order must not decide anything.

use core::hash::{BuildHasherDefault, Hasher};

use twox_hash::XxHash3_64;

pub(crate) type HashMap<K, V> = hashbrown::HashMap<K, V, BuildHasherDefault<Fast>>;

#[derive(Default)]
pub(crate) struct Fast(u64);

impl Hasher for Fast {
    fn write(&mut self, bytes: &[u8]) {
        self.0 ^= XxHash3_64::oneshot(bytes);
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_usize(number as usize);
    }

    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.0 = (self.0 ^ number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}
