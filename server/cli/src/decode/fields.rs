//! Message fields as JSON, in the format of the golden vectors: binary data is hex, and 64-bit
//! numbers are strings, at least where JSON would lose precision.

use std::fmt::Write as _;
use std::io::{self, Write};

use bytes::Bytes;
use jetwake::ids::{PeerId, Sequence};
use serde_json::{Map, Value};

use super::DecodeError;
use super::paint::Paint;
use crate::text::printable;

/// A decoded message.
#[derive(Debug)]
pub struct Decoded {
    /// The fields, named as in the golden vectors.
    pub fields: Map<String, Value>,
    /// The result of encoding the fields again.
    pub reencoded: Bytes,
}

impl Decoded {
    /// A message with this encoding and no fields yet.
    pub(super) fn new(reencoded: Bytes) -> Self {
        Self { fields: Map::new(), reencoded }
    }

    /// Adds or replaces a field.
    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(name.into(), value.into());
        self
    }
}

/// A 64-bit number as a string, because a JSON number would lose precision.
pub(super) fn number(number: u64) -> Value {
    number.to_string().into()
}

/// A JSON number, as in the vectors, or a string if the number would lose precision.
pub(super) fn plain(number: u64) -> Value {
    const EXACT: u64 = 1 << f64::MANTISSA_DIGITS;
    if number <= EXACT { number.into() } else { self::number(number) }
}

pub(super) fn signed(number: i64) -> Value {
    number.to_string().into()
}

pub(super) fn sequence(sequence: Sequence) -> Value {
    number(sequence.get())
}

/// Binary data as hex.
pub(super) fn binary(bytes: &[u8]) -> Value {
    hex(bytes).into()
}

/// Bytes as text, with invalid UTF-8 replaced.
pub(super) fn text(bytes: &[u8]) -> Value {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// A peer id, or null.
pub(super) fn peer(peer: Option<PeerId>) -> Value {
    peer.map_or(Value::Null, |peer| peer.to_string().into())
}

/// A list, or null if it is empty, like a nil slice in Go.
pub(super) fn list(values: impl Iterator<Item = Value>) -> Value {
    let values: Vec<Value> = values.collect();
    if values.is_empty() { Value::Null } else { values.into() }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut text, byte| {
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Parses hex digits. Whitespace is ignored, so that the output of other tools can be pasted.
pub(super) fn unhex(text: &str) -> Result<Bytes, DecodeError> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let mut digits = text.bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace());
    let mut bytes = Vec::with_capacity(text.len() / 2);
    while let Some((place, high)) = digits.next() {
        let Some((_, low)) = digits.next() else {
            return Err(DecodeError::Input("hex: a digit is missing at the end".into()));
        };
        let (Some(first), Some(second)) = (digit(high), digit(low)) else {
            let found = [high, low].escape_ascii().to_string();
            let why = format!("hex: found \"{found}\" at {place}, expected two hex digits");
            return Err(DecodeError::Input(why));
        };
        // Two hex digits fit in a byte.
        bytes.push((first << 4 | second) as u8);
    }
    Ok(bytes.into())
}

/// Writes a message in human-readable form: one field per line, with long values truncated.
pub(super) fn explain(
    out: &mut impl Write,
    kind: &str,
    decoded: &Decoded,
    paint: &Paint,
) -> io::Result<()> {
    writeln!(out, "{}", paint.strong(kind))?;
    let width = decoded.fields.keys().map(String::len).max().unwrap_or_default();
    for (name, value) in &decoded.fields {
        explain_field(out, name, value, width, paint)?;
    }
    Ok(())
}

fn explain_field(
    out: &mut impl Write,
    name: &str,
    value: &Value,
    width: usize,
    paint: &Paint,
) -> io::Result<()> {
    let name = paint.quiet(&format!("{name:width$}"));
    let elements: Vec<String> = match value {
        Value::Array(values) => values.iter().take(MAX_ELEMENTS).map(brief).collect(),
        Value::Object(values) => {
            let element =
                |(key, value): (&String, &Value)| format!("{}: {}", printable(key), brief(value));
            values.iter().take(MAX_ELEMENTS).map(element).collect()
        }
        _ => Vec::new(),
    };
    if elements.is_empty() {
        return writeln!(out, "  {name}  {}", brief(value));
    }
    for element in &elements {
        writeln!(out, "  {name}  {element}")?;
    }
    let all = value.as_array().map(Vec::len).or_else(|| value.as_object().map(Map::len));
    match all.unwrap_or_default().saturating_sub(MAX_ELEMENTS) {
        0 => Ok(()),
        more => writeln!(out, "  {name}  and {more} more"),
    }
}

/// Maximum list elements in human-readable output.
const MAX_ELEMENTS: usize = 20;
/// Maximum characters of a value in human-readable output.
const MAX_CHARACTERS: usize = 2_000;

fn brief(value: &Value) -> String {
    let text = match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    };
    match text.char_indices().nth(MAX_CHARACTERS) {
        Some((end, _)) => format!("{}...", printable(&text[..end])),
        None => printable(&text).into_owned(),
    }
}
