//! The index of a stream's messages: sequences, timestamps, sizes, subjects and deletes.
//!
//! A recent message takes 5 to 15 bytes, and an older one only the bits in which it differs from its
//! neighbours. Messages are only appended, but may be removed anywhere.
//! Runs of deleted sequences cost nothing, whatever their length. All counts are
//! maintained incrementally. In a node, the rows of old messages may be in pages on disk.

mod bulk;
mod chunk;
mod columns;
mod cursor;
mod keys;
mod numbers;
mod page;
mod paging;
mod query;
mod removals;
mod rows;
mod saved;
mod skips;
mod subjects;
mod sweep;
mod tally;
mod tokens;

use alloc::boxed::Box;
use alloc::vec::Vec;

pub(super) use self::chunk::Bits;
use self::chunk::{CHUNK, Chunk, ones};
pub(crate) use self::cursor::Cursor;
use self::paging::Paging;
pub(crate) use self::query::Filters;
pub(crate) use self::removals::Version;
use self::removals::{Removal, Removals};
use self::rows::{Column, Row, Values};
pub(super) use self::saved::Reconciliation;
use self::subjects::Subjects;
pub(super) use self::sweep::Sweep;
use crate::ids::Sequence;
use crate::internal::sorted::SortedMap;
use crate::internal::work::{Exhausted, Garbage, Meter};
use crate::wire::StorageType;

/// The number of sealed chunks that are not packed, because links to new messages still change
/// them. The unit tests have short streams.
const RECENT_CHUNKS: usize = if cfg!(test) { 0 } else { 16 };

/// The index of one stream.
#[derive(Debug)]
pub struct StreamIndex {
    /// The chunks before the tail, by number.
    sealed: SortedMap<u64, Chunk>,
    /// The chunk that grows, and its number.
    tail: Chunk,
    tail_number: u64,
    /// The messages from the start of the empty tail on, during a [bulk] append.
    staged: Vec<Values>,
    first: u64,
    last: u64,
    messages: u64,
    bytes: u64,
    subjects: Subjects,
    removals: Removals,
    paging: Option<Box<Paging>>,
    /// Whether the driver has pages of messages that were all removed.
    has_stale_pages: bool,
    /// Whether the stream's last rescue has chosen one of several histories.
    has_replaced_history: bool,
}

/// The metadata of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexedMessage {
    /// The message's timestamp, in nanoseconds since the epoch.
    pub timestamp: i64,
    /// The message's size in bytes, as [`message_size`] counts it.
    pub size: u32,
}

/// A part of a stream's deleted sequences.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "each is used up at once, none is kept")]
pub enum Deleted {
    /// Every sequence of an inclusive range.
    Run(Sequence, Sequence),
    /// The sequences from `base` on whose bit is set.
    Bits {
        /// The sequence of the first bit, a multiple of 2,048.
        base: Sequence,
        /// 2,048 bits, starting with the least significant bit of the first word.
        bits: [u64; 32],
    },
}

/// Inclusive ranges of sequences, ascending and disjoint.
#[derive(Debug, Default)]
pub struct Ranges(Vec<(Sequence, Sequence)>);

impl Ranges {
    /// Appends a sequence that is higher than all others.
    pub fn push(&mut self, sequence: Sequence) {
        match self.0.last_mut() {
            Some((_, last)) if last.next() == sequence => *last = sequence,
            _ => self.0.push((sequence, sequence)),
        }
    }

    /// Adds a range, in any order.
    pub fn push_range(&mut self, first: Sequence, last: Sequence) {
        self.0.push((first, last));
    }

    /// Adds other ranges, in any order.
    pub fn append(&mut self, mut others: Self) {
        self.0.append(&mut others.0);
    }

    /// Whether there are no ranges.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sorts ranges that were added out of order. They must be disjoint.
    pub fn sort(&mut self) {
        // This sort merges long ascending runs in linear time.
        self.0.sort();
    }

    /// Splits off the sequences from `first` on. The ranges must be sorted.
    pub fn split_off(&mut self, first: Sequence) -> Self {
        let from = self.0.partition_point(|(_, last)| *last < first);
        let mut later = self.0.split_off(from);
        if let Some((start, _)) = later.first_mut()
            && *start < first
        {
            self.0.push((*start, first.previous()));
            *start = first;
        }
        Self(later)
    }

