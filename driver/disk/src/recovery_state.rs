//! A member's recovery state: one small file per group, which records whether the member has lost
//! votes or acknowledged records.
//!
//! The file is replaced atomically, and fsynced before an impaired member discards anything. A
//! corrupt file is read as "everything is lost".

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use jetwake::event::{Damage, Impairment, Loss, RecoveryStatus};

use super::DiskError;
use super::data_dir::replace;
use super::failure::{damage, unreadable};

const MAGIC: &[u8; 8] = b"jwstand1";

/// One group's recovery state file.
#[derive(Debug)]
pub(super) struct RecoveryFile {
    path: PathBuf,
    group: String,
}

impl RecoveryFile {
    /// Reads the file. If it is missing, the state is `Unknown`.
    ///
    /// # Errors
    /// The file cannot be read, for a reason other than corruption.
    pub(super) fn open(path: PathBuf, group: &str) -> Result<(Self, RecoveryStatus), DiskError> {
        let this = Self { path, group: group.into() };
        let status = match fs::read(&this.path) {
            Ok(bytes) => this
                .decode(&bytes)
                .unwrap_or_else(|| all_lost(damage(&this.path, Some(0), "wrong checksum"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => RecoveryStatus::Unknown,
            Err(error) => all_lost(unreadable(&this.path, error)?),
        };
        Ok((this, status))
    }

    fn decode(&self, bytes: &[u8]) -> Option<RecoveryStatus> {
        let (body, sum) = bytes.split_last_chunk::<4>()?;
        let body = body.strip_prefix(MAGIC)?;
        let intact = u32::from_le_bytes(*sum) == self.sum(body);
        intact.then(|| postcard::from_bytes(body).ok()).flatten()
    }

    /// The checksum covers the group's name, so that another group's file is rejected.
    fn sum(&self, body: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(self.group.as_bytes()), body)
    }

    /// Replaces the state. It is durable when this returns.
    pub(super) fn write(&self, status: &RecoveryStatus) -> io::Result<()> {
        let body = postcard::to_allocvec(status).map_err(io::Error::other)?;
        let bytes = [&MAGIC[..], &body, &self.sum(&body).to_le_bytes()].concat();
        replace(&self.path, &bytes)
    }

    /// The file's path.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn all_lost(damage: Damage) -> RecoveryStatus {
    RecoveryStatus::Impaired(Impairment { lost: Loss::Everything, found: vec![damage] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standing_is_kept_and_a_spoilt_one_says_the_worst() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("S");
        let open = |group| RecoveryFile::open(path.clone(), group).unwrap();
        let (file, status) = open("S");
        assert_eq!(status, RecoveryStatus::Unknown);
        file.write(&RecoveryStatus::Whole).unwrap();
        assert_eq!(open("S").1, RecoveryStatus::Whole);
        let (_, of_another) = open("T");
        assert!(matches!(of_another, RecoveryStatus::Impaired(_)));
        let mut bytes = fs::read(&path).unwrap();
        bytes[9] ^= 1;
        fs::write(&path, bytes).unwrap();
        let (_, RecoveryStatus::Impaired(Impairment { lost, found })) = open("S") else {
            panic!("it passes");
        };
        assert_eq!((lost, found.len()), (Loss::Everything, 1));
    }
}
