//! Finds the ids of the messages in the part of a log that the store has applied.
//!
//! Invariant: it yields no id of a message that was rejected when it was applied. That publisher has
//! got an error, and its next attempt must be stored.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::event::StoreMark;
use crate::ids::{Index, Sequence};
use crate::limits::Limits;
use crate::stream::dedupe::hash;
use crate::stream::publish::header::Fields;
use crate::wire::{
    AppendEntry, BatchMessage, EntryKind, KnownId, Op, StreamMessageView, StreamPurge,
};

/// What decides whether a message was stored.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    /// The sum of the stream's last sequence and its failures that the leader expected.
    expected: Sequence,
    timestamp: i64,
    id: Option<u128>,
    expected_last_id: Option<u128>,
}

#[derive(Debug)]
struct Candidate {
    record: Index,
    /// Its sequence is as if no message had failed before the first that was read.
    id: KnownId,
    /// A purge has moved the stream's end to just before this sequence.
    purged_before: Sequence,
}

#[derive(Debug)]
pub(super) struct LoggedIds {
    mark: StoreMark,
    /// Whether a record is unreadable, or not the one that the store has applied.
    is_doubtful: bool,
    candidates: Vec<Candidate>,
    /// The record that is being read, and the highest commit index in any.
    record: Index,
    commit: Index,
    /// The open atomic batch.
    batch: (Bytes, Vec<Proposed>),
    /// The id of the last stored message, once that is known.
    last_id: Option<Option<u128>>,
    next: Sequence,
    purged_before: Sequence,
    failed: u64,
}

impl Proposed {
    fn of(message: &StreamMessageView<'_>) -> Self {
        let (expected, timestamp) = (message.sequence, message.timestamp);
        if message.header.is_empty() {
            return Self { expected, timestamp, id: None, expected_last_id: None };
        }
        let fields = Fields::of(message.header);
        let expected_last_id =
            fields.expected_last_message_id.filter(|_| !message.sourced).map(hash);
        Self { expected, timestamp, id: fields.message_id.map(hash), expected_last_id }
    }
}

impl LoggedIds {
    pub(super) fn new(mark: StoreMark) -> Self {
        let (is_doubtful, candidates, record, commit, batch) = Default::default();
        let (last_id, next, purged_before, failed) = Default::default();
        Self {
            mark,
            is_doubtful,
            candidates,
            record,
            commit,
            batch,
            last_id,
            next,
            purged_before,
            failed,
        }
    }

    /// Reads the next record, and keeps the ids that are later than `since`. Returns whether that was the
    /// last one that the store has applied.
    pub(super) fn read(&mut self, record: &Bytes, since: i64, limits: &Limits) -> bool {
        let Ok(entry) = AppendEntry::decode(record) else {
            self.is_doubtful = true;
            return false;
        };
        let (index, StoreMark { applied, term, entries, .. }) =
            (entry.previous_index.next(), self.mark);
        (self.record, self.commit) =
            (index, self.commit.max(entry.commit.min(entry.previous_index)));
        self.is_doubtful |= index == applied && entry.term != term;
        let normal = entry.entries.views().filter(|(kind, _)| *kind == EntryKind::Normal);
        for ((_, data), before) in normal.zip(0..) {
            if (entry.previous_index, before) < (applied, entries) {
                self.is_doubtful |= self.read_entry(record, data, since, limits).is_none();
            }
        }
        index > applied || index == applied && entries == 0
    }

    fn read_entry(
        &mut self,
        record: &Bytes,
        data: &[u8],
        since: i64,
        limits: &Limits,
    ) -> Option<()> {
        let op = Op::of(data).ok()?;
        if matches!(op, Op::Batch | Op::BatchCommit) {
            let part = BatchMessage::decode(&record.slice_ref(data), limits).ok()?;
            let view = part.view();
            if *part.batch_id() != self.batch.0 || view.batch_sequence == 1 {
                self.abandon_batch();
                self.batch.0 = Bytes::copy_from_slice(part.batch_id());
            }
            self.batch.1.push(Proposed::of(&part.message().view()));
            if view.batch_sequence != self.batch.1.len() as u64 {
                self.abandon_batch();
            } else if view.commit {
                for message in core::mem::take(&mut self.batch.1) {
                    self.apply(message, since);
                }
            }
            return Some(());
        }
        self.abandon_batch();
        if matches!(op, Op::Message | Op::CompressedMessage) {
            let mut unpacked = Vec::new();
            let message = StreamMessageView::decode(data, &mut unpacked, limits).ok()?;
            if !message.is_skip() {
                self.apply(Proposed::of(&message), since);
            } else if let Some(id) = KnownId::of_skip(message.reply, message.sequence) {
                self.apply_skip(id, since);
            }
        } else if op == Op::Purge {
            let request = StreamPurge::decode(&record.slice_ref(data), limits).ok()?.request;
            let of_all = request.filter(|request| matches!(request.filter.as_str(), "" | ">"));
            self.purged_before = self.purged_before.max(of_all.unwrap_or_default().before);
        }
        Some(())
    }

    fn abandon_batch(&mut self) {
        self.failed += self.batch.1.drain(..).count() as u64;
    }

    /// Follows an entry that skips the sequence of a message with an id. That is not the stream's last id.
    fn apply_skip(&mut self, KnownId { hash, sequence, timestamp }: KnownId, since: i64) {
        let last_id = self.last_id;
        let (id, expected_last_id) = (Some(hash), None);
        self.apply(Proposed { expected: sequence, timestamp, id, expected_last_id }, since);
        self.last_id = last_id;
    }

    fn apply(&mut self, message: Proposed, since: i64) {
        if message.expected < self.next {
            return;
        }
        self.next = message.expected.next();
        if message.expected_last_id.is_some() && self.mark.failed > 0 {
            let Some(last) = self.last_id else { return };
            if last != message.expected_last_id {
                return self.failed += 1;
            }
        }
        self.last_id = Some(message.id);
        if let Some(hash) = message.id.filter(|_| message.timestamp > since) {
            let sequence = Sequence::new(self.next.get().saturating_sub(self.failed));
            let id = KnownId { hash, sequence, timestamp: message.timestamp };
            self.candidates.push(Candidate {
                record: self.record,
                id,
                purged_before: self.purged_before,
            });
        }
    }

    /// Takes the ids that are known to be those of stored messages. Before the last record, those are the
    /// committed ones of a stream in which no message has failed.
    pub(super) fn take_stored(&mut self, is_last: bool) -> impl Iterator<Item = KnownId> {
        let count = match is_last {
            true => self.candidates.len(),
            false if self.mark.failed > 0 => 0,
            false => self.candidates.partition_point(|candidate| candidate.record <= self.commit),
        };
        let (earlier, last) = (self.mark.failed.saturating_sub(self.failed), self.mark.last);
        let is_trusted = !self.is_doubtful;
        self.candidates.drain(..count).filter_map(move |Candidate { id, purged_before, .. }| {
            let sequence = Sequence::new(id.sequence.get().checked_sub(earlier)?);
            let is_stored = (purged_before.max(Sequence::new(1))..=last).contains(&sequence);
            (is_trusted && is_stored).then_some(KnownId { sequence, ..id })
        })
    }
}
