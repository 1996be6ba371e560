//! A group's log, vote, snapshot and recovery state in memory, and the rules for changing them.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::buffered::Contents;
use crate::command::{LogChange, SnapshotFile};
use crate::event::{RecoveryStatus, TermAndVote};
use crate::ids::{ByteCount, Index, Term};

/// A snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last record that it covers.
    pub index: Index,
    /// The term of that record.
    pub term: Term,
    /// The whole file.
    pub file: Bytes,
}

/// The result of a group's [`LogChange`]s.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Log {
    /// The term and vote, if they were ever written.
    pub vote: Option<TermAndVote>,
    /// The current snapshot.
    pub snapshot: Option<Snapshot>,
    /// The temporary snapshot file.
    pub parts: Vec<u8>,
    /// The index before the first record.
    pub base: Index,
    /// The records after `base`.
    pub records: VecDeque<Bytes>,
    /// The recovery state, if it was ever written.
    pub recovery: Option<RecoveryStatus>,
}

impl Log {
    /// The index of the last record, or `base` if the log is empty.
    pub fn last(&self) -> Index {
        self.base.plus(self.records.len() as u64)
    }

    /// The first and last index; `None` if the log is empty.
    pub fn range(&self) -> Option<(Index, Index)> {
        (!self.records.is_empty()).then(|| (self.base.next(), self.last()))
    }

    /// The record at this index.
    pub fn record(&self, index: Index) -> Option<&Bytes> {
        self.records.get(length(index.get().checked_sub(self.base.next().get())?))
    }

    /// The last record that the snapshot covers; zero without a snapshot.
    pub fn snapshot_index(&self) -> Index {
        self.snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index)
    }

    /// Returns the records of a [`Command::Load`](crate::command::Command::Load).
    ///
    /// # Errors
    /// A description of the fault, if the log does not hold the whole range.
    pub fn load(&self, first: Index, last: Index, bytes: ByteCount) -> Result<Vec<Bytes>, String> {
        if first > last || first <= self.base || last > self.last() {
            let held = self.range().map_or("nothing".into(), |(a, b)| format!("{a}..={b}"));
            return Err(format!("asks for {first}..={last}, but the log has {held}"));
        }
        let range = length(first.since(self.base)) - 1..length(last.since(self.base));
        let (mut records, mut left) = (Vec::new(), bytes.get());
        for record in self.records.range(range) {
            if record.len() as u64 > left && !records.is_empty() {
                break;
            }
            left = left.saturating_sub(record.len() as u64);
            records.push(record.clone());
        }
        Ok(records)
    }

    /// Returns the chunk of a [`Command::LoadSnapshot`](crate::command::Command::LoadSnapshot).
    pub fn load_snapshot(&self, file: SnapshotFile, offset: u64, bytes: ByteCount) -> Bytes {
        let range = |size: usize| {
            let end = offset.saturating_add(bytes.get());
            length(offset).min(size)..length(end).min(size)
        };
        match (file, &self.snapshot) {
            (SnapshotFile::Current, Some(Snapshot { file, .. })) => file.slice(range(file.len())),
            (SnapshotFile::Current, None) => Bytes::new(),
            (SnapshotFile::Parts, _) => {
                Bytes::copy_from_slice(&self.parts[range(self.parts.len())])
            }
        }
    }

    /// Checks that a node may request this change.
    ///
    /// # Errors
    /// A description of what the change does wrong.
    pub fn check(&self, change: &LogChange) -> Result<(), String> {
        self.check_covered(change, self.snapshot_index())
    }

    /// Like [`check`](Self::check), if a readable snapshot covers the records up to `covered`.
    #[doc(hidden)]
    pub fn check_covered(&self, change: &LogChange, covered: Index) -> Result<(), String> {
        let (base, last, parts) = (self.base, self.last(), self.parts.len() as u64);
        Err(match change {
            LogChange::Append { index, .. } if *index != last.next() => {
                format!("appends record {index} after record {last}")
            }
            LogChange::Append { record, .. } if record.is_empty() => {
                "appends an empty record".into()
            }
            LogChange::Truncate { last: to } if *to < base => {
                format!("truncates to {to}, which is compacted: the log begins after {base}")
            }
            LogChange::Truncate { last: to } if *to > last => {
                format!("truncates to {to}, but the last record is {last}")
            }
            LogChange::Compact { through } if *through > last => {
                format!("compacts through {through}, but the last record is {last}")
            }
            LogChange::Compact { through } if *through > covered => {
                format!("compacts through {through}, but the snapshot covers only {covered}")
            }
            LogChange::Reset { last: to } if *to > covered => {
                format!(
                    "resets the log to begin after {to}, but the snapshot covers only {covered}"
                )
            }
            LogChange::TermAndVote(new) => {
                return self.vote.map_or(Ok(()), |old| check_vote(old, *new));
            }
            LogChange::Snapshot { index, .. } | LogChange::PlaceSnapshot { index, .. }
                if *index < covered =>
            {
                format!("replaces a snapshot of {covered} by an older one of {index}")
            }
            LogChange::PlaceSnapshot { length, .. } if *length != parts => {
                format!("places a snapshot of {length} bytes, but its file has {parts}")
            }
            LogChange::SnapshotPart { part, .. } if part.is_empty() => {
                "writes an empty part of a snapshot".into()
            }
            LogChange::SnapshotPart { offset, .. } if *offset != 0 && *offset != parts => {
                format!("writes a part at byte {offset} of a snapshot that has {parts}")
            }
            LogChange::Snapshot { file, .. } if file.is_empty() => {
                "writes an empty snapshot".into()
            }
            _ => return Ok(()),
        })
    }

    /// Performs a change, without [checking](Self::check) it.
    pub fn apply(&mut self, change: &LogChange) {
        match change {
            LogChange::Append { record, .. } => self.records.push_back(record.clone()),
            LogChange::Truncate { last } => self.records.truncate(length(last.since(self.base))),
            LogChange::Compact { through } => {
                let removed = length(through.since(self.base)).min(self.records.len());
                self.records.drain(..removed);
                self.base = self.base.plus(removed as u64);
            }
            LogChange::Reset { last } => (self.records, self.base) = (VecDeque::new(), *last),
            LogChange::TermAndVote(vote) => self.vote = Some(*vote),
            LogChange::Standing(recovery) => self.recovery = Some(recovery.clone()),
            LogChange::Snapshot { index, term, file } => {
                self.snapshot = Some(Snapshot { index: *index, term: *term, file: file.clone() });
            }
            LogChange::SnapshotPart { offset, part } => {
                self.parts.truncate(length(*offset));
                self.parts.extend_from_slice(part);
            }
            LogChange::PlaceSnapshot { index, term, .. } => {
                let file = core::mem::take(&mut self.parts).into();
                self.snapshot = Some(Snapshot { index: *index, term: *term, file });
            }
            LogChange::DropSnapshotParts => self.parts = Vec::new(),
        }
    }
}

impl Contents for Log {
    type Write = LogChange;

    fn perform(&mut self, change: &LogChange) {
        self.apply(change);
    }
}

/// Converts a count to `usize`, saturating on 32-bit targets.
fn length(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn check_vote(old: TermAndVote, new: TermAndVote) -> Result<(), String> {
    if new.term < old.term {
        return Err(format!("lowers the term from {} to {}", old.term, new.term));
    }
    match old.vote {
        Some(was) if new.term == old.term && new.vote != old.vote => {
            let now = new.vote.map_or("nobody".into(), |peer| peer.to_string());
            Err(format!("changes the vote of term {} from {was} to {now}", old.term))
        }
        _ => Ok(()),
    }
}
