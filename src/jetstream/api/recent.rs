//! Repeats the creations of watches that a killed meta leader may have missed.
//!
//! The clients of a killed server replace their watches on another one at once, often before that one has
//! noticed the kill. They would wait 10 s for a response. A watch does no harm if it is created again.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::request::ApiRequest;
use crate::cluster::watches::is_disposable;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::PeerId;
use crate::time::{Duration, Time};

/// The time for which a request is kept. The election after a kill begins within it.
const KEEP: Duration = Duration::from_millis(500);
const MAX_REQUESTS: usize = 1024;
/// A watch's request is smaller, unless it has many filters.
const MAX_SIZE: u64 = 2048;

/// The last creations of consumers that this node has left to the meta leader.
#[derive(Debug, Default)]
pub(super) struct RecentCreations {
    /// The leader to which they went.
    leader: Option<PeerId>,
    /// Each with the time of its arrival, oldest first.
    requests: VecDeque<(Time, ClientMessage)>,
}

fn meta_leader(groups: &Groups) -> Option<PeerId> {
    groups.view.meta.as_ref()?.presence.leader
}

impl RecentCreations {
    pub(super) fn note(&mut self, groups: &Groups, request: ClientMessage) {
        let leader = meta_leader(groups);
        if leader.is_none() || request.size() > MAX_SIZE {
            return;
        }
        if core::mem::replace(&mut self.leader, leader) != leader {
            self.requests.clear();
        }
        while self.requests.pop_front_if(|(arrived, _)| *arrived + KEEP <= groups.now).is_some() {}
        if self.requests.len() < MAX_REQUESTS {
            self.requests.push_back((groups.now, request));
        }
    }

    /// The time at which all requests are too old.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.requests.back().map(|(arrived, _)| *arrived + KEEP)
    }

    pub(super) fn expire(&mut self, now: Time) {
        if self.deadline().is_some_and(|due| due <= now) {
            *self = Self::default();
        }
    }

    /// Takes the creations of watches, once their leader has lost its connection and its place.
    pub(super) fn take_missed(&mut self, groups: &Groups) -> Vec<(Time, ClientMessage)> {
        let is_gone = |leader: PeerId| {
            meta_leader(groups) != Some(leader) && groups.common.fitness.is_disconnected(leader)
        };
        if !self.leader.is_some_and(is_gone) {
            return Vec::new();
        }
        // Without a name, a second creation would make a second consumer.
        let creates_watch = |(_, request): &(Time, ClientMessage)| {
            matches!(
                ApiRequest::parse(&request.subject, &request.payload, &groups.config.limits),
                Ok(ApiRequest::CreateConsumer { config, .. })
                    if is_disposable(&config) && !config.name.is_empty()
            )
        };
        core::mem::take(self).requests.into_iter().filter(creates_watch).collect()
    }
}
