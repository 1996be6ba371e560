//! The frames from the routers of the other nodes.

use jetwake::Time;
use jetwake::subject::is_valid_filter;

use super::Router;
use crate::account_limits::ACCOUNT_IS_FULL;
use crate::connections::Wait;
use crate::envelope::{Audience, Envelope};
use crate::frame::{Frame, Leg, Order};
use crate::protocol::{Parsed, Violation};
use crate::revocations::puller_of;
use crate::route::Addresses;
use crate::table::Key;
use crate::{Barrier, ConnectionId};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

impl Router {
    /// Adds a route to a node that the driver has authenticated. It replaces an older one.
    pub fn add_route(&mut self, now: Time, name: &str) -> ConnectionId {
        if let Some(old) = self.connections.route_to(name) {
            self.close(old, "Duplicate Route");
        }
        self.connections.set_time(now);
        let interest = self.subscriptions().describe_to_route();
        let counts = self.account_limits.announcements();
        let revoked =
            self.revocations.recent().map(|(space, puller)| Frame::RevokePulls(space, puller));
        let pulls = self.remote_pulls.all().map(|pull| Frame::RemotePull(pull.notice(now)));
        let more = counts.chain(revoked).chain(pulls);
        let id = self.connections.add_route(&self.identity, &self.accounts, name, interest, more);
        self.sweep();
        id
    }

    /// The names of the servers to which a route is open.
    pub fn routed_servers(&self) -> impl Iterator<Item = &str> {
        self.connections.routed_servers()
    }

    /// The addresses at which clients can reach the cluster; none if this server advertises none.
    pub fn connect_urls(&self) -> Vec<&str> {
        self.connections.connect_urls(&self.identity)
    }

    /// Like [`connect_urls`](Self::connect_urls), for WebSocket clients.
    pub fn websocket_urls(&self) -> Vec<&str> {
        self.connections.websocket_urls(&self.identity)
    }

    /// Tells the clients that this server will stop, and the other nodes to stop advertising it.
    pub fn enter_lame_duck(&mut self) {
        self.connections.is_lame_duck = true;
        self.connections.advertise(&self.identity, &self.accounts);
        self.sweep();
    }

    /// Puts a barrier into every route.
    pub fn send_barrier(&mut self) -> Barrier {
        self.connections.send_barrier(&self.accounts)
    }

    /// Whether every route has confirmed a barrier, or is closed.
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        self.connections.has_passed(barrier)
    }

    pub(super) fn handle_frame(
        &mut self,
        id: ConnectionId,
        input: &[u8],
    ) -> Result<Parsed<()>, Violation> {
        self.connections.route_mut(id).note_input();
        let (frame, length) = match Frame::parse(&mut self.accounts, input)? {
            Parsed::Complete(frame, length) => (frame, length),
            Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
        };
        match frame {
            Frame::Ping => {}
            Frame::Address { standard, websocket, leaves } => {
                self.connections.route_mut(id).addresses = Addresses {
                    standard: text(standard),
                    websocket: text(websocket),
                    leaves: text(leaves),
                };
                self.connections.update_clients(&self.identity);
            }
            Frame::Interest { subject, .. } if !is_valid_filter(subject) => {}
            Frame::Interest { space, subject, queue, members } => {
                self.subscriptions().set_route(id, Key::new(space, subject, queue), members);
            }
            Frame::LeafInterest { space, subject, queue, origin, weight } => {
                let key = Key::new(space, subject, queue);
                self.subscriptions().set_spokes_of_route(id, &key, origin, weight);
            }
            Frame::Message(envelope, order) => self.receive_from_route(id, envelope, &order),
            Frame::Full(space, true) => _ = self.connections.route_mut(id).full.insert(space),
            Frame::Full(space, false) => {
                self.connections.route_mut(id).full.remove(&space);
                self.connections.resume(Wait::Peer(id, space));
            }
            Frame::OutputFull(space, is_full) => {
                let memory = &mut self.connections.memory;
                memory.rooms.set_full(space, id, is_full);
                if !is_full {
                    memory.credits.recall(id, |asked| asked == space);
                }
            }
            Frame::AskForCredit { space, inbox, bytes } => {
                self.ask_for_credit(space, inbox, bytes, Some(id))
            }
            Frame::Credit(space, inbox) => {
                self.connections.memory.credits.note_granted(id, space, inbox)
            }
            Frame::Hold { space, name, subjects } => {
                self.holds.begin(self.connections.now(), space, name, subjects);
            }
            Frame::Release(space, name) => {
                let messages = self.holds.end(space, name);
                self.release(messages);
            }
            Frame::EndPulls(space, subject) => self.end_pulls(space, subject),
            Frame::RevokePulls(space, puller) => self.revoke_pulls(space, puller),
            Frame::RemotePull(notice) => {
                self.remote_pulls.learn(self.connections.now(), notice);
                self.count_pulls();
            }
            Frame::ServerId(server) => {
                self.revocations.note_present(&text(server));
                self.connections.route_mut(id).id = Some(text(server));
            }
            Frame::Connections(category, count) => {
                for excess in self.account_limits.note(id, category, count) {
                    self.connections.fail(excess, ACCOUNT_IS_FULL);
                }
            }
            Frame::Barrier(number) => {
                self.connections.write_frame(&self.accounts, id, &Frame::Passed(number))
            }
            Frame::Passed(number) => {
                self.connections.route_mut(id).confirmed = Some(number);
                self.confirm_holds();
            }
            Frame::Request(space, message) => self.requests.push(space, &message),
            Frame::Response(message) => _ = self.redeem_ticket(message),
        }
        Ok(Parsed::Complete((), length))
    }

    fn receive_from_route(&mut self, id: ConnectionId, envelope: Envelope<'_>, order: &Order<'_>) {
        self.connections.count_received(id, envelope.size());
        if envelope.audience == Audience::Nodes && puller_of(envelope.header).is_some() {
            self.revocations.note_routed_pull(envelope.space);
            if self.gate().is_revoked_pull(&envelope) {
                return self.report_ended_pull(envelope.space, envelope.reply);
            }
        }
        if !order.hop.is_empty() {
            let now = self.connections.now();
            self.traces.begin(now, &self.accounts, &self.connections[id], &envelope, order.hop);
        }
        if let Some(message) = &self.gate().clear_routed(id, envelope, order) {
            self.forwarding().forward(message);
            if order.leg == Leg::First
                && envelope.audience != Audience::Nodes
                && !self.replies.is_empty()
            {
                self.respond_across(message);
            }
        }
        self.end_trace();
    }

    pub(super) fn forget_route(&mut self, id: ConnectionId) {
        if let Some(server) = self.connections.route_mut(id).id.clone() {
            self.revocations.note_absent(self.connections.now(), server);
        }
        self.connections.forget_route(id);
        self.account_limits.forget_route(id);
        self.connections.update_clients(&self.identity);
        self.confirm_holds();
        self.stop_waiting_for(id);
    }

    /// Ends all that waits for a node which is silent or gone, so that it delays only its own clients.
    pub(super) fn stop_waiting_for(&mut self, route: ConnectionId) {
        self.connections.stop_waiting_for(route);
        self.subscriptions().release_senders(route);
    }
}
