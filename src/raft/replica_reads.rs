//! Linearizable reads on followers and learners (Raft thesis, section 6.4).
//!
//! The replica asks its leader for the commit index, which the leader confirms with a quorum.
//! Invariant: a read uses only the response to a question that was sent after the read began.

use alloc::collections::VecDeque;

use super::{Context, Position, ProposeError, Raft, ReadIndex, State, send_to};
use crate::event::Call;
use crate::ids::{Index, PeerId, Term};
use crate::subject::Subject;
use crate::time::Time;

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
}

/// A question that a leader has yet to answer.
#[derive(Debug)]
pub(super) struct Question {
    inbox: Subject,
    serial: u64,
    round: u64,
}

impl Raft {
    /// Like [`begin_read`](Self::begin_read), on any replica. On a follower, the reads that begin
    /// before the next question share it, and they become readable in order.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if no leader is known, or the leader does not answer questions.
    pub(crate) fn begin_replica_read(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<ReadIndex, ProposeError> {
        if self.other_leader().is_err() {
            return self.begin_read(context);
        }
        self.review_questions(context);
        let questions = &mut self.questions;
        if questions.serial == 0 {
            // A node that restarts with the same seed has the same inbox.
            questions.serial = context.now.as_nanos() / 2;
        }
        questions.wanted = true;
        if questions.attempts > MAX_ATTEMPTS {
            return Err(ProposeError::NotLeader);
        }
        Ok(ReadIndex { term: self.term, round: questions.serial + 1, commit: None })
    }

    /// [`is_readable`](Self::is_readable) for a read that began on a follower.
    pub(super) fn is_readable_here(&self, read: ReadIndex) -> Result<bool, ProposeError> {
        self.other_leader()?;
        if read.term != self.term || read.round <= self.questions.abandoned {
            return Err(ProposeError::NotLeader);
        }
        let covers =
            |(serial, index): &(u64, Index)| *serial >= read.round && *index <= self.dispatched;
        let restoring = self.receiving_snapshot() || self.restore_pending();
        Ok(!restoring && self.questions.responses.iter().any(covers))
    }

    /// Forgets the question to a former leader, and repeats one that a live leader has not answered.
    pub(super) fn review_questions(&mut self, context: &Context<'_>) {
        let questions = &mut self.questions;
        let contact = match &self.state {
            State::Follower(follower) if follower.leader.is_some() => Some(follower.last_contact),
            _ => None,
        };
        let Some(contact) = contact.filter(|_| questions.term == self.term) else {
            if !questions.is_idle() {
                questions.serial += 1;
                questions.abandoned = questions.serial;
            }
            (questions.term, questions.sent) = (self.term, None);
            return (questions.wanted, questions.attempts) = (false, 0);
        };
        if questions.sent.take_if(|sent| contact.since(*sent) >= context.timers.heartbeat).is_some()
        {
            questions.attempts = questions.attempts.saturating_add(1);
            questions.wanted = questions.attempts <= MAX_ATTEMPTS;
            if !questions.wanted {
                questions.serial += 1;
                questions.abandoned = questions.serial;
            }
        }
    }

    /// Sends the question that is due.
    pub(super) fn send_question(&mut self, context: &mut Context<'_>) {
        if self.questions.is_due() {
            let questions = &mut self.questions;
            questions.serial += 1;
            (questions.wanted, questions.sent) = (false, Some(context.now));
            let question = Call::Read { from: self.me, serial: questions.serial };
            self.call_leader(context, &question);
        }
    }

    /// Handles the leader's response to a question.
    pub(super) fn handle_committed(&mut self, serial: u64, committed: Position) {
        let questions = &mut self.questions;
        let is_new = questions.responses.back().is_none_or(|(last, _)| serial > *last);
        if !is_new || serial > questions.serial {
            return;
        }
        questions.attempts = 0;
        questions.sent.take_if(|_| serial == questions.serial);
        while questions.responses.get(1).is_some_and(|(_, index)| *index <= self.dispatched) {
            questions.responses.pop_front();
        }
        questions.responses.truncate(MAX_RESPONSES - 1);
        questions.responses.push_back((serial, committed.index));
        self.learn_committed(committed);
    }

    /// Takes a replica's question, in place of its previous one.
    pub(super) fn handle_question(
        &mut self,
        context: &mut Context<'_>,
        peer: PeerId,
        inbox: Subject,
        serial: u64,
    ) {
        let round = self.want_round(context);
        if let State::Leader(leader) = &mut self.state {
            leader.questions.insert(peer, Question { inbox, serial, round });
        }
    }

    /// Answers the questions whose round a quorum has confirmed.
    pub(super) fn answer_questions(&mut self, context: &mut Context<'_>) {
        let State::Leader(leader) = &mut self.state else { return };
        // Until then, an earlier leader may have committed more.
        if leader.questions.is_empty() || self.commit < leader.first_index {
            return;
        }
        let mut questions = core::mem::take(&mut leader.questions);
        let (index, term) = (self.commit, self.term);
        for (peer, question) in questions.extract_if(.., |_, it| self.is_confirmed(it.round)) {
            let response = Call::Committed { serial: question.serial, index, term };
            context.out.push(send_to(peer, question.inbox, None, response.to_bytes()));
        }
        if let State::Leader(leader) = &mut self.state {
            leader.questions = questions;
        }
    }
}
