//! Reads one of the two fjall databases of format 2.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fjall::{Keyspace, KeyspaceCreateOptions};
use jetwake::event::Failure;

use super::journal;
use crate::failure::{damage, from_io};
use crate::volume::MAX_OPEN_TABLES;

/// Size of fjall's `version` file, in bytes.
const VERSION_BYTES: u64 = 4;

pub(super) struct Database {
    pub(super) dir: PathBuf,
    /// Log records or message blocks.
    large: Keyspace,
    /// Everything else.
    small: Keyspace,
    _database: fjall::Database,
}

impl Database {
    /// Opens the database in `dir`. Returns `None` if it was never written.
    pub(super) fn open(dir: &Path) -> Result<Option<Self>, Failure> {
        // fjall writes this file last when it creates a database.
        match fs::metadata(dir.join("version")) {
            Ok(version) if version.len() >= VERSION_BYTES => journal::check(dir)?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(from_io(dir, &error));
            }
            _ => return journal::check_unused(dir).map(|()| None),
        }
        guarded(dir, || {
            let builder = fjall::Database::builder(dir).cache_size(8 << 20);
            let database =
                builder.max_cached_files(Some(MAX_OPEN_TABLES)).worker_threads(3).open()?;
            let large = database.keyspace("large", KeyspaceCreateOptions::default)?;
            let small = database.keyspace("small", KeyspaceCreateOptions::default)?;
            Ok(Some(Self { dir: dir.into(), large, small, _database: database }))
        })
    }

    /// A record or block. Returns `None` if it is missing or corrupt.
    pub(super) fn large(&self, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        match guarded(&self.dir, || self.large.get(key)) {
            Err(Failure::Damaged(_)) => Ok(None),
            found => Ok(found?.map(Bytes::from)),
        }
    }

    /// A small value. Returns `None` if it is missing, and `Some(None)` if it is corrupt.
    pub(super) fn small(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, Failure> {
        Ok(guarded(&self.dir, || self.small.get(key))?.map(|value| unseal(key, &value.into())))
    }

    /// The rest of each key of a small value that starts with `prefix`, in order.
    pub(super) fn keys(&self, prefix: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
        let rest =
            |found: fjall::Guard| Ok(found.key()?.get(prefix.len()..).unwrap_or_default().to_vec());
        guarded(&self.dir, || self.small.prefix(prefix).map(rest).collect())
    }

    /// The group numbers in the keys whose first byte is `kind`, by group name.
    pub(super) fn numbers(&self, kind: u8) -> Result<BTreeMap<String, u32>, Failure> {
        let entry = |name: Vec<u8>| {
            let value = self.small(&[&[kind], &name[..]].concat())?.flatten();
            let number = value.and_then(|value| Some(u32::from_be_bytes(*value.first_chunk()?)));
            let what = format!("the number of group {}: wrong checksum", name.escape_ascii());
            let number = number.ok_or_else(|| Failure::Damaged(damage(&self.dir, None, what)))?;
            Ok((String::from_utf8_lossy(&name).into_owned(), number))
        };
        self.keys(&[kind])?.into_iter().map(entry).collect()
    }

    /// The total length of the records or blocks. Does not read them.
    pub(super) fn bytes(&self) -> Result<u64, Failure> {
        guarded(&self.dir, || self.large.iter().map(|found| found.size().map(u64::from)).sum())
    }
}

/// Verifies and strips a value's checksum, which also covers its key.
pub(super) fn unseal(key: &[u8], value: &Bytes) -> Option<Bytes> {
    let sum = u32::from_le_bytes(*value.first_chunk()?);
    let body = value.slice(4..);
    (crc32c::crc32c_append(crc32c::crc32c(key), &body) == sum).then_some(body)
}

/// Runs `work` on the database in `dir`, and classifies its error. A panic counts as corruption,
/// because a corrupt file can fail fjall's assertions.
fn guarded<T>(dir: &Path, work: impl FnOnce() -> fjall::Result<T>) -> Result<T, Failure> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| classify(dir, &error)),
        Err(_) => Err(Failure::Damaged(damage(dir, None, "the reader panicked on these files"))),
    }
}

fn classify(dir: &Path, error: &fjall::Error) -> Failure {
    use fjall::{Error, LsmError};
    match error {
        Error::Io(error) | Error::Storage(LsmError::Io(error)) => match error.kind() {
            // fjall's files are missing, truncated or invalid only if the database is corrupt.
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                Failure::Damaged(damage(dir, None, error.to_string()))
            }
            _ => from_io(dir, error),
        },
        Error::JournalRecovery(_)
        | Error::InvalidVersion(_)
        | Error::Decompress(_)
        | Error::InvalidTrailer
        | Error::InvalidTag(_)
        | Error::Unrecoverable
        | Error::Storage(_) => Failure::Damaged(damage(dir, None, error.to_string())),
        _ => Failure::Io(damage(dir, None, error.to_string())),
    }
}
