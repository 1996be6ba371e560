//! The Raft logs of all groups, in one database.
//!
//! A record's key is its group's number and its index. Each log's bounds are a separate value,
//! written with every change. The bounds define which records belong to the log, so records outside
//! them can be deleted later, in several batches.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use bytes::Bytes;
use fjall::OwnedWriteBatch;
use jetwake::event::{Damage, Failure};
use jetwake::ids::{ByteCount, GroupName, Index};

use super::engine::{Engine, FsyncHook, MAX_DELETES_PER_BATCH, catch_panic, seal, unseal};
use super::failure::damage;
use super::slots::Slots;

/// The check of a group's log stops after this many findings.
const MAX_FINDINGS: usize = 16;
/// Key prefixes in the small keyspace.
const BOUNDS: u8 = b'b';
const GROUP: u8 = b'g';
const ERASING: u8 = b'e';
/// The lowest number of a group that was first opened at run time.
pub(super) const FIRST_ASSIGNED: u32 = 1 << 31;

/// All logs of a node.
pub(super) struct Logs {
    engine: Engine,
    logs: Slots<Log>,
    /// The logs whose bounds the pending appends change.
    changed: BTreeSet<usize>,
    /// The groups that this database knows.
    numbers: Numbers,
    /// The groups that either database knows.
    known: Numbers,
    /// The number of the next group that is created at run time.
    next_assigned: u32,
    /// Appends that are not yet committed to the engine. The new bounds are added at the commit.
    pending: Option<OwnedWriteBatch>,
    pending_bytes: usize,
}

/// One group's log. It holds the records with `before < index <= last`.
struct Log {
    number: u32,
    name: GroupName,
    before: Index,
    last: Index,
    /// Whether the database did not know the group when it was opened.
    new: bool,
}

/// The groups that a database knows: their numbers in this data directory, by name.
pub(super) type Numbers = BTreeMap<Vec<u8>, u32>;

/// The first and last index of a log, unless it is empty, and the corruption found in it.
pub(super) type LogFound = (Option<(Index, Index)>, Vec<Damage>);

impl Logs {
    /// Opens the database. A group that it does not know gets its number from `elsewhere`, or else
    /// an unused one. [`register`](Self::register) persists these numbers.
    pub(super) fn open(
        dir: PathBuf,
        groups: &[GroupName],
        elsewhere: &Numbers,
    ) -> Result<Self, Failure> {
        let engine = Engine::open(&dir)?;
        let own = catch_panic(&dir, || read_numbers(&engine))?;
        let known: Numbers = elsewhere.clone().into_iter().chain(own.clone()).collect();
        let log = |(name, number): (&GroupName, u32)| Log {
            number,
            name: name.clone(),
            before: Index::ZERO,
            last: Index::ZERO,
            new: !own.contains_key(name.as_str().as_bytes()),
        };
        let logs = groups.iter().zip(assign(groups, &known)).map(log).collect();
        let next_assigned =
            known.values().map(|number| number.saturating_add(1)).fold(FIRST_ASSIGNED, u32::max);
        let (changed, pending) = (BTreeSet::new(), None);
        Ok(Self {
            engine,
            logs,
            changed,
            numbers: own,
            known,
            next_assigned,
            pending,
            pending_bytes: 0,
        })
    }

    /// Opens a group's log at run time. [`register`](Self::register) persists its number.
    pub(super) fn add(&mut self, group: usize, name: &GroupName) -> Result<(), Failure> {
        let number = match self.number_of(name) {
            Some(number) => number,
            None => {
                let number = self.next_assigned;
                self.next_assigned = number.checked_add(1).ok_or_else(|| {
                    Failure::Io(damage(self.engine.dir(), None, "no group number is left"))
                })?;
                number
            }
        };
        let new = !self.numbers.contains_key(name.as_str().as_bytes());
        let (before, last) = (Index::ZERO, Index::ZERO);
        self.logs.insert(group, Log { number, name: name.clone(), before, last, new });
        Ok(())
    }