    /// Whether a range contains the sequence. The ranges must be sorted.
    pub fn contains(&self, sequence: Sequence) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < sequence);
        self.0.get(at).is_some_and(|(first, _)| *first <= sequence)
    }

    /// The ranges.
    pub fn into_vec(self) -> Vec<(Sequence, Sequence)> {
        self.0
    }
}

/// A message's size in bytes as nats-server counts it, or `None` from 4 GiB on. Upstream:
/// `fileStoreMsgSize` and `memStoreMsgSize`.
pub fn message_size(
    storage: StorageType,
    subject: &[u8],
    header: &[u8],
    payload: &[u8],
) -> Option<u32> {
    let fields = subject.len() as u64 + header.len() as u64 + payload.len() as u64;
    stored_size(storage, fields, !header.is_empty())
}

/// Like [`message_size`], from the total length of the subject, the header and the payload.
pub(super) fn stored_size(storage: StorageType, fields: u64, has_header: bool) -> Option<u32> {
    let more = match (storage, has_header) {
        (StorageType::Memory, _) => 16,
        (_, false) => 30,
        (_, true) => 34,
    };
    u32::try_from(fields.saturating_add(more)).ok()
}

/// The number of a sequence's chunk, and its offset in it.
fn place(sequence: u64) -> (u64, usize) {
    (sequence / CHUNK, (sequence % CHUNK) as usize)
}

impl StreamIndex {
    /// Creates an empty index. `key` makes the subjects' hashes unpredictable.
    pub fn new(key: u64) -> Self {
        Self {
            sealed: SortedMap::new(),
            tail: Chunk::new(1),
            tail_number: 0,
            staged: Vec::new(),
            first: 0,
            last: 0,
            messages: 0,
            bytes: 0,
            subjects: Subjects::new(key),
            removals: Removals::new(key),
            paging: None,
            has_stale_pages: false,
            has_replaced_history: false,
        }
    }

    /// The first message's sequence. In an empty stream it is the next sequence, or zero if there
    /// never was a message.
    pub fn first(&self) -> Sequence {
        Sequence::new(self.first)
    }

    /// The last sequence that the stream ever had.
    pub fn last(&self) -> Sequence {
        Sequence::new(self.last)
    }

    /// The number of messages.
    pub fn messages(&self) -> u64 {
        self.messages
    }

    /// The total bytes of all messages, as [`message_size`] counts them.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of deleted sequences between the first and the last.
    pub fn deleted(&self) -> u64 {
        let spanned = if self.last > self.first { self.last - self.first + 1 } else { 0 };
        spanned.saturating_sub(self.messages)
    }

    /// The number of subjects that have a message.
    pub fn subjects(&self) -> usize {
        self.subjects.len()
    }

    /// Whether the stream has this message. A stream without gaps needs no lookup.
    pub(crate) fn contains(&self, sequence: Sequence) -> bool {
        let sequence = sequence.get();
        if self.messages == 0 || self.deleted() > 0 {
            self.subjects.step();
            let (number, offset) = place(sequence);
            return self.chunk(number).is_some_and(|chunk| chunk.contains(offset));
        }
        (self.first..=self.last).contains(&sequence)
    }

    /// The metadata of a message.
    pub fn get(&self, sequence: Sequence) -> Option<IndexedMessage> {
        let row = self.slot(sequence.get())?;
        let (timestamp, size) = (row.get(Column::Timestamp), row.get(Column::Size));
        Some(IndexedMessage { timestamp: timestamp.cast_signed(), size: size as u32 })
    }

    /// The earliest and the latest possible timestamp of a message. They are equal if its row is in
    /// memory, and for the stream's first and last message.
    pub(crate) fn times_of(&self, sequence: Sequence) -> Option<(i64, i64)> {
        let (number, offset) = place(sequence.get());
        match self.chunk(number)?.page_of(offset) {
            Some(page) => Some(page.times_at(offset)),
            None => self.get(sequence).map(|message| (message.timestamp, message.timestamp)),
        }
    }

    /// Whether a message exists and has a timestamp below `nanos`.
    pub(crate) fn is_older(&self, sequence: Sequence, nanos: i64) -> Result<bool, Exhausted> {
        let Some((earliest, latest)) = self.times_of(sequence) else { return Ok(false) };
        if earliest < nanos && nanos <= latest {
            self.require(sequence)?;
        }
        Ok(latest < nanos)
    }

