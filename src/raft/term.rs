//! The term that a member is in, and how it comes to a newer one.
//!
//! The rule: any message may say that a newer term began, but none is believed that a group cannot have come to. A
//! member that is told of one goes part of the way by itself, with nothing of the message in what it promises: so
//! members find together again, however far a bad message put them apart.

use super::election::CampaignReason;
use super::recovery::RecoveryState;
use super::{Context, DropReason, Raft, State};
use crate::command::LogChange;
use crate::event::TermAndVote;
use crate::ids::{Term, WriteId};
use crate::outbox::Outbox;

/// Terms that a peer may be ahead of this member: as many as a group comes to that elects thirty times a
/// second for four years. Who says more sends bytes that rotted or were made up, or believed such bytes. A member that
/// took any term on would soon be left without one to elect in, for ever.
const MAX_TERM_LEAD: u64 = 1 << 32;
/// Terms that some bad messages can have put members apart, each by as much as was believed. Nothing follows from more:
/// who is further ahead could only be reached by more elections than a group has time for.
const MAX_TERM_SPREAD: u64 = 16 * MAX_TERM_LEAD;

impl Raft {
    /// That the group may have come to a term since it was heard last.
    pub(super) fn check_plausible_term(&self, term: Term) -> Result<(), DropReason> {
        let current = self.hard_state.term;
        match term.since(current) <= MAX_TERM_LEAD {
            true => Ok(()),
            false => Err(DropReason::FarTerm { term, current }),
        }
    }

    /// The same. If the group cannot, this member goes half as far as would be believed: others are there after some
    /// messages, if they are there at all.
    pub(super) fn check_term(
        &mut self,
        context: &mut Context<'_>,
        term: Term,
    ) -> Result<(), DropReason> {
        let refused = self.check_plausible_term(term);
        let current = self.hard_state.term;
        if refused.is_ok() || term.since(current) > MAX_TERM_SPREAD {
            return refused;
        }
        let nearer = current.plus(MAX_TERM_LEAD / 2);
        match self.recovery {
            // Not written: a term on a disk with nothing else would make it look whole after a restart.
            RecoveryState::Blank(_) => self.hard_state.term = nearer,
            _ => self.handle_higher_term(context, nearer),
        }
        refused
    }

    /// Others are in a newer term than this member: perhaps one of them was cut off and campaigned in vain.
    /// A leader that hears a quorum all the same asks for its votes at once, so that the one who
    /// returned costs no election timeout.
    pub(super) fn handle_higher_term(&mut self, context: &mut Context<'_>, term: Term) {
        let lease = context.timers.election_min;
        let has_quorum = matches!(&self.state, State::Leader(leader)
            if leader.quorum_reachable(self.members(), self.me, context.now, lease));
        self.adopt_term(context, term);
        self.become_follower(context, None);
        if has_quorum {
            self.campaign(context, CampaignReason::Requested);
        }
    }

    /// Takes a newer term on, without a vote in it.
    pub(super) fn adopt_term(&mut self, context: &mut Context<'_>, term: Term) {
        if self.enter_term(term) {
            self.write_term_and_vote(context.out);
        }
    }

    /// The same, for who writes it; whether there is anything to write.
    pub(super) fn enter_term(&mut self, term: Term) -> bool {
        assert!(term > self.term, "a term never goes back: {term} after {}", self.term);
        self.term = term;
        let newer = term > self.hard_state.term;
        if newer {
            self.hard_state = TermAndVote { term, vote: None };
        }
        newer
    }

    pub(super) fn write_term_and_vote(&mut self, out: &mut Outbox) -> WriteId {
        self.term_written = out.write(self.group, LogChange::TermAndVote(self.hard_state));
        self.term_written
    }
}
