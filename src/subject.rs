//! Subjects: the addresses of messages between peers, and those that clients publish to.
//!
//! Upstream: `server/raft.go` (`$NRG`), `syncSubject` and related functions in
//! `server/jetstream_cluster.go` (`$JSC`), and `server/sublist.go` for the validity of client
//! subjects.

use alloc::format;
use alloc::string::String;
use core::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::ids::{GroupName, PeerId};

pub(crate) mod inboxes;
pub(crate) mod listener;

/// A subject, as bytes. Cloning does not allocate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Subject(Bytes);

impl Subject {
    /// Wraps the bytes without validating them. They are interpreted where the subject is used.
    pub const fn from_bytes(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// A subject known at compile time.
    pub const fn from_static(text: &'static str) -> Self {
        Self(Bytes::from_static(text.as_bytes()))
    }

    /// The subject with its last token replaced by `*`, or `None` if it has only one token.
    pub fn with_last_wildcard(&self) -> Option<Self> {
        let dot = self.0.iter().rposition(|byte| *byte == b'.')?;
        let mut bytes = BytesMut::with_capacity(dot + 2);
        bytes.put_slice(&self.0[..=dot]);
        bytes.put_u8(b'*');
        Some(Self(bytes.freeze()))
    }

    /// The subject's bytes on the wire.
    pub const fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl From<String> for Subject {
    fn from(text: String) -> Self {
        Self(Bytes::from(text.into_bytes()))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Subject({self})")
    }
}

/// Eight base-62 digits that make an inbox unique.
pub type Token = [u8; 8];

const APPEND_ENTRY: &str = "$NRG.AE.";
const VOTE: &str = "$NRG.V.";
const PROPOSAL: &str = "$NRG.P.";
const REMOVE_PEER: &str = "$NRG.RP.";
const RAFT_REPLY: &str = "$NRG.R.";
const RAFT_CATCHUP: &str = "$NRG.CR.";
/// The suffix of the catchup inbox of a follower that accepts snapshots in parts.
const IN_PARTS: &str = ".P";
const CATCHUP_PROGRESS: &str = "$NRG.CP.";
const SYNC: &str = "$JSC.SYNC.";
const SYNC_REPLY: &str = "$JSC.R.";
const SYNC_ACK: &str = "$JSC.ACK.";
const COMPARISON: &str = "$JSC.DIGEST.";
const STREAM_INFO: &str = "$JSC.SI.";
const CONSUMER_INFO: &str = "$JSC.CI.";
const ACCOUNT_USAGE: &str = "$JSC.ARU.";

/// The types of report that servers send to the meta leader about their assignments. Each has its
/// own subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// A stream could not be created or updated.
    StreamResult,
    /// A consumer could not be created or updated.
    ConsumerResult,
    /// A stream's actual and desired members. Since nats-server 2.15.
    StreamReconcile,
    /// A consumer's actual and desired members. Since nats-server 2.15.
    ConsumerReconcile,
    /// A consumer exists that has no assignment. Since nats-server 2.15.
    ConsumerCreate,
    /// A consumer should be deleted. Since nats-server 2.15.
    ConsumerDelete,
}

impl Report {
    /// All report types.
    pub const ALL: [Self; 6] = [
        Self::StreamResult,
        Self::ConsumerResult,
        Self::StreamReconcile,
        Self::ConsumerReconcile,
        Self::ConsumerCreate,
        Self::ConsumerDelete,
    ];

    /// The subject to which this report is sent.
    pub const fn subject(self) -> Subject {
        Subject::from_static(self.as_str())
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::StreamResult => "$SYS.JSC.STREAM.ASSIGNMENT.RESULT",
            Self::ConsumerResult => "$SYS.JSC.CONSUMER.ASSIGNMENT.RESULT",
            Self::StreamReconcile => "$SYS.JSC.STREAM.ASSIGNMENT.RECONCILE",
            Self::ConsumerReconcile => "$SYS.JSC.CONSUMER.ASSIGNMENT.RECONCILE",
            Self::ConsumerCreate => "$SYS.JSC.CONSUMER.ASSIGNMENT.CREATE",
            Self::ConsumerDelete => "$SYS.JSC.CONSUMER.ASSIGNMENT.DELETE",
        }
    }
}

