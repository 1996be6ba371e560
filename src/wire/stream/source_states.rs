//! How far a stream is with each that it gathers from: a part of its state, as servers since 2.15 may say it.
//!
//! Upstream: `Sources` of `StreamReplicatedState` in `server/store.go`, which a server writes that is told to by
//! `js_snapshot_sources`. How many there are; then of each its name, the last sequence and an identity, texts
//! behind their lengths. All numbers are variable-length ones.

use bytes::{Bytes, BytesMut};

use crate::ids::Sequence;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::WireError;

/// How far a stream is with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceState<'a> {
    /// The other's name, with what is wanted of it, as upstream tells sources from one another.
    pub name: &'a [u8],
    /// The last of its sequences that was seen.
    pub sequence: Sequence,
    /// Which stream of that name it was; empty if its server does not say.
    pub identity: &'a [u8],
}

/// Such states, checked once and read one by one as they are asked for. A copy costs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceStates {
    /// Every state in here has been checked.
    region: Bytes,
    count: u64,
}

impl SourceStates {
    /// Reads their count and checks so many: one pass, which takes no memory.
    pub(super) fn read(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Self, WireError> {
        let count = reader.uvarint("sources")?;
        let start = reader.offset();
        // Each takes three bytes at least, so that the bytes end before a count that lies.
        for _ in 0..count {
            state(reader)?;
        }
        Ok(Self { region: bytes.slice(start..reader.offset()), count })
    }

    /// How many bytes [`encode`](Self::encode) appends.
    pub(super) fn encoded_len(&self) -> usize {
        varint::len(self.count) + self.region.len()
    }

    /// Appends their count, and them as they came.
    pub(super) fn encode(&self, buffer: &mut impl Buffer) {
        varint::put(buffer, self.count);
        buffer.put_slice(&self.region);
    }

    /// Whether there are none.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The states in the order that they came in, which means nothing.
    pub fn iter(&self) -> impl Iterator<Item = SourceState<'_>> {
        let mut reader = Reader::new("stream_state", &self.region);
        // All of them were checked when they were read, or written here.
        (0..self.count).map_while(move |_| state(&mut reader).ok())
    }
}

/// Copies the states, in one buffer that grows.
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

/// The next state.
fn state<'a>(reader: &mut Reader<'a>) -> Result<SourceState<'a>, WireError> {
    let length = reader.uvarint("source's name")?;
    let name = reader.borrow("source's name", length)?;
    let sequence = Sequence::new(reader.uvarint("source's sequence")?);
    let length = reader.uvarint("source's identity")?;
    let identity = reader.borrow("source's identity", length)?;
    Ok(SourceState { name, sequence, identity })
}
