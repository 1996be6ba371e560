//! The disk of a [`Lone`](super::Lone) node. It completes, holds or fails writes as the test
//! chooses, and the test can change its contents.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::command::{Command, LogChange, SnapshotFile, StoreChange};
use jetwake::event::{Damage, Damaged, Event, Failure, Opened, RecoveryStatus, StoreMark};
use jetwake::ids::{ByteCount, Index, LoadId, WriteId};
use jetwake::internals::memory::Buffered;
use jetwake::memory::MemoryDisk;

use crate::log::Log;
use crate::store::Store;

/// The disk of a [`Lone`](super::Lone).
#[derive(Debug, Default)]
pub struct LoneDisk {
    /// Whether log writes wait until the test completes them.
    pub hold_writes: bool,
    /// Whether loads wait for [`LoneDisk::answer_loads`].
    pub hold_loads: bool,
    /// Whether all log writes fail from now on.
    pub fail_writes: bool,
    /// The damage that the next start reports.
    pub damage: Vec<Damaged>,
    /// Whether a starting node must load every snapshot in parts.
    pub snapshots_in_parts: bool,
    /// Whether the node cannot know that an empty disk has lost nothing.
    pub may_be_replaced: bool,
    unreadable: BTreeSet<Index>,
    log: Buffered<Log>,
    store: Store,
    pages: MemoryDisk,
    waiting: VecDeque<WriteId>,
    loads: VecDeque<Load>,
    events: VecDeque<Event>,
}

#[derive(Debug)]
enum Load {
    Records(Box<Event>),
    Snapshot { id: LoadId, file: SnapshotFile, offset: u64, bytes: ByteCount },
}

impl LoneDisk {
    /// The log, including held writes.
    pub const fn log(&self) -> &Log {
        self.log.current()
    }

    /// The log without held writes.
    pub const fn durable_log(&self) -> &Log {
        self.log.durable()
    }

    /// The stream's store.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// The number of held log writes.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The contents that a node finds if it starts now.
    pub fn opened(&self) -> Opened {
        let whole_snapshots = if self.snapshots_in_parts { 0 } else { usize::MAX };
        let unwritten =
            if self.may_be_replaced { RecoveryStatus::Unknown } else { RecoveryStatus::Whole };
        Opened {
            standing: self.durable_log().standing().cloned().unwrap_or(unwritten),
            damage: self.damage.clone(),
            ..crate::disk::opened(self.durable_log(), &self.store, whole_snapshots)
        }
    }

    /// Performs a disk command.
    pub(super) fn take(&mut self, command: Command) -> Result<(), String> {
        match command {
            Command::Write { id, change, .. } => self.write(id, change),
            Command::Load { id, first, last, bytes, .. } => {
                let is_readable = |index| !self.unreadable.contains(&index);
                let event = self.log().load(id, (first, last), bytes, is_readable)?;
                self.read(Load::Records(Box::new(event)));
                Ok(())
            }
            Command::LoadSnapshot { id, file, offset, bytes, .. } => {
                self.read(Load::Snapshot { id, file, offset, bytes });
                Ok(())
            }
            Command::Store { id, change, mark, .. } => {
                if let Some(objection) = self.store.objection(&change, &mark) {
                    return Err(format!("store write {id} {objection}"));
                }
                self.store.apply(&change, &mark);
                self.events.push_back(Event::Stored { through: id });
                Ok(())
            }
            Command::SyncStore { group, through } => {
                self.events.push_back(Event::StoreSynced { group, through });
                Ok(())
            }
            Command::Page { .. } => {
                self.pages.perform(command);
                self.events.extend(self.pages.poll());
                Ok(())
            }
            Command::Read { id, first, last, messages, bytes, .. }
            | Command::ReadSummaries { id, first, last, messages, bytes, .. } => {
                let (messages, next) = self.store.read(first, last, messages, bytes);
                let read = Event::Read { load: id, messages, next };
                match self.hold_loads {
                    true => self.loads.push_back(Load::Records(Box::new(read))),
                    false => self.events.push_back(read),
                }
                Ok(())
            }
            other => {
                Err(format!("asks for a command that a lone node does not support: {other:?}"))
            }
        }
    }

    fn write(&mut self, id: WriteId, change: LogChange) -> Result<(), String> {
        if let Some(objection) = self.log().objection(&change) {
            return Err(format!("log write {id} {objection}"));
        }
        match &change {
            LogChange::Truncate { last } => drop(self.unreadable.split_off(&last.next())),
            LogChange::Reset { .. } => self.unreadable.clear(),
            _ => {}
        }
        self.log.write(change);
        self.waiting.push_back(id);
        if !self.hold_writes {
            self.perform(usize::MAX);
        }
        Ok(())
    }

