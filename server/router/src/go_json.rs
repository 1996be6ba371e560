//! The leniency with which Go reads JSON, for logins and for the claims in them.

/// JSON in which each broken character, and each half of a surrogate pair, is replaced as Go does.
pub fn repair_json(json: &[u8]) -> String {
    let text = String::from_utf8_lossy(json);
    let mut json = &*text;
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let mut out = String::new();
    while let Some(start) = json.find('\\') {
        out += &json[..start];
        json = &json[start..];
        let (length, is_lone) = match (unit(json), json.get(6..).and_then(unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => (12, false),
            (Some(0xd800..0xe000), _) => (6, true),
            _ => (1 + usize::from(json.starts_with(r"\\")), false),
        };
        out += if is_lone { "\u{fffd}" } else { &json[..length] };
        json = &json[length..];
    }
    out + json
}

/// The letters of a key in the form in which Go compares them. It ignores their case, and also equates the long s
/// and the Kelvin sign with letters of ASCII.
pub fn fold_key(key: &str) -> impl Iterator<Item = char> {
    key.chars().map(|letter| match letter {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    })
}
