//! The state that the groups of one shard have in common. Each group gets it with its
//! [`Context`](crate::internal::context::Context).

use crate::ids::GroupId;
use crate::internal::allowances::Allowances;
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::contacts::Contacts;
use crate::internal::fitness::Fitness;
use crate::internal::occupancy::{Arriving, Occupancy};
use crate::internal::sorted::SortedSet;
use crate::internal::turns::Turns;
use crate::internal::work::Scheduler;
use crate::options::{DiskFeatures, Options};
use crate::time::WallClock;

/// What a group may know of its node, and what it shares with the other groups.
#[derive(Debug)]
pub struct Common {
    pub(crate) options: Options,
    pub(crate) disk: DiskFeatures,
    /// See [`ClientEvent::DeferCommits`](crate::event::ClientEvent::DeferCommits).
    pub(crate) defers_commits: bool,
    /// See [`Event::Stopping`](crate::event::Event::Stopping).
    pub(crate) is_stopping: bool,
    pub(crate) wall: WallClock,
    pub(crate) allowed: Allowances,
    pub(crate) occupancy: Occupancy,
    pub(crate) arriving: Arriving,
    pub(crate) pairs: Contacts,
    pub(crate) fitness: Fitness,
    pub(crate) cluster: ClusterFacts,
    pub(crate) work: Scheduler,
    /// The streams take turns to scrub, so that many put no more load on the disk than one does.
    pub(crate) scrubs: Turns,
    /// The streams whose index may have pages.
    pub(crate) paging: SortedSet<GroupId>,
}

impl Common {
    /// Creates the state of a node that has just started.
    pub fn new(options: Options, disk: DiskFeatures) -> Self {
        Self {
            work: Scheduler::new(options.work_per_step),
            options,
            disk,
            defers_commits: false,
            is_stopping: false,
            wall: WallClock::default(),
            allowed: Allowances::default(),
            occupancy: Occupancy::default(),
            arriving: Arriving::default(),
            pairs: Contacts::default(),
            fitness: Fitness::default(),
            cluster: ClusterFacts::default(),
            scrubs: Turns::default(),
            paging: SortedSet::new(),
        }
    }

    /// The messages whose index a stream keeps in memory; `None` if the disk has no pages.
    pub(crate) fn resident_messages(&self) -> Option<u64> {
        self.disk.pages.then_some(self.options.resident_messages)
    }
}
