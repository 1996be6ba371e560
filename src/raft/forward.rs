//! Proposals that other members forward to the leader, which treats them as its own.
//!
//! Forwarding is best effort: the leader may change, the message may be lost, or the leader's queue
//! may be full. A caller that needs the outcome watches the committed records.
//!
//! Upstream: `ForwardProposal` and `ProposeRemovePeer` in `server/raft.go`.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::{Change, Context, DropReason, ProposeError, Raft, State, send_to};
use crate::ids::PeerId;
use crate::outbox::Outbox;
use crate::subject::Subject;
use crate::wire::{EntryKind, NamedPeer};

impl Raft {
    /// Whether a message on this subject is a forwarded proposal.
    pub fn is_forwarded(&self, subject: &Subject) -> bool {
        *subject == self.subjects.proposals
    }

    /// Proposes an entry that another member forwarded. Only the leader accepts it.
    ///
    /// # Errors
    /// A description of why the proposal was dropped.
    pub fn take_forwarded(
        &mut self,
        context: &Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), alloc::string::String> {
        self.check_forwarder(from).map_err(|reason| format!("{reason}"))?;
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(payload);
        self.propose(context, EntryKind::Normal, payload.len(), encode)
            .map_err(|error| format!("{error}"))
    }

    /// Forwards a proposal to the leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if no leader is known, or this member is the leader.
    pub fn forward(&self, context: &mut Context<'_>, payload: Bytes) -> Result<(), ProposeError> {
        let leader = self.other_leader()?;
        context.out.push(send_to(leader, self.subjects.proposals.clone(), None, payload));
        Ok(())
    }

    /// Forwards a request to remove a member to the leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if no leader is known, or this member is the leader.
    pub fn forward_removal(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
    ) -> Result<(), ProposeError> {
        let leader = self.other_leader()?;
        let payload = NamedPeer(peer).to_bytes();
        context.out.push(send_to(leader, self.subjects.removals.clone(), None, payload));
        Ok(())
    }

    fn other_leader(&self) -> Result<PeerId, ProposeError> {
        self.leader().filter(|leader| *leader != self.me).ok_or(ProposeError::NotLeader)
    }

    /// Handles a forwarded request to remove a member.
    pub(super) fn handle_removal(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        self.check_forwarder(from)?;
        let NamedPeer(peer) = NamedPeer::decode(payload)?;
        Ok(self.change_members(context, Change::Remove(peer))?)
    }

    /// Forwarded messages do not name their sender. Rejects one that the transport attributes to a
    /// non-member.
    fn check_forwarder(&self, from: Option<PeerId>) -> Result<(), DropReason> {
        match from {
            Some(from) if !self.members().contains(&from) => Err(DropReason::NotAMember(from)),
            _ => Ok(()),
        }
    }

    /// Subscribes a new leader to forwarded requests.
    pub(super) fn listen_for_proposals(&self, context: &mut Context<'_>) {
        debug_assert!(matches!(self.state, State::Leader(_)), "only a leader accepts proposals");
        for subject in [&self.subjects.proposals, &self.subjects.removals] {
            context.out.subscribe(self.group, subject.clone());
        }
    }

    /// Unsubscribes from forwarded requests, if this member is the leader.
    pub(super) fn stop_listening_for_proposals(&self, out: &mut Outbox) {
        if matches!(self.state, State::Leader(_)) {
            for subject in [&self.subjects.proposals, &self.subjects.removals] {
                out.unsubscribe(subject);
            }
        }
    }
}
