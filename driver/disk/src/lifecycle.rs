//! Opens, closes and erases groups while the node runs.
//!
//! The log thread receives these commands, does its half, and passes the rest to the store thread.
//! Both threads therefore see them in the same order.
//!
//! An erasure starts with a durable record in the log database, which is deleted last. If the node
//! crashes in between, the next startup completes the erasure, so a group is never opened with part
//! of its data.

use std::sync::mpsc::channel;

use jetwake::command::Command;
use jetwake::event::{Damaged, Failure, Opened, RecoveryStatus};
use jetwake::ids::{GroupId, GroupName};

use super::failure::{damage, from_io, into_damage};
use super::log_thread::LogThread;
use super::store_thread::Task;
use super::{DiskError, LOG, start};

impl LogThread {
    /// Opens a group. The store thread reports it.
    pub(super) fn open(&mut self, group: GroupId, name: GroupName) {
        let (number, opened) = match self.open_log(group.0 as usize, &name) {
            Ok((number, opened)) => (Some(number), opened),
            Err(failure) => {
                let damage = vec![Damaged::Log(into_damage(failure.clone()))];
                self.unopened.insert(group, failure);
                (None, Opened { standing: RecoveryStatus::Unknown, damage, ..Opened::default() })
            }
        };
        self.pass(Task::Open { group, number, name, opened: Box::new(opened) });
    }

    /// Opens a memory group. After a restart it is blank, vote included, so the member recovers
    /// from its peers as after the loss of a disk.
    pub(super) fn open_in_memory(&mut self, group: GroupId, name: GroupName) {
        let opened = Box::new(self.memory.open(group, &name));
        self.pass(Task::OpenInMemory { group, name, opened });
    }

    fn open_log(&mut self, at: usize, name: &GroupName) -> Result<(u32, Opened), Failure> {
        let failure = |error: DiskError| Failure::Io(damage(&self.dir, None, error.to_string()));
        let logs = self.logs.as_mut().map_err(|failure| failure.clone())?;
        if logs.is_erasing(name)? {
            let what = format!("the earlier data of group {name} could not be deleted");
            return Err(Failure::Io(damage(&self.dir, None, what)));
        }
        logs.add(at, name)?;
        let number = logs.number(at);
        let found = logs.check(at)?;
        let (files, mut opened) = start::open_files(&self.dir, number, name).map_err(failure)?;
        start::note_log(logs, at, found, &files, &mut opened).map_err(failure)?;
        logs.register(at)?;
        self.groups.insert(at, files);
        Ok((number, opened))
    }

    /// Closes a group after its earlier commands.
    pub(super) fn close(&mut self, group: GroupId) {
        if self.unsynced.contains_key(&group) {
            self.sync_and_report();
        }
        self.memory.perform(Command::CloseGroup(group));
        self.unopened.remove(&group);
        self.groups.remove(&(group.0 as usize));
        if let Ok(logs) = &mut self.logs {
            logs.close(group.0 as usize);
        }
        self.pass(Task::Close(group));
    }

    /// Deletes a group's data. If the erasure cannot even be recorded, no later write succeeds.
    pub(super) fn erase(&mut self, name: &GroupName) {
        self.memory.perform(Command::EraseGroup(name.clone()));
        self.pass(Task::Command(Command::EraseGroup(name.clone())));
        let Some(number) = self.logs.as_ref().ok().and_then(|logs| logs.number_of(name)) else {
            return;
        };
        self.sync_and_report();
        let Ok(logs) = &mut self.logs else { return };
        if let Err(failure) = logs.begin_erase(name, number) {
            self.logs = Err(failure);
        } else if let Err(failure) = self.delete(name, number) {
            tracing::error!(target: LOG, "cannot delete group {name}; the next start tries again: {failure}");
        }
    }

    fn delete(&mut self, name: &GroupName, number: u32) -> Result<(), Failure> {
        let (done, result) = channel();
        self.pass(Task::Erase { name: name.clone(), number, done });
        start::erase_files(&self.dir, number, name).map_err(|error| from_io(&self.dir, &error))?;
        let ended = |_| Failure::Io(damage(&self.dir, None, "a disk thread exited unexpectedly"));
        result.recv().map_err(ended)??;
        self.logs.as_mut().map_err(|failure| failure.clone())?.end_erase(name, number)
    }

    fn pass(&self, task: Task) {
        // `Disk::has_ended` reports a thread that has panicked.
        let _ = self.store.send(task);
    }
}
