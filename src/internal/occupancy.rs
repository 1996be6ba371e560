//! How full a node's storage is. Each pair of numbers has the bytes in memory, and those in files.

use crate::ids::GroupId;
use crate::internal::sorted::SortedSet;

#[derive(Debug, Default)]
pub(crate) struct Occupancy {
    /// See [`Event::DiskFull`](crate::event::Event::DiskFull).
    pub(crate) disk_full: bool,
    /// See [`Event::DiskExhausted`](crate::event::Event::DiskExhausted).
    pub(crate) disk_exhausted: bool,
    /// The messages in the shard's streams.
    pub(crate) stored: [u64; 2],
    /// Streams whose bytes are not fully counted yet, because they are still reading their stores.
    pub(crate) uncounted: SortedSet<GroupId>,
    /// The sum of `stored` in the other shards, and whether any of those has uncounted streams.
    pub(crate) stored_elsewhere: [u64; 2],
    pub(crate) is_counting_elsewhere: bool,
}

impl Occupancy {
    /// The messages in all shards.
    pub(crate) fn stored_on_node(&self) -> [u64; 2] {
        [0, 1].map(|at| self.stored[at] + self.stored_elsewhere[at])
    }

    /// Replaces one stream's share of `stored`.
    pub(crate) fn count_stored(&mut self, before: [u64; 2], after: [u64; 2]) {
        self.stored = [0, 1].map(|at| (self.stored[at] + after[at]).saturating_sub(before[at]));
    }
}

/// The publishes in flight of the other streams. It is valid during one stream's step.
#[derive(Debug, Default)]
pub(crate) struct Arriving {
    /// What they will add to the node.
    pub(crate) bytes: [u64; 2],
    /// Whether a limit counts some of the stream's own account.
    pub(crate) concerns_account: bool,
    /// Whether no storage limit is near and no quota applies, so that they do not matter.
    pub(crate) has_ample_room: bool,
}
