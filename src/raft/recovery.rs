//! What a member may promise: whether its disk still has all that it ever acknowledged or voted.
//!
//! The rule: a member that may have forgotten a promise makes none. It neither votes, campaigns nor
//! acknowledges, so it counts in no quorum, until it has again
//!
//! 1. its votes: every other member has told its term since this member started. In those terms it
//!    votes for nobody, and from then on it listens to nobody in an older one;
//! 2. its records: on its disk is a record of a leader's term that is newer than all in which it
//!    promised something, or everything up to where the log of a leader of a term that is not older
//!    ended after this member had started.
//!
//! `docs/decisions.md` says why that suffices. What is lost is on the disk before anything is
//! discarded, and stays there until the member is whole: a crash in between begins anew.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Context, Position, Raft, State, send_to};
use crate::command::{Command, Destination, LogChange, Report};
use crate::event::{Damage, Damaged, Impairment, Loss, Standing, TermAndVote};
use crate::ids::{Index, PeerId, Term};
use crate::outbox::Outbox;
use crate::subject::Subject;
use crate::time::Time;
use crate::wire::{AppendEntry, VoteRequest, VoteResponse};

/// How far a member can be trusted with promises.
#[derive(Debug, Default)]
pub(super) enum RecoveryState {
    /// It has all that it promised.
    #[default]
    Intact,
    /// Its disk is empty: it asks the others whether theirs are, too. Then the group is new.
    Blank(TermProbe),
    /// It may have forgotten promises.
    Impaired(Impairment, Repair),
}

/// How far a member has got its promises back.
#[derive(Debug)]
pub(super) enum Repair {
    /// It asks every other member for its term. Meanwhile it takes records, and believes none to
    /// be all.
    Probing(TermProbe),
    /// It takes a leader's records. It promised nothing in a term behind `promised`.
    Fetching { promised: Term, leader_end: Option<LeaderLogEnd> },
}

/// Where a leader's log ended after this member had started: the leader said so at an inbox that
/// nobody knew before.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderLogEnd {
    end: Position,
    /// The leader's term.
    term: Term,
}

/// Questions to every other member for its term, and whether its log is empty.
#[derive(Debug, Default)]
pub(super) struct TermProbe {
    responses: BTreeMap<PeerId, Term>,
    /// When those who were silent are asked again.
    retry_at: Time,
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

    /// When those who did not answer are to be asked again.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.probe().map(|probe| probe.retry_at)
    }
}

/// What is known of how a group began, before this server's member is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Founding {
    /// Nothing: other members may have been wanted since.
    #[default]
    Unknown,
    /// It was made with these members, and this server was wanted later.
    WithOthers,
    /// It was made with these members, of whom this server is one.
    WithThis,
    /// The same, and nothing was ever promised here for the group: an empty disk lacks nothing.
    New,
}

impl Founding {
    /// Whether the member is one of those that the group was made with: if it has all that it promised, it lacks no
    /// record, also where it has none.
    pub(super) const fn is_initial_member(self) -> bool {
        matches!(self, Self::WithThis | Self::New)
    }
}

/// Since when a member has all that it promised.
#[derive(Clone, Copy, Debug)]
pub(super) enum IntactSince {
    /// Since it was opened, when this was the last record of the log. All of them were read.
    Start(Index),
    /// Since it was repaired, when this was the last one.
    Repair(Index),
}

/// What a part of the disk that cannot be read makes a member forget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LostState {
    Votes,
    Records,
    Everything,
}

impl Raft {
    /// Whether this member may vote, campaign and acknowledge.
    pub(super) const fn is_intact(&self) -> bool {
        matches!(self.recovery, RecoveryState::Intact)
    }

    /// Whether it never was a member as far as it knows, and lacks nothing but what it never had.
    pub fn is_new(&self) -> bool {
        let missing = match &self.recovery {
            RecoveryState::Intact => false,
            RecoveryState::Blank(_) => true,
            RecoveryState::Impaired(impairment, _) => impairment.is_of_empty_disk(),
        };
        missing && !self.was_member
    }

    /// Takes on what the disk says of itself. `empty` is whether there is nothing else on it.
    pub(super) fn init_recovery(&mut self, standing: Standing, empty: bool) {
        self.recovery = match standing {
            Standing::Unknown if empty => RecoveryState::Blank(TermProbe::default()),
            Standing::Impaired(impairment) => {
                let repair = match impairment.lost {
                    Loss::Records { promised } => Repair::Fetching { promised, leader_end: None },
                    Loss::Votes | Loss::Everything => Repair::Probing(TermProbe::default()),
                };
                RecoveryState::Impaired(impairment, repair)
            }
            Standing::Whole | Standing::Unknown => RecoveryState::Intact,
        };
    }

