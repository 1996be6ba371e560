//! The core's view of a group's log: where each term starts, the durable index, and a cache of
//! recent records. The driver stores the records themselves.
//!
//! A record is one append entry and occupies one index. Truncation never removes a record at or
//! below the commit index: callers check first, and this module asserts it.

pub(super) mod admission;
mod size;
mod writes;

use alloc::collections::VecDeque;
use alloc::string::String;

use bytes::Bytes;

use super::invariants::holds;
use crate::canary::inject_bug;
use crate::command::LogChange;
use crate::ids::{ByteCount, GroupId, Index, LogSize, Term, WriteId};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::wire::{Election, entry_of_kind};
use size::Sizes;
use writes::Writes;

/// A log index and the term of the record at that index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The log index.
    pub index: Index,
    /// The term of the record.
    pub term: Term,
}

impl Position {
    /// Whether a log that ends at `self` is more up-to-date than one that ends at `other`.
    pub fn is_after(self, other: Self) -> bool {
        (self.term, self.index) > (other.term, other.index)
    }
}

/// A group's log, without the bodies of older records.
#[derive(Debug)]
pub(crate) struct Log {
    group: GroupId,
    /// The record before the first: the last one that a snapshot covers, or zero.
    base: Position,
    last: Index,
    /// The first record of each term and any other with an id, ascending, so that `term` needs no disk read.
    terms: VecDeque<Election>,
    /// Appended and not yet reported durable, ascending.
    writing: VecDeque<(WriteId, Index)>,
    durable: Index,
    commit: Index,
    cache: Cache,
    /// Older records that were read back for the state machine.
    loaded: Cache,
    /// Records that are corrupt on disk, as other members have supplied them.
    replaced: SortedMap<Index, Bytes>,
    sizes: Sizes,
    writes: Writes,
}

impl Log {
    /// Creates an empty log after `base`, with a cache of up to `cache_bytes`.
    pub(crate) fn new(group: GroupId, base: Position, cache_bytes: u64) -> Self {
        Self {
            group,
            base,
            last: base.index,
            terms: VecDeque::new(),
            writing: VecDeque::new(),
            durable: base.index,
            commit: Index::ZERO,
            cache: Cache::new(cache_bytes),
            loaded: Cache::new(u64::MAX),
            replaced: SortedMap::new(),
            sizes: Sizes::default(),
            writes: Writes::after(base),
        }
    }

    /// The record before the first.
    pub(crate) const fn base(&self) -> Position {
        self.base
    }

    /// The index of the first record, or of the next one if the log is empty.
    pub(crate) const fn first(&self) -> Index {
        self.base.index.next()
    }

    /// The last record, durable or not; the base if there is none.
    pub(crate) fn last(&self) -> Position {
        Position {
            index: self.last,
            term: self.terms.back().map_or(self.base.term, |run| run.term),
        }
    }

    pub(crate) const fn writes(&self) -> &Writes {
        &self.writes
    }

    /// Notes that the startup has read the log.
    pub(super) fn note_opened(&mut self) {
        self.writes.note_opened(self.last());
    }

    /// The last record that is on disk.
    pub(crate) const fn durable(&self) -> Index {
        self.durable
    }

    /// The size of all uncompacted records.
    pub(crate) fn size(&self) -> LogSize {
        self.size_through(self.last)
    }

    /// Bytes of all uncompacted records, in constant time.
    pub(crate) const fn bytes(&self) -> u64 {
        self.sizes.bytes()
    }

    /// Approximate bytes of the records that are not durable yet.
    pub(crate) fn unwritten(&self) -> u64 {
        self.size().bytes.saturating_sub(self.size_through(self.durable).bytes)
    }

    /// Bytes of the records that are in memory.
    pub(crate) const fn cached(&self) -> ByteCount {
        ByteCount::new(self.cache.bytes + self.loaded.bytes)
    }

    /// The size that a compaction through this record would free.
    pub(crate) fn size_through(&self, index: Index) -> LogSize {
        let index = index.min(self.last);
        LogSize { records: index.since(self.base.index), bytes: self.sizes.through(index) }
    }

