//! The lag of the followers that are catching up, as the serving replica sees it.

use crate::ids::PeerId;
use crate::internal::sorted::SortedMap;

/// The lag of each follower in a catchup, in messages.
#[derive(Debug, Default)]
pub struct CatchupPeers(SortedMap<PeerId, u64>);

impl CatchupPeers {
    /// Records a peer's lag. Upstream: `setCatchupPeer`.
    pub fn set(&mut self, peer: PeerId, lag: u64) {
        self.0.insert(peer, lag);
    }

    /// Reduces a peer's lag, not below zero. Does nothing for a peer that is not catching up.
    /// Upstream: `updateCatchupPeer` for one message, `decrementCatchupPeer` for many.
    pub fn decrement(&mut self, peer: PeerId, messages: u64) {
        if let Some(lag) = self.0.get_mut(&peer) {
            *lag = lag.saturating_sub(messages);
        }
    }

    /// Removes a peer. Upstream: `clearCatchupPeer`.
    pub fn clear(&mut self, peer: PeerId) {
        self.0.remove(&peer);
    }

    /// Removes all peers. Upstream: `clearAllCatchupPeers`.
    pub fn clear_all(&mut self) {
        self.0.clear();
    }

    /// A peer's lag, or zero if it is not catching up. Upstream: `lagForCatchupPeer`.
    pub fn lag(&self, peer: PeerId) -> u64 {
        self.0.get(&peer).copied().unwrap_or(0)
    }

    /// Whether any peer is catching up. Upstream: `hasCatchupPeers`.
    pub fn any(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_goes_down_to_zero_and_not_below() {
        let (one, two) = (PeerId::from_name("n1"), PeerId::from_name("n2"));
        let mut peers = CatchupPeers::default();
        peers.set(one, 10);
        peers.decrement(one, 1);
        peers.decrement(one, 4);
        peers.decrement(two, 4);
        assert_eq!((peers.lag(one), peers.lag(two)), (5, 0));
        peers.decrement(one, u64::MAX);
        assert_eq!(peers.lag(one), 0);
        [one, two].into_iter().for_each(|peer| peers.set(peer, 1));
        peers.clear(one);
        assert_eq!((peers.lag(one), peers.lag(two)), (0, 1));
        peers.clear_all();
        assert_eq!(peers.lag(two), 0);
    }
}
