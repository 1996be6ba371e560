//! Recovery of a member whose disk may have lost votes or acknowledged records.
//!
//! Such a member is *impaired*. It does not vote, campaign or acknowledge, and so counts towards no
//! quorum, until it has recovered
//!
//! 1. its votes: every other member has reported its term since this member started. The member
//!    grants no vote in those terms, and from then on ignores leaders of older terms;
//! 2. its records: its disk holds either a record from a term higher than any in which it voted or
//!    acknowledged, or the entire log of a leader whose term is at least that high, as of a time
//!    after this member started.
//!
//! A member that knows which records are corrupt first tries `log_repair`, and a group's only member
//! follows `sole_recovery`.
//!
//! If a census finds a log with every committed record, an impaired member that has recovered its
//! votes grants them by the end of that log.
//!
//! In a self-managed group, a server that the leader's whole log does not name as a member needs
//! the terms of a majority only, so that it can replace a member that is down.
//!
//! `docs/design/recovery.md` explains why this suffices. The loss is recorded on disk before
//! anything is discarded, and stays recorded until the member is intact, so a crash restarts the
//! recovery.

mod log_repair;
mod record_server;

pub(super) use log_repair::Evidence;
pub(super) use record_server::RecordServer;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::{Env, Log, Position, View};
use crate::command::{LogChange, Report};
use crate::event::{Damage, Damaged, Impairment, Loss, RecoveryStatus};
use crate::ids::{Index, PeerId, Term};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::time::Time;
use crate::wire::AppendEntry;
use crate::wire::control::recovery::Condition;
use log_repair::UnreadTail;

/// Whether a member's disk can be trusted to hold its votes and acknowledged records.
#[derive(Debug, Default)]
enum RecoveryState {
    /// The disk holds every vote and every acknowledged record.
    #[default]
    Intact,
    /// The disk is empty. The member probes the others: if theirs are empty too, the group is new.
    Blank(TermProbe),
    /// The disk may have lost votes or acknowledged records.
    Impaired(Impairment, Repair),
}

/// The phase of an impaired member's recovery.
#[derive(Debug)]
enum Repair {
    /// The member asks every other member for its term. Meanwhile it stores records, but does not
    /// treat its log as complete.
    Probing(TermProbe),
    /// The member fetches a leader's records. It has not voted or acknowledged in any term after
    /// `promised`. If `by_majority`, not all members reported their term, which is enough only if
    /// the members stay the same up to the end of the leader's log.
    Fetching { promised: Term, leader_end: Option<LeaderLogEnd>, by_majority: bool },
}

/// The end of a leader's log at a time after this member started. It cannot be stale, because the
/// leader sent it to a newly created inbox.
#[derive(Clone, Copy, Debug)]
struct LeaderLogEnd {
    end: Position,
    /// The leader's term.
    term: Term,
}

/// A query to every other member for its term and for whether its log is empty.
#[derive(Debug, Default)]
struct TermProbe {
    responses: SortedMap<PeerId, Term>,
    /// The time at which the members that have not responded are probed again.
    retry_at: Time,
    /// Whether another member has probed meanwhile, and so has lost its votes too.
    is_mutual: bool,
}

impl RecoveryState {
    const fn probe(&self) -> Option<&TermProbe> {
        match self {
            Self::Blank(probe) | Self::Impaired(_, Repair::Probing(probe)) => Some(probe),
            _ => None,
        }
    }

    const fn probe_mut(&mut self) -> Option<&mut TermProbe> {
        match self {
            Self::Blank(probe) | Self::Impaired(_, Repair::Probing(probe)) => Some(probe),
            _ => None,
        }
    }
}

/// A group's bootstrap history, as known before this server's member is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Founding {
    /// Nothing: the assigned members may have changed since the group was created.
    #[default]
    Unknown,
    /// The group was created with the given members, and this server was assigned later.
    WithOthers,
    /// The group was created with the given members, which include this server.
    WithThis,
    /// Like `WithThis`, and this server has never voted or acknowledged in the group, so an empty
    /// disk has lost nothing.
    New,
}

