//! What must always hold, one rule a file. Most look at every command before it is performed; the
//! others look at the end, when the faults are over.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use hashbrown::HashMap;
use jetwake::command::{Command, LogChange};
use jetwake::event::Opened;
use jetwake::ids::{GroupId, GroupName, PeerId};
use jetwake::limits::Limits;
use jetwake::raft::Status;
use jetwake::subject::Subject;
use jetwake::time::Time;
use rustc_hash::FxBuildHasher;

use crate::disk::Disk;
use crate::ledger::Ledger;
use crate::network::Machine;

pub mod acked_kept;
mod applied_alike;
pub mod as_the_log_says;
mod aside_for_cause;
pub mod batches_whole;
pub mod budget_at_zero;
mod catchup_window;
pub(crate) mod committed_stays;
pub mod consumer_floors;
pub(crate) mod copies;
pub mod dedupe_kept;
pub mod deletes_identical;
pub(crate) mod delivery;
mod differences_have_cause;
mod durability_order;
mod elected_by_members;
pub mod erased_for_cause;
mod impaired_are_silent;
mod indexes_in_order;
pub(crate) mod key_history;
mod leader_complete;
mod leader_only_appends;
mod leaders_records;
pub mod linearizable;
mod log_matching;
mod members_of_the_log;
mod memory_bounded;
pub mod no_duplicates;
mod one_change_at_a_time;
mod one_leader;
mod one_vote;
mod own_term_first;
mod quorum_before_ack;
pub mod refused_for_cause;
pub(crate) mod removals;
pub mod replicas_identical;
mod roles;
mod vote_binds;

/// A rule that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// When, in true time.
    pub at: Time,
    /// The rule.
    pub rule: &'static str,
    /// What happened.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.rule, self.at, self.what)
    }
}

/// Something that a checker looks at.
#[derive(Debug)]
pub enum Seen<'a> {
    /// A process started and found this on its disk.
    Started {
        /// The group that the disk belongs to.
        group: GroupId,
        /// What it found.
        opened: &'a Opened,
    },
    /// A process asks for something; it is not done yet.
    Commanded(&'a Command),
    /// A change of a log became durable.
    Durable {
        /// Whose log.
        group: GroupId,
        /// The change.
        change: &'a LogChange,
    },
    /// Now and then: how a group stands in a process.
    Stands {
        /// The group.
        group: GroupId,
        /// What the node says of it.
        status: &'a Status,
    },
    /// A process tells a client that its message is stored.
    Acknowledged {
        /// The stream's group.
        group: GroupId,
        /// The `Nats-Msg-Id`.
        message: &'a Bytes,
    },
}

/// A kind of thing that is seen: every rule says which kinds it looks at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sight {
    /// A process started.
    Started,
    /// It answers an append entry or a question for a vote.
    Answers,
    /// It sends any other message.
    Sends,
    /// It asks for a change of a log.
    Writes,
    /// It applies something: to a store, or by the machine of a plain group.
    Applies,
    /// It says what a person may want to know, such as its role.
    Reports,
    /// It asks for anything else.
    Others,
    /// A change of a log became durable.
    Durable,
    /// How a group stands.
    Stands,
    /// A client is told that its message is stored.
    Acknowledged,
}

impl Seen<'_> {
    /// What kind of thing it is.
    pub fn sight(&self) -> Sight {
        match self {
            Self::Started { .. } => Sight::Started,
            Self::Commanded(command) => match command {
                Command::Send { subject, .. } if Inboxes::may_have(subject) => Sight::Answers,
                Command::Send { .. } => Sight::Sends,
                Command::Write { .. } => Sight::Writes,
                Command::Store { .. } | Command::Apply { .. } => Sight::Applies,
                Command::Report { .. } => Sight::Reports,
                _ => Sight::Others,
            },
            Self::Durable { .. } => Sight::Durable,
            Self::Stands { .. } => Sight::Stands,
            Self::Acknowledged { .. } => Sight::Acknowledged,
        }
    }
}

/// What a checker may know beside what it sees.
#[derive(Debug)]
pub struct Scene<'a> {
    /// Each machine's peer id.
    pub peers: &'a [PeerId],
    /// Each machine's disk.
    pub disks: &'a [Disk],
    /// Each machine's count of starts and crashes.
    pub incarnations: &'a [u32],
    /// What is durable where.
    pub ledger: &'a Ledger,
    /// Whose inbox is whose.
    pub inboxes: &'a Inboxes,
}

/// A rule that is checked while things happen.
pub trait Checker: fmt::Debug {
    /// The rule's name.
    fn rule(&self) -> &'static str;

    /// What it looks at; it is shown nothing else.
    fn sights(&self) -> &'static [Sight];

