//! A member's current term, and how it advances.
//!
//! Any message may announce a higher term, but a term that the group cannot plausibly have reached
//! is rejected. The member then advances part of the way on its own, by a fixed step that takes
//! nothing from the message. Members therefore converge again, however far a corrupt message has
//! separated their terms.

use alloc::collections::VecDeque;
use alloc::string::String;

use super::DropReason;
use super::invariants::holds;
use crate::command::{Command, LogChange};
use crate::event::{RecoveryStatus, TermAndVote};
use crate::ids::{GroupId, PeerId, Term, WriteId};
use crate::internal::outbox::Outbox;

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

/// A member's term and vote, and the messages that wait until those are durable.
#[derive(Debug)]
pub(crate) struct Terms {
    group: GroupId,
    /// The term of the current leader, or of this member's own candidacy or leadership.
    current: Term,
    /// The persistent term and vote: the highest term in which this member has voted or
    /// acknowledged anything. It exceeds `current` only after candidacies that no other member
    /// supported.
    hard_state: TermAndVote,
    /// The latest write of the term and vote, or of the recovery state.
    last_write: WriteId,
    /// The last write that is durable.
    written: WriteId,
    /// Commands, each with the write that must be durable before it is sent, in write order.
    waiting: VecDeque<(WriteId, Command)>,
}

impl Terms {
    pub(super) fn new(group: GroupId) -> Self {
        let (current, hard_state, last_write, written, waiting) = Default::default();
        Self { group, current, hard_state, last_write, written, waiting }
    }

    /// Takes the term and vote from the disk.
    pub(super) const fn restore(&mut self, stored: TermAndVote) {
        (self.current, self.hard_state) = (stored.term, stored);
    }

    /// Every change after [`restore`](Self::restore) passes through here.
    fn set(&mut self, current: Term, hard_state: TermAndVote) {
        let (before, promised) = (self.hard_state.term, hard_state.term);
        assert!(promised >= before, "the promised term never decreases: {promised} < {before}");
        assert!(current <= promised, "term {current} exceeds the promised term {promised}");
        (self.current, self.hard_state) = (current, hard_state);
    }

    pub(super) const fn current(&self) -> Term {
        self.current
    }

    pub(super) const fn promised(&self) -> Term {
        self.hard_state.term
    }

    pub(super) const fn hard_state(&self) -> TermAndVote {
        self.hard_state
    }

    /// Enters a term with a vote in it. The caller persists it.
    pub(super) fn claim(&mut self, term: Term, candidate: PeerId) {
        self.set(term, TermAndVote { term, vote: Some(candidate) });
    }

    /// Sets the vote in the promised term. The caller persists it.
    pub(super) fn set_vote(&mut self, vote: Option<PeerId>) {
        self.set(self.current, TermAndVote { vote, ..self.hard_state });
    }

    /// Raises only the promised term.
    pub(super) fn promise(&mut self, term: Term) {
        self.set(self.current, TermAndVote { term, ..self.hard_state });
    }

    /// Returns to the older term of a live leader, and keeps the vote.
    pub(super) fn fall_back(&mut self, term: Term) {
        self.set(term, self.hard_state);
    }

    /// Moves to a higher term, without a vote, and persists it.
    pub(super) fn adopt(&mut self, out: &mut Outbox, term: Term) {
        if self.enter(term) {
            self.persist(out);
        }
    }

    /// Like `adopt`, but leaves the write to the caller. Returns whether a write is needed.
    pub(super) fn enter(&mut self, term: Term) -> bool {
        assert!(term > self.current, "the term must increase: {term} after {}", self.current);
        let newer = term > self.hard_state.term;
        self.set(term, if newer { TermAndVote { term, vote: None } } else { self.hard_state });
        newer
    }

    /// Passes over the terms of elections that no disk may remember, before this member takes part in
    /// another. The caller persists the term.
    pub(super) fn skip_forgotten(&mut self, candidate: Term) {
        let term = self.hard_state.term.plus(FORGOTTEN_TERMS);
        let has_skipped = candidate.since(self.hard_state.term) > FORGOTTEN_TERMS / 2;
        if !has_skipped && term > self.current {
            self.enter(term);
        }
    }

