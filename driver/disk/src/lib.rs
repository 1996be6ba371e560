//! Storage for a [`jetwake`] node: performs the core's disk commands on dedicated threads.
//!
//! There are two threads, each with its own queue. One writes Raft logs, votes, snapshots and
//! recovery state, and fsyncs before it reports a write. The other writes the message stores, and
//! fsyncs only on request. After a failed write, a thread writes nothing more for that group.
//! Corrupt data is reported to the core and preserved.
//!
//! The data directory holds the following; `docs/storage-format.md` has the details.
//!
//! | path | contents |
//! |---|---|
//! | `lock` | locked by the node that uses the directory; holds its process ID |
//! | `format` | the format version |
//! | `log/` | the Raft logs of all groups |
//! | `store/` | the messages of all streams |
//! | `votes/` | one file per group: the term and vote, in two slots |
//! | `snapshots/` | one directory per group, with its latest snapshot |
//! | `standing/` | one file per group: whether this member has lost votes or acknowledged records |
//! | `log.damaged-1/`, `store.damaged-1/`, … | corrupt databases that were replaced; never read |

mod block;
mod data_dir;
mod engine;
mod failure;
mod files;
mod journal;
mod lifecycle;
mod log;
mod log_thread;
mod recovery_state;
mod removed;
mod slots;
mod snapshot;
mod start;
mod store;
mod store_thread;
mod unclaimed;
mod vote;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use jetwake::command::Command;
use jetwake::event::{Event, Failure, Opened};
use jetwake::ids::GroupName;
use jetwake::memory::MemoryDisk;

use self::data_dir::DataDir;
use self::engine::FsyncHook;
use self::failure::damage;
#[doc(hidden)]
pub use self::files::{Usage, create_private, usage};
use self::log::Logs;
use self::log_thread::{GroupFiles, LogThread};
use self::start::Found;
use self::store::Stores;
use self::store_thread::{StoreThread, Task};

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::disk";

/// Tables that each of a node's two databases keeps open between reads.
#[doc(hidden)]
pub const MAX_OPEN_TABLES: usize = 256;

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
        expected: &'static str,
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
}

impl DiskError {
    fn io(file: &Path, error: io::Error) -> Self {
        Self::Io { file: file.to_owned(), error }
    }
}

/// A node's open data directory and its two I/O threads.
///
/// Dropping it blocks until all queued commands are complete.
pub struct Disk {
    /// Dropped before `store`, to which it passes work.
    log: Worker<Command>,
    store: Worker<Task>,
    report: Report,
    log_fsyncs: FsyncHook,
    store_fsyncs: FsyncHook,
    _dir: DataDir,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("folder", &self._dir.path()).finish_non_exhaustive()
    }
}

/// A thread and its command queue.
struct Worker<T> {
    /// Unbounded, because the core limits the bytes in flight (`Limits::store_in_flight`,
    /// `proposals_waiting`, `load`) and never repeats a command.
    queue: Option<Sender<T>>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Send + 'static> Worker<T> {
    fn start(
        name: &str,
        (queue, commands): (Sender<T>, Receiver<T>),
        work: impl FnOnce(Receiver<T>) + Send + 'static,
    ) -> Result<Self, DiskError> {
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || work(commands));
        let thread = thread.map_err(|error| DiskError::io(Path::new(name), error))?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }

    /// Queues a command, or returns it if the thread has exited.
    fn submit(&self, command: T) -> Option<T> {
        match &self.queue {
            Some(queue) => queue.send(command).err().map(|refused| refused.0),
            None => Some(command),
        }
    }

    fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl<T> Drop for Worker<T> {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}

