//! The thread that writes, fsyncs and reads the stores of all groups, in command order.

use std::sync::mpsc::{Receiver, Sender};

use jetwake::command::Command;
use jetwake::event::{Damaged, Event, Failure, Opened};
use jetwake::ids::{GroupId, GroupName, StoreId};
use jetwake::memory::MemoryDisk;

use super::Report;
use super::failure::{into_damage, not_open};
use super::slots::Slots;
use super::store::{ReadFailure, Stores};

/// Maximum further commands that the thread performs before it reports a write.
const MAX_COMMANDS_PER_REPORT: usize = 256;

/// An item of the store thread's queue.
pub(super) enum Task {
    /// A store command of the node.
    Command(Command),
    /// Add the store's state to `opened`, and report it. `number` is `None` if the log failed.
    Open {
        group: GroupId,
        number: Option<u32>,
        name: GroupName,
        opened: Box<Opened>,
    },
    /// Like `Open`, for a memory group.
    OpenInMemory {
        group: GroupId,
        name: GroupName,
        opened: Box<Opened>,
    },
    Close(GroupId),
    /// Delete a closed group's store durably, and send the result to `done`.
    Erase {
        name: GroupName,
        number: u32,
        done: Sender<Result<(), Failure>>,
    },
}

/// The state of the store thread.
pub(super) struct StoreThread {
    /// An error if the database could not be opened or fsynced. Every command then fails.
    pub(super) stores: Result<Stores, Failure>,
    /// Each group's first write failure, after which nothing more is written for it.
    pub(super) failed: Slots<Option<Failure>>,
    /// The stores of the memory groups.
    pub(super) memory: MemoryDisk,
    pub(super) report: Report,
    /// The last write that is performed but not yet reported.
    pub(super) through: Option<StoreId>,
}

impl StoreThread {
    /// Runs until the queue's sender is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Task>) {
        while let Ok(task) = queue.recv() {
            self.take(task);
            for _ in 0..MAX_COMMANDS_PER_REPORT {
                let Ok(task) = queue.try_recv() else { break };
                self.take(task);
            }
            self.report_stored();
        }
        if let Ok(stores) = &mut self.stores {
            // The core does not rely on this fsync. It only spares the next startup a replay.
            let _ = stores.end();
        }
    }

    fn take(&mut self, task: Task) {
        match task {
            Task::Command(command) => self.execute(command),
            Task::Open { group, number, name, mut opened } => {
                if let Some(number) = number {
                    self.open(group.0 as usize, number, &name, &mut opened);
                }
                (self.report)(Event::Opened { group, disk: *opened });
            }
            Task::OpenInMemory { group, name, opened } => {
                let Opened { store, only_adds, configured, schedules, .. } =
                    self.memory.open(group, &name);
                let disk = Opened { store, only_adds, configured, schedules, ..*opened };
                (self.report)(Event::Opened { group, disk });
            }
            Task::Close(group) => {
                self.memory.perform(Command::CloseGroup(group));
                self.failed.remove(&(group.0 as usize));
                if let Ok(stores) = &mut self.stores {
                    stores.close(group.0 as usize);
                }
            }
            Task::Erase { name, number, done } => {
                let erased = self.stores().and_then(|stores| stores.erase(&name, number));
                let _ = done.send(erased.and_then(|()| self.sync()));
            }
        }
    }

    fn open(&mut self, at: usize, number: u32, name: &GroupName, opened: &mut Opened) {
        let found = self.stores().and_then(|stores| {
            stores.begin(at, number, name)?;
            stores.check(at)
        });
        self.failed.insert(at, found.as_ref().err().cloned());
        match found {
            Ok(found) => found.note(opened),
            Err(failure) => opened.damage.push(Damaged::Store(into_damage(failure))),
        }
    }

    fn stores(&mut self) -> Result<&mut Stores, Failure> {
        self.stores.as_mut().map_err(|failure| failure.clone())
    }

    /// Never retries a failed fsync: a second one could report success for data that was lost.
    fn sync(&mut self) -> Result<(), Failure> {
        self.stores()?.sync().inspect_err(|failure| self.stores = Err(failure.clone()))
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
                if self.memory.is_open(group) =>
            {
                self.memory.perform(command);
                match self.memory.poll() {
                    Some(Event::Stored { through }) => self.through = Some(through),
                    Some(event) => {
                        self.report_stored();
                        (self.report)(event);
                    }
                    None => {}
                }
            }
            Command::EraseGroup(_) => drop(self.memory.perform(command)),
            Command::Store { id, group, change, mark } => {
                let at = group.0 as usize;
                let done = self.ready(group).and_then(|stores| stores.apply(at, change, &mark));
                match done {
                    Ok(()) => self.through = Some(id),
                    Err(failure) => self.fail(group, failure),
                }
            }
            Command::SyncStore { group, through } => {
                self.report_stored();
                match self.ready(group).map(drop).and_then(|()| self.sync()) {
                    Ok(()) => (self.report)(Event::StoreSynced { group, through }),
                    Err(failure) => self.fail(group, failure),
                }
            }
            Command::Read { id, group, first, last, messages, bytes } => {
                self.report_stored();
                let at = group.0 as usize;
                let read = self.known(group).map_err(ReadFailure::from);
                let read = read.and_then(|()| match &mut self.stores {
                    Ok(stores) => stores.read(at, first, last, messages, bytes),
                    Err(failure) => Err(failure.clone().into()),
                });
                (self.report)(match read {
                    Ok((messages, next)) => Event::Read { load: id, messages, next },
                    Err(ReadFailure::Lost(lost)) => Event::MessagesLost { load: id, lost },
                    Err(ReadFailure::Other(failure)) => Event::LoadFailed { load: id, failure },
                });
            }
            // `Disk::perform` queues no other commands here.
            _ => {}
        }
    }

    fn known(&self, group: GroupId) -> Result<(), Failure> {
        self.failed.get(&(group.0 as usize)).map(drop).ok_or_else(|| not_open(group))
    }

    /// Returns the stores, unless the group or the database has failed.
    fn ready(&mut self, group: GroupId) -> Result<&mut Stores, Failure> {
        self.known(group)?;
        if let Some(failure) = &self.failed[group.0 as usize] {
            return Err(failure.clone());
        }
        self.stores()
    }

    fn report_stored(&mut self) {
        if let Some(through) = self.through.take() {
            (self.report)(Event::Stored { through });
        }
    }

    fn fail(&mut self, group: GroupId, failure: Failure) {
        if let Some(failed) = self.failed.get_mut(&(group.0 as usize)) {
            failed.get_or_insert_with(|| failure.clone());
        }
        (self.report)(Event::StoreFailed { group, failure });
    }
}
