//! The leadership of each group, in queries and in notifications.

use super::group::{Group, StateMachine};
use crate::command::{Command, Leadership};
use crate::internal::outbox::Outbox;

impl Group {
    pub(crate) fn leadership(&self) -> Leadership {
        let ready = match &self.machine {
            StateMachine::Stream(stream) => stream.takes_proposals(),
            StateMachine::Plain(plain) => plain.tenure != super::plain::Tenure::Held,
            StateMachine::Consumer(_) | StateMachine::Meta(_) => true,
        };
        let (term, leader) = (self.member.raft.term(), self.member.raft.leader());
        Leadership { term, leader, takes_proposals: ready && self.member.raft.leads() }
    }

    /// Emits [`Command::Leadership`] if the leadership differs from the last one emitted.
    pub(super) fn announce_leadership(&mut self, out: &mut Outbox) {
        let leadership = self.leadership();
        if core::mem::replace(&mut self.announced, leadership) != leadership {
            out.push(Command::Leadership { group: self.id, leadership });
        }
    }
}
