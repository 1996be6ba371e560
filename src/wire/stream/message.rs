//! A stream message, as it appears in the log and in a catchup.
//!
//! Upstream: `encodeStreamMsg` and `decodeStreamMsg` in `server/jetstream_cluster.go`. Op 4 is
//! followed by the body, op 14 by the body as an S2 block. The body is little-endian: sequence,
//! timestamp; subject, reply, header and payload, each with its length; flags as a varint.

use alloc::vec::Vec;
use core::fmt;

use bytes::{Bytes, BytesMut};

use crate::ids::{ByteCount, Sequence};
use crate::limits::Limits;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::codec::{s2, varint};
use crate::wire::error::{Fault, WireError};
use crate::wire::op::Op;

const FORMAT: &str = "stream_msg";

/// Bytes of a body, excluding the four variable-length fields and the flags.
const FIXED: usize = 8 + 8 + 2 + 2 + 2 + 4;

/// nats-server compresses a message if subject, reply, header and payload together exceed this many
/// bytes.
const COMPRESS_ABOVE: usize = 8192;

/// The flag of a message that comes from a source or a mirror.
const SOURCED: u64 = 1;

const PLAIN: u8 = Op::Message.as_u8();
const COMPRESSED: u8 = Op::CompressedMessage.as_u8();

/// A stream message with borrowed fields.
///
/// It is the input of encoding and the result of borrowed decoding, and owns no memory.
/// [`StreamMessage`] is the owned form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamMessageView<'a> {
    /// The subject, as it was published. At most 65,535 bytes, not necessarily UTF-8.
    pub subject: &'a [u8],
    /// The reply subject. At most 65,535 bytes.
    pub reply: &'a [u8],
    /// The header block, including its version line and terminator. At most 65,535 bytes.
    pub header: &'a [u8],
    /// The payload. At most 4 GiB.
    pub payload: &'a [u8],
    /// The raw sequence field. In a log entry it is the last sequence before this message, counting
    /// failed proposals. In a catchup it is the message's own sequence.
    pub sequence: Sequence,
    /// The time of storage in nanoseconds since the Unix epoch, or zero if not yet assigned.
    pub timestamp: i64,
    /// Whether it comes from a source or a mirror.
    pub sourced: bool,
    /// Flags from newer servers, preserved so that they can be forwarded. nats-server ignores
    /// unknown flags.
    pub unknown_flags: u64,
}

impl<'a> StreamMessageView<'a> {
    /// Creates the catchup placeholder for a deleted message: op 4 with no subject and no
    /// timestamp.
    pub fn skip(sequence: Sequence) -> Self {
        Self { sequence, ..Self::default() }
    }

    /// Whether this is the placeholder for a deleted message.
    pub const fn is_skip(&self) -> bool {
        self.subject.is_empty() && self.timestamp == 0
    }

