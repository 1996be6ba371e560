//! The disk of one machine: the [in-memory data](jetwake::memory) of its groups, with latencies and
//! faults.
//!
//! Log writes become durable in the order of their ids, many in one sync. Store writes are visible
//! at once, and become durable in a sync of their own.

mod corruption;
mod falsify;
mod images;
mod mirror;

use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jetwake::command::{LogChange, SnapshotFile, StoreChange};
use jetwake::event::{
    AsideCopy, Damage, Damaged, Event, Failure, Opened, SnapshotFound, StoreMark,
};
use jetwake::ids::{ByteCount, GroupId, Index, LoadId, Sequence, StoreId, WriteId};
use jetwake::internals::memory::Buffered;
use jetwake::time::{Duration, Time};
use smallvec::SmallVec;

use crate::dice::{Dice, PerMillion};
use crate::log::Log;
use crate::store::Store;

pub use corruption::{DiskCopy, Rot};
pub(crate) use images::Image;
pub(crate) use mirror::Recovered;

/// The latencies and failure rates of a simulated disk. Chances are in parts per million.
#[derive(Clone, Debug)]
pub struct DiskConditions {
    /// The duration of an fsync of the log or of a store.
    pub sync: Range<Duration>,
    /// The duration of a store write.
    pub take: Range<Duration>,
    /// The duration of a load or read.
    pub load: Range<Duration>,
    /// The chance that a load or read fails.
    pub read_failures: PerMillion,
    /// The number of unsynced writes that survive a crash, or `None` for a random number.
    pub crash_keeps: Option<usize>,
    /// The size in bytes above which a starting node must load its snapshot in parts.
    pub whole_snapshots: usize,
    /// The chance that a bit flips in a part of a snapshot while it is written.
    pub part_rot: PerMillion,
}

impl Default for DiskConditions {
    fn default() -> Self {
        let micros = |from, to| Duration::from_micros(from)..Duration::from_micros(to);
        Self {
            sync: micros(100, 2_000),
            take: micros(10, 100),
            load: micros(20, 500),
            read_failures: 0,
            crash_keeps: None,
            whole_snapshots: 1 << 20,
            part_rot: 0,
        }
    }
}

/// The description of an injected failure of a read.
pub(crate) const READ_FAILURE: &str = "the simulated disk does not read";

/// The maximum extra delay of a slow store.
const LATEST: Duration = Duration::from_secs(1);

/// The disk of one machine. It outlives the machine's processes.
#[derive(Debug)]
pub struct Disk {
    pub conditions: DiskConditions,
    /// A factor for the duration of every operation.
    pub slowness: u32,
    /// An additional factor for the operations of stores.
    pub store_slowness: u32,
    /// Whether writes of records, snapshots and messages fail for lack of space.
    pub full: bool,
    pub fail_next_write: bool,
    /// The record of [`Event::Generations`].
    pub(crate) generations: bytes::Bytes,
    /// The groups whose recovery state is `Unknown` until one is written. For the others it is
    /// `Whole`.
    wiped: BTreeSet<GroupId>,
    /// The groups whose commands complete apart from the others.
    pub(crate) in_memory: BTreeSet<GroupId>,
    dice: Dice,
    groups: BTreeMap<GroupId, GroupDisk>,
    /// The replicas with messages that were set aside.
    aside: Vec<(AsideCopy, GroupDisk)>,
    waiting: VecDeque<LogWrite>,
    /// The number of waiting writes that the running sync covers.
    syncing: usize,
    /// For each erased group, the last log write before the erasure.
    erased: BTreeMap<GroupId, WriteId>,
    /// The time at which the stores finish their queued work.
    store_busy_until: Time,
    asked: Asked,
    /// Every message that was ever falsified.
    falsified: BTreeSet<(GroupId, Sequence)>,
    /// The contents that a real engine reported when it last opened each group.
    opened_by_engine: BTreeMap<GroupId, Opened>,
}

