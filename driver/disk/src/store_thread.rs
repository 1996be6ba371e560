//! The thread that writes, fsyncs and reads the stores of all groups, in command order.

use std::sync::mpsc::Receiver;

use jetwake::command::Command;
use jetwake::event::{Event, Failure};
use jetwake::ids::{GroupId, StoreId};

use super::Report;
use super::failure::damage;
use super::store::{ReadFailure, Stores};

/// Maximum further commands that the thread performs before it reports a write.
const MAX_COMMANDS_PER_REPORT: usize = 256;

/// The state of the store thread.
pub(super) struct StoreThread {
    /// An error if the database could not be opened or fsynced. Every command then fails.
    pub(super) stores: Result<Stores, Failure>,
    /// Each group's first write failure, after which nothing more is written for it.
    pub(super) failed: Vec<Option<Failure>>,
    pub(super) report: Report,
    /// The last write that is performed but not yet reported.
    pub(super) through: Option<StoreId>,
}

impl StoreThread {
    /// Runs until the queue's sender is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Command>) {
        while let Ok(command) = queue.recv() {
            self.execute(command);
            for _ in 0..MAX_COMMANDS_PER_REPORT {
                let Ok(command) = queue.try_recv() else { break };
                self.execute(command);
            }
            self.report_stored();
        }
        if let Ok(stores) = &mut self.stores {
            // The core does not rely on this fsync. It only spares the next startup a replay.
            let _ = stores.end();
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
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
                let synced = self.ready(group).map(Stores::sync);
                match synced.and_then(|synced| {
                    // Never retry: a second fsync could report success for data that was lost.
                    synced.inspect_err(|failure| self.stores = Err(failure.clone()))
                }) {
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
        if (group.0 as usize) < self.failed.len() {
            return Ok(());
        }
        let what =
            format!("unknown group {group}: the disk was opened with {} groups", self.failed.len());
        Err(Failure::Io(damage("".as_ref(), None, what)))
    }

    /// Returns the stores, unless the group or the database has failed.
    fn ready(&mut self, group: GroupId) -> Result<&mut Stores, Failure> {
        self.known(group)?;
        if let Some(failure) = &self.failed[group.0 as usize] {
            return Err(failure.clone());
        }
        self.stores.as_mut().map_err(|failure| failure.clone())
    }

    fn report_stored(&mut self) {
        if let Some(through) = self.through.take() {
            (self.report)(Event::Stored { through });
        }
    }

    fn fail(&mut self, group: GroupId, failure: Failure) {
        if let Some(failed) = self.failed.get_mut(group.0 as usize) {
            failed.get_or_insert_with(|| failure.clone());
        }
        (self.report)(Event::StoreFailed { group, failure });
    }
}
