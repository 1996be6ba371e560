//! Frees disk space: deletes unused segments, and moves live data out of sparse ones.
//!
//! Nothing counts references. A survey walks the whole state, and a segment is deleted only if that
//! walk finds no extent in it, the state is durable, and a start would not replay the segment.
//! Moving data is an ordinary change, after which the next survey finds the segment unused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::mpsc::Receiver;

use super::Engine;
use super::compaction::Footprint;
use crate::blocks::{Block, Run, decode_table};
use crate::reader::{Job, Wanted};
use crate::segment::Extent;
use crate::state::{Change, Group};

/// The ticks between two surveys of a small state.
const TICKS_PER_SURVEY: u64 = 2;
/// The records and blocks that delay the next survey by one more tick.
const ITEMS_PER_TICK: u64 = 100_000;
/// The items that a group counts as, because its visits miss the processor's cache.
const ITEMS_PER_GROUP: u64 = 8;
/// The maximum number of segments that one survey selects for each kind of work.
const MAX_SELECTED: usize = 32;
/// More than the bytes of changes that moving a record or a chunk writes. A segment of moved data
/// must not look sparse, or it would be moved again and again.
const RECORD_COST: u64 = 80;
/// The same for a block, without its runs.
const BLOCK_COST: u64 = 200;
/// A block is small if this many of its size fit into a full one. Each block takes memory, so
/// neighbouring small ones are merged.
const SMALL_PER_BLOCK: u64 = 32;
/// Merging starts when a segment has this many such neighbours for each full block that fits in it.
const NEIGHBOURS_PER_BLOCK: u64 = 4;
/// The maximum number of segments whose blocks one survey has measured.
const MAX_MEASURED: usize = 4;
/// The most tables that are read for that between two commits.
const TABLES_PER_STEP: usize = 16;

#[derive(Default)]
pub(super) struct Reclaim {
    /// Whether a survey may find something new.
    due: bool,
    /// The ticks until the next survey may run.
    pause: u64,
    /// The live bytes of each sparse segment at the last survey.
    sparse: BTreeMap<u32, u64>,
    /// The segments that are being emptied.
    emptying: BTreeSet<u32>,
    /// The segments whose stale extents are being moved.
    clearing: BTreeSet<u32>,
    /// The segments whose small blocks are being merged, or were.
    merged: BTreeSet<u32>,
    /// Segments with a bad sector. They stay until their data is removed or repaired.
    unreadable: BTreeSet<u32>,
    /// The data in which reads find corruption, if the server has no peers.
    pub(super) corrupt: Option<Receiver<Extent>>,
    /// The items to move, each with its group's number. They may have changed since the survey.
    queue: VecDeque<(u64, Item)>,
    /// The blocks to measure: the number of each one's group, and its first sequence.
    unmeasured: Vec<(u64, u64)>,
    /// The groups, records, chunks and runs at the last survey.
    pub(super) items: u64,
    /// The bytes written at the end of the last step.
    written: u64,
}

impl Reclaim {
    pub(super) const fn changed(&mut self) {
        self.due = true;
    }
}

enum Item {
    Record(u64),
    Chunk { parts: bool, at: usize },
    Block(Run),
}

/// What a survey found in one segment.
#[derive(Clone, Copy, Default)]
struct Use {
    /// An estimate of the bytes that moving its live data would write.
    bytes: u64,
    /// The bytes of live messages that are estimated from their number, and may be far too many.
    unmeasured: u64,
    /// The small blocks that follow another small block of their group.
    neighbours: u64,
    /// The bytes of its [stale](Group::stale) extents, if it has any.
    stale: Option<u64>,
}

/// What a survey found in each segment that the state refers to, and of each group.
struct Survey {
    used: BTreeMap<u32, Use>,
    footprints: BTreeMap<u64, Footprint>,
}

/// An estimate of the bytes that moving a block writes besides the `live` bytes of its messages.
fn overhead(block: &Block, live: u64) -> u64 {
    // Both copies of the changes have two varints for each run.
    let run = 4 * u64::from(block.last().max(1).ilog2() / 7 + 1);
    let (table, data) = (u64::from(block.table.stored()), u64::from(block.data.length.max(1)));
    // A table that moves with its data describes only the live messages afterwards.
    let live = if block.table.segment == block.data.segment { live } else { data };
    BLOCK_COST + run * block.live.len() as u64 + table * live.min(data) / data
}

