//! Keeps a shard's [ledger](crate::ledger), and decides what it allows the groups.

use alloc::boxed::Box;
use core::mem::replace;

use super::costs::{self, Cost, Held};
use super::group::{Group, StateMachine};
use crate::cluster::assignments::Assignments;
use crate::cluster::headroom::Headroom;
use crate::command::{ClientCommand, Command};
use crate::ids::ByteCount;
use crate::internal::allowances::{Allowances, Share};
use crate::internal::context::Context;
use crate::internal::outbox::Outbox;
use crate::ledger::{Holdings, Kind, Ledger, Part};
use crate::limits::Limits;
use crate::raft::LogMemory;
use crate::stream::costs::ROW;
use crate::wire::ID_BYTES;

/// The least that one load or read may return. Every group may have one in flight.
const MIN_LOAD: u64 = 64 << 10;
/// The divisor of a group's limits while memory is short.
const SHORT: u64 = 64;
/// The divisors of [`Limits::log_before_snapshot`] for a log in memory, with and without room to spare.
const MEMORY_LOG: u64 = 64;
const SHORT_MEMORY_LOG: u64 = 1024;
const MIN_MEMORY_LOG: u64 = 1 << 10;
/// The divisor of that limit at which such a log is compacted even during a catchup.
const SHORT_MEMORY_LOG_IN_CATCHUP: u64 = 16;
/// The copies of a snapshot that exist while it is written or sent.
const SNAPSHOT_COPIES: u64 = 4;
/// The least bytes that open batches, and the ids in a snapshot, may always take.
const MIN_SHARE: u64 = 1 << 20;
/// The memory of a message id, with its copy in the last snapshot.
const ID_MEMORY: u64 = 64;
/// A stream's ids may take this many times the room that is left for ids.
const ID_SHARE: u64 = 8;
/// The ids that a stream may have however full the memory is.
const MIN_IDS: u64 = 1024;

/// The bytes that a node holds for each purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// See [`Setup::memory_budget`](crate::Setup::memory_budget).
    pub budget: Option<ByteCount>,
    /// The messages of streams in memory, with an estimate of their overhead.
    pub streams: ByteCount,
    /// Log records that are cached or wait for the disk, and the logs of groups in memory.
    pub logs: ByteCount,
    /// Changes of stores that wait for the disk, clients' requests that are not answered, open atomic
    /// batches, and the messages that consumers have read.
    pub buffers: ByteCount,
    /// The cache of recent messages, and the indexes of streams in files.
    pub caches: ByteCount,
    /// The records and messages that catchups have in flight or hold back.
    pub catchups: ByteCount,
    /// Whether the groups' windows are reduced, so that publishers wait longer.
    pub is_short: bool,
    /// All parts, also those that the driver and the clients' listener have reported.
    pub ledger: Ledger,
}

/// The memory of one part of a node.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// Whether this is a shard's. The coordinator keeps no ledger.
    is_kept: bool,
    ledger: Ledger,
    /// What the groups hold, and what the shard holds beside them.
    of_groups: Held,
    shared: Holdings,
    /// What the other shards held after their last round.
    pub(crate) elsewhere: Held,
    /// What the driver and the listener have reported.
    of_driver: Holdings,
    of_listener: Holdings,
    /// What the listener has been told, once it has reported.
    announced: Option<Holdings>,
    /// Whether the allowances may no longer follow from the ledger.
    is_stale: bool,
    is_short: bool,
    /// The groups' limits, if there is a budget.
    limits: Option<Box<Limits>>,
}

impl Memory {
    pub(super) fn start(&mut self, budget: Option<ByteCount>, configured: &Limits) {
        (self.is_kept, self.is_stale) = (true, true);
        self.ledger = Ledger::new(budget.map(ByteCount::get));
        self.derive_limits(configured);
    }

    pub(super) fn note_driver(&mut self, part: Part, bytes: ByteCount) {
        self.of_driver[part] = bytes.get();
    }

    pub(crate) fn note_listener(&mut self, part: Part, bytes: ByteCount) {
        self.of_listener[part] = bytes.get();
        self.announced.get_or_insert_default();
    }

    /// Replaces bytes that belong to no group.
    pub(crate) fn count(&mut self, part: Part, before: u64, now: u64) {
        self.shared[part] = (self.shared[part] + now).saturating_sub(before);
    }

