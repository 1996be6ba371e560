//! What the node's memory allows a group at present. `groups::memory` decides it.

use crate::ledger::Part;
use crate::limits::Limits;

/// The bytes up to which the records of a window count as small.
const SMALL_RECORDS: u64 = 256 << 10;

/// The default is that of a part without a ledger.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowances {
    /// The records that a catchup may have in flight according to the configured limits.
    pub(crate) small_records: u64,
    /// Whether a log may keep records that only a lagging follower needs.
    pub(crate) spares_records: bool,
    /// The most messages whose index one stream keeps in memory.
    pub(crate) resident_messages: Option<u64>,
    /// The log records that one group may have on disk before it takes a snapshot, because each has an
    /// entry in memory.
    pub(crate) indexed_records: Option<u64>,
    /// A bit for each part of the data that must not grow.
    pub(crate) full: u32,
    /// Whether the messages in memory exceed their limit so far that followers take no more.
    pub(crate) is_exhausted: bool,
    /// Whether the reservations of the streams in memory do not fit, and are void.
    pub(crate) is_overbooked: bool,
    /// The bytes that a snapshot may take for message ids; `None` without a budget.
    pub(crate) snapshot_ids: Option<u64>,
    /// The size beyond which a read for clients waits for memory; `None` without a budget.
    pub(crate) small_read: Option<u64>,
    /// The messages that consumers have read and not sent; `None` without a budget.
    pub(crate) reads: Option<Share>,
    /// The messages of the streams in memory; `None` without a budget.
    pub(crate) messages: Option<Share>,
    /// The open atomic batches; `None` without a budget.
    pub(crate) batches: Option<Share>,
}

/// The bytes that the whole node holds for one purpose, and their limit in the ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    pub(crate) used: u64,
    pub(crate) max: u64,
}

impl Share {
    pub(crate) const fn left(self) -> u64 {
        self.max.saturating_sub(self.used)
    }
}

impl Allowances {
    pub(crate) const fn has_budget(&self) -> bool {
        self.small_read.is_some()
    }

    /// Whether a part of the data may grow.
    pub(crate) const fn admits(&self, part: Part) -> bool {
        self.full & 1 << part as u32 == 0
    }

    /// Whether the node refuses some new data. It never refuses a message because of its id.
    pub(crate) const fn refuses_data(&self) -> bool {
        self.full & !(1 << Part::Ids as u32) != 0
    }

    /// Whether a read for clients is so large that it waits for memory. A smaller one never does.
    pub(crate) fn is_large(&self, bytes: u64) -> bool {
        self.small_read.is_some_and(|small| bytes > small)
    }

    /// Whether a window that has reached its bytes still takes a record, because it has so few. Short
    /// memory lowers their number only for large records. Otherwise a member with short memory would
    /// never catch up with a leader that has enough.
    pub(crate) const fn are_few(self, records: u64, bytes: u64, limits: &Limits) -> bool {
        records < limits.log_catchup_records()
            || records < self.small_records && bytes < SMALL_RECORDS
    }
}