#[derive(Clone, Debug, Default)]
struct GroupDisk {
    /// Its unsynced writes are those in limbo, and then those that wait.
    log: Buffered<Log>,
    /// The number of writes from the first that failed on. Any prefix of them may be on disk.
    limbo: usize,
    store: Buffered<Store>,
    /// The unsynced store writes before the first that failed.
    unsynced: VecDeque<StoreId>,
    store_failed: bool,
}

#[derive(Debug)]
struct LogWrite {
    id: WriteId,
    group: GroupId,
    /// Whether it fails on a full disk.
    needs_space: bool,
}

/// The last id of each kind that the process has used. Ids must increase.
#[derive(Debug, Default)]
struct Asked {
    write: Option<WriteId>,
    store: Option<StoreId>,
    load: Option<LoadId>,
}

/// A disk operation that completes later.
#[derive(Clone, Debug)]
pub enum DiskWork {
    /// A sync of the log.
    Sync,
    /// A store write.
    Take { group: GroupId, id: StoreId },
    /// A sync of a store. `covers` is the store's last write when the sync began.
    SyncStore { group: GroupId, through: StoreId, covers: Option<StoreId> },
    /// A load or read, with the data as of its start.
    Answer(Box<Event>),
}

/// The result of a completed operation.
#[derive(Debug, Default)]
pub struct Done {
    pub events: SmallVec<Event, 1>,
    /// The log changes that became durable.
    pub durable: SmallVec<(GroupId, LogChange), 1>,
    /// The next operation, and the time at which it completes.
    pub next: Option<(Time, DiskWork)>,
}

/// The effect of a crash on the unsynced writes.
#[derive(Debug, Default)]
pub struct Wreck {
    /// The log writes that survived, although they were never reported as written.
    pub durable: Vec<(GroupId, LogChange)>,
    pub lost_writes: usize,
    pub lost_stores: usize,
}

impl Disk {
    pub fn new(conditions: DiskConditions, dice: Dice) -> Self {
        Self {
            conditions,
            slowness: 1,
            store_slowness: 1,
            full: false,
            fail_next_write: false,
            generations: bytes::Bytes::new(),
            wiped: BTreeSet::new(),
            in_memory: BTreeSet::new(),
            dice,
            groups: BTreeMap::new(),
            aside: Vec::new(),
            waiting: VecDeque::new(),
            syncing: 0,
            erased: BTreeMap::new(),
            store_busy_until: Time::ZERO,
            asked: Asked::default(),
            falsified: BTreeSet::new(),
            opened_by_engine: BTreeMap::new(),
        }
    }

    /// The contents that a process finds if it starts now.
    pub fn opened(&self, group: GroupId) -> Opened {
        self.contents(group, |disk| (disk.log.durable(), disk.store.durable()))
    }

    /// The contents that the running process finds, which include its writes before it closed the group.
    pub(crate) fn reopened(&self, group: GroupId) -> Opened {
        self.contents(group, |disk| (disk.log.current(), disk.store.current()))
    }

    fn contents(&self, group: GroupId, parts: fn(&GroupDisk) -> (&Log, &Store)) -> Opened {
        if let Some(opened) = self.opened_by_engine.get(&group) {
            return opened.clone();
        }
        let Some(disk) = self.groups.get(&group) else {
            return Opened { standing: self.unwritten(group), ..Opened::default() };
        };
        let (log, store) = parts(disk);
        Opened {
            standing: log.standing().cloned().unwrap_or_else(|| self.unwritten(group)),
            damage: log.damage().into_iter().chain(store.damage().map(Damaged::Store)).collect(),
            ..opened(log, store, self.conditions.whole_snapshots)
        }
    }

    /// Prepares an assigned group. Without earlier data, its recovery state is `Unknown`.
    pub fn begin(&mut self, group: GroupId) {
        if !self.holds(group) {
            self.wiped.insert(group);
        }
    }

    /// Erases a group's data, including its pending writes.
    pub fn erase(&mut self, group: GroupId) {
        self.groups.remove(&group);
        self.erased.extend(self.asked.write.map(|last| (group, last)));
    }

