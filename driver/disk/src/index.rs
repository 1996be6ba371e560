//! The file `index`: the [`State`] as of one position in the segments.
//!
//! A start reads it, and replays only the batches after that position. The file holds two equal
//! copies, each with its own checksum, and is replaced atomically.

use std::io;

use crate::failure::{WriteError, from_io, unless_corrupt};
use crate::segment::{Position, Seed};
use crate::state::{Group, State, encode};
use crate::volume::Volume;

pub(crate) const NAME: &str = "index";
pub(crate) const TEMPORARY: &str = "index.tmp";
pub(crate) const MAGIC: &[u8; 8] = b"jwindex3";

/// A decoded index.
pub(crate) struct Index {
    pub(crate) position: Position,
    pub(crate) state: State,
    /// Whether one of the copies is corrupt.
    pub(crate) degraded: bool,
}

/// Replaces the index durably, and returns its length. The segments must be durable up to
/// `position`.
pub(crate) fn write(
    volume: &dyn Volume,
    position: Position,
    state: &State,
) -> Result<u64, WriteError> {
    let mut copy = encode(&(position, state), MAGIC.to_vec());
    copy.extend(Seed(0).sum(&copy).to_le_bytes());
    let replace = || {
        let file = volume.create(TEMPORARY)?;
        file.write(0, &[&copy, &copy])?;
        file.sync()?;
        volume.rename(TEMPORARY, NAME)
    };
    if let Err(error) = replace() {
        // The previous index is intact, and the next attempt starts with a new file.
        let _ = volume.remove(TEMPORARY);
        return Err(WriteError::of(&volume.path().join(TEMPORARY), &error));
    }
    volume.sync().map_err(|error| WriteError::Fatal(from_io(volume.path(), &error)))?;
    Ok(2 * copy.len() as u64)
}

/// Reads the index, whose file has this length. Returns `None` if both copies are corrupt.
///
/// # Errors
/// An error that does not indicate corruption.
pub(crate) fn read(volume: &dyn Volume, length: u64) -> io::Result<Option<Index>> {
    let (file, half) = (volume.open(NAME)?, length / 2);
    let (mut found, mut degraded) = (None, false);
    for offset in [0, half] {
        let copy = unless_corrupt(file.read(offset, half as usize))?;
        match copy.as_deref().and_then(verify) {
            Some(body) if found.is_none() => found = decode(body),
            Some(_) => {}
            None => degraded = true,
        }
    }
    Ok(found.map(|(position, state)| Index { position, state, degraded }))
}

fn decode(body: &[u8]) -> Option<(Position, State)> {
    let (position, state): (Position, State) = postcard::from_bytes(body).ok()?;
    let is_valid = |group: &Group| {
        group.blocks.is_valid() && group.before.checked_add(group.log.len() as u64).is_some()
    };
    state.groups.values().all(is_valid).then_some((position, state))
}

fn verify(copy: &[u8]) -> Option<&[u8]> {
    let (summed, sum) = copy.split_last_chunk()?;
    summed.strip_prefix(MAGIC).filter(|_| Seed(0).sum(summed) == u64::from_le_bytes(*sum))
}
