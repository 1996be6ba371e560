//! Confirms that this node knows every consumer that was created before a given moment.
//!
//! The node asks the meta leader, which confirms its leadership as for a linearizable read and
//! responds with its applied index. The barrier is passed once the node has applied that index.
//! All streams of a node share one request.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Command, Destination, Report};
use crate::ids::{GroupId, Index, PeerId};
use crate::node::Node;
use crate::raft::ReadIndex;
use crate::subject::Subject;
use crate::time::{Duration, Time};

const SUBJECT: Subject = Subject::from_static("$JSC.META.READ");
/// The time after which a request is replaced by a new one.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The payload is the sender's id, the recipient's id and one of these, in postcard.
#[derive(Debug, Serialize, Deserialize)]
enum Exchange {
    Request { nonce: u64 },
    Response { nonce: u64, applied: u64 },
}

/// A node's barriers, which are numbered from one.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    subscribed: bool,
    wanted: u64,
    begun: u64,
    passed: u64,
    request: Option<Request>,
    /// On the meta leader, each peer's latest request until the leadership is confirmed.
    serving: BTreeMap<PeerId, (u64, ReadIndex)>,
}

/// The request for the barrier `begun`.
#[derive(Debug)]
struct Request {
    nonce: u64,
    leader: PeerId,
    expires: Time,
    /// The index from the response.
    index: Option<Index>,
}

impl Barriers {
    /// Returns a barrier that begins after this call.
    pub(super) const fn next(&mut self) -> u64 {
        self.wanted = self.begun + 1;
        self.wanted
    }

    pub(super) const fn is_passed(&self, barrier: u64) -> bool {
        barrier <= self.passed
    }

    /// Whether a barrier is awaited, here or by a peer.
    pub(super) fn is_active(&self) -> bool {
        self.passed < self.wanted || !self.serving.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.request.as_ref().map(|request| request.expires)
    }

    /// Forgets an unanswered request, so that the next step sends a new one.
    pub(super) fn expire(&mut self, now: Time) {
        self.request.take_if(|request| request.expires <= now);
    }
}

impl Node {
    /// Starts to take requests and responses. A node does so once it sees a work queue or an
    /// interest stream.
    pub(super) fn subscribe_to_barriers(&mut self) {
        if let Some(meta) = self.meta
            && !core::mem::replace(&mut self.retention.barriers.subscribed, true)
        {
            self.out.subscribe(meta, SUBJECT);
        }
    }

    /// Handles a peer's message if it concerns a barrier, and returns whether it does.
    pub(in crate::node) fn receive_barrier(
        &mut self,
        from: Option<PeerId>,
        subject: &Subject,
        payload: &Bytes,
    ) -> bool {
        let Some(meta) = self.meta.filter(|_| *subject == SUBJECT) else { return false };
        match postcard::from_bytes::<(PeerId, PeerId, Exchange)>(payload) {
            Ok((sender, to, exchange)) => {
                // Other clusters may use the same NATS server for their peers.
                let member = self.group_at(meta).is_some_and(|group| group.has(sender));
                if member && to == self.me && from.is_none_or(|from| from == sender) {
                    self.handle_exchange(meta, sender, &exchange);
                }
            }
            Err(error) => {
                self.out.report(meta, Report::Refused { from, why: format!("{SUBJECT}: {error}") });
            }
        }
        true
    }

    fn handle_exchange(&mut self, meta: GroupId, sender: PeerId, exchange: &Exchange) {
        match *exchange {
            Exchange::Request { nonce } => {
                let mut read = None;
                self.with(meta, |group, context| read = group.raft.begin_read(context).ok());
                self.retention.barriers.serving.extend(read.map(|read| (sender, (nonce, read))));
            }
            Exchange::Response { nonce, applied } => {
                let request = self.retention.barriers.request.as_mut();
                if let Some(request) = request.filter(|request| request.nonce == nonce) {
                    request.index = Some(Index::new(applied));
                }
            }
        }
        self.retention.due.insert(meta);
    }

    fn send_exchange(&mut self, meta: GroupId, to: PeerId, exchange: Exchange) {
        if to == self.me {
            return self.handle_exchange(meta, to, &exchange);
        }
        let Ok(payload) = postcard::to_allocvec(&(self.me, to, exchange)) else { return };
        let (to, payload) = (Destination::Peers(Arc::from([to])), payload.into());
        self.out.push(Command::Send { to, subject: SUBJECT, reply: None, payload });
    }

    /// Answers the confirmed requests of peers, and advances this node's own. Returns whether a
    /// barrier was passed.
    pub(super) fn advance_barriers(&mut self, meta: GroupId) -> bool {
        for (peer, (nonce, read)) in core::mem::take(&mut self.retention.barriers.serving) {
            let Some(group) = self.group_at(meta) else { break };
            match group.raft.is_readable(read) {
                Ok(true) => {
                    let applied = group.applied().get();
                    self.send_exchange(meta, peer, Exchange::Response { nonce, applied });
                }
                Ok(false) => drop(self.retention.barriers.serving.insert(peer, (nonce, read))),
                Err(_) => {}
            }
        }
        let Some(group) = self.group_at(meta) else { return false };
        let settled = group.meta().map_or(Index::ZERO, |meta| meta.settled());
        // A new leader takes requests only once it has applied the earlier terms.
        let leader = group.raft.leader().filter(|peer| *peer != self.me || group.raft.leads());
        let barriers = &mut self.retention.barriers;
        let reached = |request: &mut Request| request.index.is_some_and(|index| index <= settled);
        let passed = barriers.request.take_if(reached).is_some();
        if passed {
            barriers.passed = barriers.begun;
        }
        barriers
            .request
            .take_if(|request| request.index.is_none() && Some(request.leader) != leader);
        if let (None, Some(leader), true) =
            (&barriers.request, leader, barriers.passed < barriers.wanted)
        {
            let (nonce, expires) = (self.random.bits(), self.now + TIMEOUT);
            barriers.begun += 1;
            barriers.request = Some(Request { nonce, leader, expires, index: None });
            self.send_exchange(meta, leader, Exchange::Request { nonce });
        }
        passed
    }
}
