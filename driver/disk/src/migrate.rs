//! Every conversion of data that an earlier release wrote.
//!
//! | old data | conversion |
//! |---|---|
//! | format 2, and its directories | [`run`], before the engine opens |
//! | parity of version 1 | [`parity_1`], for one segment at a time, because it reads all data |
//!
//! Formats 3 to 6 are subsets of the current one, and are not rewritten.

#[cfg(feature = "format-2")]
mod format_2;
pub(crate) mod parity_1;

use std::fs;
use std::path::Path;

use jetwake::ids::GroupName;

use crate::data_dir::{self, DataDir, Format};
use crate::{DiskError, LOG};

const FORMAT_2_DIRECTORIES: [&str; 5] = ["log", "store", "votes", "standing", "snapshots"];

/// Whether the engine can read this format only after a conversion.
pub(crate) const fn is_needed_by(format: Format) -> bool {
    format.number == 2
}

/// Like [`is_needed_by`], for the format of a directory.
pub(crate) fn is_needed(dir: &Path) -> Result<bool, DiskError> {
    Ok(data_dir::format(dir)?.is_some_and(is_needed_by))
}

/// Refuses a directory that this build cannot convert. It changes nothing.
pub(crate) fn check_supported(dir: &Path) -> Result<(), DiskError> {
    if !cfg!(feature = "format-2") && is_needed(dir)? {
        return Err(DiskError::NeedsConversion { folder: dir.to_owned() });
    }
    Ok(())
}

/// Converts a directory if the engine cannot read it, and deletes what a conversion has left.
#[cfg_attr(not(feature = "format-2"), expect(unused_variables))]
pub(crate) fn run(dir: &DataDir, configured: &[GroupName]) -> Result<(), DiskError> {
    if is_needed(dir.path())? {
        #[cfg(not(feature = "format-2"))]
        return check_supported(dir.path());
        #[cfg(feature = "format-2")]
        format_2::convert(dir, &dir.volume(None)?, configured)?;
    }
    remove_leftovers(dir.path());
    Ok(())
}

/// Deletes the files of format 2 from a directory that has a later one.
fn remove_leftovers(dir: &Path) {
    for path in FORMAT_2_DIRECTORIES.map(|name| dir.join(name)) {
        let Ok(found) = fs::symlink_metadata(&path) else { continue };
        if found.is_symlink() {
            // The target may hold more than this node's files.
            tracing::warn!(target: LOG, "{}: this link and its files are no longer used; delete them to free the space", path.display());
        } else if let Err(error) = fs::remove_dir_all(&path) {
            tracing::warn!(target: LOG, "{}: cannot delete these files, which are no longer used: {error}", path.display());
        }
    }
}
