//! A disk in memory. It backs memory streams, tests and the simulator.
//!
//! [`MemoryDisk`] performs every log and store command. [`MemoryDisk::buffered`] also keeps track
//! of which writes are synced, so that a [power cut](MemoryDisk::power_cut) can lose the others.
//!
//! ```
//! use jetwake::command::LogChange;
//! use jetwake::ids::{Index, WriteId};
//! use jetwake::memory::MemoryDisk;
//! use jetwake::{Command, Event, GroupId, GroupName};
//!
//! let (group, name) = (GroupId(0), GroupName::new("LEDGER")?);
//! let append = |n| {
//!     let change = LogChange::Append { index: Index::new(n), record: "record".into() };
//!     Command::Write { id: WriteId::new(n), group, change }
//! };
//! let mut disk = MemoryDisk::buffered();
//! disk.open(group, &name);
//! disk.perform(append(1));
//! disk.sync();
//! assert_eq!(disk.poll(), Some(Event::Written { through: WriteId::new(1) }));
//!
//! disk.perform(append(2));
//! disk.power_cut(|_unsynced| 0);
//! assert_eq!(disk.open(group, &name).log, Some((Index::new(1), Index::new(1))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod buffered;
mod log;
pub(crate) mod opening;
mod pin;
mod store;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use self::pin::Pin;
use crate::command::{Command, LogChange, PageOperation, PinOperation, StoreChange};
use crate::config::Config;
use crate::declared_restore::DeclaredRestore;
use crate::event::{Damage, Event, Failure, Opened, RecoveryStatus, StoreMark};
use crate::ids::{GroupId, GroupName, LoadId, StoreId, WriteId};
use crate::internal::sorted::SortedMap;

use buffered::Buffered;
pub use log::{Log, Snapshot};
use opening::opened;
pub use store::Store;

/// The disk of one node, in memory. It outlives the node, so that a new node can restart from it.
///
/// Pass it each command with [`perform`](Self::perform), and pass the events from
/// [`poll`](Self::poll) to the node. A command that breaks the contract, such as an append that
/// leaves a gap, fails with an event that says why.
#[derive(Clone, Debug, Default)]
pub struct MemoryDisk {
    buffered: bool,
    groups: SortedMap<GroupName, GroupData>,
    open: SortedMap<GroupId, GroupName>,
    /// The group of each unsynced log write, in order.
    unsynced: Vec<GroupName>,
    /// The last log write that is not reported yet.
    unreported: Option<WriteId>,
    events: VecDeque<Event>,
    pages: SortedMap<(GroupId, u64), Bytes>,
    generations: Bytes,
}

#[derive(Clone, Debug)]
struct GroupData {
    log: Buffered<Log>,
    store: Buffered<Store>,
    pins: SortedMap<u64, Pin>,
    /// The first failure since the group was opened. Later writes fail too, because they must not
    /// take effect without the failed one.
    failed: Option<String>,
}

impl MemoryDisk {
    /// Creates an empty disk on which every write is durable at once. It holds one copy of the
    /// data, and frees each message when it is removed.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty disk that can lose unsynced writes. A log write is durable, and reported,
    /// only after [`sync`](Self::sync). A store write is durable after [`Command::SyncStore`].
    pub fn buffered() -> Self {
        Self { buffered: true, ..Self::default() }
    }

    /// Opens a group's data under this id, and returns the contents for [`Event::Opened`].
    pub fn open(&mut self, group: GroupId, name: &GroupName) -> Opened {
        self.open.insert(group, name.clone());
        let data = self.groups.entry(name.clone()).or_insert_with(|| {
            let (log, store) = match self.buffered {
                true => (Buffered::default(), Buffered::default()),
                false => (
                    Buffered::write_through(Log::default()),
                    Buffered::write_through(Store::copying()),
                ),
            };
            GroupData { log, store, pins: SortedMap::new(), failed: None }
        });
        data.pins.clear();
        data.failed = None;
        // An earlier write that is not durable yet may still need the parts.
        if !data.log.current().parts.is_empty() {
            data.log.write(LogChange::DropSnapshotParts);
            self.unsynced.extend(self.buffered.then(|| name.clone()));
        }
        opened(data.log.current(), data.store.current())
    }

    /// Prepares the disk for a new node: [closes all groups](Self::restart), opens the configured
    /// ones, and queues [`Event::Generations`] and their [`Event::Opened`].
    pub fn start(&mut self, config: &Config) {
        self.restart();
        self.events.push_back(Event::Generations(self.generations()));
        for (group, config) in (0..).map(GroupId).zip(&config.groups) {
            let disk = self.open(group, &config.name);
            self.events.push_back(Event::Opened { group, disk });
        }
    }

