//! The index of a stream's messages: blocks, and the sequences that are still live in each.
//!
//! A block's data is usually the log record that carried its messages. Its table, which locates
//! and summarizes each message, stays on disk. Removing messages changes only this index.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::Place;
use jetwake::ids::Sequence;
use jetwake::wire::summarize;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_64;

use crate::segment::Extent;
use crate::state::encode;

/// An inclusive range of sequences.
pub(crate) type Run = (u64, u64);

/// The maximum number of blocks in a leaf of [`Blocks`].
const LEAF: usize = if cfg!(test) { 4 } else { 64 };

/// The bytes of data that each checksum in a table covers.
pub(crate) const PIECE: usize = 4096;
/// A shorter block has no such checksums, and is always read whole.
pub(crate) const MIN_PIECEWISE: usize = 4 * PIECE;

/// A list of runs. Most blocks have one, which needs no allocation.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Vec<Run>")]
pub(crate) enum Runs {
    One(Run),
    Other(Vec<Run>),
}

impl From<Vec<Run>> for Runs {
    fn from(runs: Vec<Run>) -> Self {
        if let [run] = runs[..] { Self::One(run) } else { Self::Other(runs) }
    }
}

impl Deref for Runs {
    type Target = [Run];

    fn deref(&self) -> &[Run] {
        match self {
            Self::One(run) => std::slice::from_ref(run),
            Self::Other(runs) => runs,
        }
    }
}

impl Serialize for Runs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (**self).serialize(serializer)
    }
}

impl Runs {
    fn edit<T>(&mut self, edit: impl FnOnce(&mut Vec<Run>) -> T) -> T {
        let mut runs = match self {
            Self::One(run) => vec![*run],
            Self::Other(runs) => std::mem::take(runs),
        };
        let result = edit(&mut runs);
        *self = runs.into();
        result
    }
}

/// Messages that are stored together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) data: Extent,
    pub(crate) table: Extent,
    /// The number of messages that were live when the block was written or last
    /// [measured](Self::measure), or zero if even their sequences are lost.
    pub(crate) count: u32,
    /// Their total length.
    pub(crate) bytes: u32,
    /// The messages that are not removed, in ascending order. Never empty.
    pub(crate) live: Runs,
}

impl Block {
    /// Describes the messages at `places`, whose sequences must ascend.
    pub(crate) fn new(data: Extent, table: Extent, places: &[Place]) -> Self {
        let mut live: Vec<Run> = Vec::with_capacity(1);
        for sequence in places.iter().map(|place| place.sequence.get()) {
            match live.last_mut() {
                Some((_, last)) if *last + 1 == sequence => *last = sequence,
                _ => live.push((sequence, sequence)),
            }
        }
        let bytes = places.iter().fold(0_u32, |bytes, place| bytes.saturating_add(place.length));
        Self { data, table, count: places.len() as u32, bytes, live: live.into() }
    }

    pub(crate) const fn extents(&self) -> [Extent; 2] {
        [self.data, self.table]
    }

    pub(crate) fn first(&self) -> u64 {
        self.live.first().map_or(0, |run| run.0)
    }

    pub(crate) fn last(&self) -> u64 {
        self.live.last().map_or(0, |run| run.1)
    }

    /// Whether the runs are as [`live`](Self::live) requires.
    pub(crate) fn is_valid(&self) -> bool {
        !self.live.is_empty()
            && self.live.iter().all(|(first, last)| first <= last)
            && self.live.is_sorted_by(|before, after| before.1 < after.0)
    }

    /// Whether the data is longer than a log record with only the table's messages: a head of 42
    /// bytes, 5 for each entry, and a term of up to 10.
    pub(crate) fn may_hold_other_messages(&self) -> bool {
        u64::from(self.data.length) > u64::from(self.bytes) + 5 * u64::from(self.count) + 52
    }

    /// The number of live messages from `first` on.
    pub(crate) fn live_from(&self, first: u64) -> u64 {
        let runs = self.live.iter().filter(|run| run.1 >= first);
        runs.fold(0, |sum: u64, run| sum.saturating_add(run.1 - run.0.max(first)).saturating_add(1))
    }

    /// An estimate of the length of `messages` of this block's messages.
    pub(crate) fn bytes_of(&self, messages: u64) -> u64 {
        let count = u64::from(self.count.max(1));
        u64::from(self.bytes) * messages.min(count) / count
    }

    /// Whether [`live_bytes`](Self::live_bytes) is exact, given the number of `live` messages.
    pub(crate) fn is_measured(&self, live: u64) -> bool {
        live >= self.count.into()
    }

