//! Numbers with units, by the convention of nats-server's configuration files.

use serde_json::Value;

/// Units of counts and of sizes, with their factors.
const DECIMAL: [(&str, i64); 5] =
    [("", 1), ("k", 1000), ("m", 1_000_000), ("g", 1_000_000_000), ("t", 1_000_000_000_000)];
/// Prefixes of sizes alone, which stand before `b`, `i` or `ib`.
const BINARY: [(&str, i64); 4] = [("k", 1 << 10), ("m", 1 << 20), ("g", 1 << 30), ("t", 1 << 40)];

/// Reads a number of bytes, such as `1024` or `"512MiB"`.
pub(super) fn size(value: &Value) -> Result<i64, String> {
    let binary = |unit: &str| {
        let prefix = ["ib", "b", "i"].iter().find_map(|suffix| unit.strip_suffix(suffix))?;
        factor(&BINARY, prefix).or((unit == "b").then_some(1))
    };
    let expected = "a whole number of bytes, such as 4096, \"512MiB\" or \"1GB\"";
    scaled(value, |unit| factor(&DECIMAL, unit).or_else(|| binary(unit)), expected)
}

/// Reads a count, such as `1000` or `"10M"`.
pub(super) fn count(value: &Value) -> Result<i64, String> {
    scaled(value, |unit| factor(&DECIMAL, unit), "a whole number, such as 1000 or \"10K\"")
}

fn factor(units: &[(&str, i64)], unit: &str) -> Option<i64> {
    units.iter().find(|(name, _)| *name == unit).map(|(_, factor)| *factor)
}

fn scaled(
    value: &Value,
    factor: impl Fn(&str) -> Option<i64>,
    expected: &str,
) -> Result<i64, String> {
    let parse = |text: &str| {
        let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        Some((digits.trim().parse::<i64>().ok()?, factor(&unit.trim().to_ascii_lowercase())?))
    };
    let parts = value.as_i64().map(|number| (number, 1)).or_else(|| parse(value.as_str()?));
    let (number, factor) = parts.ok_or_else(|| format!("found {value}, expected {expected}"))?;
    number.checked_mul(factor).ok_or_else(|| format!("found {value}, expected less than 2^63"))
}
