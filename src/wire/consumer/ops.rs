//! The log entries of a consumer's group: deliveries, acknowledgements, skips, pending pull
//! requests and resets.
//!
//! Upstream: `updateDelivered`, `updateAcks`, `updateSkipped`, `addClusterPendingRequest`,
//! `removeClusterPendingRequest` and `resetStartingSeq` in `server/consumer.go`. Ops 7 and 8 carry
//! varints, 10 and 18 an eight-byte little-endian sequence, 12 and 13 a subject.

use bytes::Bytes;

use crate::ids::Sequence;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::{Fault, WireError};
use crate::wire::op::Op;

/// The ops that nats-server lacks, numbered down from 255 to stay clear of its own.
const DEFER: u8 = 248;
const DEAD_LETTER: u8 = 247;
const PARK_LETTER: u8 = 246;
const DROP_LETTER: u8 = 245;
const RESERVE: u8 = 244;
const UNRESERVE: u8 = 243;
const KEEP_KEY: u8 = 242;
const PASSED: u8 = 241;

/// One replicated change to a consumer's state. Cloning does not allocate.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerOp {
    /// A message was delivered (op 7).
    Delivered {
        /// The consumer sequence.
        consumer: Sequence,
        /// The stream sequence.
        stream: Sequence,
        /// The number of times the message has been delivered so far.
        count: u64,
        /// The delivery time in nanoseconds since the Unix epoch.
        timestamp: i64,
    },
    /// A message was acknowledged (op 8).
    Acks {
        /// The consumer sequence.
        consumer: Sequence,
        /// The stream sequence.
        stream: Sequence,
    },
    /// The consumer skipped messages that it does not want (op 10).
    Skip {
        /// The next stream sequence to examine.
        stream: Sequence,
    },
    /// A pull request is waiting for messages (op 12). Followers record it so that the client can
    /// be notified after a leader change.
    AddPendingRequest {
        /// The client's inbox. Shares the entry's memory.
        reply: Bytes,
    },
    /// A pull request is no longer waiting (op 13).
    RemovePendingRequest {
        /// The client's inbox. Shares the entry's memory.
        reply: Bytes,
    },
    /// The consumer is reset to a stream sequence (op 18).
    ResetSequence {
        /// The next stream sequence to deliver.
        stream: Sequence,
        /// The reply subject, or empty if there is none. Shares the entry's memory.
        reply: Bytes,
    },
    /// An op from a newer server, preserved so that it can be forwarded. A replica that has to
    /// apply it must stop, because the effect is unknown.
    Unknown {
        /// The op.
        op: Op,
        /// The entry's complete data, including the op byte. Shares the entry's memory.
        bytes: Bytes,
    },
    /// The consumer passed a message, which waits for earlier ones of its key (op 248).
    Defer {
        /// The stream sequence.
        stream: Sequence,
    },
    /// A message gets no further delivery, and must be stored as a dead letter (op 247).
    DeadLetter {
        /// The stream sequence.
        stream: Sequence,
        /// The time in nanoseconds since the Unix epoch.
        timestamp: u64,
        /// The text of a terminate; `None` if the message has exhausted its deliveries.
        terminated: Option<Bytes>,
    },
    /// The target has skipped a dead letter's number. The next op 247 gives it a new one (op 246).
    ParkLetter {
        /// The stream sequence.
        stream: Sequence,
    },
    /// The consumer gives up a dead letter, and counts that (op 245).
    DropLetter {
        /// The stream sequence.
        stream: Sequence,
    },
    /// The leader may send a message before the op 7 of its first delivery is committed (op 244).
    Reserve {
        /// The stream sequence that the message gets if it is committed.
        stream: Sequence,
        /// The message's time, which tells it from another that may get that sequence instead.
        timestamp: i64,
    },
    /// The leader has made no use of an op 244 (op 243).
    Unreserve {
        /// The stream sequence.
        stream: Sequence,
        /// The message's time.
        timestamp: i64,
    },
    /// The stream has removed a pending message, which still holds its key (op 242).
    KeepKey {
        /// The stream sequence.
        stream: Sequence,
        /// The hash of the key.
        key: u64,
    },
    /// The consumer has passed this message. It notices by these steps if its stream goes back (op 241).
    Passed {
        /// The stream sequence. One at or below an earlier step's takes back the later steps.
        stream: Sequence,
        /// The message's time in nanoseconds since the Unix epoch; zero if the stream has removed it.
        timestamp: i64,
    },
    /// The stream has removed a pending message (op 8 with a last byte of 1, since nats-server 2.15.4).
    /// That acknowledges only this message, whatever the ack policy.
    Removed {
        /// The consumer sequence.
        consumer: Sequence,
        /// The stream sequence.
        stream: Sequence,
    },
}

