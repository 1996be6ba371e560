//! Finds the field of a JSON document at which a parser failed.
//!
//! Tracking the path inside serde would compile every wire type's parser a second time.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

/// The position inside one object or array.
enum Level<'a> {
    /// An object, with the key of the value being read, if any.
    Object(Option<&'a [u8]>),
    /// An array, with the index of the element being read.
    Array(usize),
}

/// Returns the path, such as `sources[1].name`, of the value at which a parser is once it has
/// consumed so many bytes.
pub(super) fn path_at(document: &[u8], consumed: usize) -> String {
    let mut levels = Vec::new();
    let (mut string_start, mut escaped, mut last_string) = (None, false, &document[..0]);
    for (at, byte) in document.iter().enumerate().take(consumed) {
        match (string_start, byte, levels.last_mut()) {
            (Some(_), _, _) if escaped => escaped = false,
            (Some(_), b'\\', _) => escaped = true,
            (Some(start), b'"', _) => (string_start, last_string) = (None, &document[start..at]),
            (Some(_), _, _) => {}
            (None, b'"', _) => string_start = Some(at + 1),
            (None, b':', Some(Level::Object(key))) => *key = Some(last_string),
            (None, b'}' | b']', _) => drop(levels.pop()),
            (None, b'{', _) => levels.push(Level::Object(None)),
            (None, b'[', _) => levels.push(Level::Array(0)),
            (None, b',', Some(Level::Object(key))) => *key = None,
            (None, b',', Some(Level::Array(index))) => *index += 1,
            _ => {}
        }
    }
    let mut path = String::new();
    for level in levels {
        let dot = if path.is_empty() { "" } else { "." };
        // Writing to a string cannot fail.
        let _ = match level {
            Level::Object(Some(key)) => write!(path, "{dot}{}", String::from_utf8_lossy(key)),
            Level::Object(None) => Ok(()),
            Level::Array(index) => write!(path, "[{index}]"),
        };
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_names_the_value_at_the_offset() {
        let document = r#"{"a":"x\",:{","b":[1,{"c":7}],"d":{"e":2},"f":[3]}"#;
        let rows = [("x", "a"), ("1", "b[0]"), ("7", "b[1].c"), ("]", "b[1]"), ("{\"e", "d")];
        for (next, path) in rows.into_iter().chain([("2", "d.e"), ("3", "f[0]"), ("{\"a", "")]) {
            assert_eq!(path_at(document.as_bytes(), document.find(next).unwrap()), path, "{next}");
        }
    }
}
