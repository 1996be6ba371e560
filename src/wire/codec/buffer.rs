//! The growable buffers that encoders append to.
//!
//! Network code uses a [`BytesMut`]. Code that builds one message and hands it off uses a
//! `Vec<u8>`, which is a third faster for many small appends.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes, BytesMut};

/// A `BytesMut` or a `Vec<u8>`.
pub trait Buffer: BufMut + AsRef<[u8]> {
    /// Reserves capacity for `more` additional bytes, growing at most once.
    fn reserve(&mut self, more: usize);

    /// Appends the bytes.
    fn extend_from_slice(&mut self, bytes: &[u8]);
}

impl Buffer for BytesMut {
    #[inline]
    fn reserve(&mut self, more: usize) {
        Self::reserve(self, more);
    }

    #[inline]
    fn extend_from_slice(&mut self, bytes: &[u8]) {
        Self::extend_from_slice(self, bytes);
    }
}

impl Buffer for Vec<u8> {
    #[inline]
    fn reserve(&mut self, more: usize) {
        Self::reserve(self, more);
    }

    #[inline]
    fn extend_from_slice(&mut self, bytes: &[u8]) {
        Self::extend_from_slice(self, bytes);
    }
}

/// What `encode` appends to a new buffer of the given capacity.
#[inline]
pub(in crate::wire) fn encoded(capacity: usize, encode: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut buffer = BytesMut::with_capacity(capacity);
    encode(&mut buffer);
    buffer.freeze()
}
