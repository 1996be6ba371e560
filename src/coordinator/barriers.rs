//! Confirms that this node knows every consumer that was created before a given moment.
//!
//! The node asks the meta leader, which confirms its leadership as for a linearizable read and
//! responds with its applied index. The barrier is passed once the node has applied that index.

use alloc::string::String;
use alloc::vec::Vec;

use crate::cluster::meta::Meta;
use crate::exchange::ToShard;
use crate::groups::meta_host::MetaHost;
use crate::ids::{Index, PeerId};
use crate::internal::sorted::SortedMap;
use crate::raft::ReadIndex;
use crate::time::{Duration, Time};
use crate::wire::control::{Control, MetaRead};

/// The time after which a request is replaced by a new one.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The accounts that wait, oldest first. Each does so at most once.
    waiting: Vec<String>,
    request: Option<Request>,
    /// On the meta leader, each peer's latest request until the leadership is confirmed.
    serving: SortedMap<PeerId, (u64, ReadIndex)>,
}

#[derive(Debug)]
struct Request {
    nonce: u64,
    leader: PeerId,
    expires: Time,
    /// The number of accounts that were waiting when it was sent.
    covers: usize,
    /// The index from the response.
    index: Option<Index>,
}

impl Barriers {
    pub(super) fn begin(&mut self, account: String) {
        self.waiting.push(account);
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.request.as_ref().map(|request| request.expires)
    }

    /// Handles a request or response from another node, or from this one.
    pub(super) fn receive(&mut self, host: &mut MetaHost, sender: PeerId, exchange: MetaRead) {
        match exchange {
            MetaRead::Request { nonce } => host.with(|group, context| {
                self.serving
                    .extend(group.member.raft.begin_read(context).map(|it| (sender, (nonce, it))));
            }),
            MetaRead::Response { nonce, applied } => {
                if let Some(request) = self.request.as_mut().filter(|it| it.nonce == nonce) {
                    request.index = Some(Index::new(applied));
                }
            }
        }
    }

    fn send(&mut self, host: &mut MetaHost, to: PeerId, exchange: MetaRead) {
        match host.groups.me {
            me if me == to => self.receive(host, to, exchange),
            me => host.groups.send_control(to, &Control::MetaRead(me, to, exchange)),
        }
    }

    /// Answers the confirmed requests of peers, and advances this node's own. Call it once the
    /// applied changes are on their way to the shard.
    pub(super) fn advance(&mut self, host: &mut MetaHost) {
        for (peer, (nonce, read)) in core::mem::take(&mut self.serving) {
            match host.group().map(|it| (it.member.raft.is_readable(read), it.applied().get())) {
                Some((Ok(true), applied)) => {
                    self.send(host, peer, MetaRead::Response { nonce, applied })
                }
                Some((Ok(false), _)) => _ = self.serving.insert(peer, (nonce, read)),
                _ => {}
            }
        }
        let Some(group) = host.group().filter(|_| !self.waiting.is_empty()) else { return };
        let (settled, now) = (group.meta().map(Meta::settled), host.groups.now);
        // A new leader takes requests only once it has applied the earlier terms.
        let leader = group
            .member
            .raft
            .leader()
            .filter(|it| *it != host.groups.me || group.member.raft.leads());
        if let Some(passed) = self.request.take_if(|it| it.index.is_some() && it.index <= settled) {
            host.mail.extend(self.waiting.drain(..passed.covers).map(ToShard::Passed));
        }
        self.request
            .take_if(|it| it.expires <= now || it.index.is_none() && Some(it.leader) != leader);
        if let (None, Some(leader), covers @ 1..) = (&self.request, leader, self.waiting.len()) {
            let (nonce, expires) = (host.groups.random.bits(), now + TIMEOUT);
            self.request = Some(Request { nonce, leader, expires, covers, index: None });
            self.send(host, leader, MetaRead::Request { nonce });
        }
    }
}
