//! A node's data directory: its lock, its format version, its server, and atomic file replacement.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::codec::Cipher;
use super::engine::{KEPT_FOR_START, RESERVE};
use super::failure::{is_full, unless_corrupt};
use super::files::{create_private, private_file};
use super::keys::DataKey;
use super::volume::{Directory, Volume, unless_missing};
use super::{DiskError, LOG, generations, migrate};

const LOCK: &str = "lock";
const FORMAT: &str = "format";
/// The file with the name of the server that the directory belongs to.
const SERVER: &str = "server";
/// A newly created file system contains this directory.
pub(super) const LOST_AND_FOUND: &str = "lost+found";
/// The subdirectory with all data.
pub(super) const SEGMENTS: &str = "segments";

/// The contents of `format`. A start gives a directory the current format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Format {
    /// Increases with every change that older releases cannot read, including a new kind of entry in a log.
    pub(super) number: u8,
    pub(super) is_encrypted: bool,
}

impl Format {
    const OLDEST: u8 = 2;
    const OLDEST_ENCRYPTED: u8 = 4;
    const CURRENT: u8 = 8;
    pub(super) const PLAIN: Self = Self { number: Self::CURRENT, is_encrypted: false };
    pub(super) const ENCRYPTED: Self = Self { number: Self::CURRENT, is_encrypted: true };

    /// Every format that a release has written.
    fn known() -> impl Iterator<Item = Self> {
        let from = |oldest, is_encrypted| {
            (oldest..=Self::CURRENT).map(move |number| Self { number, is_encrypted })
        };
        from(Self::OLDEST, false).chain(from(Self::OLDEST_ENCRYPTED, true))
    }

    fn text(self) -> String {
        let suffix = if self.is_encrypted { " encrypted" } else { "" };
        format!("jetwake disk {}{suffix}\n", self.number)
    }
}

