//! The ledger of a server's memory: what each part holds, and how much more it may take.
//!
//! The parts are of three [kinds](Kind). *Data* comes first, and may take three quarters of the budget.
//! What it leaves is *free*. The other parts borrow from that, and each [`Stage`] begins at one more
//! quarter of it.
//!
//! A node and its router each keep a ledger, and tell each other what they hold. Both decide from these
//! counts and never from the resident size, so a simulation makes the same decisions.
//!
//! ```
//! use jetwake::ledger::{Ledger, Part, Stage};
//!
//! let mut ledger = Ledger::new(Some(256 << 20));
//! assert_eq!(ledger.limit(Part::Logs, Stage::Slow), 96 << 20);
//! // Two parts that both want more get the same.
//! ledger.set(Part::Deliveries, 120 << 20);
//! assert_eq!(ledger.limit(Part::Logs, Stage::Slow), 48 << 20);
//! assert!(ledger.is_over(Part::Deliveries));
//! ```

use core::ops::{Add, Index, IndexMut, Sub};

use serde::{Deserialize, Serialize};

/// The bytes that the allocator adds to an allocation, on average.
pub(crate) const PER_ALLOCATION: u64 = 16;
/// A count matters once it has moved by one part in this many of the budget.
const STEPS: u64 = 512;
/// Each part of the data may always hold one part in this many of the budget, and at least [`MIN_FLOOR`].
const FLOORS: u64 = 64;
const MIN_FLOOR: u64 = 1 << 20;
/// The size beyond which a message is large under any budget.
const MAX_SMALL_MESSAGE: u64 = 64 << 10;

macro_rules! parts {
    ($($(#[$doc:meta])* $part:ident: $kind:ident = $name:literal,)*) => {
        /// A purpose for which a server holds memory.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum Part {
            $($(#[$doc])* $part,)*
        }

        impl Part {
            /// Every part.
            pub const ALL: &'static [Self] = &[$(Self::$part),*];

            /// Its name in metrics and errors.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$part => $name,)*
                }
            }

            /// The way in which the server limits it.
            pub const fn kind(self) -> Kind {
                match self {
                    $(Self::$part => Kind::$kind,)*
                }
            }
        }
    };
}

parts! {
    /// The program's code, threads and fixed buffers.
    Process: Data = "process",
    /// The replicas of streams without their contents, the other groups, and the assignments.
    Streams: Data = "streams",
    /// The replicas of consumers, without their pending acks.
    Consumers: Data = "consumers",
    /// The messages of streams in memory.
    Messages: Data = "messages",
    /// What the streams in memory that discard old messages still need to reach their `max_bytes`.
    /// Nothing holds it yet, so it counts as free for traffic and caches.
    Reserved: Data = "reserved",
    /// The disk's index of the blocks that hold messages.
    Blocks: Data = "blocks",
    /// The subjects that have a message.
    Subjects: Data = "subjects",
    /// The message ids within the duplicate windows.
    Ids: Data = "ids",
    /// Schedules, and the TTLs of messages.
    Schedules: Data = "schedules",
    /// The messages that await acknowledgement, and their counts of deliveries.
    PendingAcks: Data = "pending_acks",
    /// The clients' connections, without their buffers.
    Connections: Data = "connections",
    /// The subscriptions of the whole cluster.
    Subscriptions: Data = "subscriptions",
    /// Log records, changes that wait for a store, and the catchups of logs.
    Logs: Traffic = "logs",
    /// The messages that catchups of streams have in flight.
    Catchups: Traffic = "catchups",
    /// The messages that consumers have read and not sent.
    Reads: Traffic = "reads",
    /// The messages that mirrors and sources have received and not proposed.
    Copies: Traffic = "copies",
    /// Open atomic batches.
    Batches: Traffic = "batches",
    /// The clients' requests that wait for JetStream, or for its response.
    Requests: Traffic = "requests",
    /// The unsent output for other servers.
    Routes: Traffic = "routes",
    /// The clients' incomplete messages.
    Input: Traffic = "input",
    /// The clients' unsent output from JetStream.
    Deliveries: Traffic = "deliveries",
    /// Their other unsent output.
    Output: Traffic = "output",
    /// The answers of the monitoring port.
    Monitoring: Traffic = "monitoring",
    /// The indexes of streams in files, and of the records of logs.
    Indexes: Cache = "indexes",
    /// The copies of recent messages.
    Recent: Cache = "recent",
}

const COUNT: usize = Part::ALL.len();

/// The way in which the server limits a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// It stays until a client removes it. At the limit the server refuses more.
    Data,
    /// It drains by itself. At the limit the server slows its senders.
    Traffic,
    /// The server can do without it. At the limit the server drops it.
    Cache,
}

