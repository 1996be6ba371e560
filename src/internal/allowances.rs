//! What the node's memory allows a group at present. `groups::memory` decides it.

use crate::ledger::Part;
use crate::limits::Limits;
use crate::wire::MAX_IDS;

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
    /// Whether the data exceeds its limit by far.
    pub(crate) has_excess: bool,
    /// Whether the reservations of the streams in memory do not fit, and are void.
    pub(crate) is_overbooked: bool,
    /// The message ids from which a stream takes no more; `None` without a budget.
    pub(crate) ids: Option<u64>,
    /// The size beyond which a read for clients waits for memory; `None` without a budget.
    pub(crate) small_read: Option<u64>,
    /// The messages that consumers have read and not sent; `None` without a budget.
    pub(crate) reads: Option<Share>,
    /// The queues of mirrors and sources; likewise.
    pub(crate) copies: Option<Share>,
    /// The messages of the streams in memory; `None` without a budget.
    pub(crate) messages: Option<Share>,
    /// The open atomic batches; `None` without a budget.
    pub(crate) batches: Option<Share>,
}

/// The kinds of one stream's data for which a replica has no more room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lacks(pub(crate) u8);

impl Lacks {
    /// The parts that grow with a stream's messages, in the order of their bits.
    const PARTS: [Part; 3] = [Part::Subjects, Part::Schedules, Part::Ids];

    #[inline]
    pub(crate) fn of(lacks: impl Fn(Part) -> bool) -> Self {
        Self(Self::PARTS.iter().rev().fold(0, |bits, part| bits << 1 | u8::from(lacks(*part))))
    }

    #[inline]
    pub(crate) fn contains(self, part: Part) -> bool {
        self.0 & Self::of(|it| it == part).0 != 0
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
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

    /// Whether a part exceeds its limit so far that replicas take no more of it.
    pub(crate) const fn is_exhausted(&self, part: Part) -> bool {
        self.has_excess && !self.admits(part)
    }

    /// Whether a stream with this many message ids has no room for more of a part.
    #[inline]
    pub(crate) fn lacks(&self, part: Part, ids: u64, limits: &Limits) -> bool {
        match part {
            Part::Ids => {
                let max = self.ids.unwrap_or(MAX_IDS).min(MAX_IDS).min(limits.dedupe_ids as u64);
                ids >= max.max(1)
            }
            _ => !self.admits(part),
        }
    }

    /// Whether the node refuses some new data. Message ids have a limit for each stream instead.
    pub(crate) const fn refuses_data(&self) -> bool {
        self.full != 0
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
