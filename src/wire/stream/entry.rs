//! The data of a stream's entry, or a message of its catchup, by its op.

use alloc::boxed::Box;

use bytes::{Bytes, BytesMut};

use super::batch_message::BatchMessage;
use super::delete_range::DeleteRange;
use super::message::StreamMessage;
use super::message_delete::MessageDelete;
use super::purge::StreamPurge;
use crate::limits::Limits;
use crate::wire::codec::buffer::Buffer;
use crate::wire::error::WireError;
use crate::wire::ext::configure_stream::ConfigureStream;
use crate::wire::op::Op;

/// What a stream's entry, or a message of its catchup, asks for.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamOp {
    /// Store a message (op 4), or one that came compressed (op 14).
    Message(StreamMessage),
    /// Keep a message of a batch (op 16), or store the batch (op 17).
    Batch(BatchMessage),
    /// Purge the stream (op 5).
    Purge(StreamPurge),
    /// Delete a message (op 6).
    Delete(MessageDelete),
    /// Messages that are no more (op 15).
    DeleteRange(DeleteRange),
    /// Be otherwise from here on (op 253).
    Configure(Box<ConfigureStream>),
    /// An op that is not a stream's, or of a newer server. It is kept so that it can be passed
    /// on; whoever should apply it must stop, as it cannot know what it would miss.
    Unknown {
        /// The op.
        op: Op,
        /// All of the data, op byte first.
        bytes: Bytes,
    },
}

impl StreamOp {
    /// Reads an entry's data, or a catchup's message. Takes no memory for messages that are not
    /// compressed; else what the formats say.
    ///
    /// # Errors
    /// [`WireError`] if there is no op, or as the op's format says.
    pub fn decode(data: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        Ok(match Op::of(data)? {
            Op::Message | Op::CompressedMessage => {
                Self::Message(StreamMessage::decode(data, limits)?)
            }
            Op::Batch | Op::BatchCommit => Self::Batch(BatchMessage::decode(data, limits)?),
            Op::Purge => Self::Purge(StreamPurge::decode(data, limits)?),
            Op::DeleteMessage => Self::Delete(MessageDelete::decode(data, limits)?),
            Op::DeleteRange => Self::DeleteRange(DeleteRange::decode(data, limits)?),
            Op::ConfigureStream => {
                Self::Configure(Box::new(ConfigureStream::decode(data, limits)?))
            }
            op => Self::Unknown { op, bytes: data.clone() },
        })
    }

    /// How many bytes [`encode`](Self::encode) appends: of a message that it may compress, at most. Documents are
    /// written to be counted.
    pub fn encoded_len_max(&self) -> usize {
        match self {
            Self::Message(message) => message.encoded_len(),
            Self::Batch(message) => message.view().encoded_len(),
            Self::Purge(purge) => purge.encoded_len(),
            Self::Delete(delete) => delete.encoded_len(),
            Self::DeleteRange(range) => range.encoded_len(),
            Self::Configure(configure) => configure.encoded_len(),
            Self::Unknown { bytes, .. } => bytes.len(),
        }
    }

    /// Appends the data again, byte for byte but for compressed messages, which are compressed anew
    /// where that makes them smaller. Costs what the op's format says.
    ///
    /// # Errors
    /// As the op's format says; nothing is appended then.
    pub fn encode(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        match self {
            Self::Message(message) => message.encode_allow_compress(buffer),
            Self::Batch(message) => message.view().encode_allow_compress(buffer)?,
            Self::Purge(purge) => purge.encode(buffer),
            Self::Delete(delete) => delete.encode(buffer),
            Self::DeleteRange(range) => range.encode(buffer),
            Self::Configure(configure) => configure.encode(buffer),
            Self::Unknown { bytes, .. } => buffer.extend_from_slice(bytes),
        }
        Ok(())
    }

    /// The data as [`encode`](Self::encode) appends it, in a buffer of its own; that of an unknown op is shared.
    ///
    /// # Errors
    /// As [`encode`](Self::encode).
    pub fn to_bytes(&self) -> Result<Bytes, WireError> {
        if let Self::Unknown { bytes, .. } = self {
            return Ok(bytes.clone());
        }
        let mut buffer = BytesMut::new();
        self.encode(&mut buffer)?;
        Ok(buffer.freeze())
    }
}
