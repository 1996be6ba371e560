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

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Context, Position, Raft, State, send_to};
use crate::command::{Command, Destination, LogChange, Report};
use crate::event::{Damage, Damaged, Impairment, Loss, RecoveryStatus, TermAndVote};
use crate::ids::{Index, PeerId, Term};
use crate::outbox::Outbox;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::control::recovery::{Condition, Replica};
use crate::wire::{AppendEntry, VoteRequest, VoteResponse};

/// Whether a member's disk can be trusted to hold its votes and acknowledged records.
#[derive(Debug, Default)]
pub(super) enum RecoveryState {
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
pub(super) enum Repair {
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
pub(super) struct LeaderLogEnd {
    end: Position,
    /// The leader's term.
    term: Term,
}

/// A query to every other member for its term and for whether its log is empty.
#[derive(Debug, Default)]
pub(super) struct TermProbe {
    responses: BTreeMap<PeerId, Term>,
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

    /// Terms from a majority of the previous members prove nothing, so the probe starts again.
    pub(super) fn members_changed(&mut self) {
        if let Self::Impaired(_, repair @ Repair::Fetching { by_majority: true, .. }) = self {
            *repair = Repair::Probing(TermProbe::default());
        }
    }

    /// Notes another member's probe. Returns whether this member should repeat its own at once,
    /// so that the other learns of both losses before it has all responses.
    fn note_probe(&mut self) -> bool {
        self.probe_mut().is_some_and(|probe| !core::mem::replace(&mut probe.is_mutual, true))
    }

    /// The time of the next probe, if one is in progress.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.probe().map(|probe| probe.retry_at)
    }
}

/// A group's bootstrap history, as known before this server's member is opened.
#[doc(alias = "bootstrap")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Founding {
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
pub(super) enum LostState {
    Votes,
    Records,
    Everything,
}

impl Raft {
    /// Whether this member may vote, campaign and acknowledge.
    pub(crate) const fn is_intact(&self) -> bool {
        matches!(self.recovery, RecoveryState::Intact) && self.tail.is_none()
    }

    /// The end of the log that a candidate's must reach to get this member's vote.
    pub(super) fn voting_end(&self) -> Position {
        self.census.voting_end.unwrap_or_else(|| self.stored_end())
    }

    pub(crate) fn stored_end(&self) -> Position {
        self.tail.as_ref().map_or(self.log.last(), |tail| tail.end())
    }

    /// Takes the result of a census of all members: their highest term, and the end of a log with
    /// every committed record. Returns whether this member is impaired, and now votes by that end.
    pub(crate) fn vote_by(&mut self, context: &mut Context<'_>, term: Term, end: Position) -> bool {
        if self.check_term(context, term).is_err() {
            return false;
        }
        self.recovery.members_changed();
        if let RecoveryState::Impaired(_, Repair::Probing(probe)) = &mut self.recovery {
            probe.responses.insert(self.me, term);
            self.finish_probe(context, false);
        }
        let is_impaired =
            matches!(self.recovery, RecoveryState::Impaired(..)) || self.tail.is_some();
        self.census.voting_end = is_impaired.then_some(end);
        is_impaired
    }

    /// Lets an impaired member without records vote for any member, once it has recovered its votes.
    pub(crate) fn vote_for_any_member(&mut self) {
        if let RecoveryState::Impaired(_, Repair::Fetching { by_majority: false, .. }) =
            self.recovery
            && self.log.last().index == Index::ZERO
            && self.others.len() == 1
        {
            self.census.voting_end.get_or_insert_default();
        }
    }

