//! The messages of all streams, stored in blocks in one database.
//!
//! A block is written once, as received, and only a summary stays in memory. Removing a message
//! sets a bit in its block's bitmap, and a block is rewritten when fewer than half of its messages
//! remain. A change and its store mark form one batch, so a crash keeps both or neither. If a
//! change deletes many blocks, its batch only records their ranges, and later batches or the next
//! startup delete them.

mod removal;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use fjall::OwnedWriteBatch;
use jetwake::command::{Place, RepairRange, StoreChange};
use jetwake::event::{Damage, Damaged, Failure, LostMessages, Opened, StoreMark, StoredMessage};
use jetwake::ids::{ByteCount, GroupName, Index, Sequence, Term};

use super::block::{BadPlace, Block, Table, cut};
use super::engine::{Engine, FsyncHook, catch_panic, seal, unseal};
use super::failure::{damage, into_damage};
use super::log::{Numbers, number_key, read_numbers, write_number};
use super::removed::Removed;
use super::slots::Slots;

/// Maximum corrupt block tables and bitmaps reported for one group.
const MAX_FINDINGS: usize = 16;
/// Key prefixes in the small keyspace.
const MARK: u8 = b'm';
const REMOVED: u8 = b'r';
const TABLE: u8 = b't';
const ONLY_ADDS: u8 = b'a';
const CONFIGURED: u8 = b'c';
const SCHEDULES: u8 = b's';
/// The bit of a mark's entry count that holds `only_added`. No record has this many entries.
const ONLY_ADDED: u32 = 1 << 31;

/// All stores of a node.
pub(super) struct Stores {
    engine: Engine,
    stores: Slots<Store>,
    numbers: Numbers,
    /// The last block read, with its group and first sequence. It serves consecutive small reads.
    recent: Option<(usize, Sequence, Arc<Block>)>,
}

/// One stream's store.
struct Store {
    number: u32,
    name: GroupName,
    /// Blocks by their first sequence.
    blocks: BTreeMap<Sequence, Summary>,
    /// The sequence of the last message added.
    last: Sequence,
    /// Whether the `ONLY_ADDS` key exists.
    only_adds: bool,
}

/// The in-memory summary of a block.
struct Summary {
    last: Sequence,
    count: u32,
    removed: Removed,
    /// Whether the block's table or bitmap is corrupt. Its messages are then unknown, and count as
    /// lost.
    unreadable: bool,
}

/// A store's persisted state, and the corruption found in it.
#[derive(Default)]
pub(super) struct StoreFound {
    /// The store mark: how much of the log is applied.
    pub(super) mark: Option<StoreMark>,
    /// The target until which the store only adds messages.
    pub(super) only_adds: Option<Bytes>,
    /// The stream's latest configuration entry.
    pub(super) configured: Option<Bytes>,
    /// The times at which the stream's schedules fire.
    pub(super) schedules: Option<Bytes>,
    pub(super) damage: Vec<Damage>,
}

impl StoreFound {
    /// Copies the state into what the node is told about the group.
    pub(super) fn note(self, opened: &mut Opened) {
        opened.store = self.mark;
        opened.only_adds = self.only_adds;
        opened.configured = self.configured;
        opened.schedules = self.schedules;
        opened.damage.extend(self.damage.into_iter().map(Damaged::Store));
    }
}

/// The reason why a read failed.
pub(super) enum ReadFailure {
    /// These messages are corrupt or missing.
    Lost(LostMessages),
    /// Any other failure.
    Other(Failure),
}

impl From<Failure> for ReadFailure {
    fn from(failure: Failure) -> Self {
        Self::Other(failure)
    }
}

impl Summary {
    fn of(block: &Block) -> Self {
        let last = block.places.last().map_or(Sequence::ZERO, |place| place.sequence);
        let count = block.places.len() as u32;
        Self { last, count, removed: Removed::default(), unreadable: false }
    }

    fn live(&self) -> u32 {
        self.count.saturating_sub(self.removed.count())
    }
}

impl Stores {
    /// Opens the database.
    pub(super) fn open(dir: PathBuf) -> Result<Self, Failure> {
        let engine = Engine::open(&dir)?;
        let numbers = catch_panic(&dir, || {
            // Find corrupt tables now: they would stop fjall at its next compaction.
            engine.check_tables(&engine.large)?;
            read_numbers(&engine)
        })?;
        Ok(Self { engine, stores: Slots::from_iter([]), numbers, recent: None })
    }

