//! A reader's position in the messages that match its filters.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::query::Selection;
use super::tally::Tally;
use super::{Filters, StreamIndex, Version};
use crate::ids::Sequence;
use crate::internal::work::{Allowance, Exhausted};

/// Maximum visits that new messages add to a cursor's allowance. They let every cursor keep up with
/// its stream, however many others search.
const MAX_GRACE: usize = 8192;
/// The visits with which [`Cursor::advance`] looks for a message that it has not returned.
const ADVANCE: usize = 256;

/// A position in a stream, with the matching messages that follow it and their exact number.
///
/// The index does not know its cursors. Each call first catches up with the appends and removals
/// since the previous call.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cursor {
    filters: Filters,
    newest_through: u64,
    position: u64,
    /// The matches in `position..searched`. Some may have been removed since.
    ahead: VecDeque<u64>,
    searched: u64,
    /// The number of matches in `position..counted`, as of `seen`.
    pending: u64,
    counted: u64,
    seen: Option<Version>,
    /// The first count, if it goes by subject.
    tally: Tally,
    /// Visits beyond the caller's allowance.
    grace: usize,
    /// Whether the last call used up its allowance, and how often in a row the cursor has then had
    /// to start over.
    exhausted: bool,
    setbacks: u32,
}

impl Cursor {
    pub(crate) fn new(filters: Filters, from: Sequence) -> Self {
        let position = from.get();
        Self { filters, position, searched: position, counted: position, ..Self::default() }
    }

    /// Of each subject's messages up to `through`, selects only the newest.
    pub(crate) fn last_per_subject(self, through: Sequence) -> Self {
        let position = self.position();
        Self { newest_through: through.get(), ..Self::new(self.filters, position) }
    }

    /// The lowest sequence that has not been passed.
    pub(crate) const fn position(&self) -> Sequence {
        Sequence::new(self.position)
    }

    /// The number of matches from the position on, however long it takes to count them.
    pub(crate) fn pending(&mut self, index: &StreamIndex) -> u64 {
        let mut allowance = Allowance::UNLIMITED;
        self.count(index, &mut allowance).unwrap_or(self.pending)
    }

    /// The number of matches from the position on.
    pub(crate) fn count(
        &mut self,
        index: &StreamIndex,
        allowance: &mut Allowance,
    ) -> Result<u64, Exhausted> {
        self.follow(index);
        if self.counted <= index.last {
            self.with_grace(allowance, |it, allowance| {
                let selection =
                    Selection { filters: &it.filters, newest_through: it.newest_through };
                if let Some(count) = it.tally.count(index, selection, it.counted, allowance)? {
                    (it.counted, it.pending) = (index.last.saturating_add(1), count);
                    return Ok(());
                }
                index.count_selected(selection, (&mut it.counted, &mut it.pending), allowance)
            })?;
        }
        Ok(self.pending)
    }

    /// The next `max` matches at or after both `from` and the position, or as many as it finds
    /// within the allowance. Does not pass them.
    ///
    /// # Errors
    /// The allowance ended before the first match.
    pub(crate) fn peek(
        &mut self,
        index: &StreamIndex,
        (from, max): (Sequence, usize),
        allowance: &mut Allowance,
    ) -> Result<Vec<Sequence>, Exhausted> {
        self.follow(index);
        let exists = |sequence: u64| index.contains(Sequence::new(sequence));
        while self.ahead.pop_front_if(|sequence| !exists(*sequence)).is_some() {}
        self.with_grace(allowance, |it, allowance| {
            let mut found = Vec::new();
            let mut at = it.ahead.partition_point(|sequence| *sequence < from.get());
            while found.len() < max {
                if at == it.ahead.len() {
                    it.search(index, max - found.len(), allowance);
                }
                let Some(&sequence) = it.ahead.get(at) else { break };
                if sequence >= from.get() && exists(sequence) {
                    found.push(Sequence::new(sequence));
                }
                at += 1;
            }
            let unfinished = found.is_empty() && max > 0 && it.searched <= index.last;
            if unfinished { Err(Exhausted) } else { Ok(found) }
        })
    }