    /// The term of a record or of the base; `None` for any other index. Logarithmic in the number
    /// of terms.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        if let Some(last) = self.terms.back().filter(|run| run.first <= index) {
            return Some(last.term);
        }
        let runs = self.terms.partition_point(|run| run.first <= index);
        runs.checked_sub(1).and_then(|run| self.terms.get(run)).map(|run| run.term)
    }

    /// Appends a record and requests its write.
    pub(crate) fn append(&mut self, term: Term, record: Bytes, out: &mut Outbox) -> WriteId {
        let index = self.last.next();
        self.note(term, &record);
        let id = out.write(self.group, LogChange::Append { index, record });
        self.writing.push_back((id, index));
        id
    }

    /// Registers a record that was already on disk at startup.
    pub(crate) fn replay(&mut self, term: Term, record: &Bytes) {
        self.note(term, record);
        self.durable = self.last;
    }

    /// Keeps the last record in memory until it is compacted, because its copy on disk is corrupt.
    pub(crate) fn replace_last(&mut self, record: Bytes) {
        self.replaced.insert(self.last, record);
    }

    /// Returns a record whose copy on disk is corrupt.
    pub(crate) fn replaced(&self, index: Index) -> Option<&Bytes> {
        self.replaced.get(&index)
    }

    pub(crate) fn replaced_bytes(&self) -> u64 {
        self.replaced.values().map(|record| record.len() as u64).sum()
    }

    fn note(&mut self, term: Term, record: &Bytes) {
        let index = self.last.next();
        let begins_term = self.last().term != term || self.terms.is_empty();
        self.writes.note(Position { index, term }, record);
        let is_write = self.writes.last().index == index;
        if begins_term || !is_write {
            let id = entry_of_kind(record, Election::ENTRY).and_then(|id| id.try_into().ok());
            let id = id.map_or(0, u64::from_le_bytes);
            if begins_term || id != 0 {
                self.terms.push_back(Election { term, first: index, id });
            }
        }
        self.sizes.push(index, record.len() as u64);
        self.cache.push(index, record.clone());
        self.last = index;
    }

    /// The terms of the records.
    pub(super) fn elections(&self) -> impl Iterator<Item = Election> {
        self.terms.iter().copied()
    }

    /// Removes every record after `last`.
    pub(crate) fn truncate(&mut self, last: Index, out: &mut Outbox) {
        let commit = self.commit;
        let allowed = last >= commit;
        inject_bug!(out, TruncationTakesCommitted, allowed = true);
        assert!(allowed, "a committed record is never removed: {last} < {commit}");
        assert!(last >= self.base.index, "truncation never reaches into the snapshot");
        if last >= self.last {
            return;
        }
        out.write(self.group, LogChange::Truncate { last });
        self.forget_after(last);
        inject_bug!(out, CacheOutlivesTruncation, { return });
        self.uncache_after(last);
    }

    /// Like [`truncate`](Self::truncate), but leaves the disk as it is.
    pub(crate) fn unread_after(&mut self, last: Index) {
        self.forget_after(last);
        self.uncache_after(last);
    }

    fn forget_after(&mut self, last: Index) {
        while self.terms.pop_back_if(|run| run.first > last).is_some() {}
        while self.writing.pop_back_if(|(_, index)| *index > last).is_some() {}
        self.sizes.truncate(last);
        self.replaced.retain(|index, _| *index <= last);
        self.last = last;
        self.writes.truncate(self.last());
        self.durable = self.durable.min(last);
    }

    fn uncache_after(&mut self, last: Index) {
        self.cache.truncate(last);
        self.loaded.truncate(last);
    }

    /// Removes any unreadable records after the last one from the disk.
    pub(crate) fn end_here(&self, out: &mut Outbox) {
        out.write(self.group, LogChange::Truncate { last: self.last });
    }

    /// Removes every record up to `through`, which a durable snapshot covers.
    pub(crate) fn compact(&mut self, through: Index, out: &mut Outbox) {
        let Some(term) = self.term(through) else { return };
        if through <= self.base.index {
            return;
        }
        out.write(self.group, LogChange::Compact { through });
        self.base = Position { index: through, term };
        while self.terms.get(1).is_some_and(|run| run.first <= self.first()) {
            self.terms.pop_front();
        }
        if self.last == through {
            self.terms.clear();
        }
        self.sizes.compact(through);
        self.replaced.retain(|index, _| *index > through);
        self.cache.compact(through);
    }

    /// Removes every record. The log continues after `base`, which is committed.
    pub(crate) fn reset(&mut self, base: Position, out: &mut Outbox) -> WriteId {
        self.begin_after(base);
        out.write(self.group, LogChange::Reset { last: base.index })
    }

    /// Like [`reset`](Self::reset), but leaves the disk as it is.
    pub(crate) fn begin_after(&mut self, base: Position) {
        *self = Self { commit: base.index, ..Self::new(self.group, base, self.cache.max_bytes) };
    }

    /// Marks every write up to `through` as durable.
    pub(crate) fn written(&mut self, through: WriteId) {
        while let Some((_, index)) = self.writing.pop_front_if(|(id, _)| *id <= through) {
            self.durable = index;
        }
    }

    /// Returns a cached record, or `None` if it must be loaded from disk.
    pub(crate) fn record(&self, index: Index) -> Option<&Bytes> {
        self.cache.get(index).or_else(|| self.loaded.get(index)).or_else(|| self.replaced(index))
    }

    /// Returns a description of the first violated invariant, if any.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let (base, durable, last) = (self.base.index, self.durable, self.last);
        holds!(base <= durable, "{base} is compacted, but only {durable} is durable");
        holds!(durable <= last, "{durable} is durable, but the log ends at {last}");
        let (writing, unwritten) = (self.writing.len() as u64, last.since(durable));
        holds!(writing == unwritten, "{unwritten} records are not on disk, {writing} in flight");
        let ascend = |(a, b): (&Election, &Election)| a.first < b.first && a.term <= b.term;
        let terms = self.terms.iter().zip(self.terms.iter().skip(1)).all(ascend);
        holds!(terms, "terms decrease: {:?}", self.terms);
        let first = self.terms.front().map_or(last.next(), |run| run.first);
        holds!(first <= self.first() || last == base, "records before {first} have no term");
        holds!(self.cache.ends_at(last), "the newest records in memory do not end at {last}");
        Ok(())
    }

    /// Caches the records that the state machine needs next, replacing the previous ones. Their
    /// size is limited to that of one load.
    pub(crate) fn keep_loaded(&mut self, first: Index, records: &[Bytes]) {
        self.loaded = Cache::new(u64::MAX);
        for (index, record) in (first.get()..).map(Index::new).zip(records) {
            if index <= self.last {
                self.loaded.push(index, record.clone());
            }
        }
    }

    /// Frees the cached records up to `through`, and the oldest beyond `max_bytes`.
    pub(crate) fn evict(&mut self, through: Index, max_bytes: u64) {
        self.cache.compact(through);
        self.cache.shrink_to(max_bytes);
    }

    /// Frees the records that were read back, up to `through`.
    pub(crate) fn evict_loaded(&mut self, through: Index) {
        self.loaded.compact(through);
    }

    /// Frees the records in memory, all of which must be durable. They are loaded again on demand.
    pub(crate) fn release_memory(&mut self) {
        self.cache = Cache::new(self.cache.max_bytes);
        self.loaded = Cache::new(u64::MAX);
        self.release_queues();
    }

    pub(crate) fn release_queues(&mut self) {
        self.writing.shrink_to_fit();
        self.terms.shrink_to_fit();
        self.sizes.shrink_to_fit();
    }

    pub(crate) const fn commit(&self) -> Index {
        self.commit
    }

    /// Raises the commit index to a record of the log. A lower index has no effect.
    pub(super) fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            assert!(index <= self.last, "{index} is committed, but the log ends at {}", self.last);
            self.commit = index;
        }
    }

    /// Sets the commit index at a start or after a loss. A damaged disk may claim any index.
    pub(super) const fn restore_commit(&mut self, index: Index) {
        self.commit = index;
    }

    /// Whether this is a record of the log, or its base.
    pub(super) fn contains(&self, position: Position) -> bool {
        self.term(position.index) == Some(position.term)
    }
}