    /// The groups that this database knows. The log database has the same list, in case one is
    /// lost.
    pub(super) const fn numbers(&self) -> &Numbers {
        &self.numbers
    }

    /// The size of the message blocks of the group with this number on disk.
    pub(super) fn bytes_of(&self, number: u32) -> Result<u64, Failure> {
        let (from, to) = (large_key(number, Sequence::ZERO), large_key(number, Sequence::MAX));
        self.engine.size_of(&self.engine.large, &from[..]..=&to[..])
    }

    /// The last stream configuration of the group with this number on disk, if it is readable.
    pub(super) fn configuration_of(&self, number: u32) -> Option<Bytes> {
        let key = group_key(CONFIGURED, number);
        let value = catch_panic(self.engine.dir(), || self.engine.get(&self.engine.small, &key));
        unseal(&key, &value.ok()??)
    }

    pub(super) fn fsync_hook(&self) -> FsyncHook {
        self.engine.fsyncs.clone()
    }

    /// Sets up a group's store, and writes its number if it is new.
    pub(super) fn begin(
        &mut self,
        group: usize,
        number: u32,
        name: &GroupName,
    ) -> Result<(), Failure> {
        let (blocks, last) = (BTreeMap::new(), Sequence::ZERO);
        self.stores
            .insert(group, Store { number, name: name.clone(), blocks, last, only_adds: false });
        write_number(&self.engine, &mut self.numbers, name, number)
    }

    /// Closes a group's store, and keeps its messages.
    pub(super) fn close(&mut self, group: usize) {
        self.stores.remove(&group);
        self.recent = None;
    }

    /// Deletes every key of a closed group. The deletion is durable after the next fsync.
    pub(super) fn erase(&mut self, name: &GroupName, number: u32) -> Result<(), Failure> {
        self.engine.remove_prefix(&self.engine.large, &number.to_be_bytes())?;
        for kind in [MARK, REMOVED, TABLE, ONLY_ADDS, CONFIGURED, SCHEDULES, removal::DROPPING] {
            self.engine.remove_prefix(&self.engine.small, &group_key(kind, number))?;
        }
        let mut batch = self.engine.batch();
        batch.remove(&self.engine.small, number_key(name));
        self.numbers.remove(name.as_str().as_bytes());
        self.engine.commit(batch)
    }

    /// Loads and verifies a group's mark, metadata and block tables.
    ///
    /// # Errors
    /// The database itself is unusable.
    pub(super) fn check(&mut self, group: usize) -> Result<StoreFound, Failure> {
        let dir = self.engine.dir().to_owned();
        catch_panic(&dir, || {
            let mut damage = Vec::new();
            let mark = self.read_mark(group, &mut damage)?;
            let mut only_adds = None;
            if mark.as_ref().is_some_and(|mark| mark.only_added) {
                let value = self.read_value(group, ONLY_ADDS)?;
                self.stores[group].only_adds = value.is_some();
                only_adds = value.flatten();
                if only_adds.is_none() {
                    let what = "catchup target: wrong checksum";
                    damage.push(into_damage(self.broken(group, what)));
                }
            }
            let configured = self.read_value(group, CONFIGURED)?;
            if configured == Some(None) {
                let what = "stream configuration: wrong checksum";
                damage.push(into_damage(self.broken(group, what)));
            }
            // Corruption is ignored here, because the messages hold most of this information too.
            let schedules = self.read_value(group, SCHEDULES)?.flatten();
            self.read_tables(group, mark.as_ref(), &mut damage)?;
            // If the pending deletions are unknown, removed messages reappear and the mark is
            // invalid.
            let mark = if self.drop_rest(group, &mut damage)? { mark } else { None };
            let configured = configured.flatten();
            Ok(StoreFound { mark, only_adds, configured, schedules, damage })
        })
    }

    /// Reads one of a group's values. Returns `None` if it is absent, and `Some(None)` if it is
    /// corrupt.
    fn read_value(&self, group: usize, kind: u8) -> Result<Option<Option<Bytes>>, Failure> {
        let key = group_key(kind, self.stores[group].number);
        let value = self.engine.get(&self.engine.small, &key)?;
        Ok(value.map(|value| unseal(&key, &value)))
    }

