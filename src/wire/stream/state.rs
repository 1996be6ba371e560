//! A stream's state in a snapshot: counts, first and last sequence, and interior deletes.
//!
//! Upstream: `EncodedStreamState` and `DecodeStreamState` in `server/store.go`. Magic 42 and
//! version 1 are followed by varints: messages, bytes, first, last, failed, deleted. If `deleted`
//! is not zero, delete blocks follow until the end. Version 2 has the source states before
//! `deleted`. Servers before 2.10 send a separate JSON format.

use bytes::{BufMut, Bytes, BytesMut};

use super::sequence_set::{self, SequenceSet};
use super::source_states::SourceStates;
use crate::ids::{ByteCount, Sequence};
use crate::limits::Limits;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::codec::varint;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "stream_state";
const MAGIC: u8 = 42;
const VERSION: u8 = 1;
/// The version that includes source states.
const WITH_SOURCES: u8 = 2;
/// The first byte of a run of deletes.
const RUN: u8 = 33;

/// A stream's state as stored in its group's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamState {
    /// The number of messages in the stream.
    pub messages: u64,
    /// Their size, as counted by the store of the server that made the snapshot.
    pub bytes: ByteCount,
    /// The first sequence; one after the last if the stream is empty.
    pub first: Sequence,
    /// The last sequence ever assigned.
    pub last: Sequence,
    /// The number of messages in the log that were not assigned a sequence.
    pub failed: u64,
    /// The stream's position in each of its sources, if the snapshot includes them. jetwake's own
    /// snapshots never do.
    pub sources: SourceStates,
    /// The number of deleted sequences between `first` and `last`, as nats-server counts them: it
    /// reports one for an empty memory stream, and zero if the blocks are omitted.
    pub deleted_count: u64,
    /// The deleted sequences.
    pub deleted: DeleteBlocks,
}

impl StreamState {
    /// The state of a store that has these messages, each with its size, and has assigned the
    /// sequences up to `last`. All others count as deleted.
    ///
    /// # Errors
    /// [`WireError`] unless the sequences ascend from 1 on, and end by `last`.
    pub fn of_messages(
        messages: impl IntoIterator<Item = (Sequence, ByteCount)>,
        last: Sequence,
    ) -> Result<Self, WireError> {
        let mut state = Self { first: last.next(), last, ..Self::default() };
        let (mut holes, mut previous) = (Holes::default(), Sequence::ZERO);
        for (sequence, size) in messages {
            if sequence <= previous || sequence > last {
                let expected = "ascending sequences from 1 to the last";
                let fault = Fault::Value { expected, found: sequence.get() };
                return Err(WireError { format: FORMAT, field: "messages", offset: 0, fault });
            }
            match state.messages {
                0 => state.first = sequence,
                _ => holes.add(previous.next(), sequence.since(previous) - 1)?,
            }
            state.messages += 1;
            state.bytes = ByteCount::new(state.bytes.get().saturating_add(size.get()));
            previous = sequence;
        }
        if state.messages > 0 {
            holes.add(previous.next(), last.since(previous))?;
        }
        state.deleted = holes.finish()?;
        state.deleted_count = state.deleted.sequences();
        Ok(state)
    }

    /// Whether `bytes` is in this format rather than the legacy JSON.
    pub fn is_encoded(bytes: &[u8]) -> bool {
        matches!(bytes, [MAGIC, VERSION | WITH_SOURCES, ..])
    }

