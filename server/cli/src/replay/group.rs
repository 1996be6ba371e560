//! Replays one group: passes each message to the group's observer and to the safety rules.

use bytes::Bytes;
use jetwake::ids::{GroupName, Index, PeerId, Term};
use jetwake::time::Time;
use jetwake::wire::{AppendEntry, VoteResponse, WireError};
use serde::Serialize;

use super::observer::{Observer, Verdict};
use super::rules::{Rules, Violation};
use crate::decode::{Envelope, Observation};

/// A fact revealed by a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The sender is the new leader.
    NewLeader,
    /// The records in this inclusive range are missing from the recording.
    Gap(Index, Index),
    /// A safety rule was violated.
    Violation(Violation),
}

/// The state and statistics of a group.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct GroupState {
    /// The leader, unless it timed out or an election is in progress.
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    /// The number of completed elections.
    pub(super) elections: u64,
    /// The first index that the recording can contain; earlier records predate it.
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) commit: u64,
    /// The number of records between `first` and `last` that are missing from the recording.
    pub(super) lacks: u64,
    /// The number of rule violations.
    pub(super) broken: u64,
}

/// The replay state of one group.
pub(super) struct Group {
    name: GroupName,
    /// `None` until the first append entry from a leader gives the log position.
    observer: Option<Observer>,
    rules: Rules,
    leadership: Option<(Term, PeerId)>,
    /// The highest term of a vote request since the last append entry from a leader.
    candidate_term: Option<Term>,
    state: GroupState,
}

impl Group {
    pub(super) fn new(name: GroupName) -> Self {
        Self {
            name,
            observer: None,
            rules: Rules::default(),
            leadership: None,
            candidate_term: None,
            state: GroupState::default(),
        }
    }

    /// The number of rule violations.
    pub(super) const fn broken(&self) -> u64 {
        self.state.broken
    }

    /// The group's state at `now`.
    pub(super) fn state(&mut self, now: Time) -> GroupState {
        let mut state = self.state.clone();
        let led = self.leadership.map(|(term, _)| term);
        state.term = self.candidate_term.max(led).unwrap_or_default().get();
        if let Some(observer) = &mut self.observer {
            observer.pass_time(now);
            let status = observer.status();
            let leader = status.leader.filter(|_| self.candidate_term.is_none());
            state.leader = leader.map(|leader| leader.to_string());
            state.last = status.last.index.get();
            // The observer treats its starting point as committed, which it may not be.
            state.commit = status.commit.min(self.rules.commit()).get();
        }
        state
    }

    /// Handles a message of this group.
    pub(super) fn observe(
        &mut self,
        now: Time,
        envelope: Envelope<'_>,
        observed: &Observation,
        bytes: &Bytes,
    ) -> Result<Vec<Finding>, WireError> {
        let findings = match observed.kind {
            _ if observed.malformed => Vec::new(),
            "append_entry" => {
                let entry = AppendEntry::decode(bytes)?;
                match observed.to.as_deref() {
                    Some("all") => self.live(now, envelope, &entry, bytes),
                    _ => self.rules.catchup(&entry).into_iter().map(Finding::Violation).collect(),
                }
            }
            "vote_request" => {
                self.candidate_term = self.candidate_term.max(observed.term.map(Term::new));
                self.vote(observed, observed.from.as_deref())
            }
            "vote_response" if VoteResponse::decode(bytes)?.granted => {
                self.vote(observed, observed.to.as_deref())
            }
            _ => Vec::new(),
        };
        let broken = findings.iter().filter(|finding| matches!(finding, Finding::Violation(_)));
        self.state.broken += broken.count() as u64;
        Ok(findings)
    }

    fn vote(&mut self, observed: &Observation, candidate: Option<&str>) -> Vec<Finding> {
        let (Some(term), Some(voter), Some(candidate)) = (observed.term, &observed.from, candidate)
        else {
            return Vec::new();
        };
        let broken = self.rules.vote(Term::new(term), voter, candidate);
        broken.into_iter().map(Finding::Violation).collect()
    }

    /// Handles an append entry that a leader broadcast.
    fn live(
        &mut self,
        now: Time,
        envelope: Envelope<'_>,
        entry: &AppendEntry,
        bytes: &Bytes,
    ) -> Vec<Finding> {
        let committed = self.rules.commit();
        let mut findings: Vec<_> =
            self.rules.live(entry).into_iter().map(Finding::Violation).collect();
        let observer = self.observer.get_or_insert_with(|| {
            self.state.first = entry.previous_index.next().get();
            Observer::begin(now, &self.name, entry)
        });
        match observer.observe(now, envelope, bytes) {
            Verdict::Accepted => {}
            Verdict::Refused(what) => {
                findings.push(Finding::Violation(Violation { rule: "refused", what }));
            }
            Verdict::Gap => {
                let (first, last) = (observer.status().last.index.next(), entry.previous_index);
                if first <= last {
                    self.state.lacks += last.since(first) + 1;
                    findings.push(Finding::Gap(first, last));
                }
                self.rules.forget_after(committed);
                *observer = Observer::begin(now, &self.name, entry);
                observer.observe(now, envelope, bytes);
            }
        }
        let status = observer.status();
        let leadership = status.leader.map(|leader| (status.term, leader));
        if leadership.is_some() && leadership != self.leadership {
            self.state.elections +=
                u64::from(self.leadership.is_some() || self.candidate_term.is_some());
            self.leadership = leadership;
            findings.push(Finding::NewLeader);
        }
        self.candidate_term = None;
        findings
    }
}
