//! The leadership of each group, in typed outcomes and in notifications.

use super::Groups;
use super::group::{Group, StateMachine};
use crate::command::{Command, Leadership, RequestError};
use crate::outbox::Outbox;

impl Groups {
    /// Adds the current leader to an outcome that sends its client elsewhere.
    pub(crate) fn name_leader(&self, command: &mut Command) {
        if let Command::Outcome {
            group, outcome: Err(RequestError::NotLeader { leader }), ..
        } = command
        {
            let known = self.group_at(*group).and_then(|group| group.raft.leader());
            *leader = known.filter(|known| *known != self.me);
        }
    }
}

impl Group {
    pub(crate) fn leadership(&self) -> Leadership {
        let ready = match &self.machine {
            StateMachine::Stream(stream) => stream.takes_proposals(),
            StateMachine::Plain(_) | StateMachine::Consumer(_) | StateMachine::Meta(_) => true,
        };
        let (term, leader) = (self.raft.term(), self.raft.leader());
        Leadership { term, leader, takes_proposals: ready && self.raft.leads() }
    }

    /// Emits [`Command::Leadership`] if the leadership differs from the last one emitted.
    pub(super) fn announce_leadership(&mut self, out: &mut Outbox) {
        let leadership = self.leadership();
        if core::mem::replace(&mut self.announced, leadership) != leadership {
            out.push(Command::Leadership { group: self.id, leadership });
        }
    }
}