    /// Completes up to `most` held writes.
    pub(super) fn perform(&mut self, most: usize) {
        let Some(last) = most.min(self.waiting.len()).checked_sub(1) else { return };
        if self.fail_writes {
            let failure = Failure::Io(damage("the lone disk does not write"));
            let write = self.waiting[0];
            self.waiting.clear();
            let group = super::GROUP;
            return self.events.push_back(Event::WriteFailed { group, write, failure });
        }
        self.events.push_back(Event::Written { through: self.waiting[last] });
        self.waiting.drain(..=last);
        self.log.sync(last + 1);
    }

    fn read(&mut self, load: Load) {
        if self.hold_loads { self.loads.push_back(load) } else { self.answer(load) }
    }

    /// Completes the held loads. Snapshot loads return the current bytes. The node receives the
    /// results after its next event.
    pub fn answer_loads(&mut self) {
        for load in core::mem::take(&mut self.loads) {
            self.answer(load);
        }
    }

    /// Completes the oldest held load.
    pub fn answer_one_load(&mut self) {
        if let Some(load) = self.loads.pop_front() {
            self.answer(load);
        }
    }

    fn answer(&mut self, load: Load) {
        self.events.push_back(match load {
            Load::Records(event) => *event,
            Load::Snapshot { id: load, file, offset, bytes } => {
                let part = self.log().snapshot_bytes(file, offset, bytes.get());
                Event::SnapshotLoaded { load, part }
            }
        });
    }

    pub(super) fn queue(&mut self, events: impl Iterator<Item = Event>) {
        self.events.extend(events);
    }

    pub(super) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Simulates a power cut, which loses the held writes.
    pub(super) fn crash(&mut self) {
        self.waiting.clear();
        self.loads.clear();
        self.events.clear();
        self.fail_writes = false;
        self.log.lose_unsynced();
    }
}

/// Changes that a test makes while the node is down.
impl LoneDisk {
    /// Applies a log change without checking it.
    pub fn change(&mut self, change: &LogChange) {
        self.log.change_durable(|log| log.apply(change));
    }

    /// Sets the store's mark.
    pub fn mark_store(&mut self, mark: &StoreMark) {
        self.store.apply(&StoreChange::Mark, mark);
    }

    /// Appends a record to the durable log.
    pub fn add_record(&mut self, record: impl Into<Bytes>) {
        let index = self.durable_log().last().next();
        self.change(&LogChange::Append { index, record: record.into() });
    }

    /// Removes the records after `last`.
    pub fn remove_behind(&mut self, last: u64) {
        self.change(&LogChange::Truncate { last: Index::new(last) });
    }

    /// Removes the records up to `through`, even if no snapshot covers them.
    pub fn remove_through(&mut self, through: u64) {
        self.change(&LogChange::Compact { through: Index::new(through) });
    }

    /// Replaces one record.
    ///
    /// # Panics
    /// If it does not exist.
    pub fn replace_record(&mut self, index: u64, record: impl Into<Bytes>) {
        let index = Index::new(index);
        assert!(self.durable_log().record(index).is_some(), "the record is there");
        let later = self.durable_log().records().filter(|(other, _)| *other > index);
        let later: Vec<_> = later.map(|(_, record)| record.clone()).collect();
        self.change(&LogChange::Truncate { last: index.previous() });
        self.add_record(record);
        later.into_iter().for_each(|record| self.add_record(record));
    }

    /// Truncates a record, as a torn write does.
    ///
    /// # Panics
    /// If it does not exist.
    pub fn tear_record(&mut self, index: u64) {
        let record = self.durable_log().record(Index::new(index)).expect("the record is there");
        self.replace_record(index, record.slice(..record.len() / 2));
    }

    /// Makes a record unreadable.
    pub fn spoil_record(&mut self, index: u64) {
        self.unreadable.insert(Index::new(index));
    }

    /// Destroys the stored term and vote.
    pub fn lose_votes(&mut self) {
        self.log.change_durable(Log::lose_votes);
        self.damage.push(Damaged::Vote(damage("both slots are corrupt")));
    }

    /// Destroys the snapshot.
    pub fn lose_snapshot(&mut self) {
        self.log.change_durable(Log::lose_snapshot);
        self.damage.push(Damaged::Snapshot(damage("the snapshot is gone")));
    }

    /// Flips a bit of the snapshot. The node may be running.
    pub fn spoil_snapshot(&mut self, at: usize) {
        self.log.for_each_copy(|log| log.spoil_snapshot(|file| file[at] ^= 1));
    }

    /// Flips a bit of the snapshot that is being written in parts.
    pub fn spoil_part(&mut self, at: usize) {
        self.log.for_each_copy(|log| log.spoil_part(|parts| parts[at] ^= 1));
    }

    /// Replaces the disk by an empty one.
    pub fn wipe(&mut self) {
        *self = Self { may_be_replaced: true, ..Self::default() };
    }
}

fn damage(what: &str) -> Damage {
    Damage { file: "log".into(), offset: None, what: what.into() }
}
