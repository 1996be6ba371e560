//! Walks a copy of the state, and plans how to free space. A chore does that.
//!
//! A plan is older than the state to which the engine applies it. That is safe, because no change refers
//! again to data that the state has dropped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Sizes;
use super::compaction::Footprint;
use crate::blocks::{Block, Run};
use crate::segment::{Extent, Position};
use crate::slices::Slices;
use crate::state::{Group, State};

/// The ticks between two surveys of a small state.
const TICKS_PER_SURVEY: u64 = 2;
/// The records and blocks that delay the next survey by one more tick.
const ITEMS_PER_TICK: u64 = 100_000;
/// The items that a group counts as, because its visits miss the processor's cache.
const ITEMS_PER_GROUP: u64 = 8;
const ITEMS_PER_SLICE: u64 = 2048;
/// The maximum number of segments that one survey selects for each kind of work.
const MAX_SELECTED: usize = 32;
/// More than the bytes of changes that moving a record or a chunk writes. A segment of moved data
/// must not look sparse, or it would be moved again and again.
const RECORD_COST: u64 = 80;
/// The same for a block, without its runs.
const BLOCK_COST: u64 = 200;
/// Merging starts when a segment has this many such neighbours for each full block that fits in it.
const NEIGHBOURS_PER_BLOCK: u64 = 4;
/// The maximum number of segments whose blocks one survey has measured.
const MAX_MEASURED: usize = 4;

pub(super) enum Item {
    Record(u64),
    Chunk { parts: bool, at: usize },
    Block(Run),
}

/// The segments whose data is being moved. Each survey continues from that of the last.
#[derive(Clone, Default)]
pub(super) struct Selection {
    /// The live bytes of each sparse segment at the last survey.
    sparse: BTreeMap<u32, u64>,
    /// The segments that are being emptied.
    pub(super) emptying: BTreeSet<u32>,
    /// The segments whose stale extents are being moved.
    clearing: BTreeSet<u32>,
    /// The segments whose small blocks are being merged, or were.
    pub(super) merged: BTreeSet<u32>,
    /// Segments with a bad sector. They stay until their data is removed or repaired.
    pub(super) unreadable: BTreeSet<u32>,
}

impl Selection {
    pub(super) fn must_move(&self, extent: Extent) -> bool {
        self.emptying.contains(&extent.segment)
    }

    /// Whether an extent of a block is in a segment that is being emptied, or must be overwritten.
    pub(super) fn is_in_the_way(&self, group: &Group, extent: Extent) -> bool {
        self.must_move(extent) || self.clearing.contains(&extent.segment) && group.is_stale(extent)
    }
}

/// The engine at one moment.
pub(super) struct Survey {
    pub(super) state: State,
    pub(super) sizes: Sizes,
    pub(super) slices: Slices,
    /// The length of each segment.
    pub(super) segments: BTreeMap<u32, u64>,
    /// The segment that is being written.
    pub(super) newest: u32,
    pub(super) is_full: bool,
    /// The bytes that moves may write.
    pub(super) room: u64,
    /// The segments that are being overwritten.
    pub(super) overwriting: BTreeSet<u32>,
    /// The segments that must stay as they are, so that moving their data frees nothing.
    pub(super) pinned: BTreeSet<u32>,
    /// Whether it also selects the segments with data of deleted or purged streams.
    pub(super) follows_purges: bool,
}

/// The result of a survey.
#[derive(Default)]
pub(super) struct Plan {
    /// The ended segments to which nothing refers.
    pub(super) unused: BTreeSet<u32>,
    /// The [stale](Group::stale) positions to which their group no longer refers, with its number.
    pub(super) dropped: Vec<(u64, Position)>,
    pub(super) footprints: BTreeMap<u64, Footprint>,
    /// The blocks to measure: the number of each one's group, and its first sequence.
    pub(super) unmeasured: VecDeque<(u64, u64)>,
    /// The groups, records, chunks and runs.
    pub(super) items: u64,
    /// The ticks until the next survey may run.
    pub(super) pause: u64,
    /// `None` while the moves of an earlier plan go on.
    pub(super) moves: Option<Moves>,
}

