//! The disk of a lone node: performs writes at once, holds them back or fails them, as it is told;
//! and lets a test change what lies on it behind the node's back.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::command::{Command, LogChange, SnapshotFile, StoreChange};
use jetwake::event::{Damage, Damaged, Event, Failure, Opened, Standing, StoreMark};
use jetwake::ids::{ByteCount, Index, LoadId, WriteId};
use jetwake::memory::Buffered;

use crate::log::Log;
use crate::store::Store;

/// The disk of a lone node.
#[derive(Debug, Default)]
pub struct LoneDisk {
    /// Whether log writes wait to be performed.
    pub hold_writes: bool,
    /// Whether loads wait to be answered by [`LoneDisk::answer_loads`].
    pub hold_loads: bool,
    /// Whether the next log write fails, and every one behind it.
    pub fail_writes: bool,
    /// What a start finds that cannot be trusted.
    pub damage: Vec<Damaged>,
    /// Whether a start is handed no snapshot in whole.
    pub snapshots_in_parts: bool,
    /// What it says of itself if that was never written.
    pub standing: Standing,
    unreadable: BTreeSet<Index>,
    log: Buffered<Log>,
    store: Store,
    waiting: VecDeque<WriteId>,
    loads: VecDeque<Load>,
    events: VecDeque<Event>,
}

/// A read of the log's files.
#[derive(Debug)]
enum Load {
    Records(Box<Event>),
    Snapshot { id: LoadId, file: SnapshotFile, offset: u64, bytes: ByteCount },
}

impl LoneDisk {
    /// The log as the node sees it: with what was asked for and not performed.
    pub const fn log(&self) -> &Log {
        self.log.current()
    }

    /// The log as a crash would leave it.
    pub const fn durable_log(&self) -> &Log {
        self.log.durable()
    }

    /// The store of a stream.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// How many log writes are held back.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// What a node that starts now finds.
    pub fn opened(&self) -> Opened {
        let whole_snapshots = if self.snapshots_in_parts { 0 } else { usize::MAX };
        Opened {
            standing: self.durable_log().standing().unwrap_or(&self.standing).clone(),
            damage: self.damage.clone(),
            ..crate::disk::opened(self.durable_log(), &self.store, whole_snapshots)
        }
    }

    /// Takes a command that concerns it.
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
            Command::Read { id, first, last, messages, bytes, .. } => {
                let (messages, next) = self.store.read(first, last, messages, bytes);
                self.events.push_back(Event::Read { load: id, messages, next });
                Ok(())
            }
            other => Err(format!("asks for what a lone node's test does not know: {other:?}")),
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

    /// Performs so many of the writes that wait.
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
        match self.hold_loads {
            true => self.loads.push_back(load),
            false => self.answer(load),
        }
    }

    /// Answers the loads that wait, those of a snapshot with what stands there now; the node hears
    /// of it with the next event that it is given.
    pub fn answer_loads(&mut self) {
        for load in core::mem::take(&mut self.loads) {
            self.answer(load);
        }
    }

    /// Answers the first of the loads that wait.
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

    pub(super) fn tell(&mut self, events: impl Iterator<Item = Event>) {
        self.events.extend(events);
    }

    /// What the node is told next.
    pub(super) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// The power goes: what was not performed is lost.
    pub(super) fn crash(&mut self) {
        self.waiting.clear();
        self.loads.clear();
        self.events.clear();
        self.fail_writes = false;
        self.log.lose_unsynced();
    }
}

/// What a test does to the disk of a node that is down.
impl LoneDisk {
    /// Performs a change of the log that nobody asked for.
    pub fn change(&mut self, change: &LogChange) {
        self.log.change_durable(|log| log.apply(change));
    }

    /// The store of a stream has got so far.
    pub fn mark_store(&mut self, mark: &StoreMark) {
        self.store.apply(&StoreChange::Mark, mark);
    }

    /// Adds a record behind the last.
    pub fn add_record(&mut self, record: impl Into<Bytes>) {
        let index = self.durable_log().last().next();
        self.change(&LogChange::Append { index, record: record.into() });
    }

    /// Removes every record behind this one.
    pub fn remove_behind(&mut self, last: u64) {
        self.change(&LogChange::Truncate { last: Index::new(last) });
    }

    /// Removes every record up to this one, whether a snapshot covers them or not.
    pub fn remove_through(&mut self, through: u64) {
        self.change(&LogChange::Compact { through: Index::new(through) });
    }

    /// Puts these bytes in the place of a record, and leaves the others.
    ///
    /// # Panics
    /// If there is no such record.
    pub fn replace_record(&mut self, index: u64, record: impl Into<Bytes>) {
        let index = Index::new(index);
        let range = self.durable_log().range().filter(|range| range.0 <= index && index <= range.1);
        let (_, last) = range.expect("the record is there");
        let behind = (index.get() + 1..=last.get()).map(Index::new);
        let behind: Vec<_> =
            behind.filter_map(|index| self.durable_log().record(index).cloned()).collect();
        self.change(&LogChange::Truncate { last: index.previous() });
        self.add_record(record);
        behind.into_iter().for_each(|record| self.add_record(record));
    }

    /// Cuts a record short, as a torn write does.
    ///
    /// # Panics
    /// If there is no such record.
    pub fn tear_record(&mut self, index: u64) {
        let record = self.durable_log().record(Index::new(index)).expect("the record is there");
        self.replace_record(index, record.slice(..record.len() / 2));
    }

    /// A record cannot be read from now on.
    pub fn spoil_record(&mut self, index: u64) {
        self.unreadable.insert(Index::new(index));
    }

    /// Loses the term and vote.
    pub fn lose_votes(&mut self) {
        self.log.change_durable(Log::lose_votes);
        self.damage.push(Damaged::Vote(damage("neither slot is whole")));
    }

    /// Loses the snapshot.
    pub fn lose_snapshot(&mut self) {
        self.log.change_durable(Log::lose_snapshot);
        self.damage.push(Damaged::Snapshot(damage("the snapshot is gone")));
    }

    /// A bit of the snapshot flips, whether the node runs or not.
    pub fn spoil_snapshot(&mut self, at: usize) {
        self.log.for_each_copy(|log| log.spoil_snapshot(|file| file[at] ^= 1));
    }

    /// A bit flips in what was written of a snapshot in parts.
    pub fn spoil_part(&mut self, at: usize) {
        self.log.for_each_copy(|log| log.spoil_part(|parts| parts[at] ^= 1));
    }

    /// Forgets everything: a new disk.
    pub fn wipe(&mut self) {
        *self = Self { standing: Standing::Unknown, ..Self::default() };
    }
}

fn damage(what: &str) -> Damage {
    Damage { file: "log".into(), offset: None, what: what.into() }
}
