//! A group's log on a simulated disk: the [in-memory log](memory::Log) of the core, with injected
//! corruption and the digests that the checkers compare.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::command::{LogChange, SnapshotFile as Which};
use jetwake::event::{Damage, Damaged, Event, Failure, RecoveryStatus, TermAndVote};
use jetwake::ids::{ByteCount, Index, LoadId};
use jetwake::internals::memory::Contents;
use jetwake::memory;

use crate::ledger;

pub(crate) use jetwake::memory::Snapshot as SnapshotFile;

/// The contents of a log, and its corruption.
#[derive(Clone, Debug, Default)]
pub struct Log {
    pub(crate) data: memory::Log,
    /// The [`ledger::digest_of`] of each record.
    digests: VecDeque<Option<u64>>,
    corruption: Corruption,
}

/// The unreadable parts of a log.
#[derive(Clone, Debug, Default)]
struct Corruption {
    votes: bool,
    snapshot: bool,
    records: BTreeSet<Index>,
    /// Whether the file with the records is missing.
    missing: bool,
}

impl Log {
    pub const fn vote(&self) -> Option<TermAndVote> {
        self.data.vote
    }

    /// The recovery state, if one was written.
    pub const fn standing(&self) -> Option<&RecoveryStatus> {
        self.data.recovery.as_ref()
    }

    /// Whether the recovery state says that votes or acknowledged records may be lost.
    pub const fn is_impaired(&self) -> bool {
        matches!(self.data.recovery, Some(RecoveryStatus::Impaired(_)))
    }

    /// Whether everything that was written is readable.
    pub fn is_sound(&self) -> bool {
        let Corruption { votes, snapshot, records, missing } = &self.corruption;
        !(*votes || *snapshot || *missing) && records.is_empty()
    }

    /// The damage that a starting process finds.
    pub fn damage(&self) -> Vec<Damaged> {
        let found = |file: &str, what: String| Damage { file: file.into(), offset: Some(0), what };
        let mut damage = Vec::new();
        if self.corruption.votes {
            damage.push(Damaged::Vote(found("votes", "neither slot is whole".into())));
        }
        if self.data.snapshot.is_none() && self.data.base > Index::ZERO {
            let what = format!("no snapshot, but the log begins behind {}", self.data.base);
            damage.push(Damaged::Snapshot(found("snapshot", what)));
        }
        if self.corruption.missing {
            damage.push(Damaged::Log(found("log", "the file is missing".into())));
        } else if let Some(index) = self.corruption.records.first() {
            let what = format!("record {index}: wrong checksum");
            damage.push(Damaged::Log(found("log", what)));
        }
        damage
    }

    /// Notes the damage that an engine has reported at its start.
    pub(crate) fn note_damage(&mut self, damage: &[Damaged]) {
        for damaged in damage {
            match damaged {
                Damaged::Vote(_) => self.corruption.votes = true,
                Damaged::Snapshot(_) => self.corruption.snapshot = self.data.snapshot.is_none(),
                Damaged::Log(_) => self.corruption.missing = true,
                _ => {}
            }
        }
    }

