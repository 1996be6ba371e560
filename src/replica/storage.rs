//! The storage of a [`Replica`](super::Replica) in memory, which can lose its unsynced writes.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Input, Output};
use crate::command::{LogChange, SnapshotFile};
use crate::event::{Damage, Failure, Opened, RecoveryStatus, SnapshotFound, TermAndVote};
use crate::ids::{Index, WriteId};

/// A replica's log, vote and snapshot in memory, for tests and simulations.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage {
    /// What a load sees, and what a crash leaves.
    current: Files,
    durable: Files,
    /// The writes between the two; `None` sets the data aside.
    unsynced: Vec<Option<LogChange>>,
    /// The last write that has not been reported.
    unreported: Option<WriteId>,
    loaded: VecDeque<Input>,
}

#[derive(Clone, Debug, Default)]
struct Files {
    vote: Option<TermAndVote>,
    standing: Option<RecoveryStatus>,
    /// The index before the first record.
    base: Index,
    records: VecDeque<Bytes>,
    snapshot: Option<Bytes>,
    /// The snapshot that is being received.
    parts: Vec<u8>,
}

impl Files {
    fn change(&mut self, change: Option<LogChange>) {
        let Some(change) = change else { return *self = Self::default() };
        match change {
            LogChange::Append { index, record } => {
                if self.records.is_empty() {
                    self.base = index.previous();
                }
                self.records.push_back(record);
            }
            LogChange::Truncate { last } => self.records.truncate(self.count_through(last)),
            LogChange::Compact { through } => {
                self.records.drain(..self.count_through(through));
                self.base = self.base.max(through);
            }
            LogChange::Reset { last } => {
                self.records.clear();
                self.base = last;
            }
            LogChange::TermAndVote(vote) => self.vote = Some(vote),
            LogChange::Standing(standing) => self.standing = Some(standing),
            LogChange::Snapshot { file, .. } => self.snapshot = Some(file),
            LogChange::SnapshotPart { offset, part } => {
                self.parts.truncate(usize::try_from(offset).unwrap_or(usize::MAX));
                self.parts.extend_from_slice(&part);
            }
            LogChange::PlaceSnapshot { .. } => {
                self.snapshot = Some(core::mem::take(&mut self.parts).into())
            }
            LogChange::DropSnapshotParts => self.parts.clear(),
        }
    }

    /// The number of records up to an index.
    fn count_through(&self, index: Index) -> usize {
        usize::try_from(index.since(self.base)).unwrap_or(usize::MAX).min(self.records.len())
    }

    fn load(&self, first: Index, last: Index, max_bytes: u64) -> Vec<Bytes> {
        let end = if first > self.base { self.count_through(last) } else { 0 };
        let (mut records, mut bytes) = (Vec::new(), 0);
        for record in self.records.range(self.count_through(first.previous()).min(end)..end) {
            bytes += record.len() as u64;
            if bytes > max_bytes && !records.is_empty() {
                break;
            }
            records.push(record.clone());
        }
        records
    }

    fn load_snapshot(&self, file: SnapshotFile, offset: u64, bytes: u64) -> Bytes {
        let file = match file {
            SnapshotFile::Current => self.snapshot.as_deref().unwrap_or_default(),
            SnapshotFile::Parts => &self.parts,
        };
        let within = |position: u64| position.min(file.len() as u64) as usize;
        Bytes::copy_from_slice(&file[within(offset)..within(offset.saturating_add(bytes))])
    }
}

impl MemoryStorage {
    /// Returns what [`Replica::start`](super::Replica::start) needs. Like a power cut, that loses the
    /// writes since the last [`sync`](Self::sync).
    pub fn open(&mut self) -> Opened {
        self.durable.parts.clear();
        let durable = core::mem::take(&mut self.durable);
        *self = Self { current: durable.clone(), durable, ..Self::default() };
        let Files { vote, standing, base, records, snapshot, .. } = &self.durable;
        Opened {
            vote: *vote,
            snapshot: snapshot.clone().map(SnapshotFound::Whole),
            log: (!records.is_empty()).then(|| (base.next(), base.plus(records.len() as u64))),
            standing: standing.clone().unwrap_or(RecoveryStatus::Unknown),
            ..Opened::default()
        }
    }

    /// Performs an output that concerns the storage, and hands back any other. It also hands back
    /// [`Output::SetAside`], for the state machine.
    pub fn perform(&mut self, output: Output) -> Option<Output> {
        match output {
            Output::Write { id, change } => {
                self.write(Some(change));
                self.unreported = Some(id);
            }
            Output::Load { id, first, last, bytes } => {
                let records = self.current.load(first, last, bytes.get());
                self.loaded.push_back(if records.is_empty() {
                    Input::LoadFailed {
                        id,
                        failure: Failure::Damaged(Damage::of_replica(
                            "log",
                            format!("record {first} is missing"),
                        )),
                    }
                } else {
                    Input::Loaded { id, records }
                });
            }
            Output::LoadSnapshot { id, file, offset, bytes } => {
                let part = self.current.load_snapshot(file, offset, bytes.get());
                self.loaded.push_back(Input::SnapshotLoaded { id, part });
            }
            Output::SetAside => {
                self.write(None);
                return Some(output);
            }
            _ => return Some(output),
        }
        None
    }

    fn write(&mut self, change: Option<LogChange>) {
        self.unsynced.push(change.clone());
        self.current.change(change);
    }

    /// Returns the result of the next load.
    pub fn poll(&mut self) -> Option<Input> {
        self.loaded.pop_front()
    }

    /// Makes all writes durable, and returns the input that says so, unless there was none.
    pub fn sync(&mut self) -> Option<Input> {
        for change in self.unsynced.drain(..) {
            self.durable.change(change);
        }
        self.unreported.take().map(Input::Written)
    }
}
