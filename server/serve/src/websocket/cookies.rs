//! Reads a `Cookie` header as Go does, so that the same cookies count as a login.

/// The name and the value of each valid cookie. Upstream: `readCookies` in Go's `net/http`.
pub(crate) fn parse(header: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    header.split(|byte| *byte == b';').filter_map(|text| {
        let text = str::from_utf8(text.trim_ascii()).ok()?;
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        let value = value.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(value);
        let is_valid =
            value.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"\"\\".contains(&byte));
        is_valid.then_some((name.trim_ascii(), value))
    })
}
