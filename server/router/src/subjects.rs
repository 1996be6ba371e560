//! The subjects that have a meaning for the router.

/// The prefix of JetStream's API, without a domain.
pub(crate) const API: &[u8] = b"$JS.API.";
pub(crate) const API_INFO: &[u8] = b"$JS.API.INFO";
pub(crate) const NEXT: &[u8] = b"$JS.API.CONSUMER.MSG.NEXT.";
pub(crate) const ACK: &[u8] = b"$JS.ACK.";
/// The start of an ack that also pulls.
pub(crate) const NEXT_AFTER_ACK: &[u8] = b"+NXT";
/// The numbers at the end of an ack subject.
const ACK_NUMBERS: usize = 5;
/// The prefix of the chunks of a backup that a client restores.
pub(crate) const RESTORE: &[u8] = b"$JS.SNAPSHOT.RESTORE.";
pub(crate) const MONITORING: &[u8] = b"$SYS.REQ.";
pub(crate) const INBOX: &[u8] = b"_INBOX.";
/// The prefix of the reply subjects of requests that have crossed into another account.
pub(crate) const SERVICE_REPLY: &[u8] = b"_R_.";
/// The subject of a callout's requests, and the prefix of its responses.
pub(crate) const CALLOUT_REQUEST: &[u8] = b"$SYS.REQ.USER.AUTH";
pub(crate) const CALLOUT_RESPONSE: &[u8] = b"$SYS._INBOX.";
/// The prefix that a nats-server with gateways gives to reply subjects, and its length with two hashes.
pub(crate) const GATEWAY: &[u8] = b"_GR_.";
const GATEWAY_LENGTH: usize = 19;
/// That prefix in nats-server's early releases.
const EARLY_GATEWAY: &[u8] = b"$GR.";

pub(crate) fn has_gateway_prefix(subject: &[u8]) -> bool {
    subject.starts_with(GATEWAY) || subject.starts_with(EARLY_GATEWAY)
}

/// The subject to which a gateway delivers a message. Each gateway on its way may remove one prefix.
#[inline]
pub(crate) fn without_gateway(mut subject: &[u8]) -> &[u8] {
    while subject.starts_with(GATEWAY) && subject.len() > GATEWAY_LENGTH {
        subject = &subject[GATEWAY_LENGTH..];
    }
    subject
}

pub(crate) fn has_empty_token(subject: &[u8]) -> bool {
    let is_empty_from = |start: usize| subject.get(start).is_none_or(|byte| *byte == b'.');
    is_empty_from(0) || memchr::memchr_iter(b'.', subject).any(|dot| is_empty_from(dot + 1))
}

pub(crate) fn is_of_bucket(subject: &[u8]) -> bool {
    subject.starts_with(b"$KV.") || subject.starts_with(b"$OBJ.")
}

/// Whether a subject is that of one of these calls of the API.
pub(crate) fn is_call<const N: usize>(subject: &[u8], calls: [&[u8]; N]) -> bool {
    subject.strip_prefix(API).is_some_and(|rest| calls.iter().any(|call| rest.starts_with(call)))
}

/// Whether only JetStream can have named this as a reply subject.
pub(crate) fn is_ack(subject: &[u8]) -> bool {
    subject.starts_with(ACK) || subject.starts_with(b"$JS.FC.")
}

/// An ack subject up to its consumer's name, and any other subject as it is.
pub(crate) fn without_ack_numbers(subject: &[u8]) -> &[u8] {
    let numbers = if subject.starts_with(ACK) { ACK_NUMBERS } else { 0 };
    subject.rsplitn(numbers + 1, |byte| *byte == b'.').last().unwrap_or_default()
}

/// `STREAM.CONSUMER` from the subject of a pull or an ack.
pub(crate) fn consumer_of(subject: &[u8]) -> &[u8] {
    let subject = without_ack_numbers(subject);
    memchr::memrchr_iter(b'.', subject).nth(1).map_or(subject, |dot| &subject[dot + 1..])
}

/// The stream and the consumer in an ack subject.
pub(crate) fn names_in(ack: &[u8]) -> Option<(&[u8], &[u8])> {
    let names = consumer_of(ack.starts_with(ACK).then_some(ack)?);
    memchr::memchr(b'.', names).map(|dot| (&names[..dot], &names[dot + 1..]))
}

/// Whether a message asks a consumer for messages, under any prefix that an import may replace.
pub(crate) fn is_pull(subject: &[u8], payload: &[u8]) -> bool {
    memchr::memmem::find(subject, b".CONSUMER.MSG.NEXT.").is_some()
        || subject.starts_with(ACK) && payload.starts_with(NEXT_AFTER_ACK)
}

/// Whether a message to this subject would direct JetStream. Upstream: `jsReservedKind`.
pub(crate) fn is_for_jetstream(subject: &[u8]) -> bool {
    let Some(rest) = subject.strip_prefix(b"$JS.") else { return false };
    let mut tokens = rest.split(|byte| *byte == b'.');
    matches!(tokens.next(), Some(b"API" | b"ACK" | b"FC" | b"SNAPSHOT"))
        || tokens.next() == Some(b"API")
}

/// Removes a JetStream domain from a subject that names it.
#[inline]
pub(crate) fn without_domain(domain: &str, subject: &[u8]) -> Option<Vec<u8>> {
    if domain.is_empty() {
        return None;
    }
    let rest = subject.strip_prefix(b"$JS.")?.strip_prefix(domain.as_bytes())?;
    let rest = rest.strip_prefix(b".API.")?;
    Some([if is_of_bucket(rest) { b"" } else { API }, rest].concat())
}