    /// Whether a message exists and is known to have another timestamp.
    pub(crate) fn has_other_time(&self, sequence: Sequence, nanos: i64) -> bool {
        self.times_of(sequence).is_some_and(|(earliest, latest)| nanos < earliest || latest < nanos)
    }

    /// The size of a message, or an upper bound if its row is in a page.
    pub(crate) fn max_size_of(&self, sequence: Sequence) -> Option<u32> {
        let (number, offset) = place(sequence.get());
        let chunk = self.chunk(number)?;
        self.subjects.step();
        let size = chunk.get(offset).map(|row| row.get(Column::Size) as u32);
        size.or_else(|| Some(chunk.page_of(offset)?.max_size))
    }

    /// A message's size and its subject's next message, unless its row is in a page.
    pub(super) fn size_and_successor(&self, sequence: Sequence) -> Option<(u64, Option<Sequence>)> {
        let (number, offset) = place(sequence.get());
        let size = self.chunk(number)?.get(offset)?.get(Column::Size);
        Some((size, self.after(sequence.get()).map(Sequence::new)))
    }

    /// The messages from a sequence on, each with its subject's number unless that is in a page.
    fn oldest_first(&self, from: u64) -> impl Iterator<Item = (u64, Option<u32>)> {
        let (first, offset) = place(from);
        let tail = (self.tail_number >= first).then_some((&self.tail_number, &self.tail));
        self.sealed.range(first..).chain(tail).flat_map(move |(number, chunk)| {
            let rows = chunk.oldest_first(if *number == first { offset } else { 0 });
            rows.map(move |(at, row)| (number * CHUNK + at as u64, row.map(Row::subject)))
        })
    }

    fn newest_first(&self) -> impl Iterator<Item = (Sequence, Option<u32>)> {
        let tail = core::iter::once((&self.tail_number, &self.tail));
        tail.chain(self.sealed.iter().rev()).flat_map(|(number, chunk)| {
            let sequence = move |at: usize| Sequence::new(number * CHUNK + at as u64);
            chunk.newest_first().map(move |(at, row)| (sequence(at), row.map(Row::subject)))
        })
    }

    /// A message's subject, and the number of messages on that subject.
    pub fn subject_of(&self, sequence: Sequence) -> Option<(&[u8], u64)> {
        let subject = self.subjects.get(self.slot(sequence.get())?.subject())?;
        Some((subject.text(), subject.messages))
    }

    /// The number of messages on a subject.
    pub fn messages_of(&self, subject: &[u8]) -> u64 {
        let number = self.subjects.find(subject);
        number.and_then(|number| self.subjects.get(number)).map_or(0, |subject| subject.messages)
    }

    /// The oldest message of this message's subject, if the subject has more than `max`.
    pub fn oldest_beyond(&self, sequence: Sequence, max: u64) -> Option<Sequence> {
        let subject = self.subjects.get(self.slot(sequence.get())?.subject())?;
        (subject.messages > max).then_some(subject.first)
    }

    /// A subject's oldest message, if the subject has at least `count`.
    pub(super) fn oldest_at(&self, subject: &[u8], count: u64) -> Option<Sequence> {
        let subject = self.subjects.get(self.subjects.find(subject)?)?;
        (subject.messages >= count).then_some(subject.first)
    }

    /// The number of messages in `first..=last`. The cost is linear in the chunks of the range.
    pub fn count(&self, first: Sequence, last: Sequence) -> u64 {
        let (first, last) = (first.get().max(self.first), last.get().min(self.last));
        if first > last {
            return 0;
        }
        let ((from, start), (to, end)) = (place(first), place(last));
        let live = |(number, chunk): (&u64, &Chunk)| {
            let start = if *number == from { start } else { 0 };
            let end = if *number == to { end + 1 } else { CHUNK as usize };
            if end - start == CHUNK as usize {
                return chunk.live() as u64;
            }
            let inside = chunk.bits().into_iter().zip(ones(start, end));
            inside.map(|(there, wanted)| u64::from((there & wanted).count_ones())).sum()
        };
        let tail = (from..=to).contains(&self.tail_number);
        let tail = tail.then_some((&self.tail_number, &self.tail));
        self.sealed.range(from..=to).chain(tail).map(live).sum()
    }