impl Founding {
    /// Whether this is an initial member. An intact initial member has lost no record, even if its
    /// log is empty.
    pub(super) const fn is_initial_member(self) -> bool {
        matches!(self, Self::WithThis | Self::New)
    }
}

/// The point since which a member has been intact.
#[derive(Clone, Copy, Debug)]
pub(super) enum IntactSince {
    /// Since startup, when this was the last record. The entire log was read then.
    Start(Index),
    /// Since it recovered, when this was the last record.
    Repair(Index),
}

/// The state that a member loses with an unreadable part of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostState {
    Votes,
    Records,
    Everything,
}

/// What a member's disk has lost, and how far its recovery has come.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    state: RecoveryState,
    /// The records from a corrupt one on, while they are being repaired.
    tail: Option<Box<UnreadTail>>,
    /// The point since which this member has been intact without interruption.
    intact_since: Option<IntactSince>,
    /// The damage found at startup.
    found: Vec<Damage>,
    /// The end by which this member votes while it is impaired: that of a log with every committed
    /// record, or of its own before it discarded corrupt records.
    voting_end: Option<Box<Position>>,
    /// Whether several members have lost their votes, and no leader has made contact since.
    skips_terms: bool,
    /// The members that have asked for terms while this one was impaired.
    probers: SortedSet<PeerId>,
    /// Whether a quorum has lost its votes, so that even the current leader may have been deposed.
    has_forgetful_quorum: bool,
}

impl Recovery {
    /// Initializes the recovery state from the persisted one. `empty` is whether the disk holds
    /// nothing else.
    pub(super) fn init(&mut self, standing: RecoveryStatus, empty: bool) {
        self.state = match standing {
            RecoveryStatus::Unknown if empty => RecoveryState::Blank(TermProbe::default()),
            RecoveryStatus::Impaired(impairment) => {
                let repair = match impairment.lost {
                    Loss::Records { promised } => {
                        Repair::Fetching { promised, leader_end: None, by_majority: false }
                    }
                    Loss::Votes | Loss::Everything => Repair::Probing(TermProbe::default()),
                };
                RecoveryState::Impaired(impairment, repair)
            }
            RecoveryStatus::Whole | RecoveryStatus::Rejoining | RecoveryStatus::Unknown => {
                RecoveryState::Intact
            }
        };
    }

    pub(super) const fn is_intact(&self) -> bool {
        matches!(self.state, RecoveryState::Intact) && self.tail.is_none()
    }

    pub(super) const fn is_blank(&self) -> bool {
        matches!(self.state, RecoveryState::Blank(_))
    }

    /// Whether the only loss is that of an empty disk, in a group that has run before.
    pub(super) fn is_of_empty_disk(&self) -> bool {
        matches!(&self.state, RecoveryState::Impaired(it, _) if it.is_of_empty_disk())
    }

    /// Whether the log may have left the group's history, so that no leader can repair it.
    pub(crate) fn is_forked(&self) -> bool {
        matches!(&self.state, RecoveryState::Impaired(it, _) if it.is_of_fork())
    }

    /// Whether the log is forked, or its disk went back in time.
    pub(crate) fn went_back(&self) -> bool {
        self.impairment().is_some_and(|found| found.is_of_fork() || found.is_of_restore())
    }

    pub(crate) const fn impairment(&self) -> Option<&Impairment> {
        match &self.state {
            RecoveryState::Impaired(impairment, _) => Some(impairment),
            _ => None,
        }
    }

    /// Whether an operator has declared that the disk was restored.
    pub(crate) fn is_declared(&self) -> bool {
        self.impairment().is_some_and(|found| found.has(Impairment::DECLARED))
    }

    /// Whether the replica may be set aside without further consent.
    pub(crate) fn is_expendable(&self) -> bool {
        self.is_declared()
            || self.impairment().is_some_and(|found| found.has(Impairment::EXPENDABLE))
    }

    /// Whether the member has its votes, and still lacks records that its disk once had.
    pub(super) fn lacks_records(&self) -> bool {
        matches!(self.state, RecoveryState::Impaired(_, Repair::Fetching { .. }))
            && !self.is_of_empty_disk()
    }

    pub(crate) fn found(&self) -> &[Damage] {
        &self.found
    }

