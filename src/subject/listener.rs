//! The subjects and header fields on which a node and its own listener agree.

/// Whether a JetStream request concerns servers or whole accounts.
pub fn needs_operator(subject: &[u8]) -> bool {
    let kinds: [&[u8]; 3] = [b"SERVER.", b"META.", b"ACCOUNT."];
    subject
        .strip_prefix(b"$JS.API.")
        .is_some_and(|it| kinds.iter().any(|kind| it.starts_with(kind)))
}

/// The beginning of the subjects on which a node's own listener takes its messages.
pub const TICKET: &[u8] = b"_SYS_.";

/// The header field with which a node's own listener marks the gets of a connection that has published.
pub const AFTER_PUBLISHES: &str = "Jetwake-After-Publishes";

/// The header field with the number by which a node's own listener can
/// [revoke](crate::event::ClientEvent::RevokePulls) a pull.
pub const PULLER: &str = "Jetwake-Puller";

/// Splits the reply subject that a consumer's delivery has between servers into the ack subject and the stored
/// subject. The names in the first eight tokens may contain `@` too.
pub fn split_delivery(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    if !reply.starts_with(b"$JS.ACK.") {
        return None;
    }
    let tail = reply.splitn(9, |byte| *byte == b'.').nth(8)?;
    let at = reply.len() - tail.len() + tail.iter().position(|byte| *byte == b'@')?;
    let (ack, stored) = (reply.get(..at)?, reply.get(at + 1..)?);
    (!stored.is_empty()).then_some((ack, stored))
}
