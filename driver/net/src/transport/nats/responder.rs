//! Which node answers a question of a NATS client.
//!
//! The rule: who leads a stream answers what is asked about it, at once. While nobody leads it, all that keep it
//! answer half a second later, so that a new leader comes first; not before they could have heard of one. What
//! concerns no stream is answered in the same way by who leads the first stream that a node knows to be led. Who
//! asked takes the first answer.
//!
//! Upstream: `isGroupLeaderless` and `sendDelayedAPIErrResponse`; there the leader of the meta group answers what
//! concerns no stream.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_nats::Message;
use jetwake::command::Role;
use tokio::time::{Instant, sleep_until};

use crate::transport::Bounds;

/// How long who does not lead waits before it answers.
const RESPONSE_DELAY: Duration = Duration::from_millis(500);

/// Who leads a stream, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Leader {
    /// It does not keep the stream, or has not read its disk.
    #[default]
    Unknown,
    /// It has just started, and could not have heard of anybody.
    Starting,
    Nowhere,
    Elsewhere,
    Here,
}

/// When a node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Respond {
    /// At once.
    Now,
    /// If nobody leads a while later either.
    Later,
    /// Another does.
    Never,
}

/// Who leads the streams of the cluster, in their order.
#[derive(Debug)]
pub(super) struct StreamLeaders {
    streams: Mutex<Vec<Leader>>,
}

impl StreamLeaders {
    pub(super) fn new(streams: usize) -> Self {
        Self { streams: Mutex::new(vec![Leader::default(); streams]) }
    }

    /// This node has a role in a stream, and knows a leader or none; whether it leads now, if that is news.
    pub(super) fn note(&self, index: usize, role: Role, has_leader: bool) -> Option<bool> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let before = streams[index];
        let now = match (role, has_leader, before) {
            (Role::Leader, ..) => Leader::Here,
            (_, true, _) => Leader::Elsewhere,
            (_, false, Leader::Unknown) => Leader::Starting,
            (_, false, _) => Leader::Nowhere,
        };
        streams[index] = now;
        ((now == Leader::Here) != (before == Leader::Here)).then_some(now == Leader::Here)
    }

    /// When it answers what is asked about a stream.
    pub(super) fn for_stream(&self, index: usize) -> Respond {
        match self.streams.lock().unwrap_or_else(PoisonError::into_inner)[index] {
            Leader::Here => Respond::Now,
            Leader::Nowhere => Respond::Later,
            Leader::Unknown | Leader::Starting | Leader::Elsewhere => Respond::Never,
        }
    }

    /// When it answers what concerns no stream.
    pub(super) fn for_cluster(&self) -> Respond {
        let streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let led = streams.iter().position(|led| matches!(led, Leader::Here | Leader::Elsewhere));
        match led {
            Some(first) if streams[first] == Leader::Elsewhere => Respond::Never,
            Some(0) => Respond::Now,
            _ if streams.is_empty() => Respond::Never,
            _ => Respond::Later,
        }
    }
}

/// Questions that wait for a leader, each for as long as the others.
#[derive(Debug, Default)]
pub(super) struct DeferredRequests {
    waiting: VecDeque<(Instant, Message)>,
    bytes: usize,
}

impl DeferredRequests {
    /// Keeps a question; not one for which there is no room, and which nobody answers then.
    pub(super) fn add(&mut self, message: Message, bounds: &Bounds) {
        let bytes = self.bytes + message.payload.len();
        if self.waiting.len() < bounds.client_requests && bytes <= bounds.client_bytes {
            self.bytes = bytes;
            self.waiting.push_back((Instant::now() + RESPONSE_DELAY, message));
        }
    }

    /// The next one whose time has come. Loses none if it is not waited for to the end.
    pub(super) async fn due(&mut self) -> Message {
        if let Some((due, _)) = self.waiting.front() {
            sleep_until(*due).await;
        }
        let Some((_, message)) = self.waiting.pop_front() else { return pending().await };
        self.bytes -= message.payload.len();
        message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Red when clients get no answer about a stream that nobody leads, or two at once.
    #[test]
    fn members_answer_later_while_nobody_leads() {
        let leaders = StreamLeaders::new(2);
        let turns = || (leaders.for_stream(0), leaders.for_stream(1), leaders.for_cluster());
        assert_eq!(turns(), (Respond::Never, Respond::Never, Respond::Later), "it keeps neither");
        assert_eq!(leaders.note(0, Role::Follower, false), None);
        assert_eq!(turns().0, Respond::Never, "it has just started");
        leaders.note(0, Role::Follower, true);
        assert_eq!(turns(), (Respond::Never, Respond::Never, Respond::Never));
        leaders.note(0, Role::Candidate, false);
        assert_eq!(turns(), (Respond::Later, Respond::Never, Respond::Later));
        assert_eq!(leaders.note(0, Role::Leader, true), Some(true));
        assert_eq!(turns(), (Respond::Now, Respond::Never, Respond::Now));
        assert_eq!(leaders.note(0, Role::Follower, false), Some(false));
        assert_eq!(turns().0, Respond::Later);
        leaders.note(0, Role::Leader, true);
        assert_eq!(leaders.note(0, Role::Follower, true), Some(false));
        assert_eq!(turns(), (Respond::Never, Respond::Never, Respond::Never));
    }

    /// Red when nobody says which streams there are as long as the first one has no leader.
    #[test]
    fn the_first_stream_that_is_led_speaks_for_all() {
        let leaders = StreamLeaders::new(3);
        leaders.note(1, Role::Leader, true);
        assert_eq!(leaders.for_cluster(), Respond::Later, "others may lead the first one");
        leaders.note(2, Role::Follower, true);
        assert_eq!(leaders.for_cluster(), Respond::Later);
        leaders.note(0, Role::Follower, true);
        assert_eq!(leaders.for_cluster(), Respond::Never);
        leaders.note(0, Role::Candidate, false);
        assert_eq!(leaders.for_cluster(), Respond::Later);
    }
}