/// A parsed peer-to-peer subject. `G` is the type of a group's name, and `N` that of all other
/// names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind<G = GroupName, N = String> {
    /// Append entries for a group.
    AppendEntry(G),
    /// Vote requests for a group.
    Vote(G),
    /// Proposals forwarded to a group's leader.
    Proposal(G),
    /// Requests to remove a peer, forwarded to a group's leader.
    RemovePeer(G),
    /// Responses to append entries or vote requests. While a jetwake leader confirms linearizable
    /// reads, the number of its round follows the token.
    RaftReply(Token),
    /// Append entries for a follower that catches up with its group's log.
    RaftCatchup(Token),
    /// Like `RaftCatchup`, for a jetwake follower, which accepts large snapshots in parts.
    RaftCatchupInParts(Token),
    /// A follower's catchup progress, reported to the leader. It does not count towards a quorum.
    CatchupProgress(Token),
    /// Requests for a stream's catchup.
    Sync(Token),
    /// A stream catchup's messages, or responses to a stream info request. nats-server uses the
    /// same prefix for both.
    SyncReply(Token),
    /// API responses from an origin stream, or its server, to a mirror or source. The inbox names
    /// the request's target. Servers since 2.15 use such inboxes if `js_api_reply_v2` is enabled.
    ApiReply {
        /// The origin's domain, or `_` for the requester's own.
        domain: N,
        /// The requester's account, hashed in the same way as a server name to a peer id.
        account: Token,
        /// The origin stream.
        stream: N,
        /// The consumer that reads the origin.
        consumer: N,
        /// Makes the inbox unique.
        token: Token,
    },
    /// Acknowledgements of a stream's catchup.
    SyncAck {
        /// Identifies the catchup.
        token: Token,
        /// The number of bytes acknowledged, or `None` in the wildcard form used for subscribing.
        bytes: Option<u64>,
    },
    /// Consistency checks between a stream's replicas. Only jetwake nodes subscribe to it.
    Comparison(Token),
    /// Info requests to a stream's members.
    StreamInfo {
        /// The account of the stream.
        account: N,
        /// The stream.
        stream: N,
    },
    /// Info requests to a consumer's members.
    ConsumerInfo {
        /// The account of the consumer's stream.
        account: N,
        /// Its stream.
        stream: N,
        /// The consumer.
        consumer: N,
    },
    /// A server's report of an account's usage to the other servers.
    AccountUsage {
        /// The account.
        account: N,
        /// The server.
        server: PeerId,
    },
    /// A server's report to the meta leader.
    Report(Report),
}

impl Kind {
    /// Parses a peer-to-peer subject, or returns `None` for any other subject. Copies the names;
    /// [`Kind::borrowed`] does not.
    pub fn parse(subject: &Subject) -> Option<Self> {
        // `borrowed` has already validated the group's name.
        let owned = |group: &str| GroupName::new(group).ok();
        Some(match Kind::borrowed(subject)? {
            Kind::AppendEntry(group) => Self::AppendEntry(owned(group)?),
            Kind::Vote(group) => Self::Vote(owned(group)?),
            Kind::Proposal(group) => Self::Proposal(owned(group)?),
            Kind::RemovePeer(group) => Self::RemovePeer(owned(group)?),
            Kind::RaftReply(token) => Self::RaftReply(token),
            Kind::RaftCatchup(token) => Self::RaftCatchup(token),
            Kind::RaftCatchupInParts(token) => Self::RaftCatchupInParts(token),
            Kind::CatchupProgress(token) => Self::CatchupProgress(token),
            Kind::Sync(token) => Self::Sync(token),
            Kind::SyncReply(token) => Self::SyncReply(token),
            Kind::ApiReply { domain, account, stream, consumer, token } => Self::ApiReply {
                domain: domain.into(),
                account,
                stream: stream.into(),
                consumer: consumer.into(),
                token,
            },
            Kind::SyncAck { token, bytes } => Self::SyncAck { token, bytes },
            Kind::Comparison(token) => Self::Comparison(token),
            Kind::StreamInfo { account, stream } => {
                Self::StreamInfo { account: account.into(), stream: stream.into() }
            }
            Kind::ConsumerInfo { account, stream, consumer } => Self::ConsumerInfo {
                account: account.into(),
                stream: stream.into(),
                consumer: consumer.into(),
            },
            Kind::AccountUsage { account, server } => {
                Self::AccountUsage { account: account.into(), server }
            }
            Kind::Report(report) => Self::Report(report),
        })
    }
}

