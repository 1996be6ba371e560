//! What stands around messages that NATS has no format for: a magic, a version, the length of the body
//! and a checksum of all that; then the body, a postcard value and bytes behind it.
//!
//! A magic begins with a byte that no append entry and no op begins with, so that these messages may
//! arrive where those of NATS do.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::wire::codec::buffer::Buffer;
use crate::wire::error::{Fault, WireError};

/// Magic, version, length of the body, checksum; the last two little-endian.
const HEADER: usize = 4 + 1 + 4 + 4;

/// The frame of one format.
#[derive(Clone, Copy, Debug)]
pub(super) struct Envelope {
    /// The name of the format.
    pub(super) format: &'static str,
    /// The first bytes of every message of it.
    pub(super) magic: [u8; 4],
    /// What a message of it is, in words.
    pub(super) description: &'static str,
}

impl Envelope {
    /// The one version that there is of any of them.
    const VERSION: u8 = 1;

    /// Whether these bytes are such a message, or a damaged one.
    pub(super) fn has_magic(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.magic)
    }

    /// Appends a message: a value, and bytes behind it. One growth at most; takes as much memory again as the value,
    /// for the time of the call.
    ///
    /// # Panics
    /// If both are longer than 4 GiB.
    pub(super) fn seal(&self, head: &impl Serialize, rest: &[u8], buffer: &mut impl Buffer) {
        let head = serialize(head);
        let length = u32::try_from(head.len() + rest.len()).expect("a body fits into a message");
        buffer.reserve(HEADER + head.len() + rest.len());
        buffer.put_slice(&self.magic);
        buffer.put_u8(Self::VERSION);
        buffer.put_u32_le(length);
        buffer.put_u32_le(checksum(length, &head, rest));
        buffer.put_slice(&head);
        buffer.extend_from_slice(rest);
    }

    /// How many bytes [`seal`](Self::seal) appends. The value is written to be counted.
    pub(super) fn sealed_len(head: &impl Serialize, rest: &[u8]) -> usize {
        HEADER + serialize(head).len() + rest.len()
    }

    /// The value in a message, and the bytes behind it, which are a slice of it. Takes no memory but
    /// for what the value takes.
    ///
    /// # Errors
    /// [`WireError`] if it is not one, of another version, or damaged.
    pub(super) fn open<T: DeserializeOwned>(
        &self,
        message: &Bytes,
    ) -> Result<(T, Bytes), WireError> {
        let Some(([a, b, c, d, version, l0, l1, l2, l3, c0, c1, c2, c3], body)) =
            message.split_first_chunk::<HEADER>()
        else {
            let fault = Fault::Short { expected: HEADER as u64, found: message.len() };
            return Err(self.error("header", 0, fault));
        };
        if [*a, *b, *c, *d] != self.magic {
            return Err(self.error("magic", 0, Fault::Text(self.description)));
        }
        if *version != Self::VERSION {
            let fault = Fault::Value { expected: "version 1", found: u64::from(*version) };
            return Err(self.error("version", 4, fault));
        }
        let length = u32::from_le_bytes([*l0, *l1, *l2, *l3]);
        if length as usize != body.len() {
            let fault = Fault::Short { expected: u64::from(length), found: body.len() };
            return Err(self.error("length", 5, fault));
        }
        if checksum(length, body, &[]) != u32::from_le_bytes([*c0, *c1, *c2, *c3]) {
            return Err(self.error("checksum", 9, Fault::Checksum));
        }
        let (head, rest) = postcard::take_from_bytes(body)
            .map_err(|_| self.error("body", HEADER, Fault::Text("what the version says")))?;
        Ok((head, message.slice(message.len() - rest.len()..)))
    }

    /// That bytes are left behind the value of a message.
    pub(super) const fn trailing(&self, message: &Bytes, rest: &Bytes) -> WireError {
        self.error("body", message.len() - rest.len(), Fault::Trailing(rest.len()))
    }

    const fn error(&self, field: &'static str, offset: usize, fault: Fault) -> WireError {
        WireError { format: self.format, field, offset, fault }
    }
}

/// A value as it stands in a message.
fn serialize(head: &impl Serialize) -> Vec<u8> {
    // Vectors grow and none of our types can fail to serialize: no error is left.
    postcard::to_allocvec(head).unwrap_or_default()
}

fn checksum(length: u32, head: &[u8], rest: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&[Envelope::VERSION]);
    sum.update(&length.to_le_bytes());
    sum.update(head);
    sum.update(rest);
    sum.finalize()
}
