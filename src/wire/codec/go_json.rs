//! Writes JSON exactly as Go's `encoding/json` does, and reads untrusted JSON from peers.
//!
//! Length and nesting depth are checked before parsing, in one pass that does not allocate. Parsing
//! then allocates at most a small multiple of the document's length (see [`Limits::json`]).

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;

use super::buffer::{Buffer, encoded};
use serde::de::{Deserialize, DeserializeOwned, Deserializer};
use serde::ser::{Serialize, Serializer};
use serde_ignored::Path;
use serde_json::value::RawValue;

use super::go_shapes::GoShapes;
use super::json_path::path_at;
use super::reader::Reader;
use crate::limits::Limits;
use crate::wire::error::{Fault, WireError};

/// The bytes that surround a format's JSON document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// The document alone.
    Bare,
    /// An op byte before the document and a newline after it, as in a log entry.
    Operation(u8),
}

impl Framing {
    /// The op byte, if there is one.
    const fn operation(self) -> Option<u8> {
        match self {
            Self::Bare => None,
            Self::Operation(byte) => Some(byte),
        }
    }
}

/// Checks the op byte and `limits`, and returns the JSON document after the op byte.
///
/// Makes one pass over the bytes and does not allocate.
pub(crate) fn open<'a>(
    format: &'static str,
    framing: Framing,
    bytes: &'a Bytes,
    limits: &Limits,
) -> Result<&'a [u8], WireError> {
    let mut reader = Reader::new(format, bytes);
    if let Some(operation) = framing.operation() {
        reader.constant("operation", operation, "the op byte of this format")?;
    }
    let error = |fault| WireError { format, field: "document", offset: 0, fault };
    check(reader.as_slice(), limits).map_err(error)?;
    Ok(reader.as_slice())
}

/// Decodes a framed document, ignoring unknown fields.
pub(crate) fn decode<T: DeserializeOwned>(
    format: &'static str,
    framing: Framing,
    bytes: &Bytes,
    limits: &Limits,
) -> Result<T, WireError> {
    parse(format, framing, open(format, framing, bytes, limits)?)
}

/// Decodes an unframed document.
pub(crate) fn read_json<T: DeserializeOwned>(
    format: &'static str,
    bytes: &Bytes,
    limits: &Limits,
) -> Result<T, WireError> {
    decode(format, Framing::Bare, bytes, limits)
}

/// Parses a document returned by [`open`].
pub(crate) fn parse<'a, T: Deserialize<'a>>(
    format: &'static str,
    framing: Framing,
    document: &'a [u8],
) -> Result<T, WireError> {
    from_slice(document).map_err(|error| field_error(format, framing, document, &error))
}

/// Like [`parse`], but returns serde's error unchanged.
pub(crate) fn from_slice<'a, T: Deserialize<'a>>(
    document: &'a [u8],
) -> Result<T, serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let value = T::deserialize(GoShapes(&mut deserializer))?;
    deserializer.end()?;
    Ok(value)
}

/// Like [`parse`] for an unframed document. Also returns the first unknown field that is not listed
/// in `allowed`.
pub(crate) fn parse_all<'a, T: Deserialize<'a>>(
    format: &'static str,
    document: &'a [u8],
    allowed: &[&str],
) -> Result<(T, Option<String>), WireError> {
    parse_strictly(document, allowed)
        .map_err(|error| field_error(format, Framing::Bare, document, &error))
}

/// Like [`parse_all`], but returns serde's error unchanged.
pub(crate) fn parse_strictly<'a, T: Deserialize<'a>>(
    document: &'a [u8],
    allowed: &[&str],
) -> Result<(T, Option<String>), serde_json::Error> {
    let mut unknown = None;
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    // With a closure's type, each nested type would be compiled once for every `T` that holds it.
    let ignored: &mut dyn FnMut(Path<'_>) = &mut |path| {
        if unknown.is_none() && !allowed.contains(&path.to_string().as_str()) {
            unknown = Some(match path {
                Path::Map { key, .. } => key,
                other => other.to_string(),
            });
        }
    };
    let value = serde_ignored::deserialize(GoShapes(&mut deserializer), ignored)?;
    deserializer.end()?;
    Ok((value, unknown))
}

