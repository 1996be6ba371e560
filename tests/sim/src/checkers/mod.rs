//! The rules that must always hold, one in each file. Most check every command before it is
//! performed. The others run at the end, after the faults.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use hashbrown::HashMap;
use jetwake::command::{Command, LogChange, Report, Role};
use jetwake::ids::{GroupId, GroupName, Index, PeerId, Term};
use jetwake::limits::Limits;
use jetwake::status::Status;
use jetwake::subject::Subject;
use jetwake::time::Time;
use rustc_hash::FxBuildHasher;

use self::committed_stays::touched;
use crate::disk::Disk;
use crate::ledger::{GroupLedger, Ledger};
use crate::log::Log;
use crate::network::Machine;

pub(crate) mod acked_kept;
mod applied_identical;
pub(crate) mod as_the_log_says;
pub(crate) mod batches_whole;
pub(crate) mod budget_at_zero;
mod catchup_window;
pub(crate) mod committed_stays;
pub(crate) mod consumer_floors;
pub(crate) mod copies;
pub(crate) mod dedupe_kept;
pub(crate) mod deletes_identical;
pub(crate) mod delivery;
mod differences_have_cause;
mod durability_order;
mod elected_by_members;
pub(crate) mod erased_for_cause;
pub(crate) mod extensions;
mod halt_for_cause;
mod impaired_are_silent;
mod indexes_in_order;
pub(crate) mod key_history;
mod leader_complete;
mod leader_only_appends;
mod leaders_records;
pub(crate) mod linearizable;
mod log_matching;
mod members_of_the_log;
mod memory_bounded;
pub(crate) mod no_duplicates;
mod one_change_at_a_time;
mod one_leader;
mod one_vote;
mod own_term_first;
mod quorum_before_ack;
pub(crate) mod refused_for_cause;
pub(crate) mod removals;
pub(crate) mod replicas_identical;
mod roles;
pub(crate) mod schedules;
pub(crate) mod survival;
mod vote_binds;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The simulated time.
    pub at: Time,
    /// The name of the rule.
    pub rule: &'static str,
    /// A description of the violation.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.rule, self.at, self.what)
    }
}

/// An observation for the checkers.
#[derive(Debug)]
pub(crate) enum Seen<'a> {
    /// A process has opened a group.
    Started { group: GroupId },
    /// A node has issued a command, which is not performed yet.
    Commanded(&'a Command),
    /// A log change has become durable.
    Durable { group: GroupId, change: &'a LogChange },
    /// A periodic sample of a group's status.
    Stands { group: GroupId, status: &'a Status },
    /// A node acknowledges the publish with this `Nats-Msg-Id`.
    Acknowledged { group: GroupId, message: &'a Bytes },
}

/// A kind of observation. Each checker subscribes to some kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sight {
    Started,
    /// A response to an append entry or a vote request.
    Answers,
    /// Any other message.
    Sends,
    /// A log write.
    Writes,
    /// A store write, or entries for a plain state machine.
    Applies,
    Reports,
    /// Any other command.
    Others,
    Durable,
    /// A sample of the status.
    Stands,
    Acknowledged,
}

impl Seen<'_> {
    pub(crate) fn sight(&self) -> Sight {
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

    /// The group that it concerns, if that is known.
    pub(crate) fn group(&self, inboxes: &Inboxes) -> Option<GroupId> {
        match self {
            Self::Started { group }
            | Self::Durable { group, .. }
            | Self::Stands { group, .. }
            | Self::Acknowledged { group, .. }
            | Self::Commanded(
                Command::Write { group, .. }
                | Command::Store { group, .. }
                | Command::Apply { group, .. },
            ) => Some(*group),
            Self::Commanded(Command::Report { group, .. }) => *group,
            Self::Commanded(Command::Send { subject, .. }) if Inboxes::may_have(subject) => {
                inboxes.of_entries(subject).or(inboxes.of_votes(subject).map(|(group, _)| group))
            }
            Self::Commanded(_) => None,
        }
    }

    /// The group, index and record of an append to a log.
    fn append(&self) -> Option<(GroupId, Index, &Bytes)> {
        let Self::Commanded(Command::Write { group, change, .. }) = self else { return None };
        let LogChange::Append { index, record } = change else { return None };
        Some((*group, *index, record))
    }

    /// The group and the last index of a store write, or of entries for a plain state machine.
    fn apply(&self) -> Option<(GroupId, Index)> {
        match self {
            Self::Commanded(Command::Store { group, mark, .. }) => Some((*group, touched(mark))),
            Self::Commanded(Command::Apply { group, index, .. }) => Some((*group, *index)),
            _ => None,
        }
    }

    /// A report about a group.
    fn report(&self) -> Option<(GroupId, &Report)> {
        let Self::Commanded(Command::Report { group, report }) = self else { return None };
        Some(((*group)?, report))
    }

    /// The group and the term in which a node reports that it has become the leader.
    fn election(&self) -> Option<(GroupId, Term)> {
        let (group, Report::Role { role: Role::Leader, term, .. }) = self.report()? else {
            return None;
        };
        Some((group, *term))
    }
}

/// The state of the cluster that checkers can read.
#[derive(Debug)]
pub(crate) struct Scene<'a> {
    pub peers: &'a [PeerId],
    pub disks: &'a [Disk],
    /// Each machine's number of starts and crashes.
    pub incarnations: &'a [u32],
    pub ledger: &'a Ledger,
    pub inboxes: &'a Inboxes,
}

impl Scene<'_> {
    /// A group's ledger, and its log on one machine.
    fn log(&self, machine: Machine, group: GroupId) -> Option<(&GroupLedger, &Log)> {
        self.ledger.group(group).zip(self.disks[machine.0].log(group))
    }
}