    /// Whether the member has lost nothing but the contents of some records.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_all_files()
            && matches!(self.standing(), Some(RecoveryStatus::Whole | RecoveryStatus::Rejoining))
    }

    /// Whether the votes, the snapshot and the file with the records are readable.
    pub(crate) const fn has_all_files(&self) -> bool {
        let Corruption { votes, snapshot, missing, .. } = self.corruption;
        !(votes || snapshot || missing)
    }

    /// The unreadable records.
    pub(crate) fn corrupt(&self) -> impl Iterator<Item = Index> {
        self.corruption.records.iter().copied()
    }

    /// The changes that appended the records from this one on.
    pub(crate) fn appends_from(&self, first: Index) -> impl Iterator<Item = LogChange> {
        let append = |index| Some(LogChange::Append { index, record: self.record(index)?.clone() });
        (first.get()..=self.last().get()).map(Index::new).filter_map(append)
    }

    pub(crate) fn first_corrupt(&self) -> Option<Index> {
        self.corruption.records.first().copied()
    }

    pub fn is_readable(&self, index: Index) -> bool {
        !self.corruption.records.contains(&index)
    }

    /// Corrupts both vote slots.
    pub fn lose_votes(&mut self) {
        self.data.vote = None;
        self.corruption.votes = true;
    }

    pub fn spoil_record(&mut self, index: Index) {
        self.corruption.records.insert(index);
    }

    /// Deletes the file with the records.
    pub fn lose_records(&mut self) {
        self.data.records.clear();
        self.digests.clear();
        self.data.base = Index::ZERO;
        self.corruption.records.clear();
        self.corruption.missing = true;
    }

    pub fn lose_snapshot(&mut self) {
        self.corruption.snapshot = self.data.snapshot.take().is_some();
    }

    /// Corrupts the snapshot file, unless it is already corrupt: a second change could restore it.
    pub fn spoil_snapshot(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        if let Some(snapshot) = self.data.snapshot.as_mut().filter(|_| !self.corruption.snapshot) {
            let mut file = snapshot.file.to_vec();
            change(&mut file);
            snapshot.file = file.into();
            self.corruption.snapshot = true;
        }
    }

    /// Corrupts the snapshot that is being written in parts.
    pub fn spoil_part(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        change(&mut self.data.parts);
    }

    pub const fn snapshot(&self) -> Option<&SnapshotFile> {
        self.data.snapshot.as_ref()
    }

    /// Reads from a snapshot file. Returns fewer bytes at its end, and none if it does not exist.
    pub fn snapshot_bytes(&self, file: Which, from: u64, most: u64) -> Bytes {
        self.data.load_snapshot(file, from, ByteCount::new(most))
    }

    /// The last record that the snapshot covers, or zero without a readable one.
    pub fn snapshot_index(&self) -> Index {
        if self.corruption.snapshot { Index::ZERO } else { self.data.snapshot_index() }
    }

    /// The index before the first record.
    pub const fn base(&self) -> Index {
        self.data.base
    }

    /// The index of the last record, or the base if the log is empty.
    pub fn last(&self) -> Index {
        self.data.last()
    }

    pub fn range(&self) -> Option<(Index, Index)> {
        self.data.range()
    }

    pub fn record(&self, index: Index) -> Option<&Bytes> {
        self.data.record(index)
    }

    /// Every record, with its index.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Index, &Bytes)> {
        (self.base().next().get()..).map(Index::new).zip(&self.data.records)
    }

    /// The digest of a record; `None` if it is missing or cannot be decoded.
    pub fn digest(&self, index: Index) -> Option<u64> {
        let position = index.get().checked_sub(self.base().next().get())?;
        *self.digests.get(usize::try_from(position).ok()?)?
    }

    /// Completes a load: it stops before the first unreadable record, and fails at that one.
    pub(crate) fn load(
        &self,
        load: LoadId,
        (first, last): (Index, Index),
        bytes: ByteCount,
        is_readable: impl Fn(Index) -> bool,
    ) -> Result<Event, String> {
        let loaded = self.data.load(first, last, bytes);
        let mut records = loaded.map_err(|what| format!("load {load} {what}"))?;
        let indexes = (0..records.len() as u64).map(|offset| first.plus(offset));
        records.truncate(indexes.take_while(|index| is_readable(*index)).count());
        if records.is_empty() {
            let what = format!("record {first}: wrong checksum");
            let failure = Failure::Damaged(Damage { file: "log".into(), offset: None, what });
            return Ok(Event::LoadFailed { load, failure });
        }
        Ok(Event::Loaded { load, records })
    }

    /// Describes how a change violates the contract of commands, if it does.
    pub fn objection(&self, change: &LogChange) -> Option<String> {
        // A member whose vote on disk may be outdated replaces it by one for itself, so that it casts
        // no other in that term. `OneVote` checks the votes that it sends.
        if let LogChange::TermAndVote(new) = change
            && self.is_impaired()
            && self.vote().is_some_and(|old| old.term == new.term && new.vote.is_some())
        {
            return None;
        }
        self.data.check_covered(change, self.snapshot_index()).err()
    }

    /// Performs a change without checking it. It removes the corruption that it overwrites.
    pub fn apply(&mut self, change: &LogChange) {
        self.data.apply(change);
        let (corruption, records) = (&mut self.corruption, self.data.records.len());
        match change {
            LogChange::Append { record, .. } => self.digests.push_back(ledger::digest_of(record)),
            LogChange::Truncate { last } => {
                self.digests.truncate(records);
                corruption.records.split_off(&last.next());
            }
            LogChange::Compact { .. } => {
                self.digests.drain(..self.digests.len() - records);
                corruption.records = corruption.records.split_off(&self.data.base.next());
            }
            LogChange::Reset { .. } => {
                self.digests.clear();
                (corruption.records, corruption.missing) = (BTreeSet::new(), false);
            }
            LogChange::TermAndVote(_) => corruption.votes = false,
            // The loss is recorded now, and the new file is in use.
            LogChange::Standing(_) => corruption.missing = false,
            LogChange::Snapshot { .. } | LogChange::PlaceSnapshot { .. } => {
                corruption.snapshot = false
            }
            _ => {}
        }
    }
}

impl Contents for Log {
    type Write = LogChange;

