//! Decides when the [index](crate::index) is replaced. A chore writes it from a copy of the state.
//!
//! Invariant: [`Indexed::position`] advances only once the new index is durable.

use std::collections::BTreeMap;
use std::ops::Range;

use jetwake::event::Event;
use jetwake::ids::ByteCount;
use jetwake::ledger::Part;

use super::Engine;
use crate::chore::Chore;
use crate::failure::WriteError;
use crate::index;
use crate::segment::Position;
use crate::state::{Group, State};

/// The segments that a start may have to replay, unless the index is large.
const SEGMENTS_PER_INDEX: u64 = 4;
/// The minimum ratio of the bytes written to segments to those written to the index.
const BYTES_PER_INDEX_BYTE: u64 = 8;

/// The ranges of some segments to which an index refers, in any order.
pub(super) type Referenced = BTreeMap<u32, Vec<Range<u64>>>;

/// The index file.
#[derive(Default)]
pub(super) struct Indexed {
    pub(super) position: Position,
    pub(super) length: u64,
    /// [`Writer::total`](crate::writer::Writer::total) when the last one was begun.
    total: u64,
    /// Whether the state has changed since.
    pub(super) stale: bool,
    /// Whether a group was created since.
    pub(super) lacks_group: bool,
    /// The most items that a survey has counted, from the last one before it was written on.
    pub(super) items: u64,
    /// Whether a new one begins as soon as none is being written.
    pub(super) is_wanted: bool,
    next: Option<Next>,
    /// The memory of the blocks as the node knows it, and the writer's total when that was last checked.
    reported: u64,
    checked: Option<u64>,
}

/// The change of the blocks' memory that the node hears of.
const REPORTED_STEP: u64 = 1 << 20;

/// The index that is being written.
struct Next {
    position: Position,
    items: u64,
    /// Returns the file's length, and what it refers to in the segments that are to be overwritten.
    chore: Chore<Result<(u64, Referenced), WriteError>>,
}

impl Indexed {
    /// The position of the index that is being written, or else of the durable one.
    pub(super) fn expected_position(&self) -> Position {
        self.next.as_ref().map_or(self.position, |next| next.position)
    }

    pub(super) fn has_result(&self) -> bool {
        self.next.as_ref().is_some_and(|next| next.chore.is_done())
    }
}

fn referenced(state: &State, segments: Vec<u32>) -> Referenced {
    let mut found: Referenced = segments.into_iter().map(|it| (it, Vec::new())).collect();
    let groups = state.groups.values().take(if found.is_empty() { 0 } else { usize::MAX });
    for extent in groups.flat_map(Group::extents) {
        if let Some(ranges) = found.get_mut(&extent.segment) {
            ranges.push(extent.offset..extent.offset.saturating_add(extent.stored().into()));
        }
    }
    found
}

impl Engine {
    /// Takes the result of an index that was written, and begins the next if one is due.
    pub(super) fn advance_index(&mut self) {
        if self.indexed.has_result() {
            self.finish_index();
        }
        let unindexed = self.writer.total() - self.indexed.total;
        let interval = SEGMENTS_PER_INDEX * self.sizes.segment;
        let is_due = unindexed >= interval.max(BYTES_PER_INDEX_BYTE * self.indexed.length);
        if (is_due || self.indexed.is_wanted) && self.indexed.next.is_none() {
            self.begin_index();
        }
    }

    /// Writes a small index again if a group is missing from it. Only one change has the group's name, and
    /// without it the later ones are of no use. Call it with every tick.
    pub(crate) fn index_new_groups(&mut self) {
        if std::mem::take(&mut self.indexed.lacks_group) && self.indexed.length < self.sizes.block {
            self.indexed.is_wanted = true;
            self.advance_index();
        }
    }

    /// Replaces the index if the state has changed, and waits for that.
    pub(super) fn write_index(&mut self) {
        self.finish_index();
        self.indexed.is_wanted = self.indexed.stale;
        while self.indexed.is_wanted && self.begin_index() {
            self.finish_index();
        }
    }

    /// Tells the node's ledger what the blocks take.
    pub(super) fn report_memory(&mut self) {
        let total = Some(self.writer.total());
        if std::mem::replace(&mut self.indexed.checked, total) == total {
            return;
        }
        let bytes: u64 = self.state.groups.values().map(|group| group.blocks.memory()).sum();
        if bytes.abs_diff(self.indexed.reported) >= REPORTED_STEP {
            self.indexed.reported = bytes;
            (self.out.report)(Event::Holds(Part::Blocks, ByteCount::new(bytes)));
        }
    }

    /// Returns false if the disk is full or has failed.
    fn begin_index(&mut self) -> bool {
        if !self.sync() {
            return false;
        }
        let (volume, state) = (self.volume.clone(), self.state.clone());
        let (position, segments) = (self.writer.written(), self.overwriting.index_begins());
        let chore = self.out.chores.start(move || {
            Ok((index::write(&*volume, position, &state)?, referenced(&state, segments)))
        });
        let indexed = &mut self.indexed;
        indexed.next = Some(Next { position, items: self.reclaim.items, chore });
        indexed.total = self.writer.total();
        (indexed.stale, indexed.lacks_group, indexed.is_wanted) = (false, false, false);
        true
    }

    /// Waits for the index that is being written. Without room for it, the previous one stays in use.
    pub(super) fn finish_index(&mut self) {
        let Some(Next { position, items, chore }) = self.indexed.next.take() else { return };
        let error = match chore.finish() {
            Ok((length, referenced)) => {
                let indexed = &mut self.indexed;
                (indexed.position, indexed.length, indexed.items) = (position, length, items);
                self.delete_unused();
                return self.overwrite(referenced);
            }
            Err(error) => error,
        };
        self.indexed.stale = true;
        self.overwriting.index_has_failed();
        self.reclaim.changed();
        match error {
            WriteError::Full(_) => self.indexed.is_wanted |= self.release_reserve(),
            WriteError::Fatal(failure) => self.fail(failure),
        }
    }
}
