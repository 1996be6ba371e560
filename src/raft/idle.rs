//! Recognises the heartbeats and responses that change nothing but the time of the last contact.
//! They are all that an idle group receives, so the node spends as little as possible on them.

use super::{Context, Raft, State};
use crate::ids::{Index, PeerId, Term};
use crate::subject::Subject;

/// The state of a member that has nothing to exchange with one peer. A message after which it is
/// the same as before needs no further work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Idle {
    term: Term,
    last: Index,
    commit: Index,
    must_announce: bool,
}

impl Raft {
    /// Returns `None` unless `subject` carries append entries or their responses, the logs of this
    /// member and the sender are known to be equal, and the two were in contact recently.
    pub(crate) fn idle_with(
        &self,
        context: &Context<'_>,
        from: Option<PeerId>,
        subject: &Subject,
    ) -> Option<Idle> {
        let last = self.log.last().index;
        let (contact, expected) = match &self.state {
            _ if self.is_asleep() => return None,
            State::Leader(leader) if leader.joining.is_none() && leader.leaving.is_none() => {
                (leader.peers.get(&from?)?.idle_since(last)?, &self.subjects.append_replies)
            }
            State::Follower(follower)
                if follower.leader == from && self.is_intact() && self.questions.is_idle() =>
            {
                (follower.idle_since(last)?, &self.subjects.append_entries)
            }
            _ => return None,
        };
        let recent = context.now.since(contact) < context.timers.heartbeat * 2;
        let commit = self.log.commit();
        let must_announce = self.state.leader().is_some_and(|it| it.must_announce(commit));
        let idle = Idle { term: self.term(), last, commit, must_announce };
        (recent && subject == expected).then_some(idle)
    }
}
