//! A cursor over a message: slices out fields without copying them, and never reads past the end.

use bytes::Bytes;

use crate::ids::PeerId;
use crate::wire::error::{Fault, WireError};

/// Reads one format sequentially from [`Bytes`] or a plain slice.
///
/// Every read takes constant time and does not allocate. Slices share the input's memory.
#[derive(Debug)]
pub(crate) struct Reader<'a, S: ?Sized = Bytes> {
    format: &'static str,
    bytes: &'a S,
    offset: usize,
}

impl<'a, S: AsRef<[u8]> + ?Sized> Reader<'a, S> {
    /// Starts at the first byte.
    pub(crate) const fn new(format: &'static str, bytes: &'a S) -> Self {
        Self { format, bytes, offset: 0 }
    }

    /// Starts at `offset`. Offsets in errors still count from the first byte.
    pub(crate) fn at(format: &'static str, bytes: &'a S, offset: usize) -> Self {
        Self { format, bytes, offset: offset.min(bytes.as_ref().len()) }
    }

    /// The number of unread bytes.
    pub(crate) fn left(&self) -> usize {
        self.as_slice().len()
    }

    /// The offset of the next field.
    pub(crate) const fn offset(&self) -> usize {
        self.offset
    }

    /// Creates an error for the field at the current offset.
    pub(crate) const fn error(&self, field: &'static str, fault: Fault) -> WireError {
        WireError { format: self.format, field, offset: self.offset, fault }
    }

    /// Converts an error from a nested format that starts at the current offset into an error of
    /// this format.
    pub(crate) fn inside(&self, error: WireError) -> WireError {
        WireError { format: self.format, offset: self.offset + error.offset, ..error }
    }

    /// Reads `N` bytes.
    pub(crate) fn array<const N: usize>(
        &mut self,
        field: &'static str,
    ) -> Result<[u8; N], WireError> {
        let found = self.left();
        match self.as_slice().first_chunk::<N>() {
            Some(chunk) => {
                self.offset += N;
                Ok(*chunk)
            }
            None => Err(self.error(field, Fault::Short { expected: N as u64, found })),
        }
    }

    /// Reads one byte.
    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, WireError> {
        self.array::<1>(field).map(|[byte]| byte)
    }

    /// Reads a little-endian `u16`.
    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, WireError> {
        self.array(field).map(u16::from_le_bytes)
    }

    /// Reads a little-endian `u32`.
    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, WireError> {
        self.array(field).map(u32::from_le_bytes)
    }

    /// Reads a little-endian `u64`.
    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, WireError> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads an eight-byte peer id. All zeros means no peer.
    pub(crate) fn peer(&mut self, field: &'static str) -> Result<Option<PeerId>, WireError> {
        self.array(field).map(PeerId::from_wire)
    }

    /// Reads an eight-byte peer id that must not be all zeros.
    pub(crate) fn required_peer(&mut self, field: &'static str) -> Result<PeerId, WireError> {
        let zeros = self.error(field, Fault::Text("a peer id, found eight zero bytes"));
        self.peer(field)?.ok_or(zeros)
    }

    /// Reads a byte that must be 0 or 1.
    pub(crate) fn bool(&mut self, field: &'static str) -> Result<bool, WireError> {
        let value = self.peek() == Some(1);
        self.constant(field, u8::from(value), "0 or 1").map(|()| value)
    }

    /// Reads a byte that must equal `wanted`.
    pub(crate) fn constant(
        &mut self,
        field: &'static str,
        wanted: u8,
        expected: &'static str,
    ) -> Result<(), WireError> {
        match self.peek() {
            Some(found) if found != wanted => {
                Err(self.error(field, Fault::Value { expected, found: u64::from(found) }))
            }
            _ => self.u8(field).map(|_| ()),
        }
    }

    /// Returns the next byte without consuming it, or `None` at the end.
    pub(crate) fn peek(&self) -> Option<u8> {
        self.as_slice().first().copied()
    }

    /// Returns the unread bytes without consuming them.
    pub(crate) fn as_slice(&self) -> &'a [u8] {
        &self.bytes.as_ref()[self.offset..]
    }

    /// Reads a varint, like Go's `binary.Uvarint`.
    pub(crate) fn uvarint(&mut self, field: &'static str) -> Result<u64, WireError> {
        let mut value = 0_u64;
        for (position, byte) in self.as_slice().iter().take(10).enumerate() {
            let bits = u64::from(byte & 0x7f);
            // The tenth byte may hold only the highest bit.
            if position == 9 && *byte > 1 {
                break;
            }
            value |= bits << (7 * position);
            if byte & 0x80 == 0 {
                self.offset += position + 1;
                return Ok(value);
            }
        }
        Err(self.error(field, Fault::Varint))
    }

    /// Reads `length` bytes as a borrowed slice.
    pub(crate) fn borrow(
        &mut self,
        field: &'static str,
        length: u64,
    ) -> Result<&'a [u8], WireError> {
        let start = self.offset;
        self.skip(field, length)?;
        Ok(&self.bytes.as_ref()[start..self.offset])
    }

    /// Skips `length` bytes.
    pub(crate) fn skip(&mut self, field: &'static str, length: u64) -> Result<(), WireError> {
        let found = self.left();
        match usize::try_from(length) {
            Ok(length) if length <= found => {
                self.offset += length;
                Ok(())
            }
            _ => Err(self.error(field, Fault::Short { expected: length, found })),
        }
    }

    /// Checks that no bytes remain.
    pub(crate) fn end(&self) -> Result<(), WireError> {
        match self.left() {
            0 => Ok(()),
            more => Err(self.error("end", Fault::Trailing(more))),
        }
    }
}

impl Reader<'_> {
    /// Reads `length` bytes that share the input's memory.
    pub(crate) fn slice(&mut self, field: &'static str, length: u64) -> Result<Bytes, WireError> {
        let start = self.offset;
        self.skip(field, length)?;
        Ok(self.bytes.slice(start..self.offset))
    }

    /// Reads all remaining bytes.
    pub(crate) fn rest(&mut self) -> Bytes {
        let start = self.offset;
        self.offset = self.bytes.len();
        self.bytes.slice(start..)
    }
}
