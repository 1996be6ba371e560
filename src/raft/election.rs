//! Leader election: campaigns, votes, and the lease that protects a live leader.
//!
//! A vote is sent only after it is durable, and the candidate's own vote also counts only then. A
//! member in contact with a live leader ignores vote requests until that leader has been silent for
//! the minimum election timeout (Raft thesis, section 6.4.1), unless the leader announced a
//! transfer or its connection has closed.

use alloc::collections::BTreeSet;

use bytes::Bytes;

use super::catchup::follower::Cancelled;
use super::failover::short_timeout;
use super::follower::Follower;
use super::recovery::RecoveryState;
use super::{Context, DropReason, Incarnation, Raft, State, check_identity, send_to};
use crate::canary::inject_bug;
use crate::command::{Command, Destination, Report, Role};
use crate::event::TermAndVote;
use crate::ids::{PeerId, Term, WriteId};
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
    granted: BTreeSet<PeerId>,
    /// Votes from members with an empty log, which they may have lost (nats-server defect 7038).
    granted_empty: BTreeSet<PeerId>,
}

impl Raft {
    /// Starts an election in the next term immediately. A member that may not lead does not
    /// campaign.
    pub(super) fn campaign(&mut self, context: &mut Context<'_>, reason: CampaignReason) {
        if matches!(self.state, State::Startup(_) | State::Halted(_) | State::Leader(_)) {
            return;
        }
        self.cancel_catchup(context.out, Cancelled::Campaign);
        // No term follows the last one, and reusing it could lead to a second vote.
        let last_term = self.hard_state.term == Term::MAX;
        let may_lead = self.may_lead;
        inject_bug!(context.limits, HalfCaughtUpLeads, may_lead = true);
        let able = may_lead && !self.observer && self.is_intact() && !self.is_held_back();
        let skips = self.lagging.skipped_campaigns > 0 && !self.others.is_empty();
        self.lagging.skipped_campaigns -= u8::from(skips);
        if !able || skips || !self.may_be_elected() || last_term {
            return self.become_follower(context, None);
        }
        let fallback_term = match (&self.state, reason) {
            (State::Candidate(candidate), CampaignReason::Timeout) => candidate.fallback_term,
            (State::Follower(_), CampaignReason::Timeout) => Some(self.term),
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
        self.skip_forgotten_terms(Term::ZERO);
        self.term = self.hard_state.term.next();
        self.hard_state = TermAndVote { term: self.term, vote: Some(self.me) };
        let own_vote = self.write_term_and_vote(context.out);
        let timeout = context.random.duration(shortest..longest);
        self.state = State::Candidate(Candidate {
            until: context.now + timeout,
            timeout,
            shortest,
            own_vote: Some(own_vote),
            fallback_term,
            granted: BTreeSet::new(),
            granted_empty: BTreeSet::new(),
        });
        self.report_role(context.out, Role::Candidate);
        let request = self.vote_request();
        let voters = self.others.clone();
        inject_bug!(context.limits, RemovedMemberVotes, voters = self.voters_with_removed());
        if !voters.is_empty() {
            let command = Command::Send {
                to: Destination::Peers(voters),
                subject: self.subjects.votes.clone(),
                reply: Some(self.subjects.vote_replies.clone()),
                payload: request.to_bytes(),
            };
            self.deferred_sends.send_after(own_vote, command, context.out);
        }
    }

    /// Starts the next term after an election timed out. While its own vote is not durable, the
    /// candidate has sent no request yet and only extends the deadline: another write would just
    /// queue after the first.
    pub(super) fn candidate_deadline(&mut self, context: &mut Context<'_>) {
        let State::Candidate(candidate) = &mut self.state else { return };
        if context.now < candidate.until {
            return;
        }
        match candidate.own_vote {
            Some(_) => candidate.until = context.now + candidate.timeout,
            None => self.campaign(context, CampaignReason::Timeout),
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
        if Incarnation::of(request.term.max(request.last_term)) < Incarnation::of(self.term) {
            self.census.outdated = Some(check_identity(from, Some(request.candidate))?);
        }
        if request.term == Term::ZERO {
            // Term 0 is never used for elections: the sender, member or not, is probing for the
            // current term.
            let candidate = check_identity(from, Some(request.candidate))?;
            self.note_removed_replica(candidate, &request);
            if reply.is_none() {
                self.member_announced(context, candidate);
            }
            let is_recovering = reply.is_some() && self.census.enabled;
            if is_recovering && self.others.contains(&candidate) {
                self.note_prober(context, candidate);
            }
            self.refuse_vote(context, candidate, reply);
            if is_recovering {
                self.greet(context, candidate);
            }
            return Ok(());
        }
        let candidate = self.check_candidate(from, &request)?;
        // A member that is repairing its log still knows where it ends.
        let admits = |end: super::Position| end.index.get() > 0 || self.others.contains(&candidate);
        if !matches!(self.recovery, RecoveryState::Intact)
            && !self.census.voting_end.is_some_and(admits)
        {
            self.refuse_vote(context, candidate, reply);
            return Ok(());
        }
        // A leader that requests votes has given up its own lease.
        let ignored = self.leader_is_live(context) && self.leader() != Some(candidate);
        let ignored = ignored || context.pace.fitness.is_deaf(candidate);
        if candidate == self.me || ignored && request.term > self.hard_state.term {
            return Ok(());
        }
        self.check_term(context, request.term)?;
        let before = self.hard_state;
        self.skip_forgotten_terms(request.term);
        if request.term > self.hard_state.term {
            self.enter_term(request.term);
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
        let granted = request.term == self.hard_state.term && self.grant(context, &request);
        if self.hard_state != before {
            // A new term and the vote in it share one write.
            self.write_term_and_vote(context.out);
        }
        // An intact initial member has lost no record, so its vote counts even with an empty log.
        // In a configured group, it became intact by finding every other member's log empty.
        let has_founded = self.census.enabled && !self.assigned && self.is_intact();
        let initial_member = self.founding.is_initial_member() || has_founded;
        inject_bug!(context.limits, WipedDiskVotes, initial_member = true);
        let response = VoteResponse {
            term: self.hard_state.term,
            peer: self.me,
            granted,
            empty: self.voting_end().index.get() == 0 && !initial_member,
        };
        if let Some(reply) = reply {
            let command = send_to(candidate, reply, None, response.to_bytes());
            let write = self.term_written;
            inject_bug!(context.limits, VoteNotWritten, write = WriteId::ZERO);
            self.deferred_sends.send_after(write, command, context.out);
        }
        Ok(())
    }

    /// Checks the candidate's identity, and that it could win. An unknown candidate may have been
    /// added after the end of this log. But a non-member that is missing records committed here was
    /// removed, and its term must be ignored.
    fn check_candidate(
        &self,
        from: Option<PeerId>,
        request: &VoteRequest,
    ) -> Result<PeerId, DropReason> {
        let candidate = check_identity(from, Some(request.candidate))?;
        let committed = self.log.term(self.commit).unwrap_or(self.log.base().term);
        let outdated = (request.last_term, request.last_index) < (committed, self.commit);
        if outdated && !self.members().contains(&candidate) {
            return Err(DropReason::Outdated(candidate));
        }
        Ok(candidate)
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
        self.term = term;
        self.become_follower(context, None);
        true
    }

    /// Steps down for another leader of the same term, which only a forgotten vote can have
    /// elected. The two logs may have different records with equal terms and indexes, which log
    /// matching cannot detect, so this member discards its own uncommitted ones.
    pub(super) fn yield_to_second_leader(&mut self, context: &mut Context<'_>, other: PeerId) {
        let State::Leader(leader) = &self.state else { return };
        let keep = leader.first_index.previous().max(self.commit);
        let why = alloc::format!("{}", DropReason::SecondLeader(other));
        context.out.report(self.group, Report::Refused { from: Some(other), why });
        self.become_follower(context, Some(other));
        self.truncate(context, keep);
    }

    /// Campaigns now, as if the election timeout had expired, and returns whether it did. A member
    /// does not campaign while it has a live leader, is the leader, or may not lead.
    pub fn campaign_now(&mut self, context: &mut Context<'_>) -> bool {
        let State::Follower(_) = &self.state else { return false };
        if !self.leader_is_live(context) {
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
    pub fn set_observer(&mut self, context: &mut Context<'_>, observer: bool) {
        if observer == self.observer {
            return;
        }
        self.observer = observer;
        match &self.state {
            // Cannot fail: this member is the leader.
            State::Leader(_) => drop(self.step_down(context, None)),
            State::Candidate(_) => self.become_follower(context, None),
            State::Follower(_) => {
                let timers = context.timers;
                let timeout = context.random.duration(timers.election_min..timers.election_max);
                if let State::Follower(follower) = &mut self.state {
                    // A former observer waits a full election timeout, like a member that just
                    // started.
                    (follower.last_contact, follower.timeout) = (context.now, timeout);
                }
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
        let free = self.hard_state.vote.is_none_or(|vote| vote == request.candidate);
        let last = self.voting_end();
        inject_bug!(context.limits, VotesByReadableLog, last = self.log.last());
        // A candidate cannot have a record from the term it campaigns in, or from a later one.
        let current = request.last_term < request.term
            && (request.last_term, request.last_index) >= (last.term, last.index);
        if free && current {
            self.hard_state.vote = Some(request.candidate);
            if let State::Follower(follower) = &mut self.state {
                follower.last_contact = context.now;
                follower.end_suspicion(context);
            }
            return true;
        }
        if let (None, State::Follower(follower)) = (self.hard_state.vote, &mut self.state)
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

    /// Whether the leader's lease is still valid, so that no election is needed.
    fn leader_is_live(&self, context: &Context<'_>) -> bool {
        let lease = context.timers.election_min;
        match &self.state {
            State::Follower(follower) => {
                follower.leader.is_some()
                    && !follower.transfer
                    && follower.suspected_since.is_none()
                    && context.now.since(follower.last_contact) < lease
            }
            State::Leader(leader) => {
                leader.quorum_reachable(self.members(), self.me, context.now, lease)
            }
            _ => false,
        }
    }

    pub(super) fn handle_vote_response(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let response = VoteResponse::decode(payload)?;
        let sender = self.check_sender(from, Some(response.peer));
        inject_bug!(
            context.limits,
            RemovedMemberVotes,
            sender = check_identity(from, Some(response.peer))
        );
        let peer = sender?;
        if self.is_intact() {
            // The other votes may suffice: one peer with an implausible term does not end a
            // candidacy.
            self.check_plausible_term(response.term)?;
        } else {
            self.check_term(context, response.term)?;
        }
        if !self.is_intact() {
            self.handle_probe_response(context, response);
        } else if response.term > self.hard_state.term {
            self.adopt_term(context, response.term);
            self.become_follower(context, None);
        } else if let State::Candidate(candidate) = &mut self.state
            && response.granted
            && response.term == self.term
        {
            candidate.fallback_term = None;
            if response.empty {
                candidate.granted_empty.insert(peer);
            } else {
                candidate.granted.insert(peer);
            }
            self.count_votes(context, None);
        }
        Ok(())
    }

    /// Becomes leader given votes from a quorum of members with a log, or from every member.
    pub(super) fn count_votes(&mut self, context: &mut Context<'_>, written: Option<WriteId>) {
        let State::Candidate(candidate) = &mut self.state else { return };
        let members = self.membership.current();
        if written >= candidate.own_vote && candidate.own_vote.take().is_some() {
            // A candidate that is being removed votes, but its vote does not count.
            candidate.granted.extend(Some(self.me).filter(|me| members.contains(me)));
            // The vote requests are sent only now.
            candidate.until = context.now + candidate.timeout;
        }
        if candidate.own_vote.is_some() {
            return;
        }
        let responded = candidate.granted.union(&candidate.granted_empty).count();
        if candidate.granted.len() >= members.quorum() || responded >= members.size() {
            self.become_leader(context);
        }
    }

    /// Becomes a follower of `leader`, or of an unknown leader.
    pub(super) fn become_follower(&mut self, context: &mut Context<'_>, leader: Option<PeerId>) {
        self.cancel_catchup(context.out, Cancelled::NewTerm(self.term));
        self.stop_listening_for_proposals(context.out);
        let timers = context.timers;
        let timeout = match self.is_sole_candidate() {
            true => Duration::ZERO,
            false => context.random.duration(timers.election_min..timers.election_max),
        };
        self.state = State::Follower(Follower::new(leader, context.now, timeout));
        self.report_role(context.out, Role::Follower);
    }

    /// Whether this member may lead and no other member could, so that it need not wait.
    pub(super) fn is_sole_candidate(&self) -> bool {
        let alone = self.others.is_empty() && self.members().contains(&self.me);
        let able = self.may_lead && !self.observer && self.is_intact();
        alone && able && !self.is_held_back() && self.hard_state.term < Term::MAX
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
}
