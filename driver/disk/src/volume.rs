//! The file operations of the engine, behind traits so that tests can fail, tear and drop them.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jetwake::ids::PeerId;
use rustix::process::{Resource, getrlimit};

use crate::codec::Cipher;
use crate::data_dir::sync_dir;
use crate::failure::{is_full, is_out_of_descriptors, unless_corrupt};
use crate::files::private_file;
use crate::slices::Slices;
use crate::{LOG, outage};

/// Maximum segments that the write thread keeps open between reads, and so do all other threads together.
pub(crate) const MAX_OPEN_TABLES: usize = 256;

/// The unit in which the operating system caches a file, in bytes.
pub(crate) const PAGE: u64 = 4096;
/// The pause between two attempts to get a file descriptor, and the number of pauses.
const DESCRIPTOR_WAIT: (Duration, u32) = (Duration::from_millis(50), 1200);

/// One directory of files. A new name, a rename and a removal are durable only after
/// [`sync`](Self::sync).
pub(crate) trait Volume: Send + Sync {
    /// The directory's path, for messages.
    fn path(&self) -> &Path;
    /// The name and length of each file.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Opens a file that will not be changed. Does not wait for a file descriptor.
    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.open(name)
    }
    /// Creates a file, or empties an existing one.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
    /// The space on the file system, if it is known.
    fn space(&self) -> Option<Space>;
    /// A number that clients cannot guess.
    fn random(&self) -> u64;
    /// The cipher for everything that is written, if the directory is encrypted.
    fn cipher(&self) -> Option<Cipher>;
    /// The server that the files belong to, if that is known.
    fn server(&self) -> Option<PeerId>;
    /// The unit in which the disk loses data, in bytes. It is part of the format.
    fn sector(&self) -> usize {
        PAGE as usize
    }
    /// The segments that a reader may keep open between reads.
    fn max_open_segments(&self) -> usize {
        MAX_OPEN_TABLES
    }
    /// Waits before a failed read is repeated.
    fn pause(&self) {
        std::thread::sleep(outage::PAUSE);
    }
    /// Paces the background work on this volume.
    fn slices(&self) -> Slices {
        Slices::default()
    }
    /// Whether writes have no effect.
    fn is_read_only(&self) -> bool {
        false
    }
}

/// An open file. Changes are durable only after [`sync`](Self::sync).
pub(crate) trait File: Send + Sync {
    /// Reads exactly `length` bytes.
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>>;
    /// Starts to load a range into the cache, if the system can.
    fn prefetch(&self, _offset: u64, _length: u64) {}
    /// Writes the pieces one after another.
    fn write(&self, offset: u64, pieces: &[&[u8]]) -> io::Result<()>;
    fn length(&self) -> io::Result<u64>;
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// Makes an empty file occupy `length` bytes.
    fn allocate(&self, length: u64) -> io::Result<()>;
    fn sync(&self) -> io::Result<()>;
}

/// The size of a file system and its free space, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

impl Space {
    /// Measures the file system of a path.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let found = rustix::fs::statvfs(path).ok().filter(|found| found.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Some(Self { total: bytes(found.f_blocks), available: bytes(found.f_bavail) })
    }
}

/// Turns the error for a missing file into `None`.
pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Overwrites a range of a file with zeros.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    // Page by page: the kernel may cache a larger write as one unit, and then writes all of that
    // unit again whenever a byte of it changes.
    let mut at = from;
    while at < to {
        let length = (PAGE - at % PAGE).min(to - at);
        file.write(at, &[&[0; PAGE as usize][..length as usize]])?;
        at += length;
    }
    Ok(())
}

/// Writes zeros if `fallocate` has failed for any reason but a lack of space. A signal can interrupt
/// it, and the file systems that lack it report that in several ways.
fn complete_allocation(file: &dyn File, length: u64, allocated: io::Result<()>) -> io::Result<()> {
    match allocated {
        Err(error) if !is_full(&error) => write_zeros(file, 0, length),
        allocated => allocated,
    }
}

/// Reads a range of a file, with zeros in place of the pages that the disk cannot read.
pub(crate) fn read_around_bad_sectors(file: &dyn File, from: u64, to: u64) -> io::Result<Vec<u8>> {
    if let Some(bytes) = unless_corrupt(file.read(from, (to - from) as usize))? {
        return Ok(bytes);
    }
    let (mut bytes, mut at) = (Vec::new(), from);
    while at < to {
        let length = (PAGE - at % PAGE).min(to - at) as usize;
        bytes.extend(unless_corrupt(file.read(at, length))?.unwrap_or_else(|| vec![0; length]));
        at += length as u64;
    }
    Ok(bytes)
}