    /// Takes the length of the live messages from the table. Without one, the estimate stands.
    pub(crate) fn measure(&mut self, table: Option<&[Place]>) {
        let is_live = |place: &&Place| {
            let at = self.live.partition_point(|run| run.1 < place.sequence.get());
            self.live.get(at).is_some_and(|run| run.0 <= place.sequence.get())
        };
        let sum = |it: &[Place]| it.iter().filter(is_live).map(|it| u64::from(it.length)).sum();
        self.bytes = table.map_or(self.live_bytes(), sum).min(self.bytes.into()) as u32;
        self.count = self.live_from(0).min(self.count.into()) as u32;
    }

    /// An estimate of the length of the live messages.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.bytes_of(self.live_from(0))
    }

    /// An estimate of the room that so many `bytes` of its messages take in their segment.
    pub(crate) fn stored_size(&self, bytes: u64) -> u64 {
        let scaled = bytes * u64::from(self.data.stored());
        scaled.checked_div(self.data.length.into()).unwrap_or(bytes)
    }

    /// Removes ranges that ascend, in one pass over the runs that they touch.
    fn remove(&mut self, mut removed: &[Run]) {
        let (Some((from, _)), Some((_, to))) = (removed.first(), removed.last()) else { return };
        let low = self.live.partition_point(|run| run.1 < *from);
        let high = self.live.partition_point(|run| run.0 <= *to);
        if low >= high {
            return;
        }
        let mut left = Vec::new();
        for &(first, last) in &self.live[low..high] {
            let mut next = Some(first);
            while let Some(first) = next {
                let Some(&(from, to)) = removed.first().filter(|run| run.0 <= last) else {
                    left.push((first, last));
                    break;
                };
                left.extend((first < from).then(|| (first, from - 1)));
                next = (to < last).then(|| first.max(to + 1));
                removed = &removed[usize::from(to <= last)..];
            }
        }
        self.live.edit(|live| drop(live.splice(low..high, left)));
    }
}

/// A stream's blocks in order, in leaves that are not empty. Their ranges do not overlap.
///
/// Most blocks are appended, which leaves the leaves full, unlike the nodes of a B-tree. A clone shares
/// each leaf until that changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Blocks(VecDeque<Arc<Vec<Block>>>);

