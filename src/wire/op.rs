//! The op byte: the first byte of a normal entry or catchup message, which identifies its format.
//!
//! Upstream: `entryOp` in `server/jetstream_cluster.go`. Existing numbers never change.

use super::codec::reader::Reader;
use super::error::WireError;

/// The operation that an entry encodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Assign a stream; JSON.
    AssignStream,
    /// Assign a consumer; JSON.
    AssignConsumer,
    /// Remove a stream; JSON.
    RemoveStream,
    /// Remove a consumer; JSON.
    RemoveConsumer,
    /// Store a message.
    Message,
    /// Purge a stream; JSON.
    Purge,
    /// Delete a message; JSON.
    DeleteMessage,
    /// A consumer has delivered a message.
    Delivered,
    /// A consumer's message was acknowledged.
    Acks,
    /// Assign a consumer; JSON as an S2 stream.
    AssignCompressedConsumer,
    /// A consumer has skipped messages.
    Skip,
    /// Update a stream; JSON.
    UpdateStream,
    /// A pull request is waiting; carries its inbox. Replicated by nats-server's consumer leaders.
    AddPendingRequest,
    /// A pull request is no longer waiting; carries its inbox.
    RemovePendingRequest,
    /// Store a message; an S2 block.
    CompressedMessage,
    /// A range of deleted messages; JSON.
    DeleteRange,
    /// A message of a batch.
    Batch,
    /// The last message of a batch.
    BatchCommit,
    /// Reset a consumer to a stream sequence.
    ResetSequence,
    /// A consumer's group has reached its target membership; JSON. A jetwake extension (see
    /// `docs/protocol.md`). Extensions are numbered down from 255 to stay clear of nats-server's
    /// ops.
    ConsumerResized,
    /// Set a stream's configuration from this entry on; JSON. A jetwake extension.
    ConfigureStream,
    /// A stream's group has reached its target membership; JSON. A jetwake extension.
    StreamResized,
    /// An op from a newer server, preserved so that it can be forwarded. An entry that contains one
    /// must not be partially applied: the replica stops and reports it.
    Unknown(u8),
}

impl Op {
    /// nats-server's ops, indexed by op byte.
    const KNOWN: [Self; 19] = [
        Self::AssignStream,
        Self::AssignConsumer,
        Self::RemoveStream,
        Self::RemoveConsumer,
        Self::Message,
        Self::Purge,
        Self::DeleteMessage,
        Self::Delivered,
        Self::Acks,
        Self::AssignCompressedConsumer,
        Self::Skip,
        Self::UpdateStream,
        Self::AddPendingRequest,
        Self::RemovePendingRequest,
        Self::CompressedMessage,
        Self::DeleteRange,
        Self::Batch,
        Self::BatchCommit,
        Self::ResetSequence,
    ];

    /// Converts an op byte to an op.
    pub fn from_u8(byte: u8) -> Self {
        match byte {
            254 => Self::ConsumerResized,
            253 => Self::ConfigureStream,
            252 => Self::StreamResized,
            _ => Self::KNOWN.get(usize::from(byte)).copied().unwrap_or(Self::Unknown(byte)),
        }
    }

    /// The op byte.
    pub const fn as_u8(self) -> u8 {
        match self {
            Self::AssignStream => 0,
            Self::AssignConsumer => 1,
            Self::RemoveStream => 2,
            Self::RemoveConsumer => 3,
            Self::Message => 4,
            Self::Purge => 5,
            Self::DeleteMessage => 6,
            Self::Delivered => 7,
            Self::Acks => 8,
            Self::AssignCompressedConsumer => 9,
            Self::Skip => 10,
            Self::UpdateStream => 11,
            Self::AddPendingRequest => 12,
            Self::RemovePendingRequest => 13,
            Self::CompressedMessage => 14,
            Self::DeleteRange => 15,
            Self::Batch => 16,
            Self::BatchCommit => 17,
            Self::ResetSequence => 18,
            Self::ConsumerResized => 254,
            Self::ConfigureStream => 253,
            Self::StreamResized => 252,
            Self::Unknown(byte) => byte,
        }
    }

    /// Reads the op of an entry's data or of a catchup message, in constant time and without
    /// allocating.
    ///
    /// # Errors
    /// [`WireError`] if `data` is empty.
    pub fn of(data: &[u8]) -> Result<Self, WireError> {
        Reader::new("entry", data).u8("op").map(Self::from_u8)
    }
}
