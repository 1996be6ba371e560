//! A wrapper around fjall for a node's two databases, configured to limit memory use.
//!
//! The log database is fsynced after every batch of writes, and the store only on request. They are
//! separate so that an fsync of one does not flush the other's data. See
//! `docs/performance.md#storage-engines` for measurements.

use std::cell::{Cell, RefCell};
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use fjall::compaction::Leveled;
use fjall::config::CompressionPolicy;
use fjall::{AbstractTree, CompressionType, Database, Keyspace, KeyspaceCreateOptions};
use fjall::{KvSeparationOptions, OwnedWriteBatch, PersistMode};
use jetwake::event::Failure;
use tokio::time::Instant;

use super::failure::{damage, from_engine};
use super::journal;
use crate::MAX_OPEN_TABLES;

/// Size of a memtable in bytes. At most four are in memory when flushing falls behind.
const MEMTABLE: u64 = 16 << 20;
/// Size of a memtable of the small keyspace, in bytes.
const SMALL_MEMTABLE: u64 = 4 << 20;
/// Size of the block cache, in bytes.
const CACHE: u64 = 8 << 20;
/// Total journal size in bytes at which fjall flushes the memtables that pin the oldest journal.
const JOURNALS: u64 = 64 << 20;
/// Values of at least this many bytes go to blob files, so that compaction does not rewrite them.
const BLOB_THRESHOLD: u32 = 1024;

/// Number of fjall worker threads. A worker that rotates a keyspace's memtable blocks while the
/// workers' shared queue is full, and under load commits keep it full. With one more worker than
/// keyspaces, one is always left to drain the queue.
const THREADS: usize = 3;

/// Maximum sealed memtables and level-0 runs at the start of a commit. fjall stalls inside a commit
/// at 4 and 30, and each commit can add two.
const MAX_BACKLOG: (usize, usize) = (1, 26);
/// Interval at which a commit checks the backlog while it waits.
const BACKLOG_POLL: Duration = Duration::from_millis(5);
/// Number of such checks after which the committing thread runs a compaction itself.
const POLLS_PER_COMPACTION: u32 = 400;

/// Maximum keys deleted in one batch.
pub(super) const MAX_DELETES_PER_BATCH: usize = 4096;

/// Size of fjall's `version` file, in bytes.
const VERSION_BYTES: u64 = 4;

/// The key of the sync counter, in the small keyspace.
pub(super) const SYNC_COUNTER: &[u8] = b"s";

/// The sync counter that every batch includes; see [`journal`].
#[derive(Clone, Copy)]
pub(super) struct SyncCounter {
    /// The number of fsyncs before the batch.
    pub(super) number: u64,
    /// A random ID, chosen when the database is created. Older releases wrote none.
    pub(super) id: Option<[u8; 8]>,
}

/// Receives the latency of each of a database's fsyncs, once the node is monitored.
pub(super) type FsyncHook = Arc<OnceLock<Box<dyn Fn(std::time::Duration) + Send + Sync>>>;

/// A database with one keyspace for large values and one for small values.
pub(super) struct Engine {
    dir: PathBuf,
    database: Database,
    /// Log records or message blocks.
    pub(super) large: Keyspace,
    /// Metadata, such as log bounds, block tables and store marks.
    pub(super) small: Keyspace,
    syncs: Cell<u64>,
    id: [u8; 8],
    unsynced: Cell<bool>,
    pub(super) fsyncs: FsyncHook,
}