    /// Whether every sequence in `first..=last` has a message or a bit in `gone`. The range must
    /// lie within one chunk.
    pub fn has_all_but(&self, gone: &Bits, first: Sequence, last: Sequence) -> bool {
        let ((number, start), (_, end)) = (place(first.get()), place(last.get()));
        let here = self.chunk(number).map_or([0; _], Chunk::bits);
        let mut words = ones(start, end + 1).into_iter().zip(here).zip(gone);
        words.all(|((wanted, here), gone)| wanted & !(here | gone) == 0)
    }

    /// The end of the longest range from `first` that stays within `messages` and `bytes`. The
    /// range includes at least one message if there is one.
    pub fn reach(&self, first: Sequence, messages: usize, bytes: u64) -> Sequence {
        let (mut next, mut left) = (first, bytes);
        for count in 0..messages {
            let Some(found) = self.at_or_after(next) else { return self.last() };
            let size = self.max_size_of(found).map_or(0, u64::from);
            if count > 0 && size > left {
                // With the exact sizes, the next range may be longer.
                _ = self.require(found);
                return found.previous();
            }
            left = left.saturating_sub(size);
            next = found.next();
        }
        self.at_or_after(next).map_or(self.last(), Sequence::previous)
    }

    /// The first message at or after a sequence.
    pub fn at_or_after(&self, sequence: Sequence) -> Option<Sequence> {
        let (number, offset) = place(sequence.get().max(self.first));
        if let Some(found) = self.chunk(number).and_then(|chunk| chunk.at_or_after(offset)) {
            return Some(Sequence::new(number * CHUNK + found as u64));
        }
        let sealed = self.sealed.range(number.saturating_add(1)..).next();
        let tail = (self.tail_number > number).then_some((&self.tail_number, &self.tail));
        let (number, chunk) = sealed.or(tail)?;
        chunk.at_or_after(0).map(|found| Sequence::new(number * CHUNK + found as u64))
    }

    /// The last message at or before a sequence.
    pub(crate) fn at_or_before(&self, sequence: Sequence) -> Option<Sequence> {
        let (number, offset) = place(sequence.get());
        let tail = (self.tail_number <= number).then_some((&self.tail_number, &self.tail));
        tail.into_iter().chain(self.sealed.range(..=number).rev()).find_map(|(own, chunk)| {
            let (found, _) = chunk.newest_first().find(|(at, _)| *own < number || *at <= offset)?;
            Some(Sequence::new(own * CHUNK + found as u64))
        })
    }

    /// Appends a message. Skipped sequences count as deleted. Returns false if `sequence` is not
    /// after the last, if `size` is zero, or if the subject has over 65,535 bytes.
    #[must_use]
    pub fn append(&mut self, sequence: Sequence, subject: &[u8], size: u32, time: i64) -> bool {
        if sequence.get() <= self.last || size == 0 || subject.len() > subjects::MAX_LENGTH {
            return false;
        }
        let number = self.subjects.intern(subject);
        self.push(sequence.get(), number, size, time);
        true
    }

    fn push(&mut self, sequence: u64, number: u32, size: u32, time: i64) {
        self.skip_to(Sequence::new(sequence - 1));
        self.grow_to(sequence);
        let before = self.link_after(number, sequence);
        self.tail.push([time.cast_unsigned(), number.into(), size.into(), before, 0]);
        if self.messages == 0 {
            self.first = sequence;
        }
        self.last = sequence;
        self.messages += 1;
        self.bytes += u64::from(size);
    }

    /// Raises the last sequence without adding a message. Never lowers it.
    pub fn skip_to(&mut self, last: Sequence) {
        let last = last.get();
        if last <= self.last {
            return;
        }
        let (number, offset) = place(last);
        if self.messages == 0 {
            self.first = last.saturating_add(1);
            self.sealed.clear();
            self.start_tail(last.saturating_add(1));
        } else if number == self.tail_number {
            self.tail.skip_to(offset + 1);
        } else {
            self.seal_tail(last.saturating_add(1));
        }
        self.last = last;
    }

    /// Removes a message, advancing the first sequence if needed. Returns whether it existed.
    pub fn remove(&mut self, sequence: Sequence) -> bool {
        let removed = self.take(sequence.get());
        if removed && sequence.get() == self.first {
            self.move_first();
        }
        removed
    }

