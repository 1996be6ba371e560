//! The seeds with which this process logs in to a NATS server. Upstream: `strkey.go` in `nats-io/nkeys`.

use crc::{CRC_16_XMODEM, Crc};
use data_encoding::BASE32_NOPAD;
use ring::signature::{Ed25519KeyPair, KeyPair};

/// The checksum at the end of an nkey, in little-endian order.
const NKEY_CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
/// The first five bits of a seed: `S` in base32. The next five are the key's role.
const SEED_PREFIX: u8 = 18;
/// The bits of the second byte after the role, which are zero for Ed25519.
const ALGORITHM_BITS: u8 = 0x3f;

fn decode(text: &str) -> Option<Vec<u8>> {
    let bytes = BASE32_NOPAD.decode(text.as_bytes()).ok()?;
    let (body, checksum) = bytes.split_last_chunk()?;
    (NKEY_CHECKSUM.checksum(body).to_le_bytes() == *checksum).then(|| body.into())
}

/// Signs a nonce. Returns the public key and the signature, if the seed is valid.
pub fn sign(seed: &str, nonce: &[u8]) -> Option<(String, Vec<u8>)> {
    let seed = decode(seed.trim())?;
    let ([first, second], secret) = seed.split_first_chunk()?;
    (first >> 3 == SEED_PREFIX && second & ALGORITHM_BITS == 0).then_some(())?;
    let pair = Ed25519KeyPair::from_seed_unchecked(secret).ok()?;
    let mut public = [&[(first << 5) | (second >> 3)], pair.public_key().as_ref()].concat();
    public.extend(NKEY_CHECKSUM.checksum(&public).to_le_bytes());
    Some((BASE32_NOPAD.encode(&public), pair.sign(nonce).as_ref().to_vec()))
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
        for pair in [nkeys::KeyPair::new_user(), nkeys::KeyPair::new_account()] {
            let (seed, key) = (pair.seed().unwrap(), pair.public_key());
            assert_eq!(sign(&seed, b"nonce"), Some((key.clone(), pair.sign(b"nonce").unwrap())));
            let other = if &seed[9..10] == "A" { "B" } else { "A" };
            let mistyped = [&seed[..9], other, &seed[10..]].concat();
            for invalid in [&mistyped, &seed[..56], &key, "", "SU!"] {
                assert_eq!(sign(invalid, b"nonce"), None, "{invalid}");
            }
        }
    }
}
