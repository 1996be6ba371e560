//! The stored form of data: compressed, encrypted, or both.
//!
//! A stored form starts with a byte that says which. Data with neither is stored as it is, without
//! that byte, and its [`Extent`] says so. Checksums are always those of the original bytes.

use bytes::Bytes;
use jetwake::wire::s2;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Prk};

use crate::segment::Extent;

const COMPRESSED: u8 = 1;
const ENCRYPTED: u8 = 2;
/// The length of the random value from which each piece derives its key.
const SALT: usize = 16;
/// Precedes encrypted changes or an encrypted index. Plain changes never start with it, because
/// there is no change number 127, and neither does a plain index, because there is no segment 0.
const SEALED: [u8; 2] = [0, 127];

/// Encrypts with AES-256-GCM. Every piece has a key of its own, so a nonce never repeats for a key,
/// even if a crash makes the engine write to the same place again.
#[derive(Clone)]
pub(crate) struct Cipher(Prk);

impl Cipher {
    pub(crate) fn new(key: &[u8; 32]) -> Self {
        Self(Prk::new_less_safe(HKDF_SHA256, key))
    }

    fn key(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let info = [salt];
        let key = self.0.expand(&info, &AES_256_GCM).expect("HKDF yields up to 8,160 bytes");
        (LessSafeKey::new(UnboundKey::from(key)), Nonce::assume_unique_for_key([0; 12]))
    }

    /// Returns `prefix`, the salt, the ciphertext and the tag, which also covers the prefix.
    pub(crate) fn seal(&self, prefix: &[u8], plain: &[u8]) -> Vec<u8> {
        let mut salt = [0; SALT];
        getrandom::fill(&mut salt)
            .expect("the source of randomness worked when the key was loaded");
        let mut out = Vec::with_capacity(prefix.len() + SALT + plain.len() + AES_256_GCM.tag_len());
        [prefix, &salt, plain].iter().for_each(|part| out.extend_from_slice(part));
        let ((key, nonce), body) = (self.key(&salt), &mut out[prefix.len() + SALT..]);
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(prefix), body);
        out.extend_from_slice(tag.expect("AES-GCM takes 64 GiB, and no piece is as long").as_ref());
        out
    }

    /// Reverses [`seal`](Self::seal). Returns `None` for another key, prefix or content.
    pub(crate) fn open(&self, prefix: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, body) = sealed.strip_prefix(prefix)?.split_at_checked(SALT)?;
        let ((key, nonce), mut body) = (self.key(salt), body.to_vec());
        let length = key.open_in_place(nonce, Aad::from(prefix), &mut body).ok()?.len();
        body.truncate(length);
        Some(body)
    }
}

/// The stored form of data, or `None` if it is stored as it is.
pub(crate) fn encode(cipher: Option<&Cipher>, data: &[u8], compress: bool) -> Option<Bytes> {
    let compressed = compress.then(|| s2::encode_block(data).ok()).flatten();
    // A smaller gain is not worth the time of every read.
    let compressed = compressed.filter(|block| block.len() < data.len() - data.len() / 16);
    let stored = match (cipher, compressed) {
        (None, None) => return None,
        (None, Some(block)) => [&[COMPRESSED], &block[..]].concat(),
        (Some(cipher), None) => cipher.seal(&[ENCRYPTED], data),
        (Some(cipher), Some(block)) => cipher.seal(&[ENCRYPTED | COMPRESSED], &block),
    };
    Some(stored.into())
}

/// The original of the bytes at an extent, or `None` if they are corrupt. The caller verifies the
/// checksum.
pub(crate) fn decode(cipher: Option<&Cipher>, extent: Extent, stored: Bytes) -> Option<Bytes> {
    if extent.encoded == 0 {
        return Some(stored);
    }
    let form = *stored.first()?;
    let body = match form {
        COMPRESSED => stored.slice(1..),
        _ => cipher?.open(&[form], &stored)?.into(),
    };
    if form & COMPRESSED == 0 {
        return Some(body);
    }
    let mut data = Vec::new();
    s2::decode_block_into(&body, extent.length.into(), &mut data).ok()?;
    Some(data.into())
}

/// The stored form of a batch's changes or of an index.
pub(crate) fn seal_metadata(cipher: Option<&Cipher>, plain: Vec<u8>) -> Vec<u8> {
    match cipher {
        Some(cipher) if !plain.is_empty() => cipher.seal(&SEALED, &plain),
        _ => plain,
    }
}

/// Whether [`seal_metadata`] has encrypted these bytes.
pub(crate) fn is_sealed(stored: &[u8]) -> bool {
    stored.starts_with(&SEALED)
}

/// Reverses [`seal_metadata`], with or without a cipher at that time.
pub(crate) fn open_metadata(cipher: Option<&Cipher>, stored: &[u8]) -> Option<Vec<u8>> {
    if is_sealed(stored) { cipher?.open(&SEALED, stored) } else { Some(stored.to_vec()) }
}
