//! Private keys, and the files that hold them.

use ring::signature::{Ed25519KeyPair, KeyPair as _};

use crate::text::KeyKind;

/// A private key that signs, with its public key.
#[derive(Debug)]
pub struct KeyPair {
    kind: KeyKind,
    pair: Ed25519KeyPair,
}

impl KeyPair {
    /// Derives a key from secret random bytes.
    pub fn new(kind: KeyKind, seed: &[u8; 32]) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed");
        Self { kind, pair }
    }

    /// Returns `None` unless the text is the seed of a key that signs. White space may surround it.
    pub fn from_seed(text: &str) -> Option<Self> {
        let kinds = [KeyKind::User, KeyKind::Account, KeyKind::Server, KeyKind::Operator];
        kinds.into_iter().find_map(|kind| Some(Self::new(kind, &kind.decode_seed(text.trim())?)))
    }

    /// The use of the key.
    pub const fn kind(&self) -> KeyKind {
        self.kind
    }

    /// The bytes of the public key.
    pub fn public(&self) -> [u8; 32] {
        self.pair.public_key().as_ref().try_into().expect("Ed25519 keys have 32 bytes")
    }

    /// The text of the public key.
    pub fn public_text(&self) -> String {
        self.kind.encode_public(&self.public())
    }

    /// Returns the Ed25519 signature of a message.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        self.pair.sign(message).as_ref().to_vec()
    }
}

/// The user's JWT and its seed in the text of a credentials file.
pub fn split_credentials(text: &str) -> Option<(&str, &str)> {
    let lines: Vec<_> = text.lines().map(str::trim).collect();
    let is_rule = |line: &str| line.starts_with("---");
    let sections = lines.windows(3).filter(|three| is_rule(three[0]) && is_rule(three[2]));
    let mut values = sections
        .map(|three| three[1])
        .filter(|value| !value.is_empty() && !value.contains([' ', '*']));
    values.next().zip(values.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nkeys_agree_with_the_nats_library() {
        for (kind, theirs) in [
            (KeyKind::User, nkeys::KeyPair::new_user()),
            (KeyKind::Account, nkeys::KeyPair::new_account()),
            (KeyKind::Server, nkeys::KeyPair::new_server()),
            (KeyKind::Operator, nkeys::KeyPair::new_operator()),
        ] {
            let (seed, key) = (theirs.seed().unwrap(), theirs.public_key());
            let ours = KeyPair::from_seed(&seed).unwrap();
            assert_eq!(ours.public_text(), key);
            assert_eq!(kind.decode_public(&key), Some(ours.public()));
            assert_eq!(ours.sign(b"nonce"), theirs.sign(b"nonce").unwrap());
            let other = if &seed[9..10] == "A" { "B" } else { "A" };
            let mistyped = [&seed[..9], other, &seed[10..]].concat();
            for invalid in [&mistyped, &seed[..56], &key, "", "SU!"] {
                assert!(KeyPair::from_seed(invalid).is_none(), "{invalid}");
            }
        }
    }
}
