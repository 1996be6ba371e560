//! The keys that sign claims and logins. A parsed key is one that only its owner can use.

mod points;

use std::fmt;

pub use jetwake_nkeys::internals::KeyKind;
use jetwake_nkeys::internals::KeyPair;
use ring::signature::{ED25519, UnparsedPublicKey};

use crate::encoding;
use crate::refusal::Refusal;

/// A public key. `Display` gives its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey {
    pub(crate) kind: KeyKind,
    pub(crate) bytes: [u8; 32],
}

impl PublicKey {
    /// Returns `None` unless the text is a key of this kind with a correct checksum. A placeholder such as
    /// 32 zero bytes is no key: its point has a small order, so anyone could sign for it.
    pub fn parse(kind: KeyKind, text: &str) -> Option<Self> {
        let bytes = kind.decode_public(text)?;
        let is_usable = match kind {
            KeyKind::Curve => points::is_curve_key(bytes),
            _ => points::is_signing_key(bytes),
        };
        is_usable.then_some(Self { kind, bytes })
    }

    /// Like [`parse`](Self::parse), for a key in this field of claims.
    pub(crate) fn of_field(field: &str, kind: KeyKind, text: &str) -> Result<Self, Refusal> {
        let cause = || format!("{field}: expected a public key of the kind {kind:?}, found");
        // The text may be a seed by mistake, so only its beginning is shown.
        let start = || text.chars().take(8).collect::<String>();
        Self::parse(kind, text).ok_or_else(|| Refusal::quoting(&cause(), &start()))
    }

    /// Whether a client has signed a server's nonce with this key. The signature is in base64.
    pub fn has_signed_nonce(&self, nonce: &str, signature: &str) -> bool {
        let text = signature.as_bytes();
        let signature = encoding::decode(text).or_else(|| encoding::decode_padded(text));
        // A signature of an empty nonce could be replayed.
        !nonce.is_empty()
            && signature.is_some_and(|bytes| self.has_signed(nonce.as_bytes(), &bytes))
    }

    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ED25519, self.bytes).verify(message, signature).is_ok()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.kind.encode_public(&self.bytes))
    }
}

/// A private key that issues tokens.
#[derive(Debug)]
pub struct SigningKey {
    pub(crate) pair: KeyPair,
    public: PublicKey,
}

impl SigningKey {
    /// Derives a key from secret random bytes.
    pub fn new(kind: KeyKind, seed: &[u8; 32]) -> Self {
        let pair = KeyPair::new(kind, seed);
        Self { public: PublicKey { kind, bytes: pair.public() }, pair }
    }

    /// Signs a server's nonce, as a client does. Returns the signature in base64.
    pub fn sign(&self, nonce: &str) -> String {
        encoding::encode(self.pair.sign(nonce.as_bytes()))
    }

    /// The key that verifies its tokens.
    pub const fn public(&self) -> PublicKey {
        self.public
    }
}
