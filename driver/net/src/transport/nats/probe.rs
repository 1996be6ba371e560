//! The request that finds out whether another JetStream answers on this node's API subjects.

use jetwake::wire::ApiError;

/// The header of a probe. A jetwake node answers it with "bad request".
const HEADER: &str = "NATS/1.0\r\nJetwake-Probe: 1\r\n\r\n";

/// The operation that ends the subscription of a [`request`].
pub(super) const END: &str = "UNSUB 0\r\n";

/// The operations that subscribe to an inbox, and ask for the account's information. `api` is the prefix of the
/// API's subjects, with its trailing dot.
pub(super) fn request(api: &str) -> String {
    let (inbox, size) = (format!("_INBOX.{:x}", crate::randomness::draw()), HEADER.len());
    format!("SUB {inbox} 0\r\nHPUB {api}INFO {inbox} {size} {size}\r\n{HEADER}\r\n")
}

/// A summary of an answer, if a JetStream that serves the account has sent it.
pub(super) fn found(answer: &[u8]) -> Option<String> {
    let harmless =
        [ApiError::BAD_REQUEST, ApiError::NOT_ENABLED, ApiError::NOT_ENABLED_FOR_ACCOUNT];
    match crate::client::refusal(answer) {
        // A 503 has no payload.
        _ if answer.is_empty() => None,
        Some(error) if harmless.iter().any(|one| one.is(&error)) => None,
        Some(error) => Some(error.to_string()),
        None => Some("it is enabled".into()),
    }
}