impl ConsumerOp {
    /// Decodes an entry's data, including its op byte, in constant time and without allocating.
    ///
    /// # Errors
    /// [`WireError`] if the op belongs to another kind of group, the data is truncated (nats-server
    /// reads a missing number as zero, or panics), or there are trailing bytes.
    pub fn decode(data: &Bytes) -> Result<Self, WireError> {
        Self::read(data, |part| data.slice_ref(part))
    }

    /// Like [`decode`](Self::decode), but copies a reply subject or an unknown op instead of
    /// sharing it. Those are rare, and sharing the input costs more than decoding any other op.
    ///
    /// # Errors
    /// As [`decode`](Self::decode).
    pub fn decode_copied(data: &[u8]) -> Result<Self, WireError> {
        Self::read(data, Bytes::copy_from_slice)
    }

    fn read(data: &[u8], keep: impl Fn(&[u8]) -> Bytes) -> Result<Self, WireError> {
        let mut reader = Reader::new("consumer_op", data);
        let op = Op::from_u8(reader.u8("op")?);
        let stream = |it: &mut Reader<'_, [u8]>| it.uvarint("stream sequence").map(Sequence::new);
        let time = |it: &mut Reader<'_, [u8]>| it.uvarint("time").map(varint::unzigzag);
        let step = match op {
            Op::Delivered => Self::Delivered {
                consumer: Sequence::new(reader.uvarint("consumer sequence")?),
                stream: stream(&mut reader)?,
                count: reader.uvarint("count")?,
                timestamp: time(&mut reader)?,
            },
            Op::Acks => {
                let consumer = Sequence::new(reader.uvarint("consumer sequence")?);
                let stream = stream(&mut reader)?;
                if reader.as_slice() == [1] {
                    return Ok(Self::Removed { consumer, stream });
                }
                Self::Acks { consumer, stream }
            }
            Op::Skip => Self::Skip { stream: Sequence::new(reader.u64("stream sequence")?) },
            Op::AddPendingRequest => {
                return Ok(Self::AddPendingRequest { reply: keep(reader.as_slice()) });
            }
            Op::RemovePendingRequest => {
                return Ok(Self::RemovePendingRequest { reply: keep(reader.as_slice()) });
            }
            Op::ResetSequence => {
                let stream = Sequence::new(reader.u64("stream sequence")?);
                let reply = reader.borrow("reply", reader.left() as u64)?;
                Self::ResetSequence { stream, reply: keep(reply) }
            }
            Op::Unknown(DEFER) => Self::Defer { stream: stream(&mut reader)? },
            Op::Unknown(PARK_LETTER) => Self::ParkLetter { stream: stream(&mut reader)? },
            Op::Unknown(DROP_LETTER) => Self::DropLetter { stream: stream(&mut reader)? },
            Op::Unknown(RESERVE) => {
                Self::Reserve { stream: stream(&mut reader)?, timestamp: time(&mut reader)? }
            }
            Op::Unknown(UNRESERVE) => {
                Self::Unreserve { stream: stream(&mut reader)?, timestamp: time(&mut reader)? }
            }
            Op::Unknown(PASSED) => {
                Self::Passed { stream: stream(&mut reader)?, timestamp: time(&mut reader)? }
            }
            Op::Unknown(KEEP_KEY) => {
                Self::KeepKey { stream: stream(&mut reader)?, key: reader.uvarint("key")? }
            }
            Op::Unknown(DEAD_LETTER) => {
                let stream = stream(&mut reader)?;
                let timestamp = reader.uvarint("time")?;
                let terminated = match reader.left() {
                    0 => None,
                    _ => {
                        reader.constant("terminated", 1, "1")?;
                        Some(keep(reader.borrow("reason", reader.left() as u64)?))
                    }
                };
                Self::DeadLetter { stream, timestamp, terminated }
            }
            Op::Unknown(_) => return Ok(Self::Unknown { op, bytes: keep(data) }),
            other => {
                let found = u64::from(other.as_u8());
                let fault = Fault::Value { expected: "7, 8, 10, 12, 13 or 18", found };
                return Err(WireError { format: "consumer_op", field: "op", offset: 0, fault });
            }
        };
        reader.end()?;
        Ok(step)
    }

