//! Storage for a [`jetwake`] node: performs the core's disk commands on dedicated threads.
//!
//! Logs, messages, votes and snapshots of all groups share one sequence of segment files. One thread
//! appends to it, and one fsync serves every write that waits. A stream's store refers to the
//! messages in the log records, so their bytes are written once. Other threads read, and do the
//! housekeeping. Parity restores bad sectors. Other corrupt data is reported to the core, which repairs it
//! from other replicas.
//!
//! The data directory holds the following; `docs/storage-format.md` has the details.
//!
//! | path | contents |
//! |---|---|
//! | `lock` | locked by the node that uses the directory; holds its process ID |
//! | `format`, `format.backup` | the format version |
//! | `server`, `server.backup` | the name of the server that the directory belongs to |
//! | `key`, `key.backup` | with [`Encryption`]: the key of the data, encrypted |
//! | `generations` | how far this disk and those of the peers have come, which reveals a rollback |
//! | `segments/0000000001.seg`, … | data, and the changes that refer to it |
//! | `segments/0000000001.sum`, … | the parity of each segment |
//! | `segments/synced` | the position up to which the segments were fsynced |
//! | `segments/index`, `index.backup` | the state of all groups as of one position in the segments |
//! | `segments/1.pages`, `1.saved`, … | the index of a large stream, which the node can build again |
//! | `segments/reserve.1`, … | space that is given up when the disk is full |

mod blocks;
mod cache;
mod check;
mod chore;
mod codec;
#[cfg(test)]
mod crash_tests;
mod data_dir;
mod declare;
mod engine;
mod failure;
mod files;
mod for_server;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod gaps;
mod generations;
mod index;
#[doc(hidden)]
pub mod internals;
mod keys;
mod lone_commit;
mod memory_lane;
mod migrate;
mod outage;
mod ownership;
mod pages;
mod parity;
mod placement;
mod read_pool;
mod reader;
mod remains;
mod replay;
mod restore;
mod roster;
mod saved_index;
mod segment;
#[cfg(any(test, feature = "fuzzing", feature = "simulation"))]
mod simulated;
#[cfg(feature = "simulation")]
mod simulation;
mod slices;
mod state;
mod unclaimed;
mod volume;
mod watermark;
mod worker;
mod write_thread;
mod writer;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

use jetwake::bytes::Bytes;
use jetwake::command::{Command, PageOperation, PinOperation};
use jetwake::event::{Event, Failure, Opened};
use jetwake::ids::{GroupId, GroupName};

use self::chore::{Chores, Task};
use self::data_dir::DataDir;
pub use self::declare::declare_restore;
use self::engine::{Bypass, Engine, FsyncHook, Outputs, Sizes};
use self::failure::damage;
use self::for_server::Owner;
use self::keys::DataKey;
pub use self::keys::{Encryption, KeySources};
use self::lone_commit::{Chooser, Turn};
use self::memory_lane::{MemoryLane, MemoryStorage};
use self::read_pool::ReadPool;
use self::reader::{Job, log_failed_deletion};
use self::slices::Freer;
use self::worker::Worker;
use self::write_thread::SharedEngine;

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::disk";

/// The callback through which the disk threads report events.
type Report = Arc<dyn Fn(Event) + Send + Sync>;

