//! Divides a node's memory among its groups.
//!
//! The node counts what the groups hold, and reacts in this order as that grows:
//!
//! 1. The logs keep no records for lagging followers, and those in memory are compacted early.
//! 2. Each group's windows and buffers shrink to about one record, which slows its publishers.
//! 3. The streams in memory refuse messages.
//!
//! The streams in memory come first: every other part is a fraction of what they leave of the budget.

use alloc::boxed::Box;
use core::ops::{Add, Sub};

use super::group::{Group, StateMachine};
use crate::context::Context;
use crate::ids::ByteCount;
use crate::internal::allowances::{Allowances, Share};
use crate::limits::Limits;
use crate::raft::LogMemory;
use crate::stream::open_batch_bytes;
use crate::wire::StorageType;

/// The divisors of the parts: logs with their buffers, the indexes of streams in files, and stream catchups.
const LOGS: u64 = 8;
const INDEXES: u64 = 8;
const CATCHUPS: u64 = 16;
/// The divisors of the messages that consumers have read, and of the atomic batches that are still open.
const DELIVERIES: u64 = 16;
const BATCHES: u64 = 4;
const MIN_BATCHES: u64 = 1 << 20;
/// The divisor of one load or read, of which every group may have one in flight.
const LOAD: u64 = 1024;
const MIN_LOAD: u64 = 64 << 10;
/// The divisor of a group's limits while memory is short.
const SHORT: u64 = 64;
/// The divisors of [`Limits::log_before_snapshot`] for a log in memory, with and without room to spare.
const MEMORY_LOG: u64 = 64;
const SHORT_MEMORY_LOG: u64 = 1024;
const MIN_MEMORY_LOG: u64 = 1 << 10;
/// The divisor of that limit at which such a log is compacted even during a catchup.
const SHORT_MEMORY_LOG_IN_CATCHUP: u64 = 16;
/// The bytes that a message in memory takes beyond those that its stream counts.
const MESSAGE_OVERHEAD: u64 = 128;
/// The bytes of an index's row that is not packed.
const ROW: u64 = 24;
/// The rows that any stream may keep, and the bytes that the streams in memory may always take.
const MIN_ROWS: u64 = 8192;
const MIN_STREAMS: u64 = 8 << 20;

/// The bytes that a node holds for each purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// The budget from [`Event::Adapt`](crate::Event::Adapt).
    pub budget: Option<ByteCount>,
    /// The messages of streams in memory, with an estimate of their overhead.
    pub streams: ByteCount,
    /// Log records that are cached or wait for the disk, and the logs of groups in memory.
    pub logs: ByteCount,
    /// Changes of stores that wait for the disk, clients' requests that are not answered, open atomic
    /// batches, and the messages that consumers have read.
    pub buffers: ByteCount,
    /// The cache of recent messages, and an upper estimate of the indexes of streams in files.
    pub caches: ByteCount,
    /// The records and messages that catchups have in flight or hold back.
    pub catchups: ByteCount,
    /// Whether the groups' windows are reduced, so that publishers wait longer.
    pub is_short: bool,
}

/// What one or more groups hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) streams: u64,
    pub(crate) logs: u64,
    pub(crate) stores: u64,
    pub(crate) catchups: u64,
    pub(crate) deliveries: u64,
    pub(crate) batches: u64,
    /// The indexes' rows in memory, and the streams that have enough messages to give rows up.
    rows: u64,
    large_streams: u64,
}

impl Held {
    fn of(group: &Group) -> Self {
        let LogMemory { records, catchups } = LogMemory::of(&group.member.raft);
        let logs = if group.in_memory { group.member.raft.log_bytes() } else { records };
        let deliveries = if group.leading.is_some() { group.delivery_bytes } else { 0 };
        let mut held = Self { logs, catchups, deliveries, ..Self::default() };
        let Some(stream) = group.stream() else { return held };
        let messages = stream.index().messages();
        held.stores = stream.contents.store.bytes();
        held.batches = open_batch_bytes(stream);
        if stream.config().storage == StorageType::Memory {
            held.streams = stream.stored_bytes() + messages * MESSAGE_OVERHEAD;
        } else {
            held.rows = stream.index().resident_rows();
            held.large_streams = u64::from(messages > MIN_ROWS);
        }
        held
    }

    pub(crate) const fn indexes(&self) -> u64 {
        self.rows * ROW
    }

    fn combine(self, other: Self, with: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            streams: with(self.streams, other.streams),
            logs: with(self.logs, other.logs),
            stores: with(self.stores, other.stores),
            catchups: with(self.catchups, other.catchups),
            deliveries: with(self.deliveries, other.deliveries),
            batches: with(self.batches, other.batches),
            rows: with(self.rows, other.rows),
            large_streams: with(self.large_streams, other.large_streams),
        }
    }
}

impl Add for Held {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::add)
    }
}

impl Sub for Held {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, u64::sub)
    }
}

/// The memory of one part of a node.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    adapts: bool,
    budget: Option<u64>,
    own: Held,
    /// What the other shards held after their last round.
    pub(crate) elsewhere: Held,
    is_short: bool,
    /// The groups' limits, if there is a budget.
    limits: Option<Box<Limits>>,
}

impl Memory {
    pub(super) fn adapt(&mut self, budget: Option<ByteCount>, configured: &Limits) {
        (self.adapts, self.budget) = (true, budget.map(ByteCount::get));
        self.derive_limits(configured);
    }