    fn read_mark(
        &self,
        group: usize,
        found: &mut Vec<Damage>,
    ) -> Result<Option<StoreMark>, Failure> {
        let key = group_key(MARK, self.stores[group].number);
        let Some(value) = self.engine.get(&self.engine.small, &key)? else { return Ok(None) };
        let mark = unseal(&key, &value).and_then(|body| decode_mark(&body));
        if mark.is_none() {
            found.push(into_damage(self.broken(group, "store mark: wrong checksum")));
        }
        Ok(mark)
    }

    fn read_tables(
        &mut self,
        group: usize,
        mark: Option<&StoreMark>,
        found: &mut Vec<Damage>,
    ) -> Result<(), Failure> {
        let mut blocks = BTreeMap::new();
        for entry in self.all(group, TABLE) {
            let (first, key, value) = entry?;
            if let Some(table) = Table::decode(&key, first, &value) {
                let last = table.places.last().map_or(first, |place| place.sequence);
                let count = table.places.len() as u32;
                let removed = Removed::default();
                blocks.insert(first, Summary { last, count, removed, unreadable: false });
            } else {
                // Its end is derived below, from the next block or the mark. Reads report it as
                // lost.
                let last = Sequence::ZERO;
                let removed = Removed::default();
                blocks.insert(first, Summary { last, count: 0, removed, unreadable: true });
                if found.len() < MAX_FINDINGS {
                    let what = format!("table of the block at sequence {first}: wrong checksum");
                    found.push(into_damage(self.broken(group, &what)));
                }
            }
        }
        for entry in self.all(group, REMOVED) {
            let (first, key, value) = entry?;
            let Some(block) = blocks.get_mut(&first) else { continue };
            let removed = unseal(&key, &value).and_then(|body| Removed::decode(&body, block.count));
            if let Some(removed) = removed {
                block.removed = removed;
            } else {
                block.unreadable = true;
                if found.len() < MAX_FINDINGS {
                    let what =
                        format!("removal bitmap of the block at sequence {first}: wrong checksum");
                    found.push(into_damage(self.broken(group, &what)));
                }
            }
        }
        let store = &mut self.stores[group];
        let mut following = mark.map(|mark| mark.last.next());
        for (first, block) in blocks.iter_mut().rev() {
            if block.last == Sequence::ZERO {
                block.last = following.map_or(*first, Sequence::previous).max(*first);
            }
            following = Some(*first);
        }
        store.last = blocks.values().map(|block| block.last).max().unwrap_or_default();
        store.blocks = blocks;
        Ok(())
    }

    /// The group's per-block values of one kind, as first sequence, key and value.
    fn all(
        &self,
        group: usize,
        kind: u8,
    ) -> impl Iterator<Item = Result<(Sequence, Bytes, Bytes), Failure>> {
        let number = self.stores[group].number;
        let (from, to) =
            (small_key(kind, number, Sequence::ZERO), small_key(kind, number, Sequence::MAX));
        let entries: Vec<_> = self.engine.range(&self.engine.small, &from[..]..=&to[..]).collect();
        entries.into_iter().map(|entry| {
            let (key, value) = entry?;
            let first = key.last_chunk().map_or(0, |first| u64::from_be_bytes(*first));
            Ok((Sequence::new(first), key, value))
        })
    }