impl<'a> Kind<&'a str, &'a str> {
    /// Parses a peer-to-peer subject without allocating, or returns `None` for any other subject.
    pub fn borrowed(subject: &'a Subject) -> Option<Self> {
        let text = core::str::from_utf8(subject.as_bytes()).ok()?;
        let after = |prefix| text.strip_prefix(prefix);
        if let Some(rest) = text.strip_prefix("$NRG.") {
            return match rest.split_once('.')? {
                ("AE", group) => group_name(group).map(Self::AppendEntry),
                ("V", group) => group_name(group).map(Self::Vote),
                ("P", group) => group_name(group).map(Self::Proposal),
                ("RP", group) => group_name(group).map(Self::RemovePeer),
                ("R", rest) => match rest.split_once('.') {
                    Some((rest, round)) => count(round).and(token(rest)).map(Self::RaftReply),
                    None => token(rest).map(Self::RaftReply),
                },
                ("CR", rest) => match rest.strip_suffix(IN_PARTS) {
                    Some(rest) => token(rest).map(Self::RaftCatchupInParts),
                    None => token(rest).map(Self::RaftCatchup),
                },
                ("CP", rest) => token(rest).map(Self::CatchupProgress),
                _ => None,
            };
        }
        if let Some(rest) = after(SYNC_ACK) {
            let (name, bytes) = rest.split_once('.')?;
            let bytes = if bytes == "*" { None } else { Some(count(bytes)?) };
            return Some(Self::SyncAck { token: token(name)?, bytes });
        }
        if let Some(rest) = after(SYNC) {
            return token(rest).map(Self::Sync);
        }
        if let Some(rest) = after(COMPARISON) {
            return token(rest).map(Self::Comparison);
        }
        if let Some(rest) = after(SYNC_REPLY) {
            return token(rest).map(Self::SyncReply).or_else(|| Self::api_reply(rest));
        }
        let report = Report::ALL.into_iter().find(|report| report.as_str() == text);
        report.map(Self::Report).or_else(|| Self::account_subject(text))
    }

    /// Parses the part of an API reply inbox after `$JSC.R.`.
    fn api_reply(rest: &'a str) -> Option<Self> {
        if !is_valid_publish(rest.as_bytes()) {
            return None;
        }
        let mut names = rest.split('.');
        let mut next = || names.next();
        let (domain, account) = (next()?, token(next()?)?);
        let (stream, consumer, token) = (next()?, next()?, token(next()?)?);
        let at_end = next().is_none();
        at_end.then_some(Self::ApiReply { domain, account, stream, consumer, token })
    }

    /// Parses a subject that names an account. The account is the only name that may contain dots.
    fn account_subject(text: &'a str) -> Option<Self> {
        if !is_valid_publish(text.as_bytes()) {
            return None;
        }
        if let Some(rest) = text.strip_prefix(STREAM_INFO) {
            let (account, stream) = rest.rsplit_once('.')?;
            return Some(Self::StreamInfo { account, stream });
        }
        if let Some(rest) = text.strip_prefix(CONSUMER_INFO) {
            let (rest, consumer) = rest.rsplit_once('.')?;
            let (account, stream) = rest.rsplit_once('.')?;
            return Some(Self::ConsumerInfo { account, stream, consumer });
        }
        let (account, server) = text.strip_prefix(ACCOUNT_USAGE)?.rsplit_once('.')?;
        Some(Self::AccountUsage { account, server: PeerId::from_wire(token(server)?)? })
    }
}

/// Returns `text` if it is a valid group name.
fn group_name(text: &str) -> Option<&str> {
    GroupName::is_valid(text).then_some(text)
}

/// Parses eight base-62 digits.
fn token(text: &str) -> Option<Token> {
    let token = Token::try_from(text.as_bytes()).ok()?;
    token.iter().all(u8::is_ascii_alphanumeric).then_some(token)
}

/// Parses a decimal number as Go prints it: digits only, without leading zeros.
fn count(text: &str) -> Option<u64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let leading_zero = text.len() > 1 && text.starts_with('0');
    if digits && !leading_zero { text.parse().ok() } else { None }
}

