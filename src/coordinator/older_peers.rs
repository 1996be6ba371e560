//! The peers that run a release before 0.4.0.
//!
//! Invariant: once this node knows of such a peer, it takes nothing from it but pulses, and sends it nothing. The
//! peer would halt on today's records, and this node's campaigns would depose that peer's leaders.

use alloc::format;

use crate::command::{Command, Destination, Report};
use crate::exchange::PeerMessage;
use crate::groups::Groups;
use crate::ids::PeerId;
use crate::internal::sorted::SortedSet;
use crate::wire::control::Channel;

#[derive(Debug, Default)]
pub(crate) struct OlderPeers(SortedSet<PeerId>);

impl OlderPeers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Refuses a peer, and reports that once.
    pub(super) fn add(&mut self, groups: &mut Groups, peer: PeerId) {
        if let Some(name) = groups.peers.get(&peer)
            && self.0.insert(peer)
        {
            let why = format!(
                "the server {name} runs a release before 0.4.0, and takes no part in any group here: upgrade it"
            );
            let report = Report::Refused { from: Some(peer), why };
            groups.out.push(Command::Report { group: None, report });
        }
    }

    /// Forgets a peer whose release may have changed.
    pub(super) fn remove(&mut self, peer: PeerId) {
        self.0.remove(&peer);
    }

    /// Whether a message is dropped. A pulse shows when its sender has been upgraded.
    pub(crate) fn drops(&self, message: &PeerMessage) -> bool {
        message.from.is_some_and(|peer| self.0.contains(&peer))
            && Channel::of(message.subject.as_bytes()) != Some(Channel::Pulse)
    }

    /// Takes these peers out of a message's destination.
    pub(crate) fn exclude_from(&self, groups: &Groups, to: &mut Destination) {
        let is_kept = |peer: &PeerId| *peer != groups.me && !self.0.contains(peer);
        *to = Destination::Peers(match to {
            Destination::Peers(peers) => peers.iter().copied().filter(is_kept).collect(),
            Destination::Subscribers => groups.peers.keys().copied().filter(is_kept).collect(),
        });
    }
}