    /// Counts what the shard's groups share. Only one shard has the `assignments`.
    pub(crate) fn count_shared(
        &mut self,
        catchups: u64,
        out: &Outbox,
        assignments: Option<&Assignments>,
    ) {
        self.shared[Part::Catchups] = catchups;
        self.shared[Part::Recent] = out.clients.recent.bytes();
        self.shared[Part::Streams] = assignments.map_or(0, costs::of_assignments);
    }

    pub(crate) fn own(&self) -> Held {
        Held { parts: self.of_groups.parts + self.shared, ..self.of_groups }
    }

    /// The ledger of the whole process, if the node holds `all`.
    pub(crate) fn ledger_with(&self, all: &Held) -> Ledger {
        let (mut ledger, mut held) = (self.ledger, all.parts + self.of_driver + self.of_listener);
        if self.is_overbooked(&held) {
            held[Part::Reserved] = 0;
        }
        ledger.set_all(held);
        ledger
    }

    pub(crate) const fn is_short(&self) -> bool {
        self.is_short
    }

    /// What the meta leader must know to place replicas here; `None` without a budget.
    pub(crate) fn headroom(&self) -> Option<Headroom> {
        Headroom::of(&self.ledger, self.of_groups.promised + self.elsewhere.promised)
    }

    /// The limits that apply to each group now.
    pub(super) fn limits<'a>(&'a self, configured: &'a Limits) -> &'a Limits {
        self.limits.as_deref().unwrap_or(configured)
    }

    /// Call it whenever the configured limits change.
    pub(crate) fn derive_limits(&mut self, configured: &Limits) {
        if self.ledger.budget().is_none() {
            return self.limits = None;
        }
        let mut limits = configured.clone();
        limits.load = limits.load.min(ByteCount::new((self.ledger.step() / 2).max(MIN_LOAD)));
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

    /// Lowers a configured limit of a part to what the ledger leaves it.
    pub(crate) fn limit(&self, part: Part, configured: ByteCount) -> u64 {
        configured.get().min(self.ledger.first_limit(part))
    }

    /// Frees the records that a group can do without, and counts what it holds after a step. Returns the
    /// bytes by which that has changed.
    pub(super) fn update(
        &mut self,
        group: &mut Group,
        allowed: &Allowances,
        configured: &Limits,
    ) -> u64 {
        if self.is_kept {
            let max = if self.is_short { configured.log_cache.get() / SHORT } else { u64::MAX };
            LogMemory::evict(&mut group.member.raft, allowed.spares_records, max);
        }
        let cost = Cost::of(group);
        if cost == group.cost {
            return 0;
        }
        let before = replace(&mut group.cost, cost);
        self.of_groups.replace(&before, &cost);
        if self.is_kept { cost.distance(&before) } else { 0 }
    }

    pub(super) fn remove(&mut self, group: &Group) {
        self.of_groups.replace(&group.cost, &Cost::default());
    }

    /// Brings the allowances up to date, and tells the listener of changes.
    pub(crate) fn review(
        &mut self,
        allowed: &mut Allowances,
        configured: &Limits,
        listener: Option<&mut Outbox>,
    ) {
        if !self.is_kept {
            return;
        }
        let all = self.own() + self.elsewhere;
        let mut of_node = all.parts + self.of_driver;
        let is_overbooked = self.is_overbooked(&of_node);
        if is_overbooked {
            of_node[Part::Reserved] = 0;
        }
        let has_moved = self.ledger.set_all(of_node + self.of_listener);
        if replace(&mut self.is_stale, false) || has_moved {
            *allowed = self.allowances(&all, configured);
        }
        allowed.is_overbooked = is_overbooked;
        let ledger = &self.ledger;
        let spare = configured.log_cache.get().saturating_mul(2);
        allowed.spares_records = all.records <= spare.min(ledger.first_limit(Part::Recent));
        if ledger.budget().is_none() {
            return;
        }
        let share = |part: Part, min: u64| {
            Some(Share { used: ledger.held()[part], max: ledger.first_limit(part).max(min) })
        };
        // What consumers read moves on to the output, and then cannot be slowed any more.
        allowed.reads = share(Part::Reads, 0).map(|reads| Share { max: reads.max / 4, ..reads });
        // The origins go on sending for a while.
        allowed.copies = share(Part::Copies, 0).map(|it| Share { max: it.max / 2, ..it });
        allowed.batches = share(Part::Batches, MIN_SHARE);
        allowed.messages = share(Part::Messages, 0);
        if let (Some(announced), Some(out)) = (&mut self.announced, listener) {
            while let Some(part) = announced.follow(&of_node, ledger.step()) {
                out.push(Command::Client(ClientCommand::Holds(
                    part,
                    ByteCount::new(of_node[part]),
                )));
            }
        }
        if self.is_short != ledger.is_over(Part::Logs) {
            self.is_short = !self.is_short;
            self.derive_limits(configured);
        }
    }

    /// Whether the streams in memory have reserved more than the budget could ever hold, as after a start
    /// with a smaller one. Their reservations are then void.
    fn is_overbooked(&self, held: &Holdings) -> bool {
        let max = self.ledger.max_data().saturating_sub(self.ledger.held()[Part::Process]);
        held[Part::Reserved] > 0
            && held[Part::Reserved].saturating_add(held[Part::Messages])
                > max.saturating_add(self.ledger.floor())
    }

    /// The allowances that change only with the ledger's limits.
    fn allowances(&self, all: &Held, configured: &Limits) -> Allowances {
        let small_records = configured.log_catchup_records();
        let usual = Allowances { small_records, ..Allowances::default() };
        let ledger = &self.ledger;
        if ledger.budget().is_none() {
            return usual;
        }
        let is_full = |part: &&Part| match part {
            Part::Process | Part::Reserved | Part::Blocks | Part::Ids => false,
            _ => part.kind() == Kind::Data && ledger.is_over(**part),
        };
        // The rows of the streams and the records of the logs each get half.
        let for_indexes = ledger.first_limit(Part::Indexes) / 2;
        let rows = for_indexes / ROW / all.large_streams.max(1);
        let records = for_indexes / costs::RECORD / all.long_logs.max(1);
        Allowances {
            resident_messages: Some(rows.max(costs::MIN_ROWS)),
            indexed_records: Some(records.max(costs::MIN_RECORDS)),
            full: Part::ALL.iter().filter(is_full).fold(0, |bits, part| bits | 1 << *part as u32),
            has_excess: ledger.excess_of_data() > 2 * ledger.floor(),
            ids: Some(max_ids(ledger)),
            small_read: Some(ledger.small_message()),
            ..usual
        }
    }

    /// Checks the running total.
    pub(super) fn check<'a>(&self, groups: impl Iterator<Item = &'a Group>) -> bool {
        let mut sum = Held::default();
        groups.for_each(|group| sum.replace(&Cost::default(), &group.cost));
        self.of_groups == sum
    }
}

