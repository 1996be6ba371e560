//! What the members of a stream say to each other to find out whether they have the same: NATS has no
//! format for that. In its [`Envelope`] is a postcard value of fixed fields, so that reading one takes
//! no memory.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use super::range_digest::RangeDigest;
use crate::ids::{Index, PeerId, Sequence};
use crate::wire::codec::buffer::Buffer;
use crate::wire::error::WireError;

const ENVELOPE: Envelope = Envelope {
    format: "comparison",
    magic: *b"\xfdjtc",
    description: "a message that compares replicas",
};

/// A message about some sequences of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// Who sends it.
    pub sender: PeerId,
    /// The first sequence that it speaks of.
    pub first: Sequence,
    /// The last one.
    pub last: Sequence,
    /// What it says.
    pub says: ComparisonMessage,
}

/// What a message says that compares replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComparisonMessage {
    /// A leader: what have you there, once you have applied this record?
    Asks {
        /// The record.
        applied: Index,
    },
    /// A member: this.
    Has {
        /// What its messages come to.
        digest: RangeDigest,
        /// The last record that it had applied then.
        applied: Index,
    },
    /// A leader: most of the members have the same there, and this one has not.
    Differs {
        /// Who has to fetch the messages from another.
        of: PeerId,
        /// Whether more sequences follow that differ there.
        more: bool,
    },
}

impl Comparison {
    /// Whether these bytes are such a message, or a damaged one.
    pub fn is_one(bytes: &[u8]) -> bool {
        ENVELOPE.has_magic(bytes)
    }

    /// How many bytes [`encode`](Self::encode) appends. The message is written to be counted.
    pub fn encoded_len(&self) -> usize {
        Envelope::sealed_len(self, &[])
    }

    /// Appends the message. One growth at most.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        ENVELOPE.seal(self, &[], buffer);
    }

    /// The message in a buffer of its own.
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        self.encode(&mut buffer);
        buffer.freeze()
    }

    /// Reads a message. Costs one pass for its checksum, and no memory.
    ///
    /// # Errors
    /// [`WireError`] if it is not one, of another version, or damaged. The first sequence may lie
    /// behind the last: that is for who is asked to judge.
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

    fn messages() -> [Comparison; 3] {
        let digest = RangeDigest { messages: 4096, sum: u64::MAX };
        [
            ComparisonMessage::Asks { applied: Index::new(1 << 40) },
            ComparisonMessage::Has { digest, applied: Index::new(7) },
            ComparisonMessage::Differs { of: PeerId::from_name("n2"), more: true },
        ]
        .map(|says| {
            let (first, last) = (Sequence::new(5), Sequence::MAX);
            Comparison { sender: PeerId::from_name("n1"), first, last, says }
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
            let bytes = message.to_bytes();
            for at in 0..bytes.len() {
                let mut spoilt = bytes.to_vec();
                spoilt[at] ^= 4;
                assert!(Comparison::decode(&spoilt.into()).is_err(), "byte {at}");
                assert!(Comparison::decode(&bytes.slice(..at)).is_err(), "{at} bytes");
            }
        }
    }
}
