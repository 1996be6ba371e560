//! Settings that are a number, or a text with a unit.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A duration, written as `300ms` or `2m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Span(pub Duration);

impl TryFrom<String> for Span {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl std::str::FromStr for Span {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        humantime::parse_duration(text).map(Self).map_err(|error| {
            format!("found {text:?}, expected a duration such as \"300ms\" or \"2m\": {error}")
        })
    }
}

impl From<Span> for String {
    fn from(span: Span) -> Self {
        humantime::format_duration(span.0).to_string()
    }
}

/// Reads a number of bytes, such as `1024` or `"512MiB"`.
pub(super) fn size(value: &Value) -> Result<i64, String> {
    scaled(value, true, "a whole number of bytes, such as 4096, \"512MiB\" or \"1GB\"")
}

/// Reads a count, such as `1000` or `"10M"`.
pub(super) fn count(value: &Value) -> Result<i64, String> {
    scaled(value, false, "a whole number, such as 1000 or \"10K\"")
}

fn scaled(value: &Value, is_size: bool, expected: &str) -> Result<i64, String> {
    let parse = || crate::text::number(value.as_str()?, is_size);
    let number = value.as_i64().map(i128::from).or_else(parse);
    let number = number.ok_or_else(|| format!("found {value}, expected {expected}"))?;
    number.try_into().map_err(|_| format!("found {value}, expected less than 2^63"))
}