    /// Removes every message below `first`, and advances the first sequence to the next remaining
    /// message. Beyond the end, the last sequence moves too, as in nats-server's `Compact`. Returns
    /// the number of removed messages.
    pub fn compact(&mut self, first: Sequence) -> u64 {
        let target = first.get();
        if target > self.last {
            let removed = self.messages;
            self.clear();
            self.skip_to(first.previous());
            return removed;
        }
        let before = self.messages;
        while let Some(sequence) = self.at_or_after(Sequence::new(self.first)) {
            if sequence.get() >= target {
                break;
            }
            self.take(sequence.get());
            self.first = sequence.get() + 1;
        }
        self.move_first();
        before - self.messages
    }

    /// Returns to the state of a stream that never had a message.
    pub(super) fn reset(&mut self) {
        self.last = 0;
        self.clear();
        self.first = 0;
    }

    /// Removes every message.
    pub fn clear(&mut self) {
        let visits = self.drain().count();
        self.subjects.meter.visit(visits);
    }

    /// Counts this index's work in a node's meter.
    pub(super) fn count_work(&mut self, meter: Meter) {
        self.subjects.meter = meter;
    }

    /// Removes every message in constant time, and returns their memory.
    pub(super) fn drain(&mut self) -> impl Garbage + use<> {
        let chunks = core::mem::take(&mut self.sealed).into_values().map(drop);
        let garbage = chunks.chain(self.subjects.clear());
        self.removals.lose_track();
        self.has_stale_pages |= self.paging.take().is_some();
        self.messages = 0;
        self.bytes = 0;
        self.first = self.last.saturating_add(1);
        self.start_tail(self.first);
        garbage
    }

    /// The first sequence that leaves exactly `keep` messages, or `None` if there are no more than
    /// that.
    pub fn cut_to_keep(&self, keep: u64) -> Option<Sequence> {
        if keep >= self.messages {
            return None;
        }
        if keep == 0 {
            return Some(self.last().next());
        }
        let mut later = keep - 1;
        let tail = core::iter::once((&self.tail_number, &self.tail));
        for (number, chunk) in tail.chain(self.sealed.iter().rev()) {
            let live = chunk.live() as u64;
            if later < live {
                // A chunk has at most 2,048 messages.
                let (found, _) = chunk.newest_first().nth(later as usize)?;
                return Some(Sequence::new(number * CHUNK + found as u64));
            }
            later -= live;
        }
        None
    }

