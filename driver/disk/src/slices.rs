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
/// The bytes that one slice writes, and those that one frees at least.
const WRITE_BYTES: usize = 128 << 10;
const FREE_BYTES: u64 = 1 << 20;

/// Follows the commits. By default there has been none, and no work is divided.
#[derive(Clone, Debug, Default)]
pub(crate) struct Slices(Arc<Mutex<Commits>>);

#[derive(Debug, Default)]
struct Commits {
    last_small: Option<Instant>,
    /// The bytes of all commits so far.
    written: u64,
    /// Whether the disk is nearly full, so that freeing its space comes first.
    is_full: bool,
}

impl Slices {
    fn commits(&self) -> MutexGuard<'_, Commits> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn note_small_commit(&self, ended: Instant) {
        self.commits().last_small = Some(ended);
    }

    pub(crate) fn note_written(&self, bytes: u64) {
        self.commits().written += bytes;
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.commits().is_full = is_full;
    }

    pub(crate) fn are_needed(&self) -> bool {
        let Commits { last_small, is_full, .. } = *self.commits();
        !is_full && last_small.is_some_and(|ended| ended.elapsed() < EXPECTED)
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
}

/// Frees the space of files in slices, and at least twice as fast as the node writes.
pub(crate) struct Freer {
    slices: Slices,
    /// The bytes of commits for which space has been freed.
    matched: u64,
}

impl Freer {
    pub(crate) const fn new(slices: Slices) -> Self {
        Self { slices, matched: 0 }
    }

    /// Forgets the commits so far. Call it when no file has been waiting.
    pub(crate) fn begin(&mut self) {
        self.matched = self.slices.commits().written;
    }

    /// Removes a file's name at once, and then frees its space. A crash thus leaves no short file.
    pub(crate) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let file = await_descriptor(path, || std::fs::File::options().write(true).open(path));
        std::fs::remove_file(path)?;
        let Ok(file) = file else { return Ok(()) };
        let metadata = file.metadata()?;
        // Another name, such as that in a backup of hard links, must keep the data.
        let mut length = if metadata.nlink() == 0 { metadata.len() } else { 0 };
        loop {
            let unmatched = self.slices.commits().written - self.matched;
            let slice = unmatched.saturating_mul(2).max(FREE_BYTES).min(length);
            self.matched += unmatched.min(slice / 2);
            length -= slice;
            if length == 0 || !self.slices.are_needed() {
                return Ok(());
            }
            file.set_len(length)?;
            std::thread::sleep(PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use jetwake::internals::Random;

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
    fn a_file_is_freed_in_slices_unless_that_is_too_slow_or_it_has_another_name() {
        const LENGTH: u64 = 4 * FREE_BYTES;
        type Prepare = fn(&Slices, &Path);
        let cases: [(&str, Prepare, u64); 5] = [
            ("small commits", |_, _| {}, FREE_BYTES),
            ("some writes", |slices, _| slices.note_written(FREE_BYTES * 5 / 4), FREE_BYTES / 2),
            ("many writes", |slices, _| slices.note_written(LENGTH / 2), LENGTH),
            ("a full disk", |slices, _| slices.set_full(true), LENGTH),
            (
                "a link",
                |_, path| std::fs::hard_link(path, path.with_extension("b")).unwrap(),
                LENGTH,
            ),
        ];
        // The test keeps the file open, and so sees the length at which it was given up.
        for (case, prepare, left) in cases {
            let (dir, slices) = (tempfile::tempdir().unwrap(), needed());
            let path = dir.path().join("segment");
            let file = std::fs::File::create(&path).unwrap();
            file.set_len(LENGTH).unwrap();
            prepare(&slices, &path);
            Freer::new(slices).remove(&path).unwrap();
            assert_eq!((path.exists(), file.metadata().unwrap().len()), (false, left), "{case}");
        }
    }
}
