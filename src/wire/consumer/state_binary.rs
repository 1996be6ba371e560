//! The binary form of a consumer's state, used in its group's snapshots and in its store.
//!
//! Upstream: `encodeConsumerState` in `server/store.go`, `decodeConsumerState` in
//! `server/filestore.go`. Magic 22 and the version are followed by varints: ack floor, delivered,
//! pending messages, redelivered messages. Times are in seconds, and sequences are relative to the
//! ack floor.

use bytes::Bytes;

use super::state::{ConsumerState, Pending, SequencePair};
use crate::ids::Sequence;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "consumer_state";
const MAGIC: u8 = 22;
const VERSION: u8 = 2;
const OLD_VERSION: u8 = 1;
const SECOND: i64 = 1_000_000_000;

impl ConsumerState {
    /// Decodes a state of version 1 or 2. Also returns the base of its timestamps in Unix seconds,
    /// or zero if nothing is pending. With that base, [`encode`](Self::encode) reproduces the bytes
    /// of a version 2 state, except for the order of messages: nats-server writes them in hash map
    /// order, jetwake in ascending order.
    ///
    /// Allocates at most 64 bytes per pending or redelivered message, each of which takes at least
    /// two bytes on the wire. Version 1 has no consumer sequences for pending messages, so they
    /// decode as zero. Redeliveries at the ack floor or with a count of zero are kept; nats-server
    /// writes them but skips them when reading.
    ///
    /// # Errors
    /// [`WireError`] if the magic or version is wrong, the input is truncated, a count is too large
    /// for the remaining bytes, a message is listed twice, a time overflows, a pending sequence is
    /// zero, the stream sequence of `ack_floor` or `delivered` is 2^63 or more (which nats-server
    /// rejects too), or there are trailing bytes.
    pub fn decode(bytes: &Bytes) -> Result<(Self, i64), WireError> {
        let mut reader = Reader::new(FORMAT, bytes);
        reader.constant("magic", MAGIC, "22")?;
        let old = reader.peek() == Some(OLD_VERSION);
        if old {
            reader.skip("version", 1)?;
        } else {
            reader.constant("version", VERSION, "1 or 2")?;
        }
        let ack_floor = read_pair(&mut reader, "ack floor")?;
        let mut delivered = read_pair(&mut reader, "delivered")?;
        if old {
            // Version 1 stores the next delivery, relative to the ack floor.
            delivered.consumer = above(ack_floor.consumer.previous(), delivered.consumer.get());
            delivered.stream = above(ack_floor.stream.previous(), delivered.stream.get());
        }
        if (ack_floor.stream.get() | delivered.stream.get()) >> 63 != 0 {
            let expected = "stream sequences below 2^63";
            return Err(reader.error("delivered", Fault::Text(expected)));
        }
        let mut state = Self { ack_floor, delivered, ..Self::default() };
        let base_seconds = state.read_pending(&mut reader, old)?;
        state.read_redelivered(&mut reader)?;
        reader.end()?;
        Ok((state, base_seconds))
    }

    fn read_pending(&mut self, reader: &mut Reader<'_>, old: bool) -> Result<i64, WireError> {
        let count = read_count(reader, "pending", if old { 2 } else { 3 })?;
        if count == 0 {
            return Ok(0);
        }
        let base_seconds = varint::unzigzag(reader.uvarint("base time")?);
        for _ in 0..count {
            let stream = above(self.ack_floor.stream, reader.uvarint("pending stream")?);
            if stream == Sequence::ZERO {
                let fault = Fault::Value { expected: "a sequence above 0", found: 0 };
                return Err(reader.error("pending stream", fault));
            }
            let sequence = if old {
                Sequence::ZERO
            } else {
                above(self.ack_floor.consumer, reader.uvarint("pending consumer")?)
            };
            let delta = varint::unzigzag(reader.uvarint("pending time")?);
            let seconds = if old {
                base_seconds.wrapping_add(delta)
            } else {
                base_seconds.wrapping_sub(delta)
            };
            let timestamp = seconds.checked_mul(SECOND).ok_or_else(|| {
                reader.error("pending time", Fault::Text("a time that fits in 64-bit nanoseconds"))
            })?;
            if self.pending.insert(stream, Pending { sequence, timestamp }).is_some() {
                return Err(reader.error("pending stream", Fault::Text("each message once")));
            }
        }
        Ok(base_seconds)
    }

