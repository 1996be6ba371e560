//! Tells the sequences that a stream has skipped from those of its deleted messages.
//!
//! No record of a skip outlasts a snapshot, but it leaves a gap of a size and at a height that deletions
//! hardly reach. Such a gap could not be listed in a response either.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::{Deleted, StreamIndex};
use crate::ids::Sequence;
use crate::internal::trail::{Landmark, MIN_END, MIN_GAP};

impl StreamIndex {
    /// The gaps that skips have left, as ascending, inclusive ranges.
    pub(super) fn skips(&self) -> Vec<(Sequence, Sequence)> {
        if self.deleted() < MIN_GAP || self.last().get() < MIN_END {
            return Vec::new();
        }
        let widen = |(first, last): (Sequence, Sequence)| {
            let mut before = (self.first().get()..first.get()).rev().map(Sequence::new);
            let before =
                before.find(|sequence| self.contains(*sequence)).unwrap_or(first.previous());
            (before.next(), self.at_or_after(last).map_or(self.last(), Sequence::previous))
        };
        let runs = self.deleted_parts().filter_map(|part| match part {
            Deleted::Run(first, last) if last.since(first) >= MIN_GAP / 2 => Some((first, last)),
            _ => None,
        });
        let is_skip = |(first, last): &(Sequence, Sequence)| {
            last.next().since(*first) >= MIN_GAP - 1 && last.get() >= MIN_END
        };
        runs.map(widen).filter(is_skip).collect()
    }

    /// The last sequence before the skip that contains this one.
    pub(crate) fn before_skip_of(&self, sequence: Sequence) -> Option<Sequence> {
        let mut skips = self.skips().into_iter();
        skips.find(|(first, last)| (*first..=*last).contains(&sequence)).map(|it| it.0.previous())
    }

    /// Those gaps whose neighbours are too close in time for any deletion to have left them.
    pub(crate) fn skips_between_messages(&self) -> Vec<RangeInclusive<Sequence>> {
        let landmark = |sequence| Some(Landmark { sequence, time: self.times_of(sequence)?.0 });
        let between = |(first, last): (Sequence, Sequence)| {
            landmark(first.previous())?.skip_before(landmark(last.next())?)
        };
        self.skips().into_iter().filter_map(between).collect()
    }

    pub(crate) const fn set_replaced_history(&mut self, has_replaced: bool) {
        self.has_replaced_history = has_replaced;
    }

    /// Whether a message at this sequence is of a history that the stream has given up for its own
    /// earlier messages. A reader that has passed it need not have seen those.
    pub(crate) fn has_given_up(&self, sequence: Sequence) -> bool {
        self.has_replaced_history && self.first() < sequence && {
            let next = self.at_or_after(sequence).unwrap_or(self.last().next());
            next.get() >= MIN_END && next.get() >= sequence.get().saturating_add(MIN_GAP)
        }
    }

    /// The number of deleted sequences that clients are told of.
    pub(crate) fn deleted_for_clients(&self) -> u64 {
        let skipped: u64 =
            self.skips().into_iter().map(|(first, last)| last.next().since(first)).sum();
        self.deleted().saturating_sub(skipped)
    }
}
