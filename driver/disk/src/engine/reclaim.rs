//! Frees disk space: deletes unused segments, and moves live data out of sparse ones.
//!
//! Nothing counts references. A [survey](super::survey) walks the whole state, and a segment is deleted only
//! if that walk finds no extent in it, the state is durable, and a start would not replay the segment.
//! Moving data is an ordinary change, after which the next survey finds the segment unused.

use std::collections::BTreeSet;
use std::sync::mpsc::Receiver;

use super::Engine;
use super::backlog::Backlog;
use super::survey::{Item, Moves, Plan, Selection, Survey};
use crate::blocks::{Block, decode_table};
use crate::chore::Chore;
use crate::reader::{BlockSource, Job, Wanted};
use crate::segment::Extent;
use crate::state::{Change, Group};

/// The ticks between two rounds in which the data of deleted and purged streams is overwritten.
const TICKS_PER_ROUND: u64 = 32;
/// The items that lengthen that pause by one tick, because each round writes the index.
const ITEMS_PER_TICK: u64 = 25_000;

#[derive(Default)]
pub(super) struct Reclaim {
    /// Whether a survey may find something new.
    due: bool,
    /// The ticks until the next survey may run.
    pause: u64,
    /// The ticks until the next round for deleted and purged streams.
    purge_pause: u64,
    survey: Option<Chore<Plan>>,
    selection: Selection,
    /// The unused segments that wait for an index.
    unused: BTreeSet<u32>,
    /// The data in which reads find corruption, if the server has no peers.
    pub(super) corrupt: Option<Receiver<Extent>>,
    /// The items to move, each with its group's number. They may have changed since the survey.
    queue: Backlog<(u64, Item)>,
    /// The blocks to measure: the number of each one's group, and its first sequence.
    unmeasured: Backlog<(u64, u64)>,
    /// The groups, records, chunks and runs at the last survey.
    pub(super) items: u64,
    /// The bytes written when the last survey began.
    surveyed: u64,
    /// The bytes written for which as many have been moved.
    written: u64,
}

impl Reclaim {
    pub(super) const fn changed(&mut self) {
        self.due = true;
    }

    pub(super) const fn may_follow_purges(&self) -> bool {
        self.purge_pause == 0
    }
}

