//! The thread that writes the logs, votes, snapshots and recovery state of all groups.
//!
//! It performs the queued commands in order, fsyncs once, and then reports, so one fsync covers the
//! writes of all groups (group commit). Votes, snapshots and recovery state are separate files,
//! which it writes only after all earlier writes are fsynced. The durable writes are therefore
//! always a prefix of the requested ones.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender};

use jetwake::command::{Command, LogChange};
use jetwake::event::{Event, Failure};
use jetwake::ids::{GroupId, WriteId};
use jetwake::memory::MemoryDisk;
use jetwake::wire::StorageType;

use super::Report;
use super::failure::{damage, from_io, not_open};
use super::log::Logs;
use super::recovery_state::RecoveryFile;
use super::slots::Slots;
use super::snapshot::Snapshots;
use super::store_thread::Task;
use super::vote::VoteFile;

/// Bytes of appended records after which the thread fsyncs, even if more commands are queued.
const SYNC_BYTES: usize = 8 << 20;
/// Maximum loads between two fsyncs. Each completed load can trigger another, which would otherwise
/// delay the fsync indefinitely.
const MAX_LOADS_PER_SYNC: u32 = 16;

/// The state of the log thread.
pub(super) struct LogThread {
    /// An error if the database could not be opened or fsynced. Every write and log load then
    /// fails.
    pub(super) logs: Result<Logs, Failure>,
    pub(super) dir: PathBuf,
    pub(super) groups: Slots<GroupFiles>,
    /// The groups that could not be opened. All their commands fail.
    pub(super) unopened: BTreeMap<GroupId, Failure>,
    /// The logs of the memory groups.
    pub(super) memory: MemoryDisk,
    /// The store thread's queue.
    pub(super) store: Sender<Task>,
    pub(super) report: Report,
    /// The last write that is performed but not yet fsynced.
    pub(super) through: Option<WriteId>,
    /// The first such write of each group.
    pub(super) unsynced: BTreeMap<GroupId, WriteId>,
    /// The groups whose unsynced writes include snapshot chunks.
    pub(super) unsynced_parts: BTreeSet<GroupId>,
}

/// A group's files outside the log database.
pub(super) struct GroupFiles {
    pub(super) vote: VoteFile,
    pub(super) snapshots: Snapshots,
    pub(super) recovery: RecoveryFile,
    /// The group's first write failure. Later writes fail too, because they must not become durable
    /// without the failed one.
    pub(super) failed: Option<Failure>,
}

impl LogThread {
    pub(super) fn new(
        dir: PathBuf,
        logs: Result<Logs, Failure>,
        groups: Vec<GroupFiles>,
        store: Sender<Task>,
        report: Report,
    ) -> Self {
        Self {
            logs,
            dir,
            groups: groups.into_iter().collect(),
            unopened: BTreeMap::new(),
            store,
            report,
            memory: MemoryDisk::new(),
            through: None,
            unsynced: BTreeMap::new(),
            unsynced_parts: BTreeSet::new(),
        }
    }