    /// Looks at what happens on a machine.
    ///
    /// # Errors
    /// How the rule is broken.
    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String>;
}

/// Every rule that is checked while things happen.
#[derive(Debug)]
pub struct Checkers {
    all: Vec<Box<dyn Checker>>,
    /// Who looks at each [`Sight`].
    lookers: [Vec<usize>; Sight::Acknowledged as usize + 1],
}

impl Checkers {
    /// Every rule, for nodes with these limits.
    pub fn new(limits: &Limits) -> Self {
        let mut checkers = Self { all: all(limits), lookers: Default::default() };
        for (place, checker) in checkers.all.iter().enumerate() {
            for sight in checker.sights() {
                checkers.lookers[*sight as usize].push(place);
            }
        }
        checkers
    }

    /// Lets everybody look who looks at such things: the rules that are broken, and how.
    pub fn see(
        &mut self,
        machine: Machine,
        seen: &Seen<'_>,
        scene: &Scene<'_>,
    ) -> Vec<(&'static str, String)> {
        let mut broken = Vec::new();
        for place in &self.lookers[seen.sight() as usize] {
            let checker = &mut self.all[*place];
            if let Err(what) = checker.see(machine, seen, scene) {
                broken.push((checker.rule(), what));
            }
        }
        broken
    }
}

fn all(limits: &Limits) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(one_leader::OneLeader::default()),
        Box::new(one_vote::OneVote::default()),
        Box::new(leader_complete::LeaderComplete),
        Box::new(leader_only_appends::LeaderOnlyAppends::default()),
        Box::new(log_matching::LogMatching),
        Box::new(committed_stays::CommittedStays),
        Box::new(applied_alike::AppliedAlike::default()),
        Box::new(durability_order::DurabilityOrder),
        Box::new(quorum_before_ack::QuorumBeforeAck),
        Box::new(indexes_in_order::IndexesInOrder::default()),
        Box::new(catchup_window::CatchupWindow::new(limits)),
        Box::new(memory_bounded::MemoryBounded::new(limits)),
        Box::new(impaired_are_silent::ImpairedAreSilent),
        Box::new(aside_for_cause::AsideForCause),
        Box::new(leaders_records::LeadersRecords::default()),
        Box::new(own_term_first::OwnTermFirst::default()),
        Box::new(vote_binds::VoteBinds::default()),
        Box::new(elected_by_members::ElectedByMembers::default()),
        Box::new(members_of_the_log::MembersOfTheLog),
        Box::new(one_change_at_a_time::OneChangeAtATime),
        Box::new(batches_whole::BatchesWhole),
        Box::new(differences_have_cause::DifferencesHaveCause),
    ]
}

/// Which group and which question an inbox belongs to, learned from the questions.
#[derive(Debug, Default)]
pub struct Inboxes {
    names: BTreeMap<Bytes, GroupId>,
    entries: HashMap<Subject, GroupId, FxBuildHasher>,
    votes: HashMap<Subject, (GroupId, Machine), FxBuildHasher>,
}

impl Inboxes {
    /// Whether a subject may be an inbox for answers to append entries or to questions for votes.
    pub fn may_have(subject: &Subject) -> bool {
        subject.as_bytes().starts_with(b"$NRG.R.")
    }

    /// A group's name stands in its subjects.
    pub fn add_group(&mut self, group: GroupId, name: &str) {
        self.names.insert(Bytes::copy_from_slice(name.as_bytes()), group);
    }

    /// Learns from a message that is sent.
    pub fn learn(&mut self, machine: Machine, subject: &Subject, reply: Option<&Subject>) {
        let Some(reply) = reply else { return };
        let group = |prefix: &[u8]| {
            subject.as_bytes().strip_prefix(prefix).and_then(|name| self.names.get(name)).copied()
        };
        if let Some(group) = group(b"$NRG.V.") {
            if !self.votes.contains_key(reply) {
                self.votes.insert(reply.clone(), (group, machine));
            }
        } else if let Some(group) = group(b"$NRG.AE.")
            && !self.entries.contains_key(reply)
        {
            self.entries.insert(reply.clone(), group);
        }
    }

    /// The group of this name.
    pub fn group(&self, name: &GroupName) -> Option<GroupId> {
        self.names.get(name.as_str().as_bytes()).copied()
    }

    /// The group whose append entries are answered there.
    pub fn of_entries(&self, subject: &Subject) -> Option<GroupId> {
        self.entries.get(subject).copied()
    }

    /// The group and the candidate whose vote requests are answered there.
    pub fn of_votes(&self, subject: &Subject) -> Option<(GroupId, Machine)> {
        self.votes.get(subject).copied()
    }
}

#[cfg(test)]
pub(crate) mod stage;