/// Joins a prefix and the last token, with one allocation.
fn join(prefix: &str, last: &[u8]) -> Subject {
    let mut subject = BytesMut::with_capacity(prefix.len() + last.len());
    subject.put_slice(prefix.as_bytes());
    subject.put_slice(last);
    Subject(subject.freeze())
}

/// The subject for a group's append entries.
pub fn append_entry(group: &GroupName) -> Subject {
    join(APPEND_ENTRY, group.as_str().as_bytes())
}

/// Whether a subject is that of any group's append entries.
pub(crate) fn is_append_entry(subject: &Subject) -> bool {
    subject.as_bytes().starts_with(APPEND_ENTRY.as_bytes())
}

/// The subject for a group's vote requests.
pub fn vote(group: &GroupName) -> Subject {
    join(VOTE, group.as_str().as_bytes())
}

/// The subject for proposals forwarded to a group's leader.
pub fn proposal(group: &GroupName) -> Subject {
    join(PROPOSAL, group.as_str().as_bytes())
}

/// The subject for requests to remove a peer from a group.
pub fn remove_peer(group: &GroupName) -> Subject {
    join(REMOVE_PEER, group.as_str().as_bytes())
}

/// The subject below the inbox `replies` on which followers confirm one round of linearizable reads,
/// or the wildcard for all rounds.
pub(crate) fn round_reply(replies: &Subject, round: Option<u64>) -> Subject {
    Subject::from(match round {
        Some(round) => format!("{replies}.{round}"),
        None => format!("{replies}.*"),
    })
}

/// The round that `subject` names, if it is a [`round_reply`] of the inbox `replies`.
pub(crate) fn round_of(replies: &Subject, subject: &Subject) -> Option<u64> {
    let round = subject.0.strip_prefix(&replies.0[..])?.strip_prefix(b".")?;
    count(core::str::from_utf8(round).ok()?)
}

/// Whether the follower with this catchup inbox accepts snapshots in parts.
pub fn takes_parts(inbox: &Subject) -> bool {
    matches!(Kind::borrowed(inbox), Some(Kind::RaftCatchupInParts(_)))
}

/// The inbox at which a leader receives its followers' catchup progress. It has the same token as
/// the reply inbox `replies`. Servers since 2.15 report progress only to such inboxes.
pub fn catchup_progress(replies: &Subject) -> Subject {
    let token = replies.as_bytes().strip_prefix(RAFT_REPLY.as_bytes()).unwrap_or_default();
    join(CATCHUP_PROGRESS, token)
}

/// The subject on which a jetwake leader takes requests for the lost entries of log catchups.
pub(crate) fn log_resends(group: &GroupName, leader: PeerId) -> Subject {
    join(CATCHUP_PROGRESS, PeerId::from_name(&format!("{group} {leader}")).as_bytes())
}

/// The inbox of a stream catchup with this token.
pub(crate) fn sync_reply(token: Token) -> Subject {
    join(SYNC_REPLY, &token)
}

/// The token of a stream catchup's inbox.
pub(crate) fn sync_reply_token(inbox: &Subject) -> Option<Token> {
    if let Some(Kind::SyncReply(token)) = Kind::borrowed(inbox) { Some(token) } else { None }
}

/// Whether `subject` is an inbox for catchup progress only.
pub fn is_catchup_progress(subject: &Subject) -> bool {
    subject.as_bytes().starts_with(CATCHUP_PROGRESS.as_bytes())
}

/// The subject for consistency checks of the stream whose catchup subject is `sync`.
pub fn comparison(sync: &Subject) -> Subject {
    let token = sync.as_bytes().strip_prefix(SYNC.as_bytes()).unwrap_or_default();
    join(COMPARISON, token)
}

/// The subject for info requests to a stream's members.
pub fn stream_info(account: &str, stream: &str) -> Subject {
    Subject::from(format!("{STREAM_INFO}{account}.{stream}"))
}

/// The subject for info requests to a consumer's members.
pub fn consumer_info(account: &str, stream: &str, consumer: &str) -> Subject {
    Subject::from(format!("{CONSUMER_INFO}{account}.{stream}.{consumer}"))
}

