//! Paces the scrub reads of a node's streams. The streams take turns, so that many streams put no
//! more load on the disk than one does.

use core::time::Duration;

use crate::ids::GroupId;
use crate::internal::allowances::Allowances;
use crate::internal::cluster_facts::ClusterFacts;
use crate::internal::contacts::Contacts;
use crate::internal::fitness::Fitness;
use crate::internal::work::Scheduler;
use crate::options::{DiskFeatures, Options};
use crate::sorted::SortedSet;
use crate::time::{Time, WallClock};

/// Allocates time slots to a node's streams. It also carries node-wide state to the groups, because
/// [`Context`](crate::context::Context) is exhaustive and cannot get new fields.
#[derive(Debug)]
pub struct Pace {
    pub(crate) next: Time,
    pub(crate) wall: WallClock,
    pub(crate) options: Options,
    pub(crate) disk: DiskFeatures,
    pub(crate) allowed: Allowances,
    pub(crate) pairs: Contacts,
    pub(crate) fitness: Fitness,
    /// See [`Event::DiskFull`](crate::event::Event::DiskFull).
    pub(crate) disk_full: bool,
    /// See [`Event::Stopping`](crate::event::Event::Stopping).
    pub(crate) is_stopping: bool,
    /// See [`Event::DiskExhausted`](crate::event::Event::DiskExhausted).
    pub(crate) disk_exhausted: bool,
    /// The bytes of messages in the shard's streams: those in memory, and those in files.
    pub(crate) stored: [u64; 2],
    /// Streams whose bytes are not fully counted yet, because they are still reading their stores.
    pub(crate) uncounted: SortedSet<GroupId>,
    /// The sum of `stored` in the other shards, and whether any of those has uncounted streams.
    pub(crate) stored_elsewhere: [u64; 2],
    pub(crate) is_counting_elsewhere: bool,
    /// During a stream's step, the bytes that the publishes in flight will add to the node's other streams.
    pub(crate) arriving: [u64; 2],
    /// During a stream's step, whether no storage limit is near and no quota applies.
    pub(crate) has_ample_room: bool,
    /// During a stream's step, whether a limit counts publishes in flight of its account's other streams.
    pub(crate) account_has_arrivals: bool,
    pub(crate) cluster: ClusterFacts,
    pub(crate) work: Scheduler,
    /// See [`ClientEvent::DeferCommits`](crate::event::ClientEvent::DeferCommits).
    pub(crate) defers_commits: bool,
    /// The streams whose index may have pages.
    pub(crate) paging: SortedSet<GroupId>,
}

impl Pace {
    /// Creates the state of a node that has just started.
    pub fn new(options: Options, disk: DiskFeatures) -> Self {
        Self {
            next: Time::ZERO,
            wall: WallClock::default(),
            work: Scheduler::new(options.work_per_step),
            options,
            disk,
            allowed: Allowances::default(),
            pairs: Contacts::default(),
            fitness: Fitness::default(),
            disk_full: false,
            is_stopping: false,
            disk_exhausted: false,
            stored: [0; 2],
            uncounted: SortedSet::new(),
            stored_elsewhere: [0; 2],
            is_counting_elsewhere: false,
            arriving: [0; 2],
            has_ample_room: false,
            account_has_arrivals: false,
            cluster: ClusterFacts::default(),
            defers_commits: false,
            paging: SortedSet::new(),
        }
    }

    /// The messages whose index a stream keeps in memory; `None` if the disk has no pages.
    pub(crate) fn resident_messages(&self) -> Option<u64> {
        self.disk.pages.then_some(self.options.resident_messages)
    }

    /// The bytes of messages in all shards: those in memory, and those in files.
    pub(crate) fn stored_on_node(&self) -> [u64; 2] {
        [0, 1].map(|at| self.stored[at] + self.stored_elsewhere[at])
    }

    /// Replaces one stream's share of `stored`.
    pub(crate) fn count_stored(&mut self, before: [u64; 2], after: [u64; 2]) {
        self.stored = [0, 1].map(|at| (self.stored[at] + after[at]).saturating_sub(before[at]));
    }

    /// Reserves the next free slot and returns its start. The following slot starts `every` later.
    #[doc(alias = "slot")]
    pub fn turn(&mut self, now: Time, every: Duration) -> Time {
        let turn = self.next.max(now);
        self.next = turn + every;
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_apart_and_none_is_saved_up() {
        let (mut pace, second) =
            (Pace::new(Options::default(), DiskFeatures::NONE), Duration::from_secs(1));
        let at = |seconds| Time::ZERO + second * seconds;
        assert_eq!([10, 10, 11].map(|now| pace.turn(at(now), second)), [10, 11, 12].map(at));
        assert_eq!([20, 20].map(|now| pace.turn(at(now), second)), [20, 21].map(at));
    }
}