    /// Applies a change and advances the mark atomically.
    pub(super) fn apply(
        &mut self,
        group: usize,
        change: StoreChange,
        mark: &StoreMark,
    ) -> Result<(), Failure> {
        let mut batch = self.engine.batch();
        let mut gone = Vec::new();
        match change {
            StoreChange::Messages { block, places } => {
                self.add_all(group, &block, &places, &mut batch)?;
            }
            StoreChange::Exchange(exchange) => {
                gone = self.remove(group, &exchange.removed, &mut batch)?;
                self.add_all(group, &exchange.block, &exchange.places, &mut batch)?;
            }
            StoreChange::Remove(ranges) => gone = self.remove(group, &ranges, &mut batch)?,
            StoreChange::Mend(repair) => self.repair(group, &repair, &mut batch)?,
            StoreChange::Clear => {
                gone = self.clear(group, &mut batch)?;
            }
            StoreChange::Mark => {}
            StoreChange::OnlyAdds(until) => {
                let key = group_key(ONLY_ADDS, self.stores[group].number);
                batch.insert(&self.engine.small, key, seal(&key, &[], &until));
                self.stores[group].only_adds = true;
            }
            StoreChange::Configure(entry) => {
                let key = group_key(CONFIGURED, self.stores[group].number);
                batch.insert(&self.engine.small, key, seal(&key, &[], &entry));
            }
            StoreChange::Schedules(times) => {
                let key = group_key(SCHEDULES, self.stores[group].number);
                batch.insert(&self.engine.small, key, seal(&key, &[], &times));
            }
            other => {
                let what = format!("unsupported store change: {other:?}");
                return Err(self.refused(group, &what));
            }
        }
        if !mark.only_added && core::mem::take(&mut self.stores[group].only_adds) {
            batch.remove(&self.engine.small, group_key(ONLY_ADDS, self.stores[group].number));
        }
        let key = group_key(MARK, self.stores[group].number);
        batch.insert(&self.engine.small, key, encode_mark(&key, mark));
        self.engine.commit(batch)?;
        if gone.is_empty() { Ok(()) } else { self.drop_noted(group, &gone) }
    }

    fn add_all(
        &mut self,
        group: usize,
        block: &Bytes,
        places: &[Place],
        batch: &mut OwnedWriteBatch,
    ) -> Result<(), Failure> {
        let blocks = cut(block, places, self.stores[group].last)
            .map_err(|BadPlace(what)| self.refused(group, &what))?;
        for block in blocks {
            self.add(group, &block, batch);
        }
        Ok(())
    }

    /// Replaces a range of lost or divergent messages.
    fn repair(
        &mut self,
        group: usize,
        repair: &RepairRange,
        batch: &mut OwnedWriteBatch,
    ) -> Result<(), Failure> {
        let mut blocks = cut(&repair.block, &repair.places, repair.first.previous())
            .map_err(|BadPlace(what)| self.refused(group, &what))?;
        if repair.places.last().is_some_and(|place| place.sequence > repair.last) {
            let what = format!("a repair has messages after the end of its range, {}", repair.last);
            return Err(self.refused(group, &what));
        }
        let overlapping = self.overlapping(group, repair.first, repair.last);
        for first in &overlapping {
            blocks.extend(self.around(group, *first, repair)?);
        }
        for first in overlapping {
            self.stores[group].blocks.remove(&first);
            self.evict(group, first);
            if blocks.iter().any(|block| block.first() == first) {
                // A batch must not write a key twice. The block is overwritten, so delete only its
                // bitmap.
                let key = small_key(REMOVED, self.stores[group].number, first);
                batch.remove(&self.engine.small, key);
            } else {
                self.drop_block(group, first, batch);
            }
        }
        for block in &blocks {
            self.add(group, block, batch);
        }
        Ok(())
    }

    /// Returns a block's remaining messages before and after the repaired range. Fails if the block
    /// extends past the range and is corrupt.
    fn around(
        &mut self,
        group: usize,
        first: Sequence,
        repair: &RepairRange,
    ) -> Result<Vec<Block>, Failure> {
        let Some(known) = self.stores[group].blocks.get(&first) else { return Ok(Vec::new()) };
        if first >= repair.first && known.last <= repair.last {
            return Ok(Vec::new());
        }
        let block = self.block(group, first)?;
        let Some(known) = self.stores[group].blocks.get(&first) else { return Ok(Vec::new()) };
        let part = |inside: &dyn Fn(Sequence) -> bool| {
            block.only(|at| !known.removed.contains(at) && inside(block.places[at].sequence))
        };
        let parts = [part(&|at| at < repair.first), part(&|at| at > repair.last)];
        Ok(parts.into_iter().filter(|part| !part.places.is_empty()).collect())
    }

    fn add(&mut self, group: usize, block: &Block, batch: &mut OwnedWriteBatch) {
        let store = &mut self.stores[group];
        let first = block.first();
        let key = small_key(TABLE, store.number, first);
        batch.insert(&self.engine.small, key, block.table(&key));
        batch.insert(&self.engine.large, large_key(store.number, first), block.bytes.clone());
        let summary = Summary::of(block);
        store.last = store.last.max(summary.last);
        store.blocks.insert(first, summary);
    }