/// An error that prevents opening a data directory.
///
/// A directory with corrupt data does open: see [`Opened::damage`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// Another process holds the directory's lock.
    #[error("data directory {}: in use by another node (process {pid})", folder.display())]
    InUse {
        /// The data directory.
        folder: PathBuf,
        /// The ID of that process, or empty if it could not be read.
        pid: String,
    },
    /// The directory has a format that this release does not support.
    #[error("{}: found {found:?}, expected {expected:?}: this release does not support the format", file.display())]
    Format {
        /// The `format` file.
        file: PathBuf,
        /// The start of its contents.
        found: String,
        /// The contents that this release writes.
        expected: String,
    },
    /// The directory is not empty, but has no `format` file.
    #[error("{}: found {file:?} but no file `format`: not a data directory", folder.display())]
    Foreign {
        /// The directory.
        folder: PathBuf,
        /// One of its files.
        file: String,
    },
    /// A file system operation failed.
    #[error("{}: {error}", file.display())]
    Io {
        /// The file or directory.
        file: PathBuf,
        /// The cause. It is part of the message, and therefore not exposed as the source.
        error: io::Error,
    },
    /// The directory holds the votes and data of a server with another name.
    #[error(
        "{}: this is the data directory of server {found:?}, not of {expected:?}: check the name and the \
         volume. A server cannot be renamed; correct that file only if the data was written as {expected:?}",
        file.display()
    )]
    OtherServer {
        /// The `server` file.
        file: PathBuf,
        /// The name in it.
        found: String,
        /// The name of the server that tried to open the directory.
        expected: String,
    },
    /// The directory's groups do not fit the server's name, or need peers that it lacks.
    #[error("data directory {}: {why}", folder.display())]
    Unfit {
        /// The data directory.
        folder: PathBuf,
        /// The reason and its remedy.
        why: String,
    },
    /// No copy of the index is intact, and there are no peers to recover from.
    #[error(
        "{}: `index` and `index.backup` are missing or corrupt, and cannot be rebuilt from the segments; \
         nothing was changed: restore the directory from a backup, or start with another directory",
        folder.display()
    )]
    IndexLost {
        /// The directory of the segments.
        folder: PathBuf,
    },
    /// The directory has format 2, and this build is without the feature that converts it.
    #[error(
        "data directory {}: it has format 2, which only a build with the feature `format-2` converts; \
         nothing was changed: start such a build once, for example the `jetwake` program",
        folder.display()
    )]
    NeedsConversion {
        /// The data directory.
        folder: PathBuf,
    },
    /// An encryption key is missing, invalid, or not that of the directory.
    #[error("{origin}: {why}")]
    Key {
        /// The setting or the data directory.
        origin: String,
        /// The reason.
        why: String,
    },
}

impl DiskError {
    fn io(file: &Path, error: io::Error) -> Self {
        Self::Io { file: file.to_owned(), error }
    }
}

/// A node's open data directory and its I/O threads.
///
/// Dropping it blocks until all queued commands are complete.
pub struct Disk {
    /// Each passes jobs to the next, and is dropped before it.
    writer: Worker<Command>,
    chores: Worker<Task>,
    readers: Vec<Worker<()>>,
    housekeeper: Worker<Job>,
    freer: Worker<PathBuf>,
    engine: Arc<SharedEngine>,
    bypass: Arc<Bypass>,
    /// See [`separate_memory`](internals::ServerDisk::separate_memory).
    memory: Option<(MemoryLane, MemoryStorage)>,
    generations: Worker<Bytes>,
    /// See [`generations`](Self::generations).
    found_generations: Bytes,
    report: Report,
    log_fsyncs: FsyncHook,
    store_fsyncs: FsyncHook,
    /// Whether the caller has called `end_turn`.
    has_turns: bool,
    /// The commands that it has queued since, if any.
    turn: Option<Turn>,
    chooser: Chooser,
    /// The threads share it, so that it stays locked while they run.
    _dir: Arc<DataDir>,
}

/// The engine's end of the pool. Its threads end after the engine, also if that panics.
struct Feed(Arc<ReadPool>);

impl Feed {
    fn submit(&self, job: Job) {
        self.0.submit(job);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("folder", &self._dir.path()).finish_non_exhaustive()
    }
}

impl Disk {
    /// Opens or creates a node's data directory, and returns the stored state of each group. A
    /// group's index in `groups` is its [`GroupId`].
    ///
    /// This reads the index, not the records and messages, which are verified whenever they are
    /// read, and slowly in the background. With the feature `format-2`, a directory of
    /// that format is converted first, which copies all its data.
    ///
    /// The disk threads call `report` with each later event. It must not block. It may use an
    /// unbounded queue, because each command produces at most one event. The disk also
    /// reports [`Event::DiskFull`], [`Event::DiskExhausted`], [`Event::CompactLog`] and
    /// [`Event::Corrupt`] on its own.
    ///
    /// The group and other users lose all permissions on the directory and its contents. Data of
    /// groups that are not in `groups` is kept. A
    /// warning names it, unless [`Command::OpenGroup`] created the group.
    ///
    /// # Errors
    /// [`DiskError`] if the directory is in use, has another format, or cannot be created, read
    /// or converted.
    /// Corruption is not an error: it is reported in [`Opened::damage`].
    pub fn open(
        dir: &Path,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        Self::start(dir, None, None, groups, report)
    }

