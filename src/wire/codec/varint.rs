//! Variable-length integers, as Go's `binary.PutUvarint` and `PutVarint` write them.

use super::buffer::Buffer;

/// The encoded length in bytes.
pub(crate) const fn len(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Appends the number, seven bits per byte, least significant first.
#[inline]
pub(crate) fn put(buffer: &mut impl Buffer, mut value: u64) {
    while value >= 0x80 {
        buffer.extend_from_slice(&[(value & 0x7f) as u8 | 0x80]);
        value >>= 7;
    }
    buffer.extend_from_slice(&[value as u8]);
}

/// Maps a signed number to an unsigned one so that small magnitudes stay small.
pub(crate) const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

/// The inverse of [`zigzag`].
pub(crate) const fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
