//! Raft safety rules, which must hold even when messages are lost or delayed. No single member sees
//! enough to check them, so this module compares the messages of all members.
//!
//! The oldest votes, leaders and records are evicted at the limit of [`BoundedMap`].

use jetwake::ids::{Index, Term};
use jetwake::wire::{AppendEntry, EntryKind};
use twox_hash::XxHash3_64;

use crate::decode::BoundedMap;

/// A violation of a safety rule.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    /// The rule's identifier in the JSON output.
    pub(super) rule: &'static str,
    /// A human-readable description.
    pub(super) what: String,
}

/// The known facts about a record.
#[derive(Clone, Copy, Debug)]
struct Record {
    term: Term,
    /// `None` if the record was seen only as the predecessor of an append entry.
    digest: Option<u64>,
}

/// The history of one group that the rules are checked against.
#[derive(Debug, Default)]
pub(super) struct Rules {
    leaders: BoundedMap<Term, String>,
    /// The chosen candidate, keyed by term and voter.
    votes: BoundedMap<(Term, String), String>,
    records: BoundedMap<Index, Record>,
    /// The highest commit index that a leader announced.
    commit: Index,
    /// The highest term with a leader, and the commit index in that leader's last append entry.
    latest: (Term, Index),
}

impl Rules {
    /// The highest commit index that a leader announced.
    pub(super) const fn commit(&self) -> Index {
        self.commit
    }

    /// Checks a vote. A vote request counts as the candidate's vote for itself.
    pub(super) fn vote(&mut self, term: Term, voter: &str, candidate: &str) -> Option<Violation> {
        let vote = (term, voter.to_owned());
        let before = self.votes.get_or_insert_with(&vote, || candidate.to_owned());
        let what = || format!("{voter} votes for both {before} and {candidate} in one term");
        (before != candidate).then(|| Violation { rule: "one_vote", what: what() })
    }

    /// Checks an append entry that a leader broadcast.
    pub(super) fn live(&mut self, entry: &AppendEntry) -> Vec<Violation> {
        let mut broken = Vec::from_iter(self.one_leader(entry));
        let (term, commit) = self.latest;
        // A deposed leader may not know of the newer term yet, so its log is not checked.
        if entry.term >= term {
            if entry.term == term && entry.commit < commit {
                let what = format!("the commit index decreases from {commit} to {}", entry.commit);
                broken.push(Violation { rule: "commit_goes_on", what });
            }
            self.latest = (entry.term, entry.commit);
            broken.extend(self.records(entry));
            self.commit = self.commit.max(entry.commit);
        }
        broken
    }

    /// Checks an append entry sent in a log catchup.
    pub(super) fn catchup(&mut self, entry: &AppendEntry) -> Vec<Violation> {
        let mut broken = Vec::from_iter(self.one_leader(entry));
        let snapshot = |(kind, _)| matches!(kind, EntryKind::Snapshot | EntryKind::OldSnapshot);
        // Servers before 2.11 do not include the term in which they serve the catchup.
        if entry.leader_term >= self.latest.0 && !entry.entries.views().any(snapshot) {
            broken.extend(self.records(entry));
        }
        broken
    }

    fn one_leader(&mut self, entry: &AppendEntry) -> Option<Violation> {
        let (term, leader) = (entry.term, entry.leader?.to_string());
        let known = self.leaders.get_or_insert_with(&term, || leader.clone());
        let what = || format!("{known} and {leader} are both leaders in term {term}");
        (*known != leader).then(|| Violation { rule: "one_leader", what: what() })
    }

    /// Checks the record in an append entry, and its predecessor.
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
        // There is no record at index 0, whatever term is given for it.
        if index == Index::ZERO {
            return None;
        }
        let known = self.records.get_or_insert_with(&index, || record);
        let (was, is) = (known.term, record.term);
        if was != is {
            *known = record;
            let what = || format!("committed record {index} changed from term {was} to {is}");
            return (index <= self.commit)
                .then(|| Violation { rule: "committed_stays", what: what() });
        }
        let differs = known.digest.zip(record.digest).is_some_and(|(was, is)| was != is);
        known.digest = record.digest.or(known.digest);
        let what = || format!("record {index} of term {is} changed its entries");
        differs.then(|| Violation { rule: "same_entries", what: what() })
    }

    /// Forgets the records after `last`, which may have been replaced during a gap in the
    /// recording.
    pub(super) fn forget_after(&mut self, last: Index) {
        self.records.retain(|index, _| *index <= last);
    }
}