/// Repeats an operation for up to a minute while there is no free file descriptor. Connections
/// compete for them, and a failure would halt the groups concerned until a restart.
pub(crate) fn await_descriptor<T>(
    dir: &Path,
    operation: impl Fn() -> io::Result<T>,
) -> io::Result<T> {
    for pauses in 0..DESCRIPTOR_WAIT.1 {
        match operation() {
            Err(error) if is_out_of_descriptors(&error) && pauses == 0 => {
                tracing::warn!(target: LOG, "{}: waiting to open a file: {error}; raise the limit (`ulimit -n`)", dir.display());
            }
            Err(error) if is_out_of_descriptors(&error) => std::thread::sleep(DESCRIPTOR_WAIT.0),
            result => return result,
        }
    }
    operation()
}

/// The directory of the segments in a data directory.
pub(crate) struct Directory {
    path: PathBuf,
    cipher: Option<Cipher>,
    slices: Slices,
}

/// An open file of a [`Directory`].
struct Handle {
    file: fs::File,
    dir: PathBuf,
}

impl Directory {
    pub(crate) fn new(path: PathBuf, cipher: Option<Cipher>) -> Self {
        Self { path, cipher, slices: Slices::default() }
    }

    fn handle(&self, file: fs::File) -> Box<dyn File> {
        Box::new(Handle { file, dir: self.path.clone() })
    }
}

impl Volume for Directory {
    fn server(&self) -> Option<PeerId> {
        crate::data_dir::owner(&self.path).map(|name| PeerId::from_name(&name))
    }

    fn max_open_segments(&self) -> usize {
        // Both caches together leave most of a low limit on open files to the clients.
        let share = getrlimit(Resource::Nofile).current.map_or(u64::MAX, |limit| limit / 32);
        share.clamp(1, MAX_OPEN_TABLES as u64) as usize
    }

    fn path(&self) -> &Path {
        &self.path
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // Follows a link, whose own length would make a segment look truncated.
            match fs::metadata(entry.path()) {
                Ok(metadata) => Ok((name, metadata.len())),
                Err(error) => Err(io::Error::new(error.kind(), format!("{name}: {error}"))),
            }
        };
        fs::read_dir(&self.path)?.map(describe).collect()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let open = || fs::File::options().read(true).write(true).open(self.path.join(name));
        Ok(self.handle(await_descriptor(&self.path, open)?))
    }

    fn open_to_read(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(self.handle(fs::File::open(self.path.join(name))?))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let create = || private_file().read(true).truncate(true).open(self.path.join(name));
        Ok(self.handle(await_descriptor(&self.path, create)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        await_descriptor(&self.path, || sync_dir(&self.path))
    }

    fn space(&self) -> Option<Space> {
        Space::of(&self.path)
    }

    fn random(&self) -> u64 {
        // Fall back to the clock if the system has no source of randomness.
        let nanos = || std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
        getrandom::u64().unwrap_or_else(|_| nanos())
    }

    fn cipher(&self) -> Option<Cipher> {
        self.cipher.clone()
    }

    fn slices(&self) -> Slices {
        self.slices.clone()
    }
}

impl File for Handle {
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        let read = || self.file.read_exact_at(&mut bytes, offset);
        outage::read(&self.dir, read, outage::responds, std::thread::sleep)?;
        Ok(bytes)
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset: u64, length: u64) {
        // A length of zero would mean the rest of the file. The read itself reports any error.
        if let Some(length) = std::num::NonZeroU64::new(length) {
            let _ =
                rustix::fs::fadvise(&self.file, offset, Some(length), rustix::fs::Advice::WillNeed);
        }
    }

    fn write(&self, mut offset: u64, pieces: &[&[u8]]) -> io::Result<()> {
        /// `IOV_MAX` of Linux and macOS.
        const MAX_PIECES: usize = 1024;
        let pieces = pieces.iter().filter(|piece| !piece.is_empty());
        let mut slices: Vec<_> = pieces.map(|piece| IoSlice::new(piece)).collect();
        let mut left = &mut slices[..];
        while !left.is_empty() {
            let next = &left[..left.len().min(MAX_PIECES)];
            let written =
                rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.file, next, offset))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            offset += written as u64;
            IoSlice::advance_slices(&mut left, written);
        }
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let allocated =
            rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), 0, length);
        complete_allocation(self, length, allocated.map_err(io::Error::from))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_lack_of_space_fails_an_allocation() {
        let dir = tempfile::tempdir().unwrap();
        for (error, length) in [
            (Errno::INTR, Some(5000)),
            (Errno::INVAL, Some(5000)),
            (Errno::NOSYS, Some(5000)),
            (Errno::OPNOTSUPP, Some(5000)),
            (Errno::NOSPC, None),
            (Errno::DQUOT, None),
        ] {
            let file = Directory::new(dir.path().into(), None).create("file").unwrap();
            let allocated = complete_allocation(&*file, 5000, Err(error.into()));
            assert_eq!(allocated.and_then(|()| file.length()).ok(), length, "{error}");
        }
    }
}