    /// Something is lost: that is on the disk before anything else happens to it.
    pub(super) fn impair(
        &mut self,
        context: &mut Context<'_>,
        lost_state: LostState,
        mut found: Vec<Damage>,
    ) {
        // What was not repaired when the process stopped is still lost.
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
        let standing = Standing::Impaired(impairment.clone());
        context.out.write(self.group, LogChange::Standing(standing.clone()));
        context.out.report(self.group, Report::Impaired(impairment));
        self.init_recovery(standing, false);
    }

    /// Something is damaged on which no promise rests.
    pub fn note_damage(&mut self, context: &mut Context<'_>, damaged: Damaged) {
        if self.found.len() < Impairment::DAMAGES {
            self.found.push(damaged.damage().clone());
        }
        context.out.report(self.group, Report::Damaged(damaged));
    }

    /// The group began so. Before [`open`](Self::open).
    pub const fn set_founding(&mut self, founding: Founding) {
        self.founding = founding;
    }

    /// The disk is read: asks for what only the others know.
    pub(super) fn begin_recovery(&mut self, context: &mut Context<'_>) {
        self.probe_terms(context);
        self.try_finish_recovery(context);
    }

    /// Asks those who have not told their term: a vote request in term 0, which any member answers
    /// with its own term, and none grants.
    pub(super) fn probe_terms(&mut self, context: &mut Context<'_>) {
        let Some(probe) = self.recovery.probe_mut() else { return };
        probe.retry_at = context.now + context.timers.heartbeat;
        let silent = |peer: &PeerId| !probe.responses.contains_key(peer);
        let silent: Arc<[PeerId]> = self.others.iter().copied().filter(silent).collect();
        if silent.is_empty() {
            return self.finish_probe(context);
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

    /// Another member tells its term, and whether its log is empty.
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
            self.finish_probe(context);
        }
    }

    /// A leader was heard: an empty disk in its group lost everything.
    pub(super) fn group_is_not_new(&mut self, context: &mut Context<'_>, leader: PeerId) {
        if matches!(self.recovery, RecoveryState::Blank(_)) {
            self.not_new(context, format!("empty, but {leader} leads the group"));
        }
    }

    fn not_new(&mut self, context: &mut Context<'_>, what: String) {
        let damage = Damage { file: Impairment::EMPTY_DISK.into(), offset: None, what };
        self.impair(context, LostState::Everything, alloc::vec![damage]);
        if self.is_new() {
            // There was nothing to be found.
            self.found.clear();
        }
        self.probe_terms(context);
    }