impl Disk {
    /// Opens or creates a node's data directory, and returns the stored state of each group. A
    /// group's index in `groups` is its [`GroupId`](jetwake::ids::GroupId).
    ///
    /// This verifies every log record and every block table. An unusable database is renamed and
    /// replaced by an empty one.
    ///
    /// The disk threads call `report` with each later event. It must not block. It may use an
    /// unbounded queue, because each command produces at most one event.
    ///
    /// The group and other users lose all permissions on the directory and its contents. Files that
    /// the storage engine creates later follow the process's umask until the next start; the mode of
    /// the directory keeps them private. Data of groups that are not in `groups` is kept. A
    /// warning names it, unless [`Command::OpenGroup`] created the group.
    ///
    /// # Errors
    /// [`DiskError`] if the directory is in use, has another format, or cannot be created or read.
    /// Corruption is not an error: it is reported in [`Opened::damage`].
    pub fn open(
        dir: &Path,
        groups: &[GroupName],
        report: impl Fn(Event) + Send + Sync + 'static,
    ) -> Result<(Self, Vec<Opened>), DiskError> {
        let dir = DataDir::open(dir)?;
        let found = start::scan(&dir, groups)?;
        files::restrict_all(dir.path());
        unclaimed::warn(dir.path(), &found, groups);
        let Found { logs, stores, group_files, opened } = found;
        let disk = Self::start(dir, Arc::new(report), logs, stores, group_files)?;
        Ok((disk, opened))
    }

    fn start(
        dir: DataDir,
        report: Report,
        logs: Result<Logs, Failure>,
        stores: Result<Stores, Failure>,
        groups: Vec<GroupFiles>,
    ) -> Result<Self, DiskError> {
        let log_fsyncs = logs.as_ref().map(Logs::fsync_hook).unwrap_or_default();
        let store_fsyncs = stores.as_ref().map(Stores::fsync_hook).unwrap_or_default();
        let failed = groups.iter().map(|_| None).collect();
        let tasks = channel();
        let log = LogThread::new(dir.path().into(), logs, groups, tasks.0.clone(), report.clone());
        let store = StoreThread {
            stores,
            failed,
            memory: MemoryDisk::new(),
            report: report.clone(),
            through: None,
        };
        Ok(Self {
            log: Worker::start("disk-log", channel(), move |queue| log.run(&queue))?,
            store: Worker::start("disk-store", tasks, move |queue| store.run(&queue))?,
            report,
            log_fsyncs,
            store_fsyncs,
            _dir: dir,
        })
    }

    /// Reports the latency of each fsync of the two databases from now on.
    #[doc(hidden)]
    pub fn observe_fsyncs(
        &self,
        log: impl Fn(Duration) + Send + Sync + 'static,
        store: impl Fn(Duration) + Send + Sync + 'static,
    ) {
        self.log_fsyncs.get_or_init(|| Box::new(log));
        self.store_fsyncs.get_or_init(|| Box::new(store));
    }

    /// Queues a disk command without blocking. Its result arrives through `report`.
    ///
    /// Besides the log and store commands, these are `OpenGroup`, `CloseGroup` and `EraseGroup`.
    /// Returns the command if it is not a disk command.
    pub fn perform(&self, command: Command) -> Option<Command> {
        let refused = match &command {
            Command::Write { .. }
            | Command::Load { .. }
            | Command::LoadSnapshot { .. }
            | Command::OpenGroup { .. }
            | Command::CloseGroup(_)
            | Command::EraseGroup(_) => self.log.submit(command),
            Command::Store { .. } | Command::SyncStore { .. } | Command::Read { .. } => {
                match self.store.submit(Task::Command(command)) {
                    Some(Task::Command(command)) => Some(command),
                    _ => None,
                }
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
            | Command::Read { id, .. } => Event::LoadFailed { load: id, failure },
            Command::Store { group, .. } | Command::SyncStore { group, .. } => {
                Event::StoreFailed { group, failure }
            }
            _ => return,
        });
    }

    /// Whether a disk thread has panicked. The commands in its queue will never complete.
    pub fn has_ended(&self) -> bool {
        self.log.has_ended() || self.store.has_ended()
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

    #[test]
    fn a_disk_says_that_a_thread_of_it_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let (mut disk, _) = Disk::open(dir.path(), &[], |_| {}).unwrap();
        assert!(!disk.has_ended());
        disk.log = Worker::start("disk-log", channel(), drop).unwrap();
        for _ in 0..1000 {
            if disk.has_ended() {
                return;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("it does not");
    }
}
