//! Proposals that other members forward to the leader, which treats them as its own.
//!
//! Forwarding is best effort: the leader may change, the message may be lost, or the leader's queue
//! may be full. A caller that needs the outcome watches the committed records.
//!
//! Upstream: `ForwardProposal` and `ProposeRemovePeer` in `server/raft.go`.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::reads::Question;
use super::{
    Change, Context, DropReason, Position, ProposeError, Raft, State, check_identity, send_to, view,
};
use crate::command::Report;
use crate::event::Call;
use crate::ids::PeerId;
use crate::subject::{self, Subject};
use crate::wire::{EntryKind, Fault, NamedPeer, WireError};

impl Raft {
    /// Whether a message on this subject is a forwarded proposal.
    pub(crate) fn is_forwarded(&self, subject: &Subject) -> bool {
        *subject == self.subjects.proposals
    }

    /// Proposes an entry that another member forwarded. Only the leader accepts it.
    ///
    /// # Errors
    /// A description of why the proposal was dropped.
    pub(crate) fn take_forwarded(
        &mut self,
        context: &Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), alloc::string::String> {
        self.membership.check_member(from).map_err(|reason| format!("{reason}"))?;
        let encode = |buffer: &mut Vec<u8>| buffer.extend_from_slice(payload);
        self.propose(context, EntryKind::Normal, payload.len(), encode)
            .map_err(|error| format!("{error}"))
    }

    /// Forwards a proposal to the leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if no leader is known, or this member is the leader.
    pub(crate) fn forward(
        &self,
        context: &mut Context<'_>,
        payload: Bytes,
    ) -> Result<(), ProposeError> {
        let leader = self.other_leader()?;
        context.out.push(send_to(leader, self.subjects.proposals.clone(), None, payload));
        Ok(())
    }

    /// Forwards a request to remove a member to the leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if no leader is known, or this member is the leader.
    pub(crate) fn forward_removal(
        &self,
        context: &mut Context<'_>,
        peer: PeerId,
    ) -> Result<(), ProposeError> {
        let leader = self.other_leader()?;
        let payload = NamedPeer(peer).to_bytes();
        context.out.push(send_to(leader, self.subjects.removals.clone(), None, payload));
        Ok(())
    }

    /// Sends a call to the leader, if another member is known to lead.
    pub(crate) fn call_leader(&mut self, context: &mut Context<'_>, call: &Call) {
        let Ok(leader) = self.other_leader() else { return };
        let inbox = self.call_inbox.get_or_insert_with(|| {
            let inbox = subject::inboxes::raft_reply(context.random);
            context.out.subscribe(self.group, inbox.clone());
            inbox
        });
        let subject = self.subjects.removals.clone();
        context.out.push(send_to(leader, subject, Some(inbox.clone()), call.to_bytes()));
    }

    /// The inbox for responses to this member's calls, if it has made any.
    pub(crate) const fn call_inbox(&self) -> Option<&Subject> {
        self.call_inbox.as_ref()
    }

    /// Whether a message is a call or a response to one.
    pub(crate) fn is_call(&self, subject: &Subject, payload: &[u8]) -> bool {
        Call::is_one(payload)
            && (*subject == self.subjects.removals || self.call_inbox.as_ref() == Some(subject))
    }

    /// Handles a call that concerns only Raft. Returns a routed request, or the response to one.
    pub(crate) fn handle_call(
        &mut self,
        context: &mut Context<'_>,
        sender: Option<PeerId>,
        reply: Option<&Subject>,
        payload: &[u8],
    ) -> Option<Call> {
        let mut handle = || -> Result<_, DropReason> {
            let fault = Fault::Text("a call of this version");
            let malformed = WireError { format: "call", field: "body", offset: 0, fault };
            match (Call::decode(payload).ok_or(malformed)?, reply) {
                (Call::Read { from, serial }, Some(inbox)) => {
                    let peer = self.check_follower(sender, from)?;
                    let round = self.rounds.want(context.out, view!(self));
                    let question = Question { inbox: inbox.clone(), serial, round };
                    if let State::Leader(leader) = &mut self.state {
                        leader.questions.insert(peer, question);
                    }
                }
                (Call::Committed { serial, index, term }, _) => {
                    if self.questions.take_response(serial, index, self.applies.dispatched()) {
                        self.learn_committed(Position { index, term });
                    }
                }
                (Call::Learn { from }, _) => {
                    self.handle_learner(context, check_identity(sender, from)?)?;
                }
                (call @ Call::Request { from, .. }, _) => {
                    return self.check_follower(sender, from).map(|_| Some(call));
                }
                (call @ Call::Progress { from, .. }, _) => {
                    return Ok(self.check_follower(sender, from).ok().map(|_| call));
                }
                (call, _) => return Ok(Some(call)),
            }
            Ok(None)
        };
        handle().unwrap_or_else(|reason| {
            let why = format!("a call: {reason}");
            context.out.report(self.group, Report::Refused { from: sender, why });
            None
        })
    }

    /// The leader, if it is known and is another member.
    pub(crate) fn other_leader(&self) -> Result<PeerId, ProposeError> {
        self.leader().filter(|leader| *leader != self.me).ok_or(ProposeError::NotLeader)
    }

    /// Handles a forwarded request to remove a member.
    pub(super) fn handle_removal(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        self.membership.check_member(from)?;
        let NamedPeer(peer) = NamedPeer::decode(payload)?;
        Ok(self.change_members(context, Change::Remove(peer))?)
    }
}
