//! JSON as Go's `encoding/json` writes it, and as we dare to read it from a peer.
//!
//! Bounds come first: length and nesting are checked in one pass over the bytes, which takes no
//! memory, before anything is parsed. What parsing takes is then at most a small multiple of the
//! document's length (see [`Limits::json`]).

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use super::buffer::Buffer;
use serde::de::{Deserialize, DeserializeOwned, Deserializer};
use serde::ser::{Serialize, Serializer};
use serde_ignored::Path;
use serde_json::value::RawValue;

use super::go_shapes::GoShapes;
use crate::limits::Limits;
use crate::wire::error::{Fault, WireError};

/// How a format lies around its JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Framing {
    /// Nothing but the document.
    Bare,
    /// An operation's byte before it and a newline behind it, as an entry of a log has it.
    Operation(u8),
}

impl Framing {
    /// The operation's byte, if there is one.
    const fn operation(self) -> Option<u8> {
        match self {
            Self::Bare => None,
            Self::Operation(byte) => Some(byte),
        }
    }
}

/// The JSON of a format, bounded by `limits`, behind its operation's byte.
///
/// Costs one pass over the bytes and no memory.
pub(crate) fn open<'a>(
    format: &'static str,
    framing: Framing,
    bytes: &'a Bytes,
    limits: &Limits,
) -> Result<&'a [u8], WireError> {
    let document = match (framing.operation(), bytes.split_first()) {
        (None, _) => bytes,
        (Some(expected), Some((found, document))) if *found == expected => document,
        (Some(_), Some((found, _))) => {
            let fault = Fault::Value {
                expected: "the byte of this format's operation",
                found: u64::from(*found),
            };
            return Err(WireError { format, field: "operation", offset: 0, fault });
        }
        (Some(_), None) => {
            let fault = Fault::Short { expected: 1, found: 0 };
            return Err(WireError { format, field: "operation", offset: 0, fault });
        }
    };
    check(document, limits).map_err(|fault| WireError {
        format,
        field: "document",
        offset: 0,
        fault,
    })?;
    Ok(document)
}

/// Reads a value from a format's bytes. Fields that it does not know are passed over.
pub(crate) fn decode<T: DeserializeOwned>(
    format: &'static str,
    framing: Framing,
    bytes: &Bytes,
    limits: &Limits,
) -> Result<T, WireError> {
    parse(format, framing, open(format, framing, bytes, limits)?)
}

/// Reads a value from a document that stands alone.
pub(crate) fn read_json<T: DeserializeOwned>(
    format: &'static str,
    bytes: &Bytes,
    limits: &Limits,
) -> Result<T, WireError> {
    decode(format, Framing::Bare, bytes, limits)
}

/// Reads a value from a document that [`open`] gave.
pub(crate) fn parse<'a, T: Deserialize<'a>>(
    format: &'static str,
    framing: Framing,
    document: &'a [u8],
) -> Result<T, WireError> {
    from_slice(document)
        .map_err(|error| error_of(format, framing, document, &error))
        .map_err(|error| with_field_path::<T>(document, error))
}

/// As [`parse`], with the error as it comes.
pub(crate) fn from_slice<'a, T: Deserialize<'a>>(
    document: &'a [u8],
) -> Result<T, serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let value = T::deserialize(GoShapes(&mut deserializer))?;
    deserializer.end()?;
    Ok(value)
}

/// As [`parse`] for a document that stands alone, and the first field of it that the value has no place for, but for
/// those of these names, which may stand besides.
pub(crate) fn parse_all<'a, T: Deserialize<'a>>(
    format: &'static str,
    document: &'a [u8],
    allowed: &[&str],
) -> Result<(T, Option<String>), WireError> {
    parse_strictly(document, allowed)
        .map_err(|error| error_of(format, Framing::Bare, document, &error))
        .map_err(|error| with_field_path::<T>(document, error))
}

/// As [`parse_all`], with the error as it comes.
pub(crate) fn parse_strictly<'a, T: Deserialize<'a>>(
    document: &'a [u8],
    allowed: &[&str],
) -> Result<(T, Option<String>), serde_json::Error> {
    let mut unknown = None;
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let value = serde_ignored::deserialize(GoShapes(&mut deserializer), |path| {
        if unknown.is_none() && !allowed.contains(&path.to_string().as_str()) {
            unknown = Some(match path {
                Path::Map { key, .. } => key,
                other => other.to_string(),
            });
        }
    })?;
    deserializer.end()?;
    Ok((value, unknown))
}

/// As [`read_json`], for documents in which nothing may stand that is not known but one field.
pub(crate) fn read_json_beside<T: DeserializeOwned>(
    format: &'static str,
    bytes: &Bytes,
    allowed: &str,
    limits: &Limits,
) -> Result<(T, Option<String>), WireError> {
    parse_all(format, open(format, Framing::Bare, bytes, limits)?, &[allowed])
}