impl Engine {
    /// Opens the database in `dir`, or creates it.
    ///
    /// Its contents are durable when this returns, including writes that a killed process left in
    /// the page cache.
    pub(super) fn open(dir: &Path) -> Result<Self, Failure> {
        // fjall writes this file last when it creates a database.
        let version = fs::metadata(dir.join("version"));
        match version.is_ok_and(|found| found.len() >= VERSION_BYTES) {
            true => journal::check(dir)?,
            false => journal::clear_unfinished(dir)?,
        }
        let (database, large, small) =
            catch_panic(dir, || Self::databases(dir).map_err(|error| from_engine(dir, &error)))?;
        let dir = dir.to_owned();
        let (syncs, unsynced) = (Cell::new(0), Cell::new(true));
        let (id, fsyncs) = ([0; 8], FsyncHook::default());
        let mut this = Self { dir, database, large, small, syncs, id, unsynced, fsyncs };
        let before = this
            .get(&this.small, SYNC_COUNTER)?
            .and_then(|value| read_sync_counter(SYNC_COUNTER, value));
        this.syncs.set(before.map_or(0, |before| before.number + 1));
        let id = before.and_then(|before| before.id);
        this.id = id.unwrap_or_else(|| {
            // Fall back to the clock if the system has no source of randomness.
            let nanos = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
            getrandom::u64().unwrap_or(nanos as u64).to_le_bytes()
        });
        this.end()?;
        Ok(this)
    }

    fn databases(dir: &Path) -> fjall::Result<(Database, Keyspace, Keyspace)> {
        let database = Database::builder(dir)
            .cache_size(CACHE)
            .max_cached_files(Some(MAX_OPEN_TABLES))
            .worker_threads(THREADS)
            .max_journaling_size(JOURNALS)
            .journal_compression(CompressionType::None)
            .open()?;
        let large = database.keyspace("large", || {
            let separate = KvSeparationOptions::default()
                .compression(CompressionType::None)
                .separation_threshold(BLOB_THRESHOLD);
            options(MEMTABLE).with_kv_separation(Some(separate))
        })?;
        let small = database.keyspace("small", || options(SMALL_MEMTABLE))?;
        Ok((database, large, small))
    }

    /// Fsyncs, then appends and fsyncs a final batch. That batch lets the next startup distinguish
    /// corruption of any earlier batch from a torn write.
    pub(super) fn end(&self) -> Result<(), Failure> {
        self.sync()?;
        self.commit(self.batch())?;
        self.sync()
    }

    /// Starts an atomic write batch.
    pub(super) fn batch(&self) -> OwnedWriteBatch {
        self.database.batch()
    }

    /// Commits a batch. Reads see it at once, but it is not durable until the next fsync.
    pub(super) fn commit(&self, mut batch: OwnedWriteBatch) -> Result<(), Failure> {
        self.await_backlog()?;
        batch.insert(
            &self.small,
            SYNC_COUNTER,
            seal(SYNC_COUNTER, &self.syncs.get().to_be_bytes(), &self.id),
        );
        self.unsynced.set(true);
        batch.commit().map_err(|error| self.failure(&error))
    }

    /// Waits until fjall's workers have caught up. Otherwise fjall would wait inside the commit,
    /// and forever if the workers have failed, as they do on a full disk.
    fn await_backlog(&self) -> Result<(), Failure> {
        let (memtables, runs) = MAX_BACKLOG;
        let is_backlogged = |keyspace: &Keyspace| {
            keyspace.tree.sealed_memtable_count() > memtables || keyspace.tree.l0_run_count() > runs
        };
        for poll in 1_u32.. {
            let Some(keyspace) =
                [&self.large, &self.small].into_iter().find(|one| is_backlogged(one))
            else {
                break;
            };
            // This returns an error if a worker has failed.
            let alive = self.database.persist(PersistMode::Buffer);
            alive.map_err(|error| self.failure(&error))?;
            std::thread::sleep(BACKLOG_POLL);
            if poll.is_multiple_of(POLLS_PER_COMPACTION) {
                // Workers compact only after a flush. Flushes that finished during a compaction may
                // leave a backlog with nothing to trigger the next one.
                let merged = keyspace.tree.compact(Arc::new(Leveled::default()), 0);
                merged.map_err(|error| self.failure(&error.into()))?;
            }
        }
        Ok(())
    }

