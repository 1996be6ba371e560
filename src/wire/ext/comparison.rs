//! The messages with which a stream's replicas check that they hold the same data (scrubbing). The
//! [`Envelope`] holds a postcard value without variable-length fields, so decoding does not
//! allocate.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use super::range_digest::RangeDigest;
use crate::ids::{Index, PeerId, Sequence};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::error::WireError;

const ENVELOPE: Envelope = Envelope {
    format: "comparison",
    magic: *b"\xfdjtc",
    description: "a replica comparison message",
};

/// A consistency check message about a range of a stream's sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The sender.
    pub sender: PeerId,
    /// The first sequence of the range.
    pub first: Sequence,
    /// The last sequence of the range.
    pub last: Sequence,
    /// The message's content.
    pub body: ComparisonMessage,
}

/// The content of a [`Comparison`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComparisonMessage {
    /// The leader requests a member's digest of the range.
    Request {
        /// The index that the member must have applied before it computes the digest.
        applied: Index,
    },
    /// A member responds with its digest.
    Response {
        /// The digest of the member's messages in the range.
        digest: RangeDigest,
        /// The member's applied index at that time.
        applied: Index,
    },
    /// The leader reports that a majority agrees on the range and that one member differs.
    Differs {
        /// The member that must fetch the messages from another replica.
        of: PeerId,
        /// Whether more differing ranges follow for that member.
        more: bool,
    },
}

impl Comparison {
    /// Whether `bytes` starts with this format's magic. The message may still be corrupt.
    pub fn is_one(bytes: &[u8]) -> bool {
        ENVELOPE.has_magic(bytes)
    }

    /// The number of bytes that [`encode`](Self::encode) appends. Serializes the message to measure
    /// it.
    pub fn encoded_len(&self) -> usize {
        Envelope::sealed_len(self, &[])
    }

    /// Appends the message. Grows `buffer` at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        ENVELOPE.seal(self, &[], buffer);
    }

    /// Encodes the message into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(0, |buffer| self.encode(buffer))
    }

    /// Decodes a message. Makes one pass for the checksum and does not allocate.
    ///
    /// # Errors
    /// [`WireError`] if the magic or version is wrong, or the message is corrupt. `first > last` is
    /// not an error here; the receiver handles it.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        match ENVELOPE.open(message)? {
            (comparison, rest) if rest.is_empty() => Ok(comparison),
            (_, rest) => Err(ENVELOPE.trailing(message, &rest)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ext::envelope::assert_detects_corruption;

    fn messages() -> [Comparison; 3] {
        let digest = RangeDigest { messages: 4096, sum: u64::MAX };
        [
            ComparisonMessage::Request { applied: Index::new(1 << 40) },
            ComparisonMessage::Response { digest, applied: Index::new(7) },
            ComparisonMessage::Differs { of: PeerId::from_name("n2"), more: true },
        ]
        .map(|body| {
            let (first, last) = (Sequence::new(5), Sequence::MAX);
            Comparison { sender: PeerId::from_name("n1"), first, last, body }
        })
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        for message in messages() {
            let bytes = message.to_bytes();
            assert_eq!(bytes.len(), message.encoded_len());
            assert!(Comparison::is_one(&bytes));
            assert_eq!(Comparison::decode(&bytes), Ok(message));
        }
    }

    #[test]
    fn any_bit_that_flips_and_any_byte_that_lacks_is_found() {
        for message in messages() {
            assert_detects_corruption(&message.to_bytes(), Comparison::decode);
        }
    }
}