/// A rule that is checked during a run.
pub(crate) trait Checker: fmt::Debug {
    /// The rule's name.
    fn rule(&self) -> &'static str;

    /// The kinds of observation that it receives.
    fn sights(&self) -> &'static [Sight];

    /// Checks an observation on a machine, and describes any violation.
    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String>;
}

/// A [`Checker`] whose name and subscriptions are constants.
trait Rule: fmt::Debug {
    const NAME: &str;
    const SIGHTS: &[Sight];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String>;
}

impl<T: Rule> Checker for T {
    fn rule(&self) -> &'static str {
        T::NAME
    }

    fn sights(&self) -> &'static [Sight] {
        T::SIGHTS
    }

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, scene: &Scene<'_>) -> Result<(), String> {
        Rule::see(self, machine, seen, scene)
    }
}

/// All rules that are checked during a run.
#[derive(Debug)]
pub(crate) struct Checkers {
    all: Vec<Box<dyn Checker>>,
    /// The indexes of the checkers for each [`Sight`].
    subscribers: [Vec<usize>; Sight::Acknowledged as usize + 1],
}

impl Checkers {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self::of(all(limits))
    }

    /// The rules that a loss suspends.
    pub(crate) fn of_one_history(limits: &Limits) -> Self {
        Self::of(all(limits).into_iter().filter(|it| !DESPITE_LOSS.contains(&it.rule())).collect())
    }

    fn of(all: Vec<Box<dyn Checker>>) -> Self {
        let mut checkers = Self { all, subscribers: Default::default() };
        for (place, checker) in checkers.all.iter().enumerate() {
            for sight in checker.sights() {
                checkers.subscribers[*sight as usize].push(place);
            }
        }
        checkers
    }

    /// Passes an observation to its checkers, and returns the violated rules with descriptions.
    pub(crate) fn see(
        &mut self,
        machine: Machine,
        seen: &Seen<'_>,
        scene: &Scene<'_>,
    ) -> Vec<(&'static str, String)> {
        self.see_some(machine, seen, scene, false)
    }

    /// Like [`see`](Self::see). A group that `is_lossy` is held only to [`DESPITE_LOSS`].
    pub(crate) fn see_some(
        &mut self,
        machine: Machine,
        seen: &Seen<'_>,
        scene: &Scene<'_>,
        is_lossy: bool,
    ) -> Vec<(&'static str, String)> {
        let mut broken = Vec::new();
        for place in &self.subscribers[seen.sight() as usize] {
            let checker = &mut self.all[*place];
            if (!is_lossy || DESPITE_LOSS.contains(&checker.rule()))
                && let Err(what) = checker.see(machine, seen, scene)
            {
                broken.push((checker.rule(), what));
            }
        }
        broken
    }
}