/// Visits the extents of a group's log and snapshots.
fn visit_log(group: &Group, mut visit: impl FnMut(Item, Extent)) {
    for (at, record) in (1..).zip(&group.log) {
        visit(Item::Record(group.before.saturating_add(at)), record.data);
    }
    for parts in [false, true] {
        for (at, (_, chunk)) in group.chunks(parts).iter().flat_map(|chunks| &chunks.0).enumerate()
        {
            visit(Item::Chunk { parts, at }, *chunk);
        }
    }
}

impl Engine {
    /// Keeps the segments with a corrupt record or snapshot that no peer can replace, even once nothing
    /// refers to it. Corrupt messages need no such care: they stay until their stream removes them.
    pub(super) fn preserve_corrupt(&mut self) {
        let found = self.reclaim.corrupt.iter().flat_map(Receiver::try_iter);
        let mut found: BTreeSet<_> = found.map(|extent| extent.position()).collect();
        if found.is_empty() {
            return;
        }
        let blocks = self.state.groups.values().flat_map(|group| group.blocks.iter());
        blocks.flat_map(Block::extents).for_each(|extent| _ = found.remove(&extent.position()));
        let (before, found) = (self.state.preserved.len(), found.into_iter().map(|at| at.segment));
        self.state.preserved.extend(found.filter(|found| self.writer.segments.contains_key(found)));
        if self.state.preserved.len() > before {
            self.write_index();
        }
    }

    /// Runs a survey if one is due, and acts on it.
    pub(super) fn look_for_garbage(&mut self) {
        self.reclaim.pause = self.reclaim.pause.saturating_sub(1);
        if !self.reclaim.due || self.reclaim.pause > 0 {
            return;
        }
        self.reclaim.due = false;
        let Survey { used, footprints } = self.survey();
        self.indexed.items = self.indexed.items.max(self.reclaim.items);
        if self.reclaim.items < self.indexed.items / 2
            && self.indexed.length > self.sizes.segment / 4
        {
            self.write_index();
        }
        self.delete_unused(&used);
        self.request_compactions(&footprints);
        self.select_unmeasured(&used);
        if self.reclaim.queue.is_empty() {
            self.select(&used);
        } else {
            self.reclaim.due = true;
        }
    }

    const fn is_small(&self, live_bytes: u64) -> bool {
        live_bytes < self.sizes.block / SMALL_PER_BLOCK
    }

    fn is_tiny(&self, block: &Block) -> bool {
        block.live_bytes() < self.sizes.tiny() && block.data != Extent::LOST
    }

    fn survey(&mut self) -> Survey {
        let (mut used, mut items) = (BTreeMap::<u32, Use>::new(), 0);
        for group in self.state.groups.values_mut().filter(|group| !group.stale.is_empty()) {
            let noted = std::mem::take(&mut group.stale);
            for extent in group.blocks.iter().flat_map(Block::extents) {
                if noted.contains(&extent.position()) && group.stale.insert(extent.position()) {
                    *used.entry(extent.segment).or_default().stale.get_or_insert(0) +=
                        u64::from(extent.stored());
                }
            }
            let records = group.log.iter().map(|record| record.data.position());
            group.stale.extend(records.filter(|position| noted.contains(position)));
        }
        let (mut footprints, mut gaps) = (BTreeMap::<u64, Footprint>::new(), 0);
        for (number, group) in &self.state.groups {
            let footprint = footprints.entry(*number).or_default();
            visit_log(group, |item, extent| {
                let bytes = u64::from(extent.stored()) + RECORD_COST;
                used.entry(extent.segment).or_default().bytes += bytes;
                footprint.log += if matches!(item, Item::Record(_)) { bytes } else { 0 };
                items += 1;
            });
            let shared = group.log.iter().filter(|record| record.shared);
            let mut shared: Vec<_> = shared.map(|record| record.data.position()).collect();
            shared.sort_unstable();
            let (mut blocks, mut small_before) = (group.blocks.iter().peekable(), None);
            while let Some(block) = blocks.next() {
                // A slow stream has one tiny block in each segment. A move joins it to the next.
                let joins = |next: &&Block| {
                    next.data.segment != block.data.segment
                        && block.table.segment == block.data.segment
                        && self.is_tiny(block)
                        && self.is_tiny(next)
                };
                let saved = if blocks.peek().is_some_and(joins) { BLOCK_COST } else { 0 };
                // Counting takes a step for each gap, so the survey does it once.
                let messages = block.live_from(0);
                let bytes = block.bytes_of(messages);
                used.entry(block.table.segment).or_default().bytes +=
                    overhead(block, bytes) - saved;
                let small = self.is_small(bytes).then_some(block.data.segment);
                let (data, live) =
                    (used.entry(block.data.segment).or_default(), block.stored_size(bytes));
                match shared.binary_search(&block.data.position()) {
                    Ok(_) => {
                        footprint.logged_messages += live;
                        footprint.log += saved;
                    }
                    Err(_) => data.bytes += live,
                }
                footprint.messages += live;
                data.unmeasured += if block.is_measured(messages) { 0 } else { live };
                data.neighbours += u64::from(small.is_some() && small == small_before);
                small_before = small;
                items += 1;
                gaps += block.live.len() as u64 - 1;
            }
        }
        let cost = items + ITEMS_PER_GROUP * footprints.len() as u64;
        self.reclaim.pause = TICKS_PER_SURVEY + cost / ITEMS_PER_TICK;
        self.reclaim.items = items + gaps + footprints.len() as u64;
        Survey { used, footprints }
    }