    /// The deleted sequences between the first and the last, in ascending order. The result depends
    /// only on the current messages, not on their history. Empty chunks merge into runs.
    pub fn deleted_parts(&self) -> impl Iterator<Item = Deleted> + '_ {
        let mut chunks = self
            .sealed
            .iter()
            .chain(core::iter::once((&self.tail_number, &self.tail)))
            .filter(|(_, chunk)| chunk.live() > 0)
            .peekable();
        let end = self.last.saturating_add(1);
        let mut next = if self.deleted() == 0 { end } else { self.first };
        core::iter::from_fn(move || {
            while next < end {
                let (number, offset) = place(next);
                let chunk_end = (number + 1).saturating_mul(CHUNK).min(end);
                let Some((_, chunk)) = chunks.next_if(|(found, _)| **found == number) else {
                    // This chunk is empty: emit a run up to the next chunk with messages.
                    let until = chunks.peek().map_or(end, |(found, _)| **found * CHUNK);
                    let run = Deleted::Run(Sequence::new(next), Sequence::new(until - 1));
                    next = until;
                    return Some(run);
                };
                let mut bits = ones(offset, (chunk_end - number * CHUNK) as usize);
                for (bits, there) in bits.iter_mut().zip(chunk.bits()) {
                    *bits &= !there;
                }
                next = chunk_end;
                if bits != [0; _] {
                    return Some(Deleted::Bits { base: Sequence::new(number * CHUNK), bits });
                }
            }
            None
        })
    }

    fn chunk(&self, number: u64) -> Option<&Chunk> {
        if number == self.tail_number { Some(&self.tail) } else { self.sealed.get(&number) }
    }

    /// A message's row, which the caller has [required](Self::require).
    fn slot(&self, sequence: u64) -> Option<Row<'_>> {
        self.subjects.step();
        let (number, offset) = place(sequence);
        let chunk = self.chunk(number)?;
        debug_assert!(chunk.page_of(offset).is_none(), "the row of {sequence} is in a page");
        chunk.get(offset)
    }

    /// Sets the distance from a message to a neighbour on its subject.
    fn link(&mut self, sequence: u64, column: Column, neighbour: Option<u64>) {
        let (number, offset) = place(sequence);
        let tail = (number == self.tail_number).then_some(&mut self.tail);
        if let Some(chunk) = tail.or_else(|| self.sealed.get_mut(&number))
            && chunk.set(offset, column, neighbour.map_or(0, |other| other.abs_diff(sequence)))
        {
            self.want(number);
        }
    }

    /// Prepares the tail for the next sequence.
    fn grow_to(&mut self, sequence: u64) {
        if sequence / CHUNK != self.tail_number {
            self.seal_tail(sequence);
        }
    }

    fn seal_tail(&mut self, next: u64) {
        let (number, offset) = place(next);
        let mut tail = core::mem::replace(&mut self.tail, Chunk::new(offset));
        if tail.live() > 0 {
            tail.seal();
            self.add_sealed(tail);
        }
        self.tail_number = number;
    }

    /// Adds a chunk with the tail's number.
    fn add_sealed(&mut self, chunk: Chunk) {
        self.sealed.insert(self.tail_number, chunk);
        self.paging.iter_mut().for_each(|paging| paging.chunk_sealed(self.tail_number));
        if let Some(chunk) = self.sealed.values_mut().nth_back(RECENT_CHUNKS) {
            chunk.pack();
        }
    }

    fn start_tail(&mut self, next: u64) {
        let (number, offset) = place(next);
        self.tail = Chunk::new(offset);
        self.tail_number = number;
    }

    /// Links a message after its subject's newest, and returns the distance to that one.
    fn link_after(&mut self, number: u32, sequence: u64) -> u64 {
        let before = self.subjects.add_message(number, Sequence::new(sequence));
        let Some(before) = before.map(Sequence::get) else { return 0 };
        self.link(before, Column::After, Some(sequence));
        sequence - before
    }

    fn before(&self, sequence: u64) -> Option<u64> {
        let distance = self.slot(sequence)?.get(Column::Before);
        (distance > 0).then(|| sequence - distance)
    }

    fn after(&self, sequence: u64) -> Option<u64> {
        let distance = self.slot(sequence)?.get(Column::After);
        (distance > 0).then(|| sequence + distance)
    }

    /// Removes a message from its chunk and its subject, without moving the first sequence.
    fn take(&mut self, sequence: u64) -> bool {
        let Some(row) = self.slot(sequence) else { return false };
        let [_, subject, size, before, after] = row.values();
        self.subjects.meter.remove();
        let before = (before > 0).then(|| sequence - before);
        self.unlink(sequence, subject as u32, before, (after > 0).then(|| sequence + after));
        let (number, offset) = place(sequence);
        if number == self.tail_number {
            // The tail grows, so it stays dense.
            self.tail.remove(offset);
        } else if let Some(chunk) = self.sealed.get_mut(&number) {
            chunk.remove(offset);
            if chunk.live() == 0 {
                self.sealed.remove(&number);
                self.paging.iter_mut().for_each(|paging| paging.chunk_emptied(number));
            } else if chunk.is_mostly_holes() {
                chunk.seal();
            }
        }
        self.messages -= 1;
        self.bytes -= size;
        true
    }

    fn unlink(&mut self, sequence: u64, number: u32, before: Option<u64>, after: Option<u64>) {
        if let Some(before) = before {
            self.link(before, Column::After, after);
        }
        if let Some(after) = after {
            self.link(after, Column::Before, before);
        }
        let emptied = before.is_none() && after.is_none();
        let (before, after) = (before.unwrap_or(0), after.unwrap_or(0));
        self.subjects.remove_message(number, Sequence::new(before), Sequence::new(after));
        self.record(Removal { sequence, before, after, subject: number, emptied });
    }

    /// Moves the first sequence to the first remaining message.
    fn move_first(&mut self) {
        match self.at_or_after(Sequence::ZERO) {
            Some(first) => self.first = first.get(),
            // A stream that never had a message keeps its zero.
            None if self.last == 0 => {}
            None => {
                self.first = self.last.saturating_add(1);
                self.start_tail(self.first);
            }
        }
    }
}

#[cfg(test)]
mod paging_tests;
#[cfg(test)]
mod query_tests;
#[cfg(test)]
mod tests;
