//! A reader's position in the messages that match its filters.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::query::Selection;
use super::{Filters, StreamIndex, Version};
use crate::ids::Sequence;

/// A position in a stream, with the matching messages that follow it and their exact number.
///
/// The index does not know its cursors. Each call first catches up with the appends and removals
/// since the previous call.
#[derive(Clone, Debug)]
pub(crate) struct Cursor {
    filters: Filters,
    newest_through: u64,
    position: u64,
    /// The matches in `position..searched`. Some may have been removed since.
    ahead: VecDeque<u64>,
    searched: u64,
    /// The number of matches from `position` on, as of `seen`. `None` until it is needed.
    pending: Option<u64>,
    seen: Option<Version>,
}

impl Cursor {
    pub(crate) const fn new(filters: Filters, from: Sequence) -> Self {
        Self {
            filters,
            newest_through: 0,
            position: from.get(),
            ahead: VecDeque::new(),
            searched: from.get(),
            pending: None,
            seen: None,
        }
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

    /// The number of matches from the position on.
    pub(crate) fn pending(&mut self, index: &StreamIndex) -> u64 {
        self.follow(index);
        let count = || index.count_selected(self.selection(), self.position);
        *self.pending.insert(self.pending.unwrap_or_else(count))
    }

    /// The next `max` matches at or after both `from` and the position. Does not pass them.
    pub(crate) fn peek(
        &mut self,
        index: &StreamIndex,
        from: Sequence,
        max: usize,
    ) -> Vec<Sequence> {
        self.follow(index);
        let exists = |sequence: u64| index.contains(Sequence::new(sequence));
        while self.ahead.pop_front_if(|sequence| !exists(*sequence)).is_some() {}
        let mut found = Vec::new();
        let mut at = self.ahead.partition_point(|sequence| *sequence < from.get());
        while found.len() < max {
            if at == self.ahead.len() {
                self.search(index, max - found.len());
            }
            let Some(&sequence) = self.ahead.get(at) else { break };
            if sequence >= from.get() && exists(sequence) {
                found.push(Sequence::new(sequence));
            }
            at += 1;
        }
        found
    }

    /// Moves the position past a sequence. Never moves it back.
    pub(crate) fn advance(&mut self, index: &StreamIndex, past: Sequence) {
        self.follow(index);
        if self.searched <= past.get() {
            self.search(index, 1);
        }
        self.position = self.position.max(past.next().get());
        if self.searched < self.position {
            return self.start_over();
        }
        while let Some(sequence) = self.ahead.pop_front_if(|sequence| *sequence <= past.get()) {
            if let Some(pending) = &mut self.pending {
                *pending -= u64::from(index.contains(Sequence::new(sequence)));
            }
        }
        if self.ahead.is_empty() {
            self.ahead.shrink_to(256);
        }
    }

    const fn selection(&self) -> Selection<'_> {
        Selection { filters: &self.filters, newest_through: self.newest_through }
    }

    fn search(&mut self, index: &StreamIndex, wanted: usize) {
        if self.searched <= index.last {
            let selection =
                Selection { filters: &self.filters, newest_through: self.newest_through };
            self.searched = index.search(selection, self.searched, wanted, &mut self.ahead);
        }
    }

    fn start_over(&mut self) {
        self.ahead.clear();
        (self.searched, self.pending) = (self.position, None);
    }

    /// Accounts for the appends and removals since the last call.
    fn follow(&mut self, index: &StreamIndex) {
        let now = index.version();
        let Some(seen) = self.seen.replace(now).filter(|seen| *seen != now) else { return };
        // An append up to `newest_through` replaces a match.
        let removed = index.removed_since(seen).filter(|_| seen.last >= self.newest_through);
        let Some(removed) = removed else { return self.start_over() };
        let (mut lost, through) = (0, self.newest_through);
        for removal in removed {
            let counted = (self.position..=seen.last).contains(&removal.sequence)
                && !(1..=through).contains(&removal.after)
                && index.subject_matches(&self.filters, removal.subject);
            if counted && removal.sequence <= through && removal.before >= self.position.max(1) {
                // The subject's previous message takes the place of the removed one.
                self.ahead.clear();
                self.searched = self.position;
            } else {
                lost += u64::from(counted);
            }
        }
        let from = self.position.max(seen.last.saturating_add(1));
        let added = || index.count_selected(self.selection(), from);
        self.pending = self.pending.map(|pending| pending - lost + added());
    }
}