    /// This member's part of a replica's state in a census.
    pub(crate) fn describe(&self) -> Replica {
        let end = self.stored_end();
        let is_busy = self.census.is_rescuing || self.is_renumbering() && self.is_intact();
        let condition = match &self.recovery {
            _ if self.stands_aside() => Condition::Halted,
            _ if self.is_opening() || is_busy => Condition::Busy,
            RecoveryState::Intact => Condition::Intact,
            RecoveryState::Blank(_) => Condition::New,
            RecoveryState::Impaired(it, _) if it.is_of_empty_disk() && end.index == Index::ZERO => {
                Condition::Empty
            }
            RecoveryState::Impaired(..) => Condition::Impaired,
        };
        Replica {
            condition,
            term: self.hard_state.term,
            last_term: end.term,
            is_term_assumed: self.tail.as_ref().is_some_and(|tail| tail.is_term_assumed),
            last_index: end.index,
            commit: self.tail.as_ref().map_or(self.commit, |tail| tail.commit.max(self.commit)),
            gap: self.tail.as_ref().map(|tail| self.log.last().index.next().max(tail.needed)),
            members: self.members().iter().collect(),
            previous_members: self.membership.before_pending(self.commit).iter().collect(),
            is_outlived: self.census.is_outlived,
            has_leader: self.leader().is_some(),
            is_complete: self.may_lead && self.tail.is_none(),
            ..Replica::default()
        }
    }

    /// Whether this member has been impaired since it started.
    pub(crate) fn was_impaired(&self) -> bool {
        match self.intact_since {
            Some(IntactSince::Repair(last)) => last > Index::ZERO,
            since => since.is_none(),
        }
    }

    /// Whether this node has never been a member, as far as it knows, and is missing only data that
    /// it never had. In an assigned group, any empty disk counts: the meta group may assign a replica
    /// at any time, and reports a lost disk itself.
    pub fn is_new(&self) -> bool {
        let missing = match &self.recovery {
            RecoveryState::Intact => false,
            RecoveryState::Blank(_) => true,
            RecoveryState::Impaired(impairment, _) => impairment.is_of_empty_disk(),
        };
        missing
            && (!self.was_member
                || self.assigned && !matches!(self.recovery, RecoveryState::Blank(_)))
    }

    /// Initializes the recovery state from the persisted one. `empty` is whether the disk holds
    /// nothing else.
    pub(super) fn init_recovery(&mut self, standing: RecoveryStatus, empty: bool) {
        self.recovery = match standing {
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
            RecoveryStatus::Whole | RecoveryStatus::Unknown => RecoveryState::Intact,
        };
    }

    /// Marks this member as impaired. The loss is persisted before any other change to the disk.
    pub(super) fn impair(
        &mut self,
        context: &mut Context<'_>,
        lost_state: LostState,
        mut found: Vec<Damage>,
    ) {
        self.census.voting_end = None;
        let is_mutual = self.recovery.probe().is_some_and(|probe| probe.is_mutual);
        // A loss that was not repaired before the process stopped still applies.
        let (before, mut known) = match core::mem::take(&mut self.recovery) {
            RecoveryState::Impaired(Impairment { lost, found }, _) => (Some(lost), found),
            RecoveryState::Blank(_) => (Some(Loss::Everything), Vec::new()),
            RecoveryState::Intact => (None, Vec::new()),
        };
        let term = self.hard_state.term.max(self.log.last().term);
        let lost = match (before, lost_state) {
            (None, LostState::Records) => Loss::Records { promised: term },
            (Some(Loss::Records { promised }), LostState::Records) => {
                Loss::Records { promised: promised.max(term) }
            }
            (None | Some(Loss::Votes), LostState::Votes) => Loss::Votes,
            _ => Loss::Everything,
        };
        self.found.extend_from_slice(&found);
        self.found.truncate(Impairment::DAMAGES);
        found.retain(|damage| !known.contains(damage));
        known.append(&mut found);
        known.truncate(Impairment::DAMAGES);
        let impairment = Impairment { lost, found: known };
        let standing = RecoveryStatus::Impaired(impairment.clone());
        context.out.write(self.group, LogChange::Standing(standing.clone()));
        context.out.report(self.group, Report::Impaired(impairment));
        self.init_recovery(standing, false);
        if let Some(probe) = self.recovery.probe_mut() {
            probe.is_mutual = is_mutual;
        }
    }

    /// Reports damage to data on which no vote or ack depends.
    pub fn note_damage(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        if self.found.len() < Impairment::DAMAGES && !self.found.contains(damaged.damage()) {
            self.found.push(damaged.damage().clone());
        }
        context.out.report(self.group, Report::Damaged(damaged));
    }

