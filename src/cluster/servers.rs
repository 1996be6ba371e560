//! A node's view of the servers in its cluster.
//!
//! Upstream: `nodeInfo` in `server/jetstream_cluster.go` and `nodeToInfo` in `server/server.go`.

use alloc::collections::{BTreeMap, BTreeSet};

pub use crate::event::{Resources, Server};
use crate::ids::PeerId;

/// The servers of a cluster by id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Servers {
    known: BTreeMap<PeerId, Server>,
    /// Servers that have not yet had time to respond to a newly elected leader.
    pub(super) awaited: BTreeSet<PeerId>,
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
        Self { known: servers.into_iter().collect(), awaited: BTreeSet::new() }
    }
}