    fn drop_block(&self, group: usize, first: Sequence, batch: &mut OwnedWriteBatch) {
        let number = self.stores[group].number;
        batch.remove(&self.engine.small, small_key(TABLE, number, first));
        batch.remove(&self.engine.small, small_key(REMOVED, number, first));
        batch.remove(&self.engine.large, large_key(number, first));
    }

    /// The first sequences of the blocks that may hold messages in `from..=to`.
    fn overlapping(&self, group: usize, from: Sequence, to: Sequence) -> Vec<Sequence> {
        let blocks = &self.stores[group].blocks;
        let start = blocks.range(..=from).next_back().map_or(from, |(first, _)| *first);
        let found = blocks.range(start..=to).filter(|(_, block)| block.last >= from);
        found.map(|(first, _)| *first).collect()
    }

    /// Reads the messages in `first..=last`. If a limit or a corrupt block ends the read early,
    /// also returns the sequence at which to continue.
    pub(super) fn read(
        &mut self,
        group: usize,
        first: Sequence,
        last: Sequence,
        max_messages: usize,
        bytes: ByteCount,
    ) -> Result<(Vec<StoredMessage>, Option<Sequence>), ReadFailure> {
        let dir = self.engine.dir().to_owned();
        let (mut messages, mut budget) = (Vec::new(), bytes.get());
        if first > last {
            return Ok((messages, None));
        }
        // Look blocks up one at a time, so that a read costs only as much as it returns.
        let mut from = first;
        while let Some(begin) = self.next_block(group, from, last) {
            let block = catch_panic(&dir, || self.block(group, begin));
            let Some(summary) = self.stores[group].blocks.get(&begin) else { break };
            let block = match block {
                Ok(block) => block,
                // Return the valid messages. The read that starts at this block reports the loss.
                Err(Failure::Damaged(_)) if !messages.is_empty() => {
                    return Ok((messages, Some(from.max(begin))));
                }
                Err(Failure::Damaged(damage)) => {
                    let count = (!summary.unreadable).then(|| u64::from(summary.live()));
                    let (first, last) = (begin, summary.last);
                    return Err(ReadFailure::Lost(LostMessages { first, last, count, damage }));
                }
                Err(failure) => return Err(failure.into()),
            };
            let low = block.places.partition_point(|place| place.sequence < from);
            for (at, place) in block.places.iter().enumerate().skip(low) {
                if place.sequence > last {
                    break;
                }
                if summary.removed.contains(at) {
                    continue;
                }
                let size = u64::from(place.length);
                if messages.len() >= max_messages || (size > budget && !messages.is_empty()) {
                    return Ok((messages, Some(place.sequence)));
                }
                budget = budget.saturating_sub(size);
                let record = block.message(place);
                messages.push(StoredMessage { sequence: place.sequence, record });
            }
            if summary.last >= last {
                break;
            }
            from = summary.last.next();
        }
        Ok((messages, None))
    }

    fn next_block(&self, group: usize, from: Sequence, last: Sequence) -> Option<Sequence> {
        let blocks = &self.stores[group].blocks;
        let around = blocks.range(..=from).next_back().filter(|(_, block)| block.last >= from);
        around.or_else(|| blocks.range(from..=last).next()).map(|(first, _)| *first)
    }

    fn table(&self, group: usize, first: Sequence) -> Result<Table, Failure> {
        let key = small_key(TABLE, self.stores[group].number, first);
        let value = self.engine.get(&self.engine.small, &key)?;
        value.and_then(|value| Table::decode(&key, first, &value)).ok_or_else(|| {
            self.broken(group, &format!("table of the block at sequence {first}: wrong checksum"))
        })
    }