/// A cache of the newest records, limited in bytes.
#[derive(Debug)]
struct Cache {
    first: Index,
    records: VecDeque<Bytes>,
    bytes: u64,
    max_bytes: u64,
}

impl Cache {
    const fn new(max_bytes: u64) -> Self {
        Self { first: Index::new(1), records: VecDeque::new(), bytes: 0, max_bytes }
    }

    fn push(&mut self, index: Index, record: Bytes) {
        if self.records.is_empty() {
            self.first = index;
        }
        self.bytes += record.len() as u64;
        self.records.push_back(record);
        self.shrink_to(self.max_bytes);
    }

    /// Drops the oldest records, but never the newest.
    fn shrink_to(&mut self, max_bytes: u64) {
        while self.bytes > max_bytes && self.records.len() > 1 {
            self.drop_front();
        }
    }

    fn drop_front(&mut self) {
        if let Some(record) = self.records.pop_front() {
            self.bytes -= record.len() as u64;
            self.first = self.first.next();
        }
    }

    fn get(&self, index: Index) -> Option<&Bytes> {
        let place = index.get().checked_sub(self.first.get())?;
        self.records.get(usize::try_from(place).ok()?)
    }

    /// Whether the cache is empty or its newest record is `last`.
    fn ends_at(&self, last: Index) -> bool {
        self.records.is_empty() || self.first.plus(self.records.len() as u64 - 1) == last
    }

