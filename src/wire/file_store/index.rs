//! `index.db`: the messages that a stream had at some moment. Only it knows of removals by limits.
//!
//! Upstream: `recoverFullState` in `server/filestore.go`.

use alloc::vec::Vec;

use bytes::Bytes;

use super::Cursor;
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::wire::{SequenceSet, StreamConfig};

const MAGIC: u8 = 11;
/// The bytes of a node in a set of sequences.
const NODE: u64 = 8 + 256 + 2;

/// A stream's index of its blocks.
#[derive(Debug)]
pub struct Index {
    /// The version of the file's format.
    pub version: u8,
    /// The stream's last sequence.
    pub last: u64,
    /// The time of the newest message that it knows of.
    pub time: i64,
    /// The blocks with messages.
    pub spans: Vec<Span>,
    /// The end of the blocks when it was written.
    pub end: End,
    messages: u64,
    bytes: u64,
    /// The most messages of one subject.
    per_subject: u64,
}

/// The number of the last block, and its last checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct End {
    /// The block's number.
    pub block: u64,
    /// The checksum of its last record.
    pub checksum: u64,
}

/// The sequences in one block.
#[derive(Debug)]
pub struct Span {
    /// The block's number.
    pub block: u64,
    /// Its first sequence.
    pub first: u64,
    /// Its last sequence.
    pub last: u64,
    /// The time of its last message.
    pub last_time: i64,
    /// The sequences in between that have no message.
    pub deleted: SequenceSet,
}

impl Index {
    /// Reads a decrypted file without its checksum.
    pub fn decode(file: &Bytes, limits: &Limits) -> Option<Self> {
        let mut rest = Cursor(file);
        let &[MAGIC, version @ 1..=4] = rest.take(2)? else { return None };
        let [messages, bytes, _first] = [rest.varint()?, rest.varint()?, rest.varint()?];
        let (base, last, mut time) = (rest.signed()?, rest.varint()?, rest.signed()?);
        let mut per_subject = 0;
        for _ in 0..rest.varint()? {
            if !rest.text()?.is_empty() {
                let [total, _first_block] = [rest.varint()?, rest.varint()?];
                per_subject = total.max(per_subject);
                if total > 1 || version >= 4 {
                    rest.varint()?;
                }
            }
        }
        let mut spans = Vec::new();
        for _ in 0..rest.varint()? {
            let [block, _bytes, first, _time, last] =
                [rest.varint()?, rest.varint()?, rest.varint()?, rest.varint()?, rest.varint()?];
            let (last_time, count) = (rest.signed()?.wrapping_add(base), rest.varint()?);
            // The numbers of TTLs and of schedules.
            for _ in 1..version.min(3) {
                rest.varint()?;
            }
            let mut deleted = SequenceSet::new();
            if count > 0 {
                let nodes = Cursor(rest.0.get(2..)?).fixed::<4>()?;
                let set = file.slice_ref(rest.take(10 + nodes * NODE)?);
                deleted = SequenceSet::decode(&set, limits).ok()?;
            }
            if (1..=last).contains(&first) {
                time = time.max(last_time);
                spans.push(Span { block, first, last, last_time, deleted });
            }
        }
        let end = End { block: rest.varint()?, checksum: rest.fixed::<8>()? };
        (last < 1 << 62).then_some(Self {
            version,
            last,
            time,
            spans,
            end,
            messages,
            bytes,
            per_subject,
        })
    }

    /// Whether the limits have been lowered since. That removes messages without any write to a block.
    pub fn exceeds(&self, config: &StreamConfig) -> bool {
        let exceeds = |count: u64, limit: i64| limit > 0 && count > limit.unsigned_abs();
        exceeds(self.messages, config.max_msgs)
            || exceeds(self.bytes, config.max_bytes)
            || exceeds(self.per_subject, config.max_msgs_per_subject)
    }

    /// Whether its blocks add up to its total. nats-server 2.15.3 can leave purged messages in a block's range.
    ///
    /// Upstream: `trackingStatesEqual`.
    pub fn adds_up(&self) -> bool {
        let live = |span: &Span| (span.last - span.first + 1).saturating_sub(span.deleted.len());
        self.spans.iter().map(live).fold(0, u64::saturating_add) == self.messages
    }

    /// Whether it lists a message with this sequence.
    pub fn has(&self, sequence: u64) -> bool {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < sequence));
        span.is_some_and(|it| it.first <= sequence && !it.deleted.contains(Sequence::new(sequence)))
    }
}
