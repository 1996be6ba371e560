//! Text that crosses the program's boundary: files that people save, and strings from the network.

mod transcoder;

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub use self::transcoder::Transcoder;

/// Maximum size of a settings, certificate or credentials file, in bytes.
const MAX_FILE_BYTES: u64 = 4 * 1024 * 1024;

/// Reads a text file as an editor may have saved it. A byte order mark is removed and selects
/// UTF-8 or UTF-16, and CRLF becomes LF.
///
/// # Errors
/// The file is unreadable, larger than 4 MiB, or not text. The caller adds the path.
pub fn read_file(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(read_bytes(path, MAX_FILE_BYTES)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = memchr::memchr_iter(b'\n', valid).count() + 1;
        io::Error::new(ErrorKind::InvalidData, format!("line {line} is not valid UTF-8"))
    })?;
    Ok(normalize(&text))
}

/// Like [`read_file`], for a format whose comments may have any bytes. Invalid ones become U+FFFD.
///
/// # Errors
/// The file is unreadable, or larger than `max_bytes`, which is a whole number of MiB.
pub fn read_file_lossy(path: &Path, max_bytes: u64) -> io::Result<String> {
    Ok(normalize(&String::from_utf8_lossy(&read_bytes(path, max_bytes)?)))
}

fn read_bytes(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max_bytes {
        let why = format!("the file is larger than {} MiB", max_bytes >> 20);
        return Err(io::Error::new(ErrorKind::InvalidData, why));
    }
    let mut converted = Vec::new();
    Transcoder::new(&bytes[..]).read_to_end(&mut converted)?;
    Ok(converted)
}

fn normalize(text: &str) -> String {
    // Concatenated files, such as a certificate chain, can have a mark at the start of each part.
    text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n").replace("\r\n", "\n")
}

/// Parses a whole number with a unit, by the convention of nats-server's configuration files: `1K` is
/// 1,000. A size also takes `B`, and `1KB`, `1Ki` or `1KiB` for 1,024.
pub fn number(text: &str, is_size: bool) -> Option<i128> {
    let text = text.trim().to_lowercase();
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let prefix = "kmgtpe".chars().zip(1..).find_map(|(it, n)| Some((unit.strip_prefix(it)?, n)));
    let factor = match prefix.unwrap_or((unit, 0)) {
        ("", power) => 1000_i128.pow(power),
        ("b", power) | ("i" | "ib", power @ 1..) if is_size => 1024_i128.pow(power),
        _ => return None,
    };
    Some(i128::from(digits.trim().parse::<i64>().ok()?) * factor)
}

/// Escapes control characters, so that untrusted text cannot move a terminal's cursor or start a
/// new line: ESC becomes `\x1b`.
pub fn printable(text: &str) -> Cow<'_, str> {
    // These reverse the direction in which a terminal or a page shows the text after them.
    let reorders =
        |character| matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let is_control = |character: char| character.is_control() || reorders(character);
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        match character {
            '\0'..='\x1f' | '\x7f' => {
                escaped.extend((character as u8).escape_ascii().map(char::from));
            }
            _ if is_control(character) => escaped.extend(character.escape_unicode()),
            _ => escaped.push(character),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_read_the_same_however_they_were_saved() {
        let read = |bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            read_file(file.path()).unwrap_or_else(|error| error.to_string())
        };
        let cases: [(&[u8], &str); 6] = [
            (b"\xef\xbb\xbfa\r\n\xef\xbb\xbfb\r\n", "a\nb\n"),
            (b"\xff\xfea\0\r\0\n\0", "a\n"),
            (b"\xfe\xff\0a", "a"),
            (b"\xff\xfea", "invalid UTF-16: odd number of bytes"),
            (b"a\n\xe4", "line 2 is not valid UTF-8"),
            (&vec![b'a'; 5 << 20], "the file is larger than 4 MiB"),
        ];
        for (bytes, expected) in cases {
            assert_eq!(read(bytes), expected);
        }
    }

    #[test]
    fn only_sizes_have_binary_units() {
        for (text, size) in [("7B", 7), (" 2 KiB ", 2048), ("1pi", 1 << 50), ("-16EB", -1 << 64)] {
            assert_eq!((number(text, true), number(text, false)), (Some(size), None), "{text}");
        }
        assert_eq!(number("3M", false), Some(3_000_000));
        assert_eq!(["", "K", "1i", "1.5G", "1ä", "1kk"].map(|text| number(text, true)), [None; 6]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("ä\x1b[31m\n\u{9b}"), "ä\\x1b[31m\\n\\u{9b}");
    }
}
