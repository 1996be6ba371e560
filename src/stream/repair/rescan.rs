//! Refetches messages of a running replica that differ from other replicas, or that its store lost.
//!
//! The replica reads its store again as at startup, and repairs the suspect ranges on the way (see
//! `fetch`), so that the rebuilt index matches the store. Meanwhile it does not apply, serve or
//! lead. Each range is replaced atomically. After a crash the remaining ranges are unchanged, and
//! the next scrub finds them again.

use alloc::collections::VecDeque;
use alloc::string::String;

use crate::event::{Damage, LostMessages};
use crate::ids::Sequence;
use crate::limits::Limits;
use crate::stream::contents::Contents;
use crate::stream::index::StreamIndex;

/// A range of stored messages that must be replaced.
#[derive(Clone, Copy, Debug)]
pub(in crate::stream) struct SuspectRange {
    pub(in crate::stream) first: Sequence,
    pub(in crate::stream) last: Sequence,
    /// The first stored message after the range, or the last sequence plus one if there is none.
    next_stored: Sequence,
    /// Bytes of the stored messages in the range.
    pub(in crate::stream) bytes: u64,
}

/// The ranges still to be replaced, ascending and disjoint.
#[derive(Debug, Default)]
pub(crate) struct SuspectRanges(VecDeque<SuspectRange>);

impl SuspectRanges {
    /// Splits `runs` into ranges that a server covers in one read. After one read it may wait for
    /// an ack, which a repair cannot send before the range is complete.
    pub(crate) fn new(contents: &Contents, runs: &[(Sequence, Sequence)], limits: &Limits) -> Self {
        let (messages, bytes) = (limits.read_messages.max(1), limits.load.get());
        let (index, mut suspect) = (&contents.index, VecDeque::new());
        for (first, last) in runs {
            let mut first = *first;
            let end = (*last).min(index.last());
            while first <= end {
                let last = index.reach(first, messages, bytes).min(end);
                let next_stored = index.at_or_after(last.next()).unwrap_or(index.last().next());
                let bytes = bytes_between(index, first, last);
                suspect.push_back(SuspectRange { first, last, next_stored, bytes });
                first = last.next();
            }
        }
        Self(suspect)
    }

    /// The next range, if any.
    pub(in crate::stream) fn next(&self) -> Option<SuspectRange> {
        self.0.front().copied()
    }

    /// The next range, if it starts at `first`. A repaired range is otherwise lost, not suspect.
    pub(super) fn starting_at(&self, first: Sequence) -> Option<SuspectRange> {
        self.next().filter(|run| run.first == first)
    }

    /// Drops everything before `next`, which is now indexed.
    pub(in crate::stream) fn reached(&mut self, next: Sequence) {
        while self.0.pop_front_if(|run| run.last < next).is_some() {}
        if let Some(run) = self.0.front_mut() {
            run.first = run.first.max(next);
        }
    }
}

/// Bytes of the messages from `first` to `last`, at most.
fn bytes_between(index: &StreamIndex, first: Sequence, last: Sequence) -> u64 {
    let all = core::iter::successors(index.at_or_after(first), |at| index.at_or_after(at.next()));
    all.take_while(|at| *at <= last).filter_map(|at| index.max_size_of(at)).map(u64::from).sum()
}

impl SuspectRange {
    /// The stream's first sequence once this range is repaired. `index` must hold everything up to
    /// the range's end.
    pub(in crate::stream) fn first_with(&self, index: &StreamIndex) -> Sequence {
        if index.messages() > 0 { index.first() } else { self.next_stored }
    }

    /// Describes the range as if the store had lost it.
    pub(in crate::stream) const fn as_lost(&self) -> LostMessages {
        let damage = Damage { file: String::new(), offset: None, what: String::new() };
        LostMessages { first: self.first, last: self.last, count: None, damage }
    }
}
