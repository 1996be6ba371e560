//! A node's view of the servers in its cluster.
//!
//! Upstream: `nodeInfo` in `server/jetstream_cluster.go` and `nodeToInfo` in `server/server.go`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use core::cmp::Reverse;

pub use crate::event::{Resources, Server};
use crate::ids::{ByteCount, PeerId};
use crate::internal::sorted::{SortedMap, sort_by_key};
use crate::wire::StorageType;
use crate::wire::control::Unfit;

const fn capacity_prefix(storage: StorageType) -> &'static str {
    match storage {
        StorageType::Memory => "_jetwake.memory:",
        StorageType::File => "_jetwake.files:",
    }
}

/// The tag with which a server reports its total capacity, if that is limited.
pub(crate) fn capacity_tag(storage: StorageType, bytes: ByteCount) -> Option<String> {
    (bytes < ByteCount::MAX).then(|| format!("{}{}", capacity_prefix(storage), bytes.get()))
}

/// A server's suitability for a replica. A lower rank is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_lost: bool,
    unfit: Option<Unfit>,
    follows: bool,
    is_offline: bool,
}

/// The servers of a cluster by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers {
    known: SortedMap<PeerId, Server>,
    /// Servers that have not yet had time to respond to a newly elected leader.
    pub(super) awaited: BTreeSet<PeerId>,
    unfit: SortedMap<PeerId, Unfit>,
}

impl Servers {
    /// Records a server's report about itself. The caller must accept reports only from members of
    /// the meta group, which limits the size of the map.
    pub fn heard(&mut self, peer: PeerId, server: Server) {
        self.known.insert(peer, server);
    }

    /// Marks a known server offline or online.
    pub fn set_offline(&mut self, peer: PeerId, offline: bool) {
        if let Some(server) = self.known.get_mut(&peer) {
            server.offline = offline;
        }
    }

    /// Sets the unfit servers. Those that have stopped or receive nothing are lost.
    pub(super) fn set_unfit(&mut self, unfit: SortedMap<PeerId, Unfit>) {
        for (peer, _) in unfit.iter().filter(|(_, why)| **why >= Unfit::Deaf) {
            self.set_offline(*peer, true);
            self.awaited.remove(peer);
        }
        self.unfit = unfit;
    }

    pub(crate) fn is_fit(&self, peer: &PeerId) -> bool {
        !self.unfit.contains_key(peer)
    }

    pub(crate) fn rank(&self, peer: &PeerId) -> Rank {
        let (is_lost, is_offline) = (self.is_lost(peer), !self.is_online(peer));
        Rank { is_lost, unfit: self.unfit.get(peer).copied(), follows: true, is_offline }
    }

    /// Moves the servers that a smaller group keeps to the end: the fittest, and among them the leader.
    pub(crate) fn sort_to_keep(&self, peers: &mut [PeerId], leader: Option<PeerId>) {
        sort_by_key(peers, |peer| {
            Reverse(Rank { follows: Some(*peer) != leader, ..self.rank(peer) })
        });
    }

    /// A server's total capacity in bytes, if it has reported one.
    pub(crate) fn capacity(&self, peer: &PeerId, storage: StorageType) -> Option<u64> {
        let mut tags = self.get(peer)?.tags.iter().rev();
        tags.find_map(|tag| tag.strip_prefix(capacity_prefix(storage)))?.parse().ok()
    }

    /// Looks up a server.
    pub fn get(&self, peer: &PeerId) -> Option<&Server> {
        self.known.get(peer)
    }

    /// All known servers, by id.
    pub fn iter(&self) -> impl Iterator<Item = (PeerId, &Server)> {
        self.known.iter().map(|(peer, server)| (*peer, server))
    }

    /// Whether a server is known and was in contact recently.
    pub fn is_online(&self, peer: &PeerId) -> bool {
        self.get(peer).is_some_and(|server| !server.offline)
    }

    /// Whether a server is not online although it has had time to respond. A server that has not
    /// had time yet ranks last in placement, but causes no request to be rejected or move
    /// cancelled.
    pub fn is_lost(&self, peer: &PeerId) -> bool {
        !self.is_online(peer) && !self.awaited.contains(peer)
    }

    /// Whether all of `peers` are lost. Upstream: `allPeersOffline`.
    pub fn all_offline(&self, peers: &[PeerId]) -> bool {
        peers.iter().all(|peer| self.is_lost(peer))
    }
}

impl FromIterator<(PeerId, Server)> for Servers {
    fn from_iter<T: IntoIterator<Item = (PeerId, Server)>>(servers: T) -> Self {
        Self { known: servers.into_iter().collect(), ..Self::default() }
    }
}
