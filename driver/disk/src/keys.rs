//! The keys of an encrypted data directory.
//!
//! A random data key encrypts everything. The files `key` and `key.backup` hold it, encrypted with
//! the operator's key, so a change of that key rewrites only those two. Nothing is written until
//! the data key is known: with a wrong key, all data would look corrupt.

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use ring::hmac;
use serde::Deserialize;

use crate::codec::{Cipher, is_sealed, open_metadata};
use crate::data_dir::{self, Format, SEGMENTS};
use crate::segment::Seed;
use crate::{DiskError, LOG, index};

const FILES: [&str; 2] = ["key", "key.backup"];
const MAGIC: &[u8] = b"jwkey4";
/// The bounds of a key's length, in bytes.
const KEY_BYTES: (usize, usize) = (32, 4096);

/// The key that encrypts a data directory, and optionally the one that it replaces.
#[derive(Clone, PartialEq, Eq)]
pub struct Encryption {
    key: [u8; 32],
    /// The other keys that open a directory: the previous one, and further readings of both.
    others: Vec<[u8; 32]>,
}

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encryption").finish_non_exhaustive()
    }
}

impl Encryption {
    /// Takes a random key of 32 to 4,096 bytes, not a password. White space around it is ignored.
    ///
    /// # Errors
    /// [`DiskError::Key`] if the key has another length.
    pub fn new(key: &[u8]) -> Result<Self, DiskError> {
        Ok(Self { key: derive("the key", key)?, others: Vec::new() })
    }

    /// Also opens a directory that has this older key, and changes its key to the new one.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn replacing(self, previous: &[u8]) -> Result<Self, DiskError> {
        Ok(Self {
            others: [self.others, vec![derive("the previous key", previous)?]].concat(),
            ..self
        })
    }
}

fn derive(origin: &str, key: &[u8]) -> Result<[u8; 32], DiskError> {
    let (key, (min, max)) = (key.trim_ascii(), KEY_BYTES);
    if !(min..=max).contains(&key.len()) {
        let why = format!("expected {min} to {max} bytes; `openssl rand -base64 32` makes a key");
        return Err(DiskError::Key { origin: origin.into(), why });
    }
    let mut derived = [0; 32];
    derived.copy_from_slice(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, MAGIC), key).as_ref());
    Ok(derived)
}

/// The places from which to read an [`Encryption`]: the section `[encryption]` of a settings file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct KeySources {
    /// A file with the key.
    pub key_file: Option<PathBuf>,
    /// The name of an environment variable with the key.
    pub key_env: Option<String>,
    /// A file with the key that is being replaced.
    pub previous_key_file: Option<PathBuf>,
    /// The name of an environment variable with the key that is being replaced.
    pub previous_key_env: Option<String>,
}

impl KeySources {
    /// Reads the keys.
    ///
    /// # Errors
    /// [`DiskError::Key`] if there is not exactly one source for the key, or one cannot be read.
    pub fn read(&self) -> Result<Encryption, DiskError> {
        let key = read_key("key", &self.key_file, &self.key_env)?;
        let previous = read_key("previous_key", &self.previous_key_file, &self.previous_key_env)?;
        let missing = || DiskError::Key {
            origin: "encryption".into(),
            why: "expected key_file or key_env".into(),
        };
        let (key, readings) = key.split_first().ok_or_else(missing)?;
        Ok(Encryption { key: *key, others: [readings, &previous].concat() })
    }
}

/// Reads a key as it is, and then with and without the byte order mark that an editor may add or remove.
fn read_key(
    field: &str,
    file: &Option<PathBuf>,
    variable: &Option<String>,
) -> Result<Vec<[u8; 32]>, DiskError> {
    use io::Read;
    let (origin, key) = match (file, variable) {
        (None, None) => return Ok(Vec::new()),
        (Some(_), Some(_)) => {
            ("encryption".into(), Err(format!("expected {field}_file or {field}_env, not both")))
        }
        (Some(path), None) => {
            let (mut key, limit) = (Vec::new(), 2 * KEY_BYTES.1 as u64);
            let read = fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut key));
            let key = read.map(|_| key).map_err(|error| error.to_string());
            (format!("encryption.{field}_file {}", path.display()), key)
        }
        // The name is not shown, because a key may have been written in its place.
        (None, Some(name)) => {
            let key = std::env::var_os(name).map(std::ffi::OsString::into_encoded_bytes);
            let key = key.ok_or_else(|| "no environment variable has that name".into());
            (format!("encryption.{field}_env"), key)
        }
    };
    match key {
        Ok(key) => {
            let mark = "\u{feff}".as_bytes();
            let other =
                key.strip_prefix(mark).map_or_else(|| [mark, &key].concat(), <[u8]>::to_vec);
            Ok([derive(&origin, &key)?].into_iter().chain(derive(&origin, &other)).collect())
        }
        Err(why) => Err(DiskError::Key { origin, why }),
    }
}

