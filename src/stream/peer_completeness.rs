//! Tracks which peers have every message, which the leader must know before it removes a replica.
//!
//! A member acknowledges log records even while it is missing a snapshot's messages. So the leader
//! requests its state, as at the end of a catchup. A member that responds has every message up to
//! the requested record, and gets later ones through the log. The leader queries a member again if
//! it has needed a snapshot since.
//!
//! Upstream: removes replicas once the other members' logs are current (pull request 8460).

use bytes::Bytes;

use super::Stream;
use super::repair::store_check::StoreCheck;
use super::turn::Turn;
use crate::ids::{GroupName, Index, PeerId, Sequence};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::limits::Limits;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{CatchupState, SyncRequest};

/// The peers' responses during this leadership.
#[derive(Debug, Default)]
pub(super) struct PeerCompleteness {
    /// The last record through which each peer had every message.
    complete_through: SortedMap<PeerId, Index>,
    /// The outstanding query to each peer.
    queries: SortedMap<PeerId, Query>,
    /// Peers whose catchup requests showed that they are jetwake nodes.
    jetwake_peers: SortedSet<PeerId>,
    /// Whether this leader can read its own messages.
    pub(super) own: StoreCheck,
}

/// A query whether a peer has every message through a record.
#[derive(Debug)]
struct Query {
    /// The inbox for the response.
    inbox: Subject,
    at: Time,
    /// The time after which the query is repeated. It doubles, because a new query cancels this one,
    /// and a peer that needs longer to respond would never be heard.
    timeout: Duration,
    through: Index,
}

impl PeerCompleteness {
    pub(super) fn note_jetwake_peer(&mut self, peer: PeerId, limits: &Limits) {
        if self.jetwake_peers.len() >= limits.members && !self.jetwake_peers.contains(&peer) {
            self.jetwake_peers.pop_first();
        }
        self.jetwake_peers.insert(peer);
    }

    /// Clears all state when the leadership ends.
    pub(super) fn forget(&mut self, out: &mut Outbox) {
        self.queries.values().for_each(|query| out.unsubscribe(&query.inbox));
        *self = Self::default();
    }

    /// Handles a message on one of the stream's inboxes, if it responds to a query.
    pub(super) fn handle_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let mut queries = self.queries.iter();
        let found = queries.find(|(_, query)| query.inbox == *at);
        let Some((peer, through)) = found.map(|(peer, query)| (*peer, query.through)) else {
            return;
        };
        // The requested message arrives before the state.
        if from.is_some_and(|from| from != peer) || !CatchupState::is_one(payload) {
            return;
        }
        if CatchupState::decode(payload, context.limits).is_ok() {
            // A response proves that the peer applied `through`. The index in it may be one that
            // the peer has yet to reach.
            self.complete_through.insert(peer, through);
            self.queries.remove(&peer);
            context.out.unsubscribe(at);
        }
    }
}

impl Stream {
    /// Whether a member is known to have every message that its log will not supply. `snapshot` is
    /// the index of the last snapshot that this leader sent it. An earlier leader may have sent
    /// others, however far back this node's log goes.
    pub fn has_all(&self, peer: PeerId, snapshot: Index) -> bool {
        if peer == self.peers.me {
            return self.is_current() && !self.contents.only_adds();
        }
        let complete_through = self.completeness.complete_through.get(&peer).copied();
        let nothing = self.contents.index.last() == Sequence::ZERO;
        nothing || complete_through.is_some_and(|complete_through| complete_through >= snapshot)
    }

    /// Whether a peer may be a nats-server, which cannot prove that it has every message. Only a
    /// stream that nats-servers assigned can have such members.
    pub(crate) fn may_be_nats_server(&self, peer: PeerId, group: &GroupName) -> bool {
        let assigned_by_nats =
            !self.configured_by_log && self.contents.sync != super::sync_subject(group);
        assigned_by_nats && !self.completeness.jetwake_peers.contains(&peer)
    }

    /// Discards all responses as possibly stale, so that the members are queried again.
    pub fn forget_who_has_all(&mut self) {
        self.completeness.complete_through.clear();
        self.completeness.own = StoreCheck::default();
    }

    /// Whether this leader has read all its messages. Starts to read them otherwise.
    pub(crate) fn check_store(&mut self, context: &mut Context<'_>) -> bool {
        self.completeness.own.run(context, &mut self.contents)
    }

    /// Discards a member's response, and cancels any query to it.
    pub fn forget_of(&mut self, context: &mut Context<'_>, peer: PeerId) {
        self.completeness.complete_through.remove(&peer);
        self.stop_asking(context, peer);
    }

    /// Cancels the query to a member.
    pub fn stop_asking(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if let Some(query) = self.completeness.queries.remove(&peer) {
            context.out.unsubscribe(&query.inbox);
        }
    }

    /// Whether a query to a member is outstanding and less than a heartbeat old.
    pub fn asked_lately(&self, context: &Context<'_>, peer: PeerId) -> bool {
        let query = self.completeness.queries.get(&peer);
        query.is_some_and(|query| context.now.since(query.at) < context.timers.heartbeat)
    }

    /// Queries whether each member has every message through its given record: the one before the
    /// log's first, or that of the snapshot sent to the member. Skips a member that still has time
    /// to respond to an earlier query.
    pub fn ask_for_all(&mut self, context: &mut Context<'_>, members: &[(PeerId, Index)]) {
        let (shortest, longest) = (context.timers.heartbeat, context.timers.lost_quorum / 2);
        for (peer, through) in members {
            let timeout = match self.completeness.queries.get(peer) {
                Some(before) if context.now.since(before.at) < before.timeout => continue,
                Some(before) => (before.timeout * 2).min(longest).max(shortest),
                None => shortest,
            };
            // A request must name a message. Any will do, even a deleted one.
            let (first, min_applied) = (Sequence::new(1), *through);
            let request = SyncRequest { first, last: first, min_applied, ..SyncRequest::default() };
            let turn = &mut Turn { context, contents: &mut self.contents, peers: &self.peers };
            let inbox = turn.request_sync(*peer, request);
            let query = Query { inbox, at: context.now, timeout, through: *through };
            if let Some(before) = self.completeness.queries.insert(*peer, query) {
                context.out.unsubscribe(&before.inbox);
            }
        }
    }
}
