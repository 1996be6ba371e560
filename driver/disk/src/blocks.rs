//! The index of a stream's messages: blocks, and the sequences that are still live in each.
//!
//! A block's data is usually the log record that carried its messages. Its table, which locates
//! and summarizes each message, stays on disk. Removing messages changes only this index.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::Place;
use jetwake::ids::Sequence;
use jetwake::wire::summarize;
use serde::{Deserialize, Serialize};

use crate::segment::Extent;
use crate::state::encode;

/// An inclusive range of sequences.
pub(crate) type Run = (u64, u64);

/// Messages that are stored together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) data: Extent,
    pub(crate) table: Extent,
    /// The number of messages in the table, or zero if even their sequences are lost.
    pub(crate) count: u32,
    /// Their total length.
    pub(crate) bytes: u32,
    /// The messages that are not removed, in ascending order. Never empty.
    pub(crate) live: Vec<Run>,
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
        Self { data, table, count: places.len() as u32, bytes, live }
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

    /// An estimate of the length of the live messages.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.bytes_of(self.live_from(0))
    }

    /// An estimate of the bytes that the live messages take in their segment.
    pub(crate) fn live_stored_bytes(&self) -> u64 {
        let scaled = self.live_bytes() * u64::from(self.data.stored());
        scaled.checked_div(self.data.length.into()).unwrap_or_else(|| self.live_bytes())
    }

    fn remove(&mut self, (from, to): Run) {
        let low = self.live.partition_point(|run| run.1 < from);
        let high = self.live.partition_point(|run| run.0 <= to);
        if low < high {
            let (first, last) = (self.live[low].0, self.live[high - 1].1);
            let left =
                [(first < from).then(|| (first, from - 1)), (last > to).then(|| (to + 1, last))];
            self.live.splice(low..high, left.into_iter().flatten());
        }
    }
}

/// A stream's blocks, by their first live sequence. Their ranges do not overlap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Blocks(BTreeMap<u64, Block>);

impl Blocks {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Block> {
        self.0.values()
    }

    /// Whether the blocks are valid, have the right keys, and do not overlap.
    pub(crate) fn is_valid(&self) -> bool {
        self.0.iter().all(|(first, block)| block.is_valid() && block.first() == *first)
            && self.iter().is_sorted_by(|before, after| before.last() < after.first())
    }

    /// The last live sequence, or zero.
    pub(crate) fn last(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(_, block)| block.last())
    }

    /// The blocks whose ranges overlap this one, in order.
    pub(crate) fn overlapping(&self, (from, to): Run) -> impl Iterator<Item = &Block> {
        let around = self.0.range(..=from).next_back().filter(|(_, block)| block.last() >= from);
        let start = around.map_or(from, |(first, _)| *first);
        let blocks = self.0.range(start..).map(|(_, block)| block);
        blocks.take_while(move |block| from <= to && block.first() <= to)
    }

    /// Removes a range of messages.
    pub(crate) fn remove(&mut self, run: Run) {
        let keys: Vec<u64> = self.overlapping(run).map(Block::first).collect();
        for key in keys {
            let Some(mut block) = self.0.remove(&key) else { continue };
            block.remove(run);
            if !block.live.is_empty() {
                self.0.insert(block.first(), block);
            }
        }
    }

    /// Adds a block, in place of any messages in its range. A block around it is split into two,
    /// which share their data.
    pub(crate) fn insert(&mut self, block: Block) {
        let first = block.first();
        if first <= self.last() {
            self.remove((first, block.last()));
            if let Some((_, before)) = self.0.range_mut(..first).next_back()
                && before.last() > first
            {
                let live = before.live.split_off(before.live.partition_point(|run| run.0 < first));
                let after = Block { live, ..*before };
                self.0.insert(after.first(), after);
            }
        }
        self.0.insert(first, block);
    }
}

/// Encodes the table of the messages at `places` in `data`. It starts with their summary, which is
/// empty if one of them cannot be decoded. Then each message has the difference between its sequence
/// and the previous one's, the distance of its first byte from the previous one's end, and its length.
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
    encode(&entries, table).into()
}

/// The summary in a table, if it has one.
pub(crate) fn decode_summary(table: &Bytes) -> Option<Bytes> {
    let (summary, _) = postcard::take_from_bytes::<&[u8]>(table).ok()?;
    (!summary.is_empty()).then(|| table.slice_ref(summary))
}

/// Decodes the table of a block with `length` bytes of data.
pub(crate) fn decode_table(table: &[u8], length: usize) -> Option<Vec<Place>> {
    let (_, entries): (&[u8], Vec<(u64, u32, u32)>) = postcard::from_bytes(table).ok()?;
    let (mut sequence, mut end) = (0_u64, 0_u32);
    let place = |(step, gap, bytes): (u64, u32, u32)| {
        let offset = end.wrapping_add(gap);
        (sequence, end) = (sequence.checked_add(step)?, offset.checked_add(bytes)?);
        let place = Place { sequence: Sequence::new(sequence), offset, length: bytes };
        (step > 0 && end as usize <= length).then_some(place)
    };
    entries.into_iter().map(place).collect()
}
