//! Leader election: campaigns, votes, and the lease that protects a live leader.
//!
//! A vote is sent only after it is durable, and the candidate's own vote also counts only then. A
//! member in contact with a live leader ignores vote requests until that leader has been silent for
//! the minimum election timeout (Raft thesis, section 6.4.1), unless the leader announced a
//! transfer or its connection has closed.

use alloc::boxed::Box;
use alloc::sync::Arc;

use bytes::Bytes;

use super::failover::{election_timeout, short_timeout};
use super::non_members::ask_whether_removed;
use super::{
    Cancelled, Context, DropReason, Follower, Incarnation, Members, Position, Raft, State, View,
    check_identity, send_to, view,
};
use crate::canary::inject_bug;
use crate::command::{Report, Role};
use crate::ids::{Index, PeerId, Term, WriteId};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedSet;
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{VoteRequest, VoteResponse};

/// The range of delays after which a member campaigns if its log is newer than a candidate's.
const CAMPAIGN_SOON: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_millis(800));

/// The reason for a campaign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CampaignReason {
    /// The election timeout expired.
    Timeout,
    /// The leader transferred leadership to this member, or a campaign was explicitly requested.
    Requested,
}

/// A vote request that a follower has ignored because of its leader's lease. That of a transfer's target
/// can arrive before the transfer itself, and the target does not repeat it within an election timeout.
#[derive(Debug)]
pub(super) struct IgnoredRequest {
    request: VoteRequest,
    pub(super) reply: Option<Subject>,
}

impl IgnoredRequest {
    /// The request, if the candidate had the transfer at this position when it sent that.
    pub(super) fn after(&self, transfer: Position) -> Option<Bytes> {
        let VoteRequest { last_term, last_index, .. } = self.request;
        ((last_term, last_index) == (transfer.term, transfer.index))
            .then(|| self.request.to_bytes())
    }
}

/// The state of a candidate.
#[derive(Debug)]
pub(super) struct Candidate {
    /// The time at which the candidate gives up and tries the next term.
    pub(super) until: Time,
    /// The time that the other members have to respond.
    timeout: Duration,
    /// The lower bound from which `timeout` was drawn.
    shortest: Duration,
    /// The write of the candidate's own vote, until it is durable.
    own_vote: Option<WriteId>,
    /// The lowest term whose leader the candidate may still follow, as long as it has no vote from
    /// another member.
    fallback_term: Option<Term>,
    granted: SortedSet<PeerId>,
    /// Votes from members with an empty log, which they may have lost (nats-server defect 7038).
    granted_empty: SortedSet<PeerId>,
}

impl Candidate {
    /// Whether the election has timed out. Until its own vote is durable, the candidate has sent no
    /// request and only extends the deadline: another write would just queue after the first.
    pub(super) fn times_out(&mut self, now: Time) -> bool {
        let is_due = now >= self.until;
        if is_due && self.own_vote.is_some() {
            self.until = now + self.timeout;
        }
        is_due && self.own_vote.is_none()
    }

    /// Counts the candidate's own vote once it is durable.
    pub(super) fn written(&mut self, now: Time, view: &View<'_>, through: WriteId) {
        if self.own_vote.take_if(|write| *write <= through).is_some() {
            // A candidate that is being removed votes, but its vote does not count.
            self.granted.extend(Some(view.me).filter(|me| view.membership.current().contains(me)));
            // The vote requests are sent only now.
            self.until = now + self.timeout;
        }
    }

    /// Whether the candidate has votes from a quorum of members with a log, or from every member.
    pub(super) fn has_won(&self, members: &Members) -> bool {
        let responded = self.granted.len() + self.granted_empty.difference(&self.granted).count();
        self.own_vote.is_none()
            && (self.granted.len() >= members.quorum() || responded >= members.size())
    }
}

/// Whether a member that has just started must first hear another, which may know that its disk was
/// restored. Until then it neither campaigns nor votes.
fn awaits_objections(raft: &Raft, context: &Context<'_>) -> bool {
    let unheard = &context.common.cluster.unheard;
    let may_be_restored = !raft.mandate.policy.in_memory && raft.last_index() > Index::ZERO;
    unheard.iter().any(|peer| raft.others().contains(peer))
        && may_be_restored
        && !raft.sightings.has_followed
}

