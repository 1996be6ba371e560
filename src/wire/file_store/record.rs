//! The records in a block of messages.

use alloc::string::{String, ToString};

use bytes::Bytes;

use super::{Checksum, Cursor};
use crate::wire::codec::s2_stream::decode_stream;

const HAS_HEADER: u64 = 1 << 31;
const ERASED: u64 = 1 << 63;
const TOMBSTONE: u64 = 1 << 62;

/// A message in a block, or the removal of one.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// The message's sequence.
    pub sequence: u64,
    /// Its timestamp, in nanoseconds since 1970.
    pub time: i64,
    /// Whether it says that the sequence has no message.
    pub is_removal: bool,
    /// The number of its block, or 0 if only the log has it.
    pub block: u64,
    /// Its subject.
    pub subject: &'a [u8],
    /// Its header block, or empty.
    pub header: &'a [u8],
    /// Its body.
    pub payload: &'a [u8],
}

impl Record<'_> {
    /// The bytes that the message counts for in its stream's state.
    pub const fn size(&self) -> u64 {
        let fixed = if self.header.is_empty() { 30 } else { 34 };
        (fixed + self.subject.len() + self.header.len() + self.payload.len()) as u64
    }
}

/// The records of a block, which may be compressed. They must not exceed `max` bytes.
pub fn decode_block(file: Bytes, max: u64) -> Result<Bytes, String> {
    let Some(mut rest) = file.strip_prefix(b"cmp\x01").map(Cursor) else { return Ok(file) };
    let parts = rest.varint().and_then(|_| rest.0.split_last_chunk::<8>());
    let (stream, checksum) = parts.ok_or("the compressed block is truncated")?;
    let plain = decode_stream(&file.slice_ref(stream), max);
    let mut plain = plain.map_err(|why| why.to_string())?;
    plain.extend(checksum);
    Ok(plain.into())
}

/// Reads the next record, unless it is incomplete or corrupt.
pub fn decode_record<'a>(rest: &mut Cursor<'a>, checksum: &Checksum) -> Option<Record<'a>> {
    let length = rest.fixed::<4>()?;
    let (body, sum) = rest.take((length & !HAS_HEADER).checked_sub(4)?)?.split_last_chunk()?;
    let mut fields = Cursor(body);
    let (marked, time) = (fields.fixed::<8>()?, fields.fixed::<8>()?.cast_signed());
    let subject = fields.fixed::<2>().and_then(|length| fields.take(length))?;
    let header = if length & HAS_HEADER == 0 { 0 } else { fields.fixed::<4>()? };
    let is_intact =
        checksum.confirms(&[body.get(..16)?, subject, fields.0], u64::from_le_bytes(*sum));
    let (header, payload) = (fields.take(header)?, fields.0);
    let sequence = marked & !(ERASED | TOMBSTONE);
    let is_removal = marked != sequence;
    is_intact.then_some(Record { sequence, time, is_removal, block: 0, subject, header, payload })
}

/// Whether the end of a block is the start of one record, and not records after a corrupt length.
pub fn is_torn(tail: &[u8], checksum: &Checksum) -> bool {
    let length = |bytes| Cursor(bytes).fixed::<4>().map(|it| (it & !HAS_HEADER) as usize);
    let ends = (1..tail.len())
        .filter_map(|start| tail.get(start..))
        .filter(|it| length(it) == Some(it.len()));
    tail.iter().all(|byte| *byte == 0)
        || length(tail).is_none_or(|length| length > tail.len())
            && ends.take(16).all(|last| decode_record(&mut Cursor(last), checksum).is_none())
}