#[derive(Default)]
pub(super) struct Moves {
    pub(super) selection: Selection,
    /// The items to move, each with its group's number.
    pub(super) queue: VecDeque<(u64, Item)>,
    /// The segments to overwrite. Each comes with its count of erasures, unless it still has stale
    /// extents.
    pub(super) overwrite: Vec<(u32, Option<u64>)>,
    /// Whether a later survey has more to do, even if nothing changes.
    pub(super) is_partial: bool,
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

/// What a survey found in each segment that the state refers to.
type Used = BTreeMap<u32, Use>;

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

impl Survey {
    /// With a `selection`, the plan has new moves.
    pub(super) fn run(mut self, selection: Option<Selection>) -> Plan {
        let (mut used, mut plan) = (Used::new(), Plan::default());
        self.count_stale(&mut used, &mut plan);
        self.count_live(&mut used, &mut plan);
        let ended = self.segments.range(..self.newest).map(|(segment, _)| *segment);
        plan.unused = ended.filter(|segment| !used.contains_key(segment)).collect();
        plan.unmeasured = self.select_unmeasured(&used);
        plan.moves = selection.map(|selection| self.select(&used, selection));
        plan
    }

    fn count_stale(&mut self, used: &mut Used, plan: &mut Plan) {
        for (number, group) in self.state.groups.iter_mut().filter(|it| !it.1.stale.is_empty()) {
            let noted = std::mem::take(&mut group.stale);
            for extent in group.blocks.iter().flat_map(Block::extents) {
                if noted.contains(&extent.position()) && group.stale.insert(extent.position()) {
                    *used.entry(extent.segment).or_default().stale.get_or_insert(0) +=
                        u64::from(extent.stored());
                }
            }
            let records = group.log.iter().map(|record| record.data.position());
            group.stale.extend(records.filter(|position| noted.contains(position)));
            plan.dropped.extend(noted.difference(&group.stale).map(|at| (*number, *at)));
        }
    }

    fn count_item(&self, items: &mut u64) {
        *items += 1;
        if items.is_multiple_of(ITEMS_PER_SLICE) {
            self.slices.yield_core();
        }
    }

    fn count_live(&self, used: &mut Used, plan: &mut Plan) {
        let (footprints, mut items, mut gaps) = (&mut plan.footprints, 0, 0);
        for (number, group) in &self.state.groups {
            let footprint = footprints.entry(*number).or_default();
            footprint.record_bytes = group.log_bytes();
            visit_log(group, |item, extent| {
                let bytes = u64::from(extent.stored()) + RECORD_COST;
                used.entry(extent.segment).or_default().bytes += bytes;
                footprint.log += if matches!(item, Item::Record(_)) { bytes } else { 0 };
                self.count_item(&mut items);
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
                        && self.sizes.is_tiny(block)
                        && self.sizes.is_tiny(next)
                };
                let saved = if blocks.peek().is_some_and(joins) { BLOCK_COST } else { 0 };
                // Counting takes a step for each gap, so the survey does it once.
                let messages = block.live_from(0);
                let bytes = block.bytes_of(messages);
                used.entry(block.table.segment).or_default().bytes +=
                    overhead(block, bytes) - saved;
                let small = self.sizes.is_small(bytes).then_some(block.data.segment);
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
                self.count_item(&mut items);
                gaps += block.live.len() as u64 - 1;
            }
        }
        let cost = items + ITEMS_PER_GROUP * footprints.len() as u64;
        plan.pause = TICKS_PER_SURVEY + cost / ITEMS_PER_TICK;
        plan.items = items + gaps + footprints.len() as u64;
    }

    /// The blocks of the segments whose live bytes are least certain.
    fn select_unmeasured(&self, used: &Used) -> VecDeque<(u64, u64)> {
        let uncertain = self.segments.iter().filter_map(|(segment, length)| {
            let unmeasured = used.get(segment)?.unmeasured;
            (unmeasured > length / 16).then_some((unmeasured, *segment))
        });
        let uncertain = BTreeSet::from_iter(uncertain);
        let selected = Vec::from_iter(uncertain.iter().rev().take(MAX_MEASURED).map(|it| it.1));
        let mut unmeasured = VecDeque::new();
        for (number, group) in self.state.groups.iter().filter(|_| !selected.is_empty()) {
            let is_selected = |it: &&Block| {
                selected.contains(&it.data.segment) && !it.is_measured(it.live_from(0))
            };
            let blocks = group.blocks.iter().filter(is_selected);
            unmeasured.extend(blocks.map(|block| (*number, block.first())));
        }
        unmeasured
    }