/// The rules that also hold in a group that has lost committed records.
const DESPITE_LOSS: [&str; 8] = [
    catchup_window::CatchupWindow::NAME,
    differences_have_cause::DifferencesHaveCause::NAME,
    durability_order::DurabilityOrder::NAME,
    halt_for_cause::HaltForCause::NAME,
    impaired_are_silent::ImpairedAreSilent::NAME,
    leader_only_appends::LeaderOnlyAppends::NAME,
    memory_bounded::MemoryBounded::NAME,
    quorum_before_ack::QuorumBeforeAck::NAME,
];

/// Whether a violation is the vote of an impaired member, for which it may have a permit.
pub(crate) fn is_impaired_vote(rule: &str, seen: &Seen<'_>, inboxes: &Inboxes) -> bool {
    rule == impaired_are_silent::ImpairedAreSilent::NAME
        && matches!(seen, Seen::Commanded(Command::Send { subject, .. }) if inboxes.of_votes(subject).is_some())
}

/// Whether a rule forbids the reports of rollbacks and forks, which a restore may justify.
pub(crate) fn forbids_rollbacks(rule: &str) -> bool {
    rule == halt_for_cause::HaltForCause::NAME
}

fn all(limits: &Limits) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(one_leader::OneLeader::default()),
        Box::new(one_vote::OneVote::default()),
        Box::new(leader_complete::LeaderComplete),
        Box::new(leader_only_appends::LeaderOnlyAppends::default()),
        Box::new(log_matching::LogMatching),
        Box::new(committed_stays::CommittedStays),
        Box::new(applied_identical::AppliedIdentical::default()),
        Box::new(durability_order::DurabilityOrder),
        Box::new(quorum_before_ack::QuorumBeforeAck),
        Box::new(indexes_in_order::IndexesInOrder::default()),
        Box::new(catchup_window::CatchupWindow::new(limits)),
        Box::new(memory_bounded::MemoryBounded::new(limits)),
        Box::new(impaired_are_silent::ImpairedAreSilent),
        Box::new(halt_for_cause::HaltForCause),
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

/// Maps reply subjects to their group and kind of request, as learned from the requests.
#[derive(Debug, Default)]
pub(crate) struct Inboxes {
    names: BTreeMap<Bytes, GroupId>,
    entries: HashMap<Subject, GroupId, FxBuildHasher>,
    votes: HashMap<Subject, (GroupId, Machine), FxBuildHasher>,
}

impl Inboxes {
    /// Whether a subject may be the inbox for responses to append entries or vote requests.
    pub(crate) fn may_have(subject: &Subject) -> bool {
        subject.as_bytes().starts_with(b"$NRG.R.")
    }

    pub(crate) fn add_group(&mut self, group: GroupId, name: &str) {
        self.names.insert(Bytes::copy_from_slice(name.as_bytes()), group);
    }

    /// Notes the reply subject of a message that a machine sends.
    pub(crate) fn learn(&mut self, machine: Machine, subject: &Subject, reply: Option<&Subject>) {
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

    pub(crate) fn group(&self, name: &GroupName) -> Option<GroupId> {
        self.names.get(name.as_str().as_bytes()).copied()
    }

    /// The group whose append entries have this subject.
    fn of_append_subject(&self, subject: &Subject) -> Option<GroupId> {
        self.names.get(subject.as_bytes().strip_prefix(b"$NRG.AE.")?).copied()
    }

    /// The group whose append responses go to this inbox.
    pub(crate) fn of_entries(&self, subject: &Subject) -> Option<GroupId> {
        self.entries.get(subject).copied()
    }

    /// The group and the candidate whose vote responses go to this inbox.
    pub(crate) fn of_votes(&self, subject: &Subject) -> Option<(GroupId, Machine)> {
        self.votes.get(subject).copied()
    }
}

#[cfg(test)]
pub(crate) mod stage;