    /// Checks that the group can have reached `term` since this member's last contact with it.
    pub(super) fn check_plausible(&self, term: Term) -> Result<(), DropReason> {
        let current = self.hard_state.term;
        match term.since(current) <= MAX_TERM_LEAD {
            true => Ok(()),
            false => Err(DropReason::FarTerm { term, current }),
        }
    }

    /// The term to advance to, if `term` is implausible but within reach.
    pub(super) fn step_towards(&self, term: Term) -> Option<Term> {
        let is_near = (MAX_TERM_LEAD + 1..=MAX_TERM_SPREAD).contains(&term.since(self.promised()));
        is_near.then(|| self.promised().plus(MAX_TERM_LEAD / 2))
    }

    pub(crate) fn persist(&mut self, out: &mut Outbox) -> WriteId {
        self.last_write = out.write(self.group, LogChange::TermAndVote(self.hard_state));
        self.last_write
    }

    /// Persists that the disk holds every vote and acknowledged record. Acks and votes wait for
    /// this write, so a member that crashes earlier has sent none.
    pub(super) fn mark_intact(&mut self, out: &mut Outbox) {
        self.last_write = out.write(self.group, LogChange::Standing(RecoveryStatus::Whole));
    }

    pub(super) fn is_durable(&self) -> bool {
        self.last_write <= self.written
    }

    /// Emits a vote or an ack once the term and vote are durable. This is the crate's central rule.
    pub(super) fn send(&mut self, out: &mut Outbox, command: Command) {
        if self.is_durable() {
            out.push(command);
        } else {
            self.waiting.push_back((self.last_write, command));
        }
    }

    /// Releases the commands that depend on writes up to `through`.
    pub(super) fn written(&mut self, through: WriteId, out: &mut Outbox) {
        self.written = self.written.max(through);
        while let Some((_, command)) = self.waiting.pop_front_if(|(write, _)| *write <= through) {
            out.push(command);
        }
        if self.waiting.is_empty() {
            // Only an election needs the queue.
            self.waiting = VecDeque::new();
        }
    }

    /// Drops all waiting commands, because their writes will not complete.
    pub(super) fn drop_unsent(&mut self) {
        self.waiting.clear();
    }

    /// Returns a description of the first violated invariant, if any.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let written = self.written;
        let mut after = written;
        for (write, _) in &self.waiting {
            holds!(*write > written, "a send waits for write {write}, but {written} is durable");
            holds!(*write >= after, "a send for write {write} is queued after one for {after}");
            after = *write;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{GROUP, peer};
    use crate::subject::Subject;

    fn candidate_in(term: u64) -> Terms {
        let mut terms = Terms::new(GROUP);
        terms.claim(Term::new(term), peer("a"));
        terms
    }

    #[test]
    fn a_command_waits_for_the_write_of_the_vote() {
        let (mut terms, mut out) = (candidate_in(1), Outbox::new());
        let write = terms.persist(&mut out);
        out.pop();
        terms.send(&mut out, Command::Subscribe(Subject::from_static("a")));
        terms.written(write.previous(), &mut out);
        assert!(out.is_empty());
        terms.written(write, &mut out);
        assert_eq!(out.len(), 1);
    }

    #[test]
    fn a_vote_lasts_until_a_higher_term_is_promised() {
        let mut terms = candidate_in(5);
        terms.fall_back(Term::new(3));
        assert!(!terms.enter(Term::new(5)));
        assert_eq!(terms.hard_state().vote, Some(peer("a")));
        assert!(terms.enter(Term::new(6)));
        assert_eq!(terms.hard_state().vote, None);
    }

    #[test]
    fn only_an_implausible_term_within_reach_is_approached() {
        let leads = [MAX_TERM_LEAD, MAX_TERM_LEAD + 1, MAX_TERM_SPREAD + 1];
        let steps = leads.map(|lead| Terms::new(GROUP).step_towards(Term::new(lead)));
        assert_eq!(steps, [None, Some(Term::new(MAX_TERM_LEAD / 2)), None]);
    }

    #[test]
    #[should_panic(expected = "never decreases")]
    fn lowering_the_promised_term_is_a_bug() {
        candidate_in(5).claim(Term::new(4), peer("a"));
    }
}
