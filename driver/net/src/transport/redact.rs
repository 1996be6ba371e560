//! Hides the credentials of URLs in text.

/// Replaces the credentials of every `scheme://credentials@host` in a text with `***`.
///
/// An unescaped password can contain any character, so credentials end at the last `@` before
/// the next URL or the end of the line.
pub fn redact_urls(text: &str) -> String {
    let mut redacted = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        for (index, part) in line.split_inclusive("://").enumerate() {
            match part.rsplit_once('@') {
                Some((_, rest)) if index > 0 => redacted.extend(["***@", rest]),
                _ => redacted.push_str(part),
            }
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_credentials_are_hidden() {
        let text = "me@home: 'nats://u:p@ /s@a:1,tls://token@b,nats://c'\nme@home";
        let expected = "me@home: 'nats://***@a:1,tls://***@b,nats://c'\nme@home";
        assert_eq!(super::redact_urls(text), expected);
    }
}