    /// Decodes a message that starts with op byte 4 or 14, borrowing its fields.
    ///
    /// Op 4 does not allocate. Op 14 is decompressed into `decompressed`, which grows to at most
    /// `limits.decompressed` bytes and can be reused for the next message.
    ///
    /// # Errors
    /// [`WireError`] as for [`decode_body`](Self::decode_body), for any other op, and for a block
    /// that is too large or corrupt. Within a block, offsets count from the start of the body.
    pub fn decode(
        message: &'a [u8],
        decompressed: &'a mut Vec<u8>,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        match compressed(message, 0)? {
            None => Self::read(message, 1),
            Some(block) => {
                s2::decode_block_into(block, limits.decompressed.get(), decompressed)?;
                Self::read(decompressed, 0)
            }
        }
    }

    /// Decodes the bytes after op byte 4. Does not allocate or update a reference count.
    ///
    /// Old servers omit the flags; they are included when the message is re-encoded. Bytes after
    /// the flags are an error, although nats-server ignores them.
    ///
    /// # Errors
    /// [`WireError`] if a field is truncated or there are trailing bytes.
    pub fn decode_body(body: &'a [u8]) -> Result<Self, WireError> {
        Self::read(body, 0)
    }

    /// Decodes the body that starts at `offset`.
    #[inline]
    fn read(bytes: &'a [u8], offset: usize) -> Result<Self, WireError> {
        // The fast path builds no errors, which are large. Any input that it rejects is read again
        // by the slow path.
        match bytes.get(offset..).and_then(Self::try_read) {
            Some(view) => Ok(view),
            None => Self::explain(bytes, offset),
        }
    }

    #[inline]
    fn try_read(bytes: &'a [u8]) -> Option<Self> {
        let (sequence, bytes) = bytes.split_first_chunk()?;
        let (timestamp, bytes) = bytes.split_first_chunk()?;
        let (subject, bytes) = short_field(bytes)?;
        // Most messages have neither reply nor header, so the three lengths are adjacent.
        let (reply, header, length, bytes) = match bytes.split_first_chunk::<8>()? {
            ([0, 0, 0, 0, length @ ..], bytes) => (&bytes[..0], &bytes[..0], *length, bytes),
            _ => {
                let (reply, bytes) = short_field(bytes)?;
                let (header, bytes) = short_field(bytes)?;
                let (length, bytes) = bytes.split_first_chunk()?;
                (reply, header, *length, bytes)
            }
        };
        let length = usize::try_from(u32::from_le_bytes(length)).ok()?;
        let (payload, bytes) = bytes.split_at_checked(length)?;
        // No known flag needs more than one byte.
        let [flags @ 0..=0x7f] = *bytes else { return None };
        Some(Self {
            subject,
            reply,
            header,
            payload,
            sequence: Sequence::new(u64::from_le_bytes(*sequence)),
            timestamp: i64::from_le_bytes(*timestamp),
            sourced: u64::from(flags) & SOURCED != 0,
            unknown_flags: u64::from(flags) & !SOURCED,
        })
    }

    #[cold]
    fn explain(bytes: &'a [u8], offset: usize) -> Result<Self, WireError> {
        let mut reader = Reader::at(FORMAT, bytes, offset);
        let sequence = Sequence::new(reader.u64("sequence")?);
        // The wire value is the bit pattern of a signed number.
        let timestamp = reader.u64("time")? as i64;
        let length = reader.u16("subject length")?;
        let subject = reader.borrow("subject", u64::from(length))?;
        let length = reader.u16("reply length")?;
        let reply = reader.borrow("reply", u64::from(length))?;
        let length = reader.u16("header length")?;
        let header = reader.borrow("header", u64::from(length))?;
        let length = reader.u32("payload length")?;
        let payload = reader.borrow("payload", u64::from(length))?;
        let flags = if reader.left() > 0 { reader.uvarint("flags")? } else { 0 };
        reader.end()?;
        Ok(Self {
            subject,
            reply,
            header,
            payload,
            sequence,
            timestamp,
            sourced: flags & SOURCED != 0,
            unknown_flags: flags & !SOURCED,
        })
    }

    /// Checks that every field fits its length prefix. nats-server truncates fields that do not.
    ///
    /// # Errors
    /// [`WireError`] with the field, its length and its limit.
    #[inline]
    pub fn check(&self) -> Result<(), WireError> {
        fits("subject", self.subject, u64::from(u16::MAX))?;
        fits("reply", self.reply, u64::from(u16::MAX))?;
        fits("header", self.header, u64::from(u16::MAX))?;
        fits("payload", self.payload, u64::from(u32::MAX))
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    #[inline]
    pub const fn encoded_len(&self) -> usize {
        1 + self.body_len()
    }

    const fn body_len(&self) -> usize {
        FIXED + self.variable_len() + varint::len(self.flags())
    }

    /// The total length of the four variable-length fields.
    const fn variable_len(&self) -> usize {
        self.subject.len() + self.reply.len() + self.header.len() + self.payload.len()
    }

    const fn flags(&self) -> u64 {
        let sourced = if self.sourced { SOURCED } else { 0 };
        self.unknown_flags & !SOURCED | sourced
    }

    /// Appends the message with op byte 4. Copies each field once and grows `buffer` at most once.
    ///
    /// # Errors
    /// As [`check`](Self::check). Nothing is appended on error.
    #[inline]
    pub fn encode(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        self.check()?;
        buffer.reserve(self.encoded_len());
        let mut head = [PLAIN; 1 + SUBJECT];
        head[1..].copy_from_slice(&self.body_head());
        buffer.extend_from_slice(&head);
        self.put_fields(buffer);
        Ok(())
    }

    /// Appends the message compressed (op 14) if subject, reply, header and payload exceed 8,192
    /// bytes and compression makes it smaller. Otherwise behaves like [`encode`](Self::encode).
    ///
    /// Compression temporarily allocates a copy of the message.
    ///
    /// # Errors
    /// As [`check`](Self::check). Nothing is appended on error.
    pub fn encode_allow_compress(&self, buffer: &mut impl Buffer) -> Result<(), WireError> {
        if self.variable_len() > COMPRESS_ABOVE {
            self.check()?;
            let mut body = BytesMut::with_capacity(self.body_len());
            self.put_body(&mut body);
            // A body of more than 4 GiB does not fit in a block.
            if let Ok(block) = s2::encode_block(&body)
                && block.len() < body.len()
            {
                buffer.reserve(1 + block.len());
                buffer.put_u8(Op::CompressedMessage.as_u8());
                buffer.put_slice(&block);
                return Ok(());
            }
        }
        self.encode(buffer)
    }

    /// Encodes the message, with op byte 4, into a new buffer.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn to_bytes(&self) -> Result<Bytes, WireError> {
        self.check()?;
        let mut buffer = BytesMut::with_capacity(self.encoded_len());
        self.encode(&mut buffer)?;
        Ok(buffer.freeze())
    }

    /// Converts to an owned message, with one allocation and one copy of each field.
    ///
    /// # Errors
    /// As [`check`](Self::check).
    pub fn to_message(&self) -> Result<StreamMessage, WireError> {
        self.check()?;
        let mut body = BytesMut::with_capacity(self.body_len());
        self.put_body(&mut body);
        Ok(StreamMessage { body: body.freeze(), shape: Shape::of(self) })
    }

    /// Appends the bytes after the op byte. The caller has checked the lengths.
    fn put_body(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(&self.body_head());
        self.put_fields(buffer);
    }

    /// The bytes before the subject.
    #[inline]
    fn body_head(&self) -> [u8; SUBJECT] {
        let mut head = [0; SUBJECT];
        head[..8].copy_from_slice(&self.sequence.get().to_le_bytes());
        head[8..16].copy_from_slice(&self.timestamp.to_le_bytes());
        head[16..].copy_from_slice(&(self.subject.len() as u16).to_le_bytes());
        head
    }

    /// Appends the subject and everything after it.
    #[inline(always)]
    fn put_fields(&self, buffer: &mut impl Buffer) {
        buffer.extend_from_slice(self.subject);
        let [a, b, c, d] = (self.payload.len() as u32).to_le_bytes();
        if self.reply.is_empty() && self.header.is_empty() {
            // Most messages have neither, so the three lengths are written together.
            buffer.extend_from_slice(&[0, 0, 0, 0, a, b, c, d]);
        } else {
            buffer.extend_from_slice(&(self.reply.len() as u16).to_le_bytes());
            buffer.extend_from_slice(self.reply);
            buffer.extend_from_slice(&(self.header.len() as u16).to_le_bytes());
            buffer.extend_from_slice(self.header);
            buffer.extend_from_slice(&[a, b, c, d]);
        }
        buffer.extend_from_slice(self.payload);
        varint::put(buffer, self.flags());
    }
}