    /// Whether a log write of a group is not complete yet.
    pub(crate) fn is_writing(&self, group: GroupId) -> bool {
        self.waiting.iter().any(|write| write.group == group)
    }

    fn is_erased(&self, write: &LogWrite) -> bool {
        self.erased.get(&write.group).is_some_and(|last| write.id <= *last)
    }

    /// Whether the disk has any data of a group.
    pub fn holds(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }

    /// A group's log, including unsynced writes.
    pub fn log(&self, group: GroupId) -> Option<&Log> {
        self.groups.get(&group).map(|disk| disk.log.current())
    }

    /// A group's log without unsynced writes.
    pub fn durable_log(&self, group: GroupId) -> Option<&Log> {
        self.groups.get(&group).map(|disk| disk.log.durable())
    }

    /// A group's store, including unsynced writes.
    pub fn store(&self, group: GroupId) -> Option<&Store> {
        self.groups.get(&group).map(|disk| disk.store.current())
    }

    /// A group's store without unsynced writes.
    pub fn durable_store(&self, group: GroupId) -> Option<&Store> {
        self.groups.get(&group).map(|disk| disk.store.durable())
    }

    /// Whether a write of any group failed since the process started.
    pub fn has_failed(&self) -> bool {
        self.groups.values().any(|disk| disk.limbo > 0 || disk.store_failed)
    }