impl Raft {
    /// Starts an election in the next term immediately. A member that may not lead does not
    /// campaign.
    pub(super) fn campaign(&mut self, context: &mut Context<'_>, reason: CampaignReason) {
        if matches!(self.state, State::Startup(_) | State::Halted(_) | State::Leader(_)) {
            return;
        }
        self.cancel_catchup(context.out, Cancelled::Campaign);
        if awaits_objections(self, context) {
            let unit = short_timeout(context);
            let soon = context.random.duration(unit..unit * 2);
            if let State::Follower(follower) = &mut self.state {
                (follower.last_contact, follower.timeout) = (context.now, soon);
                return;
            }
        }
        // No term follows the last one, and reusing it could lead to a second vote.
        let last_term = self.terms.promised() == Term::MAX;
        let may_lead = self.may_lead && !self.leads_in_vain();
        inject_bug!(context.limits, HalfCaughtUpLeads, may_lead = true);
        let able = may_lead && !self.observer && self.is_intact() && !self.is_held_back();
        let skips = self.lagging.skipped_campaigns > 0 && !self.others().is_empty();
        self.lagging.skipped_campaigns -= u8::from(skips);
        if !able || skips || !self.may_be_elected() || last_term {
            return self.become_follower(context, None);
        }
        if matches!(self.state, State::Candidate(_)) {
            ask_whether_removed(self, context);
        }
        let fallback_term = match (&self.state, reason) {
            (State::Candidate(candidate), CampaignReason::Timeout) => candidate.fallback_term,
            (State::Follower(_), CampaignReason::Timeout) => Some(self.terms.current()),
            _ => None,
        };
        // After a leader's failure a split vote is retried soon, with exponential backoff.
        let timers = context.timers;
        let shortest = match &self.state {
            State::Follower(Follower { suspected_since: Some(_), .. }) => short_timeout(context),
            State::Candidate(candidate) => candidate.shortest * 2,
            _ => timers.election_min,
        }
        .min(timers.election_min);
        let longest =
            if shortest < timers.election_min { shortest * 2 } else { timers.election_max };
        if self.recovery.take_forgotten_terms() {
            self.terms.skip_forgotten(Term::ZERO);
        }
        self.terms.claim(self.terms.promised().next(), self.me);
        let own_vote = self.terms.persist(context.out);
        let timeout = context.random.duration(shortest..longest);
        self.state = State::Candidate(Candidate {
            until: context.now + timeout,
            timeout,
            shortest,
            own_vote: Some(own_vote),
            fallback_term,
            granted: SortedSet::new(),
            granted_empty: SortedSet::new(),
        });
        self.report_role(context.out, Role::Candidate);
        let voters = self.others().clone();
        inject_bug!(
            context.limits,
            RemovedMemberVotes,
            voters = self.membership.ever().filter(|peer| *peer != self.me).collect()
        );
        if !voters.is_empty() {
            self.request_votes(context.out, voters);
        }
    }

    pub(super) fn handle_vote_request(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let request = VoteRequest::decode(payload)?;
        let candidate = check_identity(from, request.candidate)?;
        if Incarnation::of(request.term.max(request.last_term))
            < Incarnation::of(self.terms.current())
        {
            self.sightings.note_outdated(candidate);
        }
        if request.term == Term::ZERO {
            // Term 0 is never used for elections: the sender, member or not, is probing for the
            // current term.
            if let State::Leader(leader) = &mut self.state {
                leader.note_replica(view!(self), candidate, &request);
            }
            if reply.is_none() {
                self.member_announced(context, candidate);
            }
            let is_recovering = reply.is_some() && self.mandate.policy.takes_census;
            if is_recovering
                && self.membership.possible_others(self.log.commit()).contains(&candidate)
            {
                self.note_prober(context, candidate);
            }
            self.refuse_vote(context.out, candidate, reply);
            if is_recovering {
                self.greet(context, candidate);
            }
            return Ok(());
        }
        self.membership.check_candidate(&self.log, &request)?;
        if !self.recovery.may_vote(self.others().contains(&candidate)) {
            self.refuse_vote(context.out, candidate, reply);
            return Ok(());
        }
        // A leader that requests votes has given up its own lease.
        let ignored =
            self.state.has_lease(context, view!(self)) && self.leader() != Some(candidate);
        let ignored = ignored || context.common.fitness.is_deaf(candidate);
        if awaits_objections(self, context) {
            // The candidate repeats its request in its next term, unless this member wins first.
            self.hasten_election(context, candidate);
            return Ok(());
        }
        if candidate == self.me || ignored && request.term > self.terms.promised() {
            if let State::Follower(follower) = &mut self.state {
                follower.ignored = Some(Box::new(IgnoredRequest { request, reply }));
            }
            return Ok(());
        }
        self.check_term(context, request.term)?;
        let before = self.terms.hard_state();
        if self.recovery.take_forgotten_terms() {
            self.terms.skip_forgotten(request.term);
        }
        if request.term > self.terms.promised() {
            self.terms.enter(request.term);
            self.cancel_catchup(context.out, Cancelled::NewTerm(request.term));
            match &mut self.state {
                State::Follower(follower) => {
                    // The election timer keeps running: an unsuccessful candidate must not reset
                    // it.
                    follower.forget_leader();
                    self.report_role(context.out, Role::Follower);
                }
                _ => self.become_follower(context, None),
            }
        }
        let granted = request.term == self.terms.promised() && self.grant(context, &request);
        if self.terms.hard_state() != before {
            // A new term and the vote in it share one write.
            self.terms.persist(context.out);
        }
        // An intact initial member has lost no record, so its vote counts even with an empty log.
        // In a configured group, it became intact by finding every other member's log empty.
        let has_founded = self.mandate.policy.takes_census && !self.assigned && self.is_intact();
        let initial_member = self.founding.is_initial_member() || has_founded;
        inject_bug!(context.limits, WipedDiskVotes, initial_member = true);
        let response = VoteResponse {
            term: self.terms.promised(),
            peer: self.me,
            granted,
            empty: self.recovery.voting_end(&self.log).index.get() == 0 && !initial_member,
        };
        if let Some(reply) = reply {
            let command = send_to(candidate, reply, None, response.to_bytes());
            inject_bug!(context.limits, VoteNotWritten, {
                context.out.push(command);
                return Ok(());
            });
            self.terms.send(context.out, command);
        }
        Ok(())
    }

