//! Linearizable reads on followers and learners (Raft thesis, section 6.4).
//!
//! The replica asks its leader for the commit index, which the leader confirms with a quorum.
//! Invariant: a read uses only the response to a question that was sent after the read began.

use alloc::collections::VecDeque;

use super::{ProposeError, ReadIndex, View};
use crate::event::Call;
use crate::ids::{Index, PeerId, Term};
use crate::time::{Duration, Time};

/// The unanswered questions after which a live leader is assumed not to know their format.
const MAX_ATTEMPTS: u8 = 3;
/// Maximum responses whose index is not dispatched yet. A further one replaces the last.
const MAX_RESPONSES: usize = 64;

/// A replica's questions to its leaders. Their serial numbers increase across terms.
#[derive(Debug, Default)]
pub(super) struct Questions {
    /// The term of the fields from `sent` on.
    term: Term,
    /// The last question.
    serial: u64,
    /// Each response's question and commit index.
    responses: VecDeque<(u64, Index)>,
    /// The last question whose reads have failed.
    abandoned: u64,
    /// The time of the last question, until the leader responds.
    sent: Option<Time>,
    /// Whether a read waits for the next question.
    wanted: bool,
    attempts: u8,
}

impl Questions {
    /// Whether no read waits for the leader.
    pub(super) const fn is_idle(&self) -> bool {
        self.sent.is_none() && !self.wanted
    }

    /// Whether the next flush sends a question. One is in flight at a time.
    pub(super) const fn is_due(&self) -> bool {
        self.sent.is_none() && self.wanted
    }

    /// Registers a read for the next question. Fails if the leader does not answer questions.
    pub(super) fn begin_read(&mut self, now: Time) -> Result<ReadIndex, ProposeError> {
        if self.serial == 0 {
            // A node that restarts with the same seed has the same inbox.
            self.serial = now.as_nanos() / 2;
        }
        self.wanted = true;
        let read = ReadIndex { term: self.term, round: self.serial + 1, commit: None };
        if self.attempts > MAX_ATTEMPTS { Err(ProposeError::NotLeader) } else { Ok(read) }
    }

    /// Whether the commit index in a response for this read has been dispatched.
    pub(super) fn cover(&self, view: &View<'_>, read: ReadIndex) -> Result<bool, ProposeError> {
        if read.term != view.term || read.round <= self.abandoned {
            return Err(ProposeError::NotLeader);
        }
        let covers =
            |(serial, index): &(u64, Index)| *serial >= read.round && *index <= view.dispatched;
        Ok(self.responses.iter().any(covers))
    }

    /// Forgets the question to a former leader, and repeats one that a live leader has not answered.
    pub(super) fn review(&mut self, term: Term, contact: Option<Time>, heartbeat: Duration) {
        let Some(contact) = contact.filter(|_| self.term == term) else {
            if !self.is_idle() {
                self.serial += 1;
                self.abandoned = self.serial;
            }
            (self.term, self.sent) = (term, None);
            return (self.wanted, self.attempts) = (false, 0);
        };
        if self.sent.take_if(|sent| contact.since(*sent) >= heartbeat).is_some() {
            self.attempts = self.attempts.saturating_add(1);
            self.wanted = self.attempts <= MAX_ATTEMPTS;
            if !self.wanted {
                self.serial += 1;
                self.abandoned = self.serial;
            }
        }
    }

    /// Returns the question that is due.
    pub(super) fn ask(&mut self, now: Time, me: PeerId) -> Option<Call> {
        self.is_due().then(|| {
            self.serial += 1;
            (self.wanted, self.sent) = (false, Some(now));
            Call::Read { from: me, serial: self.serial }
        })
    }

    /// Handles the leader's response to a question. Returns whether it was awaited.
    pub(super) fn take_response(&mut self, serial: u64, commit: Index, dispatched: Index) -> bool {
        let is_new = self.responses.back().is_none_or(|(last, _)| serial > *last);
        if !is_new || serial > self.serial {
            return false;
        }
        self.attempts = 0;
        self.sent.take_if(|_| serial == self.serial);
        while self.responses.get(1).is_some_and(|(_, index)| *index <= dispatched) {
            self.responses.pop_front();
        }
        self.responses.truncate(MAX_RESPONSES - 1);
        self.responses.push_back((serial, commit));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::{Fixture, peer};

    /// A read in term 2 whose question is in flight.
    fn asked() -> (Questions, ReadIndex) {
        let mut questions = Questions { term: Term::new(2), ..Questions::default() };
        let read = questions.begin_read(Time::ZERO).unwrap();
        assert!(questions.ask(Time::ZERO, peer("a")).is_some());
        (questions, read)
    }

    #[test]
    fn a_read_needs_a_later_question_and_its_commit_index() {
        let (mut member, (mut questions, early)) = (Fixture::new(&[2]), asked());
        let late = questions.begin_read(Time::ZERO).unwrap();
        assert!(questions.take_response(early.round, Index::new(1), Index::ZERO));
        assert_eq!(member.run(|env| questions.cover(env.view, early)), Ok(false));
        member.applies.set_dispatched(Index::new(1));
        assert_eq!(member.run(|env| questions.cover(env.view, early)), Ok(true));
        assert_eq!(member.run(|env| questions.cover(env.view, late)), Ok(false));
    }

    #[test]
    fn a_read_fails_when_the_leader_is_lost() {
        let (mut questions, read) = asked();
        questions.review(Term::new(2), None, Duration::from_secs(1));
        let covered = Fixture::new(&[]).run(|env| questions.cover(env.view, read));
        assert_eq!(covered, Err(ProposeError::NotLeader));
    }
}
