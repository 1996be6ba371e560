//! Decides when a server that is no longer a member may erase its replica.
//!
//! The leader announces the end of its log: replicas of non-members that end there or earlier are
//! not needed. From then on it sends nothing to a non-member unless it adds that peer, which starts
//! with a new record. A replica that extends further may therefore be counted on. Its server keeps
//! it, and asks the leader to decide again.

use alloc::sync::Arc;

use super::{Context, Leader, Position, Raft, State, View, view};
use crate::ids::{PeerId, Term};
use crate::wire::{LetGo, VoteRequest};

impl From<&LetGo> for Position {
    fn from(let_go: &LetGo) -> Self {
        Self { index: let_go.index, term: let_go.term }
    }
}

impl Leader {
    /// Handles a vote request in term 0. If the sender is neither a member nor joining, it holds a
    /// replica that is not needed. A replica that extends past this log is left to a later leader,
    /// or the claim is false.
    pub(super) fn note_replica(&mut self, view: &View<'_>, peer: PeerId, request: &VoteRequest) {
        let end = Position { index: request.last_index, term: request.last_term };
        let joins = self.joining.is_some_and(|joining| joining.peer == peer);
        let counts = joins || view.membership.current().contains(&peer);
        if !counts && !end.is_after(view.log.last()) && end.is_after(self.removed_replica_end) {
            self.removed_replica_end = end;
        }
    }
}

impl Raft {
    /// Whether this log extends past `not_needed`, the position up to which no member needs it.
    /// Also true while the log is unknown, because the disk is being read or could not be read.
    pub(crate) fn may_be_needed(&self, not_needed: Position) -> bool {
        !self.knows_its_log() || self.log.last().is_after(not_needed)
    }

    const fn knows_its_log(&self) -> bool {
        self.lagging.has_failed_alone || self.state.is_running()
    }

    /// Asks these servers, one of which may be the leader, whether this replica is still needed.
    /// Like a term probe, the message is a vote request in term 0. No response is required.
    pub(crate) fn ask_whether_needed(&self, context: &mut Context<'_>, servers: &[PeerId]) {
        if !self.knows_its_log() {
            return;
        }
        let request = view!(self).vote_request(Term::ZERO);
        let members = self.membership.others().iter().filter(|peer| !servers.contains(peer));
        let all: Arc<[PeerId]> = servers.iter().chain(members).copied().collect();
        context.out.push(self.subjects.to_voters(all, None, request));
    }

    /// Whether a non-member has reported a replica that extends past `not_needed`.
    pub(crate) fn has_stray_after(&self, not_needed: Position) -> bool {
        let State::Leader(leader) = &self.state else { return false };
        leader.removed_replica_end.is_after(not_needed)
    }

    /// Stops sending to removed members, so that none of their replicas extends past this log. The
    /// member removed last gets one more heartbeat, from which it learns that its removal is
    /// committed.
    pub(crate) fn take_leave(&mut self, context: &mut Context<'_>) {
        if !matches!(&self.state, State::Leader(leader) if leader.leaving.is_some()) {
            return;
        }
        self.send_heartbeat(context);
        if let State::Leader(leader) = &mut self.state
            && let Some(leaving) = leader.leaving.take()
        {
            leader.forget(view!(self), leaving.peer);
        }
    }
}
