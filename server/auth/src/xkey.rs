//! Encryption between two curve keys, with NaCl's box. Upstream: `xkeys.go` in `nats-io/nkeys`.

use crypto_box::aead::Aead;
use crypto_box::{SalsaBox, SecretKey};

use crate::key::{KeyKind, PublicKey};

const VERSION: &[u8] = b"xkv1";
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
/// The bytes that encryption adds to a message.
pub(crate) const OVERHEAD: usize = VERSION.len() + NONCE_BYTES + TAG_BYTES;

/// The secret that a key of this server shares with another party's key.
pub(crate) struct SharedKey {
    pub(crate) own: PublicKey,
    cipher: SalsaBox,
}

impl SharedKey {
    pub(crate) fn new(seed: [u8; 32], other: PublicKey) -> Self {
        let secret = SecretKey::from(seed);
        Self {
            own: PublicKey { kind: KeyKind::Curve, bytes: secret.public_key().to_bytes() },
            cipher: SalsaBox::new(&other.bytes.into(), &secret),
        }
    }

    pub(crate) fn seal(&self, nonce: [u8; NONCE_BYTES], message: &[u8]) -> Vec<u8> {
        let sealed = self.cipher.encrypt(&nonce.into(), message);
        [VERSION, &nonce, &sealed.expect("only associated data can fail")].concat()
    }

    /// Returns `None` unless one of the two parties has sealed the message.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.strip_prefix(VERSION)?.split_first_chunk::<NONCE_BYTES>()?;
        self.cipher.decrypt(nonce.into(), rest).ok()
    }
}
