//! The JetStream API for NATS clients: decides what this node subscribes to, routes the requests that
//! arrive, and responds to them.
//!
//! Invariant: a client gets a response only from the node whose subscriptions it will need next.
//! Commands reach the NATS server in order, so a client that uses a stream or consumer right after
//! the response finds it.
//!
//! * `call` and `request` parse a request, and `rules` decides on a change.
//! * `review` follows the local groups, and sets their subscriptions. `holds` has the requests for a
//!   leader that steps down wait for its successor.
//! * `route` routes requests, and `responder` selects the node that responds. `account`, `streams`
//!   and `leaders` serve them. `changes` and `creations` respond to committed changes of the meta group.
//! * `recent` repeats the creations of watches that a killed meta leader may have missed.
//! * `meta` is the meta leader's side, in the coordinator. The shard runs the rest.

mod account;
mod call;
mod changes;
mod creations;
mod holds;
mod leaders;
pub(crate) mod meta;
mod recent;
pub(crate) mod request;
mod responder;
mod review;
mod route;
pub(crate) mod rules;
mod streams;

pub use self::call::refusal_without_jetstream;
use self::changes::Unreported;
use self::holds::Holds;
pub(super) use self::holds::note_held;
pub(crate) use self::leaders::hand_over_group;
pub(super) use self::leaders::inquire;
use self::recent::RecentCreations;
use self::responder::Standby;
use self::review::Reviewed;
pub(super) use self::route::subscribe_to_api;
use super::link::is_foreign;
use super::parts::Parts;
use crate::groups::Groups;
use crate::groups::journal::Bookmark;
use crate::ids::{GroupId, PeerId};
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::Time;
use crate::wake::{Wake, earliest};

/// The state of the API.
#[derive(Debug, Default)]
pub(super) struct Api {
    standby: Standby,
    recent: RecentCreations,
    unreported: Unreported,
    holds: Holds,
    /// The state of each open group at its last review.
    reviewed: SortedMap<GroupId, Reviewed>,
    /// The groups that had an event since their last review.
    changed: SortedSet<GroupId>,
    bookmark: Bookmark,
    /// While there is no connection, the time of the next attempt to transfer leaderships.
    hand_over_at: Option<Time>,
    /// The peers without a connection, each with the time at which that knowledge expires.
    disconnected: SortedMap<PeerId, Time>,
}

impl Api {
    /// Notes the groups that had an event, or were closed.
    pub(super) fn follow(&mut self, groups: &Groups) {
        for entry in groups.journal.read(&mut self.bookmark) {
            self.note(groups, entry.group());
        }
    }

    /// Has a group reviewed in the next run.
    pub(super) fn note(&mut self, groups: &Groups, group: GroupId) {
        if groups.out.clients.enabled
            && !self.changed.contains(&group)
            && !is_foreign(groups, group)
        {
            self.changed.insert(group);
        }
    }

    /// Whether [`run`](Self::run) has work.
    pub(super) fn is_due(&self, groups: &Groups, parts: &Parts) -> bool {
        !self.changed.is_empty()
            || !groups.out.link(parts.link.number).answers.is_empty()
            || parts.transfers.is_due()
    }

    /// Sends the responses that are ready, and reviews the groups that had events. It runs when the
    /// driver polls, so a batch of events costs one review.
    pub(super) fn run(&mut self, groups: &mut Groups, parts: &mut Parts) {
        while let Some((id, response)) = groups.out.clients.answers.pop_front() {
            if let Some(deferred) = parts.link.complete_request(groups, id, response) {
                self.await_group_response(groups, deferred);
            }
        }
        self.follow(groups);
        let mut leaders_changed = false;
        for group in core::mem::take(&mut self.changed) {
            leaders_changed |= self.review_group(groups, parts, group);
        }
        if leaders_changed {
            self.retry_standby(groups, parts);
        }
        parts.transfers.run(groups, &mut parts.link);
    }

    /// The time of the next timer of the API, the link or the transfers.
    pub(super) fn deadline(&self, parts: &Parts) -> Option<(Time, Wake)> {
        earliest!(
            self.standby.deadline(),
            self.recent.deadline(),
            self.unreported.deadline(),
            self.hand_over_at,
            parts.link.deadline(),
            parts.transfers.deadline(),
            self.disconnected.values().copied().min()
        )
        .map(|time| (time, Wake::Info))
    }

    /// Handles those timers that have expired.
    pub(super) fn deadline_reached(&mut self, groups: &mut Groups, parts: &mut Parts) {
        if self.deadline(parts).is_some_and(|(time, _)| time <= groups.now) {
            self.answer_due_standby(groups, parts);
            self.recent.expire(groups.now);
            self.expire_changes(groups, &mut parts.link);
            parts.transfers.deadline_reached(groups.now);
            parts.link.announce_usage_if_due(groups);
            self.hand_over_if_due(groups);
            if !self.disconnected.is_empty() {
                self.update_disconnected(groups);
            }
        }
    }
}
