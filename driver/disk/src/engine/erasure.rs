//! Overwrites erased messages in segments that stay in use.
//!
//! The blocks that may hold such a message are moved first. Then the index is written, so that no
//! start needs the old data, and the reader overwrites all data of the segment that has no extent.
//! Headers, changes and live data keep their bytes, so a crash in between loses nothing.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::Engine;
use crate::parity::Parity;
use crate::reader::Job;
use crate::segment::{DATA, Extent, HEADER, Header, Position, Seed};
use crate::volume::{File, Volume, write_zeros};

/// Receives whether an [`Overwrite`] succeeded.
type Outcome = Arc<OnceLock<bool>>;

/// The segments that the reader is overwriting, each with the count of erasures that this completes.
#[derive(Default)]
pub(super) struct Overwriting(BTreeMap<u32, (Option<u64>, Outcome)>);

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
        self.overwriting.0.retain(|segment, (erasures, outcome)| {
            let Some(&succeeded) = outcome.get() else { return true };
            if !succeeded {
                self.state.in_place.remove(segment);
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

    pub(super) fn is_overwriting(&self, segment: u32) -> bool {
        self.overwriting.0.contains_key(&segment)
    }

    /// Has the reader overwrite these segments. Each comes with its count of erasures, unless it
    /// still has stale extents.
    pub(super) fn overwrite(&mut self, segments: &[(u32, Option<u64>)]) {
        if segments.iter().any(|(segment, _)| *segment == self.writer.written().segment) {
            self.writer.end_segment();
        }
        self.indexed.stale = true;
        self.write_index();
        if self.indexed.stale {
            return self.reclaim.changed();
        }
        let mut live: BTreeMap<_, _> = segments.iter().map(|it| (it.0, Vec::new())).collect();
        let mut keep = |extent: Extent| {
            if let Some(ranges) = live.get_mut(&extent.segment) {
                ranges.push(extent.offset..extent.offset.saturating_add(extent.stored().into()));
            }
        };
        self.state.groups.values().flat_map(|group| group.extents()).for_each(&mut keep);
        for &(segment, erasures) in segments {
            let (length, keep) = (self.writer.segments[&segment], live.remove(&segment));
            let Some(keep) = keep else { continue };
            let outcome = Outcome::default();
            self.overwriting.0.insert(segment, (erasures, outcome.clone()));
            self.reader.forget(segment);
            (self.out.jobs)(Job::Overwrite(Overwrite { segment, length, keep, outcome }));
        }
    }
}
