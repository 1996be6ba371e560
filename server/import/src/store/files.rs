//! Reads nats-server's files and directories.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use jetwake::ids::ByteCount;
use jetwake::internals::file_store::FUZZING;
use jetwake::limits::Limits;
use jetwake::wire::{ConsumerConfig, GoTime, StreamConfig};
use serde::Deserialize;

use super::keys::{FileKey, StoreKeys};
use super::staged::{MetaPaths, matches_sum};
use crate::inventory::key;
use crate::{At, ImportError, Result, parse_json};

/// Maximum bytes of a block, also after decompression. nats-server's have 8 MiB, plus one message.
pub(super) const MAX_BLOCK: u64 = if FUZZING { 1 << 20 } else { 128 << 20 };
/// Maximum bytes of an index, a snapshot or a consumer's state.
pub(crate) const MAX_STATE: u64 = if FUZZING { 1 << 20 } else { 1 << 30 };

pub(crate) fn limits() -> Limits {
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

/// The `meta.inf` of a stream or consumer.
pub(super) struct MetaFile<C> {
    pub(super) config: C,
    pub(super) created: GoTime,
}

impl MetaFile<StreamConfig> {
    /// Reads the file in a stream's directory, if it exists.
    pub(super) fn of_stream(dir: &Path, keys: &StoreKeys) -> Result<Option<Self>> {
        Self::read(dir, &name(dir), keys.of_stream(dir)?)
    }
}

impl MetaFile<ConsumerConfig> {
    pub(super) fn of_consumer(dir: &Path, stream: &str, keys: &StoreKeys) -> Result<Option<Self>> {
        Self::read(dir, &key(stream, &name(dir)), keys.of_consumer(dir)?)
    }
}

impl<C: serde::de::DeserializeOwned> MetaFile<C> {
    /// `name` is the key of the file's checksum.
    fn read(dir: &Path, name: &str, key: Option<FileKey>) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Times {
            #[serde(rename = "Created")]
            created: GoTime,
        }
        let path = MetaPaths::of(dir, name)?.config;
        let Some(json) = read(&path, limits().json.get())? else { return Ok(None) };
        if matches_sum(dir, name, &json)? == Some(false) {
            return Err(ImportError::at(&path, "does not match meta.sum"));
        }
        let json = decrypted(json, key.as_ref()).ok_or("the file is corrupt").at(&path)?;
        let Times { created } = parse_json(&json).at(&path)?;
        Ok(Some(Self { config: parse_json(&json).at(&path)?, created }))
    }
}

/// The contents of a file that is encrypted as a whole, if there is a key. Returns `None` if it is corrupt.
pub(super) fn decrypted(file: Bytes, key: Option<&FileKey>) -> Option<Bytes> {
    match key {
        Some(key) => key.open(&file).map(Bytes::from),
        None => Some(file),
    }
}
