//! The subjects that a node draws at random.

use alloc::format;

use super::{IN_PARTS, RAFT_CATCHUP, RAFT_REPLY, SYNC, SYNC_REPLY, Subject, join, sync_reply};
use crate::ids::PeerId;
use crate::internal::random::Random;

/// A new inbox for responses to append entries and vote requests.
pub fn raft_reply(random: &mut Random) -> Subject {
    join(RAFT_REPLY, &random.inbox_token())
}

/// A new inbox for a catchup of a group's log.
pub fn raft_catchup(random: &mut Random) -> Subject {
    join(RAFT_CATCHUP, &random.inbox_token())
}

/// A new inbox for a log catchup that may start with a snapshot in parts. nats-server treats it
/// like any other inbox.
pub fn raft_catchup_in_parts(random: &mut Random) -> Subject {
    let mut last = random.inbox_token().to_vec();
    last.extend_from_slice(IN_PARTS.as_bytes());
    join(RAFT_CATCHUP, &last)
}

/// Joins `prefix`, a dot and eight random base-62 digits. Upstream: `syncSubject`.
pub fn sync_subject(prefix: &str, random: &mut Random) -> Subject {
    join(&format!("{prefix}."), &random.inbox_token())
}

/// A new subject for a stream's catchup requests.
pub fn sync_subject_for_stream(random: &mut Random) -> Subject {
    sync_subject(SYNC.trim_end_matches('.'), random)
}

/// A new inbox for a stream's catchup.
pub fn sync_reply_subject(random: &mut Random) -> Subject {
    sync_reply(random.inbox_token())
}

/// A new inbox for responses to stream info requests.
pub fn info_reply_subject(random: &mut Random) -> Subject {
    join(SYNC_REPLY, &random.inbox_token())
}

/// A new inbox at which a mirror or source in `account` receives API responses about its consumer
/// on the origin `stream` in `domain`. Upstream: `infoReplySubject`.
pub fn api_reply(
    domain: Option<&str>,
    account: &str,
    (stream, consumer): (&str, &str),
    random: &mut Random,
) -> Subject {
    let (domain, account) = (domain.unwrap_or("_"), PeerId::from_name(account));
    sync_subject(&format!("{SYNC_REPLY}{domain}.{account}.{stream}.{consumer}"), random)
}