    /// Starts a log write.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn write(
        &mut self,
        now: Time,
        id: WriteId,
        group: GroupId,
        mut change: LogChange,
    ) -> Result<Option<(Time, DiskWork)>, String> {
        ascending("log write", &mut self.asked.write, id)?;
        self.spoil_part(&mut change);
        let disk = self.groups.entry(group).or_default();
        if let Some(objection) = disk.log.current().objection(&change) {
            return Err(format!("log write {id} {objection}"));
        }
        let needs_space = matches!(
            change,
            LogChange::Append { .. } | LogChange::Snapshot { .. } | LogChange::SnapshotPart { .. }
        );
        disk.log.write(change);
        if self.in_memory.contains(&group) {
            return Ok(Some(from_memory(now, Event::WrittenAhead(id))));
        }
        self.waiting.push_back(LogWrite { id, group, needs_space });
        Ok(self.begin_sync(now))
    }

    /// Silently flips a bit in some snapshot parts.
    fn spoil_part(&mut self, change: &mut LogChange) {
        if let LogChange::SnapshotPart { part, .. } = change
            && self.conditions.part_rot > 0
            && self.dice.chance(self.conditions.part_rot)
        {
            let mut bytes = part.to_vec();
            let at = self.dice.place(bytes.len());
            bytes[at] ^= 1 << self.dice.below(8);
            *part = bytes.into();
        }
    }

    fn begin_sync(&mut self, now: Time) -> Option<(Time, DiskWork)> {
        if self.syncing > 0 || self.waiting.is_empty() {
            return None;
        }
        self.syncing = self.waiting.len();
        Some((now + self.takes(|conditions| &conditions.sync), DiskWork::Sync))
    }

    /// Starts a store write.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn take(
        &mut self,
        now: Time,
        id: StoreId,
        group: GroupId,
        change: StoreChange,
        mark: StoreMark,
    ) -> Result<(Time, DiskWork), String> {
        ascending("store write", &mut self.asked.store, id)?;
        let disk = self.groups.entry(group).or_default();
        if let Some(objection) = disk.store.current().objection(&change, &mark) {
            return Err(format!("store write {id} {objection}"));
        }
        let adds = matches!(change, StoreChange::Messages { .. } | StoreChange::Exchange(_));
        disk.store.write((change, mark));
        if self.in_memory.contains(&group) {
            disk.store.sync(usize::MAX);
            return Ok(from_memory(now, Event::StoredAhead(id)));
        }
        disk.store_failed |= self.full && adds;
        if !disk.store_failed {
            disk.unsynced.push_back(id);
        }
        let taking = self.takes(|conditions| &conditions.take);
        Ok((self.store_done_at(now, taking), DiskWork::Take { group, id }))
    }

    /// Starts a sync of a store.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn sync_store(
        &mut self,
        now: Time,
        group: GroupId,
        through: StoreId,
    ) -> Result<(Time, DiskWork), String> {
        if self.asked.store.is_none_or(|last| through > last) && through > StoreId::ZERO {
            return Err(format!("asks to sync store write {through}, which it never asked for"));
        }
        if self.in_memory.contains(&group) {
            return Ok(from_memory(now, Event::StoreSynced { group, through }));
        }
        let covers = self.groups.entry(group).or_default().unsynced.back().copied();
        let syncing = self.takes(|conditions| &conditions.sync);
        let work = DiskWork::SyncStore { group, through, covers };
        Ok((self.store_done_at(now, syncing), work))
    }

    /// Starts a load of records.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn load(
        &mut self,
        now: Time,
        id: LoadId,
        group: GroupId,
        range: (Index, Index),
        bytes: ByteCount,
    ) -> Result<(Time, DiskWork), String> {
        ascending("load", &mut self.asked.load, id)?;
        let log = self.groups.entry(group).or_default().log.current();
        let answer = log.load(id, range, bytes, |index| log.is_readable(index))?;
        Ok(self.answer(now, group, id, answer))
    }

    /// Starts a load of a part of a snapshot.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn load_snapshot(
        &mut self,
        now: Time,
        id: LoadId,
        group: GroupId,
        file: SnapshotFile,
        range: (u64, ByteCount),
    ) -> Result<(Time, DiskWork), String> {
        ascending("load", &mut self.asked.load, id)?;
        let log = self.groups.entry(group).or_default().log.current();
        let part = log.snapshot_bytes(file, range.0, range.1.get());
        if range.1.get() == 0 {
            return Err(format!("load {id} asks for no bytes of a snapshot"));
        }
        Ok(self.answer(now, group, id, Event::SnapshotLoaded { load: id, part }))
    }

    /// Starts a read of messages.
    ///
    /// # Errors
    /// The command violates the contract.
    pub fn read(
        &mut self,
        now: Time,
        id: LoadId,
        group: GroupId,
        range: (Sequence, Sequence),
        most: (usize, ByteCount),
    ) -> Result<(Time, DiskWork), String> {
        let answer = self.groups.entry(group).or_default().store.current().answer(id, range, most);
        self.answer_read(now, id, group, answer)
    }

    /// Like [`answer`](Self::answer), and checks the read's id.
    pub(crate) fn answer_read(
        &mut self,
        now: Time,
        id: LoadId,
        group: GroupId,
        answer: Event,
    ) -> Result<(Time, DiskWork), String> {
        ascending("load", &mut self.asked.load, id)?;
        Ok(self.answer(now, group, id, answer))
    }

    /// Completes a read with `answer`, unless it fails.
    pub(crate) fn answer(
        &mut self,
        now: Time,
        group: GroupId,
        load: LoadId,
        answer: Event,
    ) -> (Time, DiskWork) {
        if self.in_memory.contains(&group) {
            return from_memory(now, answer);
        }
        let event = if self.dice.chance(self.conditions.read_failures) {
            let failure = Failure::Io(damage("log", READ_FAILURE));
            Event::LoadFailed { load, failure }
        } else {
            answer
        };
        (now + self.takes(|conditions| &conditions.load), DiskWork::Answer(Box::new(event)))
    }

    /// Completes an operation.
    pub fn done(&mut self, now: Time, work: DiskWork) -> Done {
        match work {
            DiskWork::Sync => self.synced(now),
            DiskWork::Take { group, id } => self.taken(group, id),
            DiskWork::SyncStore { group, through, covers } => {
                self.store_synced(group, through, covers)
            }
            DiskWork::Answer(event) => Done { events: SmallVec::from([*event]), ..Done::default() },
        }
    }

    /// Completes an operation of a group in memory.
    pub(crate) fn done_in_memory(&mut self, now: Time, group: GroupId, work: DiskWork) -> Done {
        let mut done = self.done(now, work);
        if let [Event::WrittenAhead(id)] = &done.events[..]
            && self.erased.get(&group) < Some(id)
        {
            let change = self.groups.get_mut(&group).and_then(|it| it.log.sync_one());
            done.durable.extend(change.map(|change| (group, change)));
        }
        done
    }

    fn synced(&mut self, now: Time) -> Done {
        let mut done = Done::default();
        let mut through = None;
        for write in self.waiting.drain(..self.syncing).collect::<Vec<_>>() {
            if self.is_erased(&write) {
                through = Some(write.id);
                continue;
            }
            let LogWrite { id, group, needs_space } = write;
            let disk = self.groups.entry(group).or_default();
            if disk.limbo > 0 || self.fail_next_write || (self.full && needs_space) {
                let first = disk.limbo == 0;
                disk.limbo += 1;
                self.fail_next_write = false;
                // A driver need not report the failed writes after the first.
                if first || self.dice.chance(500_000) {
                    let failure = failure(self.full);
                    done.events.push(Event::WriteFailed { group, write: id, failure });
                }
            } else {
                done.durable.extend(disk.log.sync_one().map(|change| (group, change)));
                through = Some(id);
            }
        }
        self.syncing = 0;
        done.events.extend(through.map(|through| Event::Written { through }));
        done.next = self.begin_sync(now);
        done
    }

    fn taken(&self, group: GroupId, id: StoreId) -> Done {
        let failed = self.groups.get(&group).is_some_and(|disk| disk.store_failed);
        let event = if failed {
            Event::StoreFailed { group, failure: failure(self.full) }
        } else {
            Event::Stored { through: id }
        };
        Done { events: SmallVec::from([event]), ..Done::default() }
    }

    fn store_synced(&mut self, group: GroupId, through: StoreId, covers: Option<StoreId>) -> Done {
        let Some(disk) = self.groups.get_mut(&group) else { return Done::default() };
        if disk.store_failed {
            let event = Event::StoreFailed { group, failure: failure(self.full) };
            return Done { events: SmallVec::from([event]), ..Done::default() };
        }
        let covered = disk.unsynced.partition_point(|id| Some(*id) <= covers);
        disk.unsynced.drain(..covered);
        disk.store.sync(covered);
        // The sync has repeated the writes, without the damage that they have suffered since.
        for (first, last, counted) in disk.store.current().lost_ranges() {
            disk.store.for_each_copy(|it| {
                it.messages().contains_key(&last) && it.lose_range(first, last, counted)
            });
        }
        Done { events: SmallVec::from([Event::StoreSynced { group, through }]), ..Done::default() }
    }

    /// Simulates a power cut, which keeps a prefix of the unsynced writes.
    pub fn crash(&mut self) -> Wreck {
        let mut wreck = Wreck::default();
        let kept = self.prefix(self.waiting.len());
        for (place, write) in std::mem::take(&mut self.waiting).into_iter().enumerate() {
            if self.is_erased(&write) {
                continue;
            }
            let disk = self.groups.entry(write.group).or_default();
            if disk.limbo > 0 {
                disk.limbo += 1;
            } else if place < kept {
                wreck.durable.extend(disk.log.sync_one().map(|change| (write.group, change)));
            } else {
                wreck.lost_writes += 1;
            }
        }
        for group in self.groups.keys().copied().collect::<Vec<_>>() {
            self.crash_group(group, &mut wreck);
        }
        self.syncing = 0;
        self.erased.clear();
        self.asked = Asked::default();
        wreck
    }

    fn crash_group(&mut self, group: GroupId, wreck: &mut Wreck) {
        let disk = self.groups.entry(group).or_default();
        let (limbo, unsynced) = (disk.limbo, disk.unsynced.len());
        let (kept_limbo, kept_stores) = (self.prefix(limbo), self.prefix(unsynced));
        let disk = self.groups.entry(group).or_default();
        wreck.lost_writes += limbo - kept_limbo;
        wreck.lost_stores += unsynced - kept_stores;
        let kept = (0..kept_limbo).filter_map(|_| disk.log.sync_one());
        wreck.durable.extend(kept.map(|change| (group, change)));
        disk.store.sync(kept_stores);
        disk.log.lose_unsynced();
        disk.store.lose_unsynced();
        disk.unsynced.clear();
        (disk.limbo, disk.store_failed) = (0, false);
    }

    /// Draws how many of these unsynced writes survive.
    fn prefix(&mut self, writes: usize) -> usize {
        if let Some(kept) = self.conditions.crash_keeps {
            return kept.min(writes);
        }
        match self.dice.below(4) {
            0 => 0,
            1 => writes,
            _ => self.dice.place(writes + 1),
        }
    }

    pub(crate) fn takes(
        &mut self,
        range: impl Fn(&DiskConditions) -> &Range<Duration>,
    ) -> Duration {
        self.dice.duration(range(&self.conditions)) * self.slowness
    }

    fn store_done_at(&mut self, now: Time, takes: Duration) -> Time {
        let begins = self.store_busy_until.max(now);
        // The delay is capped, or the backlog would long outlast the fault.
        let late = (begins + takes * self.store_slowness).min(now + LATEST);
        self.store_busy_until = late.max(begins + takes);
        self.store_busy_until
    }
}

