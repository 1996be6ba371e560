//! A node's data directory: its lock, its format version, and atomic file replacement.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::DiskError;
use super::files::{create_private, private_file};

const LOCK: &str = "lock";
const FORMAT: &str = "format";
/// A newly created file system contains this directory.
pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The contents of `format`. The number increases with every change that older releases cannot
/// read.
const VERSION: &str = "jetwake disk 3\n";
/// The format that a start converts.
const LEGACY_VERSION: &str = "jetwake disk 2\n";
/// The subdirectory with all data.
pub(super) const SEGMENTS: &str = "segments";

/// A data directory, locked exclusively for as long as this value lives.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    /// Whether it had format 2 when it was opened.
    pub(super) legacy: bool,
    /// The lock is released when the file is closed, even by SIGKILL.
    lock: File,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started shares the descriptor.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Locks the directory and checks its format. Creates it if it is missing.
    pub(super) fn open(path: &Path) -> Result<Self, DiskError> {
        make_dir(path).map_err(|error| DiskError::io(path, error))?;
        let lock = lock(path)?;
        let legacy = check_format(path)?;
        sync_dir(path).map_err(|error| DiskError::io(path, error))?;
        Ok(Self { path: path.to_owned(), legacy, lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Durably marks the directory as having the current format.
    pub(super) fn set_format(&self) -> Result<(), DiskError> {
        write_format(&self.path)
    }

    /// Returns the directory of the segments, after creating it if necessary.
    pub(super) fn segments(&self) -> Result<PathBuf, DiskError> {
        let path = self.path.join(SEGMENTS);
        make_dir(&path).map_err(|error| DiskError::io(&path, error))?;
        Ok(path)
    }
}

fn lock(dir: &Path) -> Result<File, DiskError> {
    let path = dir.join(LOCK);
    let opened = private_file().read(true).open(&path);
    let mut lock = opened.map_err(|error| DiskError::io(&path, error))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // Best effort: the error is useful without the process ID too.
            let _ = (&lock).take(20).read_to_string(&mut holder);
            return Err(DiskError::InUse { folder: dir.to_owned(), pid: holder.trim().into() });
        }
        Err(TryLockError::Error(error)) => return Err(DiskError::io(&path, error)),
    }
    lock.set_len(0)
        .and_then(|()| writeln!(lock, "{}", std::process::id()))
        .map_err(|error| DiskError::io(&path, error))?;
    Ok(lock)
}

/// Returns whether the directory has format 2.
fn check_format(dir: &Path) -> Result<bool, DiskError> {
    let path = dir.join(FORMAT);
    match fs::read(&path) {
        Ok(found) if found == VERSION.as_bytes() => Ok(false),
        Ok(found) if found == LEGACY_VERSION.as_bytes() => Ok(true),
        Ok(found) => Err(DiskError::Format {
            file: path,
            found: String::from_utf8_lossy(&found[..found.len().min(64)]).into_owned(),
            expected: VERSION,
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let entries = fs::read_dir(dir).map_err(|error| DiskError::io(dir, error))?;
            let temporary = temporary(&path);
            let allowed = [Path::new(LOCK), Path::new(LOST_AND_FOUND)].map(|name| dir.join(name));
            for entry in entries {
                let entry = entry.map_err(|error| DiskError::io(dir, error))?;
                if !allowed.contains(&entry.path()) && entry.path() != temporary {
                    return Err(DiskError::Foreign {
                        folder: dir.to_owned(),
                        file: entry.file_name().to_string_lossy().into_owned(),
                    });
                }
            }
            write_format(dir).map(|()| false)
        }
        Err(error) => Err(DiskError::io(&path, error)),
    }
}

fn write_format(dir: &Path) -> Result<(), DiskError> {
    let path = dir.join(FORMAT);
    replace(&path, VERSION.as_bytes()).map_err(|error| DiskError::io(&path, error))
}

/// The name that a file has until it is renamed to `path`.
fn temporary(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// Replaces a file atomically and durably: writes a temporary file, fsyncs it, renames it, and
/// fsyncs the directory.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary(path);
    let mut file = create_private(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Creates a directory and any missing parents, and makes their entries durable.
fn make_dir(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|_| !path.is_dir()) else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    make_dir(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        // Another process or thread created it first.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        made => made?,
    }
    sync_dir(parent)
}

/// Fsyncs a directory, which makes its entries durable.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
