//! Counts a filter's messages in a whole stream as the sum over its subjects, in steps.
//!
//! That reads no page, and its cost does not grow with the messages. Between two steps, the sum
//! follows the appends and removals of the subjects that it has passed.

use super::query::Selection;
use super::{Filters, StreamIndex, Version};
use crate::internal::work::{Allowance, Exhausted};

/// With fewer messages for each subject, testing the messages costs about the same.
const MIN_MESSAGES_PER_SUBJECT: u64 = 2;
/// Maximum appends between two steps that a sum follows.
const MAX_APPENDS: u64 = 16_384;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Tally {
    #[default]
    Untried,
    /// `sum` has the messages of the matching subjects whose numbers are below `next`.
    Running { next: u32, sum: u64 },
    /// The cursor counts messages instead.
    Over,
}

impl Tally {
    /// The selected messages from `from` on, or `None` if subjects do not help to count them.
    pub(super) fn count(
        &mut self,
        index: &StreamIndex,
        selection: Selection<'_>,
        from: u64,
        allowance: &mut Allowance,
    ) -> Result<Option<u64>, Exhausted> {
        let subjects = index.subjects.end();
        if matches!(self, Self::Untried) {
            *self = Self::Over;
            let is_whole = from <= index.first && selection.newest_through == 0;
            let is_cheaper = index.messages > u64::from(subjects) * MIN_MESSAGES_PER_SUBJECT;
            if !is_whole || !is_cheaper || selection.filters.matches_all() {
                return Ok(None);
            }
            let steps = allowance.left().min(subjects as usize / 2);
            if let Some(count) = index.count_few(selection, steps, allowance) {
                return Ok(Some(count));
            }
            *self = Self::Running { next: 0, sum: 0 };
        }
        let Self::Running { next, sum } = self else { return Ok(None) };
        while *next < subjects {
            allowance.visit()?;
            let subject = index.subjects.get(*next);
            *sum += subject
                .filter(|it| selection.filters.matches(it.text()))
                .map_or(0, |it| it.messages);
            *next += 1;
        }
        let count = *sum;
        *self = Self::Over;
        Ok(Some(count))
    }

    /// Gives up a running sum, because the cursor no longer starts at the first message.
    pub(super) const fn abandon(&mut self) {
        if matches!(self, Self::Running { .. }) {
            *self = Self::Over;
        }
    }

    /// Accounts for the changes since `seen`.
    pub(super) fn follow(&mut self, index: &StreamIndex, filters: &Filters, seen: Version) {
        let Self::Running { next, sum } = *self else { return };
        let is_passed = |subject: u32| subject < next && index.subject_matches(filters, subject);
        let followed = || {
            let removed = index.removed_since(seen)?.filter(|it| it.sequence <= seen.last);
            let mut sum =
                sum.checked_sub(removed.filter(|it| is_passed(it.subject)).count() as u64)?;
            (index.last.checked_sub(seen.last)? <= MAX_APPENDS).then_some(())?;
            for (_, subject) in index.oldest_first(seen.last.saturating_add(1)) {
                sum += u64::from(is_passed(subject?));
            }
            Some(sum)
        };
        *self = followed().map_or(Self::Over, |sum| Self::Running { next, sum });
    }
}
