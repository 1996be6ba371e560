//! The fields of a message as JSON, as the vectors have them: numbers of 64 bits as text, at least
//! where JSON would lose digits; binary as hex.

use std::fmt::Write as _;
use std::io::{self, Write};

use bytes::Bytes;
use jetwake::ids::{PeerId, Sequence};
use serde_json::{Map, Value};

use super::DecodeError;
use super::paint::Paint;
use crate::text::printable;

/// What a message says.
#[derive(Debug)]
pub struct Decoded {
    /// Its fields, by the names that the vectors have.
    pub fields: Map<String, Value>,
    /// The bytes that the fields encode to.
    pub reencoded: Bytes,
}

impl Decoded {
    /// Fields, and what they encode to.
    pub(super) fn new<const N: usize>(fields: [(&str, Value); N], reencoded: Bytes) -> Self {
        let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Self { fields, reencoded }
    }
}

/// A number of 64 bits, as text: JSON would lose its digits.
pub(super) fn number(number: u64) -> Value {
    number.to_string().into()
}

/// A number that the vectors do not have as text, unless JSON would lose its digits.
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

/// Binary, as hex.
pub(super) fn binary(bytes: &[u8]) -> Value {
    hex(bytes).into()
}

/// Bytes that should be text.
pub(super) fn text(bytes: &[u8]) -> Value {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// A peer's id, or null for nobody.
pub(super) fn peer(peer: Option<PeerId>) -> Value {
    peer.map_or(Value::Null, |peer| peer.to_string().into())
}

/// A list, or null for none, as Go has it.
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

/// The bytes of hex digits, between which there may be space, as other programs print them.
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
        // Two digits fit a byte.
        bytes.push((first << 4 | second) as u8);
    }
    Ok(bytes.into())
}

/// Writes a message for people: a field a line, the longest cut.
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

/// Elements of a list that people are shown.
const MAX_ELEMENTS: usize = 20;
/// Characters of a value that people are shown.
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