    fn perform(&mut self, change: &LogChange) {
        self.apply(change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::ids::{PeerId, Term};

    fn append(index: u64) -> LogChange {
        LogChange::Append { index: Index::new(index), record: Bytes::from(vec![index as u8; 3]) }
    }

    fn snapshot(index: u64) -> LogChange {
        LogChange::Snapshot {
            index: Index::new(index),
            term: Term::new(1),
            file: Bytes::from_static(b"snapshot"),
        }
    }

    fn part(offset: u64, part: &'static [u8]) -> LogChange {
        LogChange::SnapshotPart { offset, part: Bytes::from_static(part) }
    }

    fn place(index: u64, length: u64) -> LogChange {
        LogChange::PlaceSnapshot { index: Index::new(index), term: Term::new(1), length }
    }

    #[test]
    fn a_deleted_file_takes_its_corrupt_records_with_it() {
        let mut log = Log::default();
        log.spoil_record(Index::new(1));
        log.lose_records();
        assert!(log.is_readable(Index::new(1)));
    }

    #[test]
    fn a_snapshot_in_parts_replaces_the_previous_one() {
        let mut log = filled(9);
        log.apply(&snapshot(6));
        for change in [part(0, b"lost"), part(0, b"ab"), part(2, b"c"), place(8, 3)] {
            assert_eq!(log.objection(&change), None);
            log.apply(&change);
            let bytes = |which| log.snapshot_bytes(which, 1, 9);
            match log.snapshot_index().get() {
                8 => assert_eq!(
                    (&bytes(Which::Current)[..], bytes(Which::Parts).len()),
                    (&b"bc"[..], 0)
                ),
                _ => assert_eq!(bytes(Which::Current)[..], b"napshot"[..]),
            }
        }
    }

    fn filled(through: u64) -> Log {
        let mut log = Log::default();
        for index in 1..=through {
            let change = append(index);
            assert_eq!(log.objection(&change), None);
            log.apply(&change);
        }
        log
    }

    #[test]
    fn corrupting_a_snapshot_twice_does_not_restore_it() {
        let mut log = filled(10);
        log.apply(&snapshot(6));
        let whole = log.snapshot_bytes(Which::Current, 0, 100);
        for _ in 0..2 {
            log.spoil_snapshot(|file| file[0] ^= 1);
            assert_ne!(log.snapshot_bytes(Which::Current, 0, 100), whole);
        }
    }

    #[test]
    fn follows_appends_truncations_compactions_and_resets() {
        let mut log = filled(10);
        log.apply(&snapshot(6));
        for change in [
            LogChange::Compact { through: Index::new(6) },
            LogChange::Truncate { last: Index::new(8) },
        ] {
            assert_eq!(log.objection(&change), None);
            log.apply(&change);
        }
        assert_eq!(log.range(), Some((Index::new(7), Index::new(8))));
        assert_eq!(log.record(Index::new(7)).unwrap()[0], 7);
        assert_eq!((log.record(Index::new(6)), log.record(Index::new(9))), (None, None));
        log.apply(&snapshot(20));
        log.apply(&LogChange::Reset { last: Index::new(20) });
        assert_eq!((log.range(), log.last()), (None, Index::new(20)));
        assert_eq!(log.objection(&append(21)), None);
    }

    #[test]
    fn rejects_changes_that_would_make_the_log_inconsistent() {
        let mut log = filled(10);
        log.apply(&snapshot(6));
        log.apply(&LogChange::Compact { through: Index::new(5) });
        for (change, words) in [
            (append(12), "appends record 12 after record 10"),
            (LogChange::Truncate { last: Index::new(4) }, "which is compacted"),
            (LogChange::Truncate { last: Index::new(11) }, "the last record is 10"),
            (LogChange::Compact { through: Index::new(7) }, "the snapshot covers only 6"),
            (LogChange::Reset { last: Index::new(7) }, "the snapshot covers only 6"),
            (snapshot(5), "by an older one"),
            (part(1, b"b"), "a part at byte 1 of a snapshot that has 0"),
            (part(0, b""), "an empty part"),
            (place(7, 1), "of 1 bytes, but its file has 0"),
            (place(5, 0), "by an older one"),
        ] {
            let objection = log.objection(&change).expect(words);
            assert!(objection.contains(words), "{objection}");
        }
    }

    #[test]
    fn rejects_a_second_vote_and_a_lower_term() {
        let of = |term, name: Option<&str>| TermAndVote {
            term: Term::new(term),
            vote: name.map(PeerId::from_name),
        };
        let mut log = Log::default();
        log.apply(&LogChange::TermAndVote(of(3, Some("n1"))));
        for bad in [of(2, None), of(3, None), of(3, Some("n2"))] {
            assert!(log.objection(&LogChange::TermAndVote(bad)).is_some(), "{bad:?}");
        }
        for good in [of(3, Some("n1")), of(4, None), of(4, Some("n2"))] {
            assert_eq!(log.objection(&LogChange::TermAndVote(good)), None, "{good:?}");
        }
    }
}
