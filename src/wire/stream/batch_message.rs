//! A message of an atomic batch. Either all messages of a batch are stored, or none.
//!
//! Upstream: `encodeStreamMsgAllowCompressAndBatch` and `decodeBatchMsg` in
//! `server/jetstream_cluster.go`. Op 16, or 17 for the last message, is followed by the batch id
//! with its length (u16), the batch sequence as a varint, and the inner message with its own op
//! byte.

use core::fmt;

use bytes::{Bytes, BytesMut};

use super::message::{StreamMessage, StreamMessageView};
use crate::limits::Limits;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::{Fault, WireError};
use crate::wire::op::Op;

const FORMAT: &str = "batch_msg";

/// A batch message with borrowed fields. It is the input of encoding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchMessageView<'a> {
    /// The batch id, 1 to 65,535 bytes.
    pub batch_id: &'a [u8],
    /// The message's position in the batch, starting at 1.
    pub batch_sequence: u64,
    /// Whether this is the last message, which commits the batch.
    pub commit: bool,
    /// The message.
    pub message: StreamMessageView<'a>,
}

impl BatchMessageView<'_> {
    /// Checks that every field fits its length prefix. nats-server truncates fields that do not.
    ///
    /// # Errors
    /// [`WireError`] with the field, its length and its limit.
    pub fn check(&self) -> Result<(), WireError> {
        let error = |fault| WireError { format: FORMAT, field: "batch id", offset: 0, fault };
        let (limit, found) = (u64::from(u16::MAX), self.batch_id.len() as u64);
        match found {
            0 => Err(error(Fault::Value { expected: "at least 1", found })),
            found if found > limit => Err(error(Fault::TooLarge { limit, found })),
            _ => self.message.check(),
        }
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub const fn encoded_len(&self) -> usize {
        self.head_len() + self.message.encoded_len()
    }

    const fn head_len(&self) -> usize {
        1 + 2 + self.batch_id.len() + varint::len(self.batch_sequence)
    }

    /// Appends the message with op byte 16 or 17. Copies each field once and grows `buffer` at most
    /// once.
    ///
    /// # Errors
    /// As [`check`](Self::check). Nothing is appended on error.
    pub fn encode(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        self.check()?;
        buffer.reserve(self.encoded_len());
        self.put_head(buffer);
        self.message.encode(buffer)
    }

    /// Like [`encode`](Self::encode), but encodes the inner message with
    /// [`StreamMessageView::encode_allow_compress`].
    ///
    /// # Errors
    /// As [`check`](Self::check). Nothing is appended on error.
    pub fn encode_allow_compress(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        self.check()?;
        buffer.reserve(self.head_len());
        self.put_head(buffer);
        self.message.encode_allow_compress(buffer)
    }

    /// Encodes the message, uncompressed, into a new buffer.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn to_bytes(&self) -> Result<Bytes, WireError> {
        self.check()?;
        let mut buffer = BytesMut::with_capacity(self.encoded_len());
        self.encode(&mut buffer)?;
        Ok(buffer.freeze())
    }

    fn put_head(&self, buffer: &mut impl Buffer) {
        buffer.put_u8(if self.commit { Op::BatchCommit } else { Op::Batch }.as_u8());
        // The length has been checked.
        buffer.put_u16_le(self.batch_id.len() as u16);
        buffer.put_slice(self.batch_id);
        varint::put(buffer, self.batch_sequence);
    }
}

/// A batch message that shares its bytes with the decoded input.
///
/// Cloning does not allocate.
#[derive(Clone)]
pub struct BatchMessage {
    batch_id: Bytes,
    batch_sequence: u64,
    commit: bool,
    message: StreamMessage,
}

impl BatchMessage {
    /// Decodes a message that starts with op byte 16 or 17. Allocates only for a compressed inner
    /// message: its decompressed size, at most `limits.decompressed` bytes.
    ///
    /// # Errors
    /// [`WireError`] as for [`decode_body`](Self::decode_body), and for any other op.
    pub fn decode(message: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, message);
        let commit = reader.peek() == Some(Op::BatchCommit.as_u8());
        let op = if commit { Op::BatchCommit } else { Op::Batch };
        reader.constant("op", op.as_u8(), "16 or 17")?;
        Self::read(&mut reader, message, commit, limits)
    }

    /// Decodes the bytes after the op byte; `commit` is whether the op was 17. Allocates only to
    /// decompress a compressed inner message.
    ///
    /// # Errors
    /// [`WireError`] if a field is truncated, the id is empty (nats-server accepts that but never
    /// writes it), the inner op is missing (nats-server panics) or is neither 4 nor 14, or the
    /// inner message is invalid.
    pub fn decode_body(body: &Bytes, commit: bool, limits: &Limits) -> Result<Self, WireError> {
        Self::read(&mut Reader::new(FORMAT, body), body, commit, limits)
    }

    fn read(
        reader: &mut Reader<'_>,
        bytes: &Bytes,
        commit: bool,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        let length = reader.u16("batch id length")?;
        if length == 0 {
            let fault = Fault::Value { expected: "at least 1", found: 0 };
            return Err(reader.error("batch id", fault));
        }
        let batch_id = reader.slice("batch id", u64::from(length))?;
        let batch_sequence = reader.uvarint("batch sequence")?;
        let message = StreamMessage::decode_at(bytes, reader.offset(), limits)?;
        Ok(Self { batch_id, batch_sequence, commit, message })
    }

    /// The offset of the inner message's op byte. Does not allocate.
    ///
    /// # Errors
    /// [`WireError`] if the batch header is truncated.
    pub fn inner_offset(message: &[u8]) -> Result<usize, WireError> {
        let mut reader = Reader::at(FORMAT, message, 1);
        let length = reader.u16("batch id length")?;
        reader.borrow("batch id", u64::from(length))?;
        reader.uvarint("batch sequence")?;
        Ok(reader.offset())
    }

    /// Borrows the fields. They were decoded, so each fits its length prefix.
    pub fn view(&self) -> BatchMessageView<'_> {
        BatchMessageView {
            batch_id: &self.batch_id,
            batch_sequence: self.batch_sequence,
            commit: self.commit,
            message: self.message.view(),
        }
    }

    /// As [`BatchMessageView::batch_id`].
    pub const fn batch_id(&self) -> &Bytes {
        &self.batch_id
    }

    /// As [`BatchMessageView::message`].
    pub const fn message(&self) -> &StreamMessage {
        &self.message
    }
}

impl fmt::Debug for BatchMessage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(formatter)
    }
}

impl PartialEq for BatchMessage {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Eq for BatchMessage {}

impl PartialEq<BatchMessageView<'_>> for BatchMessage {
    fn eq(&self, other: &BatchMessageView<'_>) -> bool {
        self.view() == *other
    }
}