/// The contents of a log and a store. A snapshot of more than `whole_snapshots` bytes is read in parts.
pub(crate) fn opened(log: &Log, store: &Store, whole_snapshots: usize) -> Opened {
    let mut opened = jetwake::internals::memory::opened(&log.data, &store.data);
    if let Some(snapshot) = log.snapshot().filter(|it| it.file.len() > whole_snapshots) {
        opened.snapshot = Some(SnapshotFound::InParts { length: snapshot.file.len() as u64 });
    }
    opened
}

/// The time that a command of a group in memory takes.
pub(crate) const MEMORY_TAKES: Duration = Duration::from_micros(50);

fn from_memory(now: Time, event: Event) -> (Time, DiskWork) {
    (now + MEMORY_TAKES, DiskWork::Answer(Box::new(event)))
}

fn ascending<T: Copy + Ord + std::fmt::Display>(
    what: &str,
    last: &mut Option<T>,
    id: T,
) -> Result<(), String> {
    match last.replace(id) {
        Some(before) if id <= before => Err(format!("issues {what} {id} after {before}")),
        _ => Ok(()),
    }
}

fn failure(full: bool) -> Failure {
    if full {
        Failure::Full(damage("log", "no space is left on the simulated disk"))
    } else {
        Failure::Io(damage("log", "the simulated disk does not write"))
    }
}