    /// Decodes and fully validates a state. Does not allocate if the sets are encoded as by servers
    /// since 2.10; otherwise temporarily allocates the size of the largest set.
    ///
    /// # Errors
    /// [`WireError`] if the magic or version is wrong; the input is truncated; a block is unknown,
    /// empty, inconsistent or overflows the sequence range; a set is longer than
    /// `limits.peer_message`; or there are trailing bytes (including after a `deleted` count of
    /// zero).
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        Self::read(&mut Reader::new(FORMAT, bytes), bytes, limits)
    }

    /// Reads a state that extends to the end of `bytes`, which must be the input of `reader`.
    pub(in crate::wire) fn read(
        reader: &mut Reader<'_>,
        bytes: &Bytes,
        limits: &Limits,
    ) -> Result<Self, WireError> {
        reader.constant("magic", MAGIC, "42")?;
        let with_sources = reader.peek() == Some(WITH_SOURCES);
        reader.constant("version", if with_sources { WITH_SOURCES } else { VERSION }, "1 or 2")?;
        let mut state = Self {
            messages: reader.uvarint("messages")?,
            bytes: ByteCount::new(reader.uvarint("bytes")?),
            first: Sequence::new(reader.uvarint("first")?),
            last: Sequence::new(reader.uvarint("last")?),
            failed: reader.uvarint("failed")?,
            sources: match with_sources {
                true => SourceStates::read(reader, bytes)?,
                false => SourceStates::default(),
            },
            deleted_count: reader.uvarint("deleted")?,
            deleted: DeleteBlocks::default(),
        };
        if state.deleted_count > 0 {
            state.deleted = DeleteBlocks::read(reader, bytes, limits)?;
        }
        reader.end()?;
        Ok(state)
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let numbers = self.numbers().map(varint::len).iter().sum::<usize>();
        let sources = if self.sources.is_empty() { 0 } else { self.sources.encoded_len() };
        2 + numbers + sources + varint::len(self.deleted_count) + self.blocks().len()
    }

    /// Appends the state. The blocks are copied in one piece, or omitted if `deleted_count` is
    /// zero.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_u8(MAGIC);
        buffer.put_u8(if self.sources.is_empty() { VERSION } else { WITH_SOURCES });
        for number in self.numbers() {
            varint::put(buffer, number);
        }
        if !self.sources.is_empty() {
            self.sources.encode(buffer);
        }
        varint::put(buffer, self.deleted_count);
        buffer.put_slice(self.blocks());
    }

    /// Encodes the state into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }

    /// The numbers that precede the source states.
    fn numbers(&self) -> [u64; 5] {
        let Self { messages, bytes, first, last, failed, .. } = self;
        [*messages, bytes.get(), first.get(), last.get(), *failed]
    }

    /// The block bytes to encode.
    fn blocks(&self) -> &[u8] {
        if self.deleted_count > 0 { &self.deleted.region } else { &[] }
    }
}

/// A block of deleted sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeleteBlock {
    /// Consecutive sequences.
    Run {
        /// The first sequence.
        first: Sequence,
        /// The number of sequences, at least one.
        count: u64,
    },
    /// Arbitrary sequences.
    Set(SequenceSet),
}

impl DeleteBlock {
    /// The number of sequences.
    pub const fn len(&self) -> u64 {
        match self {
            Self::Run { count, .. } => *count,
            Self::Set(set) => set.len(),
        }
    }

    /// Whether the block is empty. nats-server sends an empty set for an empty memory stream.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Encoded delete blocks, validated once and decoded on demand.
///
/// Cloning does not allocate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteBlocks {
    /// Every block has been validated.
    region: Bytes,
    sequences: u64,
}

impl DeleteBlocks {
    /// Validates blocks until the end of the input.
    fn read(reader: &mut Reader<'_>, bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let start = reader.offset();
        let mut sequences = 0_u64;
        while let Some(magic) = reader.peek() {
            let count = match magic {
                RUN => {
                    reader.skip("run", 1)?;
                    read_run(reader)?.1
                }
                sequence_set::MAGIC => {
                    let (length, size) = sequence_set::verify_prefix(reader.as_slice(), limits)
                        .map_err(|error| reader.inside(error))?;
                    reader.skip("set", length as u64)?;
                    u64::from(size)
                }
                other => {
                    let fault = Fault::Value { expected: "22 or 33", found: u64::from(other) };
                    return Err(reader.error("block", fault));
                }
            };
            sequences = sequences.saturating_add(count);
        }
        Ok(Self { region: bytes.slice(start..reader.offset()), sequences })
    }

    /// Whether there are no blocks.
    pub fn is_empty(&self) -> bool {
        self.region.is_empty()
    }

    /// The sum of the blocks' lengths. A sequence that is in two blocks counts twice.
    pub const fn sequences(&self) -> u64 {
        self.sequences
    }

    /// The encoded blocks.
    pub const fn as_bytes(&self) -> &Bytes {
        &self.region
    }

    /// Iterates over the blocks. A set is decoded when it is reached, which allocates 280 bytes per
    /// 266 encoded bytes.
    pub fn iter(&self) -> DeleteBlocksIter {
        DeleteBlocksIter { region: self.region.clone() }
    }
}

