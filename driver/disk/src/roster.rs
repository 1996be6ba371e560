//! The file `cluster` of a data directory, and its backup.

use std::path::Path;

use jetwake::internals::formation::Roster;

use crate::data_dir::{self, DataDir, write_copies};
use crate::{DiskError, LOG};

const FILE: &str = "cluster";

/// Reads the first intact copy, and repairs the other. The caller must have opened the directory.
pub fn read(dir: &Path) -> Result<Option<Roster>, DiskError> {
    for path in [dir.join(FILE), dir.join(FILE).with_extension("backup")] {
        let Some(bytes) = data_dir::read(&path)? else { continue };
        if let Some(roster) = Roster::decode(&bytes) {
            if let Err(error) = write(dir, &roster) {
                tracing::warn!(target: LOG, "cannot repair a copy: {error}");
            }
            return Ok(Some(roster));
        }
        tracing::warn!(target: LOG, "{}: this file is damaged, and will be written again", path.display());
    }
    Ok(None)
}

/// Durably replaces both copies.
pub fn write(dir: &Path, roster: &Roster) -> Result<(), DiskError> {
    write_copies(dir, FILE, &roster.encode())
}

/// Applies [`Roster::fork`] to the directory of a stopped server. Returns `None` if it has no roster.
pub fn fork(dir: &Path, label: &str) -> Result<Option<bool>, DiskError> {
    let _lock = DataDir::inspect(dir)?;
    let Some(mut roster) = read(dir)? else { return Ok(None) };
    let is_new = roster.fork(label);
    write(dir, &roster)?;
    Ok(Some(is_new))
}