    /// Makes all committed batches durable.
    pub(super) fn sync(&self) -> Result<(), Failure> {
        if self.unsynced.get() {
            let timed = self.fsyncs.get().map(|observe| (observe, Instant::now()));
            self.database.persist(PersistMode::SyncData).map_err(|error| self.failure(&error))?;
            if let Some((observe, began)) = timed {
                observe(began.elapsed());
            }
            self.unsynced.set(false);
            self.syncs.set(self.syncs.get() + 1);
        }
        Ok(())
    }

    /// The value at a key.
    pub(super) fn get(&self, keyspace: &Keyspace, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        let found = keyspace.get(key).map_err(|error| self.failure(&error))?;
        Ok(found.map(Bytes::from))
    }

    /// The keys and values of a range, in order.
    pub(super) fn range<'a>(
        &'a self,
        keyspace: &Keyspace,
        range: std::ops::RangeInclusive<&'a [u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Failure>> + use<'a> {
        keyspace.range(range).map(|found| match found.into_inner() {
            Ok((key, value)) => Ok((Bytes::from(key), Bytes::from(value))),
            Err(error) => Err(self.failure(&error)),
        })
    }

    /// Like [`range`](Self::range), but yields `None` for a corrupt value in a blob file.
    pub(super) fn range_with_gaps<'a>(
        &'a self,
        keyspace: &Keyspace,
        range: std::ops::RangeInclusive<&'a [u8]>,
    ) -> impl Iterator<Item = Result<(Bytes, Option<Bytes>), Failure>> + use<'a> {
        keyspace.range(range).map(|found| {
            let seen = RefCell::new(None);
            let found = found.into_inner_if(|key| seen.replace(Some(key.clone())).is_none());
            match found {
                Ok((key, value)) => Ok((Bytes::from(key), value.map(Bytes::from))),
                Err(error) => match (seen.take(), self.failure(&error)) {
                    (Some(key), Failure::Damaged(_)) => Ok((Bytes::from(key), None)),
                    (_, failure) => Err(failure),
                },
            }
        })
    }

    /// The total size of the values in a range. Does not read blob files.
    pub(super) fn size_of(
        &self,
        keyspace: &Keyspace,
        range: std::ops::RangeInclusive<&[u8]>,
    ) -> Result<u64, Failure> {
        let size = |found: fjall::Guard| found.size().map_err(|error| self.failure(&error));
        catch_panic(&self.dir, || keyspace.range(range).map(|it| size(it).map(u64::from)).sum())
    }

    /// Deletes the keys that start with `prefix`, in several batches.
    pub(super) fn remove_prefix(&self, keyspace: &Keyspace, prefix: &[u8]) -> Result<(), Failure> {
        catch_panic(&self.dir, || {
            let mut keys = keyspace.prefix(prefix).peekable();
            while keys.peek().is_some() {
                let mut batch = self.batch();
                for found in keys.by_ref().take(MAX_DELETES_PER_BATCH) {
                    batch.remove(keyspace, found.key().map_err(|error| self.failure(&error))?);
                }
                self.commit(batch)?;
            }
            Ok(())
        })
    }

    /// Reads every table of a keyspace to detect corruption. Does not read blob files.
    pub(super) fn check_tables(&self, keyspace: &Keyspace) -> Result<(), Failure> {
        keyspace
            .iter()
            .try_for_each(|found| found.key().map(drop).map_err(|error| self.failure(&error)))
    }

    fn failure(&self, error: &fjall::Error) -> Failure {
        from_engine(&self.dir, error)
    }

    /// The database's directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

/// Runs `work` on the database in `dir`, and reports a panic as corruption: a corrupt file can fail
/// fjall's assertions.
pub(super) fn catch_panic<T>(
    dir: &Path,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    // After this failure, the caller does not rely on state that `work` may have left inconsistent.
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        let what = "the storage engine panicked on its files; see standard error for details";
        Err(Failure::Damaged(damage(dir, None, what)))
    })
}

