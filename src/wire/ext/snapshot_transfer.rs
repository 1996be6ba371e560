//! A snapshot on its way in parts, between nodes of this kind: NATS has no format for that.
//!
//! In its [`Envelope`] is a postcard value, and behind it are the bytes of a part.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::Buffer;
use crate::wire::error::WireError;
use crate::wire::raft::snapshot_parts::SnapshotSeal;

const ENVELOPE: Envelope = Envelope {
    format: "snapshot_transfer",
    magic: *b"\xffjts",
    description: "a message about a snapshot",
};

/// Which snapshot file: one that is told from any other by what it ends with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    /// The last record that it covers.
    pub index: Index,
    /// The term of that record.
    pub term: Term,
    /// How many bytes the file has.
    pub length: u64,
    /// Its hash.
    pub seal: SnapshotSeal,
}

/// A message about a snapshot in parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotTransfer {
    /// Who sends it.
    pub sender: PeerId,
    /// In which term: one of another term counts for nothing.
    pub term: Term,
    /// Of which file it speaks.
    pub snapshot: SnapshotId,
    /// What it says.
    pub says: TransferMessage,
}

/// What a message about a snapshot says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferMessage {
    /// A leader: this is what you lack; ask for parts of so many bytes at most.
    Offer {
        /// Bytes.
        part: u64,
    },
    /// A follower: send me these bytes of the file. None are asked for to say that it goes on.
    Ask {
        /// The first of them.
        offset: u64,
        /// How many.
        bytes: u64,
    },
    /// A leader: bytes of the file.
    Part {
        /// Where the first of them stands.
        offset: u64,
        /// The bytes.
        bytes: Bytes,
    },
}

/// What stands in postcard.
#[derive(Serialize, Deserialize)]
struct Head {
    sender: PeerId,
    term: Term,
    snapshot: SnapshotId,
    says: HeadKind,
}

#[derive(Serialize, Deserialize)]
enum HeadKind {
    Offer {
        part: u64,
    },
    Ask {
        offset: u64,
        bytes: u64,
    },
    /// The rest of the body are the bytes.
    Part {
        offset: u64,
    },
}

impl SnapshotTransfer {
    /// Whether these bytes are such a message, or a damaged one.
    pub fn is_one(bytes: &[u8]) -> bool {
        ENVELOPE.has_magic(bytes)
    }

    /// How many bytes [`encode`](Self::encode) appends. The message is written to be counted, without its part.
    pub fn encoded_len(&self) -> usize {
        let (head, part) = self.pieces();
        Envelope::sealed_len(&head, part)
    }

    /// Appends the message. One growth at most; copies the part.
    ///
    /// # Panics
    /// If a part is longer than 4 GiB.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        let (head, part) = self.pieces();
        ENVELOPE.seal(&head, part, buffer);
    }

    /// The message in a buffer of its own.
    ///
    /// # Panics
    /// As [`encode`](Self::encode).
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        self.encode(&mut buffer);
        buffer.freeze()
    }

    /// What is written as a value, and the bytes behind it.
    fn pieces(&self) -> (Head, &[u8]) {
        let (says, part) = match &self.says {
            TransferMessage::Offer { part } => (HeadKind::Offer { part: *part }, None),
            TransferMessage::Ask { offset, bytes } => {
                (HeadKind::Ask { offset: *offset, bytes: *bytes }, None)
            }
            TransferMessage::Part { offset, bytes } => {
                (HeadKind::Part { offset: *offset }, Some(bytes))
            }
        };
        let Self { sender, term, snapshot, .. } = *self;
        (Head { sender, term, snapshot, says }, part.map_or(&[][..], |part| part))
    }

    /// Reads a message; the bytes of a part are a slice of it.
    ///
    /// # Errors
    /// [`WireError`] if it is not one, of another version, or damaged.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let (Head { sender, term, snapshot, says }, part) = ENVELOPE.open(message)?;
        let says = match says {
            HeadKind::Part { offset } => TransferMessage::Part { offset, bytes: part },
            _ if !part.is_empty() => return Err(ENVELOPE.trailing(message, &part)),
            HeadKind::Offer { part } => TransferMessage::Offer { part },
            HeadKind::Ask { offset, bytes } => TransferMessage::Ask { offset, bytes },
        };
        Ok(Self { sender, term, snapshot, says })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages() -> [SnapshotTransfer; 3] {
        let snapshot = SnapshotId {
            index: Index::new(1 << 40),
            term: Term::new(7),
            length: 10 << 30,
            seal: *b"12345678",
        };
        [
            TransferMessage::Offer { part: 1 << 20 },
            TransferMessage::Ask { offset: 5 << 30, bytes: 1 << 20 },
            TransferMessage::Part { offset: 5 << 30, bytes: Bytes::from_static(b"some bytes") },
        ]
        .map(|says| {
            let sender = PeerId::from_name("n1");
            SnapshotTransfer { sender, term: Term::new(9), snapshot, says }
        })
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        for message in messages() {
            let bytes = message.to_bytes();
            assert_eq!(bytes.len(), message.encoded_len());
            assert!(SnapshotTransfer::is_one(&bytes));
            assert_eq!(SnapshotTransfer::decode(&bytes), Ok(message));
        }
    }

    #[test]
    fn any_bit_that_flips_and_any_byte_that_lacks_is_found() {
        for message in messages() {
            let bytes = message.to_bytes();
            for at in 0..bytes.len() {
                let mut spoilt = bytes.to_vec();
                spoilt[at] ^= 4;
                assert!(SnapshotTransfer::decode(&spoilt.into()).is_err(), "byte {at}");
                assert!(SnapshotTransfer::decode(&bytes.slice(..at)).is_err(), "{at} bytes");
            }
        }
    }
}
