//! What a node knows about its cluster, for the groups that recover from a loss.

use alloc::vec::Vec;

use crate::ids::PeerId;

/// The facts that do not come from a group's own disk.
#[derive(Debug, Default)]
pub(crate) struct ClusterFacts {
    /// See [`Event::RecoverGroups`](crate::event::Event::RecoverGroups).
    pub(crate) recovers: bool,
    /// Whether this server has caught up with a meta leader since it started.
    pub(crate) knows_assignments: bool,
    /// The other servers whose names are known.
    pub(crate) servers: Vec<PeerId>,
}