    pub(crate) const fn own(&self) -> Held {
        self.own
    }

    /// The budget and its state, without the parts.
    pub(crate) fn summary(&self) -> MemoryUse {
        let budget = self.budget.map(ByteCount::new);
        MemoryUse { budget, is_short: self.is_short, ..MemoryUse::default() }
    }

    /// The limits that apply to each group now.
    pub(super) fn limits<'a>(&'a self, configured: &'a Limits) -> &'a Limits {
        self.limits.as_deref().unwrap_or(configured)
    }

    /// Call it whenever the configured limits change.
    pub(crate) fn derive_limits(&mut self, configured: &Limits) {
        let Some(budget) = self.budget else { return self.limits = None };
        let mut limits = configured.clone();
        limits.load = limits.load.min(ByteCount::new((budget / LOAD).max(MIN_LOAD)));
        if self.is_short {
            limits.append_entries_in_flight = 1;
            for limit in [
                &mut limits.store_in_flight,
                &mut limits.follower_held,
                &mut limits.follower_unwritten,
                &mut limits.log_catchup_in_flight,
            ] {
                *limit = ByteCount::new(limit.get().div_ceil(SHORT));
            }
        }
        self.limits = Some(limits.into());
    }

    /// The part of the budget that the streams in memory leave.
    fn free(&self) -> Option<u64> {
        Some(self.budget?.saturating_sub(self.own.streams + self.elsewhere.streams))
    }

    /// The bytes that all stream catchups of the node may have in flight.
    pub(crate) fn for_catchups(&self, configured: &Limits) -> u64 {
        let max = configured.stream_catchups_in_flight.get();
        self.free().map_or(max, |free| max.min(free / CATCHUPS).max(1))
    }

    /// Frees the records that a group can do without, and counts what it holds after a step.
    pub(super) fn update(&mut self, group: &mut Group, allowed: Allowances, configured: &Limits) {
        if allowed.adapts {
            let max = if self.is_short { configured.log_cache.get() / SHORT } else { u64::MAX };
            LogMemory::evict(&mut group.member.raft, allowed.spares_records, max);
        }
        let held = Held::of(group);
        self.own = self.own + held - core::mem::replace(&mut group.held, held);
    }

    pub(super) fn remove(&mut self, group: &Group) {
        self.own = self.own - group.held;
    }

    /// Decides what the totals allow.
    pub(crate) fn review(&mut self, configured: &Limits) -> Allowances {
        if !self.adapts {
            return Allowances::default();
        }
        let (all, free) = (self.own + self.elsewhere, self.free());
        let (used, part) = (all.logs + all.stores + all.catchups, free.map(|it| it / LOGS));
        if self.is_short != part.is_some_and(|part| used > part) {
            self.is_short = !self.is_short;
            self.derive_limits(configured);
        }
        let spare = configured.log_cache.get().saturating_mul(2).min(part.unwrap_or(u64::MAX) / 2);
        let rows = free.map(|free| free / INDEXES / ROW / all.large_streams.max(1));
        let for_streams = self.budget.map(|budget| (budget / 4 * 3).max(MIN_STREAMS));
        Allowances {
            adapts: true,
            small_records: configured.log_catchup_records(),
            spares_records: all.logs <= spare,
            resident_messages: rows.map(|rows| rows.max(MIN_ROWS)),
            deliveries: free.map(|free| Share { used: all.deliveries, max: free / DELIVERIES }),
            batches: free
                .map(|free| Share { used: all.batches, max: (free / BATCHES).max(MIN_BATCHES) }),
            full: for_streams.filter(|max| all.streams > *max).map(|max| (all.streams, max)),
        }
    }

    /// Checks the running total.
    pub(super) fn check<'a>(&self, groups: impl Iterator<Item = &'a Group>) -> bool {
        self.own == groups.fold(Held::default(), |sum, group| sum + group.held)
    }
}

/// The sizes of a log at which its group takes a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Thresholds {
    pub(super) usual: u64,
    /// The size at which it no longer waits for the followers that catch up from the log.
    pub(super) forced: u64,
}

impl Thresholds {
    /// A log in memory holds a second copy of its stream's messages, also of replaced ones. It is
    /// therefore compacted early, unless a follower lacks its records and the node can spare them.
    pub(super) fn of(group: &Group, context: &Context<'_>) -> Self {
        let limit = context.limits.log_before_snapshot.get();
        let (full, allowed) = (group.log_before_snapshot(context), context.pace.allowed);
        // The cost of an application's snapshot is unknown.
        let is_plain = matches!(group.machine, StateMachine::Plain(_));
        let (usual, forced) = if !allowed.adapts || !group.in_memory || is_plain {
            (full, 0)
        } else if !allowed.spares_records {
            (limit / SHORT_MEMORY_LOG, limit / SHORT_MEMORY_LOG_IN_CATCHUP)
        } else if LogMemory::unneeded(&group.member.raft) >= limit / MEMORY_LOG {
            (limit / MEMORY_LOG, full.saturating_mul(2))
        } else {
            (full, 0)
        };
        // A snapshot larger than the log that it frees would take disk bandwidth from the log.
        let usual = usual.max(MIN_MEMORY_LOG).min(full).max(group.member.raft.snapshot_bytes());
        Self { usual, forced: forced.min(full.saturating_mul(2)).max(usual.saturating_mul(2)) }
    }
}