/// Like [`read_json`], but also returns the first unknown field other than `allowed`.
pub(crate) fn read_json_allowing<T: DeserializeOwned>(
    format: &'static str,
    bytes: &Bytes,
    allowed: &str,
    limits: &Limits,
) -> Result<(T, Option<String>), WireError> {
    parse_all(format, open(format, Framing::Bare, bytes, limits)?, &[allowed])
}

/// Like [`error_of`], with the path of the failing field before the text.
fn field_error(
    format: &'static str,
    framing: Framing,
    document: &[u8],
    error: &serde_json::Error,
) -> WireError {
    let plain = error_of(format, framing, document, error);
    let consumed = offset_of(error, document) + error.column().min(1);
    match abbreviate(&path_at(document, consumed)) {
        path if path.is_empty() => plain,
        path => {
            WireError { fault: Fault::Json(alloc::format!("{path}: {}", describe(error))), ..plain }
        }
    }
}

/// Converts a serde error to a [`WireError`] with a byte offset.
pub(in crate::wire) fn error_of(
    format: &'static str,
    framing: Framing,
    document: &[u8],
    error: &serde_json::Error,
) -> WireError {
    let before = framing.operation().map_or(0, |_| 1);
    WireError {
        format,
        field: "document",
        offset: before + offset_of(error, document),
        fault: Fault::Json(describe(error)),
    }
}

/// The error for a response that has neither a result nor an error.
pub(crate) fn no_result_or_error(format: &'static str) -> WireError {
    let fault = Fault::Text("a result or an error");
    WireError { format, field: "document", offset: 0, fault }
}

/// Rejects a document that is too long or too deeply nested, before it is parsed.
pub(crate) fn check(document: &[u8], limits: &Limits) -> Result<(), Fault> {
    let (limit, found) = (limits.json.get(), document.len() as u64);
    if found > limit {
        return Err(Fault::TooLarge { limit, found });
    }
    let (limit, found) = (limits.json_depth, depth(document));
    if found > limit {
        return Err(Fault::TooLarge { limit: limit as u64, found: found as u64 });
    }
    Ok(())
}

/// The maximum nesting depth of objects and arrays. Makes one pass.
fn depth(document: &[u8]) -> usize {
    let (mut open, mut deepest) = (0_usize, 0);
    for byte in structure(document) {
        match byte {
            b'{' | b'[' => {
                open += 1;
                deepest = deepest.max(open);
            }
            b'}' | b']' => open = open.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// Iterates over the bytes of a document that are outside strings.
pub(crate) fn structure(document: &[u8]) -> impl Iterator<Item = u8> {
    let (mut in_string, mut escaped) = (false, false);
    document.iter().copied().filter(move |byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            _ => return !in_string,
        }
        false
    })
}

/// The error's text without its line and column, which the offset replaces.
pub(crate) fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    abbreviate(text.rsplit_once(" at line ").map_or(&text, |(message, _position)| message))
}

/// Cuts the middle out of a long text that quotes the input, because the text ends up in logs and
/// client responses.
fn abbreviate(text: &str) -> String {
    /// Bytes kept at each end.
    const KEPT: usize = 160;
    if text.len() <= 2 * KEPT {
        return text.into();
    }
    let beginning = &text[..text.floor_char_boundary(KEPT)];
    let end = &text[text.ceil_char_boundary(text.len() - KEPT)..];
    alloc::format!("{beginning} ... {end}")
}

/// The offset in the framed message of `part`, which must be borrowed from `document`.
pub(in crate::wire) fn offset_within(framing: Framing, document: &[u8], part: &RawValue) -> usize {
    let before = framing.operation().map_or(0, |_| 1);
    before + (part.get().as_ptr().addr() - document.as_ptr().addr())
}

/// The byte offset of an error in the document.
fn offset_of(error: &serde_json::Error, document: &[u8]) -> usize {
    let earlier = error.line().saturating_sub(1);
    let lines = document.split_inclusive(|byte| *byte == b'\n').take(earlier);
    let start: usize = lines.map(<[u8]>::len).sum();
    start + error.column().saturating_sub(1)
}