    /// Queues the blocks of the segments whose live bytes are least certain.
    fn select_unmeasured(&mut self, used: &BTreeMap<u32, Use>) {
        let uncertain = self.writer.segments.iter().filter_map(|(segment, length)| {
            let unmeasured = used.get(segment)?.unmeasured;
            (unmeasured > length / 16).then_some((unmeasured, *segment))
        });
        let uncertain = BTreeSet::from_iter(uncertain);
        let selected = Vec::from_iter(uncertain.iter().rev().take(MAX_MEASURED).map(|it| it.1));
        self.reclaim.unmeasured.clear();
        for (number, group) in self.state.groups.iter().filter(|_| !selected.is_empty()) {
            let is_selected = |it: &&Block| {
                selected.contains(&it.data.segment) && !it.is_measured(it.live_from(0))
            };
            let blocks = group.blocks.iter().filter(is_selected);
            self.reclaim.unmeasured.extend(blocks.map(|block| (*number, block.first())));
        }
    }

    /// Measures some of the queued blocks. No change records that, because a start can repeat it.
    fn measure(&mut self) {
        let queue = &mut self.reclaim.unmeasured;
        for (number, first) in queue.drain(queue.len().saturating_sub(TABLES_PER_STEP)..) {
            let group = self.state.groups.get_mut(&number);
            let Some(block) = group.and_then(|it| it.blocks.at_or_after(first)) else { continue };
            let table = self.reader.read(&self.writer.source(block.table), &String::new).ok();
            let places = table.and_then(|table| decode_table(&table, block.data.length as usize));
            block.measure(places.as_deref());
            self.reclaim.due = true;
        }
    }

    fn delete_unused(&mut self, used: &BTreeMap<u32, Use>) {
        let ended = self.writer.segments.range(..self.writer.written().segment);
        let is_unused =
            |segment: &u32| !used.contains_key(segment) && !self.state.preserved.contains(segment);
        let unused: Vec<(u32, u64)> = ended
            .map(|(segment, length)| (*segment, *length))
            .filter(|(segment, _)| is_unused(segment))
            .collect();
        if unused.is_empty() {
            return;
        }
        let replayed =
            || unused.iter().filter(|(segment, _)| *segment >= self.indexed.position.segment);
        if replayed().map(|(_, length)| length).sum::<u64>() > self.indexed.length
            || replayed().any(|(segment, _)| self.state.to_shred.contains(segment))
        {
            self.write_index();
            self.reclaim.due |= self.indexed.stale;
        }
        if !self.sync() {
            self.reclaim.due = true;
            return;
        }
        for (segment, length) in unused {
            if segment < self.indexed.position.segment {
                self.writer.segments.remove(&segment);
                self.reader.forget(segment);
                let shred = if self.state.to_shred.contains(&segment) { length } else { 0 };
                (self.out.jobs)(Job::Delete { segment, shred });
            }
        }
        let exists = |segment: &u32| self.writer.segments.contains_key(segment);
        self.state.groups.values_mut().for_each(|group| group.copies.retain(exists));
        self.state.in_place.retain(|segment, _| exists(segment));
        self.reclaim.merged.retain(exists);
    }

