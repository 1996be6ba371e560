//! Finds the dead-letter subjects in a request. JetStream publishes to them in the name of its sender.

use serde_json::json;

use crate::Rules;
use crate::client::quoted;
use crate::envelope::Envelope;
use crate::protocol::with_field;
use crate::subjects::is_call;

const DEAD_LETTER: &str = "jetwake.dead_letter";

/// The strings that follow the key for dead letters anywhere in a request. It looks at no structure, so
/// that no repeated key or letter case can make JetStream find one that this function has missed.
fn dead_letter_subjects(json: &[u8]) -> Vec<Option<String>> {
    let (mut found, mut follows_key, mut rest) = (Vec::new(), false, json);
    while let Some(start) = memchr::memchr(b'"', rest) {
        let mut end = start + 1;
        while let Some(byte) = rest.get(end).filter(|byte| **byte != b'"') {
            end += 1 + usize::from(*byte == b'\\');
        }
        let Some(literal) = rest.get(start..=end) else { break };
        let text = serde_json::from_slice::<String>(literal).ok();
        let is_value = follows_key && rest[..start].trim_ascii() == b":";
        follows_key = text.as_deref() == Some(DEAD_LETTER);
        found.extend(is_value.then_some(text));
        rest = &rest[end + 1..];
    }
    found
}

/// If a message asks for a consumer, the first of its dead-letter subjects that its sender may not use.
#[inline]
pub(crate) fn denied_dead_letter(
    message: &Envelope<'_>,
    mut is_allowed: impl FnMut(&[u8]) -> bool,
) -> Option<String> {
    if !is_call(&message.to, [b"CONSUMER.CREATE.", b"CONSUMER.DURABLE."]) {
        return None;
    }
    let is_denied = |to: &Option<String>| to.as_ref().is_none_or(|to| !is_allowed(to.as_bytes()));
    let denied = dead_letter_subjects(message.payload).into_iter().find(is_denied)?;
    let denied = quoted(denied.unwrap_or_default().as_bytes());
    Some(format!("{DEAD_LETTER}: Permissions Violation for Publish to {denied}"))
}

/// The response to such a request.
pub(crate) fn refuse_dead_letter(description: &str) -> String {
    let response = json!({
        "type": "io.nats.jetstream.api.v1.consumer_create_response",
        "error": { "code": 403, "err_code": 10012, "description": description },
    });
    response.to_string()
}

/// Only JetStream can read the dead-letter subjects in a backup, so each chunk has the rules of its sender.
pub(crate) fn with_rules(header: &[u8], Rules { allow, deny }: &Rules) -> Vec<u8> {
    let allow = allow.as_ref().map_or(">".into(), |filters| filters.join(" "));
    let header = with_field(header, "Jetwake-Allow", allow.as_bytes());
    with_field(&header, "Jetwake-Deny", deny.join(" ").as_bytes())
}