impl IntoIterator for &DeleteBlocks {
    type Item = DeleteBlock;
    type IntoIter = DeleteBlocksIter;
    fn into_iter(self) -> DeleteBlocksIter {
        self.iter()
    }
}

/// Reads and validates the first sequence and count of a run.
fn read_run(reader: &mut Reader<'_>) -> Result<(Sequence, u64), WireError> {
    let first = reader.uvarint("run's first")?;
    let count = reader.uvarint("run's count")?;
    let more = count.checked_sub(1).ok_or_else(|| {
        reader.error("run's count", Fault::Value { expected: "at least 1", found: 0 })
    })?;
    if first.checked_add(more).is_none() {
        return Err(reader.error("run's count", Fault::Text("sequences of at most 64 bits")));
    }
    Ok((Sequence::new(first), count))
}

/// An iterator over [`DeleteBlocks`].
#[derive(Clone, Debug)]
pub struct DeleteBlocksIter {
    region: Bytes,
}

impl Iterator for DeleteBlocksIter {
    type Item = DeleteBlock;

    fn next(&mut self) -> Option<DeleteBlock> {
        // The blocks were validated when they were decoded or built.
        let mut reader = Reader::new(FORMAT, &self.region);
        let block = match reader.peek()? {
            RUN => {
                reader.skip("run", 1).ok()?;
                let (first, count) = read_run(&mut reader).ok()?;
                DeleteBlock::Run { first, count }
            }
            _ => {
                let unlimited =
                    Limits { peer_message: ByteCount::new(u64::MAX), ..Limits::default() };
                let (set, length) =
                    sequence_set::decode_prefix(reader.as_slice(), &unlimited).ok()?;
                reader.skip("set", length as u64).ok()?;
                DeleteBlock::Set(set)
            }
        };
        self.region = reader.rest();
        Some(block)
    }
}

/// Builds the delete blocks of a state.
#[derive(Debug, Default)]
pub struct DeleteBlocksBuilder {
    region: BytesMut,
    sequences: u64,
}

impl DeleteBlocksBuilder {
    /// Creates an empty builder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a run.
    ///
    /// # Errors
    /// [`WireError`] if the run is empty or overflows the sequence range. Nothing is appended on
    /// error.
    pub fn push_run(&mut self, first: Sequence, count: u64) -> Result<(), WireError> {
        let fits = count.checked_sub(1).and_then(|more| first.get().checked_add(more));
        if fits.is_none() {
            let fault =
                Fault::Value { expected: "a non-empty run that does not overflow", found: count };
            return Err(WireError { format: FORMAT, field: "run's count", offset: 0, fault });
        }
        self.region.reserve(1 + varint::len(first.get()) + varint::len(count));
        self.region.put_u8(RUN);
        varint::put(&mut self.region, first.get());
        varint::put(&mut self.region, count);
        self.sequences = self.sequences.saturating_add(count);
        Ok(())
    }

    /// Appends a set.
    ///
    /// # Errors
    /// As [`SequenceSet::encode`].
    pub fn push_set(&mut self, set: &SequenceSet) -> Result<(), WireError> {
        set.encode(&mut self.region)?;
        self.sequences = self.sequences.saturating_add(set.len());
        Ok(())
    }

    /// Returns the blocks without copying them.
    pub fn finish(self) -> DeleteBlocks {
        DeleteBlocks { region: self.region.freeze(), sequences: self.sequences }
    }
}

/// Collects ascending runs of deleted sequences. Short ones share a set.
#[derive(Debug, Default)]
struct Holes {
    blocks: DeleteBlocksBuilder,
    short: SequenceSet,
}

impl Holes {
    /// The length from which a run is a block of its own.
    const LONG: u64 = 1024;

    fn add(&mut self, first: Sequence, count: u64) -> Result<(), WireError> {
        if count < Self::LONG {
            self.short.insert_run(first, count);
            return Ok(());
        }
        self.close_set()?;
        self.blocks.push_run(first, count)
    }

    fn close_set(&mut self) -> Result<(), WireError> {
        let set = core::mem::take(&mut self.short);
        if set.is_empty() { Ok(()) } else { self.blocks.push_set(&set) }
    }

    fn finish(mut self) -> Result<DeleteBlocks, WireError> {
        self.close_set()?;
        Ok(self.blocks.finish())
    }
}