/// A reaction to traffic, in the order in which they begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Stage {
    /// The caches give way.
    Drop = 1,
    /// The parts that hold most slow their senders.
    Slow = 2,
    /// Even the clients that read fast wait for their large messages.
    Wait = 3,
    /// The connection that holds most is closed.
    Close = 4,
}

/// The bytes of each part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings([u64; COUNT]);

impl Holdings {
    /// The bytes of all parts of one kind.
    pub fn of_kind(&self, kind: Kind) -> u64 {
        let parts = Part::ALL.iter().filter(|part| part.kind() == kind);
        parts.fold(0, |sum, part| sum.saturating_add(self[*part]))
    }

    /// The bytes that are in use, so without [`Part::Reserved`].
    pub fn total(&self) -> u64 {
        self.0.iter().fold(0, |sum: u64, bytes| sum.saturating_add(*bytes)) - self[Part::Reserved]
    }

    /// Takes over one of the `current` counts that has moved by at least `step`, and returns its part.
    #[doc(hidden)]
    pub fn follow(&mut self, current: &Self, step: u64) -> Option<Part> {
        let has_moved = |part: &&Part| self[**part].abs_diff(current[**part]) >= step;
        let part = *Part::ALL.iter().find(has_moved)?;
        self[part] = current[part];
        Some(part)
    }
}

impl Index<Part> for Holdings {
    type Output = u64;

    fn index(&self, part: Part) -> &u64 {
        &self.0[part as usize]
    }
}

impl IndexMut<Part> for Holdings {
    fn index_mut(&mut self, part: Part) -> &mut u64 {
        &mut self.0[part as usize]
    }
}

impl Add for Holdings {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self(core::array::from_fn(|at| self.0[at].saturating_add(other.0[at])))
    }
}

impl Sub for Holdings {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(core::array::from_fn(|at| self.0[at].saturating_sub(other.0[at])))
    }
}

/// A budget, and what the parts hold of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ledger {
    budget: Option<u64>,
    held: Holdings,
    /// The counts when `limits` were computed. Each is within a [step](Self::step) of the present one.
    reviewed: Holdings,
    /// Each part's limit at [`Stage::Slow`], or at [`Stage::Drop`] for a cache.
    limits: Holdings,
}

impl Default for Ledger {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Ledger {
    /// Creates an empty ledger for a process with this many bytes. Without a budget it only counts.
    pub fn new(budget: Option<u64>) -> Self {
        let (held, reviewed, limits) = Default::default();
        let mut ledger = Self { budget, held, reviewed, limits };
        ledger.review();
        ledger
    }

    /// The memory of the whole process, in bytes.
    pub const fn budget(&self) -> Option<u64> {
        self.budget
    }

    /// What the parts hold.
    pub const fn held(&self) -> &Holdings {
        &self.held
    }

    /// The change of a count that is worth passing on.
    pub const fn step(&self) -> u64 {
        match self.budget {
            Some(budget) => budget / STEPS + 1,
            None => u64::MAX,
        }
    }

    /// Replaces what one part holds. Returns whether the limits may have changed.
    #[inline]
    pub fn set(&mut self, part: Part, bytes: u64) -> bool {
        self.held[part] = bytes;
        let has_moved = bytes.abs_diff(self.reviewed[part]) >= self.step();
        if has_moved {
            self.review();
        }
        has_moved
    }

    /// Like [`set`](Self::set), for all parts.
    pub fn set_all(&mut self, held: Holdings) -> bool {
        self.held = held;
        let has_moved = self.reviewed.follow(&held, self.step()).is_some();
        if has_moved {
            self.review();
        }
        has_moved
    }

    fn review(&mut self) {
        self.reviewed = self.held;
        for &part in Part::ALL {
            self.limits[part] = match part.kind() {
                Kind::Data => {
                    self.held[part].saturating_add(self.room_for_data()).max(self.floor())
                }
                Kind::Traffic => self.limit(part, Stage::Slow),
                Kind::Cache => self.limit(part, Stage::Drop),
            };
        }
    }

    /// The bytes that all data may take: three quarters of the budget, and the process.
    pub fn max_data(&self) -> u64 {
        let Some(budget) = self.budget else { return u64::MAX };
        (budget / 4 * 3).saturating_add(self.held[Part::Process])
    }

    /// The bytes by which the data may still grow.
    pub fn room_for_data(&self) -> u64 {
        self.max_data().saturating_sub(self.held.of_kind(Kind::Data))
    }

    /// The bytes by which the data exceeds its limit.
    pub fn excess_of_data(&self) -> u64 {
        self.held.of_kind(Kind::Data).saturating_sub(self.max_data())
    }

    /// The bytes that each part of the data may hold even if the others have taken all the rest.
    pub fn floor(&self) -> u64 {
        self.budget.map_or(u64::MAX, |budget| MIN_FLOOR.max(budget / FLOORS))
    }

