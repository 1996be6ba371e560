//! Durations in Go's format, such as `1h30m` or `1.5s`.
//!
//! Upstream: Go's `time.ParseDuration`, which nats-server uses for durations in headers.

use alloc::format;
use alloc::string::String;

/// Nanoseconds per unit. A name comes before any name that is its prefix.
const UNITS: [(&[u8], u64); 8] = [
    (b"ns", 1),
    (b"us", 1_000),
    ("µs".as_bytes(), 1_000),
    ("μs".as_bytes(), 1_000),
    (b"ms", 1_000_000),
    (b"s", 1_000_000_000),
    (b"m", 60 * 1_000_000_000),
    (b"h", 3600 * 1_000_000_000),
];

/// Parses a duration into nanoseconds. Returns `None` if it is invalid or does not fit in 63 bits.
pub(crate) fn parse(text: &[u8]) -> Option<i64> {
    let (negative, mut rest) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if rest == b"0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }
    let mut sum: u64 = 0;
    while !rest.is_empty() {
        let (integer, after, digits) = digits(rest)?;
        let (fraction, scale, after) = fraction(after);
        if !digits && scale == 1 {
            return None;
        }
        let (unit, after) = unit(after)?;
        sum = sum.checked_add(integer.checked_mul(unit)?)?;
        // Go rounds a fraction down too.
        let part = u128::from(fraction) * u128::from(unit) / u128::from(scale);
        sum = sum.checked_add(u64::try_from(part).ok()?)?;
        rest = after;
    }
    let sum = i64::try_from(sum).ok()?;
    Some(if negative { -sum } else { sum })
}

/// Formats a number of seconds as Go does.
pub(super) fn of_seconds(seconds: i64) -> String {
    let (hours, minutes, seconds) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    match (hours, minutes) {
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Formats a number of nanoseconds as Go does.
pub(crate) fn of_nanos(nanos: u64) -> String {
    let (unit, digits) = match nanos {
        1..1_000 => ("ns", 0),
        1_000..1_000_000 => ("µs", 3),
        1_000_000..1_000_000_000 => ("ms", 6),
        _ => ("s", 9),
    };
    let (whole, fraction) = (nanos / 10_u64.pow(digits), nanos % 10_u64.pow(digits));
    let whole = match unit {
        "s" => of_seconds(whole.cast_signed()),
        _ => format!("{whole}"),
    };
    let fraction = format!(".{fraction:0width$}", width = digits as usize);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    format!("{}{fraction}{unit}", whole.trim_end_matches('s'))
}

/// Parses leading digits. Returns the number, the remaining text, and whether there was a digit.
fn digits(text: &[u8]) -> Option<(u64, &[u8], bool)> {
    let count = text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, rest) = text.split_at_checked(count)?;
    let mut number: u64 = 0;
    for digit in digits {
        number = number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))?;
    }
    Some((number, rest, count > 0))
}

/// Parses a decimal fraction. Returns its numerator, its denominator and the remaining text.
fn fraction(text: &[u8]) -> (u64, u64, &[u8]) {
    let [b'.', after @ ..] = text else { return (0, 1, text) };
    let mut rest = after;
    let (mut number, mut scale) = (0_u64, 1_u64);
    while let [digit @ b'0'..=b'9', after @ ..] = rest {
        // Further digits are below a nanosecond.
        if scale < 1_000_000_000_000_000_000 {
            number = number * 10 + u64::from(digit - b'0');
            scale *= 10;
        }
        rest = after;
    }
    (number, scale, rest)
}

/// Parses a unit. Returns its nanoseconds and the remaining text.
fn unit(text: &[u8]) -> Option<(u64, &[u8])> {
    UNITS.iter().find_map(|(name, nanos)| Some((*nanos, text.strip_prefix(*name)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_gos() {
        for (text, nanos) in [
            ("0", 0),
            ("1s", 1_000_000_000),
            ("+5s", 5_000_000_000),
            ("-1.5h", -5_400_000_000_000),
            ("1h15m30.918273645s", 4_530_918_273_645),
            ("100ms", 100_000_000),
            ("10.5µs", 10_500),
            ("3us4ns", 3_004),
            ("1.s", 1_000_000_000),
            (".5m", 30_000_000_000),
            ("0.3333333333333333333h", 1_200_000_000_000 - 1),
        ] {
            assert_eq!(parse(text.as_bytes()), Some(nanos), "{text}");
        }
        for (seconds, text) in [(1, "1s"), (60, "1m0s"), (3605, "1h0m5s"), (90_000, "25h0m0s")] {
            assert_eq!(of_seconds(seconds), text);
        }
        for text in ["", "3", "-", "s", ".", ".s", "1x", "1s2", "never", "99999999999h", "1 s"] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }
}
