//! A group's snapshot: one file, named `snapshot.<term>.<index>.jws`.
//!
//! A new snapshot is written under a temporary name, at once or in chunks, and then fsynced and
//! renamed. The previous one is deleted only when the new name is durable. The core verifies the
//! contents. A large snapshot is never held in memory: the core loads it in chunks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::command::SnapshotFile;
use jetwake::event::{Damage, SnapshotFound};
use jetwake::ids::{Index, Term};

use super::DiskError;
use super::data_dir::{make_dir, replace, sync_dir};
use super::failure::unreadable;
use super::files::private_file;

const PREFIX: &str = "snapshot.";
/// The file that collects chunks. Startup deletes all `.tmp` files.
const PARTS: &str = "parts.tmp";
/// Maximum size in bytes of a snapshot that startup passes to the core in one piece.
const MAX_UNCHUNKED_BYTES: u64 = 1 << 20;

/// The snapshots of one group.
#[derive(Debug)]
pub(super) struct Snapshots {
    dir: PathBuf,
    current: Option<(Index, PathBuf)>,
    parts: Option<Parts>,
}

/// A group's snapshots, the newest one, and the damage if it is unreadable.
type Found = (Snapshots, Option<SnapshotFound>, Option<Damage>);

/// A snapshot that is being written in chunks.
#[derive(Debug)]
struct Parts {
    file: File,
    length: u64,
    synced: bool,
}

impl Snapshots {
    /// Reads the newest snapshot, and deletes the files that a crash left over.
    ///
    /// # Errors
    /// A file system operation fails, for a reason other than corruption.
    pub(super) fn open(dir: PathBuf) -> Result<Found, DiskError> {
        let mut this = Self { dir, current: None, parts: None };
        match this.find() {
            Ok(newest) => Ok((this, newest, None)),
            Err((path, error)) => Ok((this, None, Some(unreadable(&path, error)?))),
        }
    }

    fn find(&mut self) -> Result<Option<SnapshotFound>, (PathBuf, io::Error)> {
        let at = |error| (self.dir.clone(), error);
        let mut found: Vec<(Index, Term, PathBuf)> = Vec::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            entries => entries.map_err(at)?,
        };
        for entry in entries {
            let path = entry.map_err(at)?.path();
            if path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(&path).map_err(|error| (path, error))?;
            } else if let Some((term, index)) = numbers(&path) {
                found.push((index, term, path));
            }
        }
        // A killed process may have renamed a file without an fsync.
        sync_dir(&self.dir).map_err(at)?;
        found.sort();
        let Some((index, _, path)) = found.pop() else { return Ok(None) };
        let newest = newest(&path).map_err(|error| (path.clone(), error))?;
        self.current = Some((index, path));
        // Older snapshots remain if a crash came between the rename and their deletion.
        for (_, _, path) in found {
            fs::remove_file(&path).map_err(|error| (path, error))?;
        }
        Ok(Some(newest))
    }

    /// Replaces the current snapshot. The new one is durable when this returns.
    pub(super) fn write(&mut self, index: Index, term: Term, file: &[u8]) -> io::Result<()> {
        make_dir(&self.dir)?;
        let path = self.path(index, term);
        replace(&path, file)?;
        self.set_current(index, path)
    }

    /// Appends a chunk to the next snapshot; offset 0 starts a new file.
    /// [`sync_parts`](Self::sync_parts) makes the chunk durable.
    pub(super) fn write_part(&mut self, offset: u64, part: &[u8]) -> io::Result<()> {
        if offset == 0 {
            make_dir(&self.dir)?;
            let file = private_file().read(true).truncate(true).open(self.dir.join(PARTS))?;
            self.parts = Some(Parts { file, length: 0, synced: false });
        }
        let parts = self.parts_of_length(offset)?;
        parts.file.write_all(part)?;
        (parts.length, parts.synced) = (offset + part.len() as u64, false);
        Ok(())
    }

    /// Makes all appended chunks durable.
    pub(super) fn sync_parts(&mut self) -> io::Result<()> {
        if let Some(parts) = self.parts.as_mut().filter(|parts| !parts.synced) {
            parts.file.sync_data()?;
            parts.synced = true;
        }
        Ok(())
    }

    /// Makes the chunked file the current snapshot. It is durable when this returns.
    pub(super) fn place(&mut self, index: Index, term: Term, length: u64) -> io::Result<()> {
        self.parts_of_length(length)?.file.sync_all()?;
        let path = self.path(index, term);
        fs::rename(self.dir.join(PARTS), &path)?;
        sync_dir(&self.dir)?;
        self.parts = None;
        self.set_current(index, path)
    }

    /// Deletes the chunked file, if there is one.
    pub(super) fn drop_parts(&mut self) -> io::Result<()> {
        match self.parts.take() {
            Some(_) => fs::remove_file(self.dir.join(PARTS)),
            None => Ok(()),
        }
    }

    /// Reads up to `bytes` bytes of a file, starting at offset `from`.
    pub(super) fn load(&self, which: SnapshotFile, from: u64, bytes: u64) -> io::Result<Bytes> {
        let opened = match (which, &self.current, &self.parts) {
            (SnapshotFile::Current, Some((_, path)), _) => File::open(path)?,
            (SnapshotFile::Parts, _, Some(parts)) => parts.file.try_clone()?,
            _ => return Err(io::Error::from(io::ErrorKind::NotFound)),
        };
        let left = opened.metadata()?.len().saturating_sub(from);
        let mut part = vec![0; usize::try_from(bytes.min(left)).map_err(io::Error::other)?];
        opened.read_exact_at(&mut part, from)?;
        Ok(part.into())
    }

    fn parts_of_length(&mut self, expected: u64) -> io::Result<&mut Parts> {
        let found = self.parts.as_ref().map_or(0, |parts| parts.length);
        let parts = self.parts.as_mut().filter(|parts| parts.length == expected);
        parts.ok_or_else(|| {
            let what = format!("{PARTS}: found {found} bytes, expected {expected}");
            io::Error::new(io::ErrorKind::InvalidInput, what)
        })
    }

    fn path(&self, index: Index, term: Term) -> PathBuf {
        // `with_extension` would replace the index.
        self.dir.join(format!("{PREFIX}{term}.{index}.jws"))
    }

    fn set_current(&mut self, index: Index, path: PathBuf) -> io::Result<()> {
        let before = self.current.replace((index, path.clone()));
        match before.filter(|(_, before)| *before != path) {
            Some((_, before)) => fs::remove_file(before),
            None => Ok(()),
        }
    }

    /// The last record that the current snapshot covers.
    pub(super) fn index(&self) -> Option<Index> {
        self.current.as_ref().map(|(index, _)| *index)
    }

    /// The group's snapshot directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

fn newest(path: &Path) -> io::Result<SnapshotFound> {
    let length = fs::metadata(path)?.len();
    match length > MAX_UNCHUNKED_BYTES {
        true => Ok(SnapshotFound::InParts { length }),
        false => fs::read(path).map(Bytes::from).map(SnapshotFound::Whole),
    }
}

fn numbers(path: &Path) -> Option<(Term, Index)> {
    let name = path.file_name()?.to_str()?.strip_prefix(PREFIX)?.strip_suffix(".jws")?;
    let (term, index) = name.split_once('.')?;
    Some((Term::new(term.parse().ok()?), Index::new(index.parse().ok()?)))
}
