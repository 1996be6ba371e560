//! Where the members of a stream or consumer are asked about it, and who of them answers.
//!
//! The rule: who leads answers at once. While nobody leads, every member answers half a second later, so
//! that a new leader comes first; not before it could have heard of one. All others are silent.
//!
//! Upstream: `handleClusterStreamInfoRequest`, `processClusterStreamInfoRequest` and
//! `isGroupLeaderless` in `server/jetstream_cluster.go`.

use alloc::collections::VecDeque;
use alloc::string::String;

use crate::ids::PeerId;
use crate::subject::{self, Subject};
use crate::time::{Duration, Time};
use crate::wire::{ClientInfo, GoTime};

/// How long who does not lead waits before it answers.
const LEADERLESS_DELAY: Duration = Duration::from_millis(500);

/// What the members of a group are asked about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// The account; empty if there is none.
    pub account: String,
    /// The stream.
    pub stream: String,
    /// Its consumer, if that is what they replicate.
    pub consumer: Option<String>,
    /// When it was created.
    pub created: GoTime,
}

impl Topic {
    /// Where they are asked.
    pub fn subject(&self) -> Subject {
        match &self.consumer {
            Some(consumer) => consumer_info_subject(&self.account, &self.stream, consumer),
            None => info_subject(&self.account, &self.stream),
        }
    }
}

/// The subject on which the members of a stream are asked about it. Without an account it belongs to
/// upstream's global one.
pub fn info_subject(account: &str, stream: &str) -> Subject {
    subject::stream_info(account_token(account), stream)
}

/// The subject on which the members of a consumer are asked about it.
pub fn consumer_info_subject(account: &str, stream: &str, consumer: &str) -> Subject {
    subject::consumer_info(account_token(account), stream, consumer)
}

const fn account_token(account: &str) -> &str {
    if account.is_empty() { ClientInfo::GLOBAL_ACCOUNT } else { account }
}

/// How a member stands when it is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// This member.
    pub me: PeerId,
    /// Who leads, as far as it knows.
    pub leader: Option<PeerId>,
    /// Whether it has known of anybody since it is a member.
    pub had_leader: bool,
    /// Since when it is a member, in this run of its server.
    pub opened: Time,
    /// Since when its server runs.
    pub started: Time,
}

impl Standing {
    /// Whether it is known that nobody leads. Upstream: `isGroupLeaderless`.
    fn is_leaderless(&self, now: Time, lost_quorum: Duration) -> bool {
        let long = |since| now.since(since) > lost_quorum;
        self.leader.is_none() && (long(self.opened) || self.had_leader && long(self.started))
    }
}

/// Questions that wait for their answer.
#[derive(Debug, Default)]
pub struct InfoRequests {
    waiting: VecDeque<(Time, Subject)>,
}

impl InfoRequests {
    /// A question came. Gives its inbox back if it is to be answered at once.
    ///
    /// `lost_quorum` is how long a server has to run before it knows that it hears of no leader; at most
    /// `most` questions wait, further ones are not answered.
    pub fn asked(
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

    /// A question whose time has come.
    pub fn due(&mut self, now: Time) -> Option<Subject> {
        self.waiting.pop_front_if(|(due, _)| *due <= now).map(|(_, reply)| reply)
    }

    /// When the next answer is due.
    pub fn deadline(&self) -> Option<Time> {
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
