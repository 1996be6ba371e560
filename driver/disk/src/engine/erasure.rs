//! Overwrites erased messages, and those of deleted or purged streams, in segments that stay in use.
//!
//! The blocks that may hold such a message are moved first. Then the index is written, so that no
//! start needs the old data, and the reader overwrites all data of the segment that has no extent.
//! Headers, changes and live data keep their bytes, so a crash in between loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::Engine;
use super::indexing::Referenced;
use crate::parity::Parity;
use crate::reader::Job;
use crate::segment::{DATA, HEADER, Header, Position, Seed};
use crate::volume::{File, Volume, write_zeros};

/// Receives whether an [`Overwrite`] succeeded.
type Outcome = Arc<OnceLock<bool>>;

/// The segments to overwrite, each with the count of erasures that this completes.
#[derive(Default)]
pub(super) struct Overwriting {
    /// Those that wait for the next index.
    planned: BTreeMap<u32, Option<u64>>,
    /// Those that wait for the index that is being written.
    indexing: BTreeMap<u32, Option<u64>>,
    /// Those that wait for a pin or for their turn, each with the ranges that must not change.
    ready: BTreeMap<u32, (Option<u64>, Vec<Range<u64>>)>,
    /// Those that the reader has.
    running: BTreeMap<u32, (Option<u64>, Outcome)>,
}

impl Overwriting {
    pub(super) fn segments(&self) -> BTreeSet<u32> {
        self.planned
            .keys()
            .chain(self.indexing.keys())
            .chain(self.ready.keys())
            .chain(self.running.keys())
            .copied()
            .collect()
    }

    /// Returns the segments that wait for this index.
    pub(super) fn index_begins(&mut self) -> Vec<u32> {
        self.indexing = std::mem::take(&mut self.planned);
        self.indexing.keys().copied().collect()
    }

    /// A later survey selects the segments again.
    pub(super) fn index_has_failed(&mut self) {
        self.indexing.clear();
    }
}

/// The job of overwriting the unreferenced data of a segment.
pub(crate) struct Overwrite {
    pub(crate) segment: u32,
    length: u64,
    /// The ranges that must not change, in any order.
    keep: Vec<Range<u64>>,
    pub(crate) outcome: Outcome,
}

impl Overwrite {
    /// Writes zeros over the ranges that have other bytes, and fsyncs the file. It then replaces
    /// the parity, from which those bytes could be computed.
    pub(crate) fn perform(
        &mut self,
        volume: &dyn Volume,
        file: &dyn File,
        seed: Seed,
    ) -> io::Result<()> {
        let found = file.read(0, self.length as usize)?;
        let parity = Parity::open(volume, self.segment, seed)?;
        // A bad sector must remain restorable.
        let mut bytes = parity.read(file, 0..self.length)?;
        let mut at = Position { segment: self.segment, offset: 0 };
        let header = |at: Position| {
            let copy = |skip| Header::decode(bytes.get(at.offset as usize + skip..)?, at, seed);
            copy(0).or_else(|| copy(HEADER)).filter(|it| it.length() <= self.length - at.offset)
        };
        while let Some(header) = header(at) {
            let (data, end) = (at.offset + DATA, at.offset + header.length());
            self.keep.extend([at.offset..data, data + header.data..end]);
            at.offset = end;
        }
        self.keep.push(self.length..self.length);
        self.keep.sort_unstable_by_key(|range| range.start);
        let mut from = 0;
        for kept in &self.keep {
            let unused = from as usize..kept.start.min(self.length) as usize;
            bytes.get_mut(unused.clone()).unwrap_or_default().fill(0);
            if found.get(unused.clone()) != bytes.get(unused) {
                write_zeros(file, from, kept.start.min(self.length))?;
            }
            from = from.max(kept.end);
        }
        file.sync()?;
        parity.replace(&bytes)
    }
}

impl Engine {
    /// Notes the segments that the reader has overwritten. One that it could not overwrite in place
    /// is emptied and deleted instead.
    pub(super) fn finish_overwrites(&mut self) {
        let mut finished = false;
        self.overwriting.running.retain(|segment, (erasures, outcome)| {
            let Some(&succeeded) = outcome.get() else { return true };
            if !succeeded {
                self.state.in_place.remove(segment);
                self.state.to_shred.insert(*segment);
            } else if erasures.is_some_and(|done| self.state.in_place.get(segment) == Some(&done)) {
                self.state.in_place.remove(segment);
                self.state.to_shred.remove(segment);
            }
            finished = true;
            false
        });
        if finished {
            self.indexed.stale = true;
            self.reclaim.changed();
        }
    }

    /// Asks for the index after which the reader overwrites these segments. Each comes with its count of
    /// erasures, unless it still has stale extents.
    pub(super) fn plan_overwrites(&mut self, segments: &[(u32, Option<u64>)]) {
        if segments.iter().any(|(segment, _)| *segment == self.writer.written().segment) {
            self.writer.end_segment();
        }
        self.overwriting.planned.extend(segments.iter().copied());
        self.indexed.is_wanted |= !segments.is_empty();
    }

    /// Has the reader overwrite the data to which the new index does not refer.
    pub(super) fn overwrite(&mut self, mut referenced: Referenced) {
        for (segment, erasures) in std::mem::take(&mut self.overwriting.indexing) {
            let keep = referenced.remove(&segment);
            self.overwriting.ready.extend(keep.map(|keep| (segment, (erasures, keep))));
        }
        self.start_overwrites();
    }

    /// Passes the ready segments to the reader. Those without an erased message go one at a time, so that
    /// the reader's other jobs wait for one at most.
    pub(super) fn start_overwrites(&mut self) {
        if self.overwriting.ready.is_empty() {
            return;
        }
        let (pinned, mut is_idle) = (self.pins.segments(), self.overwriting.running.is_empty());
        let is_due = |segment: &u32, _: &mut _| {
            !pinned.contains(segment)
                && (self.state.to_shred.contains(segment) || std::mem::take(&mut is_idle))
        };
        for (segment, (erasures, keep)) in self.overwriting.ready.extract_if(.., is_due) {
            let Some(&length) = self.writer.segments.get(&segment) else { continue };
            if self.state.preserved.contains(&segment) {
                continue;
            }
            let outcome = Outcome::default();
            self.overwriting.running.insert(segment, (erasures, outcome.clone()));
            self.reader.forget(segment);
            (self.out.jobs)(Job::Overwrite(Overwrite { segment, length, keep, outcome }));
        }
    }
}
