//! An optional part of a stream's snapshot: a marker byte, a length of 4 bytes in little-endian, and the body.

use bytes::{BufMut, BytesMut};

const HEAD: usize = 5;

/// Appends a section with the body that `fill` appends.
pub(super) fn put(marker: u8, buffer: &mut BytesMut, fill: impl FnOnce(&mut BytesMut)) {
    buffer.put_u8(marker);
    buffer.put_u32_le(0);
    let start = buffer.len();
    fill(buffer);
    let length = (buffer.len() - start) as u32;
    buffer[start - 4..start].copy_from_slice(&length.to_le_bytes());
}

/// The length of the section at the start of these bytes; zero if there is none with this marker.
pub(super) fn length(marker: u8, bytes: &[u8]) -> usize {
    let length = bytes.strip_prefix(&[marker]).and_then(<[u8]>::first_chunk);
    length.map_or(0, |it| bytes.len().min((u32::from_le_bytes(*it) as usize).saturating_add(HEAD)))
}

/// The body of that section.
pub(super) fn body(marker: u8, bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(HEAD..length(marker, bytes))
}