/// Says in which field of a document an error lies. The document is read again for that, as readers that keep count
/// of where they are cost all others something.
fn with_field_path<'a, T: Deserialize<'a>>(document: &'a [u8], error: WireError) -> WireError {
    let mut deserializer = serde_json::Deserializer::from_slice(document);
    let Err(found) = serde_path_to_error::deserialize::<_, T>(GoShapes(&mut deserializer)) else {
        return error;
    };
    let path = found.path().to_string();
    // A question mark stands for what has no name, such as what should be one.
    let path = abbreviate(path.trim_end_matches('?').trim_end_matches('.'));
    match error.fault {
        Fault::Json(text) if !path.is_empty() => {
            WireError { fault: Fault::Json(alloc::format!("{path}: {text}")), ..error }
        }
        _ => error,
    }
}

/// What was wrong with a document, and where.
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

/// The error of an answer that neither tells nor refuses.
pub(crate) fn no_result_or_error(format: &'static str) -> WireError {
    let fault = Fault::Text("a result or an error");
    WireError { format, field: "document", offset: 0, fault }
}

/// Refuses a document that is longer or nested deeper than allowed, before it is parsed.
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

/// How deep objects and arrays lie within each other. Costs one pass.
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

/// The bytes of a document that are in no string, in order.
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

/// What was wrong, without the place, which the offset tells.
pub(crate) fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    abbreviate(text.rsplit_once(" at line ").map_or(&text, |(message, _position)| message))
}

/// A text that quotes the input, without its middle if it is long: it ends in logs, and in answers to clients.
fn abbreviate(text: &str) -> String {
    /// Bytes that are kept at each end.
    const KEPT: usize = 160;
    if text.len() <= 2 * KEPT {
        return text.into();
    }
    let beginning = &text[..text.floor_char_boundary(KEPT)];
    let end = &text[text.ceil_char_boundary(text.len() - KEPT)..];
    alloc::format!("{beginning} ... {end}")
}

/// Where in a message a part begins that was borrowed from its document.
pub(in crate::wire) fn offset_within(framing: Framing, document: &[u8], part: &RawValue) -> usize {
    let before = framing.operation().map_or(0, |_| 1);
    before + (part.get().as_ptr().addr() - document.as_ptr().addr())
}

/// Where in the document an error lies.
fn offset_of(error: &serde_json::Error, document: &[u8]) -> usize {
    let earlier = error.line().saturating_sub(1);
    let lines = document.split_inclusive(|byte| *byte == b'\n').take(earlier);
    let start: usize = lines.map(<[u8]>::len).sum();
    start + error.column().saturating_sub(1)
}

/// Appends a value as Go's `json.Marshal` writes it, in its framing: one growth at most.
///
/// Takes as much memory again as the document, for the time of the call.
pub(crate) fn encode<T: Serialize>(framing: Framing, value: &T, out: &mut impl Buffer) {
    put(framing, &to_vec(value), out);
}

/// How many bytes [`encode`] appends. Costs what that costs: the document is written to be counted.
pub(crate) fn encoded_len<T: Serialize>(framing: Framing, value: &T) -> usize {
    len(framing, &to_vec(value))
}

/// A value as [`encode`] writes it, in a buffer of exactly its size.
pub(crate) fn to_bytes<T: Serialize>(framing: Framing, value: &T) -> Bytes {
    let mut out = BytesMut::new();
    encode(framing, value, &mut out);
    out.freeze()
}

/// A value as the text of a JSON document, as Go writes it.
pub(crate) fn to_string<T: Serialize>(value: &T) -> String {
    let bytes = to_bytes(Framing::Bare, value);
    // serde_json writes UTF-8 only, and escaping replaces whole characters by ASCII.
    String::from_utf8(bytes.into()).expect("JSON is UTF-8")
}

/// A value as a part of another document.
pub(in crate::wire) fn to_raw<T: Serialize>(value: &T) -> Box<RawValue> {
    // It was just written by serde_json.
    RawValue::from_string(to_string(value)).expect("an encoded document is JSON")
}

/// The same JSON with the characters escaped that Go escapes. Takes memory only where there are any.
pub(in crate::wire) fn escape_like_go(value: Box<RawValue>) -> Box<RawValue> {
    if next_special(value.get().as_bytes()).is_none() {
        return value;
    }
    // Escaping leaves JSON what it was.
    RawValue::from_string(to_string(&value)).unwrap_or(value)
}

/// A value as JSON, before it is escaped as Go does.
fn to_vec<T: Serialize>(value: &T) -> Vec<u8> {
    // Our types have string keys only and no `Serialize` of theirs fails; memory aside, nothing
    // else can go wrong.
    serde_json::to_vec(value).expect("types of the wire formats serialize")
}

