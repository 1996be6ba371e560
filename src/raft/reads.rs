//! Linearizable reads: a leader confirms them with a round, and a replica with a question.

use super::{Context, Leader, ProposeError, Raft, ReadIndex, View, send_to, view};
use crate::canary::inject_bug;
use crate::event::Call;
use crate::subject::Subject;

/// A question that a leader has yet to answer.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) inbox: Subject,
    pub(super) serial: u64,
    pub(super) round: u64,
}

impl Leader {
    /// Whether a quorum, which may include this member, has acknowledged this round or a later one.
    pub(super) fn confirms(&self, view: &View<'_>, round: u64) -> bool {
        let confirming = view.membership.current().iter().filter(|peer| {
            *peer == view.me || self.peers.get(peer).is_some_and(|peer| peer.round >= round)
        });
        confirming.count() >= view.membership.current().quorum()
    }

    /// Answers the questions whose round a quorum has confirmed.
    pub(super) fn answer_questions(&mut self, context: &mut Context<'_>, view: &View<'_>) {
        // Until then, an earlier leader may have committed more.
        if self.questions.is_empty() || view.log.commit() < self.first_index {
            return;
        }
        let mut questions = core::mem::take(&mut self.questions);
        let (index, term) = (view.log.commit(), view.term);
        for (peer, question) in questions.extract_if(.., |_, it| self.confirms(view, it.round)) {
            let response = Call::Committed { serial: question.serial, index, term };
            context.out.push(send_to(peer, question.inbox, None, response.to_bytes()));
        }
        self.questions = questions;
    }
}

impl Raft {
    /// Registers a read. All reads that arrive before the next append entry share its round.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] unless this member [`leads`](Self::leads). Until then, its commit
    /// index may be behind that of an earlier leader.
    pub(crate) fn begin_read(
        &mut self,
        context: &mut Context<'_>,
    ) -> Result<ReadIndex, ProposeError> {
        let term = self.leadership().ok_or(ProposeError::NotLeader)?;
        let round = self.rounds.want(context.out, view!(self));
        Ok(ReadIndex { term, round, commit: Some(self.log.commit()) })
    }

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
        self.questions.review(self.term(), self.state.leader_contact(), context.timers.heartbeat);
        self.questions.begin_read(context.now)
    }

    /// Whether a quorum has confirmed the read's round, and the state machine has been given every
    /// record that was committed when the read arrived.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if the leadership in which the read arrived has ended.
    pub(crate) fn is_readable(&self, read: ReadIndex) -> Result<bool, ProposeError> {
        let Some(commit) = read.commit else {
            self.other_leader()?;
            let is_answered = self.questions.cover(view!(self), read)?;
            return Ok(is_answered && !self.snapshots.replaces_state());
        };
        if self.leadership() != Some(read.term) {
            return Err(ProposeError::NotLeader);
        }
        let confirmed = self.state.leader().is_some_and(|it| it.confirms(view!(self), read.round));
        inject_bug!(self, ReadWithoutQuorum, confirmed = true);
        Ok(confirmed && self.applies.dispatched() >= commit)
    }
}