    /// Like [`open`](Self::open), and encrypts all data. If the directory is not encrypted yet, its
    /// data is rewritten in the background.
    ///
    /// # Errors
    /// As [`open`](Self::open), or [`DiskError::Key`] if the directory has another key.
    pub fn open_encrypted(
        dir: &Path,
        encryption: &Encryption,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        Self::start(dir, None, Some(encryption), groups, report)
    }

    fn start(
        dir: &Path,
        owner: Option<Owner<'_>>,
        encryption: Option<&Encryption>,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        let dir = DataDir::open(dir)?;
        let key = DataKey::unlock(dir.path(), encryption)?;
        let is_named = data_dir::owner(dir.path()).is_some();
        if let Some(owner) = owner.filter(|_| is_named) {
            dir.claim(owner.name)?;
        }
        migrate::run(&dir, groups)?;
        let volume = dir.volume(key.as_ref().map(DataKey::cipher))?;
        dir.set_format(key.as_ref())?;
        files::restrict_all(dir.path());
        let (generations_file, found_generations) = generations::GenerationsFile::open(dir.path())?;

        let report: Report = Arc::new(report);
        let (log_fsyncs, store_fsyncs) = (FsyncHook::default(), FsyncHook::default());
        let (jobs, tasks) = (channel(), channel());
        let submit = tasks.0.clone();
        let pool = Arc::new(ReadPool::new(jobs.0.clone()));
        let (of_bypass, of_engine) = (pool.clone(), Feed(pool.clone()));
        let bypass = Arc::new(Bypass::new(move |job| of_bypass.submit(job)));
        let out = Outputs {
            report: report.clone(),
            jobs: Box::new(move |job| of_engine.submit(job)),
            // `has_ended` reports a thread that has panicked.
            chores: Chores::new(move |task| drop(submit.send(task))),
            bypass: Some(bypass.clone()),
            log_fsyncs: log_fsyncs.clone(),
            store_fsyncs: store_fsyncs.clone(),
        };
        let (sizes, slices) = (Sizes::of(volume.space()), volume.slices());
        let alone = owner.is_some_and(|owner| owner.alone);
        let mut engine = Engine::start_as(volume, sizes, groups, out, alone)?;
        if let Some(owner) = owner.filter(|_| !is_named) {
            ownership::check_first_name(dir.path(), &engine, owner.name)?;
            dir.claim(owner.name)?;
        }
        if alone {
            ownership::check_alone(dir.path(), &engine, groups)?;
        }
        unclaimed::warn(dir.path(), engine.state(), groups);
        let open = |(id, name)| engine.open_group(GroupId(id), name, false);
        let opened = (0..).zip(groups).map(open).collect();

        let (mut reader, completed) = (engine.new_reader(), report.clone());
        let assistants: Vec<_> = (0..read_pool::THREADS).map(|_| reader.assistant()).collect();
        let dir = Arc::new(dir);
        let [lock, chores_lock, housekeeper_lock, freer_lock] = [(); 4].map(|()| dir.clone());
        // If a thread fails to start, the writer must end first, because the others wait for it.
        let (freer, housekeeper, mut readers, chores, writer);
        readers = Vec::new();
        let shared = Arc::new(SharedEngine::new(slices.clone()));
        let of_writer = shared.clone();
        writer = Worker::start("disk-write", channel(), move |queue| {
            of_writer.run(engine, queue);
            drop(lock);
        })?;
        let bell = writer.bell();
        chores = Worker::start("disk-chores", tasks, move |tasks| {
            for task in &tasks.commands {
                task();
                bell.ring();
            }
            drop(chores_lock);
        })?;
        let unused = channel();
        reader.unused = Some(unused.0.clone());
        freer = Worker::start("disk-free", unused, move |unused| {
            let mut freer = Freer::new(slices);
            for first in &unused.commands {
                freer.begin();
                for path in [first].into_iter().chain(unused.commands.try_iter()) {
                    log_failed_deletion(&path, freer.remove(&path));
                }
            }
            drop(freer_lock);
        })?;
        housekeeper = Worker::start("disk-housekeep", jobs, move |jobs| {
            jobs.commands.iter().filter_map(|job| reader.perform(job)).for_each(&*completed);
            drop((reader, housekeeper_lock));
        })?;
        for mut assistant in assistants {
            let (pool, report) = (pool.clone(), report.clone());
            readers.push(Worker::start("disk-read", channel(), move |_| {
                pool.work(|job| assistant.attempt(job), &*report);
            })?);
        }
        let (lock, of_generations) = (dir.clone(), report.clone());
        let generations = Worker::start("disk-generation", channel(), move |queue| {
            generations_file.run(&queue, &of_generations);
            drop(lock);
        })?;
        let disk = Self {
            writer,
            chores,
            readers,
            housekeeper,
            freer,
            engine: shared,
            bypass,
            memory: None,
            generations,
            found_generations,
            report,
            log_fsyncs,
            store_fsyncs,
            has_turns: false,
            turn: None,
            chooser: Chooser::default(),
            _dir: dir,
        };
        Ok((disk, opened))
    }

