//! The subscribers that another cluster has behind a leaf connection of this cluster.

use jetwake::internals::Random;

use crate::ConnectionId;

/// The prefix of the subjects that detect loops.
pub(crate) const LOOP_PREFIX: &[u8] = b"$LDS.";

/// The cluster at the other end of a leaf connection. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterId(pub(crate) u64);

impl ClusterId {
    pub(super) fn named(name: &str) -> Self {
        Self(Random::salt(0, name) | 1)
    }
}

/// The kind of neighbour that has reported an interest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// A spoke of this server.
    Spoke,
    /// A hub of this server. The routes do not learn of that.
    Hub,
    /// Another server of this cluster, for its spokes.
    Route,
}

/// The subscribers that another cluster has for an entry, behind one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interest {
    pub(crate) via: ConnectionId,
    pub(crate) side: Side,
    pub(crate) origin: ClusterId,
    /// The members of the queue group, or one. Zero ends the interest.
    pub(crate) weight: u32,
}