/// Appends a framed value as Go's `json.Marshal` writes it. Grows `out` at most once.
///
/// Temporarily allocates a copy of the document.
pub(crate) fn encode<T: Serialize>(framing: Framing, value: &T, out: &mut impl Buffer) {
    put(framing, &to_vec(value), out);
}

/// The number of bytes that [`encode`] appends. Serializes the document to measure it.
pub(crate) fn encoded_len<T: Serialize>(framing: Framing, value: &T) -> usize {
    len(framing, &to_vec(value))
}

/// Like [`encode`], but into a new buffer of the exact size.
pub(crate) fn to_bytes<T: Serialize>(framing: Framing, value: &T) -> Bytes {
    encoded(0, |out| encode(framing, value, out))
}

/// Serializes a value to a JSON string, as Go writes it.
pub(crate) fn to_string<T: Serialize>(value: &T) -> String {
    let bytes = to_bytes(Framing::Bare, value);
    // serde_json writes UTF-8 only, and escaping replaces whole characters with ASCII.
    String::from_utf8(bytes.into()).expect("JSON is UTF-8")
}

/// Serializes a value for embedding in another document.
pub(in crate::wire) fn to_raw<T: Serialize>(value: &T) -> Box<RawValue> {
    // serde_json has just produced this text.
    RawValue::from_string(to_string(value)).expect("an encoded document is JSON")
}

/// Escapes the characters that Go escapes. Allocates only if there may be any.
pub(in crate::wire) fn escape_like_go(value: Box<RawValue>) -> Box<RawValue> {
    if next_special(value.get().as_bytes()).is_none() {
        return value;
    }
    // Escaped JSON is still valid JSON.
    RawValue::from_string(to_string(&value)).unwrap_or(value)
}

/// Serializes a value without Go's additional escapes.
fn to_vec<T: Serialize>(value: &T) -> Vec<u8> {
    // The wire types have only string keys and infallible `Serialize` impls, so only allocation can
    // fail.
    serde_json::to_vec(value).expect("wire types always serialize")
}

/// If `document` starts with a character that Go escapes beyond what JSON requires, returns the
/// escape and the number of bytes it replaces. These are `<`, `>`, `&` and the separators U+2028
/// and U+2029.
///
/// They occur only inside strings, so one pass over the serialized document finds them.
#[inline]
const fn escape(document: &[u8]) -> Option<(&'static [u8; 6], usize)> {
    match document {
        [b'<', ..] => Some((b"\\u003c", 1)),
        [b'>', ..] => Some((b"\\u003e", 1)),
        [b'&', ..] => Some((b"\\u0026", 1)),
        [0xe2, 0x80, 0xa8, ..] => Some((b"\\u2028", 3)),
        [0xe2, 0x80, 0xa9, ..] => Some((b"\\u2029", 3)),
        _ => None,
    }
}

/// The position of the next byte that may need escaping.
fn next_special(document: &[u8]) -> Option<usize> {
    document.iter().position(|byte| matches!(byte, b'<' | b'>' | b'&' | 0xe2))
}

/// The length of a document after escaping and framing.
fn len(framing: Framing, document: &[u8]) -> usize {
    let mut length = document.len() + framing.operation().map_or(0, |_| 2);
    let mut rest = document;
    while let Some(position) = next_special(rest) {
        let found = &rest[position..];
        let (escape, escaped) = escape(found).map_or((1, 1), |(to, from)| (to.len(), from));
        length += escape - escaped;
        rest = found.get(escaped..).unwrap_or_default();
    }
    length
}

/// Appends a document, escaped and framed.
fn put(framing: Framing, document: &[u8], out: &mut impl Buffer) {
    out.reserve(len(framing, document));
    if let Some(operation) = framing.operation() {
        out.put_u8(operation);
    }
    let mut rest = document;
    while let Some(position) = next_special(rest) {
        let (before, found) = rest.split_at(position);
        out.put_slice(before);
        let (text, length) = escape(found).map_or((&found[..1], 1), |(to, from)| (to, from));
        out.put_slice(text);
        rest = found.get(length..).unwrap_or_default();
    }
    out.put_slice(rest);
    if framing.operation().is_some() {
        out.put_u8(b'\n');
    }
}

