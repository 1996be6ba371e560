//! One group of a recording: what its observer and the rules make of each message.

use bytes::Bytes;
use jetwake::ids::{GroupName, Index, PeerId, Term};
use jetwake::time::Time;
use jetwake::wire::{AppendEntry, VoteResponse, WireError};
use serde::Serialize;

use super::observer::{Observer, Verdict};
use super::rules::{Rules, Violation};
use crate::decode::{Envelope, Observation};

/// What a message brought to light.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Its sender leads from now on.
    NewLeader,
    /// Records from the first to the last of these were not recorded.
    Gap(Index, Index),
    /// A rule was broken.
    Violation(Violation),
}

/// How a group stands, and what became of it.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct GroupState {
    /// Who leads, if somebody does who is heard.
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    /// How often somebody was elected.
    pub(super) elections: u64,
    /// The first record that could be heard: what came before was there when the recording began.
    pub(super) first: u64,
    pub(super) last: u64,
    pub(super) commit: u64,
    /// How many records from the first to the last were not recorded.
    pub(super) lacks: u64,
    /// How often a rule was broken.
    pub(super) broken: u64,
}

/// The group.
pub(super) struct Group {
    name: GroupName,
    /// None until its leader is heard, who says where the log is.
    observer: Option<Observer>,
    rules: Rules,
    leadership: Option<(Term, PeerId)>,
    /// The newest term in which somebody asked for votes since a leader was heard.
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

    /// How often a rule was broken.
    pub(super) const fn broken(&self) -> u64 {
        self.state.broken
    }

    /// How it stands after this time.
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
            // It takes for committed what it began with.
            state.commit = status.commit.min(self.rules.commit()).get();
        }
        state
    }

    /// A message of the group, and what it says.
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

    /// An append entry that a leader sends to all.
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