    /// Closes a group's log, and keeps its records. Its appends must have been synced.
    pub(super) fn close(&mut self, group: usize) {
        self.logs.remove(&group);
    }

    /// The number of a group that either database knows.
    pub(super) fn number_of(&self, name: &GroupName) -> Option<u32> {
        self.known.get(name.as_str().as_bytes()).copied()
    }

    /// Durably records that a group is being erased. From then on it is never opened with its data.
    pub(super) fn begin_erase(&mut self, name: &GroupName, number: u32) -> Result<(), Failure> {
        let key = name_key(ERASING, name);
        let mut batch = self.engine.batch();
        batch.insert(&self.engine.small, &key[..], seal(&key, &[], &number.to_be_bytes()));
        self.engine.commit(batch)?;
        self.sync()
    }

    /// Whether a group's erasure has begun but not ended.
    pub(super) fn is_erasing(&self, name: &GroupName) -> Result<bool, Failure> {
        let get = || self.engine.get(&self.engine.small, &name_key(ERASING, name));
        Ok(catch_panic(self.engine.dir(), get)?.is_some())
    }

    /// The groups whose erasure was interrupted, with their numbers.
    pub(super) fn erasing(&self) -> Result<Numbers, Failure> {
        catch_panic(self.engine.dir(), || read_names(&self.engine, ERASING))
    }

    /// Deletes a group's log and number, and last the record of its erasure.
    pub(super) fn end_erase(&mut self, name: &GroupName, number: u32) -> Result<(), Failure> {
        self.engine.remove_prefix(&self.engine.large, &number.to_be_bytes())?;
        let mut batch = self.engine.batch();
        batch.remove(&self.engine.small, bounds_key(number));
        batch.remove(&self.engine.small, name_key(GROUP, name));
        batch.remove(&self.engine.small, name_key(ERASING, name));
        self.engine.commit(batch)?;
        self.numbers.remove(name.as_str().as_bytes());
        self.known.remove(name.as_str().as_bytes());
        Ok(())
    }

    /// The database's directory.
    pub(super) fn dir(&self) -> &std::path::Path {
        self.engine.dir()
    }

    pub(super) const fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    /// The size of the records of the group with this number on disk.
    pub(super) fn bytes_of(&self, number: u32) -> Result<u64, Failure> {
        let (from, to) = (record_key(number, Index::ZERO), record_key(number, Index::MAX));
        self.engine.size_of(&self.engine.large, &from[..]..=&to[..])
    }

    pub(super) fn fsync_hook(&self) -> FsyncHook {
        self.engine.fsyncs.clone()
    }

    /// Whether the database did not know the group when it was opened.
    pub(super) fn is_new(&self, group: usize) -> bool {
        self.logs[group].new
    }

    /// Writes a group's number, if it is new. It is durable after the next fsync.
    pub(super) fn register(&mut self, group: usize) -> Result<(), Failure> {
        let Log { name, number, .. } = &self.logs[group];
        self.known.insert(name.as_str().into(), *number);
        write_number(&self.engine, &mut self.numbers, name, *number)
    }

    /// The group's number in this data directory.
    pub(super) fn number(&self, group: usize) -> u32 {
        self.logs[group].number
    }

    /// The index just before the first record of a group's log.
    pub(super) fn before(&self, group: usize) -> Index {
        self.logs[group].before
    }

    /// Reads and verifies a group's entire log.
    ///
    /// # Errors
    /// The database itself is unusable.
    pub(super) fn check(&mut self, group: usize) -> Result<LogFound, Failure> {
        let mut found = Vec::new();
        let dir = self.engine.dir().to_owned();
        catch_panic(&dir, || self.check_records(group, &mut found))?;
        let log = &self.logs[group];
        Ok(((log.before < log.last).then(|| (log.before.next(), log.last)), found))
    }

