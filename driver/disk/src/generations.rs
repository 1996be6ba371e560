//! The file `generations`, with the record of [`Command::StoreGenerations`].
//!
//! It is overwritten in place, so that a full disk does not stop it. Successive records alternate
//! between the even and the odd slots: a torn write leaves the previous record, and a bad sector
//! leaves a copy of the current one.
//!
//! [`Command::StoreGenerations`]: jetwake::Command::StoreGenerations

use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use jetwake::Event;
use jetwake::bytes::Bytes;
use tokio::time::Instant;

use crate::files::private_file;
use crate::worker::Queue;
use crate::{DiskError, LOG, Report, data_dir};

pub(crate) const FILE: &str = "generations";
const SLOTS: usize = 4;
const SLOT_BYTES: usize = 36 << 10;
/// The pause after a failed write.
const RETRY: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(3600);

pub(crate) struct GenerationsFile {
    path: PathBuf,
    /// The number of the newest record; `None` if the file has to be created.
    number: Option<u64>,
}

/// Returns the number and the record of an intact slot.
fn intact_slot(slot: &[u8]) -> Option<(u64, &[u8])> {
    let (checksum, covered) = slot.split_first_chunk()?;
    let (number, rest) = covered.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let record = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let covered = &covered[..number.len() + length.len() + record.len()];
    let is_intact = crc32c::crc32c(covered) == u32::from_le_bytes(*checksum);
    is_intact.then_some((u64::from_le_bytes(*number), record))
}

impl GenerationsFile {
    /// Also returns the newest record, which is empty if there is none.
    pub(crate) fn open(dir: &Path) -> Result<(Self, Bytes), DiskError> {
        let path = dir.join(FILE);
        let bytes = data_dir::read(&path)?;
        // A part of the file might hold only an older record, which would look like a rollback.
        let whole = bytes.as_deref().filter(|it| it.len() == SLOTS * SLOT_BYTES);
        let newest = whole.and_then(|it| it.chunks(SLOT_BYTES).filter_map(intact_slot).max());
        if bytes.is_some() && newest.is_none() {
            tracing::warn!(target: LOG, "{}: this file is damaged, and will be written again", path.display());
        }
        let record = newest.map(|(_, record)| Bytes::copy_from_slice(record)).unwrap_or_default();
        let mut file = Self { path, number: newest.map(|(number, _)| number) };
        // A killed process may have left this record unsynced, and the node is about to announce it.
        if file.number.is_some()
            && std::fs::File::open(&file.path).and_then(|it| it.sync_data()).is_err()
        {
            file.number = None;
        }
        Ok((file, record))
    }

    pub(crate) fn store(&mut self, record: &[u8]) -> io::Result<()> {
        let number = self.number.map_or(0, |it| it + 1);
        let length = (record.len() as u32).to_le_bytes();
        let covered = [&number.to_le_bytes()[..], &length, record].concat();
        let mut slot = [&crc32c::crc32c(&covered).to_le_bytes()[..], &covered].concat();
        if slot.len() > SLOT_BYTES {
            return Err(io::Error::other(format!("{} bytes do not fit a slot", record.len())));
        }
        if self.number.is_none() {
            slot.resize(SLOT_BYTES, 0);
            data_dir::replace(&self.path, &slot.repeat(SLOTS))?;
        } else {
            let file = private_file().open(&self.path)?;
            for at in (number % 2..SLOTS as u64).step_by(2) {
                file.write_all_at(&slot, at * SLOT_BYTES as u64)?;
            }
            file.sync_data()?;
        }
        self.number = Some(number);
        Ok(())
    }

    /// Stores the queued records until the queue's sender is dropped, and repeats a write that fails.
    pub(crate) fn run(mut self, queue: &Queue<Bytes>, report: &Report) {
        let mut failed = None;
        loop {
            let pause = if failed.is_some() { RETRY } else { IDLE };
            let record = match queue.next(Instant::now() + pause) {
                Ok(record) => Some(record),
                Err(RecvTimeoutError::Timeout) => failed.clone(),
                Err(RecvTimeoutError::Disconnected) => break,
            };
            let Some(record) = record else { continue };
            match self.store(&record) {
                Ok(()) => {
                    failed = None;
                    report(Event::GenerationsStored);
                }
                Err(error) => {
                    if failed.replace(record).is_none() {
                        tracing::warn!(target: LOG, "{}: {error}; a rollback of this disk goes unnoticed until a write succeeds", self.path.display());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_adjacent_bad_slots_and_a_torn_successor() {
        for (bad, expected) in [
            (&[][..], "third"),
            (&[0, 1], "third"),
            (&[1, 2], "third"),
            (&[2, 3], "third"),
            (&[0, 2], "second"),
            (&[0, 1, 2, 3], ""),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let open = || GenerationsFile::open(dir.path()).unwrap();
            for record in ["first", "second", "third"] {
                open().0.store(record.as_bytes()).unwrap();
            }
            let file = private_file().open(dir.path().join(FILE)).unwrap();
            bad.iter().for_each(|at| file.write_all_at(b"?", at * SLOT_BYTES as u64 + 17).unwrap());
            assert_eq!(open().1, expected, "{bad:?}");
            open().0.store(b"fourth").unwrap();
            assert_eq!(open().1, "fourth");
        }
    }
}