/// A stream message that owns its bytes or shares them with the decoded input.
///
/// Cloning increments one reference count and does not allocate.
#[derive(Clone)]
pub struct StreamMessage {
    /// The uncompressed bytes after the op byte.
    body: Bytes,
    shape: Shape,
}

/// The flags and field lengths of a body, which locate its fields.
#[derive(Clone, Copy)]
struct Shape {
    flags: u64,
    payload: u32,
    subject: u16,
    reply: u16,
    header: u16,
}

impl Shape {
    /// The casts fit: the lengths were decoded from a body or checked before encoding one.
    #[inline]
    const fn of(view: &StreamMessageView<'_>) -> Self {
        Self {
            flags: view.flags(),
            payload: view.payload.len() as u32,
            subject: view.subject.len() as u16,
            reply: view.reply.len() as u16,
            header: view.header.len() as u16,
        }
    }
}

impl StreamMessage {
    /// Decodes a message that starts with op byte 4 or 14.
    ///
    /// Op 4 shares the input's memory and does not allocate. Op 14 allocates the decompressed size,
    /// at most `limits.decompressed` bytes.
    ///
    /// # Errors
    /// As [`StreamMessageView::decode`].
    #[inline(always)]
    pub fn decode(message: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        Self::decode_at(message, 0, limits)
    }