/// A data directory, locked exclusively for as long as this value lives.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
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
        // Taking the lock writes to the directory.
        migrate::check_supported(path)?;
        let lock = lock(path)?;
        check_format(path)?;
        sync_dir(path).map_err(|error| DiskError::io(path, error))?;
        Ok(Self { path: path.to_owned(), lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Locks a directory with segments against nodes, without changing it. The lock lasts
    /// until the file is closed. A copy of a directory may have no such file.
    pub(super) fn inspect(path: &Path) -> Result<Option<File>, DiskError> {
        let file = path.join(FORMAT);
        match format(path)? {
            None => {
                let why = "No such file: expected the data directory of one server";
                return Err(DiskError::io(&file, io::Error::new(io::ErrorKind::NotFound, why)));
            }
            Some(old) if migrate::is_needed_by(old) => {
                return Err(other_format(file, old.text().as_bytes()));
            }
            Some(_) => {}
        }
        match File::open(path.join(LOCK)) {
            Ok(lock) => held(path, &lock, lock.try_lock_shared()).map(|()| Some(lock)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DiskError::io(&path.join(LOCK), error)),
        }
    }

    /// Refuses the directory of another server. One that names no server becomes this one's.
    pub(super) fn claim(&self, name: &str) -> Result<(), DiskError> {
        let file = self.path.join(SERVER);
        let names = server(&self.path)?;
        match names.first().filter(|_| names.iter().all(|found| found != name)).cloned() {
            Some(found) => Err(DiskError::OtherServer { file, found, expected: name.into() }),
            None if names.is_empty() => write_server(&self.path, name),
            None => unless_full(write_server(&self.path, name)),
        }
    }

    /// Durably marks the directory as having the current format, and stores its key if it has one.
    pub(super) fn set_format(&self, key: Option<&DataKey>) -> Result<(), DiskError> {
        key.map_or_else(|| set_format(&self.path, Format::PLAIN), |key| key.store(&self.path))
    }

    /// Returns the volume of the segments, after creating its directory if necessary.
    pub(super) fn volume(&self, cipher: Option<Cipher>) -> Result<Arc<dyn Volume>, DiskError> {
        let path = self.path.join(SEGMENTS);
        make_dir(&path).map_err(|error| DiskError::io(&path, error))?;
        Ok(Arc::new(Directory::new(path, cipher)))
    }
}

/// Whether a running node has locked a data directory.
pub fn is_in_use(dir: &Path) -> bool {
    let lock = File::open(dir.join(LOCK));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

fn lock(dir: &Path) -> Result<File, DiskError> {
    let path = dir.join(LOCK);
    let opened = private_file().read(true).open(&path);
    let mut lock = opened.map_err(|error| DiskError::io(&path, error))?;
    held(dir, &lock, lock.try_lock())?;
    // The file keeps its block, which a full disk would not give back. Only messages use the ID.
    let id = format!("{}\n", std::process::id());
    let written = lock.write_all(id.as_bytes()).and_then(|()| lock.set_len(id.len() as u64));
    unless_full(written.map_err(|error| DiskError::io(&path, error)))?;
    Ok(lock)
}

/// Accepts that there is no room for a write that a start can do without.
fn unless_full(written: Result<(), DiskError>) -> Result<(), DiskError> {
    match written {
        Err(DiskError::Io { file, error }) if is_full(&error) => {
            tracing::warn!(target: LOG, "{}: {error}; the next start writes the file", file.display());
            Ok(())
        }
        written => written,
    }
}

/// Converts the result of an attempt to lock a directory.
fn held(dir: &Path, lock: &File, result: Result<(), TryLockError>) -> Result<(), DiskError> {
    result.map_err(|error| match error {
        TryLockError::WouldBlock => {
            let mut holder = String::new();
            // Best effort: the error is useful without the process ID too.
            let _ = lock.take(20).read_to_string(&mut holder);
            DiskError::InUse { folder: dir.to_owned(), pid: holder.trim().into() }
        }
        TryLockError::Error(error) => DiskError::io(&dir.join(LOCK), error),
    })
}

/// Reads a file, if it exists. One with an unreadable sector counts as empty.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    let read = unless_corrupt(fs::read(path)).map(Option::unwrap_or_default);
    unless_missing(read).map_err(|error| DiskError::io(path, error))
}

/// The paths of a file and of its backup.
fn copies(dir: &Path, name: &str) -> [PathBuf; 2] {
    [dir.join(name), dir.join(name).with_extension("backup")]
}

/// Durably gives a file and its backup these contents, unless they have them.
pub(super) fn write_copies(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    for path in copies(dir, name) {
        if read(&path)?.as_deref() != Some(bytes) {
            let mut written = replace(&path, bytes);
            // A node must start on a full disk, or nothing could be deleted.
            let release = |name: &&str| fs::remove_file(dir.join(SEGMENTS).join(name)).is_ok();
            let mut reserve = RESERVE[KEPT_FOR_START..].iter().rev();
            while written.as_ref().is_err_and(is_full) && reserve.any(release) {
                written = replace(&path, bytes);
            }
            written.map_err(|error| DiskError::io(&path, error))?;
        }
    }
    Ok(())
}

/// The files that differ from their backups.
pub(super) fn differing_copies(dir: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let mut differing = Vec::new();
    for [path, backup] in [FORMAT, SERVER, "key"].map(|name| copies(dir, name)) {
        let backup = read(&backup)?;
        if backup.is_some() && backup != read(&path)? {
            differing.push(path);
        }
    }
    Ok(differing)
}

/// The name of the server that a data directory belongs to, if that is readable.
pub fn owner(dir: &Path) -> Option<String> {
    server(dir).ok()?.into_iter().next()
}

/// The names in `server` and its backup. One that looks corrupt comes last.
fn server(dir: &Path) -> Result<Vec<String>, DiskError> {
    let mut names = Vec::new();
    for path in copies(dir, SERVER) {
        let found = read(&path)?.unwrap_or_default();
        let name = found.strip_suffix(b"\n").unwrap_or(&found);
        names.extend((!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned()));
    }
    names.sort_by_key(|name| name.contains(['\0', char::REPLACEMENT_CHARACTER]));
    Ok(names)
}

/// Prepares a missing or empty directory for a copy, and returns the directory of its segments. It
/// has no `format` yet, so no node opens it.
pub(super) fn begin_copy(to: &Path) -> Result<PathBuf, DiskError> {
    let segments = to.join(SEGMENTS);
    let prepare = || {
        make_dir(to)?;
        for entry in fs::read_dir(to)? {
            if entry?.file_name() != LOST_AND_FOUND {
                return Err(io::Error::other("expected a new or empty directory for the copy"));
            }
        }
        make_dir(&segments)
    };
    prepare().map_err(|error| DiskError::io(to, error))?;
    Ok(segments)
}

/// Makes a copy a data directory of the same server as the original.
pub(super) fn complete_copy(from: &Path, to: &Path, format: Format) -> Result<(), DiskError> {
    server(from)?.first().map_or(Ok(()), |name| write_server(to, name))?;
    // Without it, the peers would take the copy for an old snapshot.
    if let Some(bytes) = read(&from.join(generations::FILE))? {
        let path = to.join(generations::FILE);
        replace(&path, &bytes).map_err(|error| DiskError::io(&path, error))?;
    }
    set_format(to, format)
}

fn write_server(dir: &Path, name: &str) -> Result<(), DiskError> {
    write_copies(dir, SERVER, format!("{name}\n").as_bytes())
}

fn other_format(file: PathBuf, found: &[u8]) -> DiskError {
    let found = String::from_utf8_lossy(&found[..found.len().min(64)]).into_owned();
    DiskError::Format { file, found, expected: Format::PLAIN.text() }
}

/// The format of a directory, or `None` if it has no `format` file.
pub(super) fn format(dir: &Path) -> Result<Option<Format>, DiskError> {
    let [path, backup] = copies(dir, FORMAT);
    let is_version = |text: &[u8]| text.starts_with(b"jetwake disk ") && text.ends_with(b"\n");
    let found = match read(&path)? {
        Some(text) if is_version(&text) => Some(text),
        corrupt => read(&backup)?.or(corrupt),
    };
    let Some(found) = found else { return Ok(None) };
    let known = Format::known().find(|format| format.text().as_bytes() == found);
    known.map(Some).ok_or_else(|| other_format(path, &found))
}

/// Whether the format of a directory says that it is encrypted.
pub(super) fn is_encrypted(dir: &Path) -> Result<bool, DiskError> {
    Ok(format(dir)?.is_some_and(|format| format.is_encrypted))
}

/// Accepts the known formats, and gives an empty directory the plain one.
fn check_format(dir: &Path) -> Result<(), DiskError> {
    if format(dir)?.is_some() {
        return Ok(());
    }
    let allowed = [dir.join(LOCK), dir.join(LOST_AND_FOUND), temporary(&dir.join(FORMAT))];
    for entry in fs::read_dir(dir).map_err(|error| DiskError::io(dir, error))? {
        let entry = entry.map_err(|error| DiskError::io(dir, error))?;
        if !allowed.contains(&entry.path()) {
            return Err(DiskError::Foreign {
                folder: dir.to_owned(),
                file: entry.file_name().to_string_lossy().into_owned(),
            });
        }
    }
    set_format(dir, Format::PLAIN)
}

/// Durably sets the format.
pub(super) fn set_format(dir: &Path, to: Format) -> Result<(), DiskError> {
    let is_repair = format(dir).is_ok_and(|found| found == Some(to));
    let written = write_copies(dir, FORMAT, to.text().as_bytes());
    if is_repair { unless_full(written) } else { written }
}

/// The name that a file has until it is renamed to `path`.
fn temporary(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// Replaces a file atomically and durably: writes a temporary file, fsyncs it, renames it, and
/// fsyncs the directory.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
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