    /// Runs until the queue's sender is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Command>) {
        while let Ok(command) = queue.recv() {
            self.execute(command);
            let mut loads = 0;
            while self.pending_bytes() < SYNC_BYTES
                && loads < MAX_LOADS_PER_SYNC
                && let Ok(command) = queue.try_recv()
            {
                loads += u32::from(matches!(
                    command,
                    Command::Load { .. } | Command::LoadSnapshot { .. }
                ));
                self.execute(command);
            }
            self.sync_and_report();
        }
        if let Ok(logs) = &mut self.logs {
            // Every command has been reported, and a failure here does not affect those results.
            let _ = logs.end();
        }
    }

    fn pending_bytes(&self) -> usize {
        self.logs.as_ref().map_or(0, Logs::pending_bytes)
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::LoadSnapshot { group, .. }
                if self.memory.is_open(group) =>
            {
                self.memory.perform(command);
                match self.memory.poll() {
                    // The report covers all groups, so it waits for the earlier writes to files.
                    Some(Event::Written { through }) => self.through = Some(through),
                    Some(event) => (self.report)(event),
                    None => {}
                }
            }
            Command::Write { id, group, change } => match self.write(group, change) {
                Ok(()) => {
                    self.through = Some(id);
                    self.unsynced.entry(group).or_insert(id);
                }
                Err(failure) => self.fail(group, id, failure),
            },
            Command::Load { id, group, first, last, bytes } => {
                let at = group.0 as usize;
                let loaded = self.known(group).and_then(|()| match &mut self.logs {
                    Ok(logs) => logs.load(at, first, last, bytes),
                    Err(failure) => Err(failure.clone()),
                });
                (self.report)(match loaded {
                    Ok(records) => Event::Loaded { load: id, records },
                    Err(failure) => Event::LoadFailed { load: id, failure },
                });
            }
            Command::LoadSnapshot { id, group, file, offset, bytes } => {
                let loaded = self.known(group).and_then(|()| {
                    let snapshots = &self.groups[group.0 as usize].snapshots;
                    let loaded = snapshots.load(file, offset, bytes.get());
                    loaded.map_err(|error| from_io(snapshots.dir(), &error))
                });
                (self.report)(match loaded {
                    Ok(part) => Event::SnapshotLoaded { load: id, part },
                    Err(failure) => Event::LoadFailed { load: id, failure },
                });
            }
            Command::OpenGroup { group, name, storage: StorageType::Memory } => {
                self.open_in_memory(group, name)
            }
            Command::OpenGroup { group, name, .. } => self.open(group, name),
            Command::CloseGroup(group) => self.close(group),
            Command::EraseGroup(name) => self.erase(&name),
            // `Disk::perform` queues no other commands here.
            _ => {}
        }
    }

    fn known(&self, group: GroupId) -> Result<(), Failure> {
        if self.groups.contains_key(&(group.0 as usize)) {
            return Ok(());
        }
        Err(self.unopened.get(&group).cloned().unwrap_or_else(|| not_open(group)))
    }

    fn write(&mut self, group: GroupId, change: LogChange) -> Result<(), Failure> {
        self.known(group)?;
        let at = group.0 as usize;
        let has_own_file = matches!(
            change,
            LogChange::TermAndVote(_)
                | LogChange::Snapshot { .. }
                | LogChange::PlaceSnapshot { .. }
                | LogChange::Standing(_)
        );
        if has_own_file {
            self.sync_and_report();
            // The group's number may not be durable yet. Its files must not exist without it.
            if let Ok(logs) = &mut self.logs
                && let Err(failure) = logs.sync()
            {
                self.logs = Err(failure);
            }
        }
        let files = &mut self.groups[at];
        if let Some(failure) = &files.failed {
            return Err(failure.clone());
        }
        let logs = self.logs.as_mut().map_err(|failure| failure.clone())?;
        match change {
            LogChange::Append { index, record } => logs.append(at, index, &record),
            LogChange::Truncate { last } => logs.truncate(at, last),
            LogChange::Compact { through } => logs.compact(at, through),
            LogChange::Reset { last } => logs.reset(at, last),
            LogChange::TermAndVote(vote) => {
                files.vote.write(&vote).map_err(|error| from_io(files.vote.path(), &error))
            }
            LogChange::Snapshot { index, term, file } => files
                .snapshots
                .write(index, term, &file)
                .map_err(|error| from_io(files.snapshots.dir(), &error)),
            LogChange::SnapshotPart { offset, part } => {
                self.unsynced_parts.insert(group);
                files
                    .snapshots
                    .write_part(offset, &part)
                    .map_err(|error| from_io(files.snapshots.dir(), &error))
            }
            LogChange::PlaceSnapshot { index, term, length } => files
                .snapshots
                .place(index, term, length)
                .map_err(|error| from_io(files.snapshots.dir(), &error)),
            LogChange::DropSnapshotParts => {
                files.snapshots.drop_parts().map_err(|error| from_io(files.snapshots.dir(), &error))
            }
            LogChange::Standing(recovery) => files
                .recovery
                .write(&recovery)
                .map_err(|error| from_io(files.recovery.path(), &error)),
            other => {
                let what = format!("unsupported log change: {other:?}");
                Err(Failure::Io(damage("".as_ref(), None, what)))
            }
        }
    }

    /// Fsyncs the performed writes, and reports the result.
    pub(super) fn sync_and_report(&mut self) {
        let Some(through) = self.through.take() else { return };
        let unsynced = std::mem::take(&mut self.unsynced);
        if unsynced.is_empty() {
            return (self.report)(Event::Written { through });
        }
        self.sync_parts(&unsynced);
        match self.logs.as_mut().map_or_else(|failure| Err(failure.clone()), Logs::sync) {
            Ok(()) => (self.report)(Event::Written { through }),
            Err(failure) => {
                for (group, write) in unsynced {
                    self.fail(group, write, failure.clone());
                }
                // After a failed fsync the disk's contents are unknown, and a retry could falsely
                // report success. Nothing more is written until the node restarts.
                self.logs = Err(failure);
            }
        }
    }

    /// Fsyncs the snapshots that are being written in chunks. A failure affects only its own group.
    fn sync_parts(&mut self, unsynced: &BTreeMap<GroupId, WriteId>) {
        for group in std::mem::take(&mut self.unsynced_parts) {
            let Some(files) = self.groups.get_mut(&(group.0 as usize)) else { continue };
            let synced = files.snapshots.sync_parts();
            let failure = synced.map_err(|error| from_io(files.snapshots.dir(), &error));
            if let (Err(failure), Some(write)) = (failure, unsynced.get(&group)) {
                self.fail(group, *write, failure);
            }
        }
    }

    fn fail(&mut self, group: GroupId, write: WriteId, failure: Failure) {
        if let Some(files) = self.groups.get_mut(&(group.0 as usize)) {
            files.failed.get_or_insert_with(|| failure.clone());
        }
        (self.report)(Event::WriteFailed { group, write, failure });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use jetwake::ids::{ByteCount, GroupName, Index, LoadId};

    use super::*;
    use crate::data_dir::DataDir;
    use crate::start;

    const GROUP: GroupId = GroupId(0);

    fn load(id: u64) -> Command {
        let (id, first, bytes) = (LoadId::new(id), Index::new(1), ByteCount::new(1));
        Command::Load { id, group: GROUP, first, last: first, bytes }
    }

    /// Red when loads keep a write from being synced: each that is answered may bring the next one.
    #[test]
    fn a_sync_does_not_wait_until_nobody_loads() {
        let dir = tempfile::tempdir().unwrap();
        let held = DataDir::open(dir.path()).unwrap();
        let found = start::scan(&held, &[GroupName::new("S").unwrap()]).unwrap();
        let (queue, commands) = channel();
        let change = LogChange::Append { index: Index::new(1), record: Bytes::from_static(b"one") };
        queue.send(Command::Write { id: WriteId::new(1), group: GROUP, change }).unwrap();
        queue.send(load(1)).unwrap();
        let (queue, events) = (Mutex::new(Some(queue)), Arc::new(Mutex::new(Vec::new())));
        let told = events.clone();
        let report = move |event| {
            if let Event::Loaded { load: last, .. } = &event {
                let mut queue = queue.lock().unwrap();
                match &*queue {
                    Some(queue) if last.get() < 1000 => queue.send(load(last.get() + 1)).unwrap(),
                    _ => *queue = None,
                }
            }
            told.lock().unwrap().push(event);
        };
        let thread = LogThread::new(
            dir.path().into(),
            found.logs,
            found.group_files,
            channel().0,
            Arc::new(report),
        );
        thread.run(&commands);
        let events = events.lock().unwrap();
        let written = events.iter().position(|event| matches!(event, Event::Written { .. }));
        assert!(written.is_some_and(|place| place < 100), "written after {written:?} events");
    }
}
