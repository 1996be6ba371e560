//! Changes to an input that leave JSON well formed.
//!
//! Nearly every change of bytes ends at the parser. These replace, repeat or leave out whole values, and so
//! reach what lies behind it.

use std::ops::Range;

use arbitrary::{Result, Unstructured};
use serde::de::IgnoredAny;

/// Values of each type, at their edges and just beyond.
const VALUES: &[&str] = &[
    "null",
    "true",
    "0",
    "-0",
    "-1",
    "1.5",
    "1e400",
    "2147483648",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
    r#""""#,
    r#""S1abcdef""#,
    r#""<&>\u2028\u0000\"""#,
    r#""\ud800""#,
    r#""0001-01-01T00:00:00Z""#,
    r#""9999-12-31T23:59:59.999999999-23:59""#,
    "[]",
    "[null]",
    "[0]",
    r#"[""]"#,
    "[{}]",
    "{}",
    r#"{"name":""}"#,
    r#"{"newer":[[0]]}"#,
];

/// Changes the first `length` bytes of `room`, to `longest` at most, and says how many they are then: as a
/// document every other time, else as libFuzzer does. For `fuzz_mutator!`.
pub fn mutate(room: &mut [u8], length: usize, longest: usize, seed: u32) -> usize {
    // Seeds are spread over more bytes than they have by an odd number without a pattern.
    let choices = u128::from(seed).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    if seed.is_multiple_of(2)
        && let Ok(changed) = change(&room[..length], &mut Unstructured::new(&choices.to_be_bytes()))
        && changed.len() <= longest
    {
        room[..changed.len()].copy_from_slice(&changed);
        return changed.len();
    }
    libfuzzer_sys::fuzzer_mutate(room, length, longest)
}

fn change(input: &[u8], u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let Item { start, value } = Item::choose(input, u)?;
    let whole = start..value.end;
    let (gone, new) = match u.int_in_range(0..=4)? {
        0 => (value, u.choose(VALUES)?.as_bytes().to_vec()),
        1 => (value, input[Item::choose(input, u)?.value].to_vec()),
        // One more than a power of two: a list has just grown then.
        2 => (whole.clone(), vec![&input[whole]; 1 + (1 << u.int_in_range(0..=9)?)].join(&b',')),
        3 => {
            let elements = vec![*u.choose(VALUES)?; 1 + (1 << u.int_in_range(0..=9)?)];
            (value, format!("[{}]", elements.join(",")).into_bytes())
        }
        // With the comma on one side of it, if it has neighbours.
        _ if input[start - 1] == b',' => (start - 1..value.end, Vec::new()),
        _ => (start..value.end + usize::from(input.get(value.end) == Some(&b',')), Vec::new()),
    };
    Ok([&input[..gone.start], &new, &input[gone.end..]].concat())
}

/// An element of a list, or a field of an object.
struct Item {
    /// Where it begins, with its name if it has one; never at zero.
    start: usize,
    value: Range<usize>,
}

impl Item {
    /// The first behind some place of the input.
    fn choose(input: &[u8], u: &mut Unstructured<'_>) -> Result<Self> {
        let from = u.choose_index(input.len())?;
        let before = (from..input.len()).find(|place| matches!(input[*place], b'[' | b'{' | b','));
        before.and_then(|before| Self::at(input, before + 1)).ok_or(arbitrary::Error::EmptyChoose)
    }

    fn at(input: &[u8], start: usize) -> Option<Self> {
        let first = value_at(input, start)?;
        let is_name = input.get(first.end) == Some(&b':');
        let value = if is_name { value_at(input, first.end + 1)? } else { first };
        Some(Self { start, value })
    }
}

/// Where the value lies that begins here.
fn value_at(input: &[u8], start: usize) -> Option<Range<usize>> {
    let mut values =
        serde_json::Deserializer::from_slice(&input[start..]).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    Some(start..start + values.byte_offset())
}