fn options(memtable: u64) -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
        .max_memtable_size(memtable)
}

/// Prefixes a value with a checksum. The checksum also covers the key, so that a value under the
/// wrong key is detected.
pub(super) fn seal(key: &[u8], head: &[u8], body: &[u8]) -> Bytes {
    let sum = crc32c::crc32c_append(crc32c::crc32c(key), head);
    let mut value = BytesMut::with_capacity(4 + head.len() + body.len());
    value.put_u32_le(crc32c::crc32c_append(sum, body));
    value.put_slice(head);
    value.put_slice(body);
    value.freeze()
}

/// Verifies and strips the checksum. Returns `None` if it does not match the key and value.
pub(super) fn unseal(key: &[u8], value: &Bytes) -> Option<Bytes> {
    let sum = u32::from_le_bytes(*value.first_chunk()?);
    let body = value.slice(4..);
    (crc32c::crc32c_append(crc32c::crc32c(key), &body) == sum).then_some(body)
}

/// Decodes the sync counter. Returns `None` for any other key, or if the value is corrupt.
pub(super) fn read_sync_counter(key: &[u8], value: impl Into<Bytes>) -> Option<SyncCounter> {
    if key != SYNC_COUNTER {
        return None;
    }
    let body = unseal(key, &value.into())?;
    let (number, id) = body.split_first_chunk()?;
    Some(SyncCounter { number: u64::from_be_bytes(*number), id: id.first_chunk().copied() })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// Red when a commit waits for threads that met an error: the engine looks at nothing but their work then.
    #[test]
    fn a_commit_does_not_wait_for_threads_that_are_gone() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path()).unwrap();
        let large = engine.large.clone();
        // As long as it is held no table is written.
        let held = large.tree.get_flush_lock();
        let (told, committed) = channel();
        std::thread::spawn(move || {
            for key in 0_u32.. {
                let mut batch = engine.batch();
                batch.insert(&engine.large, key.to_be_bytes(), b"small");
                let committed = engine.commit(batch).is_ok();
                if told.send(committed).is_err() || !committed {
                    return;
                }
                engine.large.rotate_memtable().unwrap();
            }
        });
        // It goes on until there is no room left in memory.
        while committed.recv_timeout(Duration::from_secs(2)).is_ok() {}
        fs::remove_dir_all(dir.path().join("keyspaces")).unwrap();
        drop(held);
        assert_eq!(committed.recv_timeout(Duration::from_secs(30)), Ok(false));
    }

    /// Red when it counts as damage: the first batch of a start tells of two syncs more than the last before it.
    #[test]
    fn a_torn_first_batch_of_a_start_is_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            drop(Engine::open(dir.path()).unwrap());
        }
        let journal = dir.path().join("0.jnl");
        let mut bytes = fs::read(&journal).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[end - 5..=end].fill(0);
        fs::write(&journal, bytes).unwrap();
        Engine::open(dir.path()).unwrap();
    }

    /// Red when the engine's threads wait for each other: while they write out tables, every commit asks
    /// them for more than they can take.
    #[test]
    fn the_engine_goes_on_writing_tables_under_load() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path()).unwrap();
        let large = vec![0xAB; 256 << 10];
        let commit = |key: u32, value: &[u8]| {
            let mut batch = engine.batch();
            batch.insert(&engine.large, key.to_be_bytes(), value);
            engine.commit(batch).unwrap();
        };
        for round in 0..5 {
            for key in 0..80 {
                commit(round * 80 + key, &large);
            }
            for key in 0..4000 {
                commit(1_000_000 + key, b"small");
            }
        }
        for _ in 0..100 {
            if engine.database.write_buffer_size() <= MEMTABLE + SMALL_MEMTABLE {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!("{} bytes wait in memory", engine.database.write_buffer_size());
    }
}
