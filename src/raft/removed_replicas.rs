//! Copies of servers that are no members any more: who may erase one.
//!
//! The rule: a leader says how far its log goes, and that copies of strangers which end there or before are not
//! needed. From then on it sends them nothing, unless it adds one; and that begins with a new record. So a copy
//! that goes further may be counted with, and is kept until a leader has looked again. Its server asks for that.

use alloc::sync::Arc;

use super::{Context, Position, Raft, State};
use crate::command::{Command, Destination};
use crate::ids::{PeerId, Term};
use crate::wire::{LetGo, VoteRequest};

impl From<&LetGo> for Position {
    fn from(let_go: &LetGo) -> Self {
        Self { index: let_go.index, term: let_go.term }
    }
}

impl Raft {
    /// Whether this log goes on behind a place up to which nobody needs it; also while the disk is read, or could
    /// not be, and nobody knows.
    pub fn may_be_needed(&self, not_needed: Position) -> bool {
        !self.knows_its_log() || self.log.last().is_after(not_needed)
    }

    const fn knows_its_log(&self) -> bool {
        !matches!(self.state, State::Startup(_) | State::Halted(_))
    }

    /// Asks these servers, of which one may lead, whether this copy is needed: by a vote request in term 0, as
    /// who lost its votes asks for terms. Nobody has to answer.
    pub fn ask_whether_needed(&self, context: &mut Context<'_>, servers: &[PeerId]) {
        if !self.knows_its_log() {
            return;
        }
        let last = self.log.last();
        let request = VoteRequest {
            term: Term::ZERO,
            last_term: last.term,
            last_index: last.index,
            candidate: self.me,
        };
        let members = self.others.iter().filter(|peer| !servers.contains(peer));
        let all: Arc<[PeerId]> = servers.iter().chain(members).copied().collect();
        context.out.push(Command::Send {
            to: Destination::Peers(all),
            subject: self.subjects.votes.clone(),
            reply: None,
            payload: request.to_bytes(),
        });
    }

    /// Somebody asks in term 0: if it is no member, and is not to be one, it has a copy that nobody needs. One that
    /// goes further than this log is for a later leader to judge, or made up.
    pub(super) fn note_removed_replica(&mut self, peer: PeerId, request: &VoteRequest) {
        let end = Position { index: request.last_index, term: request.last_term };
        let counts = self.members().contains(&peer) || self.joining() == Some(peer);
        if counts || end.is_after(self.log.last()) {
            return;
        }
        if let State::Leader(leader) = &mut self.state
            && end.is_after(leader.removed_replica_end)
        {
            leader.removed_replica_end = end;
        }
    }

    /// Whether a server that is no member has a copy that goes further than this.
    pub fn has_stray_after(&self, not_needed: Position) -> bool {
        matches!(&self.state, State::Leader(leader) if leader.removed_replica_end.is_after(not_needed))
    }

    /// Sends nothing to strangers any more: none of their copies goes further than this log. Who was removed
    /// last hears once more that this is committed.
    pub fn take_leave(&mut self, context: &mut Context<'_>) {
        if !matches!(&self.state, State::Leader(leader) if leader.leaving.is_some()) {
            return;
        }
        self.send_heartbeat(context);
        if let State::Leader(leader) = &mut self.state
            && let Some(leaving) = leader.leaving.take()
        {
            leader.peers.remove(&leaving.peer);
            self.update_recipients();
        }
    }
}