    /// Moves the position past a sequence. Never moves it back.
    pub(crate) fn advance(&mut self, index: &StreamIndex, past: Sequence) {
        self.follow(index);
        if self.searched <= past.get() {
            self.search(index, 1, &mut Allowance::new(ADVANCE));
        }
        self.tally.abandon();
        (self.position, self.setbacks) = (self.position.max(past.next().get()), 0);
        if self.searched < self.position {
            return self.start_over();
        }
        while let Some(sequence) = self.ahead.pop_front_if(|sequence| *sequence <= past.get()) {
            let counted = sequence < self.counted && index.contains(Sequence::new(sequence));
            self.pending -= u64::from(counted);
        }
        self.counted = self.counted.max(self.position);
        if self.ahead.is_empty() {
            self.ahead.shrink_to(256);
        }
    }

    /// Leaves the next call only its own allowance.
    #[cfg(test)]
    pub(super) fn forget_grace(&mut self, index: &StreamIndex) {
        self.follow(index);
        self.grace = 0;
    }

    fn with_grace<T>(
        &mut self,
        allowance: &mut Allowance,
        step: impl FnOnce(&mut Self, &mut Allowance) -> Result<T, Exhausted>,
    ) -> Result<T, Exhausted> {
        let given = allowance.left();
        allowance.add(self.grace, usize::MAX);
        let result = step(self, allowance);
        self.grace = allowance.left().saturating_sub(given);
        *allowance = Allowance::new(allowance.left().min(given));
        self.exhausted = result.is_err();
        result
    }

    fn search(&mut self, index: &StreamIndex, wanted: usize, allowance: &mut Allowance) {
        if self.searched <= index.last {
            let selection =
                Selection { filters: &self.filters, newest_through: self.newest_through };
            self.searched =
                index.search(selection, (self.searched, wanted), allowance, &mut self.ahead);
        }
    }

    fn start_over(&mut self) {
        self.ahead.clear();
        self.tally = Tally::default();
        (self.searched, self.counted, self.pending) = (self.position, self.position, 0);
    }

    /// Accounts for the appends and removals since the last call.
    fn follow(&mut self, index: &StreamIndex) {
        let now = index.version();
        let Some(seen) = self.seen.replace(now).filter(|seen| *seen != now) else { return };
        let added = now.last.saturating_sub(seen.last).min(MAX_GRACE as u64) as usize;
        self.grace = (self.grace.min(MAX_GRACE) + 2 * added).min(MAX_GRACE);
        // An append up to `newest_through` replaces a match.
        let removed = index.removed_since(seen).filter(|_| seen.last >= self.newest_through);
        let Some(removed) = removed else {
            // Without larger steps, a cursor could start over forever while removals go on.
            if core::mem::take(&mut self.exhausted) {
                self.setbacks += 1;
                self.grace = MAX_GRACE << self.setbacks.min(16);
            }
            return self.start_over();
        };
        self.setbacks = 0;
        self.tally.follow(index, &self.filters, seen);
        let (counted, through) = (self.position.max(1)..self.counted, self.newest_through);
        if counted.is_empty() && through < self.position.max(1) {
            return;
        }
        for removal in removed {
            let selected = (self.position..=seen.last).contains(&removal.sequence)
                && !(1..=through).contains(&removal.after)
                && index.subject_matches(&self.filters, removal.subject);
            if selected && removal.sequence <= through && removal.before >= counted.start {
                // The subject's previous message takes the place of the removed one.
                self.ahead.clear();
                self.searched = self.position;
                self.pending += u64::from(counted.contains(&removal.before));
            }
            self.pending -= u64::from(selected && counted.contains(&removal.sequence));
        }
    }
}