fn damage(file: &str, what: &str) -> Damage {
    Damage { file: file.into(), offset: None, what: what.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    const GROUP: GroupId = GroupId(0);

    fn disk(seed: u64) -> Disk {
        Disk::new(DiskConditions::default(), Dice::new(seed))
    }

    fn append(disk: &mut Disk, index: u64) -> Option<(Time, DiskWork)> {
        let change =
            LogChange::Append { index: Index::new(index), record: Bytes::from_static(b"record") };
        disk.write(Time::ZERO, WriteId::new(index), GROUP, change).unwrap()
    }

    #[test]
    fn one_sync_covers_all_waiting_writes() {
        let mut disk = disk(1);
        let (at, work) = append(&mut disk, 1).unwrap();
        assert!(append(&mut disk, 2).is_none() && append(&mut disk, 3).is_none());
        let done = disk.done(at, work);
        assert_eq!(done.events[..], [Event::Written { through: WriteId::new(1) }]);
        let (at, work) = done.next.unwrap();
        assert_eq!(disk.durable_log(GROUP).unwrap().last(), Index::new(1));
        assert_eq!(disk.done(at, work).events[..], [Event::Written { through: WriteId::new(3) }]);
        assert_eq!(disk.durable_log(GROUP).unwrap().last(), Index::new(3));
    }

    #[test]
    fn a_crash_keeps_what_is_synced_and_a_prefix_of_the_rest() {
        let mut left = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut disk = disk(seed);
            let (at, work) = append(&mut disk, 1).unwrap();
            disk.done(at, work);
            for index in 2..=5 {
                append(&mut disk, index);
            }
            let wreck = disk.crash();
            let opened = disk.opened(GROUP).log.unwrap();
            assert_eq!(wreck.durable.len() + wreck.lost_writes, 4);
            left.insert(opened.1.get());
        }
        assert_eq!(left.into_iter().collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn after_a_failed_write_nothing_of_its_group_is_written() {
        let mut disk = disk(3);
        let (at, work) = append(&mut disk, 1).unwrap();
        disk.fail_next_write = true;
        append(&mut disk, 2);
        let done = disk.done(at, work);
        assert!(matches!(done.events[..], [Event::WriteFailed { .. }]), "{:?}", done.events);
        let (at, work) = done.next.unwrap();
        let events = disk.done(at, work).events;
        assert!(!events.iter().any(|event| matches!(event, Event::Written { .. })), "{events:?}");
        assert!(disk.has_failed() && disk.durable_log(GROUP).unwrap().last() == Index::ZERO);
        disk.crash();
        assert!(!disk.has_failed());
    }

    #[test]
    fn a_message_that_was_corrupted_before_its_sync_stays_corrupt() {
        let (mut disk, id, sequence) = (disk(4), StoreId::new, jetwake::ids::Sequence::new(1));
        let mark = StoreMark { first: sequence, last: sequence, ..StoreMark::default() };
        let places = vec![jetwake::command::Place { sequence, offset: 0, length: 10 }];
        let change = StoreChange::Messages { block: vec![4; 10].into(), places };
        disk.take(Time::ZERO, id(1), GROUP, change, mark).unwrap();
        while !disk.corrupt(GROUP, Index::ZERO) {}
        disk.store_synced(GROUP, id(1), Some(id(1)));
        assert!(disk.groups[&GROUP].store.durable().is_lost(sequence));
    }

    #[test]
    fn a_store_sync_covers_only_earlier_writes() {
        let mut disk = disk(4);
        let mark = |applied| StoreMark { applied: Index::new(applied), ..StoreMark::default() };
        let id = StoreId::new;
        disk.take(Time::ZERO, id(1), GROUP, StoreChange::Mark, mark(1)).unwrap();
        let (at, work) = disk.sync_store(Time::ZERO, GROUP, id(1)).unwrap();
        disk.take(Time::ZERO, id(2), GROUP, StoreChange::Mark, mark(2)).unwrap();
        let events = disk.done(at, work).events;
        assert_eq!(events[..], [Event::StoreSynced { group: GROUP, through: id(1) }]);
        assert_eq!(disk.opened(GROUP).store.unwrap(), mark(1));
        assert_eq!(disk.store(GROUP).unwrap().mark().unwrap(), mark(2));
        assert!(disk.sync_store(Time::ZERO, GROUP, id(3)).is_err());
    }

    #[test]
    fn rejects_loads_outside_the_log_and_repeated_ids() {
        let mut disk = disk(5);
        append(&mut disk, 1);
        let load = |disk: &mut Disk, id, last| {
            let range = (Index::new(1), Index::new(last));
            disk.load(Time::ZERO, LoadId::new(id), GROUP, range, ByteCount::new(1))
        };
        assert!(load(&mut disk, 1, 1).is_ok());
        assert!(load(&mut disk, 1, 1).unwrap_err().contains("issues load 1 after 1"));
        assert!(load(&mut disk, 2, 2).unwrap_err().contains("the log has 1..=1"));
    }
}
