//! Queries by subject filter and by time.
//!
//! A filtered query has two plans: test the messages in sequence order, which is quick if many
//! match, or find the matching subjects and follow their links, which is quick if few do. It
//! alternates between them with a growing budget, so it costs a small multiple of the cheaper one.
//! A query whose allowance ends first keeps the progress of the first plan.

use alloc::boxed::Box;
use alloc::collections::{BinaryHeap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::subjects::{Subject, is_wild};
use super::{Deleted, StreamIndex, place};
use crate::ids::Sequence;
use crate::internal::filter_tree::FilterTree;
use crate::internal::sorted::SortedSet;
use crate::internal::work::{Allowance, Exhausted};
use crate::subject;

/// The steps that each plan gets in the first round.
const FIRST_BUDGET: usize = 16;
/// The steps that the second plan gets before the first one waits for a page.
const BUDGET_PER_PAGE: usize = 1024;
/// Maximum matches that a search returns beyond those requested, to repay an expensive start.
const MAX_EXTRA: usize = 32_768;

/// Maximum wildcard filters that are tested one by one.
const MAX_LISTED: usize = 8;

/// A set of subject filters, which may overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters {
    /// Sorted.
    literal: Vec<Box<[u8]>>,
    wild: Vec<Box<[u8]>>,
    /// The wildcard filters again, if there are many.
    tree: Option<Arc<FilterTree<()>>>,
}

impl Filters {
    /// No filter, an empty filter and `>` each match every subject.
    pub(crate) fn new(filters: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut set = Self::default();
        for filter in filters {
            match filter.as_ref() {
                b"" | b">" => return Self::default(),
                filter if is_wild(filter) => set.wild.push(filter.into()),
                filter => set.literal.push(filter.into()),
            }
        }
        set.literal.sort_unstable();
        if set.wild.len() > MAX_LISTED {
            set.tree = Some(Arc::new(set.wild.iter().map(|filter| (filter, ())).collect()));
        }
        set
    }

    pub(crate) fn matches_all(&self) -> bool {
        self.literal.is_empty() && self.wild.is_empty()
    }

    pub(crate) fn matches(&self, subject: &[u8]) -> bool {
        self.matches_all()
            || self.literal.binary_search_by(|filter| (**filter).cmp(subject)).is_ok()
            || self.matches_wildcard(subject)
    }

    fn matches_wildcard(&self, subject: &[u8]) -> bool {
        let Some(tree) = &self.tree else {
            return self.wild.iter().any(|filter| subject::matches(filter, subject));
        };
        let mut found = false;
        tree.matching(subject, &mut |()| found = true);
        found
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.matches_all().then_some(&b">"[..]);
        self.literal.iter().chain(&self.wild).map(|filter| &**filter).chain(all)
    }
}

/// The messages that a query selects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Selection<'a> {
    pub(super) filters: &'a Filters,
    /// Of a subject's messages up to this sequence, only the newest is selected.
    pub(super) newest_through: u64,
}

impl Selection<'_> {
    /// Whether every message from this sequence on is selected.
    fn takes_all_from(self, sequence: u64) -> bool {
        self.filters.matches_all() && self.newest_through <= sequence
    }
}

/// The steps that a plan has left.
struct Budget(usize);

impl Budget {
    fn spend(&mut self) -> Option<()> {
        self.0 = self.0.checked_sub(1)?;
        Some(())
    }
}

/// Tries a plan with a budget of `steps`, if the allowance has that many.
fn attempt<T>(
    allowance: &mut Allowance,
    steps: usize,
    plan: impl FnOnce(&mut Budget) -> Option<T>,
) -> Option<T> {
    allowance.spend(steps).ok()?;
    let mut budget = Budget(steps);
    let result = plan(&mut budget);
    allowance.add(budget.0, usize::MAX);
    result
}

/// The budgets of successive rounds.
fn rounds() -> impl Iterator<Item = usize> {
    core::iter::successors(Some(FIRST_BUDGET), |steps| Some(steps.saturating_mul(2)))
}

/// A subject's messages, divided at a sequence.
#[derive(Default)]
struct Split {
    /// The newest message below the sequence.
    below: Option<u64>,
    /// The oldest of the others, and their number.
    above: Option<u64>,
    count: u64,
}

impl StreamIndex {
    /// The newest message that matches a filter.
    pub fn last_of(&self, filter: &[u8]) -> Option<Sequence> {
        match is_wild(filter) {
            true => self.last_matching(&Filters::new([filter])),
            false => Some(self.subjects.get(self.subjects.find(filter)?)?.last),
        }
    }