    /// The op that encodes this change.
    pub const fn op(&self) -> Op {
        match self {
            Self::Delivered { .. } => Op::Delivered,
            Self::Acks { .. } | Self::Removed { .. } => Op::Acks,
            Self::Skip { .. } => Op::Skip,
            Self::AddPendingRequest { .. } => Op::AddPendingRequest,
            Self::RemovePendingRequest { .. } => Op::RemovePendingRequest,
            Self::ResetSequence { .. } => Op::ResetSequence,
            Self::Unknown { op, .. } => *op,
            Self::Defer { .. } => Op::Unknown(DEFER),
            Self::DeadLetter { .. } => Op::Unknown(DEAD_LETTER),
            Self::ParkLetter { .. } => Op::Unknown(PARK_LETTER),
            Self::DropLetter { .. } => Op::Unknown(DROP_LETTER),
            Self::Reserve { .. } => Op::Unknown(RESERVE),
            Self::Unreserve { .. } => Op::Unknown(UNRESERVE),
            Self::KeepKey { .. } => Op::Unknown(KEEP_KEY),
            Self::Passed { .. } => Op::Unknown(PASSED),
        }
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let body = match self {
            Self::Delivered { consumer, stream, count, timestamp } => {
                varint::len(consumer.get())
                    + varint::len(stream.get())
                    + varint::len(*count)
                    + varint::len(varint::zigzag(*timestamp))
            }
            Self::Acks { consumer, stream } => {
                varint::len(consumer.get()) + varint::len(stream.get())
            }
            Self::Removed { consumer, stream } => {
                varint::len(consumer.get()) + varint::len(stream.get()) + 1
            }
            Self::Skip { .. } => 8,
            Self::AddPendingRequest { reply } | Self::RemovePendingRequest { reply } => reply.len(),
            Self::ResetSequence { reply, .. } => 8 + reply.len(),
            Self::Unknown { bytes, .. } => return bytes.len(),
            Self::Defer { stream } | Self::ParkLetter { stream } | Self::DropLetter { stream } => {
                varint::len(stream.get())
            }
            Self::Reserve { stream, timestamp }
            | Self::Unreserve { stream, timestamp }
            | Self::Passed { stream, timestamp } => {
                varint::len(stream.get()) + varint::len(varint::zigzag(*timestamp))
            }
            Self::KeepKey { stream, key } => varint::len(stream.get()) + varint::len(*key),
            Self::DeadLetter { stream, timestamp, terminated } => {
                let reason = terminated.as_ref().map_or(0, |reason| 1 + reason.len());
                varint::len(stream.get()) + varint::len(*timestamp) + reason
            }
        };
        1 + body
    }

    /// Appends the entry's data, including its op byte. Allocates only to grow `buffer`, at most
    /// once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        if let Self::Unknown { bytes, .. } = self {
            return buffer.put_slice(bytes);
        }
        buffer.put_u8(self.op().as_u8());
        match self {
            Self::Delivered { consumer, stream, count, timestamp } => {
                varint::put(buffer, consumer.get());
                varint::put(buffer, stream.get());
                varint::put(buffer, *count);
                varint::put(buffer, varint::zigzag(*timestamp));
            }
            Self::Acks { consumer, stream } => {
                varint::put(buffer, consumer.get());
                varint::put(buffer, stream.get());
            }
            Self::Removed { consumer, stream } => {
                varint::put(buffer, consumer.get());
                varint::put(buffer, stream.get());
                buffer.put_u8(1);
            }
            Self::Skip { stream } => buffer.put_u64_le(stream.get()),
            Self::AddPendingRequest { reply } | Self::RemovePendingRequest { reply } => {
                buffer.put_slice(reply);
            }
            Self::ResetSequence { stream, reply } => {
                buffer.put_u64_le(stream.get());
                buffer.put_slice(reply);
            }
            Self::Defer { stream } | Self::ParkLetter { stream } | Self::DropLetter { stream } => {
                varint::put(buffer, stream.get())
            }
            Self::KeepKey { stream, key } => {
                varint::put(buffer, stream.get());
                varint::put(buffer, *key);
            }
            Self::Reserve { stream, timestamp }
            | Self::Unreserve { stream, timestamp }
            | Self::Passed { stream, timestamp } => {
                varint::put(buffer, stream.get());
                varint::put(buffer, varint::zigzag(*timestamp));
            }
            Self::DeadLetter { stream, timestamp, terminated } => {
                varint::put(buffer, stream.get());
                varint::put(buffer, *timestamp);
                if let Some(reason) = terminated {
                    buffer.put_u8(1);
                    buffer.put_slice(reason);
                }
            }
            // Already appended above.
            Self::Unknown { .. } => {}
        }
    }

    /// Encodes the entry's data into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}