    /// Performs a disk command, and queues its result for [`poll`](Self::poll). Returns the
    /// command if it is not a disk command.
    ///
    /// It performs [`Command::OpenGroup`] for either type of storage.
    pub fn perform(&mut self, command: Command) -> Option<Command> {
        let event = match command {
            Command::Write { id, group, change } => match self.write(group, change) {
                Ok(()) if self.buffered => {
                    self.unreported = Some(id);
                    return None;
                }
                Ok(()) => Event::Written { through: id },
                Err(what) => Event::WriteFailed { group, write: id, failure: failure(what) },
            },
            Command::Store { id, group, change, mark } => self.write_store(id, group, change, mark),
            Command::SyncStore { group, through } => match self.writable(group) {
                Ok(data) => {
                    data.store.sync(usize::MAX);
                    Event::StoreSynced { group, through }
                }
                Err(what) => Event::StoreFailed { group, failure: failure(what) },
            },
            Command::Load { id, group, first, last, bytes } => self.load(id, group, |data| {
                let records = data.log.current().load(first, last, bytes)?;
                Ok(Event::Loaded { load: id, records })
            }),
            Command::LoadSnapshot { id, group, file, offset, bytes } => {
                self.load(id, group, |data| {
                    let part = data.log.current().load_snapshot(file, offset, bytes);
                    Ok(Event::SnapshotLoaded { load: id, part })
                })
            }
            Command::Read { id, group, first, last, messages, bytes }
            | Command::ReadSummaries { id, group, first, last, messages, bytes } => {
                self.load(id, group, |data| {
                    let (messages, next) = data.store.current().read(first, last, messages, bytes);
                    Ok(Event::Read { load: id, messages, next })
                })
            }
            Command::Page { group, operation } => self.page(group, operation)?,
            Command::Pin { group, pin, operation } => self.pin(group, pin, operation)?,
            Command::OpenGroup { group, name, .. } => {
                Event::Opened { group, disk: self.open(group, &name) }
            }
            Command::CloseGroup(group) => {
                self.data(group).into_iter().for_each(|data| data.pins.clear());
                self.open.remove(&group);
                return None;
            }
            Command::EraseGroup(name) => {
                self.groups.remove(&name);
                self.unsynced.retain(|other| *other != name);
                return None;
            }
            Command::SetAside(group) => {
                let name = self.open.get(&group)?.clone();
                self.perform(Command::EraseGroup(name.clone()));
                self.page(group, PageOperation::Forget);
                Event::Opened { group, disk: self.open(group, &name) }
            }
            Command::Reopen(group) => {
                let name = self.open.get(&group)?.clone();
                self.page(group, PageOperation::Forget);
                Event::Opened { group, disk: self.open(group, &name) }
            }
            // No operator could read a copy in memory, so this disk keeps none.
            Command::ListCopies => Event::Copies(Vec::new()),
            Command::Reinstate(_) | Command::SetAsideIfWritten { .. } => return None,
            Command::CutStream { name, after } => {
                let store = &mut self.groups.get_mut(&name)?.store;
                store.sync(usize::MAX);
                store.for_each_copy(|store| store.cut(after));
                return None;
            }
            Command::SetAsideUnassigned { assigned } => {
                let stays =
                    |name| assigned.contains(name) || self.open.values().any(|it| it == name);
                let unassigned: Vec<_> = self.groups().filter(|it| !stays(it)).cloned().collect();
                unassigned.into_iter().for_each(|name| _ = self.perform(Command::EraseGroup(name)));
                return None;
            }
            Command::StoreGenerations(record) => {
                self.generations = record;
                Event::GenerationsStored
            }
            other => return Some(other),
        };
        // A later report of writes includes an earlier one.
        if let (Some(Event::Written { .. }), Event::Written { .. })
        | (Some(Event::Stored { .. }), Event::Stored { .. }) = (self.events.back(), &event)
        {
            self.events.pop_back();
        }
        self.events.push_back(event);
        None
    }

    /// Returns the next event for the node.
    pub fn poll(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Makes all log writes durable, and queues [`Event::Written`]. Only a
    /// [buffered](Self::buffered) disk needs it.
    pub fn sync(&mut self) {
        self.sync_logs(usize::MAX);
        self.events.extend(self.unreported.take().map(|through| Event::Written { through }));
    }

    /// Stops the node cleanly: keeps every write, closes all groups and drops the queued events.
    pub fn restart(&mut self) {
        self.power_cut(|unsynced| unsynced);
    }

    /// Loses unsynced writes, closes all groups and drops the queued events.
    ///
    /// `keep` receives a number of unsynced writes, and returns how many of the oldest survive. It
    /// is called once for the logs of all groups, and then once for each group's store.
    pub fn power_cut(&mut self, mut keep: impl FnMut(usize) -> usize) {
        self.sync_logs(keep(self.unsynced.len()));
        for data in self.groups.values_mut() {
            data.store.sync(keep(data.store.unsynced()));
            data.log.lose_unsynced();
            data.store.lose_unsynced();
        }
        self.open.clear();
        self.unsynced.clear();
        self.events.clear();
        self.pages.clear();
        self.unreported = None;
    }

    /// The record for [`Event::Generations`].
    pub fn generations(&self) -> Bytes {
        self.generations.clone()
    }

    /// Marks the disk of a stopped node as restored from a snapshot.
    pub fn declare_restore(&mut self, declaration: DeclaredRestore) {
        for data in self.groups.values_mut() {
            let stored = data.log.current().recovery.clone().unwrap_or(RecoveryStatus::Whole);
            data.log.write(LogChange::Standing(declaration.status(stored)));
            data.log.sync(usize::MAX);
        }
        self.generations = declaration.generations(self.generations());
    }

    /// Whether a group is open under this id.
    pub fn is_open(&self, group: GroupId) -> bool {
        self.open.contains_key(&group)
    }

    /// The bytes of the removed messages that the pins of an open group keep; `None` if it has no pin.
    pub fn pinned_bytes(&self, group: GroupId) -> Option<u64> {
        let pins = &self.groups.get(self.open.get(&group)?)?.pins;
        pins.values().map(|pin| pin.bytes).reduce(u64::saturating_add)
    }

    /// The groups that were opened and not erased, in the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = &GroupName> {
        self.groups.keys()
    }

