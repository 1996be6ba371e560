//! The messages that transfer a snapshot in parts between jetwake nodes.
//!
//! The [`Envelope`] holds a postcard value, followed by the bytes of the part, if any.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::envelope::Envelope;
use crate::ids::{Index, PeerId, Term};
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::error::WireError;
use crate::wire::raft::snapshot_parts::SnapshotSeal;

const ENVELOPE: Envelope = Envelope {
    format: "snapshot_transfer",
    magic: *b"\xffjts",
    description: "a snapshot transfer message",
};

/// Identifies a snapshot file. The hash at its end distinguishes it from any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    /// The index of the last record that the snapshot covers.
    pub index: Index,
    /// The term of that record.
    pub term: Term,
    /// The length of the file in bytes.
    pub length: u64,
    /// The hash at the end of the file.
    pub seal: SnapshotSeal,
}

/// A message of a snapshot transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotTransfer {
    /// The sender.
    pub sender: PeerId,
    /// The sender's term. The receiver ignores a message from another term.
    pub term: Term,
    /// The snapshot being transferred.
    pub snapshot: SnapshotId,
    /// The message's content.
    pub body: TransferMessage,
}

/// The content of a [`SnapshotTransfer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferMessage {
    /// The leader offers the snapshot to a follower that needs it.
    Offer {
        /// Maximum number of bytes that the follower may request at once.
        part: u64,
    },
    /// The follower requests a range of the file. A request for zero bytes is a keep-alive.
    Request {
        /// The offset of the range.
        offset: u64,
        /// The length of the range.
        bytes: u64,
    },
    /// The leader sends a range of the file.
    Part {
        /// The offset of the range.
        offset: u64,
        /// The contents of the range.
        bytes: Bytes,
    },
}

/// The postcard value in the envelope.
#[derive(Serialize, Deserialize)]
struct Head {
    sender: PeerId,
    term: Term,
    snapshot: SnapshotId,
    body: HeadKind,
}

#[derive(Serialize, Deserialize)]
enum HeadKind {
    Offer {
        part: u64,
    },
    Request {
        offset: u64,
        bytes: u64,
    },
    /// The part's bytes are the rest of the body.
    Part {
        offset: u64,
    },
}

impl SnapshotTransfer {
    /// Whether `bytes` starts with this format's magic. The message may still be corrupt.
    pub fn is_one(bytes: &[u8]) -> bool {
        ENVELOPE.has_magic(bytes)
    }

    /// The number of bytes that [`encode`](Self::encode) appends. Serializes the message, without
    /// its part, to measure it.
    pub fn encoded_len(&self) -> usize {
        let (head, part) = self.pieces();
        Envelope::sealed_len(&head, part)
    }

    /// Appends the message. Copies the part and grows `buffer` at most once.
    ///
    /// # Panics
    /// If a part is longer than 4 GiB.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        let (head, part) = self.pieces();
        ENVELOPE.seal(&head, part, buffer);
    }

    /// Encodes the message into a new buffer.
    ///
    /// # Panics
    /// As [`encode`](Self::encode).
    pub fn to_bytes(&self) -> Bytes {
        encoded(0, |buffer| self.encode(buffer))
    }

    /// Splits the message into the postcard value and the bytes that follow it.
    fn pieces(&self) -> (Head, &[u8]) {
        let (body, part) = match &self.body {
            TransferMessage::Offer { part } => (HeadKind::Offer { part: *part }, None),
            TransferMessage::Request { offset, bytes } => {
                (HeadKind::Request { offset: *offset, bytes: *bytes }, None)
            }
            TransferMessage::Part { offset, bytes } => {
                (HeadKind::Part { offset: *offset }, Some(bytes))
            }
        };
        let Self { sender, term, snapshot, .. } = *self;
        (Head { sender, term, snapshot, body }, part.map_or(&[][..], |part| part))
    }

    /// Decodes a message. The bytes of a part share the input's memory.
    ///
    /// # Errors
    /// [`WireError`] if the magic or version is wrong, or the message is corrupt.
    pub fn decode(message: &Bytes) -> Result<Self, WireError> {
        let (Head { sender, term, snapshot, body }, part) = ENVELOPE.open(message)?;
        let body = match body {
            HeadKind::Part { offset } => TransferMessage::Part { offset, bytes: part },
            _ if !part.is_empty() => return Err(ENVELOPE.trailing(message, &part)),
            HeadKind::Offer { part } => TransferMessage::Offer { part },
            HeadKind::Request { offset, bytes } => TransferMessage::Request { offset, bytes },
        };
        Ok(Self { sender, term, snapshot, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ext::envelope::assert_detects_corruption;

    fn messages() -> [SnapshotTransfer; 3] {
        let snapshot = SnapshotId {
            index: Index::new(1 << 40),
            term: Term::new(7),
            length: 10 << 30,
            seal: *b"12345678",
        };
        [
            TransferMessage::Offer { part: 1 << 20 },
            TransferMessage::Request { offset: 5 << 30, bytes: 1 << 20 },
            TransferMessage::Part { offset: 5 << 30, bytes: Bytes::from_static(b"some bytes") },
        ]
        .map(|body| {
            let sender = PeerId::from_name("n1");
            SnapshotTransfer { sender, term: Term::new(9), snapshot, body }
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
            assert_detects_corruption(&message.to_bytes(), SnapshotTransfer::decode);
        }
    }
}
