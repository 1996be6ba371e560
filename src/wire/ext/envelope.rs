//! The framing of jetwake's own messages: magic, version, body length, checksum and body. The body
//! is a postcard value, optionally followed by raw bytes. The checksum covers the version, length
//! and body.
//!
//! A magic starts with a byte that starts no append entry and is not one of nats-server's ops, so
//! these messages can share subjects with nats-server's.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::wire::codec::buffer::Buffer;
use crate::wire::error::{Fault, WireError};

/// Bytes of the magic, version, body length and checksum. The last two are little-endian.
const HEADER: usize = 4 + 1 + 4 + 4;

/// The framing of one format.
#[derive(Clone, Copy, Debug)]
pub(super) struct Envelope {
    /// The format's name in errors.
    pub(super) format: &'static str,
    /// The first bytes of every message in this format.
    pub(super) magic: [u8; 4],
    /// Describes the format's messages in errors.
    pub(super) description: &'static str,
}

impl Envelope {
    /// The only version of every enveloped format.
    const VERSION: u8 = 1;

    /// Whether `bytes` starts with this format's magic. The message may still be corrupt.
    pub(super) fn has_magic(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.magic)
    }

    /// Appends a message that consists of the value `head` and the raw bytes `rest`. Grows `buffer`
    /// at most once, and temporarily allocates the serialized value.
    ///
    /// # Panics
    /// If the body is longer than 4 GiB.
    pub(super) fn seal(&self, head: &impl Serialize, rest: &[u8], buffer: &mut impl Buffer) {
        let head = serialize(head);
        let length =
            u32::try_from(head.len() + rest.len()).expect("the body is shorter than 4 GiB");
        buffer.reserve(HEADER + head.len() + rest.len());
        buffer.put_slice(&self.magic);
        buffer.put_u8(Self::VERSION);
        buffer.put_u32_le(length);
        buffer.put_u32_le(checksum(length, &head, rest));
        buffer.put_slice(&head);
        buffer.extend_from_slice(rest);
    }

    /// The number of bytes that [`seal`](Self::seal) appends. Serializes the value to measure it.
    pub(super) fn sealed_len(head: &impl Serialize, rest: &[u8]) -> usize {
        HEADER + serialize(head).len() + rest.len()
    }

    /// Returns a message's value and the raw bytes after it, which share the input's memory.
    /// Allocates only what the value needs.
    ///
    /// # Errors
    /// [`WireError`] if the magic or version is wrong, or the message is corrupt.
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
        let (head, rest) = postcard::take_from_bytes(body).map_err(|_| {
            self.error("body", HEADER, Fault::Text("a valid body for this version"))
        })?;
        Ok((head, message.slice(message.len() - rest.len()..)))
    }

    /// The error for unexpected bytes after a message's value.
    pub(super) const fn trailing(&self, message: &Bytes, rest: &Bytes) -> WireError {
        self.error("body", message.len() - rest.len(), Fault::Trailing(rest.len()))
    }

    const fn error(&self, field: &'static str, offset: usize, fault: Fault) -> WireError {
        WireError { format: self.format, field, offset, fault }
    }
}

/// Serializes a value with postcard.
fn serialize(head: &impl Serialize) -> Vec<u8> {
    // This cannot fail: the vector grows as needed, and the wire types always serialize.
    postcard::to_vec(head).unwrap_or_default()
}

fn checksum(length: u32, head: &[u8], rest: &[u8]) -> u32 {
    let mut sum = crc32fast::Hasher::new();
    sum.update(&[Envelope::VERSION]);
    sum.update(&length.to_le_bytes());
    sum.update(head);
    sum.update(rest);
    sum.finalize()
}

/// Asserts that `decode` rejects `message` with a bit flipped in any byte, or truncated anywhere.
#[cfg(test)]
pub(super) fn assert_detects_corruption<T>(
    message: &Bytes,
    decode: fn(&Bytes) -> Result<T, WireError>,
) {
    for at in 0..message.len() {
        let mut corrupt = message.to_vec();
        corrupt[at] ^= 4;
        assert!(decode(&corrupt.into()).is_err(), "byte {at}");
        assert!(decode(&message.slice(..at)).is_err(), "{at} bytes");
    }
}
