//! The keys that no private key belongs to, and the second encodings of keys.

use crc::{CRC_16_XMODEM, Crc};
use data_encoding::{BASE32_NOPAD, HEXLOWER};
use jetwake_auth::internals::{KeyKind, PublicKey};

const ZERO: &str = "0000000000000000000000000000000000000000000000000000000000000000";
const ONE: &str = "0100000000000000000000000000000000000000000000000000000000000000";
const MINUS_ONE: &str = "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f";
const MINUS_TWO: &str = "ebffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f";
/// The prime of the field, and two greater numbers.
const UNREDUCED: [&str; 3] = [
    "edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "f0ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
];
const TOP_BIT: u8 = 0x80;

fn is_accepted(kind: KeyKind, hex: &str, top_bit: u8) -> bool {
    let letter = if kind == KeyKind::Curve { b'X' } else { b'U' };
    let mut bytes = vec![(letter - b'A') << 3];
    bytes.extend(HEXLOWER.decode(hex.as_bytes()).unwrap());
    bytes[32] |= top_bit;
    bytes.extend(Crc::<u16>::new(&CRC_16_XMODEM).checksum(&bytes).to_le_bytes());
    PublicKey::parse(kind, &BASE32_NOPAD.encode(&bytes)).is_some()
}

#[test]
fn a_signing_key_of_small_order_or_with_an_unreduced_number_is_refused() {
    let of_order_eight = [
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    ];
    for sign in [0, TOP_BIT] {
        for hex in [ZERO, ONE, MINUS_ONE].iter().chain(&of_order_eight).chain(&UNREDUCED) {
            assert!(!is_accepted(KeyKind::User, hex, sign), "{hex} {sign}");
        }
        assert!(is_accepted(KeyKind::User, MINUS_TWO, sign));
    }
}

#[test]
fn a_curve_key_of_small_order_or_with_an_unreduced_number_is_refused() {
    let of_order_eight = [
        "e0eb7a7c3b41b8ae1656e3faf19fc46ada098deb9c32b1fd866205165f49b800",
        "5f9c95bca3508c24b1d0b1559c83ef5b04445cc4581c8e86d8224eddd09f1157",
    ];
    for hex in [ZERO, ONE, MINUS_ONE].iter().chain(&of_order_eight).chain(&UNREDUCED) {
        assert!(!is_accepted(KeyKind::Curve, hex, 0), "{hex}");
    }
    assert!(is_accepted(KeyKind::Curve, MINUS_TWO, 0));
    assert!(!is_accepted(KeyKind::Curve, MINUS_TWO, TOP_BIT));
}