    /// The record for [`Event::Generations`], as it was when the disk opened. A corrupt one is empty.
    pub fn generations(&self) -> Bytes {
        self.found_generations.clone()
    }

    /// Queues a disk command without blocking. Its result arrives through `report`.
    ///
    /// Besides the log and store commands, these are `OpenGroup`, `CloseGroup`, `EraseGroup`,
    /// `SetAside`, `CutStream`, `SetAsideIfWritten`, `SetAsideUnassigned`, `ListCopies`, `Reinstate`, `Reopen` and `Page`.
    /// Returns the command if it is not a disk command.
    pub fn perform(&self, command: Command) -> Option<Command> {
        let other = self.queue(command);
        self.writer.wake();
        other
    }

    fn queue(&self, command: Command) -> Option<Command> {
        if let Command::StoreGenerations(record) = command {
            self.generations.submit(record);
            self.generations.wake();
            return None;
        }
        // `has_ended` reports a thread that has panicked.
        let command = pages::divert(command, |job| drop(self.housekeeper.submit(Job::Page(job))))?;
        let refused = match &command {
            Command::Write { .. }
            | Command::Load { .. }
            | Command::LoadSnapshot { .. }
            | Command::Store { .. }
            | Command::SyncStore { .. }
            | Command::Read { .. }
            | Command::ReadSummaries { .. }
            | Command::OpenGroup { .. }
            | Command::CloseGroup(_)
            | Command::EraseGroup(_)
            | Command::SetAside(_)
            | Command::ListCopies
            | Command::Reinstate(_)
            | Command::Reopen(_)
            | Command::CutStream { .. }
            | Command::SetAsideIfWritten { .. }
            | Command::SetAsideUnassigned { .. }
            | Command::Pin { .. }
            | Command::Page { .. } => {
                self.bypass.admit(command, |it| self.writer.submit_quietly(it)).flatten()
            }
            _ => return Some(command),
        };
        if let Some(command) = refused {
            self.report_failed(command);
        }
        None
    }

    /// Reports a command as failed because its thread has panicked.
    fn report_failed(&self, command: Command) {
        let what = "a disk thread exited unexpectedly";
        let failure = Failure::Io(damage(self._dir.path(), None, what));
        (self.report)(match command {
            Command::Write { id, group, .. } => Event::WriteFailed { group, write: id, failure },
            Command::Load { id, .. }
            | Command::LoadSnapshot { id, .. }
            | Command::ReadSummaries { id, .. }
            | Command::Page { operation: PageOperation::Load { id }, .. }
            | Command::Pin { operation: PinOperation::Read { id, .. }, .. }
            | Command::Read { id, .. } => Event::LoadFailed { load: id, failure },
            Command::Store { group, .. } | Command::SyncStore { group, .. } => {
                Event::StoreFailed { group, failure }
            }
            _ => return,
        });
    }