    fn read_redelivered(&mut self, reader: &mut Reader<'_>) -> Result<(), WireError> {
        for _ in 0..read_count(reader, "redelivered", 2)? {
            let stream = above(self.ack_floor.stream, reader.uvarint("redelivered stream")?);
            let count = reader.uvarint("redelivered count")?;
            if self.redelivered.insert(stream, count).is_some() {
                return Err(reader.error("redelivered stream", Fault::Text("each message once")));
            }
        }
        Ok(())
    }

    /// The number of bytes that [`encode`](Self::encode) appends with this base. Makes one pass
    /// over the messages.
    pub fn encoded_len(&self, base_seconds: i64) -> usize {
        let mut length = 2;
        self.numbers(base_seconds, |number| length += varint::len(number));
        length
    }

    /// Appends the state in version 2, with messages in ascending order. Delivery times are
    /// truncated to seconds and written relative to `base_seconds`, a Unix time; nats-server uses
    /// the current time. Makes two passes over the messages and grows `buffer` at most once.
    pub fn encode(&self, base_seconds: i64, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len(base_seconds));
        buffer.put_u8(MAGIC);
        buffer.put_u8(VERSION);
        self.numbers(base_seconds, |number| varint::put(buffer, number));
    }

    /// Like [`encode`](Self::encode), but into a new buffer.
    pub fn to_bytes(&self, base_seconds: i64) -> Bytes {
        encoded(self.encoded_len(base_seconds), |buffer| self.encode(base_seconds, buffer))
    }

    /// Calls `take` with every number after the version, in wire order.
    fn numbers(&self, base_seconds: i64, mut take: impl FnMut(u64)) {
        let floor = &self.ack_floor;
        let from = |floor: Sequence, sequence: Sequence| sequence.get().wrapping_sub(floor.get());
        take(floor.consumer.get());
        take(floor.stream.get());
        take(self.delivered.consumer.get());
        take(self.delivered.stream.get());
        take(self.pending.len() as u64);
        if !self.pending.is_empty() {
            take(varint::zigzag(base_seconds));
        }
        for (stream, pending) in &self.pending {
            take(from(floor.stream, *stream));
            take(from(floor.consumer, pending.sequence));
            // If this wraps because the base is far away, the decoder wraps it back.
            take(varint::zigzag(base_seconds.wrapping_sub(pending.timestamp / SECOND)));
        }
        take(self.redelivered.len() as u64);
        for (stream, count) in &self.redelivered {
            take(from(floor.stream, *stream));
            take(*count);
        }
    }
}

fn read_pair(reader: &mut Reader<'_>, field: &'static str) -> Result<SequencePair, WireError> {
    let consumer = Sequence::new(reader.uvarint(field)?);
    let stream = Sequence::new(reader.uvarint(field)?);
    Ok(SequencePair { consumer, stream })
}

/// Reads a count of items that each take at least `bytes_each` of the remaining bytes.
fn read_count(
    reader: &mut Reader<'_>,
    field: &'static str,
    bytes_each: u64,
) -> Result<u64, WireError> {
    let count = reader.uvarint(field)?;
    let limit = reader.left() as u64 / bytes_each;
    if count > limit {
        return Err(reader.error(field, Fault::TooLarge { limit, found: count }));
    }
    Ok(count)
}

/// Returns `floor + distance`, wrapping. nats-server encodes a sequence below the floor as a
/// wrapped distance and decodes it the same way.
const fn above(floor: Sequence, distance: u64) -> Sequence {
    Sequence::new(floor.get().wrapping_add(distance))
}