    pub(super) const fn set_intact_since(&mut self, since: Option<IntactSince>) {
        self.intact_since = since;
    }

    /// Whether this member has been impaired since it started.
    pub(crate) fn was_impaired(&self) -> bool {
        match self.intact_since {
            Some(IntactSince::Repair(last)) => last > Index::ZERO,
            since => since.is_none(),
        }
    }

    pub(super) fn may_have_forgotten(&self, dispatched: Index) -> Option<Index> {
        match self.intact_since? {
            IntactSince::Start(last) => Some(last),
            IntactSince::Repair(last) => (dispatched >= last).then_some(last),
        }
    }

    /// Whether a candidate may get a vote. A member that repairs its log still knows where it ends.
    pub(super) fn may_vote(&self, is_member: bool) -> bool {
        matches!(self.state, RecoveryState::Intact)
            || self.voting_end.as_ref().is_some_and(|end| end.index > Index::ZERO || is_member)
    }

    /// The end of the log that a candidate's must reach to get this member's vote.
    pub(super) fn voting_end(&self, log: &Log) -> Position {
        self.voting_end.as_ref().map_or_else(|| self.stored_end(log), |end| **end)
    }

    pub(crate) fn stored_end(&self, log: &Log) -> Position {
        self.tail.as_ref().map_or(log.last(), |tail| tail.end)
    }

    /// Makes an impaired member vote by `end`. Returns whether it is impaired.
    pub(super) fn vote_by(&mut self, end: Position) -> bool {
        let is_impaired = matches!(self.state, RecoveryState::Impaired(..)) || self.tail.is_some();
        self.voting_end = is_impaired.then(|| end.into());
        is_impaired
    }

    pub(super) fn vote_for_any_member(&mut self) {
        if let RecoveryState::Impaired(_, Repair::Fetching { by_majority: false, .. }) = self.state
        {
            self.voting_end.get_or_insert_default();
        }
    }

    /// Whether an intact member's log is empty, or the disk never held anything.
    pub(super) fn is_empty(&self, log: &Log) -> bool {
        let has_all = matches!(self.state, RecoveryState::Intact);
        self.is_blank() || has_all && self.voting_end(log).index == Index::ZERO
    }

    /// Marks this member as impaired. The loss is persisted before any other change to the disk.
    pub(super) fn impair(&mut self, env: &mut Env<'_>, lost: LostState, found: Vec<Damage>) {
        let Env { out, view, .. } = env;
        self.voting_end = None;
        let is_mutual = self.state.probe().is_some_and(|probe| probe.is_mutual);
        // A loss that was not repaired before the process stopped still applies.
        let (before, known) = match core::mem::take(&mut self.state) {
            RecoveryState::Impaired(Impairment { lost, found }, _) => (Some(lost), found),
            RecoveryState::Blank(_) => (Some(Loss::Everything), Vec::new()),
            RecoveryState::Intact => (None, Vec::new()),
        };
        let term = view.promised.max(view.log.last().term);
        let lost = match (before, lost) {
            (None, LostState::Records) => Loss::Records { promised: term },
            (Some(Loss::Records { promised }), LostState::Records) => {
                Loss::Records { promised: promised.max(term) }
            }
            (None | Some(Loss::Votes), LostState::Votes) => Loss::Votes,
            _ => Loss::Everything,
        };
        self.found.extend_from_slice(&found);
        self.found.truncate(Impairment::DAMAGES);
        let mut impairment = Impairment { lost, found: known };
        impairment.add(found);
        let standing = RecoveryStatus::Impaired(impairment.clone());
        out.write(view.group, LogChange::Standing(standing.clone()));
        out.report(view.group, Report::Impaired(impairment));
        self.init(standing, false);
        if let Some(probe) = self.state.probe_mut() {
            probe.is_mutual = is_mutual;
        }
    }

    pub(super) fn lose_records(&mut self, env: &mut Env<'_>, damage: Damage) {
        self.impair(env, LostState::Records, vec![damage]);
    }

    /// Remembers damage on which no vote or ack depends, and returns its report.
    pub(super) fn note_damage(&mut self, damaged: Damaged) -> Report {
        if self.found.len() < Impairment::DAMAGES && !self.found.contains(damaged.damage()) {
            self.found.push(damaged.damage().clone());
        }
        Report::Damaged(damaged)
    }

