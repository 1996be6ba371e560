//! Compares a disk's history with what a peer knows of it.
//!
//! A server announces only what is durable. A known generation that its history lacks therefore proves
//! that the disk went back in time, however late the message is.

use crate::wire::control::generation::{History, MAX_RUNS, Origin, Run};

/// How a history relates to one that was announced before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// It has everything of that, or is of a newer disk.
    Continues,
    /// It lacks something before the run at this position, which may not have begun yet.
    Departs(usize),
    /// It has no run in common with that, and is older.
    Predates,
}

impl History {
    /// The history of an empty disk in its first run.
    pub(crate) fn unclaimed(disk: u64, id: u64) -> Self {
        Self {
            disk,
            rollbacks: 0,
            runs: [Run { id, generation: 0, origin: Origin::Latest }].into(),
        }
    }

    /// Whether the server may have voted or acknowledged on this disk. Until then, the disk proves no
    /// rollback, and does not replace an earlier one.
    pub(crate) fn is_claimed(&self) -> bool {
        self.runs.last().is_some_and(|run| run.generation > 0)
    }

    pub(crate) fn lineage(&self, known: &Self) -> Lineage {
        let is_comparable = known.is_claimed() && self.disk <= known.disk;
        let Some(last) = known.runs.last().filter(|_| is_comparable) else {
            return Lineage::Continues;
        };
        if self.disk < known.disk {
            return Lineage::Predates;
        }
        let is_known = |run: &Run| known.runs.iter().any(|it| it.id == run.id);
        let has_last = |run: &Run| run.id == last.id && run.generation >= last.generation;
        match self.runs.iter().rposition(is_known) {
            Some(at) if has_last(&self.runs[at]) => Lineage::Continues,
            Some(at) => Lineage::Departs(at + 1),
            None if self.runs.first().is_some_and(|it| it.generation > last.generation) => {
                Lineage::Continues
            }
            None => Lineage::Predates,
        }
    }

    /// The origin that this history states for its difference from a known one; `None` if its server
    /// has yet to learn of that difference.
    pub(crate) fn explains(&self, known: &Self) -> Option<Origin> {
        let has_learned = self.rollbacks > known.rollbacks;
        let mut origins = self.runs.iter().map(|it| it.origin);
        match self.lineage(known) {
            Lineage::Continues if has_learned && self.disk == known.disk.saturating_add(1) => {
                Some(origins.rfind(|it| *it != Origin::Latest).unwrap_or(Origin::Latest))
            }
            Lineage::Continues => Some(Origin::Latest),
            Lineage::Departs(at) => {
                origins.nth(at).filter(|it| has_learned && *it != Origin::Latest)
            }
            Lineage::Predates => None,
        }
    }

    /// The run with which the server has left a known history and acted. Of two branches, the one that
    /// began later is the fork.
    pub(crate) fn fork_from(&self, known: &Self) -> Option<u64> {
        let Lineage::Departs(at) = self.lineage(known) else { return None };
        let first =
            self.runs.get(at).filter(|it| matches!(it.origin, Origin::Latest | Origin::Forked))?;
        let is_later = known.runs.last().is_some_and(|it| it.id < first.id);
        (is_later && self.rollbacks >= known.rollbacks).then_some(first.id)
    }

    /// This history with only its last runs.
    pub(crate) fn end(&self, runs: usize) -> Self {
        Self { runs: self.runs[self.runs.len().saturating_sub(runs)..].to_vec(), ..*self }
    }

    /// The position of the first run, from `at` on, that began after all of a known history.
    pub(crate) fn first_after(&self, known: &Self, at: usize) -> usize {
        let last = known.runs.last().map(|it| it.id);
        at + self.runs[at..].iter().take_while(|it| Some(it.id) < last).count()
    }

    /// Whether the first `runs` have a generation that a known history lacks, because the server went on
    /// from another copy of its disk.
    pub(crate) fn is_abandoned_for(&self, known: &Self, runs: usize) -> bool {
        known.lineage(&Self { runs: self.runs[..runs].to_vec(), ..*self }) != Lineage::Continues
    }

    /// Whether a known history continues this one, and has found it abandoned since. The same snapshot
    /// is then being restored again.
    pub(crate) fn was_abandoned_in(&self, known: &Self) -> bool {
        let own = |run: &Run| self.runs.iter().find(|it| it.id == run.id);
        let Some(last) = known.runs.iter().rposition(|it| own(it).is_some()) else { return false };
        // The mark is on the first run of the branch, or follows a branch that began within a run.
        let mut marked =
            known.runs.iter().take(last + 2).filter(|it| it.origin == Origin::Abandoned);
        marked.any(|run| own(run).is_none_or(|it| it.origin != Origin::Abandoned))
    }

    /// Raises the generation, in the run with this id.
    pub(crate) fn advance(&mut self, id: u64) {
        match self.runs.last_mut() {
            Some(run) if run.id == id => run.generation = run.generation.saturating_add(1),
            _ => self.begin(id, Origin::Latest),
        }
    }

    pub(crate) fn begin(&mut self, id: u64, origin: Origin) {
        let generation = self.runs.last().map_or(0, |it| it.generation).saturating_add(1);
        self.runs.push(Run { id, generation, origin });
        self.runs.drain(..self.runs.len().saturating_sub(MAX_RUNS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is one generation in the run of that name.
    fn history(disk: u64, generations: &str) -> History {
        let mut history = History { disk, ..History::default() };
        generations.bytes().for_each(|run| history.advance(run.into()));
        history
    }

    #[test]
    fn a_history_continues_another_only_if_it_has_its_last_generation() {
        let long = "aabcdefghijklmnopqrs";
        for (disk, own, known, expected) in [
            (1, "aa", "", Lineage::Continues),
            (1, "aa", "aa", Lineage::Continues),
            (1, "aaab", "aa", Lineage::Continues),
            (1, "aa", "aaa", Lineage::Departs(1)),
            (1, "aa", "aab", Lineage::Departs(1)),
            (1, "aacccc", "aaa", Lineage::Departs(1)),
            (1, "abdddde", "abc", Lineage::Departs(2)),
            (1, long, "aa", Lineage::Continues),
            (1, "aa", long, Lineage::Predates),
            (2, "x", "aaa", Lineage::Continues),
            (0, "xxxx", "a", Lineage::Predates),
        ] {
            assert_eq!(history(disk, own).lineage(&history(1, known)), expected, "{own}, {known}");
        }
    }
}
