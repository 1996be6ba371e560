//! Decrypts the files of a nats-server that ran with `jetstream.key`.
//!
//! Each stream, consumer and block has a key file, which is sealed with an HMAC of the configured key.
//! The files do not name their cipher, so both are tried.
//!
//! Upstream: `jsKeyGen` in `server/jetstream.go`, and `genEncryptionKeys` in `server/filestore.go`.

use std::path::Path;
use std::sync::Arc;

use aes_gcm::aead::consts::U16;
use aes_gcm::aead::{Aead, KeyInit};
use aes_gcm::aes::Aes256;
use chacha20poly1305::XChaCha20Poly1305;
use ctr::cipher::{KeyIvInit, StreamCipher, StreamCipherSeek};
use ring::hmac;

use super::files::{name, read};
use super::staged::MetaPaths;
use crate::inventory::key;
use crate::{ImportError, Result};

/// The end of each error about a key.
pub(crate) const KEY_SETTING: &str = "jetstream.key";
const MAX_KEY_FILE: u64 = 1024;

/// The values of `jetstream.key` and `jetstream.prev_key`.
#[derive(Clone, Default)]
pub struct StoreKeys(Arc<[String]>);

impl std::fmt::Debug for StoreKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreKeys").finish_non_exhaustive()
    }
}

impl FromIterator<String> for StoreKeys {
    fn from_iter<I: IntoIterator<Item = String>>(keys: I) -> Self {
        Self(keys.into_iter().collect())
    }
}

impl StoreKeys {
    /// The key of a stream's `meta.inf` and `index.db`, if they are encrypted.
    pub(super) fn of_stream(&self, dir: &Path) -> Result<Option<FileKey>> {
        self.unlock(dir, &MetaPaths::of(dir, &name(dir))?.key, &name(dir))
    }

    /// The same for a consumer's files.
    pub(super) fn of_consumer(&self, dir: &Path) -> Result<Option<FileKey>> {
        let stream = dir.ancestors().nth(2).unwrap_or(dir);
        let file = MetaPaths::of(dir, &key(&name(stream), &name(dir)))?.key;
        self.unlock(stream, &file, &format!("{}.{}", name(stream), name(dir)))
    }

    /// The same for the block in `file`, which belongs to the stream or Raft group in `owner`.
    pub(super) fn of_block(
        &self,
        owner: &Path,
        file: &Path,
        number: u64,
    ) -> Result<Option<FileKey>> {
        self.unlock(owner, &file.with_extension("key"), &format!("{}:{number}", name(owner)))
    }

    fn unlock(&self, owner: &Path, path: &Path, context: &str) -> Result<Option<FileKey>> {
        let Some(file) = read(path, MAX_KEY_FILE)? else { return Ok(None) };
        // A stream's keys depend on its account, and a Raft group's on its own name.
        let is_stream = owner.parent().is_some_and(|it| it.ends_with("streams"));
        let scope = name(owner.ancestors().nth(if is_stream { 2 } else { 0 }).unwrap_or(owner));
        for secret in self.0.iter() {
            let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
            let outer = hmac::sign(&secret, format!("{scope}{context}").as_bytes());
            for cipher in [Cipher::ChaCha, Cipher::Aes] {
                if let Some(seed) = cipher.open(outer.as_ref(), &file) {
                    let nonce = file[..cipher.nonce_length()].to_vec();
                    return Ok(Some(FileKey { cipher, seed, nonce }));
                }
            }
        }
        Err(ImportError::at(
            path,
            match self.0.is_empty() {
                true => {
                    format!("the store is encrypted, and the configuration has no {KEY_SETTING}")
                }
                false => format!("the file is corrupt, or was written with another {KEY_SETTING}"),
            },
        ))
    }
}

#[derive(Clone, Copy)]
enum Cipher {
    ChaCha,
    Aes,
}

impl Cipher {
    const fn nonce_length(self) -> usize {
        match self {
            Self::ChaCha => 24,
            Self::Aes => 16,
        }
    }

    /// Decrypts and authenticates bytes that begin with their nonce.
    fn open(self, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        fn open_with<A: Aead + KeyInit>(key: &[u8], nonce: &[u8], text: &[u8]) -> Option<Vec<u8>> {
            A::new_from_slice(key).ok()?.decrypt(nonce.try_into().ok()?, text).ok()
        }
        let (nonce, text) = sealed.split_at_checked(self.nonce_length())?;
        match self {
            Self::ChaCha => open_with::<XChaCha20Poly1305>(key, nonce, text),
            Self::Aes => open_with::<aes_gcm::AesGcm<Aes256, U16>>(key, nonce, text),
        }
    }
}

/// The contents of a key file.
pub(super) struct FileKey {
    cipher: Cipher,
    seed: Vec<u8>,
    nonce: Vec<u8>,
}

impl FileKey {
    /// Decrypts a file that is written as a whole. Returns `None` if it is corrupt.
    pub(super) fn open(&self, file: &[u8]) -> Option<Vec<u8>> {
        self.cipher.open(&self.seed, file)
    }

    /// Decrypts the bytes at an offset of a block. Its records' checksums authenticate them.
    pub(super) fn decrypt(&self, offset: u64, bytes: &mut [u8]) -> Option<()> {
        fn apply<C>(key: &FileKey, offset: u64, bytes: &mut [u8]) -> Option<()>
        where
            C: KeyIvInit + StreamCipher + StreamCipherSeek,
        {
            let mut cipher = C::new_from_slices(&key.seed, &key.nonce).ok()?;
            cipher.try_seek(offset).ok()?;
            cipher.try_apply_keystream(bytes).ok()
        }
        match self.cipher {
            Cipher::ChaCha => apply::<chacha20::XChaCha20>(self, offset, bytes),
            Cipher::Aes => apply::<ctr::Ctr128BE<Aes256>>(self, offset, bytes),
        }
    }
}