    fn check_records(&mut self, group: usize, found: &mut Vec<Damage>) -> Result<(), Failure> {
        if let Some(damage) = self.read_bounds(group)? {
            found.push(damage);
            return Ok(());
        }
        let log = &self.logs[group];
        let (number, first, last) = (log.number, log.before.next(), log.last);
        let (mut next, mut leftover) = (first, Vec::new());
        let (from, to) = (record_key(number, Index::ZERO), record_key(number, Index::MAX));
        for entry in self.engine.range_with_gaps(&self.engine.large, &from[..]..=&to[..]) {
            let (key, value) = entry?;
            let Some(index) = index_of(&key) else { continue };
            if index < first || index > last {
                leftover.push(index);
                continue;
            }
            if index != next {
                found.push(self.missing(group, next, index.previous()));
            }
            if value.and_then(|value| unseal(&key, &value)).is_none() {
                found.push(self.broken(group, index));
            }
            next = index.next();
            if found.len() >= MAX_FINDINGS {
                return Ok(());
            }
        }
        if next <= last {
            found.push(self.missing(group, next, last));
        }
        // Delete the records that a crash left outside the bounds. A corrupt log is left untouched.
        if found.is_empty() { self.remove_each(number, leftover) } else { Ok(()) }
    }

    /// Loads a log's bounds. Returns the damage if they are corrupt.
    fn read_bounds(&mut self, group: usize) -> Result<Option<Damage>, Failure> {
        let key = bounds_key(self.logs[group].number);
        let Some(value) = self.engine.get(&self.engine.small, &key)? else { return Ok(None) };
        let bounds = unseal(&key, &value).and_then(|body| {
            let (before, last) = body.split_first_chunk::<8>()?;
            Some((u64::from_be_bytes(*before), u64::from_be_bytes(*last.first_chunk()?)))
        });
        let Some((before, last)) = bounds.filter(|(before, last)| before <= last) else {
            let what = format!("log bounds of {}: wrong checksum", self.logs[group].name);
            return Ok(Some(damage(self.engine.dir(), None, what)));
        };
        self.logs[group].before = Index::new(before);
        self.logs[group].last = Index::new(last);
        Ok(None)
    }

    /// Appends a record. `index` must directly follow the last index.
    pub(super) fn append(
        &mut self,
        group: usize,
        index: Index,
        record: &[u8],
    ) -> Result<(), Failure> {
        let log = &mut self.logs[group];
        if index != log.last.next() || index == log.last {
            let what = format!(
                "cannot append record {index} to {}: expected {}",
                log.name,
                log.last.next()
            );
            return Err(Failure::Io(damage(self.engine.dir(), None, what)));
        }
        log.last = index;
        self.changed.insert(group);
        let key = record_key(log.number, index);
        let batch = self.pending.get_or_insert_with(|| self.engine.batch());
        batch.insert(&self.engine.large, key, seal(&key, &[], record));
        self.pending_bytes += record.len();
        Ok(())
    }

    /// Removes all records after `last`.
    pub(super) fn truncate(&mut self, group: usize, last: Index) -> Result<(), Failure> {
        let log = &self.logs[group];
        if last < log.before {
            let what = format!(
                "cannot truncate {} to {last}: the log starts after {}",
                log.name, log.before
            );
            return Err(Failure::Io(damage(self.engine.dir(), None, what)));
        }
        let (number, before, old_last) = (log.number, log.before, log.last);
        if last >= old_last {
            return Ok(());
        }
        self.set_bounds(group, before, last)?;
        self.remove(number, last.next(), old_last)
    }

    /// Removes all records up to and including `through`, which may be past the end of the log.
    pub(super) fn compact(&mut self, group: usize, through: Index) -> Result<(), Failure> {
        let log = &self.logs[group];
        let (number, before, last) = (log.number, log.before, log.last);
        let through = through.min(last);
        if through <= before {
            return Ok(());
        }
        self.set_bounds(group, through, last)?;
        self.remove(number, before.next(), through)
    }

