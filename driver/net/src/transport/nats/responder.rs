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
const LEADERS_FIRST: Duration = Duration::from_millis(500);

/// Who leads a stream, as far as this node knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Led {
    /// It does not keep the stream, or has not read its disk.
    #[default]
    Unknown,
    /// It has just started, and could not have heard of anybody.
    Unheard,
    Nowhere,
    Elsewhere,
    Here,
}

/// When a node answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// At once.
    Now,
    /// If nobody leads a while later either.
    Later,
    /// Another does.
    Never,
}

/// Who leads the streams of the cluster, in their order.
#[derive(Debug)]
pub(super) struct Standings {
    streams: Mutex<Vec<Led>>,
}

impl Standings {
    pub(super) fn new(streams: usize) -> Self {
        Self { streams: Mutex::new(vec![Led::default(); streams]) }
    }

    /// This node has a role in a stream, and knows a leader or none; whether it leads now, if that is news.
    pub(super) fn note(&self, place: usize, role: Role, has_leader: bool) -> Option<bool> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let before = streams[place];
        let now = match (role, has_leader, before) {
            (Role::Leader, ..) => Led::Here,
            (_, true, _) => Led::Elsewhere,
            (_, false, Led::Unknown) => Led::Unheard,
            (_, false, _) => Led::Nowhere,
        };
        streams[place] = now;
        ((now == Led::Here) != (before == Led::Here)).then_some(now == Led::Here)
    }

    /// When it answers what is asked about a stream.
    pub(super) fn turn_for(&self, place: usize) -> Turn {
        match self.streams.lock().unwrap_or_else(PoisonError::into_inner)[place] {
            Led::Here => Turn::Now,
            Led::Nowhere => Turn::Later,
            Led::Unknown | Led::Unheard | Led::Elsewhere => Turn::Never,
        }
    }

    /// When it answers what concerns no stream.
    pub(super) fn turn_for_others(&self) -> Turn {
        let streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let led = streams.iter().position(|led| matches!(led, Led::Here | Led::Elsewhere));
        match led {
            Some(first) if streams[first] == Led::Elsewhere => Turn::Never,
            Some(0) => Turn::Now,
            _ if streams.is_empty() => Turn::Never,
            _ => Turn::Later,
        }
    }
}

/// Questions that wait for a leader, each for as long as the others.
#[derive(Debug, Default)]
pub(super) struct Late {
    waiting: VecDeque<(Instant, Message)>,
    bytes: usize,
}

impl Late {
    /// Keeps a question; not one for which there is no room, and which nobody answers then.
    pub(super) fn add(&mut self, message: Message, bounds: &Bounds) {
        let bytes = self.bytes + message.payload.len();
        if self.waiting.len() < bounds.client_requests && bytes <= bounds.client_bytes {
            self.bytes = bytes;
            self.waiting.push_back((Instant::now() + LEADERS_FIRST, message));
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
        let standings = Standings::new(2);
        let turns = || (standings.turn_for(0), standings.turn_for(1), standings.turn_for_others());
        assert_eq!(turns(), (Turn::Never, Turn::Never, Turn::Later), "it keeps neither");
        assert_eq!(standings.note(0, Role::Follower, false), None);
        assert_eq!(turns().0, Turn::Never, "it has just started");
        standings.note(0, Role::Follower, true);
        assert_eq!(turns(), (Turn::Never, Turn::Never, Turn::Never));
        standings.note(0, Role::Candidate, false);
        assert_eq!(turns(), (Turn::Later, Turn::Never, Turn::Later));
        assert_eq!(standings.note(0, Role::Leader, true), Some(true));
        assert_eq!(turns(), (Turn::Now, Turn::Never, Turn::Now));
        assert_eq!(standings.note(0, Role::Follower, false), Some(false));
        assert_eq!(turns().0, Turn::Later);
        standings.note(0, Role::Leader, true);
        assert_eq!(standings.note(0, Role::Follower, true), Some(false));
        assert_eq!(turns(), (Turn::Never, Turn::Never, Turn::Never));
    }

    /// Red when nobody says which streams there are as long as the first one has no leader.
    #[test]
    fn the_first_stream_that_is_led_speaks_for_all() {
        let standings = Standings::new(3);
        standings.note(1, Role::Leader, true);
        assert_eq!(standings.turn_for_others(), Turn::Later, "others may lead the first one");
        standings.note(2, Role::Follower, true);
        assert_eq!(standings.turn_for_others(), Turn::Later);
        standings.note(0, Role::Follower, true);
        assert_eq!(standings.turn_for_others(), Turn::Never);
        standings.note(0, Role::Candidate, false);
        assert_eq!(standings.turn_for_others(), Turn::Later);
    }
}