/// Implements `encoded_len`, `encode` and `to_bytes` for a JSON format with the given framing.
macro_rules! json_encoders {
    (impl<$part:ident: $bound:path> $type:ty, $framing:expr) => {
        $crate::wire::codec::go_json::json_encoders!(@ [<$part: $bound>] $type, $framing);
    };
    ($type:ty, $framing:expr) => {
        $crate::wire::codec::go_json::json_encoders!(@ [] $type, $framing);
    };
    (@ [$($generics:tt)*] $type:ty, $framing:expr) => {
        impl $($generics)* $type {
            /// The number of bytes that [`encode`](Self::encode) appends. Serializes the document
            /// to measure it.
            pub fn encoded_len(&self) -> usize {
                $crate::wire::codec::go_json::encoded_len($framing, self)
            }

            /// Appends the value as nats-server encodes it, including the op byte and newline if
            /// the format has them. Grows `buffer` at most once, and temporarily allocates a copy
            /// of the document.
            pub fn encode(&self, buffer: &mut impl $crate::wire::Buffer) {
                $crate::wire::codec::go_json::encode($framing, self, buffer);
            }

            /// Like [`encode`](Self::encode), but into a new buffer.
            pub fn to_bytes(&self) -> bytes::Bytes {
                $crate::wire::codec::go_json::to_bytes($framing, self)
            }
        }
    };
}
pub(crate) use json_encoders;

/// Like `json_encoders`, for a response that may have unknown fields or different formatting. In
/// that case its field `raw` holds the original bytes, which the encoders write unchanged.
macro_rules! response_encoders {
    ($type:ty, $framing:expr) => {
        impl $type {
            /// The number of bytes that [`encode`](Self::encode) appends. Costs as much as
            /// encoding.
            pub fn encoded_len(&self) -> usize {
                match &self.raw {
                    Some(whole) => whole.len(),
                    None => $crate::wire::codec::go_json::encoded_len($framing, self),
                }
            }

            /// Appends the original bytes if they were kept, or else the response as `json.Marshal`
            /// writes it. Grows `buffer` at most once, and temporarily allocates a copy of the
            /// document.
            pub fn encode(&self, buffer: &mut impl $crate::wire::Buffer) {
                match &self.raw {
                    Some(whole) => buffer.extend_from_slice(whole),
                    None => $crate::wire::codec::go_json::encode($framing, self, buffer),
                }
            }

            /// Like [`encode`](Self::encode), but into a new buffer. Original bytes are shared, not
            /// copied.
            pub fn to_bytes(&self) -> bytes::Bytes {
                let whole = self.raw.clone();
                whole.unwrap_or_else(|| $crate::wire::codec::go_json::to_bytes($framing, self))
            }
        }
    };
}
pub(crate) use response_encoders;

/// Whether Go would omit the field because it has its type's zero value.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads `null`, which Go writes for a nil slice, map or pointer, as the default.
pub(crate) fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Writes an empty list as `null`, like a nil slice in Go.
pub(crate) fn empty_as_null<T: Serialize, S: Serializer>(
    list: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if list.is_empty() { serializer.serialize_none() } else { list.serialize(serializer) }
}