    /// Chooses the segments to empty or to merge, and queues their items.
    fn select(&self, used: &Used, selection: Selection) -> Moves {
        let mut moves = Moves { selection, ..Moves::default() };
        let selection = &mut moves.selection;
        let (newest, sizes) = (self.newest, self.sizes);
        let (mut sparse, mut merge, mut garbage, mut live) = (Vec::new(), BTreeSet::new(), 0, 0);
        for (&segment, &length) in self.segments.range(..=newest) {
            let Use { bytes, neighbours, .. } = used.get(&segment).copied().unwrap_or_default();
            live += bytes.min(length);
            if selection.unreadable.contains(&segment)
                || self.pinned.contains(&segment)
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
                && !self.is_full
                && selection.merged.insert(segment)
            {
                merge.insert(segment);
            }
        }
        // A segment that is still losing data, as the oldest one of a bounded stream does, may
        // become unused without any copying. That is worth a wait, unless much space is wasted
        // and the copy frees more than it writes.
        let urgent = self.is_full || garbage > (live / 2).max(4 * sizes.segment);
        let before = std::mem::take(&mut selection.sparse);
        let mut room = self.room;
        selection.emptying.clear();
        sparse.sort_unstable();
        for (bytes, segment, length) in sparse {
            let ready = urgent && bytes < length / 2
                || before.get(&segment) == Some(&bytes)
                || self.state.shreds_whole(segment);
            if ready && bytes <= room && selection.emptying.len() < MAX_SELECTED {
                room -= bytes;
                selection.emptying.insert(segment);
            }
            selection.sparse.insert(segment, bytes);
            moves.is_partial = true;
        }
        self.select_erased(used, room, &mut moves);
        let Selection { emptying, clearing, .. } = &moves.selection;
        if [emptying, clearing, &merge].iter().any(|it| !it.is_empty()) {
            moves.queue = self.items_in(&moves.selection, &merge);
        }
        moves
    }

    /// Chooses the segments with erased messages whose stale extents to move, within `room` bytes,
    /// and those to overwrite, whose stale extents are moved.
    fn select_erased(&self, used: &Used, mut room: u64, moves: &mut Moves) {
        let selection = &mut moves.selection;
        let (cleared, mut ready) = (std::mem::take(&mut selection.clearing), Vec::new());
        let mut purged = Vec::new();
        for (&segment, &erasures) in &self.state.in_place {
            if !self.segments.contains_key(&segment)
                || selection.emptying.contains(&segment)
                || self.state.preserved.contains(&segment)
                || self.overwriting.contains(&segment)
            {
                continue;
            }
            if !self.state.to_shred.contains(&segment) {
                // An unused one is deleted after the index that this causes, and so is not overwritten.
                purged.extend(self.follows_purges.then_some((segment, Some(erasures))));
                continue;
            }
            let stale = used.get(&segment).and_then(|used| used.stale);
            // New erasures in a segment must not delay the earlier ones.
            if stale.is_none() || cleared.contains(&segment) {
                ready.push((segment, stale.is_none().then_some(erasures)));
            }
            match stale {
                None => {}
                Some(_) if selection.unreadable.contains(&segment) => {}
                Some(bytes) if bytes <= room && selection.clearing.len() < MAX_SELECTED => {
                    room -= bytes;
                    selection.clearing.insert(segment);
                }
                Some(_) => moves.is_partial = true,
            }
        }
        // One index serves the segments that are ready now and those that will be after the moves.
        if selection.clearing.is_empty() || !cleared.is_empty() {
            ready.truncate(MAX_SELECTED);
            moves.overwrite = ready;
        }
        if self.overwriting.len() < MAX_SELECTED {
            let unpinned = purged.into_iter().filter(|it| !self.pinned.contains(&it.0));
            moves.overwrite.extend(unpinned.take(MAX_SELECTED));
        }
    }

    fn items_in(&self, selection: &Selection, merge: &BTreeSet<u32>) -> VecDeque<(u64, Item)> {
        let mut queue = VecDeque::new();
        for (&number, group) in &self.state.groups {
            visit_log(group, |item, extent| {
                if selection.must_move(extent) {
                    queue.push_back((number, item));
                }
            });
            let selected = |block: &&Block| {
                block.extents().into_iter().any(|extent| selection.is_in_the_way(group, extent))
                    || merge.contains(&block.data.segment)
                        && self.sizes.is_small(block.live_bytes())
            };
            let blocks = group.blocks.iter().filter(selected);
            queue.extend(blocks.map(|block| (number, Item::Block((block.first(), block.last())))));
        }
        queue
    }
}