/// The data that moving an item reads, unless it joins the next blocks.
fn extents_of(group: &Group, item: &Item) -> Option<Vec<Extent>> {
    Some(match *item {
        Item::Record(index) => vec![group.record(index)?.data],
        Item::Chunk { parts, at } => vec![group.chunks(parts)?.0.get(at)?.1],
        Item::Block(run) => group.blocks.overlapping(run).next()?.extents().into(),
    })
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
            self.indexed.stale = true;
            self.write_index();
        }
    }

    /// Starts a survey if one is due.
    pub(super) fn look_for_garbage(&mut self) {
        let reclaim = &mut self.reclaim;
        reclaim.pause = reclaim.pause.saturating_sub(1);
        reclaim.due |= reclaim.purge_pause == 1;
        reclaim.purge_pause = reclaim.purge_pause.saturating_sub(1);
        if reclaim.due && reclaim.pause == 0 && reclaim.survey.is_none() {
            self.begin_survey();
        }
    }

    /// Starts a survey ahead of its time if the writes since the last one have taken an eighth of the free space.
    /// It first waits for the last one and its index, so that writes cannot outrun the freeing of their space.
    pub(super) fn keep_pace(&mut self) {
        let max = (self.room.spare / 8).max(self.sizes.segment);
        if !self.is_writable() || self.writer.total() - self.reclaim.surveyed < max {
            return;
        }
        if let Some(survey) = self.reclaim.survey.take() {
            self.follow(survey.finish());
        }
        self.advance_index();
        self.finish_index();
        self.begin_survey();
    }

    fn begin_survey(&mut self) {
        let reclaim = &mut self.reclaim;
        reclaim.surveyed = self.writer.total();
        // Without the reserve, a deletion could free nothing on a disk that has no room at all.
        let reserve = self.room.releasable() as u64 * self.sizes.reserve;
        let survey = Survey {
            state: self.state.clone(),
            sizes: self.sizes,
            slices: self.volume.slices(),
            segments: self.writer.segments.clone(),
            newest: self.writer.written().segment,
            is_full: self.room.full,
            room: self.volume.space().map_or(u64::MAX, |it| it.available.midpoint(reserve)),
            overwriting: self.overwriting.segments(),
            pinned: self.pins.segments(),
            follows_purges: reclaim.may_follow_purges(),
        };
        let selection = reclaim.queue.is_empty().then(|| reclaim.selection.clone());
        reclaim.due = selection.is_none();
        reclaim.survey = Some(self.out.chores.start(move || survey.run(selection)));
    }

    fn follow(&mut self, plan: Plan) {
        let Plan { unused, dropped, footprints, unmeasured, items, pause, moves } = plan;
        for (number, position) in dropped {
            self.state.groups.entry(number).and_modify(|group| _ = group.stale.remove(&position));
        }
        (self.reclaim.items, self.reclaim.pause) = (items, pause);
        if self.reclaim.unmeasured.is_empty() {
            self.reclaim.unmeasured = unmeasured.into();
        }
        self.indexed.items = self.indexed.items.max(items);
        self.indexed.is_wanted |=
            items < self.indexed.items / 2 && self.indexed.length > self.sizes.segment / 4;
        self.request_compactions(&footprints);
        if let Some(Moves { selection, queue, overwrite, is_partial }) = moves {
            if overwrite.iter().any(|(segment, _)| !self.state.to_shred.contains(segment)) {
                self.reclaim.purge_pause = TICKS_PER_ROUND + items / ITEMS_PER_TICK;
            }
            if selection.emptying.contains(&self.writer.written().segment) {
                self.writer.end_segment();
            }
            (self.reclaim.selection, self.reclaim.queue) = (selection, queue.into());
            self.reclaim.written = self.writer.total() + self.writer.staged();
            self.reclaim.due |= is_partial;
            self.plan_overwrites(&overwrite);
        }
        self.reclaim.unused = unused;
        self.delete_unused();
    }

    /// Deletes the unused segments that no start would replay, and asks for an index if the others are
    /// worth one.
    pub(super) fn delete_unused(&mut self) {
        let (segments, state) = (&self.writer.segments, &self.state);
        let unused = &mut self.reclaim.unused;
        unused.retain(|it| segments.contains_key(it) && !state.preserved.contains(it));
        let replayed = || unused.range(self.indexed.expected_position().segment..);
        self.indexed.is_wanted |= replayed().map(|it| segments[it]).sum::<u64>()
            > self.indexed.length
            || replayed().any(|segment| state.to_shred.contains(segment));
        let pinned = self.pins.segments();
        let deleted = unused.range(..self.indexed.position.segment).copied();
        let deleted = Vec::from_iter(deleted.filter(|segment| !pinned.contains(segment)));
        if deleted.is_empty() {
            return;
        }
        if !self.sync() {
            self.reclaim.due = true;
            return;
        }
        for segment in deleted {
            let length = self.writer.segments.remove(&segment).unwrap_or(0);
            self.reader.forget(segment);
            let shred = if self.state.to_shred.contains(&segment) { length } else { 0 };
            (self.out.jobs)(Job::Delete { segment, shred });
        }
        let exists = |segment: &u32| self.writer.segments.contains_key(segment);
        for group in self.state.groups.values_mut() {
            group.copies.retain(exists);
            group.remains.segments.retain(exists);
        }
        self.state.in_place.retain(|segment, _| exists(segment));
        self.reclaim.selection.merged.retain(exists);
    }

    /// Whether [`reclaim`](Self::reclaim) has something to do.
    pub(super) fn can_reclaim(&self) -> bool {
        let Reclaim { survey, queue, unmeasured, .. } = &self.reclaim;
        self.is_writable()
            && (survey.as_ref().is_some_and(Chore::is_done)
                || queue.has_work()
                || unmeasured.has_work())
    }

    /// Takes the plan of a survey, and does the next part of it.
    pub(super) fn reclaim(&mut self) {
        if !self.is_writable() {
            return;
        }
        if let Some(survey) = self.reclaim.survey.take_if(|it| it.is_done()) {
            self.follow(survey.finish());
        }
        self.measure();
        self.move_data();
    }

    /// Measures the blocks whose tables have been read. No change records that, because a start can
    /// repeat it.
    fn measure(&mut self) {
        let (backlog, groups) = (&mut self.reclaim.unmeasured, &mut self.state.groups);
        while let Some((number, first)) = backlog.pop(false) {
            let group = groups.get_mut(&number);
            let Some(block) = group.and_then(|it| it.blocks.at_or_after(first)) else { continue };
            let source = backlog.supply(self.writer.source(block.table));
            let table = self.reader.read(&source, &String::new).ok();
            let places = table.and_then(|table| decode_table(&table, block.data.length as usize));
            block.measure(places.as_deref());
            self.reclaim.due = true;
        }
        backlog.read_ahead(
            (&self.out.chores, &self.reader, self.sizes.block),
            |(number, first)| {
                let blocks = groups.get(number).map(|it| it.blocks.overlapping((*first, u64::MAX)));
                blocks.into_iter().flatten().take(1).map(|block| block.table).collect()
            },
        );
    }

    /// Moves some live data: at least as much as the node writes, so that space is freed as fast as it is
    /// used. It waits for a read only if it is a whole segment behind.
    fn move_data(&mut self) {
        let position = |engine: &Self| engine.writer.total() + engine.writer.staged();
        let start = position(self);
        let behind = start.saturating_sub(self.reclaim.written);
        let (end, waits) = (start + behind.max(self.sizes.block), behind >= self.sizes.segment);
        while self.is_writable() && position(self) < end {
            let (queue, groups) = (&mut self.reclaim.queue, &self.state.groups);
            queue.read_ahead(
                (&self.out.chores, &self.reader, self.sizes.block),
                |(number, item)| {
                    groups.get(number).and_then(|group| extents_of(group, item)).unwrap_or_default()
                },
            );
            let Some((number, item)) = queue.pop(waits) else { break };
            if let Some(change) = self.move_item(number, &item) {
                // The change was made for the current state, and so applies.
                let _ = self.apply(number, change);
            }
        }
        let moved = position(self) - start;
        self.reclaim.written = position(self) - behind.saturating_sub(moved);
        if self.reclaim.queue.is_empty() {
            self.reclaim.queue = Backlog::default();
        }
    }

    fn move_item(&mut self, number: u64, item: &Item) -> Option<Change> {
        let group = self.state.groups.get(&number)?;
        match *item {
            Item::Record(index) => {
                let data = Some(group.record(index)?.data)
                    .filter(|data| self.reclaim.selection.must_move(*data))?;
                Some(Change::MoveRecord { index, data: self.copy(number, data)? })
            }
            Item::Chunk { parts, at } => {
                let data = Some(group.chunks(parts)?.0.get(at)?.1)
                    .filter(|data| self.reclaim.selection.must_move(*data))?;
                Some(Change::MoveChunk { parts, at, data: self.copy(number, data)? })
            }
            Item::Block(run) => {
                let block = group.blocks.overlapping(run).next()?.clone();
                let moves = block
                    .extents()
                    .map(|extent| self.reclaim.selection.is_in_the_way(group, extent));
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
        let source = self.reclaim.queue.supply(self.writer.source(extent));
        if let Ok(bytes) = self.reader.read(&source, &String::new) {
            return Some(self.put(number, bytes));
        }
        let Ok(stored) = self.reader.stored(&source) else {
            self.reclaim.selection.unreadable.insert(extent.segment);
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
            let merges = self.reclaim.selection.merged.contains(&block.data.segment)
                && self.sizes.is_small(block.live_bytes())
                || last.is_some() && self.sizes.is_tiny(block);
            // A copy of the table would keep the subjects of erased messages.
            let shreds = self.reclaim.selection.is_in_the_way(group, block.table)
                && (group.is_stale(block.table) || self.state.shreds_whole(block.table.segment));
            if !self.reclaim.selection.is_in_the_way(group, block.data) && !merges && !shreds
                || last.is_some() && packed + block.live_bytes() > self.sizes.block
            {
                break;
            }
            let [data, table] =
                block.extents().map(|it| self.reclaim.queue.supply(self.writer.source(it)));
            let source = BlockSource { block: block.clone(), data, table };
            if self.reader.messages(&group.name, &source, &mut wanted, &mut messages).is_err() {
                break;
            }
            last = Some(block.last());
        }
        Some(Change::MoveMessages { run: (first, last?), blocks: self.pack(number, &messages) })
    }
}
