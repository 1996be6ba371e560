//! Confirms a leadership for linearizable reads, without a write and without a clock (ReadIndex:
//! Raft thesis, section 6.4).
//!
//! An append response does not name the append entry that caused it, so a delayed one could pass for
//! a fresh one. While a *round* is unconfirmed, the leader therefore puts its number into the reply
//! subject of every append entry. A follower can respond on that subject only after it has received
//! an append entry that was sent after the round began.

use super::View;
use crate::ids::{Index, Term};
use crate::internal::outbox::Outbox;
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

    /// Makes the next append entry begin a round, and returns its number.
    pub(super) fn want(&mut self, out: &mut Outbox, view: &View<'_>) -> u64 {
        if !core::mem::replace(&mut self.subscribed, true) {
            let all = subject::round_reply(&view.subjects.append_replies, None);
            out.subscribe(view.group, all);
        }
        self.wanted = true;
        self.begun + 1
    }

    /// The round that a subject names; `None` unless it is the reply subject of a round that has
    /// begun.
    pub(super) fn named_by(&self, replies: &Subject, subject: &Subject) -> Option<u64> {
        let round = subject::round_of(replies, subject)?;
        (round <= self.begun).then_some(round)
    }

    /// Returns to the ordinary reply subject if a quorum has confirmed the last round.
    pub(super) fn end_if(&mut self, is_confirmed: impl FnOnce(u64) -> bool) {
        self.reply.take_if(|_| is_confirmed(self.begun));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::Fixture;

    #[test]
    fn a_round_has_its_own_reply_subject_until_it_is_confirmed() {
        let (mut rounds, replies) = (Rounds::default(), Subject::from_static("replies"));
        let round = Fixture::new(&[]).run(|env| rounds.want(env.out, env.view));
        let reply = subject::round_reply(&replies, Some(round));
        assert_eq!(rounds.named_by(&replies, &reply), None);
        assert_eq!(rounds.reply_subject(&replies), reply);
        assert_eq!(rounds.named_by(&replies, &reply), Some(round));
        rounds.end_if(|_| false);
        assert_eq!(rounds.reply_subject(&replies), reply);
        rounds.end_if(|confirmed| confirmed == round);
        assert_eq!(rounds.reply_subject(&replies), replies);
    }
}
