//! Divides background work into slices while clients wait for small commits.
//!
//! The kernel lets a thread use a core for milliseconds, and a disk completes a large write or discard
//! before the fsync behind it. Either would multiply the latency of a commit. Without small commits, the
//! work runs at full speed.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::volume::{File, await_descriptor};

/// The time after a small commit for which another is expected.
const EXPECTED: Duration = Duration::from_millis(20);
/// The pause after a slice that has occupied the disk.
const PAUSE: Duration = Duration::from_millis(2);
/// The bytes that one slice writes, and those that one frees.
const WRITE_BYTES: usize = 128 << 10;
const FREE_BYTES: u64 = 1 << 20;

/// The time of the last small commit. By default there has been none, and no work is divided.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slices(Arc<Mutex<Option<Instant>>>);

impl Slices {
    fn last_commit(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_small_commit(&self, ended: Instant) {
        *self.last_commit() = Some(ended);
    }

    pub(crate) fn are_needed(&self) -> bool {
        self.last_commit().is_some_and(|ended| ended.elapsed() < EXPECTED)
    }

    /// Ends a slice of computation: a commit that waits for this core goes first.
    pub(crate) fn yield_core(&self) {
        if self.are_needed() {
            std::thread::yield_now();
        }
    }

    /// Writes the pieces to the start of a file. The caller makes the last slice durable.
    pub(crate) fn write(&self, file: &dyn File, pieces: &[&[u8]]) -> io::Result<()> {
        if !self.are_needed() {
            return file.write(0, pieces);
        }
        let (mut offset, mut unsynced) = (0, 0);
        for slice in pieces.iter().flat_map(|piece| piece.chunks(WRITE_BYTES)) {
            if unsynced >= WRITE_BYTES && self.are_needed() {
                file.sync()?;
                std::thread::sleep(PAUSE);
                unsynced = 0;
            }
            file.write(offset, &[slice])?;
            offset += slice.len() as u64;
            unsynced += slice.len();
        }
        Ok(())
    }

    /// Removes a file's name at once, and then frees its space. A crash thus leaves no short file.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let file = await_descriptor(path, || std::fs::File::options().write(true).open(path));
        std::fs::remove_file(path)?;
        let Ok(file) = file else { return Ok(()) };
        let metadata = file.metadata()?;
        // Another name, such as that in a backup of hard links, must keep the data.
        let mut length = if metadata.nlink() == 0 { metadata.len() } else { 0 };
        while length > FREE_BYTES && self.are_needed() {
            length -= FREE_BYTES;
            file.set_len(length)?;
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jetwake::random::Random;

    use super::*;
    use crate::simulated::Simulated;
    use crate::volume::Volume;

    /// Slices that stay needed.
    fn needed() -> Slices {
        let slices = Slices::default();
        slices.note_small_commit(Instant::now() + Duration::from_hours(1));
        slices
    }

    #[test]
    fn a_write_is_synced_in_slices_only_after_a_small_commit() {
        let bytes: Vec<_> = (0..3 * WRITE_BYTES + 5).map(|at| (at / 7) as u8).collect();
        let long_ago = Slices::default();
        long_ago.note_small_commit(Instant::now() - EXPECTED);
        for (slices, durable) in [(needed(), 3 * WRITE_BYTES), (long_ago, 0)] {
            let volume = Simulated::default();
            let file = volume.create("file").unwrap();
            volume.sync().unwrap();
            let (first, second) = bytes.split_at(WRITE_BYTES);
            slices.write(&*file, &[first, second]).unwrap();
            assert!(file.read(0, bytes.len()).unwrap() == bytes);
            let cut = volume.files().after_power_cut(&mut Random::new(1), 0);
            assert_eq!(cut.contents().next().unwrap().1.len(), durable);
        }
    }

    #[test]
    fn a_removal_frees_a_file_in_slices_unless_it_has_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let (path, length) = (dir.path().join("segment"), 4 * FREE_BYTES);
        for (slices, is_linked, left) in [
            (needed(), false, FREE_BYTES),
            (Slices::default(), false, length),
            (needed(), true, length),
        ] {
            let file = std::fs::File::create(&path).unwrap();
            file.set_len(length).unwrap();
            if is_linked {
                std::fs::hard_link(&path, dir.path().join("backup")).unwrap();
            }
            slices.remove(&path).unwrap();
            assert_eq!((path.exists(), file.metadata().unwrap().len()), (false, left));
        }
    }
}
