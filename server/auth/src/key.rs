//! Keys in the text form of NATS. Upstream: `strkey.go` in `nats-io/nkeys`.

mod points;

use std::fmt;

use crc::{CRC_16_XMODEM, Crc};
use data_encoding::BASE32_NOPAD;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::encoding;
use crate::refusal::Refusal;

const CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
const TEXT_LENGTH: usize = 56;

/// The use of a key, which the first letter of its text shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyKind {
    /// `A`: signs users and the responses of a callout.
    Account,
    /// `N`: identifies a server.
    Server,
    /// `O`: signs accounts.
    Operator,
    /// `U`: identifies a user.
    User,
    /// `X`: encrypts, and is called an xkey.
    Curve,
}

impl KeyKind {
    const fn prefix(self) -> u8 {
        let letter = match self {
            Self::Account => b'A',
            Self::Server => b'N',
            Self::Operator => b'O',
            Self::User => b'U',
            Self::Curve => b'X',
        };
        (letter - b'A') << 3
    }
}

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
        if text.len() != TEXT_LENGTH {
            return None;
        }
        let decoded = BASE32_NOPAD.decode(text.as_bytes()).ok()?;
        let key = Self { kind, bytes: decoded.get(1..33)?.try_into().ok()? };
        let is_usable = match kind {
            KeyKind::Curve => points::is_curve_key(key.bytes),
            _ => points::is_signing_key(key.bytes),
        };
        (is_usable && key.to_string() == text).then_some(key)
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
        let mut bytes = [&[self.kind.prefix()], &self.bytes[..]].concat();
        bytes.extend(CHECKSUM.checksum(&bytes).to_le_bytes());
        f.write_str(&BASE32_NOPAD.encode(&bytes))
    }
}

/// A private key that issues tokens.
#[derive(Debug)]
pub struct SigningKey {
    pub(crate) pair: Ed25519KeyPair,
    public: PublicKey,
}

impl SigningKey {
    /// Derives a key from secret random bytes.
    pub fn new(kind: KeyKind, seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed");
        let bytes = pair.public_key().as_ref().try_into().expect("Ed25519 keys have 32 bytes");
        Self { pair, public: PublicKey { kind, bytes } }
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