    /// Decodes a message whose op byte is at `offset`.
    // With two callers this would not be inlined, and copying its result through memory would take
    // a third of the time.
    #[inline(always)]
    pub(super) fn decode_at(
        message: &Bytes,
        offset: usize,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        // Both arms return parts, and the message is assembled afterwards. If the second arm
        // returned a complete message, the first would also build it in memory and copy it, which
        // would take half of the time.
        let (body, shape) = match compressed(message, offset)? {
            None => Self::read(message, offset + 1)?,
            Some(block) => Self::decompress(block, limits.decompressed)?,
        };
        Ok(Self { body, shape })
    }

    /// Takes the one limit by value: a reference to `Limits` would force the whole struct into
    /// memory.
    #[cold]
    fn decompress(block: &[u8], limit: ByteCount) -> Result<(Bytes, Shape), WireError> {
        let body = s2::decode_block(block, limit.get())?;
        Self::read(&Bytes::from(body), 0)
    }

    /// Decodes the bytes after op byte 4. Shares the input's memory and does not allocate.
    ///
    /// # Errors
    /// As [`StreamMessageView::decode_body`].
    pub fn decode_body(body: &Bytes) -> Result<Self, WireError> {
        let (body, shape) = Self::read(body, 0)?;
        Ok(Self { body, shape })
    }

    #[inline(always)]
    fn read(bytes: &Bytes, offset: usize) -> Result<(Bytes, Shape), WireError> {
        let shape = match bytes.get(offset..).and_then(StreamMessageView::try_read) {
            Some(view) => Shape::of(&view),
            None => Shape::of(&StreamMessageView::explain(bytes, offset)?),
        };
        Ok((bytes.slice(offset..), shape))
    }

