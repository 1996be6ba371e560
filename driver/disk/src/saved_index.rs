//! The file with a stream's saved index, and with the places of its [pages](crate::pages).
//!
//! It contains subjects. A save therefore overwrites it in place and never shortens it, so that an
//! erasure reaches every copy.

use std::io;

use bytes::Bytes;

use crate::LOG;
use crate::segment::Seed;
use crate::volume::{Volume, unless_missing, write_zeros};

pub(crate) const SUFFIX: &str = ".saved";
/// Starts the file, and names the version of all but the core's bytes.
const MAGIC: &[u8; 8] = b"jwsaved1";
/// The magic, the body's length and its checksum.
const HEADER: usize = 24;

pub(crate) fn name(number: u64) -> String {
    format!("{number}{SUFFIX}")
}

pub(crate) fn checksum(bytes: &[u8]) -> u64 {
    Seed(0).sum(bytes)
}

/// Replaces the body with `layout` and `index`.
pub(crate) fn write(
    volume: &dyn Volume,
    number: u64,
    layout: Vec<u8>,
    index: &[u8],
) -> io::Result<()> {
    let mut body = layout;
    body.extend_from_slice(index);
    if let Some(cipher) = volume.cipher() {
        body = cipher.seal(MAGIC, &body);
    }
    let file = match unless_missing(volume.open(&name(number)))? {
        Some(file) => file,
        None => volume.create(&name(number))?,
    };
    let [length, sum] = [body.len() as u64, checksum(&body)].map(u64::to_le_bytes);
    file.write(0, &[MAGIC, &length, &sum, &body])
}

/// Reads and verifies the body.
pub(crate) fn read(volume: &dyn Volume, number: u64) -> io::Result<Bytes> {
    let invalid = || io::Error::other("the file is incomplete or corrupt");
    let file = volume.open(&name(number))?;
    let header = file.read(0, HEADER)?;
    let [magic, length, sum] = header.as_chunks().0 else { return Err(invalid()) };
    let length = u64::from_le_bytes(*length);
    if magic != MAGIC || length > file.length()? {
        return Err(invalid());
    }
    let body = file.read(HEADER as u64, length as usize)?;
    let body = match volume.cipher() {
        _ if checksum(&body).to_le_bytes() != *sum => None,
        Some(cipher) => cipher.open(MAGIC, &body),
        None => Some(body),
    };
    body.map(Bytes::from).ok_or_else(invalid)
}

/// Overwrites and removes the file, if it exists.
pub(crate) fn destroy(volume: &dyn Volume, number: u64) {
    let name = name(number);
    let destroyed = volume.open(&name).and_then(|file| {
        // A full disk may refuse the zeros, and needs the space.
        let zeroed = write_zeros(&*file, 0, file.length()?).and_then(|()| file.sync());
        volume.remove(&name).and(zeroed)
    });
    if let Err(error) = unless_missing(destroyed) {
        let path = volume.path().join(name);
        tracing::warn!(target: LOG, "{}: cannot overwrite and delete the file, which may hold subjects of erased messages: {error}", path.display());
    }
}