/// The number of ids from which a stream refuses new ones. It falls as the room is used up. So the streams
/// that hold most reach it first, and they always leave room for the others.
fn max_ids(ledger: &Ledger) -> u64 {
    // New consumers and subjects are not refused only because ids have taken the last room.
    let room = ledger.room_for_data().saturating_sub(4 * ledger.floor());
    let room = room.max(ledger.floor().saturating_sub(ledger.held()[Part::Ids]));
    let in_snapshot = (ledger.free() / SNAPSHOT_COPIES).max(MIN_SHARE) / ID_BYTES;
    (room / ID_MEMORY * ID_SHARE).min(in_snapshot).max(MIN_IDS)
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
        let (full, allowed) = (group.log_before_snapshot(context), context.common.allowed);
        // The cost of an application's snapshot is unknown.
        let is_plain = matches!(group.machine, StateMachine::Plain(_));
        let (usual, forced) = if !group.in_memory || is_plain {
            (full, 0)
        } else if !allowed.spares_records {
            (limit / SHORT_MEMORY_LOG, limit / SHORT_MEMORY_LOG_IN_CATCHUP)
        } else if LogMemory::unneeded(&group.member.raft) >= limit / MEMORY_LOG {
            (limit / MEMORY_LOG, full.saturating_mul(2))
        } else {
            (full, 0)
        };
        let (bytes, records) = (group.member.raft.log_bytes(), costs::records(group));
        let is_long = allowed.indexed_records.is_some_and(|max| records > max);
        let usual = if is_long && !is_plain { usual.min(bytes / 2) } else { usual };
        // A snapshot larger than the log that it frees would take disk bandwidth from the log.
        let usual = usual.max(MIN_MEMORY_LOG).min(full).max(group.member.raft.snapshot_bytes());
        Self { usual, forced: forced.min(full.saturating_mul(2)).max(usual.saturating_mul(2)) }
    }
}
