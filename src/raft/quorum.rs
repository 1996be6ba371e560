//! The set of members, the size of a quorum, and the index that a quorum has reached.

use alloc::vec::Vec;

use crate::ids::{Index, PeerId};
use crate::internal::common::Common;
use crate::wire::PeerState;
use crate::wire::control::Unfit;

/// Groups of up to this many members are counted without allocating.
const INLINE_MEMBERS: usize = 8;

/// The members of a group, and the cluster size from which its quorum is computed.
///
/// The size may exceed the number of known members: a group that is bootstrapping waits for members
/// whose names it does not know yet. nats-server also keeps the two separate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    /// Sorted, and without duplicates.
    peers: Vec<PeerId>,
    size: usize,
}

impl Members {
    /// Creates a group of exactly these peers.
    pub(crate) fn new(peers: impl IntoIterator<Item = PeerId>) -> Self {
        let mut peers: Vec<_> = peers.into_iter().collect();
        peers.sort_unstable();
        peers.dedup();
        let size = peers.len();
        Self { peers, size }
    }

    /// The group that a peer state describes.
    pub(crate) fn from_peer_state(state: &PeerState) -> Self {
        let Self { peers, .. } = Self::new(state.peers.iter().copied());
        let size = peers.len().max(usize::try_from(state.cluster_size).unwrap_or(usize::MAX));
        Self { peers, size }
    }

    /// Returns the group with `peer` added. A size larger than the known members is kept.
    #[must_use]
    pub(crate) fn with(&self, peer: PeerId) -> Self {
        let Self { peers, .. } = Self::new(self.iter().chain([peer]));
        let size = self.size.max(peers.len());
        Self { peers, size }
    }

    /// Returns the group with `peer` removed, if it was a member.
    #[must_use]
    pub(crate) fn without(&self, peer: PeerId) -> Self {
        let peers = self.iter().filter(|member| *member != peer).collect();
        let size = self.size - usize::from(self.contains(&peer));
        Self { peers, size }
    }

    /// Whether this peer belongs to the group.
    pub(crate) fn contains(&self, peer: &PeerId) -> bool {
        self.peers.contains(peer)
    }

    /// All members, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = PeerId> + '_ {
        self.peers.iter().copied()
    }

    /// The cluster size from which the quorum is computed.
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// The number of members that form a majority.
    pub(crate) const fn quorum(&self) -> usize {
        self.size / 2 + 1
    }

    /// Whether no quorum remains without the members whose servers were removed from the cluster and
    /// have stopped. Nothing is gained by waiting for those.
    pub(crate) fn are_deserted(&self, common: &Common) -> bool {
        let has_departed =
            |peer| common.cluster.has_left(peer) && common.fitness.of(peer) == Some(Unfit::Stopped);
        self.size - self.iter().filter(|peer| has_departed(*peer)).count() < self.quorum()
    }

    /// The highest index that a quorum has reached, given each member's match index.
    ///
    /// Sorts the members, and does not allocate for a group of ordinary size.
    pub(crate) fn agreed(&self, matched: impl Fn(PeerId) -> Index) -> Index {
        let mut few = [Index::ZERO; INLINE_MEMBERS];
        let mut many = Vec::new();
        let indexes = match few.get_mut(..self.peers.len()) {
            Some(few) => few,
            None => {
                many.resize(self.peers.len(), Index::ZERO);
                &mut many[..]
            }
        };
        for (index, peer) in indexes.iter_mut().zip(self.iter()) {
            *index = matched(peer);
        }
        indexes.sort_unstable_by(|a, b| b.cmp(a));
        indexes.get(self.quorum() - 1).copied().unwrap_or(Index::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agreed(indexes: &[u64]) -> u64 {
        let name = |place: usize| PeerId::from_name(&alloc::format!("n{place}"));
        let members = Members::new((0..indexes.len()).map(name));
        let matched = |peer| {
            let place = (0..indexes.len()).find(|place| name(*place) == peer);
            Index::new(indexes[place.expect("each peer was made from a place")])
        };
        members.agreed(matched).get()
    }

    #[test]
    fn a_majority_must_have_it() {
        assert_eq!(agreed(&[7]), 7);
        assert_eq!(agreed(&[7, 3]), 3);
        assert_eq!(agreed(&[7, 3, 5]), 5);
        assert_eq!(agreed(&[9, 8, 2, 1]), 2);
        assert_eq!(agreed(&[9, 8, 6, 1, 1]), 6);
    }

    #[test]
    fn members_that_were_never_heard_count_against_the_quorum() {
        let state = PeerState {
            cluster_size: 5,
            peers: ["a", "b"].map(PeerId::from_name).to_vec(),
            domain: Default::default(),
        };
        let members = Members::from_peer_state(&state);
        assert_eq!(members.quorum(), 3);
        assert_eq!(members.agreed(|_| Index::new(4)), Index::ZERO);
    }
}