    /// Chooses the segments to empty or to merge, and queues their items.
    fn select(&mut self, used: &BTreeMap<u32, Use>) {
        let (newest, sizes) = (self.writer.written().segment, self.sizes);
        let (mut sparse, mut merge, mut garbage, mut live) = (Vec::new(), BTreeSet::new(), 0, 0);
        for (&segment, &length) in self.writer.segments.range(..=newest) {
            let Use { bytes, neighbours, .. } = used.get(&segment).copied().unwrap_or_default();
            live += bytes.min(length);
            if self.reclaim.unreadable.contains(&segment)
                || segment < newest && !used.contains_key(&segment)
            {
                continue;
            }
            let is_sparse =
                bytes < length / 4 * 3 && (segment < newest || length > sizes.segment / 8);
            if is_sparse || self.state.shreds_whole(segment) {
                sparse.push((bytes, segment, length));
                garbage += length.saturating_sub(bytes);
            } else if segment < newest
                && neighbours >= NEIGHBOURS_PER_BLOCK * sizes.segment / sizes.block
                && merge.len() < MAX_SELECTED
                && !self.room.full
                && self.reclaim.merged.insert(segment)
            {
                merge.insert(segment);
            }
        }
        // A segment that is still losing data, as the oldest one of a bounded stream does, may
        // become unused without any copying. That is worth a wait, unless much space is wasted
        // and the copy frees more than it writes.
        let urgent = self.room.full || garbage > (live / 2).max(4 * sizes.segment);
        let before = std::mem::take(&mut self.reclaim.sparse);
        // Without the reserve, a deletion could free nothing on a disk that has no room at all.
        let reserve = self.room.releasable() as u64 * sizes.reserve;
        let mut room = self.volume.space().map_or(u64::MAX, |it| it.available.midpoint(reserve));
        self.reclaim.emptying.clear();
        sparse.sort_unstable();
        for (bytes, segment, length) in sparse {
            let ready = urgent && bytes < length / 2
                || before.get(&segment) == Some(&bytes)
                || self.state.shreds_whole(segment);
            if ready && bytes <= room && self.reclaim.emptying.len() < MAX_SELECTED {
                room -= bytes;
                self.reclaim.emptying.insert(segment);
            }
            self.reclaim.sparse.insert(segment, bytes);
            self.reclaim.due = true;
        }
        if self.reclaim.emptying.contains(&newest) {
            self.writer.end_segment();
        }
        self.select_erased(used, room);
        if [&self.reclaim.emptying, &self.reclaim.clearing, &merge].iter().any(|it| !it.is_empty())
        {
            self.reclaim.queue = self.items_in(&merge);
        }
    }

    /// Chooses the segments with erased messages whose stale extents to move, within `room` bytes,
    /// and overwrites those whose stale extents are moved.
    fn select_erased(&mut self, used: &BTreeMap<u32, Use>, mut room: u64) {
        let (cleared, mut ready) = (std::mem::take(&mut self.reclaim.clearing), Vec::new());
        for (&segment, &erasures) in &self.state.in_place {
            if !self.writer.segments.contains_key(&segment)
                || self.reclaim.emptying.contains(&segment)
                || self.state.preserved.contains(&segment)
                || self.is_overwriting(segment)
            {
                continue;
            }
            let stale = used.get(&segment).and_then(|used| used.stale);
            // New erasures in a segment must not delay the earlier ones.
            if stale.is_none() || cleared.contains(&segment) {
                ready.push((segment, stale.is_none().then_some(erasures)));
            }
            match stale {
                None => {}
                Some(_) if self.reclaim.unreadable.contains(&segment) => {}
                Some(bytes) if bytes <= room && self.reclaim.clearing.len() < MAX_SELECTED => {
                    room -= bytes;
                    self.reclaim.clearing.insert(segment);
                }
                Some(_) => self.reclaim.due = true,
            }
        }
        // One index serves the segments that are ready now and those that will be after the moves.
        if !ready.is_empty() && (self.reclaim.clearing.is_empty() || !cleared.is_empty()) {
            ready.truncate(MAX_SELECTED);
            self.overwrite(&ready);
        }
    }

    fn items_in(&self, merge: &BTreeSet<u32>) -> VecDeque<(u64, Item)> {
        let mut queue = VecDeque::new();
        for (&number, group) in &self.state.groups {
            visit_log(group, |item, extent| {
                if self.must_move(extent) {
                    queue.push_back((number, item));
                }
            });
            let selected = |block: &&Block| {
                self.must_leave(group, block)
                    || merge.contains(&block.data.segment) && self.is_small(block.live_bytes())
            };
            let blocks = group.blocks.iter().filter(selected);
            queue.extend(blocks.map(|block| (number, Item::Block((block.first(), block.last())))));
        }
        queue
    }

    fn must_move(&self, extent: Extent) -> bool {
        self.reclaim.emptying.contains(&extent.segment)
    }

    /// Whether an extent of a block is in a segment that is being emptied, or must be overwritten.
    fn is_in_the_way(&self, group: &Group, extent: Extent) -> bool {
        self.must_move(extent)
            || self.reclaim.clearing.contains(&extent.segment) && group.is_stale(extent)
    }

