//! The first election of a group that a meta group of jetwake nodes has just created.
//!
//! A client waits for this election, so the preferred member campaigns as soon as it has opened the
//! group. Its vote request can reach a server that has not opened the group yet, and is then lost.
//! Every other member therefore announces itself once it is open, and the candidate repeats its
//! request. The election follows the usual rules, and the usual timeouts replace lost messages.

use super::{Context, Founding, Position, Raft, State, send_to};
use crate::command::{Command, Destination};
use crate::ids::{PeerId, Term};
use crate::wire::VoteRequest;

impl Raft {
    /// Marks a group that a self-managed meta group assigned, so that all its members are jetwake
    /// nodes. A stream then admits a member only once it has all messages. Call before
    /// [`open`](Self::open).
    pub(crate) const fn set_assigned(&mut self) {
        self.assigned = true;
    }

    /// See [`Event::SelfManaged`](crate::event::Event::SelfManaged).
    pub(crate) const fn is_self_managed(&self) -> bool {
        self.self_managed
    }

    /// Whether no member can be a nats-server.
    pub(crate) const fn has_only_jetwake_members(&self) -> bool {
        self.assigned || self.self_managed
    }

    fn awaits_first_election(&self) -> bool {
        let is_new = self.founding == Founding::New && self.hard_state.term == Term::ZERO;
        self.assigned && is_new && self.is_intact()
    }

    /// Whether this member campaigns without waiting for a timeout.
    pub(super) fn starts_first_election(&self) -> bool {
        self.awaits_first_election() && self.preferred && self.may_lead && !self.observer
    }

    /// Campaigns, or announces this member with a vote request in term 0 that needs no response.
    pub(super) fn join_first_election(&mut self, context: &mut Context<'_>) {
        if !self.awaits_first_election() || self.others.is_empty() {
            return;
        }
        if self.preferred {
            return self.campaign_if_alone();
        }
        self.announce(context);
    }

    /// Announces a member that has restarted, so that its leader need not wait for the next
    /// heartbeat. Only jetwake nodes understand that.
    pub(super) fn rejoin(&self, context: &mut Context<'_>) {
        let is_ours = self.assigned || self.self_managed;
        let has_run = self.hard_state.term > Term::ZERO && !self.others.is_empty();
        if context.pace.options.quick_rejoin && is_ours && has_run {
            self.announce(context);
        }
    }

    /// Sends a heartbeat if this member leads a group that includes `peer`.
    pub(super) fn greet(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if matches!(self.state, State::Leader(_)) && self.others.contains(&peer) {
            self.send_heartbeat(context);
        }
    }

    fn announce(&self, context: &mut Context<'_>) {
        context.out.push(Command::Send {
            to: Destination::Peers(self.others.clone()),
            subject: self.subjects.votes.clone(),
            reply: None,
            payload: VoteRequest { term: Term::ZERO, ..self.vote_request() }.to_bytes(),
        });
    }

    /// Repeats what a member may have missed before it announced itself.
    pub(super) fn member_announced(&mut self, context: &mut Context<'_>, peer: PeerId) {
        self.hasten_election(context, peer);
        if !self.assigned || self.term != Term::new(1) || !self.others.contains(&peer) {
            if context.pace.options.quick_rejoin {
                self.greet(context, peer);
            }
            return;
        }
        match self.state {
            State::Candidate(_) => {
                let (subject, reply) = (&self.subjects.votes, &self.subjects.vote_replies);
                let request = self.vote_request().to_bytes();
                let command = send_to(peer, subject.clone(), Some(reply.clone()), request);
                self.deferred_sends.send_after(self.term_written, command, context.out);
            }
            State::Leader(_) => self.send_heartbeat(context),
            _ => {}
        }
    }

    /// This member's vote request in its current term.
    pub(super) fn vote_request(&self) -> VoteRequest {
        let Position { term: last_term, index: last_index } = self.log.last();
        VoteRequest { term: self.term, last_term, last_index, candidate: self.me }
    }
}