    /// The newest message that matches.
    pub(crate) fn last_matching(&self, filters: &Filters) -> Option<Sequence> {
        let mut messages = self.newest_first();
        for steps in rounds() {
            let mut budget = Budget(steps);
            for _ in 0..steps {
                match messages.next()? {
                    (sequence, _) if filters.matches_all() => return Some(sequence),
                    (sequence, Some(it)) if self.subject_matches(filters, it) => {
                        return Some(sequence);
                    }
                    (_, Some(_)) => {}
                    // The subjects need no page.
                    (_, None) => {
                        budget = Budget(usize::MAX);
                        break;
                    }
                }
            }
            if let Some(subjects) = self.find_subjects(filters, &mut budget) {
                return subjects.iter().map(|subject| subject.last).max();
            }
        }
        None
    }

    /// Up to `max` messages at or after `from` that match. Moves `from` past those and the others
    /// that it has ruled out, which is past the last message unless `max` or the allowance is reached.
    pub(crate) fn next_matching(
        &self,
        filters: &Filters,
        (from, max): (&mut Sequence, usize),
        allowance: &mut Allowance,
    ) -> Vec<Sequence> {
        let (mut found, selection) = (VecDeque::new(), Selection { filters, newest_through: 0 });
        let searched = self.search(selection, (from.get(), max), allowance, &mut found);
        *from = Sequence::new(found.get(max).copied().unwrap_or(searched));
        found.into_iter().take(max).map(Sequence::new).collect()
    }

    /// The first message whose timestamp is at least `nanos`, or the next sequence if there is
    /// none. Like nats-server, the search assumes that timestamps do not decrease.
    pub(crate) fn first_at_or_after_time(&self, nanos: i64) -> Result<Sequence, Exhausted> {
        let (mut low, mut high) = (self.first, self.last.saturating_add(1));
        while low < high {
            let middle = low + (high - low) / 2;
            match self.at_or_after(Sequence::new(middle)) {
                Some(found) if self.is_older(found, nanos)? => low = found.get().saturating_add(1),
                _ => high = middle,
            }
        }
        Ok(self.at_or_after(Sequence::new(low)).unwrap_or(self.last().next()))
    }

    /// The subjects that match a filter, in any order.
    pub(crate) fn subject_texts(&self, filter: &[u8]) -> impl Iterator<Item = &[u8]> {
        self.subjects_matching(filter).map(|subject| subject.text())
    }

    /// The number of subjects that match a filter, and one page of them in byte order, each with
    /// its number of messages.
    pub(crate) fn subject_counts(
        &self,
        filter: &[u8],
        offset: usize,
        limit: usize,
    ) -> (usize, Vec<(&[u8], u64)>) {
        let matching = self.subjects_matching(filter);
        let mut page: Vec<_> = matching.map(|subject| (subject.text(), subject.messages)).collect();
        let (total, end) = (page.len(), offset.saturating_add(limit));
        if end < total {
            page.select_nth_unstable(end);
            page.truncate(end);
        }
        if offset < page.len() {
            page.select_nth_unstable(offset);
        }
        page.drain(..offset.min(page.len()));
        page.sort_unstable();
        (total, page)
    }

    /// The deleted sequences between the first and the last, in ascending order.
    pub(crate) fn deleted_sequences(&self) -> impl Iterator<Item = Sequence> {
        let skips = self.skips();
        let is_skipped =
            move |at: Sequence| skips.iter().any(|(first, last)| (*first..=*last).contains(&at));
        let is_in_skip = is_skipped.clone();
        let parts = self
            .deleted_parts()
            .filter(move |part| !matches!(part, Deleted::Run(first, _) if is_in_skip(*first)));
        let sequences = parts.flat_map(|part| {
            let (first, last, bits) = match part {
                Deleted::Run(first, last) => (first.get(), last.get(), None),
                Deleted::Bits { base, bits } => (base.get(), base.get() + 2047, Some(bits)),
            };
            let deleted = move |at: &u64| {
                let word = bits.as_ref().and_then(|bits| bits.get(((at - first) / 64) as usize));
                word.is_none_or(|word| word >> (at % 64) & 1 == 1)
            };
            (first..=last).filter(deleted).map(Sequence::new)
        });
        sequences.filter(move |sequence| !is_skipped(*sequence))
    }

