//! What no group may do, whatever is lost or late. No single member sees all of it: so what everybody said is
//! held against each other here.
//!
//! Of votes, leaders and records those are forgotten that came first, at the bound of [`Bounded`].

use jetwake::ids::{Index, Term};
use jetwake::wire::{AppendEntry, EntryKind};
use twox_hash::XxHash3_64;

use crate::decode::BoundedMap;

/// A rule that was broken.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// Which one, for programs.
    pub(super) rule: &'static str,
    /// How, for people.
    pub(super) what: String,
}

/// What is known of a record.
#[derive(Clone, Copy, Debug)]
struct Record {
    term: Term,
    /// None if only what follows it was heard.
    digest: Option<u64>,
}

/// What the members of one group have said.
#[derive(Debug, Default)]
pub(super) struct Rules {
    leaders: BoundedMap<Term, String>,
    /// For whom somebody voted, by term and voter.
    votes: BoundedMap<(Term, String), String>,
    records: BoundedMap<Index, Record>,
    /// Up to where a leader said that the log is committed.
    commit: Index,
    /// The newest term that somebody led in, and what was committed when that leader spoke last.
    latest: (Term, Index),
}

impl Rules {
    /// Up to where a leader said that the log is committed.
    pub(super) const fn commit(&self) -> Index {
        self.commit
    }

    /// Somebody votes; whoever asks for votes, for itself.
    pub(super) fn vote(&mut self, term: Term, voter: &str, candidate: &str) -> Option<Violation> {
        let vote = (term, voter.to_owned());
        let before = self.votes.get_or_insert_with(&vote, || candidate.to_owned());
        let what = || format!("{voter} votes for {candidate}, and in the same term for {before}");
        (before != candidate).then(|| Violation { rule: "one_vote", what: what() })
    }

    /// An append entry that a leader sends to all.
    pub(super) fn live(&mut self, entry: &AppendEntry) -> Vec<Violation> {
        let mut broken = Vec::from_iter(self.one_leader(entry));
        let (term, commit) = self.latest;
        // Who was deposed and does not know may say what it likes.
        if entry.term >= term {
            if entry.term == term && entry.commit < commit {
                let what = format!("the commit index goes back from {commit} to {}", entry.commit);
                broken.push(Violation { rule: "commit_goes_on", what });
            }
            self.latest = (entry.term, entry.commit);
            broken.extend(self.records(entry));
            self.commit = self.commit.max(entry.commit);
        }
        broken
    }

    /// An append entry for somebody who lacks it.
    pub(super) fn catchup(&mut self, entry: &AppendEntry) -> Vec<Violation> {
        let mut broken = Vec::from_iter(self.one_leader(entry));
        let snapshot = |(kind, _)| matches!(kind, EntryKind::Snapshot | EntryKind::OldSnapshot);
        // Servers before 2.11 do not say in which term they serve it.
        if entry.leader_term >= self.latest.0 && !entry.entries.views().any(snapshot) {
            broken.extend(self.records(entry));
        }
        broken
    }

    fn one_leader(&mut self, entry: &AppendEntry) -> Option<Violation> {
        let (term, leader) = (entry.term, entry.leader?.to_string());
        let known = self.leaders.get_or_insert_with(&term, || leader.clone());
        let what = || format!("{leader} leads in term {term}, and so does {known}");
        (*known != leader).then(|| Violation { rule: "one_leader", what: what() })
    }

    /// The record that it carries, and the one before.
    fn records(&mut self, entry: &AppendEntry) -> Option<Violation> {
        let previous = Record { term: entry.previous_term, digest: None };
        let broken = self.record(entry.previous_index, previous);
        if entry.entries.is_empty() {
            return broken;
        }
        let digest = Some(XxHash3_64::oneshot(entry.entries.as_bytes()));
        let own = self.record(entry.previous_index.next(), Record { term: entry.term, digest });
        broken.or(own)
    }

    fn record(&mut self, index: Index, record: Record) -> Option<Violation> {
        // Nothing stands before the first, whatever term is named for that.
        if index == Index::ZERO {
            return None;
        }
        let known = self.records.get_or_insert_with(&index, || record);
        let (was, is) = (known.term, record.term);
        if was != is {
            *known = record;
            let what = || format!("record {index} was committed in term {was}, and is one of {is}");
            return (index <= self.commit)
                .then(|| Violation { rule: "committed_stays", what: what() });
        }
        let differs = known.digest.zip(record.digest).is_some_and(|(was, is)| was != is);
        known.digest = record.digest.or(known.digest);
        let what = || format!("record {index} of term {is} has other entries than before");
        differs.then(|| Violation { rule: "same_entries", what: what() })
    }

    /// Something was not heard: records behind `last` may have become others.
    pub(super) fn forget_after(&mut self, last: Index) {
        self.records.retain(|index, _| *index <= last);
    }
}
