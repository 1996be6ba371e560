//! Marks the data directory of a stopped node as restored from a snapshot.

use std::path::Path;

use jetwake::DeclaredRestore;

use crate::DiskError;
use crate::check::Inspection;
use crate::data_dir::{self, DataDir};
use crate::engine::{Engine, Outputs, Sizes};
use crate::failure::into_error;
use crate::generations::GenerationsFile;
use crate::keys::Encryption;

/// Stores a [`DeclaredRestore`] in a data directory, and returns the number of its replicas. Repeat the
/// call if it was interrupted.
///
/// # Errors
/// The directory is not one of jetwake, a node runs on it, its key is missing, or a write fails.
pub fn declare_restore(
    dir: &Path,
    declaration: DeclaredRestore,
    encryption: Option<&Encryption>,
) -> Result<usize, DiskError> {
    // Opening would create a missing directory.
    drop(DataDir::inspect(dir)?);
    let locked = DataDir::open(dir)?;
    let encrypted = data_dir::is_encrypted(dir)?;
    let Inspection { key, volume, .. } = Inspection::of(dir, encryption.filter(|_| encrypted))?;
    locked.set_format(key.as_ref())?;
    let volume = locked.volume(volume.cipher())?;
    let sizes = Sizes::of(volume.space());
    let mut engine = Engine::start(volume, sizes, &[], Outputs::discarded())?;
    let replicas = engine.declare_restore(declaration).map_err(into_error)?;
    engine.close().map_err(into_error)?;

    let (mut file, record) = GenerationsFile::open(dir)?;
    if !record.is_empty() {
        let record = declaration.generations(record);
        file.store(&record).map_err(|error| DiskError::io(dir, error))?;
    }
    Ok(replicas)
}
