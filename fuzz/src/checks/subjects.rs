//! Checks of subjects and filters.

use bytes::Bytes;
use jetwake::subject::{self, Kind, Subject};
use jetwake::subject_transform::Transform;

/// A subject taken apart must be the one that its parts make; and what a filter takes must agree
/// with the rule said plainly.
pub fn subject(input: &[u8]) {
    let given = Subject::from_bytes(Bytes::copy_from_slice(input));
    if let Some(kind) = Kind::parse(&given) {
        let rebuilt = rebuilt(&kind);
        let rest =
            input.strip_prefix(&rebuilt.as_bytes()[..]).expect("the parts begin the subject");
        // The kind of a reply subject leaves out its round of linearizable reads.
        let round = rest.strip_prefix(b".").filter(|_| matches!(kind, Kind::RaftReply(_)));
        assert!(
            round.unwrap_or(rest).iter().all(|byte| round.is_some() && byte.is_ascii_digit()),
            "from {kind:?}"
        );
    }
    // A filter before a space, and a subject behind it.
    let (filter, name) = match input.iter().position(|byte| *byte == b' ') {
        Some(space) => (&input[..space], &input[space + 1..]),
        None => (input, input),
    };
    if subject::is_valid_publish(name) {
        assert!(subject::is_valid_filter(name), "a literal subject is a filter");
        assert!(subject::matches(name, name), "a subject takes itself");
        assert!(subject::matches(b">", name), "everything is taken");
        if subject::is_valid_filter(filter) {
            let tokens = |bytes: &[u8]| bytes.split(|b| *b == b'.').map(<[u8]>::to_vec).collect();
            let (wanted, has): (Vec<_>, Vec<_>) = (tokens(filter), tokens(name));
            assert_eq!(subject::matches(filter, name), takes(&wanted, &has));
        }
    }
}

/// The subject that the parts make.
fn rebuilt(kind: &Kind) -> Subject {
    let inbox = |prefix: &str, token: &[u8; 8]| {
        Subject::from_bytes(Bytes::from([prefix.as_bytes(), token].concat()))
    };
    match kind {
        Kind::AppendEntry(group) => subject::append_entry(group),
        Kind::Vote(group) => subject::vote(group),
        Kind::Proposal(group) => subject::proposal(group),
        Kind::RemovePeer(group) => subject::remove_peer(group),
        Kind::RaftReply(token) => inbox("$NRG.R.", token),
        Kind::RaftCatchup(token) => inbox("$NRG.CR.", token),
        Kind::RaftCatchupInParts(token) => {
            Subject::from_bytes(Bytes::from([&b"$NRG.CR."[..], token, b".P"].concat()))
        }
        Kind::CatchupProgress(token) => inbox("$NRG.CP.", token),
        Kind::Sync(token) => inbox("$JSC.SYNC.", token),
        Kind::SyncReply(token) => inbox("$JSC.R.", token),
        Kind::ApiReply { domain, account, stream, consumer, token } => {
            let [account, token] =
                [account, token].map(|digits| str::from_utf8(digits).expect("digits"));
            Subject::from(format!("$JSC.R.{domain}.{account}.{stream}.{consumer}.{token}"))
        }
        Kind::Comparison(token) => subject::comparison(&inbox("$JSC.SYNC.", token)),
        Kind::StreamInfo { account, stream } => subject::stream_info(account, stream),
        Kind::ConsumerInfo { account, stream, consumer } => {
            subject::consumer_info(account, stream, consumer)
        }
        Kind::AccountUsage { account, server } => subject::account_usage(account, *server),
        Kind::Report(report) => report.subject(),
        Kind::SyncAck { token, bytes: None } => subject::sync_ack_wildcard(*token),
        Kind::SyncAck { token, bytes: Some(bytes) } => subject::sync_ack_with(*token, *bytes),
    }
}

/// The rule of filters, token by token.
fn takes(wanted: &[Vec<u8>], has: &[Vec<u8>]) -> bool {
    match (wanted, has) {
        ([], []) => true,
        ([last], [_, ..]) if last == b">" => true,
        ([first, wanted @ ..], [token, has @ ..]) => {
            (first == b"*" || first == token) && takes(wanted, has)
        }
        _ => false,
    }
}

/// Takes three lines: a transform's source, its destination and a subject. The transform applies to
/// the subjects that match its source, and only a random one depends on the seed.
pub fn subject_transform(input: &[u8]) {
    let mut lines = input.splitn(3, |byte| *byte == b'\n');
    let [source, destination, name] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let [source, destination] = [source, destination].map(String::from_utf8_lossy);
    let Ok(Some(transform)) = Transform::new(&source, &destination) else { return };
    let result = transform.apply(name, 0);
    assert!(transform.apply(name, u64::MAX) == result || transform.is_random());
    let source = if source.is_empty() { ">" } else { &source };
    let is_identity = source == ">" && destination == ">";
    assert_eq!(result != Ok(None), subject::matches(source.as_bytes(), name) && !is_identity);
}
