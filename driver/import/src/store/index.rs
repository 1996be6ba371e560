//! `index.db`: the messages that a stream had at some moment. Only it knows of removals by limits.
//!
//! Upstream: `recoverFullState` in `server/filestore.go`.

use bytes::Bytes;
use jetwake::ids::Sequence;
use jetwake::wire::{SequenceSet, StreamConfig};

use super::blocks::{Blocks, End};
use super::files::{Checksum, Cursor, MAX_STATE, limits, read};
use crate::{At, Result};

const MAGIC: u8 = 11;
/// The bytes of a node in a set of sequences.
const NODE: u64 = 8 + 256 + 2;

pub(super) struct Index {
    pub(super) version: u8,
    pub(super) last: u64,
    /// The time of the newest message that it knows of.
    pub(super) time: i64,
    /// The blocks with messages.
    pub(super) spans: Vec<Span>,
    pub(super) end: End,
    messages: u64,
    bytes: u64,
    /// The most messages of one subject.
    per_subject: u64,
}

pub(super) struct Span {
    pub(super) block: u64,
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) last_time: i64,
    pub(super) deleted: SequenceSet,
}

impl Index {
    /// Returns `None` if the file is missing or corrupt: nats-server then does without it too.
    pub(super) fn read(blocks: &Blocks) -> Result<Option<Self>> {
        let path = blocks.dir.join("index.db");
        let file = read(&path, MAX_STATE)?.unwrap_or_default();
        let Some((body, sum)) = file.split_last_chunk() else { return Ok(None) };
        if !Checksum::keyed(&blocks.name).confirms(&[body], u64::from_le_bytes(*sum)) {
            tracing::warn!(target: crate::LOG, "{path:?} is corrupt: using only the blocks");
            return Ok(None);
        }
        let index = Self::decode(&file.slice_ref(body));
        index.map(Some).ok_or("expected the format of nats-server 2.10 to 2.15").at(&path)
    }

    fn decode(file: &Bytes) -> Option<Self> {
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
                deleted = SequenceSet::decode(&set, &limits()).ok()?;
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
    pub(super) fn exceeds(&self, config: &StreamConfig) -> bool {
        let exceeds = |count: u64, limit: i64| limit > 0 && count > limit.unsigned_abs();
        exceeds(self.messages, config.max_msgs)
            || exceeds(self.bytes, config.max_bytes)
            || exceeds(self.per_subject, config.max_msgs_per_subject)
    }

    pub(super) fn has(&self, sequence: u64) -> bool {
        let span = self.spans.get(self.spans.partition_point(|span| span.last < sequence));
        span.is_some_and(|it| it.first <= sequence && !it.deleted.contains(Sequence::new(sequence)))
    }
}
