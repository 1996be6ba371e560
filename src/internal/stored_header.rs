//! Keeps what a publisher has put into a header from passing for the server's own words.
//!
//! Clients take a status line for the server's answer. Some also take the field `Status` of a message
//! without a payload for one, and the first of two fields where the server has added the second. So the
//! status goes, and such a field gets its name in lower case, which no client reads as the server's.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use bytes::Bytes;

const VERSION: &[u8] = b"NATS/1.0";
const EMPTY: &[u8] = b"NATS/1.0\r\n\r\n";
const STATUS: &[u8] = b"Status";

/// The length of the text between the version and the end of the first line.
fn status_length(header: &[u8]) -> usize {
    let Some(rest) = header.strip_prefix(VERSION) else { return 0 };
    // Go's clients end the line only at a line feed, and skip a carriage return within it.
    let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.strip_suffix(b"\r").unwrap_or(line).len()
}

/// The header as a stream stores it. Upstream: `removeHeaderStatusIfPresent` in `server/client.go`.
#[inline]
pub(crate) fn without_status(header: Bytes) -> Bytes {
    match status_length(&header) {
        0 => header,
        length => cut_status(&header, length).into(),
    }
}

fn cut_status(header: &[u8], length: usize) -> Vec<u8> {
    let rest = [VERSION, header.get(VERSION.len() + length..).unwrap_or_default()].concat();
    if rest.len() <= EMPTY.len() { Vec::new() } else { rest }
}

/// A stored header as a client gets it, before the server adds the fields that are its `own`.
///
/// A message from an import, a backup or an earlier release may still have a status.
pub(crate) fn for_client<'a>(header: &'a [u8], has_payload: bool, own: &[&str]) -> Cow<'a, [u8]> {
    let mut shown = match status_length(header) {
        0 => Cow::Borrowed(header),
        length => Cow::Owned(cut_status(header, length)),
    };
    let mut start = 0;
    // Go's clients also end a line at a bare line feed.
    while let Some(end) = shown[start..].iter().position(|byte| *byte == b'\n') {
        start += end + 1;
        let line = &shown[start..];
        let length = line.iter().position(|byte| matches!(byte, b':' | b'\n')).unwrap_or(0);
        let name = line[..length].trim_ascii();
        if own.iter().any(|own| name == own.as_bytes()) || !has_payload && name == STATUS {
            shown.to_mut()[start..start + length].make_ascii_lowercase();
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_stored_text_passes_for_the_servers() {
        struct Case {
            stored: &'static str,
            has_payload: bool,
            shown: &'static str,
        }
        let case = |stored, has_payload, shown| Case { stored, has_payload, shown };
        for Case { stored, has_payload, shown } in [
            case("", false, ""),
            case("NATS/1.0|A: 1||", false, "NATS/1.0|A: 1||"),
            case("NATS/1.0 404 No Messages|A: 1||", true, "NATS/1.0|A: 1||"),
            case("NATS/1.0 503||", false, ""),
            case("NATS/1.0100", false, ""),
            case("NATS/1.0\r409 Consumer Deleted|A: 1||", false, "NATS/1.0|A: 1||"),
            case("NATS/1.0 404\nA: 1||", false, "NATS/1.0\nA: 1||"),
            case("NATS/1.0|Status: 404||", false, "NATS/1.0|status: 404||"),
            case("NATS/1.0|Status: 404||", true, "NATS/1.0|Status: 404||"),
            case("NATS/1.0|A: 1\n Own : X|Own: Y||", true, "NATS/1.0|A: 1\n own : X|own: Y||"),
            case("NATS/1.0|Owner: Own|A: Own: 1||", true, "NATS/1.0|Owner: Own|A: Own: 1||"),
        ] {
            let [stored, shown] = [stored, shown].map(|text| text.replace('|', "\r\n"));
            let found = for_client(stored.as_bytes(), has_payload, &["Own"]);
            assert_eq!(core::str::from_utf8(&found), Ok(&*shown), "{stored:?}");
        }
    }
}