    /// Every other member has told its term.
    fn finish_probe(&mut self, context: &mut Context<'_>) {
        let Some(probe) = self.recovery.probe() else { return };
        let highest = probe.responses.values().copied().max().unwrap_or_default();
        // Those who are asked are the members as of the records that are here, and these may be old. This
        // one has taken note of the term in which somebody leads, or of which it was told.
        let promised = highest.max(self.log.last().term).max(self.hard_state.term);
        if promised > Term::ZERO {
            // It may have voted for anybody in any of these terms; a vote for itself, which
            // nobody counts, keeps it from a second one.
            self.hard_state = TermAndVote { term: promised, vote: Some(self.me) };
            self.write_term_and_vote(context.out);
            if self.term < promised {
                self.term = promised;
                self.become_follower(context, None);
            }
        }
        match &mut self.recovery {
            RecoveryState::Impaired(Impairment { lost: Loss::Everything, .. }, repair) => {
                *repair = Repair::Fetching { promised, leader_end: None };
                self.try_finish_recovery(context);
            }
            // A new group, or one whose records are all here.
            _ => {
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

    /// The group is new: who should lead it first campaigns before the others do.
    pub(super) fn campaign_early_if_preferred(&mut self, context: &mut Context<'_>) {
        let awaited = self.preferred && !self.others.is_empty();
        if let (true, State::Follower(follower)) = (awaited, &mut self.state) {
            // By then the others have heard of the group, and know that it is new: they ask again after one
            // heartbeat, and one who hears of a candidate before gives no vote in its term.
            let soon = (context.timers.heartbeat * 2).min(context.timers.election_min);
            (follower.last_contact, follower.timeout) = (context.now, soon);
        }
    }

    /// Tells a term and whether the log is empty, and gives no vote.
    pub(super) fn refuse_vote(
        &mut self,
        context: &mut Context<'_>,
        candidate: PeerId,
        reply: Option<Subject>,
    ) {
        let empty = match self.recovery {
            RecoveryState::Intact => self.log.last().index == Index::ZERO,
            RecoveryState::Blank(_) => true,
            RecoveryState::Impaired(..) => false,
        };
        let response = {
            // Of a whole member's log, or of a disk on which nothing ever was.
            let term = self.hard_state.term;
            VoteResponse { term, peer: self.me, granted: false, empty }
        };
        if let Some(reply) = reply {
            let command = send_to(candidate, reply, None, response.to_bytes());
            self.deferred_sends.send_after(self.term_written, command, context.out);
        }
    }

    /// Whether it still has to learn where a leader's log ends.
    pub(super) fn awaits_leader_end(&self) -> bool {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end }) = &self.recovery
        else {
            return false;
        };
        !leader_end
            .is_some_and(|leader_end| leader_end.term >= *promised && self.matches(leader_end.end))
    }

    /// Whether the log has this record, or a snapshot in its place.
    fn matches(&self, end: Position) -> bool {
        end.index < self.log.base().index || self.log.term(end.index) == Some(end.term)
    }

    /// An empty append entry on a catchup's inbox: the leader's log ended there when it was sent.
    pub(super) fn note_leader_end(&mut self, entry: &AppendEntry) {
        if let RecoveryState::Impaired(_, Repair::Fetching { leader_end, .. }) = &mut self.recovery
            && entry.entries.is_empty()
        {
            let end = Position { index: entry.previous_index, term: entry.previous_term };
            *leader_end = Some(LeaderLogEnd { end, term: self.term });
        }
    }

    /// Becomes whole if it has what it may have acknowledged.
    pub(super) fn try_finish_recovery(&mut self, context: &mut Context<'_>) {
        let RecoveryState::Impaired(_, Repair::Fetching { promised, leader_end }) = &self.recovery
        else {
            return;
        };
        if self.receiving_snapshot() || matches!(self.state, State::Startup(_) | State::Halted(_)) {
            return;
        }
        let durable = self.log.durable();
        let newer = self.log.term(durable).is_some_and(|term| term > *promised);
        let reached = leader_end.is_some_and(|leader_end| leader_end.end.index <= durable);
        if newer || reached && !self.awaits_leader_end() {
            self.finish_recovery(context);
        }
    }

    fn finish_recovery(&mut self, context: &mut Context<'_>) {
        if matches!(core::mem::take(&mut self.recovery), RecoveryState::Impaired(..)) {
            let last = self.log.durable();
            context.out.report(self.group, Report::Repaired { last });
        }
        self.intact_since = Some(IntactSince::Repair(self.log.durable()));
        self.mark_intact(context.out);
        self.campaign_if_alone();
    }

    /// The last record of which this disk may have forgotten what was done for it here; none while that is not known,
    /// or while the machine lacks some of those up to there. What was done for later ones is on the disk.
    pub fn may_have_forgotten(&self) -> Option<Index> {
        match self.intact_since? {
            IntactSince::Start(last) => Some(last),
            IntactSince::Repair(last) => (self.dispatched >= last).then_some(last),
        }
    }

    /// Has the disk say that all is on it that was promised. Acknowledgements and votes wait for that: who
    /// crashes before promised nothing.
    pub(super) fn mark_intact(&mut self, out: &mut Outbox) {
        self.term_written = out.write(self.group, LogChange::Standing(Standing::Whole));
    }

    /// How the member stands, as its disk says it.
    pub(super) fn standing(&self) -> Standing {
        match &self.recovery {
            RecoveryState::Intact => Standing::Whole,
            RecoveryState::Blank(_) => Standing::Unknown,
            RecoveryState::Impaired(impairment, _) => Standing::Impaired(impairment.clone()),
        }
    }

    /// What a member without promises waits for, in words.
    pub(super) fn repair(&self) -> Option<String> {
        if let Some(probe) = self.recovery.probe() {
            let (responded, others) = (probe.responses.len(), self.others.len());
            let silent = self.others.iter().find(|peer| !probe.responses.contains_key(*peer))?;
            return Some(format!(
                "{responded} of {others} members have told their term; {silent} has not"
            ));
        }
        let RecoveryState::Impaired(..) = &self.recovery else { return None };
        let last = self.log.last().index;
        Some(match self.leader() {
            _ if self.others.is_empty() => {
                "the group has no other member to take records from".into()
            }
            None => "waits for a leader to take records from".into(),
            Some(leader) if self.awaits_leader_end() => {
                format!("takes records from {leader}, and has them up to {last}")
            }
            Some(leader) => format!("has all records of {leader}, and waits for the disk"),
        })
    }
}
