//! The subjects of stream and consumer info requests, and which replica responds to them.
//!
//! Invariant: the leader responds at once. If there is no leader, every member responds after 500
//! ms, so that a newly elected leader's response arrives first, but only if it has run long enough
//! to have learned of a leader. Other members do not respond.
//!
//! Upstream: `handleClusterStreamInfoRequest`, `processClusterStreamInfoRequest` and
//! `isGroupLeaderless` in `server/jetstream_cluster.go`.

use alloc::collections::VecDeque;
use alloc::string::String;

use crate::ids::PeerId;
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wire::{ClientInfo, GoTime};

/// The delay before a member of a leaderless group responds.
const LEADERLESS_DELAY: Duration = Duration::from_millis(500);

/// The stream or consumer that an info request is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topic {
    /// The account; empty if there is none.
    pub account: String,
    /// The stream.
    pub stream: String,
    /// The consumer name, if the group replicates a consumer.
    pub consumer: Option<String>,
    /// The creation time of the stream or consumer.
    pub created: GoTime,
}

impl Topic {
    /// The subject of its info requests.
    pub(crate) fn subject(&self) -> Subject {
        match &self.consumer {
            Some(consumer) => consumer_info_subject(&self.account, &self.stream, consumer),
            None => info_subject(&self.account, &self.stream),
        }
    }
}

/// The subject of info requests to a stream's replicas. An empty account means nats-server's global
/// account.
pub fn info_subject(account: &str, stream: &str) -> Subject {
    subject::stream_info(account_token(account), stream)
}

/// The subject of info requests to a consumer's replicas.
pub(crate) fn consumer_info_subject(account: &str, stream: &str, consumer: &str) -> Subject {
    subject::consumer_info(account_token(account), stream, consumer)
}

const fn account_token(account: &str) -> &str {
    if account.is_empty() { ClientInfo::GLOBAL_ACCOUNT } else { account }
}

/// A member's state when an info request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standing {
    /// This member.
    pub me: PeerId,
    /// The leader, as far as this member knows.
    pub leader: Option<PeerId>,
    /// Whether this member has known a leader since it opened the group.
    pub had_leader: bool,
    /// When this member opened the group, in the current run of its server.
    pub opened: Time,
    /// When the server started.
    pub started: Time,
}

impl Standing {
    /// Whether the group is known to have no leader. Upstream: `isGroupLeaderless`.
    fn is_leaderless(&self, now: Time, lost_quorum: Duration) -> bool {
        let long = |since| now.since(since) > lost_quorum;
        self.leader.is_none() && (long(self.opened) || self.had_leader && long(self.started))
    }
}

/// Info requests whose response is delayed.
#[derive(Debug, Default)]
pub(crate) struct InfoRequests {
    waiting: VecDeque<(Time, Subject)>,
}

impl InfoRequests {
    /// Handles an info request. Returns its reply subject if the response is due at once.
    ///
    /// A member must run for `lost_quorum` before it concludes that there is no leader. At most
    /// `max_waiting` requests are queued; further ones get no response.
    pub(crate) fn asked(
        &mut self,
        now: Time,
        reply: Subject,
        standing: Standing,
        lost_quorum: Duration,
        max_waiting: usize,
    ) -> Option<Subject> {
        match standing.leader {
            Some(leader) if leader == standing.me => return Some(reply),
            None if standing.is_leaderless(now, lost_quorum)
                && self.waiting.len() < max_waiting =>
            {
                self.waiting.push_back((now + LEADERLESS_DELAY, reply));
            }
            _ => {}
        }
        None
    }

    /// Takes the reply subject of the next request whose delay has elapsed.
    pub(crate) fn due(&mut self, now: Time) -> Option<Subject> {
        self.waiting.pop_front_if(|(due, _)| *due <= now).map(|(_, reply)| reply)
    }

    /// When the next response is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.waiting.front().map(|(due, _)| *due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_waited_for_only_by_who_could_not_have_heard_of_one() {
        let at = |second: u64| Time::from_nanos(second * 1_000_000_000);
        let me = PeerId::from_name("n1");
        let leaderless = |had_leader, opened, started| {
            let (opened, started) = (at(opened), at(started));
            let standing = Standing { me, leader: None, had_leader, opened, started };
            standing.is_leaderless(at(100), Duration::from_secs(10))
        };
        // A group that was opened long ago, a new one, one that had a leader, and so with a new server.
        assert!(leaderless(false, 89, 80));
        assert!(!leaderless(false, 95, 80));
        assert!(leaderless(true, 95, 80));
        assert!(!leaderless(true, 95, 95));
    }
}