impl Blocks {
    /// An estimate of their memory, and of their encoding while the index is written.
    pub(crate) fn memory(&self) -> u64 {
        const ENCODED: usize = 32;
        let blocks =
            self.0.len().saturating_sub(1) * LEAF + self.0.back().map_or(0, |leaf| leaf.len());
        (blocks * (size_of::<Block>() + ENCODED)) as u64
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Block> {
        self.0.iter().flat_map(|leaf| leaf.iter())
    }

    /// The last live sequence, or zero.
    pub(crate) fn last(&self) -> u64 {
        self.0.back().and_then(|leaf| leaf.last()).map_or(0, Block::last)
    }

    /// The leaf and the place in it of the first block that ends at or after a sequence.
    fn find(&self, sequence: u64) -> Option<(usize, usize)> {
        let is_before = |block: &Block| block.last() < sequence;
        let leaf = self.0.partition_point(|leaf| leaf.last().is_some_and(is_before));
        Some((leaf, self.0.get(leaf)?.partition_point(is_before)))
    }

    /// The blocks whose ranges overlap this one, in order.
    pub(crate) fn overlapping(&self, (from, to): Run) -> impl Iterator<Item = &Block> {
        let (leaf, at) = self.find(from).unwrap_or((self.0.len(), 0));
        let blocks = self.0.range(leaf..).flat_map(|leaf| leaf.iter()).skip(at);
        blocks.take_while(move |block| from <= to && block.first() <= to)
    }

    /// The first block that ends at or after a sequence. Its live messages must not be changed.
    pub(crate) fn at_or_after(&mut self, sequence: u64) -> Option<&mut Block> {
        let (leaf, at) = self.find(sequence)?;
        Arc::make_mut(&mut self.0[leaf]).get_mut(at)
    }

    /// Removes a range of messages.
    pub(crate) fn remove(&mut self, run @ (from, to): Run) {
        let Some((mut leaf, mut at)) = self.find(from).filter(|_| from <= to) else { return };
        while let Some(blocks) = self.0.get_mut(leaf).map(Arc::make_mut) {
            let overlapping = blocks[at..].iter().take_while(|block| block.first() <= to).count();
            let goes_on = at + overlapping == blocks.len();
            let is_emptied = |block: &mut Block| {
                block.remove(&[run]);
                block.live.is_empty()
            };
            blocks.extract_if(at..at + overlapping, is_emptied).for_each(drop);
            if blocks.is_empty() {
                self.0.remove(leaf);
            } else {
                if blocks.len() < blocks.capacity() / 2 {
                    blocks.shrink_to_fit();
                }
                leaf += 1;
            }
            if !goes_on {
                return;
            }
            at = 0;
        }
    }

    /// Removes ranges of messages. Many that ascend within one block cost one pass over it.
    pub(crate) fn remove_all(&mut self, mut runs: &[Run]) {
        while let [first, rest @ ..] = runs {
            runs = rest;
            let Some((leaf, at)) = self.find(first.0).filter(|_| !rest.is_empty()) else {
                self.remove(*first);
                continue;
            };
            // These leave the block's last message, so the block stays.
            let (block, mut end) = (&mut Arc::make_mut(&mut self.0[leaf])[at], first.1);
            let last = block.last();
            let is_inside = |run: &&Run| {
                std::mem::replace(&mut end, run.1) < run.0 && run.0 <= run.1 && run.1 < last
            };
            let inside;
            (inside, runs) = rest.split_at(rest.iter().take_while(is_inside).count());
            block.remove(inside);
            self.remove(*first);
        }
    }

    /// Adds a block, in place of any messages in its range. A block around it is split into two,
    /// which share their data.
    pub(crate) fn insert(&mut self, block: Block) {
        let first = block.first();
        if first <= self.last() {
            self.remove((first, block.last()));
        }
        let Some((leaf, at)) = self.find(first) else { return self.push(block) };
        let blocks = Arc::make_mut(&mut self.0[leaf]);
        let next = &mut blocks[at];
        let before = (next.first() < first).then(|| {
            let count = next.live.partition_point(|run| run.0 < first);
            let live = next.live.edit(|live| live.drain(..count).collect::<Vec<_>>());
            Block { live: live.into(), ..*next }
        });
        blocks.reserve_exact(1 + usize::from(before.is_some()));
        blocks.splice(at..at, before.into_iter().chain([block]));
        if blocks.len() > LEAF {
            let upper = blocks.split_off(LEAF / 2);
            blocks.shrink_to_fit();
            self.0.insert(leaf + 1, upper.into());
        }
    }

    /// Appends a block that follows all others.
    fn push(&mut self, block: Block) {
        match self.0.back_mut().filter(|leaf| leaf.len() < LEAF) {
            Some(leaf) => Arc::make_mut(leaf).push(block),
            None => self.0.push_back(vec![block].into()),
        }
    }
}

/// The stored form is a map from each block's first live sequence to the block.
impl Serialize for Blocks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pairs =
            serializer.serialize_seq(Some(self.0.iter().map(|leaf| leaf.len()).sum()))?;
        self.iter().try_for_each(|block| pairs.serialize_element(&(block.first(), block)))?;
        pairs.end()
    }
}

/// Fails unless the blocks are valid, have the right keys, and do not overlap.
impl<'de> Deserialize<'de> for Blocks {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de> Visitor<'de> for Blocks {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("blocks in ascending order")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut pairs: A) -> Result<Self, A::Error> {
        while let Some((first, block)) = pairs.next_element::<(u64, Block)>()? {
            let follows = self.0.is_empty() || self.last() < first;
            if !block.is_valid() || block.first() != first || !follows {
                return Err(A::Error::custom("a block's sequences do not ascend"));
            }
            self.push(block);
        }
        Ok(self)
    }
}

/// Encodes the table of the messages at `places` in `data`. It starts with their summary, which is
/// empty if one of them cannot be decoded. Then each message has the difference between its sequence
/// and the previous one's, the distance of its first byte from the previous one's end, and its length.
/// The table of a large block ends with the checksum of each [`PIECE`], which earlier releases ignore.
pub(crate) fn encode_table(data: &[u8], places: &[Place]) -> Bytes {
    let message =
        |place: &Place| (place.sequence, &data[place.offset as usize..][..place.length as usize]);
    let mut summary = Vec::with_capacity(64 + 8 * places.len());
    if !summarize(places.iter().map(message), &mut summary) {
        summary.clear();
    }
    let mut table = Vec::with_capacity(summary.len() + 16 + 4 * places.len());
    table = encode(&summary.len(), table);
    table.extend_from_slice(&summary);
    let (mut sequence, mut end) = (0, 0);
    let entry = |place: &Place| {
        let entry = (place.sequence.get() - sequence, place.offset.wrapping_sub(end), place.length);
        (sequence, end) = (place.sequence.get(), place.offset.wrapping_add(place.length));
        entry
    };
    let entries: Vec<(u64, u32, u32)> = places.iter().map(entry).collect();
    table = encode(&entries, table);
    if data.len() >= MIN_PIECEWISE && places.len() > 1 {
        table.extend(data.chunks(PIECE).flat_map(|piece| XxHash3_64::oneshot(piece).to_le_bytes()));
    }
    table.into()
}

