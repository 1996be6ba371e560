//! Which other members have every message, before a replica is let go.
//!
//! A member acknowledges records of the log although it may still lack the messages that a snapshot stands
//! for. So the leader asks it for its state, as at the end of a catchup: who tells it lacks nothing up to the
//! record that it names, and what comes behind that it gets by the log. Who needed a snapshot since is asked
//! again.
//!
//! Upstream lets replicas go when the log of the others is current (its pull request 8460).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use bytes::Bytes;

use super::Stream;
use crate::command::{Command, Destination};
use crate::context::Context;
use crate::ids::{GroupName, Index, PeerId, Sequence};
use crate::limits::Limits;
use crate::outbox::Outbox;
use crate::subject::{self, Subject};
use crate::time::Time;
use crate::wire::{CatchupState, SyncRequest};

/// What other members said of their messages, as long as this one leads.
#[derive(Debug, Default)]
pub(super) struct PeerCompleteness {
    /// The last record with which each had every message.
    complete_through: BTreeMap<PeerId, Index>,
    /// What is asked of whom.
    queries: BTreeMap<PeerId, Query>,
    /// Peers whose catchup requests showed that they are jetwake nodes.
    jetwake_peers: BTreeSet<PeerId>,
}

/// A question for every message up to a record.
#[derive(Debug)]
struct Query {
    /// Where the answer is awaited.
    inbox: Subject,
    at: Time,
    through: Index,
}

impl PeerCompleteness {
    pub(super) fn note_jetwake_peer(&mut self, peer: PeerId, limits: &Limits) {
        if self.jetwake_peers.len() >= limits.members && !self.jetwake_peers.contains(&peer) {
            self.jetwake_peers.pop_first();
        }
        self.jetwake_peers.insert(peer);
    }

    /// Another leads.
    pub(super) fn forget(&mut self, out: &mut Outbox) {
        self.queries.values().for_each(|query| out.unsubscribe(&query.inbox));
        *self = Self::default();
    }
}

impl Stream {
    /// Whether a member is known to have every message that its log does not bring. The last snapshot that this
    /// leader has sent it is `snapshot`; an earlier one may have sent others, however far back the log here goes.
    pub fn has_all(&self, peer: PeerId, snapshot: Index) -> bool {
        if peer == self.me {
            return self.is_current() && !self.contents.only_adds();
        }
        let complete_through = self.completeness.complete_through.get(&peer).copied();
        let nothing = self.contents.index.last() == Sequence::ZERO;
        nothing || complete_through.is_some_and(|complete_through| complete_through >= snapshot)
    }

    /// Whether a peer may be a nats-server, which cannot prove that it has every message. Only a
    /// stream that nats-servers assigned can have such members.
    pub(crate) fn may_be_nats_server(&self, peer: PeerId, group: &GroupName) -> bool {
        let assigned_by_nats = !self.configured_by_log && self.sync != super::sync_subject(group);
        assigned_by_nats && !self.completeness.jetwake_peers.contains(&peer)
    }

    /// What members said may be old: they are asked again.
    pub fn forget_who_has_all(&mut self) {
        self.completeness.complete_through.clear();
    }

    /// What a member said is not true any more.
    pub fn forget_of(&mut self, context: &mut Context<'_>, peer: PeerId) {
        self.completeness.complete_through.remove(&peer);
        self.stop_asking(context, peer);
    }

    /// An answer of a member is not awaited any more.
    pub fn stop_asking(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if let Some(query) = self.completeness.queries.remove(&peer) {
            context.out.unsubscribe(&query.inbox);
        }
    }

    /// Whether a member was asked a moment ago, and did not answer yet.
    pub fn asked_lately(&self, context: &Context<'_>, peer: PeerId) -> bool {
        let query = self.completeness.queries.get(&peer);
        query.is_some_and(|query| context.now.since(query.at) < context.timers.heartbeat)
    }

    /// Asks members whether they have every message up to a record each: that before the log's first, or that of
    /// the snapshot which they were sent.
    pub fn ask_for_all(&mut self, context: &mut Context<'_>, members: &[(PeerId, Index)]) {
        for (peer, through) in members {
            // Any message will do, be it gone: a request has to name one.
            let request = SyncRequest {
                peer: Some(self.me),
                first: Sequence::new(1),
                last: Sequence::new(1),
                delete_ranges: true,
                min_applied: *through,
                state: true,
                of: Some(*peer),
                ..SyncRequest::default()
            };
            let inbox = subject::sync_reply_subject(context.random);
            context.out.subscribe(self.group, inbox.clone());
            context.out.push(Command::Send {
                to: Destination::Peers(Arc::from([*peer])),
                subject: self.sync.clone(),
                reply: Some(inbox.clone()),
                payload: request.to_bytes(),
            });
            let query = Query { inbox, at: context.now, through: *through };
            if let Some(before) = self.completeness.queries.insert(*peer, query) {
                context.out.unsubscribe(&before.inbox);
            }
        }
    }

    /// A message reached an inbox of this stream's while it is current.
    pub(super) fn handle_completeness_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        at: &Subject,
        payload: &Bytes,
    ) {
        let mut queries = self.completeness.queries.iter();
        let found = queries.find(|(_, query)| query.inbox == *at);
        let Some((peer, through)) = found.map(|(peer, query)| (*peer, query.through)) else {
            return;
        };
        // The message that was named comes first.
        if from.is_some_and(|from| from != peer) || !CatchupState::is_one(payload) {
            return;
        }
        if CatchupState::decode(payload, context.limits).is_ok() {
            // It had that much to answer at all. What it names may be what it still waits for.
            self.completeness.complete_through.insert(peer, through);
            self.completeness.queries.remove(&peer);
            context.out.unsubscribe(at);
        }
    }
}