    pub(super) fn excuse_empty_disk(&mut self) {
        self.found.retain(|damage| damage.file != Impairment::EMPTY_DISK);
    }

    /// Terms from a majority of the previous members prove nothing, so the probe starts again.
    pub(super) fn members_changed(&mut self) {
        if let RecoveryState::Impaired(_, repair @ Repair::Fetching { by_majority: true, .. }) =
            &mut self.state
        {
            *repair = Repair::Probing(TermProbe::default());
        }
    }

    /// The time of the next probe, if one is in progress.
    pub(super) fn next_probe(&self) -> Option<Time> {
        self.state.probe().map(|probe| probe.retry_at)
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.next_probe().into_iter().chain(self.tail().and_then(UnreadTail::deadline)).min()
    }

    /// Schedules the next probe, and returns the members that have not reported their term.
    pub(super) fn probe(&mut self, retry_at: Time, others: &[PeerId]) -> Option<Arc<[PeerId]>> {
        let probe = self.state.probe_mut()?;
        probe.retry_at = retry_at;
        Some(others.iter().copied().filter(|peer| !probe.responses.contains_key(peer)).collect())
    }

    /// Notes a peer's term. Returns whether a probe now has the terms of all that are `needed`.
    pub(super) fn note_term(&mut self, peer: PeerId, term: Term, needed: &[PeerId]) -> bool {
        let Some(probe) = self.state.probe_mut() else { return false };
        probe.responses.insert(peer, term);
        needed.iter().all(|peer| probe.responses.contains_key(peer))
    }

    /// Notes another member's probe. Returns whether this member should repeat its own at once,
    /// so that the other learns of both losses before it has all responses.
    pub(super) fn note_probe(&mut self, peer: PeerId) -> bool {
        self.probers.extend((!self.is_intact()).then_some(peer));
        self.state.probe_mut().is_some_and(|probe| !core::mem::replace(&mut probe.is_mutual, true))
    }

    /// Evaluates the probe: returns the highest term in which this member may have voted.
    pub(super) fn probed_term(&mut self, view: &View<'_>, has_leader: bool) -> Option<Term> {
        let probe = self.state.probe()?;
        let highest = probe.responses.values().copied().max().unwrap_or_default();
        self.skips_terms |= probe.is_mutual && !has_leader && !self.is_blank();
        // The probed peers are the members according to the local records, which may be stale. So
        // also include any term that this member has learned from a leader or another peer.
        Some(highest.max(view.log.last().term).max(view.promised))
    }

    pub(super) const fn leader_found(&mut self) {
        self.skips_terms = false;
    }

    /// Returns true once if there may have been elections that no disk remembers.
    pub(super) fn take_forgotten_terms(&mut self) -> bool {
        core::mem::take(&mut self.skips_terms) | core::mem::take(&mut self.has_forgetful_quorum)
    }

    pub(super) const fn has_lost_everything(&self) -> bool {
        matches!(self.state, RecoveryState::Impaired(Impairment { lost: Loss::Everything, .. }, _))
    }

    pub(super) fn begin_fetching(&mut self, promised: Term, by_majority: bool) {
        if let RecoveryState::Impaired(_, repair) = &mut self.state {
            *repair = Repair::Fetching { promised, leader_end: None, by_majority };
        }
    }

    /// Keeps a local snapshot from passing for a newer leader's, which would end the recovery.
    pub(super) fn rebase(&mut self, term: Term) {
        if let RecoveryState::Impaired(_, Repair::Fetching { promised, .. }) = &mut self.state {
            *promised = term.max(*promised);
        }
    }

