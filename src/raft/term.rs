//! A member's current term, and how it advances.
//!
//! Any message may announce a higher term, but a term that the group cannot plausibly have reached
//! is rejected. The member then advances part of the way on its own, by a fixed step that takes
//! nothing from the message. Members therefore converge again, however far a corrupt message has
//! separated their terms.

use super::election::CampaignReason;
use super::recovery::RecoveryState;
use super::{Context, DropReason, Raft, State};
use crate::command::LogChange;
use crate::event::TermAndVote;
use crate::ids::{Term, WriteId};
use crate::outbox::Outbox;

/// Maximum number of terms by which a peer may be ahead: thirty elections a second for four years.
/// A larger lead comes from corrupt or forged bytes, or from a peer that accepted such bytes. A
/// member that accepted any term could permanently run out of terms for elections.
const MAX_TERM_LEAD: u64 = 1 << 32;
/// Maximum distance that a few bad messages, each with the largest accepted lead, can put between
/// members. A term further ahead has no effect: reaching it would take more elections than a group
/// has time for.
const MAX_TERM_SPREAD: u64 = 16 * MAX_TERM_LEAD;
/// The terms that members skip if several have lost their votes.
const FORGOTTEN_TERMS: u64 = 1024;

impl Raft {
    /// Passes over the terms of elections that no disk may remember, before this member takes part in
    /// another. The caller persists the term.
    pub(super) fn skip_forgotten_terms(&mut self, candidate: Term) {
        let term = self.hard_state.term.plus(FORGOTTEN_TERMS);
        let has_skipped = candidate.since(self.hard_state.term) > FORGOTTEN_TERMS / 2;
        let skips = core::mem::take(&mut self.census.skips_terms)
            | core::mem::take(&mut self.census.has_forgetful_quorum);
        if skips && !has_skipped && term > self.term {
            self.enter_term(term);
        }
    }

    /// Checks that the group can have reached `term` since this member's last contact with it.
    pub(super) fn check_plausible_term(&self, term: Term) -> Result<(), DropReason> {
        let current = self.hard_state.term;
        match term.since(current) <= MAX_TERM_LEAD {
            true => Ok(()),
            false => Err(DropReason::FarTerm { term, current }),
        }
    }

    /// Like `check_plausible_term`, but on failure advances by half the accepted lead. If other
    /// members really are in that term, this member reaches them after a few messages.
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
            // Not persisted: a term on an otherwise empty disk would make it look intact after a
            // restart.
            RecoveryState::Blank(_) => self.hard_state.term = nearer,
            _ => self.handle_higher_term(context, nearer),
        }
        refused
    }

    /// Handles a peer in a higher term, for example one that campaigned while partitioned. A leader
    /// that can still reach a quorum campaigns immediately, so the returning peer does not cost the
    /// group an election timeout.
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

    /// Moves to a higher term, without a vote, and persists it.
    pub(super) fn adopt_term(&mut self, context: &mut Context<'_>, term: Term) {
        if self.enter_term(term) {
            self.write_term_and_vote(context.out);
        }
    }

    /// Like `adopt_term`, but leaves the write to the caller. Returns whether a write is needed.
    pub(super) fn enter_term(&mut self, term: Term) -> bool {
        assert!(term > self.term, "the term must increase: {term} after {}", self.term);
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
