//! What the node's memory allows a group at present. `groups::memory` decides it.

use crate::limits::Limits;

/// This many reads that are not large fit the deliveries' part.
const SMALL_READS: u64 = 512;
const MAX_SMALL_READ: u64 = 64 << 10;
/// The bytes up to which the records of a window count as small.
const SMALL_RECORDS: u64 = 256 << 10;

/// The default is that of a node without [`Event::Adapt`](crate::event::Event::Adapt).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowances {
    /// Whether the node has had that event.
    pub(crate) adapts: bool,
    /// The records that a catchup may have in flight according to the configured limits.
    pub(crate) small_records: u64,
    /// Whether a log may keep records that only a lagging follower needs.
    pub(crate) spares_records: bool,
    /// The most messages whose index one stream keeps in memory.
    pub(crate) resident_messages: Option<u64>,
    /// The bytes of the streams in memory and their limit, while they exceed it.
    pub(crate) full: Option<(u64, u64)>,
    /// The messages that consumers have read and not sent; `None` without a budget.
    pub(crate) deliveries: Option<Share>,
    /// The open atomic batches; `None` without a budget.
    pub(crate) batches: Option<Share>,
}

/// The bytes that the whole node holds for one purpose, and their part of the budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) used: u64,
    pub(crate) max: u64,
}

impl Allowances {
    /// Whether a read for clients is so large that it waits for memory. A smaller one never does.
    pub(crate) fn is_large(&self, bytes: u64) -> bool {
        self.deliveries.is_some_and(|it| bytes > (it.max / SMALL_READS).min(MAX_SMALL_READ))
    }

    /// Whether a window that has reached its bytes still takes a record, because it has so few. Short
    /// memory lowers their number only for large records. Otherwise a member with short memory would
    /// never catch up with a leader that has enough.
    pub(crate) const fn are_few(self, records: u64, bytes: u64, limits: &Limits) -> bool {
        records < limits.log_catchup_records()
            || records < self.small_records && bytes < SMALL_RECORDS
    }
}