    /// Removes all records. The next record will have the index `last + 1`.
    pub(super) fn reset(&mut self, group: usize, last: Index) -> Result<(), Failure> {
        let log = &self.logs[group];
        let (number, first, old_last) = (log.number, log.before.next(), log.last);
        self.set_bounds(group, last, last)?;
        if first > old_last {
            return Ok(());
        }
        self.remove(number, first, old_last)
    }

    /// Loads records from `first..=last`: as many as fit in `bytes`, but at least one.
    pub(super) fn load(
        &mut self,
        group: usize,
        first: Index,
        last: Index,
        bytes: ByteCount,
    ) -> Result<Vec<Bytes>, Failure> {
        self.flush()?;
        let dir = self.engine.dir();
        catch_panic(dir, || self.read_records(group, first, last, bytes))
    }

    fn read_records(
        &self,
        group: usize,
        first: Index,
        last: Index,
        bytes: ByteCount,
    ) -> Result<Vec<Bytes>, Failure> {
        let log = &self.logs[group];
        if first <= log.before || last > log.last || first > last {
            let what = format!(
                "cannot load records {first} to {last} of {}: the log starts after {} and ends at {}",
                log.name, log.before, log.last
            );
            return Err(Failure::Io(damage(self.engine.dir(), None, what)));
        }
        let (from, to) = (record_key(log.number, first), record_key(log.number, last));
        let (mut records, mut budget, mut next) = (Vec::new(), bytes.get(), first);
        for entry in self.engine.range_with_gaps(&self.engine.large, &from[..]..=&to[..]) {
            let (key, value) = entry?;
            if key[..] != record_key(log.number, next) {
                break;
            }
            let Some(record) = value.and_then(|value| unseal(&key, &value)) else {
                // Return the valid records. The load that starts at this one reports the
                // corruption.
                let broken = Failure::Damaged(self.broken(group, next));
                return if records.is_empty() { Err(broken) } else { Ok(records) };
            };
            let size = record.len() as u64;
            if size > budget && !records.is_empty() {
                return Ok(records);
            }
            budget = budget.saturating_sub(size);
            records.push(record);
            next = next.next();
        }
        if next <= last && records.is_empty() {
            let what = format!("record {next} of {} is missing", log.name);
            return Err(Failure::Damaged(damage(self.engine.dir(), None, what)));
        }
        Ok(records)
    }

    /// Bytes appended since the last [`sync`](Self::sync).
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Makes all changes durable.
    pub(super) fn sync(&mut self) -> Result<(), Failure> {
        self.flush()?;
        self.pending_bytes = 0;
        self.engine.sync()
    }

    /// Makes all changes durable and appends a final batch; see [`Engine::end`].
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.flush()?;
        self.engine.end()
    }

    /// Commits pending appends to the engine, which makes them visible to loads.
    fn flush(&mut self) -> Result<(), Failure> {
        let Some(mut batch) = self.pending.take() else { return Ok(()) };
        for group in std::mem::take(&mut self.changed) {
            let log = &self.logs[group];
            let key = bounds_key(log.number);
            batch.insert(&self.engine.small, key, bounds(&key, log.before, log.last));
        }
        self.engine.commit(batch)
    }

    /// Sets the bounds in a separate batch, because a batch must not write a key twice.
    fn set_bounds(&mut self, group: usize, before: Index, last: Index) -> Result<(), Failure> {
        self.flush()?;
        let log = &mut self.logs[group];
        (log.before, log.last) = (before, last);
        let key = bounds_key(log.number);
        let mut batch = self.engine.batch();
        batch.insert(&self.engine.small, key, bounds(&key, before, last));
        self.engine.commit(batch)
    }

    fn remove(&mut self, number: u32, first: Index, last: Index) -> Result<(), Failure> {
        self.remove_each(number, (first.get()..=last.get()).map(Index::new))
    }

    fn remove_each(
        &mut self,
        number: u32,
        indexes: impl IntoIterator<Item = Index>,
    ) -> Result<(), Failure> {
        let mut indexes = indexes.into_iter().peekable();
        while indexes.peek().is_some() {
            let mut batch = self.engine.batch();
            for index in indexes.by_ref().take(MAX_DELETES_PER_BATCH) {
                batch.remove(&self.engine.large, record_key(number, index));
            }
            self.engine.commit(batch)?;
        }
        Ok(())
    }

    fn missing(&self, group: usize, first: Index, last: Index) -> Damage {
        let what = format!("records {first} to {last} of {} are missing", self.logs[group].name);
        damage(self.engine.dir(), None, what)
    }

    fn broken(&self, group: usize, index: Index) -> Damage {
        let what = format!("record {index} of {}: wrong checksum", self.logs[group].name);
        damage(self.engine.dir(), None, what)
    }
}