    /// Borrows the fields, without updating a reference count.
    #[inline]
    pub fn view(&self) -> StreamMessageView<'_> {
        StreamMessageView {
            subject: self.subject(),
            reply: self.reply(),
            header: self.header(),
            payload: self.payload(),
            sequence: self.sequence(),
            timestamp: self.timestamp(),
            sourced: self.shape.flags & SOURCED != 0,
            unknown_flags: self.shape.flags & !SOURCED,
        }
    }

    /// As [`StreamMessageView::subject`].
    pub fn subject(&self) -> &[u8] {
        self.field(SUBJECT, self.shape.subject.into())
    }

    /// As [`StreamMessageView::reply`].
    pub fn reply(&self) -> &[u8] {
        self.field(SUBJECT + usize::from(self.shape.subject) + 2, self.shape.reply.into())
    }

    /// As [`StreamMessageView::header`].
    pub fn header(&self) -> &[u8] {
        let Shape { subject, reply, header, .. } = self.shape;
        let before = usize::from(subject) + 2 + usize::from(reply) + 2;
        self.field(SUBJECT + before, header.into())
    }

    /// As [`StreamMessageView::payload`].
    pub fn payload(&self) -> &[u8] {
        let Shape { subject, reply, header, payload, .. } = self.shape;
        let before = usize::from(subject) + 2 + usize::from(reply) + 2 + usize::from(header) + 4;
        self.field(SUBJECT + before, payload as usize)
    }

    fn field(&self, start: usize, length: usize) -> &[u8] {
        // These lengths were read from the body, so the range is in bounds.
        &self.body[start..start + length]
    }

    fn number(&self, start: usize) -> [u8; 8] {
        // In bounds, as in `field`.
        self.body[start..].first_chunk().copied().unwrap_or_default()
    }

    /// Returns a field, or part of one, as `Bytes` that share the message's memory.
    ///
    /// # Panics
    /// If `part` is not a slice of this message.
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.body.slice_ref(part)
    }

    /// As [`StreamMessageView::sequence`].
    pub fn sequence(&self) -> Sequence {
        Sequence::new(u64::from_le_bytes(self.number(0)))
    }

    /// As [`StreamMessageView::timestamp`].
    pub fn timestamp(&self) -> i64 {
        i64::from_le_bytes(self.number(8))
    }

    /// As [`StreamMessageView::is_skip`].
    pub fn is_skip(&self) -> bool {
        self.view().is_skip()
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        self.view().encoded_len()
    }

    /// Appends the message with op byte 4. Copies each field once and grows `buffer` at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        self.view().encode(buffer).expect(FITS);
    }

    /// Appends the message as [`StreamMessageView::encode_allow_compress`] does.
    pub fn encode_allow_compress(&self, buffer: &mut impl Buffer) {
        self.view().encode_allow_compress(buffer).expect(FITS);
    }

    /// Encodes the message, with op byte 4, into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        self.view().to_bytes().expect(FITS)
    }
}

const FITS: &str = "the fields of an encoded body fit their length prefixes";

/// The offset of the subject in a body.
const SUBJECT: usize = 8 + 8 + 2;

impl fmt::Debug for StreamMessage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(formatter)
    }
}

impl PartialEq for StreamMessage {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Eq for StreamMessage {}

impl PartialEq<StreamMessageView<'_>> for StreamMessage {
    fn eq(&self, other: &StreamMessageView<'_>) -> bool {
        self.view() == *other
    }
}

/// Splits off a field with a 16-bit length prefix. Returns the field and the remaining bytes.
#[inline]
fn short_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, bytes) = bytes.split_first_chunk()?;
    bytes.split_at_checked(u16::from_le_bytes(*length).into())
}

/// Returns the S2 block of the message whose op byte is at `offset`, or `None` if it is not
/// compressed.
#[inline]
fn compressed(message: &[u8], offset: usize) -> Result<Option<&[u8]>, WireError> {
    match message.get(offset..).and_then(<[u8]>::split_first) {
        Some((&PLAIN, _)) => Ok(None),
        Some((&COMPRESSED, block)) => Ok(Some(block)),
        other => Err(no_message(other.map(|(op, _)| *op), offset)),
    }
}

#[cold]
fn no_message(op: Option<u8>, offset: usize) -> WireError {
    let fault = match op {
        Some(op) => Fault::Value { expected: "4 or 14", found: u64::from(op) },
        None => Fault::Short { expected: 1, found: 0 },
    };
    WireError { format: FORMAT, field: "op", offset, fault }
}

#[inline]
fn fits(field: &'static str, bytes: &[u8], limit: u64) -> Result<(), WireError> {
    let found = bytes.len() as u64;
    if found <= limit {
        return Ok(());
    }
    Err(WireError { format: FORMAT, field, offset: 0, fault: Fault::TooLarge { limit, found } })
}
