//! Confirms a leadership for linearizable reads, without a write and without a clock (ReadIndex:
//! Raft thesis, section 6.4).
//!
//! An append response does not name the append entry that caused it, so a delayed one could pass for
//! a fresh one. While a *round* is unconfirmed, the leader therefore puts its number into the reply
//! subject of every append entry. A follower can respond on that subject only after it has received
//! an append entry that was sent after the round began.

use super::{Context, ProposeError, Raft, State};
use crate::canary::inject_bug;
use crate::ids::{Index, Term};
use crate::subject::{self, Subject};

/// The rounds of one member. Their numbers increase across its leaderships.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The last round that has begun.
    begun: u64,
    /// Whether a read waits for the next round to begin.
    wanted: bool,
    /// The reply subject of the last round, until a quorum has confirmed it.
    reply: Option<Subject>,
    /// Whether the member has subscribed to the reply subjects. It does so for its first read.
    subscribed: bool,
}

/// The conditions under which a read may be answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadIndex {
    /// The term in which the read arrived.
    pub(super) term: Term,
    /// The first round that began after the read arrived, or on a follower the first question.
    pub(super) round: u64,
    /// The commit index when the read arrived; `None` on a follower.
    pub(super) commit: Option<Index>,
}

impl Rounds {
    /// Whether a read waits for an append entry to be sent.
    pub(super) const fn wanted(&self) -> bool {
        self.wanted
    }

    /// Whether no read waits for a round.
    pub(super) const fn is_idle(&self) -> bool {
        !self.wanted && self.reply.is_none()
    }

    /// Forgets the reads of an earlier leadership.
    pub(super) fn reset(&mut self) {
        (self.wanted, self.reply) = (false, None);
    }

    /// Returns the reply subject for an append entry that is sent now, and begins a round if one is
    /// wanted. `replies` is the group's inbox for append responses.
    pub(super) fn reply_subject(&mut self, replies: &Subject) -> Subject {
        if core::mem::take(&mut self.wanted) {
            self.begun += 1;
            self.reply = Some(subject::round_reply(replies, Some(self.begun)));
        }
        self.reply.as_ref().unwrap_or(replies).clone()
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
        Ok(ReadIndex { term, round: self.want_round(context), commit: Some(self.commit) })
    }

    /// Makes the next append entry begin a round, and returns its number.
    pub(super) fn want_round(&mut self, context: &mut Context<'_>) -> u64 {
        if !core::mem::replace(&mut self.rounds.subscribed, true) {
            let all = subject::round_reply(&self.subjects.append_replies, None);
            context.out.subscribe(self.group, all);
        }
        self.rounds.wanted = true;
        self.rounds.begun + 1
    }

    /// Whether a quorum has confirmed the read's round, and the state machine has been given every
    /// record that was committed when the read arrived.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if the leadership in which the read arrived has ended.
    pub(crate) fn is_readable(&self, read: ReadIndex) -> Result<bool, ProposeError> {
        let Some(commit) = read.commit else { return self.is_readable_here(read) };
        if self.leadership() != Some(read.term) {
            return Err(ProposeError::NotLeader);
        }
        let confirmed = self.is_confirmed(read.round);
        inject_bug!(self, ReadWithoutQuorum, confirmed = true);
        Ok(confirmed && self.dispatched >= commit)
    }

    /// Whether a quorum, which may include this member, has acknowledged this round or a later one.
    pub(super) fn is_confirmed(&self, round: u64) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        let confirming = self.members().iter().filter(|peer| {
            *peer == self.me || leader.peers.get(peer).is_some_and(|peer| peer.round >= round)
        });
        confirming.count() >= self.members().quorum()
    }

    /// The round that a subject names; `None` unless it is the reply subject of a round that has
    /// begun.
    pub(super) fn round_of(&self, subject: &Subject) -> Option<u64> {
        let round = subject::round_of(&self.subjects.append_replies, subject)?;
        (round <= self.rounds.begun).then_some(round)
    }

    /// Returns to the ordinary reply subject if a quorum has confirmed the last round.
    pub(super) fn end_round_if_confirmed(&mut self) {
        if self.rounds.reply.is_some() && self.is_confirmed(self.rounds.begun) {
            self.rounds.reply = None;
        }
    }
}