/// Reads the groups' numbers. They do not change with the configuration.
pub(super) fn read_numbers(engine: &Engine) -> Result<Numbers, Failure> {
    read_names(engine, GROUP)
}

fn read_names(engine: &Engine, kind: u8) -> Result<Numbers, Failure> {
    let mut known = Numbers::new();
    for entry in engine.range(&engine.small, &[kind][..]..=&[kind + 1][..]) {
        let (key, value) = entry?;
        let number =
            unseal(&key, &value).and_then(|body| Some(u32::from_be_bytes(*body.first_chunk()?)));
        let Some(number) = number else {
            let what = format!("the number of group {}: wrong checksum", key[1..].escape_ascii());
            return Err(Failure::Damaged(damage(engine.dir(), None, what)));
        };
        known.insert(key[1..].to_vec(), number);
    }
    Ok(known)
}

/// Returns each group's number: the known one, or else an unused one.
pub(super) fn assign(groups: &[GroupName], known: &Numbers) -> Vec<u32> {
    let configured = known.values().filter(|number| **number < FIRST_ASSIGNED);
    let mut free = configured.map(|number| number + 1).max().unwrap_or(0);
    let number = |name: &GroupName| match known.get(name.as_str().as_bytes()) {
        Some(number) => *number,
        None => {
            free += 1;
            free - 1
        }
    };
    groups.iter().map(number).collect()
}

/// Writes a group's number, unless the database's `numbers` have it.
pub(super) fn write_number(
    engine: &Engine,
    numbers: &mut Numbers,
    name: &GroupName,
    number: u32,
) -> Result<(), Failure> {
    if numbers.insert(name.as_str().into(), number).is_some() {
        return Ok(());
    }
    let key = number_key(name);
    let mut batch = engine.batch();
    batch.insert(&engine.small, &key[..], seal(&key, &[], &number.to_be_bytes()));
    engine.commit(batch)
}

/// The key of a group's number, in both databases.
pub(super) fn number_key(name: &GroupName) -> Vec<u8> {
    name_key(GROUP, name)
}

fn name_key(kind: u8, name: &GroupName) -> Vec<u8> {
    [&[kind], name.as_str().as_bytes()].concat()
}

fn bounds(key: &[u8], before: Index, last: Index) -> Bytes {
    seal(key, &before.get().to_be_bytes(), &last.get().to_be_bytes())
}

fn record_key(group: u32, index: Index) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4..].copy_from_slice(&index.get().to_be_bytes());
    key
}

fn bounds_key(group: u32) -> [u8; 5] {
    let mut key = [BOUNDS; 5];
    key[1..].copy_from_slice(&group.to_be_bytes());
    key
}

fn index_of(key: &[u8]) -> Option<Index> {
    Some(Index::new(u64::from_be_bytes(*key.get(4..)?.first_chunk()?)))
}