/// What a read of a part of a block needs from its table.
pub(crate) struct Table {
    pub(crate) places: Vec<Place>,
    /// Empty if the block can only be verified whole.
    sums: Vec<u64>,
}

impl Table {
    /// Decodes the table of a block with `length` bytes of data.
    pub(crate) fn decode(table: &[u8], length: usize) -> Option<Self> {
        let (places, rest) = take_places(table, length)?;
        let sums = rest.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let has_sums = rest.len() == 8 * length.div_ceil(PIECE);
        Some(Self { places, sums: sums.filter(|_| has_sums).collect() })
    }

    pub(crate) const fn has_sums(&self) -> bool {
        !self.sums.is_empty()
    }

    /// Whether these are the block's pieces from this offset on.
    pub(crate) fn verifies(&self, offset: usize, pieces: &[u8]) -> bool {
        let sums = self.sums.iter().skip(offset / PIECE).take(pieces.len().div_ceil(PIECE));
        pieces.chunks(PIECE).map(XxHash3_64::oneshot).eq(sums.copied())
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&self.places[..]) + size_of_val(&self.sums[..])
    }
}

/// The summary in a table, if it has one.
pub(crate) fn decode_summary(table: &Bytes) -> Option<Bytes> {
    let (summary, _) = postcard::take_from_bytes::<&[u8]>(table).ok()?;
    (!summary.is_empty()).then(|| table.slice_ref(summary))
}

/// Decodes the table of a block with `length` bytes of data.
pub(crate) fn decode_table(table: &[u8], length: usize) -> Option<Vec<Place>> {
    take_places(table, length).map(|(places, _)| places)
}

/// Also returns the bytes that follow the places.
fn take_places(table: &[u8], length: usize) -> Option<(Vec<Place>, &[u8])> {
    let ((_, entries), rest) =
        postcard::take_from_bytes::<(&[u8], Vec<(u64, u32, u32)>)>(table).ok()?;
    let (mut sequence, mut end) = (0_u64, 0_u32);
    let place = |(step, gap, bytes): (u64, u32, u32)| {
        let offset = end.wrapping_add(gap);
        (sequence, end) = (sequence.checked_add(step)?, offset.checked_add(bytes)?);
        let place = Place { sequence: Sequence::new(sequence), offset, length: bytes };
        (step > 0 && end as usize <= length).then_some(place)
    };
    Some((entries.into_iter().map(place).collect::<Option<_>>()?, rest))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jetwake::internals::Random;

    use super::*;

    #[test]
    fn blocks_match_a_map_of_their_messages_and_are_stored_as_a_map() {
        let (mut blocks, mut model, mut random) =
            (Blocks::default(), BTreeMap::new(), Random::new(1));
        for count in 1..2000 {
            let first = random.below(300) as u64;
            let run = (first, first + random.below(if count % 50 == 0 { 150 } else { 8 }) as u64);
            model.retain(|sequence, _| !(run.0..=run.1).contains(sequence));
            if random.below(3) == 0 {
                let mut runs = vec![run];
                for _ in 0..random.below(4) {
                    let first = (runs[runs.len() - 1].1 + random.below(5) as u64).saturating_sub(1);
                    runs.push((first, first + random.below(2) as u64));
                }
                model.retain(|at, _| runs.iter().all(|run| !(run.0..=run.1).contains(at)));
                blocks.remove_all(&runs);
            } else {
                let (data, table) = (Extent::LOST, Extent::LOST);
                blocks.insert(Block { data, table, count, bytes: 0, live: Runs::One(run) });
                model.extend((run.0..=run.1).map(|sequence| (sequence, count)));
            }
            let messages = blocks.iter().flat_map(|block| {
                block.live.iter().flat_map(|run| run.0..=run.1).map(|at| (at, block.count))
            });
            assert!(messages.eq(model.clone()), "step {count}");
            let overlaps = |block: &&Block| block.last() >= first && block.first() <= first + 20;
            let expected = blocks.iter().filter(overlaps).map(Block::first);
            assert!(blocks.overlapping((first, first + 20)).map(Block::first).eq(expected));
        }
        let fields = |it: &Block| (it.data, it.table, it.count, it.bytes, it.live.to_vec());
        let map: BTreeMap<_, _> =
            blocks.iter().map(|block| (block.first(), fields(block))).collect();
        let stored = encode(&map, Vec::new());
        let decoded: Blocks = postcard::from_bytes(&stored).unwrap();
        assert_eq!(encode(&decoded, Vec::new()), stored);
        assert_eq!(size_of::<Block>(), 96);
    }
}
