//! One group of a recording: what its observer and the rules make of each message.

use bytes::Bytes;
use jetwake::ids::{GroupName, Index, PeerId, Term};
use jetwake::time::Time;
use jetwake::wire::{AppendEntry, VoteResponse, WireError};
use serde::Serialize;

use super::observer::{Observer, Verdict};
use super::rules::{Broken, Rules};
use crate::decode::{Heard, Said};

/// What a message brought to light.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// Its sender leads from now on.
    Leads,
    /// Records from the first to the last of these were not recorded.
    Lacks(Index, Index),
    /// A rule was broken.
    Broken(Broken),
}

/// How a group stands, and what became of it.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Stands {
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
    leads: Option<(Term, PeerId)>,
    /// The newest term in which somebody asked for votes since a leader was heard.
    asked: Option<Term>,
    stands: Stands,
}

impl Group {
    pub(super) fn new(name: GroupName) -> Self {
        Self {
            name,
            observer: None,
            rules: Rules::default(),
            leads: None,
            asked: None,
            stands: Stands::default(),
        }
    }

    /// How often a rule was broken.
    pub(super) const fn broken(&self) -> u64 {
        self.stands.broken
    }

    /// How it stands after this time.
    pub(super) fn stands(&mut self, now: Time) -> Stands {
        let mut stands = self.stands.clone();
        let led = self.leads.map(|(term, _)| term);
        stands.term = self.asked.max(led).unwrap_or_default().get();
        if let Some(observer) = &mut self.observer {
            observer.pass_time(now);
            let status = observer.status();
            let leader = status.leader.filter(|_| self.asked.is_none());
            stands.leader = leader.map(|leader| leader.to_string());
            stands.last = status.last.index.get();
            // It takes for committed what it began with.
            stands.commit = status.commit.min(self.rules.commit()).get();
        }
        stands
    }

    /// A message of the group, and what it says.
    pub(super) fn hear(
        &mut self,
        now: Time,
        heard: Heard<'_>,
        said: &Said,
        bytes: &Bytes,
    ) -> Result<Vec<Finding>, WireError> {
        let findings = match said.kind {
            _ if said.malformed => Vec::new(),
            "append_entry" => {
                let entry = AppendEntry::decode(bytes)?;
                match said.to.as_deref() {
                    Some("all") => self.live(now, heard, &entry, bytes),
                    _ => self.rules.catchup(&entry).into_iter().map(Finding::Broken).collect(),
                }
            }
            "vote_request" => {
                self.asked = self.asked.max(said.term.map(Term::new));
                self.vote(said, said.from.as_deref())
            }
            "vote_response" if VoteResponse::decode(bytes)?.granted => {
                self.vote(said, said.to.as_deref())
            }
            _ => Vec::new(),
        };
        let broken = findings.iter().filter(|finding| matches!(finding, Finding::Broken(_)));
        self.stands.broken += broken.count() as u64;
        Ok(findings)
    }

    fn vote(&mut self, said: &Said, candidate: Option<&str>) -> Vec<Finding> {
        let (Some(term), Some(voter), Some(candidate)) = (said.term, &said.from, candidate) else {
            return Vec::new();
        };
        let broken = self.rules.vote(Term::new(term), voter, candidate);
        broken.into_iter().map(Finding::Broken).collect()
    }

    /// An append entry that a leader sends to all.
    fn live(
        &mut self,
        now: Time,
        heard: Heard<'_>,
        entry: &AppendEntry,
        bytes: &Bytes,
    ) -> Vec<Finding> {
        let committed = self.rules.commit();
        let mut findings: Vec<_> =
            self.rules.live(entry).into_iter().map(Finding::Broken).collect();
        let observer = self.observer.get_or_insert_with(|| {
            self.stands.first = entry.previous_index.next().get();
            Observer::begin(now, &self.name, entry)
        });
        match observer.hear(now, heard, bytes) {
            Verdict::Fine => {}
            Verdict::Refused(what) => {
                findings.push(Finding::Broken(Broken { rule: "refused", what }));
            }
            Verdict::Lacks => {
                let (first, last) = (observer.status().last.index.next(), entry.previous_index);
                if first <= last {
                    self.stands.lacks += last.since(first) + 1;
                    findings.push(Finding::Lacks(first, last));
                }
                self.rules.forget_behind(committed);
                *observer = Observer::begin(now, &self.name, entry);
                observer.hear(now, heard, bytes);
            }
        }
        let status = observer.status();
        let leads = status.leader.map(|leader| (status.term, leader));
        if leads.is_some() && leads != self.leads {
            self.stands.elections += u64::from(self.leads.is_some() || self.asked.is_some());
            self.leads = leads;
            findings.push(Finding::Leads);
        }
        self.asked = None;
        findings
    }
}
