//! What a node knows about its cluster, for the groups that recover from a loss.

use alloc::vec::Vec;

use crate::ids::PeerId;
use crate::time::{Duration, Time};
use crate::wire::control::generation::Origin;

/// The facts that do not come from a group's own disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterFacts {
    /// Whether the node has its disk's [record](crate::Event::Generations).
    pub(crate) keeps_generations: bool,
    /// The server's first start on this disk, if that is known and the disk never went back in time.
    pub(crate) disk_since: Option<Time>,
    /// The wall-clock time since which an earlier run was cut off, until this one has caught up.
    pub(crate) was_cut_off: Option<Time>,
    /// The wall-clock time at which this server's replica of the meta group was last found to be forked.
    pub(crate) meta_forked_at: Option<Time>,
    /// Whether this server has caught up with a meta leader since it started.
    pub(crate) knows_assignments: bool,
    /// The most by which a peer's clock was ahead of this server's before it knew the assignments.
    pub(crate) clock_lag: Duration,
    /// The other servers whose names are known.
    pub(crate) servers: Vec<PeerId>,
    /// See [`Event::ServersRemoved`](crate::event::Event::ServersRemoved).
    pub(crate) removed: Vec<PeerId>,
    /// The committed members of the meta group; empty unless this server knows its assignments.
    pub(crate) meta_members: Vec<PeerId>,
    /// The servers that remain in the meta group, if this one has been removed from it.
    pub(crate) outside_of: Option<Vec<PeerId>>,
    /// The lowest number of a stream's update since the meta group's last rescue; zero without one.
    pub(crate) first_update: u64,
    /// The peers whose objection this server still waits for after its start.
    pub(crate) unheard: Vec<PeerId>,
    /// Whether this server's replica of the meta group may be of another history than the cluster's.
    pub(crate) is_meta_forked: bool,
    /// Whether this server has started on a disk whose restore was declared.
    pub(crate) was_declared: bool,
    /// Whether the disk was known to be restored before this start. It may lack whole groups.
    pub(crate) was_rolled_back: bool,
    /// The rollbacks that some local replica may not have responded to, oldest first.
    pub(crate) rollbacks: Vec<Rollback>,
}

/// This server's disk went back in time, or a peer's did and has been in use since.
#[derive(Clone, Debug)]
pub(crate) struct Rollback {
    /// Counts from one at each start.
    pub(crate) number: u64,
    pub(crate) server: PeerId,
    pub(crate) origin: Origin,
    /// The peers whose messages that server took before it learned of the rollback.
    pub(crate) partners: Vec<PeerId>,
    /// Whether this server has found the rollback of its own disk in the first run after it.
    pub(crate) is_of_this_run: bool,
    /// Whether the server has not even run without peers since, so that its logs opened as they were restored.
    pub(crate) is_first_run: bool,
    /// Whether the restored state is an earlier one of the history that the witness knows.
    pub(crate) is_of_known_branch: bool,
    /// Whether that peer has in turn known a generation that this disk lacks.
    pub(crate) is_mutual: bool,
}

impl Rollback {
    /// Whether a server is the restored one, or one of its partners.
    pub(crate) fn involves(&self, server: PeerId) -> bool {
        self.server == server || self.partners.contains(&server)
    }

    /// Whether a server may have the restored one's logs. If both disks have left the other's history,
    /// the partners may have changed sides.
    pub(crate) fn distrusts(&self, server: PeerId) -> bool {
        if self.is_mutual { self.server == server } else { self.involves(server) }
    }
}

impl ClusterFacts {
    /// The lowest number for a stream's update at this wall-clock time. Only the clock shows a meta group
    /// on restored disks which numbers it may have used. Tenths of a second stay within an incarnation.
    pub(crate) const fn first_update_at(&self, time: Time) -> u64 {
        let tenths = if self.keeps_generations { time.as_nanos() / 100_000_000 } else { 0 };
        self.first_update.saturating_add(tenths)
    }

    /// The number of the last rollback; zero without one.
    pub(crate) fn last_rollback(&self) -> u64 {
        self.rollbacks.last().map_or(0, |it| it.number)
    }

    /// Whether this server has been removed from the meta group, and `server` remains in it.
    pub(crate) fn is_left_to(&self, server: &PeerId) -> bool {
        self.outside_of.as_ref().is_some_and(|remaining| remaining.contains(server))
    }

    /// Whether an operator or a rescue has removed this server from the meta group.
    pub(crate) fn has_left(&self, server: PeerId) -> bool {
        !self.meta_members.is_empty() && !self.meta_members.contains(&server)
    }
}
