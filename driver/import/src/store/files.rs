//! Reads nats-server's files, and the numbers and checksums in them.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use highway::{HighwayHash, HighwayHasher, Key};
use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use jetwake::wire::GoTime;
use serde::Deserialize;

use crate::{At, ImportError, Result, parse_json};

/// Under a fuzzer the limits are lower, so that it finds an allocation that ignores them.
#[allow(unexpected_cfgs, reason = "the fuzzer's build sets it")]
const FUZZING: bool = cfg!(fuzzing);
/// Maximum bytes of a block, also after decompression. nats-server's have 8 MiB, plus one message.
pub(super) const MAX_BLOCK: u64 = if FUZZING { 1 << 20 } else { 128 << 20 };
/// Maximum bytes of an index, a snapshot or a consumer's state.
pub(crate) const MAX_STATE: u64 = if FUZZING { 1 << 20 } else { 1 << 30 };

pub(super) fn limits() -> Limits {
    let most = ByteCount::new(MAX_STATE);
    Limits { message: most, decompressed: most, peer_message: most, ..Limits::default() }
}

/// Reads a file, if it exists.
pub(crate) fn read(path: &Path, most: u64) -> Result<Option<Bytes>> {
    let found = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        found => found.at(path)?,
    };
    if !found.is_file() || found.len() > most {
        return Err(ImportError::at(path, format!("expected a file of at most {most} bytes")));
    }
    let mut bytes = Vec::with_capacity(found.len() as usize);
    File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes)).at(path)?;
    Ok(Some(bytes.into()))
}

/// The entries of a directory, in order. A missing directory has none.
pub(super) fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let listing = match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        listing => listing.at(dir)?,
    };
    let mut paths = listing.map(|it| Ok(it.at(dir)?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

/// The subdirectories. nats-server puts a dot before the name of one that it is deleting.
pub(super) fn directories(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut all = entries(dir)?;
    all.retain(|it| !it.is_file() && !name(it).starts_with('.') && name(it) != "lost+found");
    Ok(all)
}

pub(crate) fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into()
}

/// `HighwayHash-64`, keyed with the SHA-256 of a name.
pub(crate) struct Checksum(Key);

impl Checksum {
    pub(crate) fn keyed(name: &str) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, name.as_bytes());
        let lanes = digest.as_ref().as_chunks().0;
        Self(Key(std::array::from_fn(|lane| u64::from_le_bytes(lanes[lane]))))
    }

    pub(crate) fn of(&self, parts: &[&[u8]]) -> u64 {
        let mut hasher = HighwayHasher::new(self.0);
        parts.iter().for_each(|part| hasher.append(part));
        hasher.finalize64()
    }

    /// Whether the parts have this checksum. A fuzzer cannot find one, so for it only zero is wrong.
    pub(super) fn confirms(&self, parts: &[&[u8]], sum: u64) -> bool {
        if FUZZING { sum != 0 } else { self.of(parts) == sum }
    }
}

/// The `meta.inf` of a stream or consumer.
pub(super) struct MetaFile<C> {
    pub(super) config: C,
    pub(super) created: GoTime,
}

impl<C: serde::de::DeserializeOwned> MetaFile<C> {
    /// Reads the file in a directory, if it exists. `key` is that of its checksum.
    pub(super) fn read(dir: &Path, key: &str) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Times {
            #[serde(rename = "Created")]
            created: GoTime,
        }
        refuse_encrypted(dir)?;
        let path = dir.join("meta.inf");
        let Some(json) = read(&path, limits().json.get())? else { return Ok(None) };
        if let Some(hex) = read(&dir.join("meta.sum"), 64)? {
            let sum = u64::from_str_radix(&String::from_utf8_lossy(&hex), 16).unwrap_or(0);
            if !Checksum::keyed(key).confirms(&[&json], sum.swap_bytes()) {
                return Err(ImportError::at(&path, "does not match meta.sum"));
            }
        }
        let Times { created } = parse_json(&json).at(&path)?;
        Ok(Some(Self { config: parse_json(&json).at(&path)?, created }))
    }
}

pub(super) fn refuse_encrypted(dir: &Path) -> Result<()> {
    let (key, why) = (dir.join("meta.key"), "the store is encrypted: move it with a backup");
    if key.exists() { Err(ImportError::at(&key, why)) } else { Ok(()) }
}

/// The unread rest of a file. A read past its end returns `None`.
pub(super) struct Cursor<'a>(pub(super) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(super) fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        self.0.split_off(..usize::try_from(length).ok()?)
    }

    /// A little-endian number of `N` bytes.
    pub(super) fn fixed<const N: usize>(&mut self) -> Option<u64> {
        let mut bytes = [0; 8];
        bytes[..N].copy_from_slice(self.take(N as u64)?);
        Some(u64::from_le_bytes(bytes))
    }

    pub(super) fn varint(&mut self) -> Option<u64> {
        let last = self.0.iter().take(10).position(|byte| *byte < 0x80)?;
        let digits = self.take(last as u64 + 1)?.iter().rev();
        Some(digits.fold(0, |sum, digit| sum << 7 | u64::from(digit & 0x7f)))
    }

    pub(super) fn signed(&mut self) -> Option<i64> {
        self.varint().map(|it| (it >> 1).cast_signed() ^ -(it & 1).cast_signed())
    }

    /// Bytes that follow their length.
    pub(super) fn text(&mut self) -> Option<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }
}