/// The subject on which `server` reports an account's usage.
pub fn account_usage(account: &str, server: PeerId) -> Subject {
    Subject::from(format!("{ACCOUNT_USAGE}{account}.{server}"))
}

/// The wildcard that matches all acknowledgements of the catchup identified by `token`.
pub fn sync_ack_wildcard(token: Token) -> Subject {
    sync_ack(token, b"*")
}

/// The subject that acknowledges `bytes` bytes of the catchup identified by `token`.
pub fn sync_ack_with(token: Token, bytes: u64) -> Subject {
    let mut digits = [0; 20];
    sync_ack(token, decimal(bytes, &mut digits))
}

fn sync_ack(token: Token, last: &[u8]) -> Subject {
    let mut subject = BytesMut::with_capacity(SYNC_ACK.len() + token.len() + 1 + last.len());
    subject.put_slice(SYNC_ACK.as_bytes());
    subject.put_slice(&token);
    subject.put_u8(b'.');
    subject.put_slice(last);
    Subject(subject.freeze())
}

/// Writes a number's digits at the end of `buffer`, and returns them.
fn decimal(mut number: u64, buffer: &mut [u8; 20]) -> &[u8] {
    let mut start = buffer.len();
    for digit in buffer.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
        start -= 1;
        if number == 0 {
            break;
        }
    }
    &buffer[start..]
}

/// Whether a client may publish to the subject. No token may be empty or a wildcard, or contain a
/// space, tab, line break, form feed or NUL. The subject need not be UTF-8.
pub fn is_valid_publish(subject: &[u8]) -> bool {
    !subject.is_empty()
        && subject
            .split(|byte| *byte == b'.')
            .all(|token| !matches!(token, b"" | b"*" | b">") && is_plain(token))
}

/// Whether the filter is valid for a subscription or a stream. The rules are those of
/// [`is_valid_publish`], except that any token may be `*` and the last may be `>`.
pub fn is_valid_filter(filter: &[u8]) -> bool {
    let mut tokens = filter.split(|byte| *byte == b'.').peekable();
    while let Some(token) = tokens.next() {
        if token.is_empty() || !is_plain(token) || token == b">" && tokens.peek().is_some() {
            return false;
        }
    }
    !filter.is_empty()
}

/// Whether the token has none of the bytes that nats-server forbids.
fn is_plain(token: &[u8]) -> bool {
    !token.iter().any(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0c | 0))
}

/// Whether a valid filter matches a valid subject. `*` matches one token, and a final `>` one or
/// more.
pub fn matches(filter: &[u8], subject: &[u8]) -> bool {
    let mut expected = filter.split(|byte| *byte == b'.');
    let mut actual = subject.split(|byte| *byte == b'.');
    loop {
        match (expected.next(), actual.next()) {
            (None, None) => return true,
            (Some(b">"), Some(_)) => return true,
            (Some(b"*"), Some(_)) => {}
            (Some(expected), Some(actual)) if expected == actual => {}
            _ => return false,
        }
    }
}

/// Whether `of` matches every subject that `filter` matches. Upstream: `subjectIsSubsetMatch`.
pub fn is_subset(filter: &[u8], of: &[u8]) -> bool {
    let mut outer = of.split(|byte| *byte == b'.');
    let mut inner = filter.split(|byte| *byte == b'.');
    loop {
        match (outer.next(), inner.next()) {
            (None, None) => return true,
            (Some(b">"), Some(_)) => return true,
            (_, Some(b">")) => return false,
            (Some(b"*"), Some(_)) => {}
            (Some(outer), Some(inner)) if outer == inner && inner != b"*" => {}
            _ => return false,
        }
    }
}

/// Whether some subject matches both filters. Upstream: `SubjectsCollide`.
pub fn collide(one: &[u8], other: &[u8]) -> bool {
    let mut left = one.split(|byte| *byte == b'.');
    let mut right = other.split(|byte| *byte == b'.');
    loop {
        match (left.next(), right.next()) {
            (None, None) => return true,
            (Some(b">"), Some(_)) | (Some(_), Some(b">")) => return true,
            (Some(b"*"), Some(_)) | (Some(_), Some(b"*")) => {}
            (Some(left), Some(right)) if left == right => {}
            _ => return false,
        }
    }
}