    /// Handles contact from a leader of an older term. A candidate that campaigned after a timeout
    /// and received no vote returns to following that leader. Returns whether it did.
    ///
    /// This is safe. In the terms since, the member voted only for itself and never votes again, so
    /// any leader of those terms was elected without it. A later leader that needs its vote gets it
    /// only with a log that contains everything it acknowledged. As a result, a partitioned member
    /// does not depose the leader when it returns.
    pub(super) fn yield_to_older_leader(&mut self, context: &mut Context<'_>, term: Term) -> bool {
        let State::Candidate(candidate) = &self.state else { return false };
        if candidate.fallback_term.is_none_or(|fallback_term| term < fallback_term) {
            return false;
        }
        self.terms.fall_back(term);
        self.become_follower(context, None);
        true
    }

    /// Steps down for another leader of the same term, which only a forgotten vote can have
    /// elected. The two logs may have different records with equal terms and indexes, which log
    /// matching cannot detect, so this member discards its own uncommitted ones.
    pub(super) fn yield_to_second_leader(&mut self, context: &mut Context<'_>, other: PeerId) {
        let State::Leader(leader) = &self.state else { return };
        let keep = leader.first_index.previous().max(self.log.commit());
        let why = alloc::format!("{}", DropReason::SecondLeader(other));
        context.out.report(self.group, Report::Refused { from: Some(other), why });
        self.become_follower(context, Some(other));
        self.truncate(context, keep);
    }

    /// Campaigns now, as if the election timeout had expired, and returns whether it did. A member
    /// does not campaign while it has a live leader, is the leader, or may not lead.
    pub(crate) fn campaign_now(&mut self, context: &mut Context<'_>) -> bool {
        let State::Follower(_) = &self.state else { return false };
        if !self.state.has_lease(context, view!(self)) {
            self.campaign(context, CampaignReason::Requested);
        }
        matches!(self.state, State::Candidate(_))
    }

    /// Campaigns now, also as a candidate, unless a leader is known.
    pub(crate) fn campaign_without_leader(&mut self, context: &mut Context<'_>) {
        if self.leader().is_none() {
            self.campaign(context, CampaignReason::Timeout);
        }
    }

    /// Makes this member an observer, or an ordinary member again. An observer follows,
    /// acknowledges and votes, but never campaigns. A leader first transfers leadership, and an
    /// observer declines a transfer to itself. The setting is not persisted.
    pub(crate) fn set_observer(&mut self, context: &mut Context<'_>, observer: bool) {
        if observer == self.observer {
            return;
        }
        self.observer = observer;
        match &mut self.state {
            // Cannot fail: this member is the leader.
            State::Leader(_) => drop(self.step_down(context, None)),
            State::Candidate(_) => self.become_follower(context, None),
            State::Follower(follower) => {
                // A former observer waits a full election timeout, like a member that just started.
                (follower.last_contact, follower.timeout) =
                    (context.now, election_timeout(context));
                self.report_role(context.out, Role::Follower);
            }
            State::Startup(_) | State::Halted(_) => {}
        }
    }

    pub(super) const fn follower_role(&self) -> Role {
        if self.observer { Role::Observer } else { Role::Follower }
    }

