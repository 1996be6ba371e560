//! The test's own functions on subjects, so that a fault in the router's cannot hide itself.

/// The prefix that a nats-server with gateways gives to reply subjects.
pub(crate) const GATEWAY: &str = "_GR_.cccccc.ssssss.";
/// The filter to which such a server subscribes.
pub(crate) const GATEWAYS: &str = "_GR_.>";
/// The prefix of the reply subject of a request that has crossed a service import.
pub(crate) const SERVICE_REPLY: &str = "_R_.";
pub(crate) const CALLOUT_REQUEST: &str = "$SYS.REQ.USER.AUTH";
pub(crate) const CALLOUT_REPLIES: &str = "$SYS._INBOX.*";
pub(crate) const PULL: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";
pub(crate) const ACK: &str = "$JS.ACK.S.C.1.2.3.4.5";
/// The name of every queue group.
pub(crate) const GROUP: &str = "g";

/// Whether a filter matches a subject, or all subjects of another filter.
pub(crate) fn covers(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for wanted in filter.split('.') {
        match (wanted, tokens.next()) {
            (">", Some(_)) => return true,
            ("*", Some(token)) if token != ">" => {}
            (_, Some(token)) if token == wanted => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

pub(crate) fn any_covers(filters: &[String], subject: &str) -> bool {
    filters.iter().any(|filter| covers(filter, subject))
}

/// The new name of a subject, if `from` matches it. A `*` can only be the last token of both filters.
pub(crate) fn renamed(subject: &str, from: &str, to: &str) -> Option<String> {
    let last = subject.rsplit('.').next()?;
    covers(from, subject).then(|| to.replace('*', last))
}

pub(crate) fn without_gateway(subject: &str) -> &str {
    subject.strip_prefix(GATEWAY).unwrap_or(subject)
}
