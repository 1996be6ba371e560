//! The streams of a settings file in the directory of a stopped node, while they are converted.

use std::path::Path;

use super::groups::discard_unused;
use super::{Inspection, SettledReplica, StreamReplica, check_groups};
use crate::data_dir::DataDir;
use crate::for_server::{Owner, ServerDisk};
use crate::keys::Encryption;
use crate::state::Group;
use crate::{Disk, DiskError, migrate};

/// Copies the replicas of these streams to the new directory `to`, where they stay readable while a
/// node runs on `dir`. With a key, the copy is encrypted. Returns the copies with their groups' names.
///
/// # Errors
/// As [`check_encrypted`](super::check_encrypted), or `dir` belongs to another server.
pub fn copy_configured(
    dir: &Path,
    owner: Owner<'_>,
    encryption: Option<&Encryption>,
    to: &Path,
) -> Result<Vec<(String, SettledReplica)>, DiskError> {
    if !migrate::is_needed(dir)? {
        // A start would go on without a lost index.
        let _lock = DataDir::inspect(dir)?;
        Inspection::of(dir, encryption)?;
    }
    // A start converts format 2, and records in each group what the disk has lost.
    drop(Disk::open_with(dir, Some(owner), encryption, &[], drop)?);
    if to.exists() {
        std::fs::remove_dir_all(to).map_err(|error| DiskError::io(to, error))?;
    }
    let mut names = Vec::new();
    check_groups(dir, Some(to), encryption, |group| {
        names.extend(group.is_configured_stream().then(|| group.name.clone()));
        group.is_configured_stream()
    })?;
    let settle = |name: String| {
        let replica = SettledReplica::new(StreamReplica::open(to, &name, encryption)?)?;
        Ok((name, replica))
    };
    names.into_iter().map(settle).collect()
}

/// Like [`discard`](super::discard), but also deletes the replica of such a stream.
///
/// # Errors
/// As [`discard`](super::discard).
pub fn discard_configured(
    dir: &Path,
    name: &str,
    encryption: Option<&Encryption>,
) -> Result<(), DiskError> {
    discard_unused(dir, name, encryption, Group::is_configured_stream)
}