    /// Whether a disk thread has panicked. The commands in its queue will never complete.
    pub fn has_ended(&self) -> bool {
        self.writer.has_ended()
            || self.chores.has_ended()
            || self.readers.iter().any(Worker::has_ended)
            || self.housekeeper.has_ended()
            || self.freer.has_ended()
            || self.generations.has_ended()
            || self.memory.as_ref().is_some_and(|(_, storage)| storage.worker.has_ended())
    }

    /// Waits until all queued commands are complete and reported, and unlocks the directory.
    pub fn close(self) {
        drop(self);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::for_server::ServerDisk;

    #[test]
    fn a_disk_reports_that_one_of_its_threads_has_exited() {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, _) = Disk::open(dir.path(), &[], |_| {}).unwrap();
        assert!(!disk.has_ended());
        disk.writer = Worker::start("disk-write", channel(), drop).unwrap();
        for _ in 0..1000 {
            if disk.has_ended() {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("it does not");
    }

    #[test]
    fn a_hung_disk_is_left_behind_with_its_lock() {
        let (dir, gate) = (tempfile::tempdir().unwrap(), Arc::new(std::sync::Barrier::new(2)));
        let hangs = gate.clone();
        let report = move |event| _ = matches!(event, Event::Opened { .. }).then(|| hangs.wait());
        let (mut disk, _) = Disk::open(dir.path(), &[], report).unwrap();
        let (name, storage) = (GroupName::new("g").unwrap(), jetwake::wire::StorageType::File);
        disk.perform(Command::OpenGroup { group: GroupId(0), name, storage });
        assert!(!disk.finish_within(Duration::from_millis(20)));
        drop(disk);
        assert!(matches!(Disk::open(dir.path(), &[], drop), Err(DiskError::InUse { .. })));
        gate.wait();
    }

    #[test]
    fn a_group_in_memory_is_written_while_the_disk_hangs() {
        use jetwake::ids::WriteId;
        use jetwake::wire::StorageType::{File, Memory};

        let (dir, gate) = (tempfile::tempdir().unwrap(), Arc::new(std::sync::Barrier::new(2)));
        let (hangs, (sender, events)) = (gate.clone(), channel());
        let report = move |event| match event {
            Event::Opened { group: GroupId(0), .. } => drop(hangs.wait()),
            Event::WrittenAhead(id) => sender.send(id).unwrap(),
            _ => {}
        };
        let (mut disk, _) = Disk::open(dir.path(), &[], report).unwrap();
        disk.separate_memory().unwrap();
        for (number, storage) in [(0, File), (1, Memory)] {
            let (group, name) = (GroupId(number), GroupName::new(format!("g{number}")).unwrap());
            let id = WriteId::new(1 + u64::from(number));
            let change = jetwake::command::LogChange::DropSnapshotParts;
            disk.perform_in_turn(Command::OpenGroup { group, name, storage });
            disk.perform_in_turn(Command::Write { id, group, change });
        }
        let written = events.recv_timeout(Duration::from_secs(30));
        gate.wait();
        assert_eq!(written, Ok(WriteId::new(2)));
    }

    #[cfg(not(feature = "format-2"))]
    #[test]
    fn format_2_is_refused_and_unchanged_without_its_feature() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("format"), "jetwake disk 2\n").unwrap();
        std::fs::create_dir(dir.path().join("log")).unwrap();
        let error = Disk::open(dir.path(), &[], drop).unwrap_err();
        assert!(error.to_string().contains("feature `format-2`"), "{error}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
        assert_eq!(std::fs::read(dir.path().join("format")).unwrap(), b"jetwake disk 2\n");
    }
}