/// How Go escapes the beginning of a document besides what must be: the escape, and how many bytes
/// it stands for. It does so with `<`, `>`, `&` and the line separators U+2028 and U+2029.
///
/// They stand within strings only, so a pass over the finished document finds them.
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

/// Where the document next may have to be escaped.
fn next_special(document: &[u8]) -> Option<usize> {
    document.iter().position(|byte| matches!(byte, b'<' | b'>' | b'&' | 0xe2))
}

/// Bytes of a document once it is escaped and framed.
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
        let length = match escape(found) {
            Some((escape, length)) => {
                out.put_slice(escape);
                length
            }
            None => {
                out.put_u8(found[0]);
                1
            }
        };
        rest = found.get(length..).unwrap_or_default();
    }
    out.put_slice(rest);
    if framing.operation().is_some() {
        out.put_u8(b'\n');
    }
}

/// Gives a type the encoders of its format, whose framing is told.
macro_rules! json_encoders {
    (impl<$part:ident: $bound:path> $type:ty, $framing:expr) => {
        $crate::wire::codec::go_json::json_encoders!(@ [<$part: $bound>] $type, $framing);
    };
    ($type:ty, $framing:expr) => {
        $crate::wire::codec::go_json::json_encoders!(@ [] $type, $framing);
    };
    (@ [$($generics:tt)*] $type:ty, $framing:expr) => {
        impl $($generics)* $type {
            /// How many bytes [`encode`](Self::encode) appends. Costs what that costs: the
            /// document is written to be counted.
            pub fn encoded_len(&self) -> usize {
                $crate::wire::codec::go_json::encoded_len($framing, self)
            }

            /// Appends it as upstream writes it, with the operation's byte and the newline where
            /// the format has them. One growth at most; takes as much memory again as the
            /// document, for the time of the call.
            pub fn encode(&self, buffer: &mut impl $crate::wire::Buffer) {
                $crate::wire::codec::go_json::encode($framing, self, buffer);
            }

            /// It as [`encode`](Self::encode) writes it, in a buffer of its own.
            pub fn to_bytes(&self) -> bytes::Bytes {
                $crate::wire::codec::go_json::to_bytes($framing, self)
            }
        }
    };
}
pub(crate) use json_encoders;

/// The same for an answer that may say more than its type, or say it otherwise. Its field `whole` has the bytes that it
/// came as then, and they are written again.
macro_rules! response_encoders {
    ($type:ty, $framing:expr) => {
        impl $type {
            /// How many bytes [`encode`](Self::encode) appends. Costs what that costs.
            pub fn encoded_len(&self) -> usize {
                match &self.whole {
                    Some(whole) => whole.len(),
                    None => $crate::wire::codec::go_json::encoded_len($framing, self),
                }
            }

            /// Appends the answer as `json.Marshal` writes it, or as it came. One growth at most; takes as much
            /// memory again as the document, for the time of the call.
            pub fn encode(&self, buffer: &mut impl $crate::wire::Buffer) {
                match &self.whole {
                    Some(whole) => buffer.extend_from_slice(whole),
                    None => $crate::wire::codec::go_json::encode($framing, self, buffer),
                }
            }

            /// The answer as [`encode`](Self::encode) writes it, in a buffer of its own; as it came, it is shared.
            pub fn to_bytes(&self) -> bytes::Bytes {
                let whole = self.whole.clone();
                whole.unwrap_or_else(|| $crate::wire::codec::go_json::to_bytes($framing, self))
            }
        }
    };
}
pub(crate) use response_encoders;

/// Whether Go would omit a field: the zero of its type.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads `null`, which Go writes for an absent list, map or pointer, as the default.
pub(crate) fn null_as_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Writes an empty list as `null`, as Go writes an absent one.
pub(crate) fn empty_as_null<T: Serialize, S: Serializer>(
    list: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    if list.is_empty() { serializer.serialize_none() } else { list.serialize(serializer) }
}

/// Makes a type of the wire one that other formats than JSON carry too: there it is the text of
/// its JSON, as the fields that JSON omits would be missed by formats without names.
///
/// The type derives both traits with `#[serde(remote = "Self")]`.
macro_rules! json_within_binary {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if serializer.is_human_readable() {
                    return <$type>::serialize(self, serializer);
                }
                serializer.serialize_str(&$crate::wire::codec::go_json::to_string(self))
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                if deserializer.is_human_readable() {
                    return <$type>::deserialize(deserializer);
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
            let mut out = BytesMut::from(&b"before"[..]);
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
        let fault = Fault::Value { expected: "the byte of this format's operation", found: 15 };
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
