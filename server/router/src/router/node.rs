//! The router's interface to its own node's JetStream, for which it stands in for a leaf connection.
//!
//! For an orderly stop, a driver first [withdraws](Router::withdraw_node) the node, and lets it take its remaining
//! events. It then waits for a [`Barrier`](crate::Barrier) before it closes the clients, and for two more before it
//! closes the routes: another server may return a message that no member of a queue group could take.

use bytes::Bytes;
use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ledger::Part;

use super::Router;
use crate::ConnectionId;
use crate::accounts::Space;
use crate::connections::HIGH_MARK;
use crate::credits::{Ask, Reader};
use crate::envelope::{Envelope, RoutingSubject, ShownSubject};
use crate::frame::Frame;
use crate::gate::Held;
use crate::node::NodeQueue;
use crate::protocol::{Message, is_one_argument};
use crate::subjects::{API, API_INFO, without_domain};
use crate::table::Key;
use crate::tickets::is_ticket;

/// The size from which the node's payload is not copied, so that its consumers share it. A smaller one
/// could keep a far larger buffer alive.
const UNCOPIED_FROM: usize = 256 << 10;

impl Router {
    /// Keeps events for a new node from now on. The first ones describe the current subscribers.
    pub fn admit_node(&mut self) {
        self.node.has_node = true;
        self.node.is_withdrawn = false;
        self.subscriptions().describe_to_node(|_| true);
    }

    /// Declares that no node will take events, so that the router keeps none.
    pub const fn run_without_node(&mut self) {
        self.node.has_node = false;
    }

    /// Ends all subscriptions of this node for good, so that requests go to other servers.
    pub fn withdraw_node(&mut self) {
        self.node.is_withdrawn = true;
        self.subscriptions().withdraw_node();
        self.sweep();
    }

    /// Drops the events and the accounts of a node that has ended, so that the router can go on without
    /// one. [`reconfigure`](Self::reconfigure) then numbers the accounts anew.
    pub fn forget_node(&mut self) {
        self.run_without_node();
        self.withdraw_node();
        self.node.clear(&self.accounts, &mut self.connections);
        self.sweep();
        self.identity.accounts.clear();
        self.accounts.forget_numbers();
        self.connections.unlink_node();
    }

    /// Whether the local node has yet to subscribe to the API of the last account that it was given.
    pub fn awaits_node(&self) -> bool {
        let last = self.accounts.served(self.identity.accounts.len() as u32);
        last.filter(|_| self.node.has_node && !self.node.is_withdrawn).is_some_and(|space| {
            !self.table.any(space, RoutingSubject(API_INFO), |entry| entry.node)
        })
    }

    /// Replaces the bytes of the requests that the node has taken and not answered.
    pub fn note_backlog(&mut self, bytes: u64) {
        self.connections.memory.count_backlog(bytes);
    }

    /// Whether [`node_event`](Self::node_event) has an event.
    pub fn has_node_events(&self, account: u32) -> bool {
        self.node.is_busy(account)
    }

    /// The numbers of the accounts that have events.
    pub fn busy_accounts(&self) -> impl Iterator<Item = u32> {
        self.node.busy()
    }

    /// Whether an account's next event is about congestion. The node should take that even while it
    /// has no room for messages.
    pub fn has_node_alert(&self, account: u32) -> bool {
        self.node.has_alert(account)
    }

    /// Whether an account's next message is a get that passes the messages of other connections. The
    /// node should take that even while it has no room for publishes.
    pub fn has_node_get(&self, account: u32) -> bool {
        self.node.has_get(account)
    }

    /// Whether any route has much unwritten output. The node's events say which deliveries must pause.
    pub fn is_congested(&self) -> bool {
        let mark = self.connections.memory.queue_mark(Part::Routes, HIGH_MARK);
        self.connections.open_routes().any(|route| route.pending() >= mark)
    }

    pub(super) fn send_to_node(&mut self, space: Space, change: impl FnOnce(&mut NodeQueue)) {
        self.node.send(&self.accounts, &mut self.connections, space, change);
    }

    /// Takes the next event of the account with this number, which is 0 for the global one. The node
    /// has had `ClientEvent::Connected` for it from the driver. While the node takes none, the
    /// connections that send to that account's JetStream stall.
    pub fn node_event(&mut self, account: u32) -> Option<ClientEvent> {
        let (mut event, has_drained) =
            self.node.pop(&self.accounts, &mut self.connections, account)?;
        // The router's subjects have no domain, but a node in a domain expects it in API requests.
        if let ClientEvent::Message(ClientMessage { subject, .. }) = &mut event
            && !self.identity.domain.is_empty()
            && let Some(rest) = subject.strip_prefix(API)
        {
            *subject =
                [&b"$JS."[..], self.identity.domain.as_bytes(), b".API.", rest].concat().into();
        }
        if has_drained {
            self.sweep();
        }
        Some(event)
    }

    /// Performs a command of the node.
    pub fn perform(&mut self, now: Time, command: &ClientCommand) {
        self.connections.set_time(now);
        let (number, command) = match command {
            ClientCommand::ForAccount(number, command) => (*number, &**command),
            command => (0, command),
        };
        if let ClientCommand::Holds(part, bytes) = *command {
            self.connections.memory.note_node(part, bytes);
        } else if let Some(space) = self.accounts.served(number) {
            self.perform_in(space, command);
        }
        self.sweep();
    }

