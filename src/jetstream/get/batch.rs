//! The progress of a direct get that returns several messages.
//!
//! Upstream: `getDirectRequest` and `getDirectMulti` in `server/stream.go`.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::request::{GetRequest, first_at};
use super::response::position;
use crate::command::Message;
use crate::ids::Sequence;
use crate::internal::work::{Allowance, Exhausted};
use crate::stream::index::{Cursor, Filters, StreamIndex};

/// The default of `max_bytes`. Upstream: `MAX_PENDING_SIZE`.
const DEFAULT_MAX_BYTES: i64 = 64 << 20;
/// Maximum subjects of `multi_last`, and messages of one read.
const MAX_MESSAGES: usize = 1024;

pub(super) const NOT_FOUND: &str = "404 Message Not Found";
const NO_RESULTS: &str = "404 No Results";

#[derive(Debug)]
pub(super) struct Batch {
    source: Source,
    messages_left: u64,
    bytes_left: i64,
    /// The last message that was sent, or zero.
    last: Sequence,
}

#[derive(Debug)]
enum Source {
    /// Consecutive matches.
    Range(Cursor),
    /// The newest message of each subject, as of the sequence `up_to`.
    Newest { sequences: VecDeque<Sequence>, up_to: Sequence },
}

/// The reason why a request has no batch.
pub(super) enum NoBatch {
    /// This status ends the request.
    Status(&'static str),
    /// The index must read a page first.
    NotYet,
}

impl From<Exhausted> for NoBatch {
    fn from(_: Exhausted) -> Self {
        Self::NotYet
    }
}

impl Batch {
    /// Selects a request's messages.
    pub(super) fn new(request: &GetRequest, index: &StreamIndex) -> Result<Self, NoBatch> {
        let batch = u64::try_from(request.batch).unwrap_or(0);
        let (source, messages_left) = if request.multi_last.is_empty() {
            let cursor = Cursor::new(Filters::new([&request.next_by_subj]), request.start(index)?);
            (Source::Range(cursor), batch)
        } else {
            (newest(request, index)?, if batch > 0 { batch } else { u64::MAX })
        };
        let bytes_left = if request.max_bytes == 0 { DEFAULT_MAX_BYTES } else { request.max_bytes };
        Ok(Self { source, messages_left, bytes_left: bytes_left.max(1), last: Sequence::ZERO })
    }

    /// Whether a message was sent.
    fn has_begun(&self) -> bool {
        self.last > Sequence::ZERO
    }

    /// Whether another read needs a new batch, because a message was removed before the first was sent.
    pub(super) fn is_selected_again(&self) -> bool {
        matches!(self.source, Source::Newest { .. }) && !self.has_begun()
    }

    /// Whether the batch has reached one of its limits.
    pub(super) const fn is_full(&self) -> bool {
        self.messages_left == 0 || self.bytes_left <= 0
    }

    /// The next messages to read; none at the end of the batch.
    pub(super) fn next(
        &mut self,
        index: &StreamIndex,
        allowance: &mut Allowance,
    ) -> Result<Vec<Sequence>, Exhausted> {
        let max = if self.is_full() { 0 } else { self.messages_left.min(MAX_MESSAGES as u64) };
        match &mut self.source {
            Source::Range(cursor) => {
                // Each response includes this number.
                cursor.count(index, allowance)?;
                cursor.peek(index, (Sequence::ZERO, max as usize), allowance)
            }
            Source::Newest { sequences, .. } => {
                Ok(sequences.iter().copied().take(max as usize).collect())
            }
        }
    }

    /// Whether a read up to `through` returned every message that must not be skipped.
    pub(super) fn is_complete(&self, messages: &[Message], through: Sequence) -> bool {
        let Source::Newest { sequences, .. } = &self.source else { return true };
        sequences.partition_point(|sequence| *sequence <= through) == messages.len()
    }

    /// Counts a message as sent, and returns its header fields.
    pub(super) fn take(&mut self, index: &StreamIndex, message: &Message) -> String {
        match &mut self.source {
            Source::Range(cursor) => cursor.advance(index, message.sequence),
            Source::Newest { sequences, .. } => drop(sequences.pop_front()),
        }
        self.messages_left -= 1;
        let bytes = message.subject.len() + message.header.len() + message.payload.len();
        self.bytes_left -= bytes as i64;
        let previous = core::mem::replace(&mut self.last, message.sequence);
        position(self.pending(index), previous)
    }

    /// The status that ends the batch.
    pub(super) fn end(&mut self, index: &StreamIndex) -> String {
        if matches!(self.source, Source::Range(_)) && !self.has_begun() && self.messages_left > 0 {
            return NOT_FOUND.into();
        }
        let position = position(self.pending(index), self.last);
        match self.source {
            Source::Range(_) => format!("204 EOB{position}"),
            Source::Newest { up_to, .. } => {
                format!("204 EOB{position}\r\nNats-UpTo-Sequence: {up_to}")
            }
        }
    }

    fn pending(&mut self, index: &StreamIndex) -> u64 {
        match &mut self.source {
            Source::Range(cursor) => cursor.pending(index),
            Source::Newest { sequences, .. } => sequences.len() as u64,
        }
    }
}

fn newest(request: &GetRequest, index: &StreamIndex) -> Result<Source, NoBatch> {
    let up_to = match (request.up_to_time, request.up_to_seq) {
        (Some(time), _) => first_at(index, time)?.previous(),
        (None, 0) => index.last(),
        // This replica cannot know the messages as of a later sequence.
        (None, sequence) if sequence > index.last().get() => {
            return Err(NoBatch::Status(NO_RESULTS));
        }
        (None, sequence) => Sequence::new(sequence),
    };
    // Here an empty filter matches nothing.
    let mut filters = request.multi_last.iter().filter(|filter| !filter.is_empty()).peekable();
    filters.peek().ok_or(NoBatch::Status(NO_RESULTS))?;
    let found = index.last_per_subject(&Filters::new(filters), up_to, MAX_MESSAGES)?;
    let mut sequences = VecDeque::from(found.ok_or(NoBatch::Status("413 Too Many Results"))?);
    if sequences.is_empty() {
        return Err(NoBatch::Status(NO_RESULTS));
    }
    sequences.retain(|sequence| sequence.get() >= request.seq);
    Ok(Source::Newest { sequences, up_to })
}