    /// A group's log, including its unsynced writes.
    pub fn log(&self, name: &GroupName) -> Option<&Log> {
        self.groups.get(name).map(|data| data.log.current())
    }

    /// A group's store, including its unsynced writes.
    pub fn store(&self, name: &GroupName) -> Option<&Store> {
        self.groups.get(name).map(|data| data.store.current())
    }

    fn page(&mut self, group: GroupId, operation: PageOperation) -> Option<Event> {
        match operation {
            PageOperation::Write { number, page } => drop(self.pages.insert((group, number), page)),
            PageOperation::Forget => self.pages.retain(|(other, _), _| *other != group),
            PageOperation::Save(_) => {}
            PageOperation::Load { id: load } => {
                return Some(Event::IndexLoaded { load, index: Bytes::new(), live: Vec::new() });
            }
            PageOperation::Read { id: load, number } => {
                return Some(match self.pages.remove(&(group, number)) {
                    Some(page) => Event::PageRead { load, page },
                    None => {
                        Event::LoadFailed { load, failure: failure(format!("no page {number}")) }
                    }
                });
            }
        }
        None
    }

    fn data(&mut self, group: GroupId) -> Result<&mut GroupData, String> {
        let data = self.open.get(&group).and_then(|name| self.groups.get_mut(name));
        data.ok_or_else(|| format!("group {group} is not open"))
    }

    fn writable(&mut self, group: GroupId) -> Result<&mut GroupData, String> {
        let data = self.data(group)?;
        data.failed.clone().map_or(Ok(data), Err)
    }

    fn write(&mut self, group: GroupId, change: LogChange) -> Result<(), String> {
        let data = self.writable(group)?;
        let checked = data.log.current().check(&change);
        checked.map_err(|what| data.failed.insert(format!("a log write {what}")).clone())?;
        data.log.write(change);
        if self.buffered {
            self.unsynced.extend(self.open.get(&group).cloned());
        }
        Ok(())
    }

    fn write_store(
        &mut self,
        id: StoreId,
        group: GroupId,
        change: StoreChange,
        mark: StoreMark,
    ) -> Event {
        let written = self.writable(group).and_then(|data| {
            let checked = data.store.current().check(&change, &mark);
            checked.map_err(|what| data.failed.insert(format!("a store write {what}")).clone())?;
            data.pins.values_mut().for_each(|pin| pin.keep(data.store.current(), &change));
            data.store.write((change, mark));
            Ok(())
        });
        match written {
            Ok(()) => Event::Stored { through: id },
            Err(what) => Event::StoreFailed { group, failure: failure(what) },
        }
    }

    fn pin(&mut self, group: GroupId, pin: u64, operation: PinOperation) -> Option<Event> {
        match operation {
            PinOperation::Take => {
                let data = self.data(group).ok()?;
                data.pins.insert(pin, Pin::of(data.store.current()));
                None
            }
            PinOperation::Read { id, first, last, messages, bytes } => {
                Some(self.load(id, group, |data| {
                    let pin = data.pins.get_mut(&pin).ok_or("the pin has ended")?;
                    let store = data.store.current();
                    let (messages, next) = pin.read(store, (first, last), messages, bytes);
                    Ok(Event::Read { load: id, messages, next })
                }))
            }
            PinOperation::Release => {
                self.data(group).ok()?.pins.remove(&pin);
                None
            }
        }
    }

    fn load(
        &mut self,
        load: LoadId,
        group: GroupId,
        read: impl FnOnce(&mut GroupData) -> Result<Event, String>,
    ) -> Event {
        let result = self.data(group).and_then(read);
        result.unwrap_or_else(|what| Event::LoadFailed { load, failure: failure(what) })
    }

    fn sync_logs(&mut self, writes: usize) {
        for name in self.unsynced.drain(..writes.min(self.unsynced.len())) {
            if let Some(data) = self.groups.get_mut(&name) {
                data.log.sync(1);
            }
        }
    }
}

fn failure(what: String) -> Failure {
    Failure::Io(Damage { file: "memory".into(), offset: None, what })
}