    fn truncate(&mut self, last: Index) {
        while !self.records.is_empty() && self.first.plus(self.records.len() as u64 - 1) > last {
            if let Some(record) = self.records.pop_back() {
                self.bytes -= record.len() as u64;
            }
        }
    }

    fn compact(&mut self, through: Index) {
        while !self.records.is_empty() && self.first <= through {
            self.drop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(terms: &[u64]) -> (Log, Outbox) {
        let mut out = Outbox::new();
        let mut log = Log::new(GroupId(0), Position::default(), 30);
        for term in terms {
            log.append(Term::new(*term), Bytes::from_static(b"0123456789"), &mut out);
        }
        (log, out)
    }

    #[test]
    fn terms_are_known_without_the_records() {
        let (mut log, mut out) = log(&[1, 1, 2, 4, 4]);
        let terms = |log: &Log| (0..=6).map(|i| log.term(Index::new(i)).map(Term::get)).collect();
        let known: alloc::vec::Vec<_> = terms(&log);
        assert_eq!(known, [Some(0), Some(1), Some(1), Some(2), Some(4), Some(4), None]);
        log.compact(Index::new(2), &mut out);
        let known: alloc::vec::Vec<_> = terms(&log);
        assert_eq!(known, [None, None, Some(1), Some(2), Some(4), Some(4), None]);
        log.truncate(Index::new(3), &mut out);
        assert_eq!(log.last(), Position { index: Index::new(3), term: Term::new(2) });
        log.compact(Index::new(3), &mut out);
        assert_eq!(log.last(), Position { index: Index::new(3), term: Term::new(2) });
        assert_eq!(log.first(), Index::new(4));
    }

    #[test]
    fn a_rewritten_record_is_durable_only_by_its_own_write() {
        let (mut log, mut out) = log(&[1, 1]);
        log.truncate(Index::new(1), &mut out);
        let rewrite = log.append(Term::new(2), Bytes::from_static(b"new"), &mut out);
        log.written(WriteId::new(2));
        assert_eq!(log.durable(), Index::new(1));
        log.written(rewrite);
        assert_eq!(log.durable(), Index::new(2));
    }

    #[test]
    fn a_log_that_contradicts_itself_is_found() {
        let (mut log, mut out) = log(&[1, 1, 2]);
        assert_eq!(log.check_invariants(), Ok(()));
        log.written(WriteId::new(1));
        log.truncate(Index::new(2), &mut out);
        assert_eq!(log.check_invariants(), Ok(()));
        let found = |spoil: fn(&mut Log)| {
            let (mut log, _) = self::log(&[1, 1, 2]);
            spoil(&mut log);
            log.check_invariants().unwrap_err()
        };
        assert!(found(|log| log.durable = Index::new(1)).contains("2 records are not on disk"));
        assert!(found(|log| log.terms[1].term = Term::ZERO).contains("terms decrease"));
        assert!(found(|log| drop(log.cache.records.pop_back())).contains("do not end at 3"));
    }

    #[test]
    fn the_cache_keeps_the_newest_and_forgets_what_was_truncated() {
        let (mut log, mut out) = log(&[1, 1, 1, 1]);
        assert!(log.record(Index::new(1)).is_none());
        assert!(log.record(Index::new(2)).is_some());
        log.truncate(Index::new(2), &mut out);
        assert!(log.record(Index::new(3)).is_none());
        log.append(Term::new(2), Bytes::from_static(b"new"), &mut out);
        assert_eq!(log.record(Index::new(3)).map(Bytes::len), Some(3));
    }

    #[test]
    #[should_panic(expected = "a committed record is never removed")]
    fn truncating_below_the_commit_index_is_a_bug() {
        let (mut log, mut out) = log(&[1, 1, 1]);
        log.commit_to(Index::new(2));
        log.truncate(Index::new(1), &mut out);
    }

    #[test]
    fn the_commit_index_only_rises() {
        let (mut log, _) = log(&[1, 1, 1]);
        log.commit_to(Index::new(2));
        log.commit_to(Index::new(1));
        assert_eq!(log.commit(), Index::new(2));
    }

    #[test]
    #[should_panic(expected = "but the log ends at 1")]
    fn committing_past_the_end_is_a_bug() {
        log(&[1]).0.commit_to(Index::new(2));
    }
}
