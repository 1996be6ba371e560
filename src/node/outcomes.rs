//! Requests with typed outcomes, and the leadership of each group.

use super::Node;
use super::group::{Group, StateMachine};
use crate::command::{Command, Leadership, RequestError};
use crate::event::Request;
use crate::ids::{GroupId, RequestId};
use crate::outbox::Outbox;

impl Node {
    /// Returns who leads a group, and whether this node takes its proposals; `None` if there is no
    /// such group. To learn of changes without polling, set
    /// [`Options::leadership_changes`](crate::options::Options::leadership_changes).
    pub fn leadership(&self, group: GroupId) -> Option<Leadership> {
        self.group_at(group).map(Group::leadership)
    }

    /// Handles [`Event::Submit`](crate::event::Event::Submit).
    pub(super) fn submit(&mut self, id: RequestId, group: GroupId, request: Request) {
        self.out.submitted.insert(id, group, &request);
        self.request(id, group, request);
    }

    /// Adds the current leader to an outcome that sends its client elsewhere.
    pub(super) fn name_leader(&self, command: &mut Command) {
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
    fn leadership(&self) -> Leadership {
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