/// Checks that a node with this encryption can open a data directory, and changes nothing.
///
/// # Errors
/// [`DiskError::Key`] if it cannot.
pub fn check_key(dir: &Path, encryption: Option<&Encryption>) -> Result<(), DiskError> {
    DataKey::unlock(dir, encryption).map(drop)
}

/// A directory's data key.
pub(crate) struct DataKey {
    key: [u8; 32],
    wrapping: Cipher,
    /// Whether both files hold it under the current key.
    stored: bool,
}

impl DataKey {
    /// Decrypts the data key of a directory, or draws one if the directory is not encrypted yet.
    /// Changes nothing. Returns `None` if the directory is to stay unencrypted.
    pub(crate) fn unlock(
        dir: &Path,
        encryption: Option<&Encryption>,
    ) -> Result<Option<Self>, DiskError> {
        let refuse = |why: &str| {
            let origin = format!("data directory {}", dir.display());
            Err(DiskError::Key { origin, why: format!("{why}; nothing was changed") })
        };
        let mut copies = Vec::new();
        for path in FILES.map(|name| dir.join(name)) {
            copies.extend(data_dir::read(&path)?);
        }
        let encrypted = !copies.is_empty() || data_dir::is_encrypted(dir)?;
        let Some(encryption) = encryption else {
            return match encrypted {
                true => refuse("it is encrypted, and no key is set"),
                false => Ok(None),
            };
        };
        // Drawing a key also shows that the system has the randomness that every write needs.
        let (mut key, wrapping) = ([0; 32], Cipher::new(&encryption.key));
        getrandom::fill(&mut key)
            .map_err(|error| DiskError::io(dir, io::Error::other(error.to_string())))?;
        if !encrypted {
            return Ok(Some(Self { key, wrapping, stored: false }));
        }
        let intact: Vec<&[u8]> = copies.iter().filter_map(|copy| verify(copy)).collect();
        let open = |cipher: &Cipher| -> Vec<[u8; 32]> {
            intact.iter().filter_map(|copy| cipher.open(MAGIC, copy)?.try_into().ok()).collect()
        };
        let current = open(&wrapping);
        let previous = encryption.others.iter().flat_map(|key| open(&Cipher::new(key)));
        let keys: Vec<_> = current.iter().copied().chain(previous).collect();
        match key_of_index(dir, &keys)? {
            Some(key) => Ok(Some(Self { key, wrapping, stored: current == [key; FILES.len()] })),
            None if !keys.is_empty() => refuse(
                "`key` and `key.backup` do not hold the data key of this directory, but that of \
                 another: restore one of its own",
            ),
            None if intact.is_empty() => refuse(
                "`key` and `key.backup` are missing or corrupt: restore one of them, or start with \
                 another directory",
            ),
            None => refuse("it is encrypted with another key"),
        }
    }

    /// Durably stores the key in a directory, and marks that as encrypted.
    pub(crate) fn store(&self, dir: &Path) -> Result<(), DiskError> {
        if !self.stored {
            self.write(dir)?;
            tracing::info!(target: LOG, "data directory {}: only the configured key opens it from now on", dir.display());
        }
        data_dir::set_format(dir, Format::ENCRYPTED)
    }

    /// Durably writes both files.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), DiskError> {
        let mut copy = self.wrapping.seal(MAGIC, &self.key);
        copy.extend(Seed(0).sum(&copy).to_le_bytes());
        data_dir::write_copies(dir, FILES[0], &copy)
    }

    pub(crate) fn cipher(&self) -> Cipher {
        Cipher::new(&self.key)
    }
}

/// The data key that decrypts the index, or the first one if there is no encrypted index. A key file
/// may come from another directory of the same operator.
fn key_of_index(dir: &Path, keys: &[[u8; 32]]) -> Result<Option<[u8; 32]>, DiskError> {
    let mut fallback = keys.first();
    for name in [index::BACKUP, index::NAME] {
        let file = data_dir::read(&dir.join(SEGMENTS).join(name))?.unwrap_or_default();
        let Some(sealed) = index::intact_copy(&file).filter(|it| is_sealed(it)) else { continue };
        let fits = |key: &&[u8; 32]| open_metadata(Some(&Cipher::new(key)), sealed).is_some();
        if let Some(key) = keys.iter().find(fits) {
            return Ok(Some(*key));
        }
        fallback = None;
    }
    Ok(fallback.copied())
}

/// The checksum tells a corrupt file from a wrong key.
fn verify(copy: &[u8]) -> Option<&[u8]> {
    let (summed, sum) = copy.split_last_chunk()?;
    (Seed(0).sum(summed) == u64::from_le_bytes(*sum)).then_some(summed)
}