    /// Whether this member still has to learn where a leader's log ends.
    pub(super) fn awaits_leader_end(&self, log: &Log) -> bool {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end, .. }) = &self.state
        else {
            return false;
        };
        let is_stored = |end: Position| end.index < log.base().index || log.contains(end);
        !leader_end.is_some_and(|it| it.term >= *promised && is_stored(it.end))
    }

    /// Records a catchup's end marker: an empty append entry that gives the end of the leader's log
    /// at the time it was sent.
    pub(super) fn note_leader_end(&mut self, entry: &AppendEntry, term: Term) {
        if let RecoveryState::Impaired(_, Repair::Fetching { leader_end, .. }) = &mut self.state
            && entry.entries.is_empty()
        {
            let end = Position { index: entry.previous_index, term: entry.previous_term };
            *leader_end = Some(LeaderLogEnd { end, term });
        }
    }

    /// Whether every record that an impaired member may have acknowledged is durable again.
    pub(super) fn has_fetched(&self, log: &Log) -> bool {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end, by_majority }) =
            self.state
        else {
            return false;
        };
        let newer = !by_majority && log.term(log.durable()).is_some_and(|term| term > promised);
        let reached = leader_end.is_some_and(|leader_end| leader_end.end.index <= log.durable());
        self.tail.is_none()
            && !self.is_forked()
            && (newer || reached && !self.awaits_leader_end(log))
    }

    /// Reports a recovery from other members, and notes whether a quorum needed one.
    pub(super) fn note_repaired(&mut self, out: &mut Outbox, view: &View<'_>, has_census: bool) {
        if matches!(self.state, RecoveryState::Impaired(..)) && !view.membership.others().is_empty()
        {
            out.report(view.group, Report::Repaired { last: view.log.durable() });
            let members = view.membership.current();
            let forgetful = members.iter().filter(|it| *it == view.me || self.probers.contains(it));
            self.has_forgetful_quorum |= has_census && forgetful.count() >= members.quorum();
        }
    }

    pub(super) fn finish(&mut self, durable: Index) {
        (self.state, self.voting_end) = (RecoveryState::Intact, None);
        self.probers.clear();
        self.intact_since = Some(IntactSince::Repair(durable));
    }

    pub(super) fn condition(&self, end: Index) -> Condition {
        match self.state {
            RecoveryState::Intact => Condition::Intact,
            RecoveryState::Blank(_) => Condition::New,
            _ if self.is_of_empty_disk() && end == Index::ZERO => Condition::Empty,
            _ if self.is_forked() => Condition::Forked,
            RecoveryState::Impaired(ref it, _) if it.is_of_rollback() => Condition::RolledBack,
            RecoveryState::Impaired(..) => Condition::Impaired,
        }
    }

    /// The recovery state in its persisted form.
    pub(super) fn status(&self, promised: Term) -> RecoveryStatus {
        match &self.state {
            RecoveryState::Intact => self.tail.as_ref().map_or(RecoveryStatus::Whole, |tail| {
                RecoveryStatus::Impaired(tail.impairment(promised))
            }),
            RecoveryState::Blank(_) => RecoveryStatus::Unknown,
            RecoveryState::Impaired(impairment, _) => RecoveryStatus::Impaired(impairment.clone()),
        }
    }

    /// Describes what a recovering member is waiting for.
    pub(super) fn describe(&self, view: &View<'_>, leader: Option<PeerId>) -> Option<String> {
        if let Some(tail) = &self.tail {
            return Some(tail.describe(view));
        }
        if let RecoveryState::Impaired(it, _) = &self.state
            && let Some(fork) = it.found.iter().rfind(|it| it.file == Impairment::FORKED)
        {
            return Some(format!("its log may differ from the group's: {}", fork.what));
        }
        let others = view.membership.possible_others(view.log.commit());
        if let Some(probe) = self.state.probe()
            && let Some(silent) = others.iter().find(|peer| !probe.responses.contains_key(*peer))
        {
            let responded =
                others.iter().filter(|peer| probe.responses.contains_key(*peer)).count();
            let all = others.len();
            return Some(format!(
                "{responded} of {all} members have reported their term; {silent} has not"
            ));
        }
        let RecoveryState::Impaired(..) = &self.state else { return None };
        let last = view.log.last().index;
        Some(match leader {
            _ if others.is_empty() => {
                "the group has no other member to recover records from".into()
            }
            None => "waiting for a leader to recover records from".into(),
            Some(leader) if self.awaits_leader_end(view.log) => {
                format!("recovering records from {leader}, received up to {last}")
            }
            Some(leader) => format!("received all records from {leader}, waiting for the disk"),
        })
    }
}

#[cfg(test)]
mod tests;
