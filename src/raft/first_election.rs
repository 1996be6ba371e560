//! The first election of a new meta group of jetwake nodes, or of a group that it has just created.
//!
//! A client waits for this election, so the preferred member campaigns as soon as it has opened the
//! group. Its vote request can reach a server that has not opened the group yet, and is then lost.
//! Every other member therefore announces itself once it is open, and the candidate repeats its
//! request. The election follows the usual rules, and the usual timeouts replace lost messages.

use alloc::sync::Arc;

use super::{Context, Founding, Raft, State, view};
use crate::ids::{PeerId, Term};
use crate::time::Duration;

impl Raft {
    /// Marks a group that a self-managed meta group assigned, so that all its members are jetwake
    /// nodes. A stream then admits a member only once it has all messages. Call before
    /// [`open`](Self::open).
    pub(crate) const fn set_assigned(&mut self) {
        self.assigned = true;
    }

    /// See [`Setup::shared`](crate::Setup::shared).
    pub(crate) const fn is_self_managed(&self) -> bool {
        self.self_managed
    }

    /// Whether no member can be a nats-server.
    pub(crate) const fn has_only_jetwake_members(&self) -> bool {
        self.assigned || self.self_managed
    }

    fn awaits_first_election(&self) -> bool {
        let is_new = self.founding == Founding::New && self.terms.promised() == Term::ZERO;
        self.has_only_jetwake_members() && is_new && self.is_intact()
    }

    /// Whether this member campaigns without waiting for a timeout.
    pub(super) fn starts_first_election(&self) -> bool {
        self.awaits_first_election() && self.preferred && self.may_lead && !self.observer
    }

    /// Campaigns, or announces this member with a vote request in term 0 that needs no response.
    pub(super) fn join_first_election(&mut self, context: &mut Context<'_>) {
        if !self.awaits_first_election() || self.others().is_empty() {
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
        let has_run = self.terms.promised() > Term::ZERO && !self.others().is_empty();
        if self.has_only_jetwake_members() && has_run {
            self.announce(context);
        }
    }

    /// Sends a heartbeat if this member leads a group that includes `peer`.
    pub(super) fn greet(&mut self, context: &mut Context<'_>, peer: PeerId) {
        if matches!(self.state, State::Leader(_)) && self.others().contains(&peer) {
            self.send_heartbeat(context);
        }
    }

    pub(super) fn announce(&self, context: &mut Context<'_>) {
        let request = view!(self).vote_request(Term::ZERO);
        context.out.push(self.subjects.to_voters(self.others().clone(), None, request));
    }

    /// Repeats what a member may have missed before it announced itself.
    pub(super) fn member_announced(&mut self, context: &mut Context<'_>, peer: PeerId) {
        // A leader that has restarted before its followers campaigned no longer leads.
        if self.leader() == Some(peer) {
            self.suspect_leader(context, Duration::ZERO, Duration::ZERO);
            if let State::Follower(follower) = &mut self.state {
                follower.leader = None;
            }
        }
        self.hasten_election(context, peer);
        let is_new = self.assigned || self.self_managed && self.founding == Founding::New;
        if !is_new || self.term() != Term::new(1) || !self.others().contains(&peer) {
            return self.greet(context, peer);
        }
        match self.state {
            State::Candidate(_) => self.request_votes(context.out, Arc::from([peer])),
            State::Leader(_) => self.send_heartbeat(context),
            _ => {}
        }
    }

    /// Makes the preferred leader of a new group campaign before the other members.
    pub(super) fn campaign_early_if_preferred(&mut self, context: &mut Context<'_>) {
        let awaited = self.preferred && !self.others().is_empty();
        if let (true, State::Follower(follower)) = (awaited, &mut self.state) {
            // By then the others know of the group, and that it is new. They repeat their probe
            // after one heartbeat, and a member that sees a candidate before it finishes cannot
            // vote in that term.
            let soon = (context.timers.heartbeat * 2).min(context.timers.election_min);
            (follower.last_contact, follower.timeout) = (context.now, soon);
        }
    }
}