    fn must_leave(&self, group: &Group, block: &Block) -> bool {
        block.extents().into_iter().any(|extent| self.is_in_the_way(group, extent))
    }

    /// Whether [`work`](Self::work) has something to do.
    pub(crate) fn has_work(&self) -> bool {
        let is_queued = !self.reclaim.queue.is_empty() || !self.reclaim.unmeasured.is_empty();
        is_queued && self.failed.is_none() && !self.room.is_stalled()
    }

    /// Moves some live data: at least as much as the node has written since the last call, so that
    /// space is freed as fast as it is used.
    pub(crate) fn work(&mut self) {
        self.measure();
        let position = |engine: &Self| engine.writer.total() + engine.writer.staged();
        let start = position(self);
        let end = start + start.saturating_sub(self.reclaim.written).max(self.sizes.block);
        while self.has_work()
            && position(self) < end
            && let Some((number, item)) = self.reclaim.queue.pop_front()
        {
            if let Some(change) = self.move_item(number, &item) {
                // The change was made for the current state, and so applies.
                let _ = self.apply(number, change);
            }
        }
        self.reclaim.written = position(self);
    }

    fn move_item(&mut self, number: u64, item: &Item) -> Option<Change> {
        let group = self.state.groups.get(&number)?;
        match *item {
            Item::Record(index) => {
                let data = Some(group.record(index)?.data).filter(|data| self.must_move(*data))?;
                Some(Change::MoveRecord { index, data: self.copy(number, data)? })
            }
            Item::Chunk { parts, at } => {
                let data =
                    Some(group.chunks(parts)?.0.get(at)?.1).filter(|data| self.must_move(*data))?;
                Some(Change::MoveChunk { parts, at, data: self.copy(number, data)? })
            }
            Item::Block(run) => {
                let block = group.blocks.overlapping(run).next()?.clone();
                let moves = block.extents().map(|extent| self.is_in_the_way(group, extent));
                self.repack(number, block.first()).or_else(|| {
                    // The block is corrupt, or only its table is in the way.
                    if moves == [false; 2] {
                        return None;
                    }
                    let (run, data, table) = (
                        (block.first(), block.last()),
                        if moves[0] { self.copy(number, block.data)? } else { block.data },
                        if moves[1] { self.copy(number, block.table)? } else { block.table },
                    );
                    Some(Change::MoveMessages { run, blocks: vec![Block { data, table, ..block }] })
                })
            }
        }
    }

    /// Stages a copy of an extent. Corrupt bytes are copied as they
    /// are, with the checksum that they should have.
    fn copy(&mut self, number: u64, extent: Extent) -> Option<Extent> {
        let source = self.writer.source(extent);
        if let Ok(bytes) = self.reader.read(&source, &String::new) {
            return Some(self.put(number, bytes));
        }
        let Ok(stored) = self.reader.stored(&source) else {
            self.reclaim.unreadable.insert(extent.segment);
            return None;
        };
        let copy = match self.reader.decode(extent, stored.clone()) {
            Some(bytes) if bytes.len() == extent.length as usize => self.put(number, bytes),
            _ => {
                let copy = self.writer.put(stored, false);
                Extent { length: extent.length, encoded: copy.stored(), ..copy }
            }
        };
        self.writer.corrupt_copy = Some(copy.position());
        Some(Extent { sum: extent.sum, ..copy })
    }

    /// Packs the live messages of consecutive selected blocks, from `first` on, into new ones.
    fn repack(&mut self, number: u64, first: u64) -> Option<Change> {
        let group = self.state.groups.get(&number)?;
        let (mut messages, mut wanted, mut last) = (Vec::new(), Wanted::ALL, None);
        for block in group.blocks.overlapping((first, u64::MAX)) {
            let packed = u64::MAX - wanted.bytes;
            let merges = self.reclaim.merged.contains(&block.data.segment)
                && self.is_small(block.live_bytes())
                || last.is_some() && self.is_tiny(block);
            // A copy of the table would keep the subjects of erased messages.
            let shreds = self.is_in_the_way(group, block.table)
                && (group.is_stale(block.table) || self.state.shreds_whole(block.table.segment));
            if !self.is_in_the_way(group, block.data) && !merges && !shreds
                || last.is_some() && packed + block.live_bytes() > self.sizes.block
            {
                break;
            }
            let source = self.block_source(block);
            if self.reader.messages(&group.name, &source, &mut wanted, &mut messages).is_err() {
                break;
            }
            last = Some(block.last());
        }
        Some(Change::MoveMessages { run: (first, last?), blocks: self.pack(number, &messages) })
    }
}
