//! The state with which a jetwake node ends a stream catchup that it serves.
//!
//! Op 255 is followed by three little-endian `u64`s: the server's applied index, the number of
//! messages served, and the sum of their hashes ([`RangeDigest`]). Then comes the stream state, in
//! the snapshot format of nats-server 2.10 and later. A follower receives it only on request (see
//! [`SyncRequest::state`](crate::wire::SyncRequest::state)), and its store persists the same bytes.

use bytes::Bytes;

use super::range_digest::RangeDigest;
use crate::ids::Index;
use crate::limits::Limits;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};
use crate::wire::stream::state::StreamState;

const FORMAT: &str = "catchup_state";
/// The op byte: the last number that nats-server would assign to an op.
const OP: u8 = 0xff;
/// Bytes before the state: the op, the applied index and the digest.
const HEAD: usize = 1 + 3 * 8;

/// A stream's state as of an index in its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchupState {
    /// The index of the last applied record.
    pub applied: Index,
    /// The digest of the messages served in this catchup.
    pub served: RangeDigest,
    /// The stream's state at `applied`.
    pub state: StreamState,
}

impl CatchupState {
    /// Whether a catchup message starts with this format's op byte.
    pub fn is_one(message: &[u8]) -> bool {
        message.first() == Some(&OP)
    }

    /// Decodes and fully validates a message. Allocates like [`StreamState::decode`]: not at all
    /// for sets that jetwake encoded.
    ///
    /// # Errors
    /// [`WireError`] if the op is wrong, the header is truncated, [`StreamState::decode`] rejects
    /// the state, or `first > last + 1`.
    pub fn decode(message: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, message);
        reader.constant("op", OP, "255")?;
        let applied = Index::new(reader.u64("applied")?);
        let served = RangeDigest { messages: reader.u64("served")?, sum: reader.u64("sum")? };
        let offset = reader.offset();
        let state = StreamState::read(&mut reader, message, limits)?;
        if state.first > state.last.next() {
            let found = state.first.get();
            let fault = Fault::Value { expected: "a first sequence of at most last + 1", found };
            return Err(WireError { format: FORMAT, field: "state", offset, fault });
        }
        Ok(Self { applied, served, state })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        HEAD + self.state.encoded_len()
    }

    /// Appends the message. Grows `buffer` at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_u8(OP);
        for number in [self.applied.get(), self.served.messages, self.served.sum] {
            buffer.put_u64_le(number);
        }
        self.state.encode(buffer);
    }

    /// Encodes the message into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ByteCount, Sequence};

    /// Record 7, one message served; two messages of 100 bytes, 3 to 5, of which 4 is gone, and one that
    /// failed.
    const BYTES: &[u8] = b"\xff\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\
        \x2a\x01\x02\x64\x03\x05\x01\x01\x21\x04\x01";

    fn decode(bytes: &[u8]) -> Result<CatchupState, WireError> {
        CatchupState::decode(&Bytes::copy_from_slice(bytes), &Limits::default())
    }

    #[test]
    fn every_byte_has_its_place() {
        let read = decode(BYTES).expect("good");
        let state = &read.state;
        assert_eq!((read.applied, state.messages), (Index::new(7), 2));
        assert_eq!(read.served, RangeDigest { messages: 1, sum: 9 });
        assert_eq!((state.bytes, state.failed), (ByteCount::new(100), 1));
        assert_eq!((state.first, state.last), (Sequence::new(3), Sequence::new(5)));
        assert_eq!(state.deleted.sequences(), 1);
        assert_eq!((read.encoded_len(), read.to_bytes()), (BYTES.len(), BYTES.into()));
    }

    #[test]
    fn errors_say_where() {
        let place = |bytes: &[u8]| {
            let WireError { format, field, offset, .. } = decode(bytes).expect_err("bad");
            assert_eq!(format, FORMAT);
            (field, offset)
        };
        let behind_head = |state: &[u8]| place(&[&BYTES[..HEAD], state].concat());
        assert_eq!(place(b""), ("op", 0));
        assert_eq!(place(b"\x04\x07\0\0\0\0\0\0\0"), ("op", 0));
        assert_eq!(place(&BYTES[..8]), ("applied", 1));
        assert_eq!(place(&BYTES[..16]), ("served", 9));
        assert_eq!(place(&BYTES[..24]), ("sum", 17));
        assert_eq!(behind_head(b""), ("magic", 25));
        assert_eq!(behind_head(b"{\"messages\":1}"), ("magic", 25));
        assert_eq!(behind_head(b"\x2a\x01\x02\x64\x03\x80"), ("last", 30));
        assert_eq!(behind_head(b"\x2a\x01\0\0\x07\x05\0\0"), ("state", 25));
        let set = b"\x2a\x01\x02\x64\x03\x05\x01\x01\x16\x02\x01\0\0\0";
        assert_eq!(behind_head(set), ("set", 33));
    }

    #[test]
    fn every_prefix_is_refused() {
        for cut in 0..BYTES.len() {
            // Behind the numbers a state may have no blocks; the count of deletes is upstream's.
            let whole = cut == BYTES.len() - 3;
            assert_eq!(decode(&BYTES[..cut]).is_ok(), whole, "cut to {cut}");
        }
    }
}