    /// Sets how the group was bootstrapped. Call before [`open`](Self::open).
    pub const fn set_founding(&mut self, founding: Founding) {
        self.founding = founding;
    }

    /// Starts the recovery, if one is needed, once the disk has been read.
    pub(super) fn begin_recovery(&mut self, context: &mut Context<'_>) {
        self.probe_terms(context);
        self.try_finish_recovery(context);
    }

    /// Probes the members that have not reported their term. The probe is a vote request in term 0,
    /// which every member rejects with its own term.
    pub(super) fn probe_terms(&mut self, context: &mut Context<'_>) {
        let Some(probe) = self.recovery.probe_mut() else { return };
        probe.retry_at = context.now + context.timers.heartbeat;
        let silent = |peer: &PeerId| !probe.responses.contains_key(peer);
        let silent: Arc<[PeerId]> = self.others.iter().copied().filter(silent).collect();
        let majority = self.others.len() - silent.len() >= self.members().quorum();
        let lost_all = matches!(
            &self.recovery,
            RecoveryState::Impaired(Impairment { lost: Loss::Everything, .. }, _)
        );
        let joins = self.self_managed
            && lost_all
            && !self.was_member
            && self.is_new()
            && self.leader().is_some();
        let is_assigned_blank = self.assigned && matches!(self.recovery, RecoveryState::Blank(_));
        let is_unproven = self.census.enabled && !self.census.is_sole && !is_assigned_blank;
        if self.others.is_empty() && is_unproven || self.census.is_rescuing {
            // The lost records may have added members.
            return;
        }
        if silent.is_empty() || joins && majority {
            return self.finish_probe(context, !silent.is_empty());
        }
        let request = VoteRequest {
            term: Term::ZERO,
            last_term: Term::ZERO,
            last_index: Index::ZERO,
            candidate: self.me,
        };
        context.out.push(Command::Send {
            to: Destination::Peers(silent),
            subject: self.subjects.votes.clone(),
            reply: Some(self.subjects.vote_replies.clone()),
            payload: request.to_bytes(),
        });
    }

    /// Notes that another member has lost its votes.
    pub(super) fn note_prober(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if !self.is_intact() {
            self.census.probers.insert(peer);
        }
        if self.recovery.note_probe() {
            self.probe_terms(context);
        }
        let quorum = self.members().quorum();
        if let (true, State::Leader(leader)) = (self.census.in_memory, &mut self.state) {
            leader.peers.entry(peer).or_default().has_lost_votes = true;
            let followers = self.others.iter().filter_map(|it| leader.peers.get(it));
            if followers.filter(|it| it.has_lost_votes).count() >= quorum {
                // They may have had another leader, whose sequences the census will skip.
                self.become_follower(context, None);
            }
        }
    }

    /// Handles another member's report of its term and of whether its log is empty.
    pub(super) fn handle_probe_response(
        &mut self,
        context: &mut Context<'_>,
        response: VoteResponse,
    ) {
        let peer = response.peer;
        if matches!(self.recovery, RecoveryState::Blank(_)) && !response.empty {
            self.not_new(context, format!("empty, but {peer} has records of the group"));
        }
        let Some(probe) = self.recovery.probe_mut() else { return };
        probe.responses.insert(peer, response.term);
        let answered = |peer: &PeerId| probe.responses.contains_key(peer);
        if self.others.iter().all(answered) {
            self.finish_probe(context, false);
        }
    }

    /// Handles contact from a leader: an empty disk in a group with a leader has lost everything.
    pub(super) fn group_is_not_new(&mut self, context: &mut Context<'_>, leader: PeerId) {
        if matches!(self.recovery, RecoveryState::Blank(_)) {
            self.not_new(context, format!("empty, but {leader} leads the group"));
        }
    }

    fn not_new(&mut self, context: &mut Context<'_>, what: String) {
        let damage = Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what };
        self.impair(context, LostState::Everything, alloc::vec![damage]);
        if self.is_new() {
            // A node that was never a member has no damage to report.
            self.found.retain(|damage| damage.file != Impairment::EMPTY_DISK);
        }
        self.probe_terms(context);
    }

