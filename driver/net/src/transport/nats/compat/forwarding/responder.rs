//! Decides which node responds to an API request from a NATS client.
//!
//! A stream's leader responds to requests about it at once. While the stream has no leader, all its
//! replicas respond after half a second, so that a new leader can respond first. A replica that has
//! just started stays silent until it could have learned of a leader.
//!
//! A request that concerns no stream goes to the leader of the first stream that a node knows to
//! have a leader: at once for the cluster's first stream, otherwise after the same delay. The
//! client uses the first response.
//!
//! Upstream: `isGroupLeaderless` and `sendDelayedAPIErrResponse`. There, the meta leader responds
//! to requests that concern no stream.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use async_nats::Message;
use jetwake::command::Role;
use tokio::time::{Instant, sleep_until};

use crate::transport::Bounds;

/// Delay before a node responds in place of a leader.
const RESPONSE_DELAY: Duration = Duration::from_millis(500);

/// This node's knowledge of a stream's leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Leader {
    /// The node has no replica of the stream, or has not read its disk yet.
    #[default]
    Unknown,
    /// The node has just started, and cannot have learned of a leader yet.
    Starting,
    Nowhere,
    Elsewhere,
    Here,
}

/// The time at which this node responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Respond {
    /// At once.
    Now,
    /// After a delay, unless another node is responsible by then.
    Later,
    /// Not at all: the request is left to another node.
    Never,
}

/// The known leadership of each stream, in the order of the cluster's streams.
#[derive(Debug)]
pub(super) struct StreamLeaders {
    streams: Mutex<Vec<Leader>>,
}

impl StreamLeaders {
    pub(super) fn new(streams: usize) -> Self {
        Self { streams: Mutex::new(vec![Leader::default(); streams]) }
    }

    /// Records this node's role in a stream and whether it knows a leader. Returns whether the node
    /// is now the leader, if that has changed.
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

    /// Decides when this node responds to a request about a stream.
    pub(super) fn for_stream(&self, index: usize) -> Respond {
        match self.streams.lock().unwrap_or_else(PoisonError::into_inner)[index] {
            Leader::Here => Respond::Now,
            Leader::Nowhere => Respond::Later,
            Leader::Unknown | Leader::Starting | Leader::Elsewhere => Respond::Never,
        }
    }

    /// Decides when this node responds to a request that concerns no stream.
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

/// Requests that are deferred to let a leader respond first. All have the same delay, so the queue
/// is ordered by deadline.
#[derive(Debug, Default)]
pub(super) struct DeferredRequests {
    waiting: VecDeque<(Instant, Message)>,
    bytes: usize,
}

impl DeferredRequests {
    /// Defers a request, or drops it without a response if the queue is full.
    pub(super) fn add(&mut self, message: Message, bounds: &Bounds) {
        let bytes = self.bytes + message.payload.len();
        if self.waiting.len() < bounds.client_requests && bytes <= bounds.client_bytes {
            self.bytes = bytes;
            self.waiting.push_back((Instant::now() + RESPONSE_DELAY, message));
        }
    }

    /// Waits for the next request whose delay has elapsed. Cancel safe.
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

    /// Fails if a request about a stream without a leader gets no answer, or two at once.
    #[test]
    fn members_answer_after_a_delay_without_a_leader() {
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

    /// Fails if no node lists the streams while the first one has no leader.
    #[test]
    fn the_first_stream_with_a_leader_answers_for_the_cluster() {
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
