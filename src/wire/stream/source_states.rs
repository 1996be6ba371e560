//! A stream's position in each of its sources. Since nats-server 2.15 this is an optional part of
//! the stream state.
//!
//! Upstream: `Sources` of `StreamReplicatedState` in `server/store.go`, written if
//! `js_snapshot_sources` is enabled. The count is followed by each source's name, last sequence and
//! identity. Strings are length-prefixed, and all numbers are varints.

use bytes::{Bytes, BytesMut};

use crate::ids::Sequence;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::WireError;

/// A stream's position in one source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceState<'a> {
    /// The key by which nats-server distinguishes sources: the stream's name and what is requested
    /// from it.
    pub name: &'a [u8],
    /// The last source sequence seen.
    pub sequence: Sequence,
    /// Distinguishes source streams of the same name. Empty if the source's server does not report
    /// it.
    pub identity: &'a [u8],
}

/// Encoded source states, validated once and decoded on demand. Cloning does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceStates {
    /// Every state has been validated.
    region: Bytes,
    count: u64,
}

impl SourceStates {
    /// Reads the count and validates that many states, in one pass and without allocating.
    pub(super) fn read(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, WireError> {
        let count = reader.uvarint("sources")?;
        let start = reader.offset();
        // Each state takes at least three bytes, so a false count runs out of input quickly.
        for _ in 0..count {
            state(reader)?;
        }
        Ok(Self { region: bytes.slice(start..reader.offset()), count })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub(super) fn encoded_len(&self) -> usize {
        varint::len(self.count) + self.region.len()
    }

    /// Appends the count and the encoded states.
    pub(super) fn encode(&self, buffer: &mut impl Buffer) {
        varint::put(buffer, self.count);
        buffer.put_slice(&self.region);
    }

    /// Whether the list is empty.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Iterates over the states in wire order, which is not significant.
    pub fn iter(&self) -> impl Iterator<Item = SourceState<'_>> {
        let mut reader = Reader::new("stream_state", &self.region);
        // The states were validated when they were decoded, or were encoded by `from_iter`.
        (0..self.count).map_while(move |_| state(&mut reader).ok())
    }
}

/// Encodes the states into one growing buffer.
impl<'a> FromIterator<SourceState<'a>> for SourceStates {
    fn from_iter<I: IntoIterator<Item = SourceState<'a>>>(states: I) -> Self {
        let (mut region, mut count) = (BytesMut::new(), 0);
        for SourceState { name, sequence, identity } in states {
            varint::put(&mut region, name.len() as u64);
            region.extend_from_slice(name);
            varint::put(&mut region, sequence.get());
            varint::put(&mut region, identity.len() as u64);
            region.extend_from_slice(identity);
            count += 1;
        }
        Self { region: region.freeze(), count }
    }
}

/// Reads the next state.
fn state<'a>(reader: &mut Reader<'a>) -> Result<SourceState<'a>, WireError> {
    let length = reader.uvarint("source's name")?;
    let name = reader.borrow("source's name", length)?;
    let sequence = Sequence::new(reader.uvarint("source's sequence")?);
    let length = reader.uvarint("source's identity")?;
    let identity = reader.borrow("source's identity", length)?;
    Ok(SourceState { name, sequence, identity })
}
