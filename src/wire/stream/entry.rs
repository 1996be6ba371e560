//! Decodes a stream's log entry or catchup message according to its op.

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

/// The operation in a stream's log entry or catchup message.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum StreamOp {
    /// Store a message: uncompressed (op 4) or compressed (op 14).
    Message(StreamMessage),
    /// Stage a message of an atomic batch (op 16), or commit the batch (op 17).
    Batch(BatchMessage),
    /// Purge the stream (op 5).
    Purge(StreamPurge),
    /// Delete a message (op 6).
    Delete(MessageDelete),
    /// A range of deleted messages (op 15).
    DeleteRange(DeleteRange),
    /// Change the stream's configuration from this entry on (op 253).
    Configure(Box<ConfigureStream>),
    /// An op that does not belong to streams or comes from a newer server, preserved so that it can
    /// be forwarded. A replica that has to apply it must stop, because the effect is unknown.
    Unknown {
        /// The op.
        op: Op,
        /// The entry's complete data, including the op byte.
        bytes: Bytes,
    },
}

impl StreamOp {
    /// Decodes an entry's data or a catchup message. Does not allocate for uncompressed messages;
    /// for other ops, see their formats.
    ///
    /// # Errors
    /// [`WireError`] if `data` is empty or invalid for its op.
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

    /// The number of bytes that [`encode`](Self::encode) appends, or an upper limit for a message
    /// that may be compressed. Serializes JSON documents to measure them.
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

    /// Appends the data. The bytes equal the decoded input, except that messages are compressed
    /// again if that makes them smaller. The cost is that of the op's format.
    ///
    /// # Errors
    /// As for the op's format. Nothing is appended on error.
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

    /// Like [`encode`](Self::encode), but into a new buffer. The data of an unknown op is shared,
    /// not copied.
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
