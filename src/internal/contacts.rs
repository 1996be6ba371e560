//! A shard's copy of the pairings with its node's peers, and its news for them.

use alloc::vec::Vec;

use crate::ids::PeerId;
use crate::internal::sorted::SortedMap;
use crate::time::{Duration, Time};
use crate::wire::control::SleepChange;

/// One pair at its last tick or pulse.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Contact {
    pub(crate) is_paired: bool,
    /// Whether the peer was paired, and has fallen silent. Its return will begin a pairing.
    pub(crate) is_down: bool,
    /// The time of its last pulse.
    pub(crate) heard: Option<Time>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Contacts {
    /// The least time without a message after which a peer is silent; zero if none is watched.
    pub(crate) silence: Duration,
    pub(crate) peers: SortedMap<PeerId, Contact>,
    /// The peers to watch, and the changes for their next pulses. The node takes them after each step.
    pub(crate) news: Vec<(PeerId, Option<SleepChange>)>,
}

impl Contacts {
    pub(crate) fn of(&self, peer: PeerId) -> Contact {
        self.peers.get(&peer).copied().unwrap_or_default()
    }

    /// Watches the members of a group, if the node watches any peer.
    pub(crate) fn watch(&mut self, peers: &[PeerId]) {
        for peer in peers.iter().filter(|_| !self.silence.is_zero()) {
            if !self.peers.contains_key(peer) {
                self.peers.insert(*peer, Contact::default());
                self.news.push((*peer, None));
            }
        }
    }

    /// Tells a peer of a change. An unpaired peer needs none: its groups wake anyway.
    pub(crate) fn announce(&mut self, to: PeerId, change: SleepChange) {
        if self.of(to).is_paired {
            self.news.push((to, Some(change)));
        }
    }
}