    /// What the data leaves to traffic and caches. A quarter of the budget stays with the allocator and the
    /// copies that nothing counts, and a sixteenth is free however much data there is.
    pub fn free(&self) -> u64 {
        let Some(budget) = self.budget else { return u64::MAX };
        let data = self.held.of_kind(Kind::Data) - self.held[Part::Reserved];
        (budget / 4 * 3).saturating_sub(data).max(budget / 16)
    }

    /// The bytes from which a stage applies to a part of the traffic or to a cache.
    ///
    /// A part may borrow all that the others leave. If they leave nothing, those that hold most get
    /// equal shares. Traffic never gives way to a cache.
    pub fn limit(&self, part: Part, stage: Stage) -> u64 {
        if self.budget.is_none() {
            return u64::MAX;
        }
        let is_rival = |other: &Part| match other.kind() {
            _ if *other == part => false,
            Kind::Data => false,
            Kind::Traffic => true,
            Kind::Cache => part.kind() == Kind::Cache,
        };
        let rivals = || Part::ALL.iter().copied().filter(is_rival).map(|other| self.held[other]);
        let all = self.free() / 4 * stage as u64;
        // The rivals below the share keep what they have, which raises the share of the others.
        let mut share = all / (rivals().count() as u64 + 1);
        loop {
            let kept: u64 = rivals().filter(|bytes| *bytes <= share).sum();
            let sharers = rivals().filter(|bytes| *bytes > share).count() as u64 + 1;
            let raised = all.saturating_sub(kept) / sharers;
            if raised <= share {
                return share;
            }
            share = raised;
        }
    }

    /// The bytes from which the server first acts on a part, in the way of its [`Kind`].
    #[inline]
    pub fn first_limit(&self, part: Part) -> u64 {
        self.limits[part]
    }

    /// Whether a part has reached its [first limit](Self::first_limit).
    #[inline]
    pub fn is_over(&self, part: Part) -> bool {
        self.held[part] >= self.limits[part]
    }

    /// The bytes that each part of the traffic can hold, whatever the others do, in a server without data.
    /// It is the size for a queue that cannot change its size later.
    pub fn guaranteed_share(budget: u64) -> u64 {
        let parts = Part::ALL.iter().filter(|part| part.kind() == Kind::Traffic).count();
        Self::new(Some(budget)).free() / parts as u64
    }

    /// The size beyond which a message for a client must wait for memory. A smaller one never does.
    pub const fn small_message(&self) -> u64 {
        let scaled = self.step() / 2;
        if self.budget.is_none() {
            u64::MAX
        } else if scaled < MAX_SMALL_MESSAGE {
            scaled
        } else {
            MAX_SMALL_MESSAGE
        }
    }
}

/// The bytes of a `BTreeMap` with this many entries of a type, or of such a set. Its nodes are a little
/// more than half full.
pub(crate) const fn tree_bytes<Entry>(entries: usize) -> u64 {
    entries as u64 * (size_of::<Entry>() as u64 * 15 / 8 + 6)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn holding(parts: &[(Part, u64)]) -> Ledger {
        let mut ledger = Ledger::new(Some(256 * MIB));
        for (part, mebibytes) in parts {
            ledger.set(*part, mebibytes * MIB);
        }
        ledger
    }

    #[test]
    fn a_part_borrows_what_the_others_leave_and_the_largest_share_equally() {
        use Part::*;
        for (held, part, limit) in [
            (&[][..], Logs, 96),
            (&[(Messages, 24)], Logs, 84),
            (&[(Reserved, 100), (Indexes, 50)], Logs, 96),
            (&[(Reads, 12)], Logs, 84),
            (&[(Reads, 12), (Output, 200)], Logs, 42),
            (&[(Reads, 40), (Output, 200), (Input, 3)], Logs, 31),
            (&[(Messages, 300)], Logs, 8),
            (&[(Logs, 6)], Indexes, 42),
            (&[(Logs, 100), (Recent, 8)], Indexes, 20),
            (&[(Messages, 100), (Process, 16)], Ids, 92),
            (&[(Messages, 100), (Reserved, 50), (Ids, 10)], Ids, 42),
            (&[(Messages, 300)], Ids, 4),
        ] {
            assert_eq!(holding(held).first_limit(part), limit * MIB, "{part:?} beside {held:?}");
        }
    }

    #[test]
    fn without_a_budget_no_part_is_ever_over() {
        let mut ledger = Ledger::new(None);
        for part in Part::ALL {
            ledger.set(*part, 1 << 50);
        }
        assert!(!Part::ALL.iter().any(|part| ledger.is_over(*part)));
    }

    #[test]
    fn counts_of_any_size_do_not_overflow() {
        for budget in [0, 1, u64::MAX] {
            let mut ledger = Ledger::new(Some(budget));
            for part in Part::ALL {
                ledger.set(*part, u64::MAX);
            }
            assert!(Part::ALL.iter().all(|part| ledger.is_over(*part)), "{budget}");
        }
    }
}
