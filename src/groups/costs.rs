//! The memory that a group holds for each part of the [ledger](crate::ledger).
//!
//! `tests/memory/ledger.rs` compares these estimates with an allocator.

use core::ops::{Add, Sub};

use super::group::{Group, StateMachine};
use crate::cluster::assignments::Assignments;
use crate::ledger::{Holdings, Part};
use crate::raft::LogMemory;

/// An idle replica of a stream, with its subscriptions and its entries in the node's and the disk's indexes.
const STREAM: u64 = 14_000;
/// The same for a consumer, or any other group.
const CONSUMER: u64 = 9_000;
/// What the leader of a stream or consumer needs beyond that.
const LEADER: u64 = 4_000;
/// An assignment, beyond its texts.
const ASSIGNMENT: u64 = 2_000;
/// A log record's entries in the indexes of the node and the disk, and in the copy that the disk saves.
pub(super) const RECORD: u64 = 192;
/// The rows of its index that any stream may keep in memory, and the records that any log may have.
pub(super) const MIN_ROWS: u64 = 2048;
pub(super) const MIN_RECORDS: u64 = 256;

const PROMISE: u64 = 64 << 10;

/// The parts in which a group can hold memory.
const PARTS: [Part; 13] = [
    Part::Streams,
    Part::Consumers,
    Part::Messages,
    Part::Reserved,
    Part::Subjects,
    Part::Ids,
    Part::Schedules,
    Part::PendingAcks,
    Part::Logs,
    Part::Reads,
    Part::Copies,
    Part::Batches,
    Part::Indexes,
];

/// What one group holds. Every group keeps one, so it is smaller than [`Held`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cost {
    /// In the order of [`PARTS`].
    parts: [u64; PARTS.len()],
    records: u64,
    changes: u64,
    /// The whole reservation of a stream, in units of [`PROMISE`].
    promised: u32,
    is_large_stream: bool,
    is_long_log: bool,
}

/// What several groups hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) parts: Holdings,
    /// Two pieces of [`Part::Logs`]: the records, and the changes that wait for a store.
    pub(crate) records: u64,
    pub(crate) changes: u64,
    /// The whole reservations of the streams, whatever they hold of them.
    pub(super) promised: u64,
    /// The streams and the logs that are above their minimum, and so share the room for indexes.
    pub(super) large_streams: u64,
    pub(super) long_logs: u64,
}

/// The number of records in a group's log.
pub(super) fn records(group: &Group) -> u64 {
    LogMemory::count(&group.member.raft)
}

pub(super) fn of_assignments(assignments: &Assignments) -> u64 {
    assignments.group_count() as u64 * ASSIGNMENT + assignments.snapshot_len() as u64
}

impl Cost {
    pub(super) fn of(group: &Group) -> Self {
        let raft = &group.member.raft;
        let LogMemory { records: cached, catchups } = LogMemory::of(raft);
        let mut cost = Self {
            records: if group.in_memory { raft.log_bytes() } else { cached },
            is_long_log: records(group) > MIN_RECORDS,
            ..Self::default()
        };
        let leader = if group.leading.is_some() { LEADER } else { 0 };
        // The member keeps its last snapshot, and so does a disk in memory.
        let snapshot = raft.snapshot_bytes() * if group.in_memory { 2 } else { 1 };
        let mut parts = Holdings::default();
        parts[Part::Indexes] = records(group) * RECORD;
        match &group.machine {
            StateMachine::Stream(stream) => {
                parts[Part::Streams] = STREAM + leader;
                // Most of a large snapshot is ids.
                parts[Part::Ids] = snapshot;
                parts[Part::Copies] = stream.origins.queued_bytes.into();
                crate::stream::costs::add(stream, &mut parts);
                cost.promised =
                    crate::stream::costs::reservation(stream.config()).div_ceil(PROMISE) as u32;
                cost.changes = stream.contents.store.bytes();
                cost.is_large_stream = !group.in_memory && stream.index().messages() > MIN_ROWS;
            }
            StateMachine::Consumer(consumer) => {
                parts[Part::Consumers] = CONSUMER + leader;
                parts[Part::PendingAcks] = consumer.pending_bytes() + snapshot;
                parts[Part::Reads] = if group.leading.is_some() { group.delivery_bytes } else { 0 };
            }
            StateMachine::Plain(_) | StateMachine::Meta(_) => parts[Part::Streams] = CONSUMER,
        }
        parts[Part::Logs] = cost.records + cost.changes + catchups;
        Self { parts: PARTS.map(|part| parts[part]), ..cost }
    }

    /// The bytes of one part.
    #[inline]
    pub(super) fn of_part(&self, part: Part) -> u64 {
        PARTS.iter().position(|own| *own == part).map_or(0, |at| self.parts[at])
    }

    /// The bytes by which the parts differ.
    pub(super) fn distance(&self, other: &Self) -> u64 {
        let pairs = self.parts.iter().zip(other.parts);
        pairs.fold(0, |sum, (own, other)| own.abs_diff(other).saturating_add(sum))
    }
}

impl Held {
    /// Replaces one group's share. The sums may wrap, because a reservation can be huge.
    pub(super) fn replace(&mut self, before: &Cost, now: &Cost) {
        let change = |sum: &mut u64, before: u64, now: u64| {
            *sum = sum.wrapping_add(now).wrapping_sub(before)
        };
        for (at, part) in PARTS.into_iter().enumerate() {
            change(&mut self.parts[part], before.parts[at], now.parts[at]);
        }
        change(
            &mut self.promised,
            u64::from(before.promised) * PROMISE,
            u64::from(now.promised) * PROMISE,
        );
        change(&mut self.records, before.records, now.records);
        change(&mut self.changes, before.changes, now.changes);
        change(&mut self.large_streams, before.is_large_stream.into(), now.is_large_stream.into());
        change(&mut self.long_logs, before.is_long_log.into(), now.is_long_log.into());
    }
}

impl Add for Held {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            parts: self.parts + other.parts,
            records: self.records + other.records,
            changes: self.changes + other.changes,
            promised: self.promised + other.promised,
            large_streams: self.large_streams + other.large_streams,
            long_logs: self.long_logs + other.long_logs,
        }
    }
}

impl Sub for Held {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            parts: self.parts - other.parts,
            records: self.records - other.records,
            changes: self.changes - other.changes,
            promised: self.promised - other.promised,
            large_streams: self.large_streams - other.large_streams,
            long_logs: self.long_logs - other.long_logs,
        }
    }
}