    /// Decides on a vote request for this member's current term. The caller persists the vote.
    fn grant(&mut self, context: &mut Context<'_>, request: &VoteRequest) -> bool {
        let free = self.terms.hard_state().vote.is_none_or(|vote| vote == request.candidate);
        let last = self.recovery.voting_end(&self.log);
        inject_bug!(context.limits, VotesByReadableLog, last = self.log.last());
        // A candidate cannot have a record from the term it campaigns in, or from a later one.
        let current = request.last_term < request.term
            && (request.last_term, request.last_index) >= (last.term, last.index);
        if free && current {
            self.terms.set_vote(Some(request.candidate));
            if let State::Follower(follower) = &mut self.state {
                follower.last_contact = context.now;
                follower.end_suspicion(context);
            }
            return true;
        }
        if let (None, State::Follower(follower)) = (self.terms.hard_state().vote, &mut self.state)
            && follower.leader.is_none()
        {
            // This member's log is newer than the candidate's: campaign before it retries.
            let (soonest, latest) = CAMPAIGN_SOON;
            follower.has_yielded = true;
            follower.last_contact = context.now;
            follower.timeout = follower.timeout.min(context.random.duration(soonest..latest));
        }
        false
    }

    pub(super) fn handle_vote_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let response = VoteResponse::decode(payload)?;
        let peer = check_identity(from, response.peer)?;
        let checked = self.membership.check_member(Some(peer));
        inject_bug!(context.limits, RemovedMemberVotes, checked = Ok(()));
        if self.is_intact() || !self.membership.possible_others(self.log.commit()).contains(&peer) {
            checked?;
        }
        if !self.is_intact() {
            self.check_term(context, response.term)?;
            self.term_reported(context, response);
            return Ok(());
        }
        // The other votes may suffice: one peer with an implausible term does not end a candidacy.
        self.terms.check_plausible(response.term)?;
        if response.term > self.terms.promised() {
            self.terms.adopt(context.out, response.term);
            self.become_follower(context, None);
        } else if let State::Candidate(candidate) = &mut self.state
            && response.granted
            && response.term == self.terms.current()
        {
            candidate.fallback_term = None;
            if response.empty {
                candidate.granted_empty.insert(peer);
            } else {
                candidate.granted.insert(peer);
            }
            if candidate.has_won(self.membership.current()) {
                self.become_leader(context);
            }
        }
        Ok(())
    }

    /// Becomes a follower of `leader`, or of an unknown leader.
    pub(super) fn become_follower(&mut self, context: &mut Context<'_>, leader: Option<PeerId>) {
        self.cancel_catchup(context.out, Cancelled::NewTerm(self.terms.current()));
        if let State::Leader(_) = self.state {
            self.subjects.forwarded().into_iter().for_each(|it| context.out.unsubscribe(it));
            context.out.unsubscribe(&crate::subject::log_resends(&self.name, self.me));
        }
        let timeout = match self.is_sole_candidate() {
            true => Duration::ZERO,
            false => election_timeout(context),
        };
        self.state = State::Follower(Follower::new(leader, context.now, timeout));
        self.report_role(context.out, Role::Follower);
    }

    /// Whether this member may lead and no other member could, so that it need not wait.
    pub(super) fn is_sole_candidate(&self) -> bool {
        let alone = self.membership.is_alone();
        let able = self.may_lead && !self.observer && self.is_intact();
        alone && able && !self.is_held_back() && self.terms.promised() < Term::MAX
    }

    /// Makes a follower campaign immediately if no other member could lead, or if the others wait
    /// for it to start a new group.
    pub(super) fn campaign_if_alone(&mut self) {
        if (self.is_sole_candidate() || self.starts_first_election())
            && let State::Follower(follower) = &mut self.state
        {
            follower.timeout = Duration::ZERO;
        }
    }

    /// Rejects an implausible term, and advances part of the way to it. If other members really
    /// are in that term, this member reaches them after a few messages.
    pub(super) fn check_term(
        &mut self,
        context: &mut Context<'_>,
        term: Term,
    ) -> Result<(), DropReason> {
        let refused = self.terms.check_plausible(term);
        match self.terms.step_towards(term) {
            // Not persisted: a term on an otherwise empty disk would make it look intact after a
            // restart.
            Some(nearer) if self.recovery.is_blank() => self.terms.promise(nearer),
            Some(nearer) => self.handle_higher_term(context, nearer),
            None => {}
        }
        refused
    }

    /// Handles a peer in a higher term, for example one that campaigned while partitioned. A leader
    /// that can still reach a quorum campaigns immediately, so the returning peer does not cost the
    /// group an election timeout.
    pub(super) fn handle_higher_term(&mut self, context: &mut Context<'_>, term: Term) {
        let has_quorum =
            self.state.leader().is_some() && self.state.has_lease(context, view!(self));
        self.terms.adopt(context.out, term);
        self.become_follower(context, None);
        if has_quorum {
            self.campaign(context, CampaignReason::Requested);
        }
    }

    /// Requests votes in the current term, once this member's own is durable.
    pub(super) fn request_votes(&mut self, out: &mut Outbox, voters: Arc<[PeerId]>) {
        let (reply, request) = (&self.subjects.vote_replies, view!(self).vote_request(self.term()));
        self.terms.send(out, self.subjects.to_voters(voters, Some(reply), request));
    }
}