    /// Ends the probe once every other member has reported its term or, if `by_majority`, a
    /// majority of the members.
    fn finish_probe(&mut self, context: &mut Context<'_>, by_majority: bool) {
        let Some(probe) = self.recovery.probe() else { return };
        if self.census.may_exist_elsewhere && matches!(self.recovery, RecoveryState::Blank(_)) {
            return;
        }
        let highest = probe.responses.values().copied().max().unwrap_or_default();
        // The probed peers are the members according to the local records, which may be stale. So
        // also include any term that this member has learned from a leader or another peer.
        let promised = highest.max(self.log.last().term).max(self.hard_state.term);
        self.census.skips_terms |= probe.is_mutual
            && self.leader().is_none()
            && matches!(self.recovery, RecoveryState::Impaired(..));
        if promised > Term::ZERO {
            // This member may have voted for any candidate in these terms. A vote for itself, which
            // is never counted, prevents a second vote.
            self.hard_state = TermAndVote { term: promised, vote: Some(self.me) };
            self.write_term_and_vote(context.out);
            if self.term < promised {
                self.term = promised;
                self.become_follower(context, None);
            }
        }
        match &mut self.recovery {
            RecoveryState::Impaired(Impairment { lost: Loss::Everything, .. }, repair) => {
                *repair = Repair::Fetching { promised, leader_end: None, by_majority };
                self.try_finish_recovery(context);
            }
            // The group is new, or no records were lost.
            _ => {
                let blank = matches!(self.recovery, RecoveryState::Blank(_));
                self.started_empty = blank && self.assigned && self.others.is_empty();
                if let (RecoveryState::Blank(_), Some(initial_members)) =
                    (&self.recovery, self.initial_members.take())
                {
                    self.membership = initial_members;
                    self.members_changed();
                }
                self.finish_recovery(context);
            }
        }
        self.campaign_early_if_preferred(context);
    }

    /// Makes the preferred leader of a new group campaign before the other members.
    pub(super) fn campaign_early_if_preferred(&mut self, context: &mut Context<'_>) {
        let awaited = self.preferred && !self.others.is_empty();
        if let (true, State::Follower(follower)) = (awaited, &mut self.state) {
            // By then the others know of the group, and that it is new. They repeat their probe
            // after one heartbeat, and a member that sees a candidate before it finishes cannot
            // vote in that term.
            let soon = (context.timers.heartbeat * 2).min(context.timers.election_min);
            (follower.last_contact, follower.timeout) = (context.now, soon);
        }
    }

    /// Rejects a vote request, reporting the current term and whether the log is empty.
    pub(super) fn refuse_vote(
        &mut self,
        context: &mut Context<'_>,
        candidate: PeerId,
        reply: Option<Subject>,
    ) {
        let empty = match self.recovery {
            RecoveryState::Intact => self.voting_end().index == Index::ZERO,
            RecoveryState::Blank(_) => true,
            RecoveryState::Impaired(..) => false,
        };
        let response = {
            // `empty` is set only for an intact member's empty log, or for a disk that never held
            // anything.
            let term = self.hard_state.term;
            VoteResponse { term, peer: self.me, granted: false, empty }
        };
        if let Some(reply) = reply {
            let command = send_to(candidate, reply, None, response.to_bytes());
            self.deferred_sends.send_after(self.term_written, command, context.out);
        }
    }

