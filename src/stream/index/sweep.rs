//! Removals that stop when their allowance is used up, and continue when they are called again.
//!
//! Each removes in ascending order, and its result does not depend on where it stopped. Nothing else
//! may change the index in between.

use alloc::boxed::Box;
use alloc::collections::{BinaryHeap, VecDeque};
use core::cmp::Reverse;

use super::{Deleted, Ranges, StreamIndex};
use crate::ids::Sequence;
use crate::internal::work::{Allowance, Exhausted};

/// The removal of the oldest messages of the subjects that match a filter.
#[derive(Debug, Default)]
pub(in crate::stream) struct Sweep {
    filter: Box<[u8]>,
    /// Messages from this sequence on stay.
    before: u64,
    /// The number of messages that stay on each subject.
    per_subject: u64,
    /// The number of the newest of the other messages that stay.
    keep: u64,
    /// The position of the search for subjects; `None` once it has found all.
    searched: Option<u64>,
    /// The next message of each subject.
    heads: BinaryHeap<Reverse<u64>>,
    /// The newest messages so far, which stay unless more follow.
    kept: VecDeque<u64>,
}

impl Sweep {
    /// Removes the messages that match `filter` and are below `before` (unless that is zero),
    /// except the newest `keep` of them.
    pub(in crate::stream) fn matching(filter: &[u8], before: Sequence, keep: u64) -> Self {
        let before = if before == Sequence::ZERO { u64::MAX } else { before.get() };
        Self { filter: filter.into(), before, keep, searched: Some(0), ..Self::default() }
    }

    /// Removes the oldest messages of each subject that has more than `max`.
    pub(in crate::stream) fn beyond(max: u64) -> Self {
        Self { per_subject: max, ..Self::matching(b">", Sequence::ZERO, 0) }
    }

    pub(in crate::stream) fn advance(
        &mut self,
        index: &mut StreamIndex,
        allowance: &mut Allowance,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        if let Some(searched) = &mut self.searched {
            if index.messages - (index.subjects() as u64) < self.per_subject {
                // Even the subject with the most messages is within the limit.
                return Ok(());
            }
            for (position, found) in index.subjects.matching_from(&self.filter, *searched) {
                allowance.visit()?;
                let subject = found.and_then(|number| index.subjects.get(number));
                let subject = subject.filter(|subject| subject.messages > self.per_subject);
                self.heads.extend(subject.map(|subject| Reverse(subject.first.get())));
                *searched = position;
            }
            self.searched = None;
        }
        while let Some(&Reverse(sequence)) = self.heads.peek().filter(|it| it.0 < self.before) {
            let excess = self.kept.len() as u64 >= self.keep;
            index.require(Sequence::new(sequence))?;
            self.kept
                .front()
                .filter(|_| excess)
                .map_or(Ok(()), |it| index.require(Sequence::new(*it)))?;
            allowance.remove()?;
            self.heads.pop();
            let more = self.per_subject == 0
                || index.oldest_beyond(Sequence::new(sequence), self.per_subject + 1).is_some();
            self.heads.extend(index.after(sequence).filter(|_| more).map(Reverse));
            self.kept.push_back(sequence);
            if let Some(oldest) = self.kept.pop_front_if(|_| excess) {
                index.remove_into(Sequence::new(oldest), removed);
            }
        }
        Ok(())
    }
}

impl StreamIndex {
    /// Removes a message and adds it to `removed`, if it exists.
    pub(in crate::stream) fn remove_into(&mut self, sequence: Sequence, removed: &mut Ranges) {
        if self.remove(sequence) {
            removed.push(sequence);
        }
    }

    /// Takes the removal of a message from the allowance, once its row is in memory.
    pub(in crate::stream) fn admit_removal(
        &self,
        sequence: Sequence,
        allowance: &mut Allowance,
    ) -> Result<(), Exhausted> {
        self.require(sequence)?;
        allowance.remove()
    }

    /// Removes the first message for as long as `excess` holds, and passes it to `removed`.
    pub(in crate::stream) fn remove_front(
        &mut self,
        allowance: &mut Allowance,
        excess: impl Fn(&Self) -> bool,
        mut removed: impl FnMut(Sequence),
    ) -> Result<(), Exhausted> {
        while self.messages > 0 && excess(self) {
            let first = self.first();
            self.admit_removal(first, allowance)?;
            if !self.remove(first) {
                break;
            }
            removed(first);
        }
        Ok(())
    }

    /// Removes the oldest messages of this message's subject, until it has at most `max`.
    pub(in crate::stream) fn trim_subject(
        &mut self,
        (sequence, max): (Sequence, u64),
        allowance: &mut Allowance,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        while let Some(oldest) = self.oldest_beyond(sequence, max) {
            self.admit_removal(oldest, allowance)?;
            if !self.remove(oldest) {
                break;
            }
            removed.push(oldest);
        }
        Ok(())
    }

    /// Removes the messages that another replica has deleted, and takes each finished part from
    /// `deleted`.
    pub(in crate::stream) fn remove_parts(
        &mut self,
        deleted: &mut VecDeque<Deleted>,
        allowance: &mut Allowance,
        removed: &mut Ranges,
    ) -> Result<(), Exhausted> {
        while let Some(part) = deleted.front() {
            match *part {
                Deleted::Run(first, last) => {
                    while let Some(found) = self.at_or_after(first).filter(|found| *found <= last) {
                        self.admit_removal(found, allowance)?;
                        self.remove_into(found, removed);
                    }
                }
                Deleted::Bits { base, ref bits } => {
                    let chunk = self.chunk(super::place(base.get()).0);
                    let there = chunk.map_or([0; _], super::Chunk::bits);
                    for (word, (wanted, there)) in (0..).zip(bits.iter().zip(there)) {
                        let mut both = wanted & there;
                        while both != 0 {
                            let bit = word * 64 + u64::from(both.trailing_zeros());
                            self.admit_removal(base.plus(bit), allowance)?;
                            self.remove_into(base.plus(bit), removed);
                            both &= both - 1;
                        }
                    }
                }
            }
            deleted.pop_front();
            allowance.visit()?;
        }
        Ok(())
    }

    /// Removes the messages that match `filter` and are below `before` (unless that is zero),
    /// except the newest `keep` of them, in one step.
    pub fn remove_matching(&mut self, filter: &[u8], before: Sequence, keep: u64) -> Ranges {
        let (mut removed, mut allowance) = (Ranges::default(), Allowance::UNLIMITED);
        _ = Sweep::matching(filter, before, keep).advance(self, &mut allowance, &mut removed);
        removed
    }

    /// Removes the oldest messages of each subject that has more than `max`, in one step.
    pub fn remove_beyond(&mut self, max: u64) -> Ranges {
        let (mut removed, mut allowance) = (Ranges::default(), Allowance::UNLIMITED);
        _ = Sweep::beyond(max).advance(self, &mut allowance, &mut removed);
        removed
    }

    /// Removes the older messages of this message's subject, in one step.
    pub fn remove_older(&mut self, sequence: Sequence, removed: &mut Ranges) {
        while let Some(before) = self.before(sequence.get()) {
            self.remove_into(Sequence::new(before), removed);
        }
    }

    /// Removes the messages that another replica has deleted, in one step.
    pub fn remove_deleted(
        &mut self,
        deleted: impl IntoIterator<Item = Deleted>,
        removed: &mut Ranges,
    ) {
        let (mut parts, mut allowance) = (deleted.into_iter().collect(), Allowance::UNLIMITED);
        _ = self.remove_parts(&mut parts, &mut allowance, removed);
    }
}