    fn block(&mut self, group: usize, first: Sequence) -> Result<Arc<Block>, Failure> {
        if let Some((of, at, block)) = &self.recent
            && (*of, *at) == (group, first)
        {
            return Ok(block.clone());
        }
        if self.stores[group].blocks.get(&first).is_some_and(|block| block.unreadable) {
            let what = format!("block at sequence {first}: its table or removal bitmap is corrupt");
            return Err(self.broken(group, &what));
        }
        let table = self.table(group, first)?;
        let key = large_key(self.stores[group].number, first);
        let bytes = match self.engine.get(&self.engine.large, &key) {
            // fjall's checksum failed. Report it below, with the affected messages.
            Err(Failure::Damaged(_)) => None,
            bytes => bytes?,
        };
        let block = bytes.and_then(|bytes| table.join(bytes)).ok_or_else(|| {
            self.broken(group, &format!("block at sequence {first}: wrong checksum"))
        })?;
        let block = Arc::new(block);
        self.recent = Some((group, first, block.clone()));
        Ok(block)
    }

    fn evict(&mut self, group: usize, first: Sequence) {
        self.recent = self.recent.take().filter(|(of, at, _)| (*of, *at) != (group, first));
    }

    /// Makes all changes durable.
    pub(super) fn sync(&mut self) -> Result<(), Failure> {
        self.engine.sync()
    }

    /// Makes all changes durable and appends a final batch; see [`Engine::end`].
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        self.engine.end()
    }

    fn broken(&self, group: usize, what: &str) -> Failure {
        let what = format!("store of {}: {what}", self.stores[group].name);
        Failure::Damaged(damage(self.engine.dir(), None, what))
    }

    fn refused(&self, group: usize, what: &str) -> Failure {
        let what = format!("store of {}: {what}", self.stores[group].name);
        Failure::Io(damage(self.engine.dir(), None, what))
    }
}

fn encode_mark(key: &[u8], mark: &StoreMark) -> Bytes {
    let mut body = BytesMut::with_capacity(52);
    for number in
        [mark.applied.get(), mark.term.get(), mark.first.get(), mark.last.get(), mark.failed]
    {
        body.put_u64_le(number);
    }
    // Older releases do not write this field. They still find the next one, which they read from
    // the end.
    body.put_i64_le(mark.last_time);
    body.put_u32_le(mark.entries | if mark.only_added { ONLY_ADDED } else { 0 });
    seal(key, &[], &body)
}

fn decode_mark(body: &[u8]) -> Option<StoreMark> {
    let (numbers, rest) = body.as_chunks::<8>();
    let [applied, term, first, last, failed] = *numbers.first_chunk()?;
    let last_time = numbers.get(5).map_or(0, |time| i64::from_le_bytes(*time));
    let entries = u32::from_le_bytes(*rest.first_chunk()?);
    Some(StoreMark {
        applied: Index::new(u64::from_le_bytes(applied)),
        term: Term::new(u64::from_le_bytes(term)),
        entries: entries & !ONLY_ADDED,
        only_added: entries & ONLY_ADDED != 0,
        first: Sequence::new(u64::from_le_bytes(first)),
        last: Sequence::new(u64::from_le_bytes(last)),
        failed: u64::from_le_bytes(failed),
        last_time,
    })
}

fn group_key(kind: u8, group: u32) -> [u8; 5] {
    let mut key = [kind; 5];
    key[1..].copy_from_slice(&group.to_be_bytes());
    key
}

fn small_key(kind: u8, group: u32, first: Sequence) -> [u8; 13] {
    let mut key = [kind; 13];
    key[1..].copy_from_slice(&large_key(group, first));
    key
}

fn large_key(group: u32, first: Sequence) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4..].copy_from_slice(&first.get().to_be_bytes());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Red when a disk of before cannot be opened, or one of now by a version of before.
    #[test]
    fn a_mark_that_does_not_know_when_the_last_message_came_is_read() {
        let mark = StoreMark {
            applied: Index::new(1),
            term: Term::new(2),
            entries: 3,
            only_added: true,
            first: Sequence::new(4),
            last: Sequence::new(5),
            failed: 6,
            last_time: 7,
        };
        let sealed = encode_mark(b"key", &mark);
        let body = unseal(b"key", &sealed).expect("just sealed");
        assert_eq!(decode_mark(&body), Some(mark));
        let before = [&body[..40], &body[48..]].concat();
        assert_eq!(decode_mark(&before), Some(StoreMark { last_time: 0, ..mark }));
        assert_eq!((before.len(), body.len() % 8), (44, 4), "what is last is found from the end");
        assert_eq!(decode_mark(&body[..39]), None);
    }
}
