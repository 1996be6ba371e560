//! A key as text: a prefix, 32 bytes and a checksum, in base32.

use crc::{CRC_16_XMODEM, Crc};
use data_encoding::BASE32_NOPAD;

const CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
/// The longest text, which is that of a seed.
const MAX_LENGTH: usize = 58;

/// The use of a key, which the first letter of its text shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The five bits of its letter.
    const fn digit(self) -> u8 {
        let letter = match self {
            Self::Account => b'A',
            Self::Server => b'N',
            Self::Operator => b'O',
            Self::User => b'U',
            Self::Curve => b'X',
        };
        letter - b'A'
    }

    const fn public_prefix(self) -> [u8; 1] {
        [self.digit() << 3]
    }

    /// The letter `S`, and then that of the kind.
    const fn seed_prefix(self) -> [u8; 2] {
        [((b'S' - b'A') << 3) | (self.digit() >> 2), self.digit() << 6]
    }

    /// The text of a public key of this kind.
    pub fn encode_public(self, key: &[u8; 32]) -> String {
        let mut bytes = [&self.public_prefix()[..], key].concat();
        bytes.extend(CHECKSUM.checksum(&bytes).to_le_bytes());
        BASE32_NOPAD.encode(&bytes)
    }

    /// Returns `None` unless the text is a public key of this kind, with a correct checksum. It does
    /// not check the key's point.
    pub fn decode_public(self, text: &str) -> Option<[u8; 32]> {
        decode(&self.public_prefix(), text)
    }

    /// Like [`decode_public`](Self::decode_public), for a seed.
    pub(crate) fn decode_seed(self, text: &str) -> Option<[u8; 32]> {
        decode(&self.seed_prefix(), text)
    }
}

/// Each key has only one text, because the decoder refuses lower case, padding and unused bits.
fn decode(prefix: &[u8], text: &str) -> Option<[u8; 32]> {
    if text.len() > MAX_LENGTH {
        return None;
    }
    let bytes = BASE32_NOPAD.decode(text.as_bytes()).ok()?;
    let (body, checksum) = bytes.split_last_chunk()?;
    let key = body.strip_prefix(prefix)?.try_into().ok()?;
    (CHECKSUM.checksum(body).to_le_bytes() == *checksum).then_some(key)
}
