//! Base64 as Go reads it.

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::{NO_PAD, PAD};

/// Go ignores the unused bits of the last digit.
const FOR_URLS: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));
const PADDED: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Writes the alphabet of URLs, without padding.
pub(crate) fn encode(bytes: impl AsRef<[u8]>) -> String {
    FOR_URLS.encode(bytes)
}

/// Reads the alphabet of URLs, without padding.
pub(crate) fn decode(text: &[u8]) -> Option<Vec<u8>> {
    FOR_URLS.decode(digits(text)).ok()
}

/// Reads the standard alphabet, with padding.
pub(crate) fn decode_padded(text: &[u8]) -> Option<Vec<u8>> {
    PADDED.decode(digits(text)).ok()
}

/// Go skips line ends, such as the one that a script prints after a token.
fn digits(text: &[u8]) -> Vec<u8> {
    text.iter().copied().filter(|byte| !b"\r\n".contains(byte)).collect()
}