/// Lets binary serde formats carry a JSON wire type. They carry it as a JSON string, because a
/// format without field names cannot handle omitted fields.
///
/// The type must have the methods `to_json` and `from_json`.
macro_rules! json_within_binary {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return self.to_json(serializer);
                }
                serializer.serialize_str(&$crate::wire::codec::go_json::to_string(self))
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    return Self::from_json(deserializer);
                }
                let text = alloc::string::String::deserialize(deserializer)?;
                $crate::wire::codec::go_json::from_slice(text.as_bytes())
                    .map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(crate) use json_within_binary;

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec;

    use super::*;
    use crate::ids::ByteCount;

    #[test]
    fn strings_are_escaped_as_go_escapes_them() {
        let text = "<a>&\u{2028}\u{2029}\u{20ac}\u{e2}\"\\\n\r\t\u{8}\u{c}\u{1}\u{7f}\u{1f600}";
        let expected = concat!(
            r#""\u003ca\u003e\u0026\u2028\u2029"#,
            "\u{20ac}\u{e2}",
            r#"\"\\\n\r\t\b\f\u0001"#,
            "\u{7f}\u{1f600}\""
        );
        assert_eq!(to_string(&text), expected);
        assert_eq!(serde_json::from_str::<String>(expected).expect("JSON"), text);
    }

    #[test]
    fn sizes_are_told_beforehand_and_what_is_there_stays() {
        let texts = ["", "<>&", "\u{2028}a\u{2029}", "\u{20ac}\u{2027}\u{202a}", "\u{1f600}<"];
        for (text, framing) in texts
            .iter()
            .flat_map(|text| [Framing::Bare, Framing::Operation(5)].map(|framing| (text, framing)))
        {
            let mut out = bytes::BytesMut::from(&b"before"[..]);
            encode(framing, text, &mut out);
            assert_eq!(out.split_to(6), b"before"[..]);
            assert_eq!(out.len(), encoded_len(framing, text), "{text:?}");
            assert_eq!(out, to_bytes(framing, text));
        }
    }

    #[test]
    fn depth_counts_what_is_open_and_not_what_is_quoted() {
        for (document, expected) in [
            (r#""#, 0),
            (r#"1"#, 0),
            (r#"{}"#, 1),
            (r#"[{},[[]],{}]"#, 3),
            (r#"{"[[[\"[[[":"{{\\"}"#, 1),
            (r#"]]]][["#, 2),
        ] {
            assert_eq!(depth(document.as_bytes()), expected, "{document}");
        }
    }

    #[test]
    fn bounds_are_checked_before_anything_is_parsed() {
        let limits = Limits { json: ByteCount::new(10), json_depth: 2, ..Limits::default() };
        assert_eq!(check(b"[[1]]", &limits), Ok(()));
        assert_eq!(check(b"[[[1]]]", &limits), Err(Fault::TooLarge { limit: 2, found: 3 }));
        assert_eq!(check(b"[1,2,3,4,5]", &limits), Err(Fault::TooLarge { limit: 10, found: 11 }));
    }

    #[test]
    fn a_million_brackets_are_an_error() {
        for bracket in ["[", "{\"a\":"] {
            let document = Bytes::from(bracket.repeat(1_000_000));
            let limits = Limits { json_depth: usize::MAX, ..Limits::default() };
            let unbounded = decode::<serde_json::Value>("test", Framing::Bare, &document, &limits);
            assert!(matches!(unbounded.map_err(|error| error.fault), Err(Fault::Json(_))));
            let bounded =
                decode::<serde_json::Value>("test", Framing::Bare, &document, &Limits::default());
            let fault = Fault::TooLarge { limit: 64, found: 1_000_000 };
            assert_eq!(bounded.map_err(|error| error.fault), Err(fault));
        }
    }

    #[test]
    fn errors_tell_the_byte() {
        let bytes = Bytes::from_static(b"\x0f[1,\n2,x]\n");
        let error = decode::<Vec<u8>>("test", Framing::Operation(15), &bytes, &Limits::default())
            .expect_err("x is no number");
        assert_eq!(error.offset, 7);
        assert_eq!(format!("{error}"), "test: document at byte 7: [2]: expected value");
        let wrong = decode::<Vec<u8>>("test", Framing::Operation(6), &bytes, &Limits::default());
        let fault = Fault::Value { expected: "the op byte of this format", found: 15 };
        assert_eq!(wrong.map_err(|error| error.fault), Err(fault));
    }

    #[test]
    fn framing_goes_both_ways() {
        let bytes = to_bytes(Framing::Operation(15), &vec![1, 2]);
        assert_eq!(&bytes[..], b"\x0f[1,2]\n");
        let back: Vec<u8> =
            decode("test", Framing::Operation(15), &bytes, &Limits::default()).expect("just made");
        assert_eq!(back, [1, 2]);
    }
}
