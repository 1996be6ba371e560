//! Tells a leader which members have *departed*: their servers were removed from the cluster, and are down.
//!
//! Such a member counts towards each quorum, and a new or impaired member waits for its term. The leader
//! therefore removes it before any other change, also if the meta group has no replacement.
//!
//! Invariant: two members remain, and the assignment does not change, so no replica is erased.

use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::raft::Raft;
use crate::wire::control::Unfit;

/// A leader's view of its members on removed servers.
pub(super) struct Departures {
    members: usize,
    quorum: usize,
    /// The number of members on removed servers, and of those that do not keep up.
    removed: usize,
    lagging: usize,
    departed: Option<PeerId>,
}

impl Departures {
    pub(super) fn of(raft: &Raft, context: &Context<'_>) -> Self {
        let fitness = &context.common.fitness;
        let removed =
            || raft.others().iter().copied().filter(|it| context.common.cluster.has_left(*it));
        let lagging =
            || removed().filter(|it| !raft.keeps_up(context, *it) || !fitness.is_responsive(*it));
        let is_down =
            |peer: &PeerId| fitness.of(*peer) >= Some(Unfit::Silent) || !fitness.has_pulsed(*peer);
        Self {
            members: raft.members().size(),
            quorum: raft.members().quorum(),
            removed: removed().count(),
            lagging: lagging().count(),
            departed: lagging().find(is_down),
        }
    }

    /// The departed member to remove next.
    pub(super) fn removable(&self) -> Option<PeerId> {
        self.departed.filter(|_| self.are_expected())
    }

    /// Whether a member becomes removable once its server stops. No event tells the group of that.
    pub(super) const fn are_expected(&self) -> bool {
        self.removed > 0 && self.members > 2
    }

    /// Whether no change can be committed. A new member would copy the group, and then have to set that
    /// copy aside for the next incarnation.
    pub(super) const fn leave_no_quorum(&self) -> bool {
        self.members < self.quorum + self.lagging
    }
}
