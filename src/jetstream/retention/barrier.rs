//! Confirms that this node knows every consumer that was created before a given moment.
//!
//! The node asks the meta leader, which confirms its leadership as for a linearizable read and
//! responds with its applied index. The barrier is passed once the node has applied that index.
//! All streams of a node share one request.

use alloc::collections::BTreeMap;

use super::Retention;
use crate::groups::Groups;
use crate::ids::{GroupId, Index, PeerId};
use crate::raft::ReadIndex;
use crate::time::{Duration, Time};
use crate::wire::control::{Channel, Control, MetaRead};

/// The time after which a request is replaced by a new one.
const TIMEOUT: Duration = Duration::from_secs(1);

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

impl Retention {
    /// Starts to take requests and responses. A node does so once it sees a work queue or an
    /// interest stream.
    pub(super) fn subscribe_to_barriers(&mut self, groups: &mut Groups) {
        if !core::mem::replace(&mut self.barriers.subscribed, true) {
            groups.listen(Channel::MetaRead);
        }
    }

    /// Handles a request or response from another node, or from this one.
    pub(crate) fn handle_exchange(
        &mut self,
        groups: &mut Groups,
        sender: PeerId,
        exchange: MetaRead,
    ) {
        let Some(meta) = groups.meta else { return };
        match exchange {
            MetaRead::Request { nonce } => {
                let mut read = None;
                groups.with(meta, |group, context| read = group.raft.begin_read(context).ok());
                self.barriers.serving.extend(read.map(|read| (sender, (nonce, read))));
            }
            MetaRead::Response { nonce, applied } => {
                let request = self.barriers.request.as_mut();
                if let Some(request) = request.filter(|request| request.nonce == nonce) {
                    request.index = Some(Index::new(applied));
                }
            }
        }
        self.due.insert(meta);
    }

    fn send_exchange(&mut self, groups: &mut Groups, to: PeerId, exchange: MetaRead) {
        if to == groups.me {
            self.handle_exchange(groups, to, exchange);
        } else {
            groups.send_control(to, &Control::MetaRead(groups.me, to, exchange));
        }
    }

    /// Answers the confirmed requests of peers, and advances this node's own. Returns whether a
    /// barrier was passed.
    pub(super) fn advance_barriers(&mut self, groups: &mut Groups, meta: GroupId) -> bool {
        for (peer, (nonce, read)) in core::mem::take(&mut self.barriers.serving) {
            let Some(group) = groups.group_at(meta) else { break };
            match group.raft.is_readable(read) {
                Ok(true) => {
                    let applied = group.applied().get();
                    self.send_exchange(groups, peer, MetaRead::Response { nonce, applied });
                }
                Ok(false) => drop(self.barriers.serving.insert(peer, (nonce, read))),
                Err(_) => {}
            }
        }
        let Some(group) = groups.group_at(meta) else { return false };
        let settled = group.meta().map_or(Index::ZERO, |meta| meta.settled());
        // A new leader takes requests only once it has applied the earlier terms.
        let leader = group.raft.leader().filter(|peer| *peer != groups.me || group.raft.leads());
        let barriers = &mut self.barriers;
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
            let (nonce, expires) = (groups.random.bits(), groups.now + TIMEOUT);
            barriers.begun += 1;
            barriers.request = Some(Request { nonce, leader, expires, index: None });
            self.send_exchange(groups, leader, MetaRead::Request { nonce });
        }
        passed
    }
}