    fn perform_in(&mut self, space: Space, command: &ClientCommand) {
        match command {
            ClientCommand::Subscribe { subject, queue }
            | ClientCommand::Unsubscribe { subject, queue } => {
                let local = without_domain(&self.identity.domain, subject);
                let key = Key::new(space, local.as_deref().unwrap_or(subject), queue);
                let subscribes =
                    matches!(command, ClientCommand::Subscribe { .. }) && !self.node.is_withdrawn;
                self.subscriptions().set_node(key, subscribes);
                let memory = &mut self.connections.memory;
                memory.rooms.start(space, &memory.ledger);
                if let Some(first) = memory.link() {
                    self.node.tell(first);
                }
            }
            ClientCommand::Hold { name, subjects } => self.hold_everywhere(space, name, subjects),
            ClientCommand::Release(name) => {
                self.broadcast(&Frame::Release(space, name.as_bytes()));
                let messages = self.holds.end(space, name.as_bytes());
                self.release(messages);
            }
            ClientCommand::EndPulls(subject) => {
                self.broadcast(&Frame::EndPulls(space, subject));
                self.end_pulls(space, subject);
            }
            ClientCommand::Reroute(message) => self.release_one(Held::returned(space, message)),
            ClientCommand::AskForCredit(inbox, bytes) => {
                self.ask_for_credit(space, inbox, bytes.get(), None)
            }
            ClientCommand::RoomUsed => self.connections.memory.rooms.note_used(space),
            ClientCommand::Publish(ClientMessage { subject, header, payload, .. })
                if is_ticket(subject) =>
            {
                let response = Message { subject, reply: b"", header, payload };
                if let Some(trace) = self.traces.complete(space, &response) {
                    self.publish_trace(trace);
                } else if !self.redeem_ticket(response) {
                    self.broadcast(&Frame::Response(response));
                }
            }
            ClientCommand::Publish(message) => self.send_for_node(space, &message.subject, message),
            ClientCommand::PublishToSystem(message) => {
                self.send_for_node(Space::System, &message.subject, message);
            }
            // Every queue group that matches gets a copy, so the named one needs no special case.
            ClientCommand::Deliver { to, message, .. } => self.send_for_node(space, to, message),
            _ => {}
        }
    }

    fn send_for_node(&mut self, space: Space, to: &[u8], message: &ClientMessage) {
        let ClientMessage { subject, reply, header, payload } = message;
        if !is_one_argument(to) || !is_one_argument(reply) {
            return;
        }
        let mut envelope = Envelope::new(space, Message { subject: to, reply, header, payload });
        // A stored subject can hold any bytes. A consumer must still get past its message.
        if !subject.is_empty() && is_one_argument(subject) {
            envelope.shown = ShownSubject::new(subject);
        }
        let shared = (payload.len() >= UNCOPIED_FROM).then_some(payload);
        if let Some(message) = self.gate().clear_output(envelope, shared) {
            self.forwarding().forward(&message);
            self.cross(&message);
        }
    }

    /// Handles the request of the local node, or of the one behind a route.
    pub(super) fn ask_for_credit(
        &mut self,
        space: Space,
        inbox: &[u8],
        bytes: u64,
        route: Option<ConnectionId>,
    ) {
        let reader = match self.reader_of(space, RoutingSubject(inbox)) {
            // A request takes only one route.
            Reader::Behind(_) if route.is_some() => Reader::Unlimited,
            reader => reader,
        };
        let ask = Ask { space, inbox: Bytes::copy_from_slice(inbox), bytes, route };
        if let Some(full) = self.connections.memory.credits.ask(ask, reader) {
            self.connections.write_frame(
                &self.accounts,
                full,
                &Frame::AskForCredit { space, inbox, bytes },
            );
        }
    }

    fn reader_of(&self, space: Space, inbox: RoutingSubject<'_>) -> Reader {
        let entries =
            self.table.matches(space, inbox).into_iter().map(|id| &self.table.entries[id]);
        // The reader has the most specific subscription. Any other only observes.
        let entry =
            entries.filter(|entry| entry.has_clients()).max_by_key(|entry| entry.key.subject.len());
        let Some(entry) = entry else { return Reader::Unlimited };
        let clients = entry.clients.iter().map(|id| self.table.subscriptions[*id].connection);
        let open =
            clients.chain(entry.local_leaves()).filter(|id| self.connections.open(*id).is_some());
        let mut routes = entry.routes.iter().map(|(id, _)| *id);
        let full = routes.find(|id| self.connections.memory.rooms.is_full_behind(space, *id));
        let client = open.min_by_key(|id| self.connections[*id].exempt);
        client.map(Reader::Client).or(full.map(Reader::Behind)).unwrap_or(Reader::Unlimited)
    }

    pub(super) fn grant_credit(&mut self, Ask { space, inbox, route, .. }: Ask) {
        match route {
            None => {
                // If the client's route is congested, the node hears so before the credit, and pauses.
                for entry in self.table.matches(space, RoutingSubject(&inbox)) {
                    self.subscriptions().review_congestion(entry);
                }
                self.send_to_node(space, |queue| queue.alert(ClientEvent::Credit(inbox)));
            }
            // The ID of a route that has closed may now be another connection's.
            Some(id) if self.connections.route_ids().any(|open| open == id) => {
                self.connections.write_frame(&self.accounts, id, &Frame::Credit(space, &inbox));
            }
            Some(_) => {}
        }
    }
}