    /// For each matching subject, its newest message up to `through`, in ascending order. `None` if
    /// there are more than `max`.
    pub(crate) fn last_per_subject(
        &self,
        filters: &Filters,
        through: Sequence,
        max: usize,
    ) -> Result<Option<Vec<Sequence>>, Exhausted> {
        if through < self.last() && self.is_loading_all() {
            return Err(Exhausted);
        }
        let mut found = SortedSet::new();
        for subject in filters.iter().flat_map(|filter| self.subjects_matching(filter)) {
            let Some(split) = self.split(subject, through.next().get(), &mut Budget(usize::MAX))
            else {
                // This search keeps no progress, and may need any number of pages.
                return self.require_all().and(Err(Exhausted));
            };
            found.extend(split.below.map(Sequence::new));
            if found.len() > max {
                return Ok(None);
            }
        }
        Ok(Some(found.into_iter().collect()))
    }

    pub(super) fn subjects_matching(&self, filter: &[u8]) -> impl Iterator<Item = Subject<'_>> {
        self.subjects.matching(filter).filter_map(|number| self.subjects.get(number?))
    }

    pub(super) fn subject_matches(&self, filters: &Filters, number: u32) -> bool {
        filters.matches_all()
            || self.subjects.get(number).is_some_and(|subject| filters.matches(subject.text()))
    }

    /// Whether a message is selected, or `None` if that depends on a page.
    fn selects(&self, of: Selection<'_>, (sequence, subject): (u64, Option<u32>)) -> Option<bool> {
        let Some(subject) = subject else { return of.takes_all_from(sequence).then_some(true) };
        let replaced = sequence < of.newest_through
            && self.after(sequence).is_some_and(|after| after <= of.newest_through);
        Some(!replaced && self.subject_matches(of.filters, subject))
    }

    /// Adds the selected messages at or after `from` to `count`, and moves `from` past those that it
    /// has counted.
    pub(super) fn count_selected(
        &self,
        selection: Selection<'_>,
        (from, count): (&mut u64, &mut u64),
        allowance: &mut Allowance,
    ) -> Result<(), Exhausted> {
        let mut rest = 0;
        if selection.filters.matches_all() && selection.newest_through < (*from).max(1) {
            rest = self.count(Sequence::new(*from), self.last());
        } else {
            let mut messages = self.oldest_first(*from);
            'rounds: for steps in rounds() {
                for _ in 0..steps {
                    let Some(message) = messages.next() else { break 'rounds };
                    allowance.visit()?;
                    let Some(is_selected) = self.selects(selection, message) else {
                        let plan = |budget: &mut _| self.count_by_subject(selection, *from, budget);
                        let counted =
                            attempt(allowance, BUDGET_PER_PAGE.min(allowance.left()), plan);
                        rest = counted.ok_or_else(|| self.wait_for(message.0))?;
                        break 'rounds;
                    };
                    *count += u64::from(is_selected);
                    *from = message.0.saturating_add(1);
                }
                let plan = |budget: &mut _| self.count_by_subject(selection, *from, budget);
                if let Some(counted) = attempt(allowance, steps, plan) {
                    rest = counted;
                    break;
                }
            }
        }
        (*from, *count) = ((*from).max(self.last.saturating_add(1)), *count + rest);
        Ok(())
    }

    /// Has the page with a message's row read.
    fn wait_for(&self, sequence: u64) -> Exhausted {
        self.want(place(sequence).0);
        Exhausted
    }

    /// Counts from a stream's first message on, if so few subjects match that `steps` suffice.
    pub(super) fn count_few(
        &self,
        of: Selection<'_>,
        steps: usize,
        allowance: &mut Allowance,
    ) -> Option<u64> {
        attempt(allowance, steps, |budget| self.count_by_subject(of, self.first, budget))
    }

    fn count_by_subject(&self, of: Selection<'_>, from: u64, budget: &mut Budget) -> Option<u64> {
        let subjects = self.find_subjects(of.filters, budget)?;
        if subjects.len() == self.subjects.len() && of.newest_through < from.max(1) {
            return Some(self.count(Sequence::new(from), self.last()));
        }
        subjects.iter().map(|subject| Some(self.start_of(*subject, of, from, budget)?.1)).sum()
    }

    /// Appends the next `wanted` selected messages at or after `from` to `found`, or all if there
    /// are fewer, and possibly more. Stops early once the messages that it passes over have used up
    /// the allowance, or at a page. Returns the sequence at which the next search continues.
    pub(super) fn search(
        &self,
        selection: Selection<'_>,
        (mut from, wanted): (u64, usize),
        allowance: &mut Allowance,
        found: &mut VecDeque<u64>,
    ) -> u64 {
        let end = from.max(self.last.saturating_add(1));
        let enough = found.len().saturating_add(wanted);
        let mut messages = self.oldest_first(from);
        for steps in rounds() {
            let mut paged = None;
            for _ in 0..steps {
                if found.len() >= enough {
                    return from;
                }
                let Some(message) = messages.next() else { return end };
                match self.selects(selection, message) {
                    Some(true) => found.push_back(message.0),
                    Some(false) if allowance.visit().is_err() => return from,
                    Some(false) => {}
                    None => {
                        paged = Some(message.0);
                        break;
                    }
                }
                from = message.0.saturating_add(1);
            }
            if selection.takes_all_from(from) {
                continue;
            }
            let steps = paged.map_or(steps, |_| BUDGET_PER_PAGE.min(allowance.left()));
            let plan = |budget: &mut _| self.heads(selection, from, budget);
            let Some(mut heads) = attempt(allowance, steps, plan) else {
                match paged.map(|sequence| self.wait_for(sequence)) {
                    Some(Exhausted) => return from,
                    None => continue,
                }
            };
            while let Some(Reverse(sequence)) = heads.pop() {
                if found.len() >= enough.saturating_add(steps.min(MAX_EXTRA)) {
                    return sequence;
                }
                found.push_back(sequence);
                if self.require(Sequence::new(sequence)).is_err() {
                    return sequence.saturating_add(1);
                }
                heads.extend(self.after(sequence).map(Reverse));
            }
            break;
        }
        end
    }

    /// The first selected message at or after `from` of each subject.
    fn heads(
        &self,
        selection: Selection<'_>,
        from: u64,
        budget: &mut Budget,
    ) -> Option<BinaryHeap<Reverse<u64>>> {
        let mut heads = Vec::new();
        for subject in self.find_subjects(selection.filters, budget)? {
            heads.extend(self.start_of(subject, selection, from, budget)?.0.map(Reverse));
        }
        Some(heads.into())
    }

    /// The first of a subject's selected messages at or after `from`, and their number.
    fn start_of(
        &self,
        subject: Subject<'_>,
        selection: Selection<'_>,
        from: u64,
        budget: &mut Budget,
    ) -> Option<(Option<u64>, u64)> {
        let at = from.max(selection.newest_through.saturating_add(1));
        let Split { below, above, count } = self.split(subject, at, budget)?;
        let newest = below.filter(|below| *below >= from);
        Some((newest.or(above), count + u64::from(newest.is_some())))
    }

    /// Walks a subject's messages from both ends until one side passes `at`. Returns `None` if the
    /// budget ends, or if both sides wait for a page.
    fn split(&self, subject: Subject<'_>, at: u64, budget: &mut Budget) -> Option<Split> {
        let (mut front, mut back) = (subject.first.get(), subject.last.get());
        let (mut below, mut above, mut passed) = (None, None, (0, 0));
        while passed.0.max(passed.1) < subject.messages {
            if front >= at {
                return Some(Split {
                    below,
                    above: Some(front),
                    count: subject.messages - passed.0,
                });
            }
            if back < at {
                return Some(Split { below: Some(back), above, count: passed.1 });
            }
            budget.spend()?;
            let before = passed;
            if self.require(Sequence::new(front)).is_ok() {
                (below, passed.0) = (Some(front), passed.0 + 1);
                front = self.after(front).unwrap_or(at);
            }
            if self.require(Sequence::new(back)).is_ok() {
                (above, passed.1) = (Some(back), passed.1 + 1);
                back = self.before(back).unwrap_or(0);
            }
            (passed != before).then_some(())?;
        }
        Some(Split::default())
    }

    /// The matching subjects, each once, or `None` if the budget does not suffice.
    fn find_subjects(&self, filters: &Filters, budget: &mut Budget) -> Option<Vec<Subject<'_>>> {
        let mut numbers = Vec::new();
        for filter in filters.iter() {
            budget.spend()?;
            for step in self.subjects.matching(filter) {
                budget.spend()?;
                numbers.extend(step);
            }
        }
        numbers.sort_unstable();
        numbers.dedup();
        Some(numbers.into_iter().filter_map(|number| self.subjects.get(number)).collect())
    }
}