    /// Whether this member still has to learn where a leader's log ends.
    pub(super) fn awaits_leader_end(&self) -> bool {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end, .. }) =
            &self.recovery
        else {
            return false;
        };
        !leader_end
            .is_some_and(|leader_end| leader_end.term >= *promised && self.matches(leader_end.end))
    }

    /// Whether the log contains this record, or a snapshot covers it.
    fn matches(&self, end: Position) -> bool {
        end.index < self.log.base().index || self.log.term(end.index) == Some(end.term)
    }

    /// Records a catchup's end marker: an empty append entry that gives the end of the leader's log
    /// at the time it was sent.
    pub(super) fn note_leader_end(&mut self, entry: &AppendEntry) {
        if let RecoveryState::Impaired(_, Repair::Fetching { leader_end, .. }) = &mut self.recovery
            && entry.entries.is_empty()
        {
            let end = Position { index: entry.previous_index, term: entry.previous_term };
            *leader_end = Some(LeaderLogEnd { end, term: self.term });
        }
    }

    /// Finishes the recovery if every record that this member may have acknowledged is durable.
    pub(super) fn try_finish_recovery(&mut self, context: &mut Context<'_>) {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end, by_majority }) =
            &self.recovery
        else {
            return;
        };
        let waits = self.receiving_snapshot()
            || self.tail.is_some()
            || self.is_survivor()
            || self.lacks_snapshot();
        if waits || matches!(self.state, State::Startup(_) | State::Halted(_)) {
            return;
        }
        let durable = self.log.durable();
        let newer = !by_majority && self.log.term(durable).is_some_and(|term| term > *promised);
        let reached = leader_end.is_some_and(|leader_end| leader_end.end.index <= durable);
        if newer || reached && !self.awaits_leader_end() {
            self.finish_recovery(context);
        }
    }

    fn finish_recovery(&mut self, context: &mut Context<'_>) {
        if matches!(self.recovery, RecoveryState::Impaired(..)) && !self.others.is_empty() {
            let last = self.log.durable();
            context.out.report(self.group, Report::Repaired { last });
            let has_forgotten = |it: &PeerId| *it == self.me || self.census.probers.contains(it);
            self.census.has_forgetful_quorum |= self.census.enabled
                && self.members().iter().filter(has_forgotten).count() >= self.members().quorum();
        }
        self.become_intact(context);
    }

    pub(super) fn become_intact(&mut self, context: &mut Context<'_>) {
        (self.recovery, self.census.voting_end) = (RecoveryState::Intact, None);
        self.census.probers.clear();
        self.intact_since = Some(IntactSince::Repair(self.log.durable()));
        self.mark_intact(context.out);
        self.campaign_if_alone();
    }

    /// The last record whose local effects this disk may have lost; the effects of later records
    /// are on disk. `None` while that is unknown, or while the state machine is still missing
    /// records up to it.
    pub fn may_have_forgotten(&self) -> Option<Index> {
        match self.intact_since? {
            IntactSince::Start(last) => Some(last),
            IntactSince::Repair(last) => (self.dispatched >= last).then_some(last),
        }
    }

    /// Persists that the disk holds every vote and acknowledged record. Acks and votes wait for
    /// this write, so a member that crashes earlier has sent none.
    pub(super) fn mark_intact(&mut self, out: &mut Outbox) {
        self.term_written = out.write(self.group, LogChange::Standing(RecoveryStatus::Whole));
    }

    /// The recovery state in its persisted form.
    pub(super) fn standing(&self) -> RecoveryStatus {
        match &self.recovery {
            RecoveryState::Intact => self.tail.as_ref().map_or(RecoveryStatus::Whole, |tail| {
                RecoveryStatus::Impaired(tail.impairment(self.hard_state.term))
            }),
            RecoveryState::Blank(_) => RecoveryStatus::Unknown,
            RecoveryState::Impaired(impairment, _) => RecoveryStatus::Impaired(impairment.clone()),
        }
    }

    /// Describes what a recovering member is waiting for.
    pub(super) fn repair(&self) -> Option<String> {
        if self.tail.is_some() {
            return self.describe_log_repair();
        }
        if let Some(probe) = self.recovery.probe() {
            let (responded, others) = (probe.responses.len(), self.others.len());
            let silent = self.others.iter().find(|peer| !probe.responses.contains_key(*peer))?;
            return Some(format!(
                "{responded} of {others} members have reported their term; {silent} has not"
            ));
        }
        let RecoveryState::Impaired(..) = &self.recovery else { return None };
        let last = self.log.last().index;
        Some(match self.leader() {
            _ if self.others.is_empty() => {
                "the group has no other member to recover records from".into()
            }
            None => "waiting for a leader to recover records from".into(),
            Some(leader) if self.awaits_leader_end() => {
                format!("recovering records from {leader}, received up to {last}")
            }
            Some(leader) => format!("received all records from {leader}, waiting for the disk"),
        })
    }
}
