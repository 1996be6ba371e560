//! The encodings of points that may be public keys. Upstream: `isSmallOrderEd25519Key` in `nats-io/nkeys`.
//!
//! A point of small order has no private key. Anyone can sign for it, or read what is encrypted for it.
//! Each accepted point has only one encoding, so that no second one avoids this check.

use std::sync::LazyLock;

use curve25519_dalek::constants::EIGHT_TORSION;

/// A coordinate, with its lowest byte first.
type Coordinate = [u8; 32];

/// The prime of the field, 2²⁵⁵ − 19.
const PRIME: Coordinate = with_lowest_byte(0xed);
/// This coordinate has the order 4 on the curve's twist, on which X25519 also computes.
const MINUS_ONE: Coordinate = with_lowest_byte(0xec);

static SMALL_EDWARDS: LazyLock<[Coordinate; 8]> =
    LazyLock::new(|| EIGHT_TORSION.map(|point| without_sign(point.compress().to_bytes())));
static SMALL_MONTGOMERY: LazyLock<[Coordinate; 8]> =
    LazyLock::new(|| EIGHT_TORSION.map(|point| point.to_montgomery().to_bytes()));

/// 2²⁵⁵ − 256, plus a byte.
const fn with_lowest_byte(byte: u8) -> Coordinate {
    let mut coordinate = without_sign([0xff; 32]);
    coordinate[0] = byte;
    coordinate
}

const fn without_sign(mut bytes: [u8; 32]) -> Coordinate {
    bytes[31] &= 0x7f;
    bytes
}

fn is_reduced(coordinate: Coordinate) -> bool {
    coordinate.iter().rev().lt(PRIME.iter().rev())
}

/// Whether these bytes may be an Ed25519 key. They need not be on the curve, because they then verify nothing.
pub(super) fn is_signing_key(bytes: [u8; 32]) -> bool {
    let coordinate = without_sign(bytes);
    is_reduced(coordinate) && !SMALL_EDWARDS.contains(&coordinate)
}

/// Whether these bytes may be an X25519 key.
pub(super) fn is_curve_key(coordinate: Coordinate) -> bool {
    is_reduced(coordinate) && coordinate != MINUS_ONE && !SMALL_MONTGOMERY.contains(&coordinate)
}
