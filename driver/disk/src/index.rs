//! The file `index`: the [`State`] as of one position in the segments.
//!
//! A start reads it, and replays only the batches after that position. The file holds two equal
//! copies, each with its own checksum, and is replaced atomically. `index.backup` holds a third,
//! because the segments that an index describes cannot be read without it.

use std::io;

use crate::blocks::Block;
use crate::codec::{self, Cipher};
use crate::failure::{WriteError, from_io};
use crate::segment::{Position, Seed};
use crate::state::{Group, State, encode};
use crate::volume::{Volume, read_around_bad_sectors};

pub(crate) const NAME: &str = "index";
pub(crate) const BACKUP: &str = "index.backup";
/// Follows the name of a file that was set aside, and precedes a number.
pub(crate) const DAMAGED: &str = ".damaged-";
pub(crate) const TEMPORARY: &str = "index.tmp";
pub(crate) const MAGIC: &[u8; 8] = b"jwindex3";

/// A decoded index.
pub(crate) struct Index {
    pub(crate) position: Position,
    pub(crate) state: State,
    /// Whether one of the copies is corrupt.
    pub(crate) degraded: bool,
    /// Whether the release that wrote it keeps the file `synced`.
    pub(crate) has_watermark: bool,
    /// Whether it is encrypted. If so, all segments with unencrypted bytes are to be shredded.
    pub(crate) encrypted: bool,
}

/// Replaces the index durably, and returns its length. The segments must be durable up to
/// `position`.
pub(crate) fn write(
    volume: &dyn Volume,
    position: Position,
    state: &State,
) -> Result<u64, WriteError> {
    // A reader that does not know the fields after the state ignores them.
    let stale: Vec<_> = state.groups.values().map(|group| &group.stale).collect();
    let remains: Vec<_> = state.groups.values().map(|group| &group.remains).collect();
    let fields = (position, state, true, &state.in_place, stale, &state.saved_indexes, remains);
    let body = encode(&fields, Vec::new());
    let mut copy = codec::seal_metadata(volume.cipher().as_ref(), body);
    copy.splice(..0, *MAGIC);
    copy.extend(Seed(0).sum(&copy).to_le_bytes());
    let replace = |name, copies: &[&[u8]]| {
        let file = volume.create(TEMPORARY)?;
        volume.slices().write(&*file, copies)?;
        file.sync()?;
        volume.rename(TEMPORARY, name)
    };
    if let Err(error) = replace(BACKUP, &[&copy]).and_then(|()| replace(NAME, &[&copy, &copy])) {
        // The previous index is intact, and the next attempt starts with a new file.
        let _ = volume.remove(TEMPORARY);
        return Err(WriteError::of(&volume.path().join(TEMPORARY), &error));
    }
    volume.sync().map_err(|error| WriteError::Fatal(from_io(volume.path(), &error)))?;
    Ok(2 * copy.len() as u64)
}

/// Reads the index or its backup, whose file has this length. Returns `None` if no copy is intact.
///
/// # Errors
/// An error that does not indicate corruption.
pub(crate) fn read(volume: &dyn Volume, name: &str, length: u64) -> io::Result<Option<Index>> {
    let bytes = read_around_bad_sectors(&*volume.open_to_read(name)?, 0, length)?;
    let (first, second) = bytes.split_at(bytes.len() / 2);
    let index = intact_copy(&bytes).and_then(|body| decode(volume.cipher().as_ref(), body));
    Ok(index.map(|index| Index { degraded: name == NAME && first != second, ..index }))
}

/// Whether the backup is intact and has this length.
pub(crate) fn has_backup(volume: &dyn Volume, length: u64) -> bool {
    let bytes = volume.open_to_read(BACKUP).and_then(|file| file.read(0, length as usize));
    bytes.is_ok_and(|bytes| verify(&bytes).is_some())
}

/// The stored fields of the first copy in a file that has the right checksum.
pub(crate) fn intact_copy(file: &[u8]) -> Option<&[u8]> {
    let (first, second) = file.split_at(file.len() / 2);
    // If the file's length has changed, the first copy ends at the second's magic or at the end.
    let ends = memchr::memmem::find_iter(file, MAGIC).chain([file.len()]);
    [first, second].into_iter().chain(ends.map(|end| &file[..end])).find_map(verify)
}

fn decode(cipher: Option<&Cipher>, stored: &[u8]) -> Option<Index> {
    let (body, encrypted) = (&codec::open_metadata(cipher, stored)?, codec::is_sealed(stored));
    let ((position, mut state), rest) =
        postcard::take_from_bytes::<(Position, State)>(body).ok()?;
    match rest.get(1..).and_then(|rest| postcard::take_from_bytes::<(_, Vec<_>)>(rest).ok()) {
        Some(((in_place, stale), rest)) => {
            let (saved_indexes, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
            let remains: Vec<_> = postcard::from_bytes(rest).unwrap_or_default();
            state.groups.values_mut().zip(remains).for_each(|(group, it)| group.remains = it);
            state.saved_indexes = saved_indexes;
            state.in_place = in_place;
            state.groups.values_mut().zip(stale).for_each(|(group, stale)| group.stale = stale);
        }
        // The release that wrote the index knew only the segments of the copies.
        None => state.groups.values_mut().for_each(|group| {
            let extents = group.blocks.iter().flat_map(Block::extents);
            let stale = extents.filter(|extent| group.copies.contains(&extent.segment));
            let mixed = group.blocks.iter().filter(|block| block.may_hold_other_messages());
            let stale = stale.chain(mixed.map(|block| block.data));
            group.stale = stale.map(|extent| extent.position()).collect();
        }),
    }
    let is_valid = |group: &Group| group.before.checked_add(group.log.len() as u64).is_some();
    let has_watermark = rest.first() == Some(&1);
    let valid = state.groups.values().all(is_valid);
    valid.then_some(Index { position, state, degraded: false, has_watermark, encrypted })
}

fn verify(copy: &[u8]) -> Option<&[u8]> {
    let (summed, sum) = copy.split_last_chunk()?;
    summed.strip_prefix(MAGIC).filter(|_| Seed(0).sum(summed) == u64::from_le_bytes(*sum))
}
