//! The router's interface to its own node's JetStream, for which it stands in for a leaf connection.

use std::collections::VecDeque;
use std::mem::{replace, take};

use bytes::{Bytes, BytesMut};
use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ledger::Part;
use jetwake::sorted::SortedSet;

use crate::Router;
use crate::accounts::Space;
use crate::congestion::{HIGH_MARK, ROUTE_MARK, Strain, Wait};
use crate::connection::ConnectionId;
use crate::credits;
use crate::forward::Origin;
use crate::frame::{Audience, Frame, Routed};
use crate::gets::{GetLane, Sender};
use crate::holds;
use crate::imports::{self, Requester};
use crate::leaves::{self, INTEREST_BYTES};
use crate::operator::is_ticket;
use crate::protocol::{Message, is_one_argument};
use crate::pulls;
use crate::table::{Entry, Key, Members};

/// The bytes that an event counts beyond its contents.
const EVENT_OVERHEAD: usize = 160;
/// The events for which a queue that has drained keeps its capacity.
const KEPT_EVENTS: usize = 4096;
/// The size of a buffer that small messages share.
const SHARED_BYTES: usize = 32 << 10;

/// The size from which the node's payload is not copied, so that its consumers share it. A smaller one
/// could keep a far larger buffer alive.
const UNCOPIED_FROM: usize = 256 << 10;

/// The events of one account that the node has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct NodeQueue {
    events: VecDeque<(ClientEvent, usize)>,
    bytes: usize,
    /// The events about congestion, which pass the others.
    alerts: VecDeque<ClientEvent>,
    gets: GetLane,
    /// The routes that must drain before the node gets more than alerts.
    pub(crate) held_by: SortedSet<ConnectionId>,
    /// Whether the queue has reached its mark, and has not fallen to half of that since.
    is_full: bool,
    /// Whether the other nodes know the queue as full.
    is_announced: bool,
    /// The unused rest of the last shared buffer.
    shared: BytesMut,
}

impl NodeQueue {
    fn is_idle(&self) -> bool {
        (self.events.is_empty() && self.gets.is_empty() || !self.held_by.is_empty())
            && self.alerts.is_empty()
    }

    fn pop(&mut self) -> Option<ClientEvent> {
        self.alerts.pop_front().or_else(|| self.gets.pop()).or_else(|| {
            let (event, bytes) = self.events.pop_front()?;
            self.bytes -= bytes;
            if self.events.is_empty() && self.events.capacity() > KEPT_EVENTS {
                self.events = VecDeque::new();
            }
            if let ClientEvent::Message(_) = event {
                self.gets.note_taken();
            }
            Some(event)
        })
    }

    pub(crate) fn push(&mut self, event: ClientEvent, bytes: usize) {
        self.bytes += bytes + EVENT_OVERHEAD;
        self.events.push_back((event, bytes + EVENT_OVERHEAD));
    }

    pub(crate) fn push_interest(&mut self, Key { subject, queue, .. }: Key, present: bool) {
        let bytes = subject.len() + queue.len();
        self.push(ClientEvent::Interest { subject, queue, present }, bytes);
    }

    pub(crate) fn push_message(&mut self, sender: Sender, message: &Message<'_>) {
        let Message { subject, reply, header, payload } = *message;
        let parts = [subject, reply, header, payload];
        let bytes = parts.iter().map(|part| part.len()).sum();
        // An API request may wait for long, and would keep the whole buffer meanwhile.
        let mut all = if bytes > SHARED_BYTES / 16 || subject.starts_with(b"$JS.") {
            Bytes::from(parts.concat())
        } else {
            if self.shared.capacity() < bytes {
                self.shared = BytesMut::with_capacity(SHARED_BYTES);
            }
            parts.into_iter().for_each(|part| self.shared.extend_from_slice(part));
            self.shared.split().freeze()
        };
        let [subject, reply, header] = [subject, reply, header].map(|it| all.split_to(it.len()));
        let event = ClientEvent::Message(ClientMessage { subject, reply, header, payload: all });
        if self.gets.admits(sender, message.subject, bytes + EVENT_OVERHEAD) {
            self.gets.push(event, bytes + EVENT_OVERHEAD);
        } else {
            self.gets.note_queued(sender);
            self.push(event, bytes);
        }
    }
}

/// Passes the node an event that concerns no account.
pub(crate) fn tell_node(router: &mut Router, event: ClientEvent) {
    if router.has_node {
        router.node[0].alerts.push_back(event);
        router.busy_accounts.insert(0);
    }
}

impl Router {
    /// Whether [`node_event`](Self::node_event) has an event.
    pub fn has_node_events(&self, account: u32) -> bool {
        self.busy_accounts.contains(&account)
    }

    /// The numbers of the accounts that have events.
    pub fn busy_accounts(&self) -> impl Iterator<Item = u32> {
        self.busy_accounts.iter().copied()
    }

    /// Whether an account's next event is about congestion. The node should take that even while it
    /// has no room for messages.
    pub fn has_node_alert(&self, account: u32) -> bool {
        self.node.get(account as usize).is_some_and(|queue| !queue.alerts.is_empty())
    }

    /// Whether an account's next message is a get that passes the messages of other connections. The
    /// node should take that even while it has no room for publishes.
    pub fn has_node_get(&self, account: u32) -> bool {
        self.node
            .get(account as usize)
            .is_some_and(|it| !it.gets.is_empty() && it.held_by.is_empty())
    }

    /// Follows the accounts of the identity. One that gains JetStream may have subscribers already.
    pub(crate) fn configure_accounts(&mut self) {
        let before: Vec<_> = self.accounts.spaces().collect();
        let newly_served = self.accounts.configure(&self.identity);
        let after: Vec<_> = self.accounts.spaces().collect();
        for removed in before.into_iter().filter(|space| after.binary_search(space).is_err()) {
            crate::imports::forget_requests(self, removed);
        }
        for space in newly_served {
            self.node.push(NodeQueue::default());
            let entries = self
                .table
                .entries
                .iter()
                .filter(|(_, it)| it.key.space == space && it.has_clients());
            for key in entries.map(|(_, entry)| entry.key.clone()).collect::<Vec<_>>() {
                self.send_to_node(space, |queue| queue.push_interest(key, true));
            }
        }
        leaves::refresh(self);
    }

    pub(crate) fn alert_node(&mut self, space: Space, event: ClientEvent) {
        self.send_to_node(space, |queue| queue.alerts.push_back(event));
    }

    /// Adds to the queue of an account, if the node serves it.
    pub(crate) fn send_to_node(&mut self, space: Space, push: impl FnOnce(&mut NodeQueue)) {
        let Some(number) = self.accounts.served_as(space).filter(|_| self.has_node) else { return };
        let (queue, pressure) = (&mut self.node[number as usize], &mut self.congestion.pressure);
        let (was_idle, before) = (queue.is_idle(), queue.bytes);
        push(queue);
        match (was_idle, queue.is_idle()) {
            (true, false) => _ = self.busy_accounts.insert(number),
            (false, true) => _ = self.busy_accounts.remove(&number),
            _ => {}
        }
        if queue.bytes == before {
            return;
        }
        self.memory.count_queued(before, queue.bytes);
        if queue.bytes < self.memory.queue_mark(Part::Requests, HIGH_MARK) {
            return;
        }
        queue.is_full = true;
        if pressure.client.is_some()
            || queue.bytes >= self.memory.queue_mark(Part::Requests, ROUTE_MARK)
        {
            pressure.wait = Some(Wait::Node(number));
        }
        if pressure.client.is_none() && !replace(&mut queue.is_announced, true) {
            self.broadcast(&Frame::Full(space, true));
        }
    }

    /// Declares that no node will take events, so that the router keeps none.
    pub const fn run_without_node(&mut self) {
        self.has_node = false;
    }

    /// Takes the next event of the account with this number, which is 0 for the global one. The node
    /// has had `ClientEvent::Connected` for it from the driver. While the node takes none, the
    /// connections that send to that account's JetStream stall.
    pub fn node_event(&mut self, account: u32) -> Option<ClientEvent> {
        let queue = self.node.get_mut(account as usize).filter(|it| !it.is_idle())?;
        let before = queue.bytes;
        let mut event = queue.pop()?;
        self.memory.count_queued(before, queue.bytes);
        // The router's subjects have no domain, but a node in a domain expects it in API requests.
        if let ClientEvent::Message(ClientMessage { subject, .. }) = &mut event
            && !self.identity.domain.is_empty()
            && let Some(rest) = subject.strip_prefix(b"$JS.API.")
        {
            *subject =
                [&b"$JS."[..], self.identity.domain.as_bytes(), b".API.", rest].concat().into();
        }
        if queue.is_idle() {
            self.busy_accounts.remove(&account);
        }
        if queue.is_full && queue.bytes <= self.memory.queue_mark(Part::Requests, HIGH_MARK) / 2 {
            queue.is_full = false;
            if take(&mut queue.is_announced)
                && let Some(space) = self.accounts.served(account)
            {
                self.broadcast(&Frame::Full(space, false));
            }
            self.resume(Wait::Node(account));
            self.sweep();
        }
        Some(event)
    }

    /// Whether any route has much unwritten output. The node's events say which deliveries must pause.
    pub fn is_congested(&self) -> bool {
        self.routes.values().any(|id| {
            self.connections[id.0].pending() >= self.memory.queue_mark(Part::Routes, HIGH_MARK)
        })
    }

    /// Performs a command of the node.
    pub fn perform(&mut self, now: Time, command: &ClientCommand) {
        self.now = now;
        let (number, command) = match command {
            ClientCommand::ForAccount(number, command) => (*number, &**command),
            command => (0, command),
        };
        if let ClientCommand::Holds(part, bytes) = *command {
            self.memory.note_node(part, bytes);
            return self.sweep();
        }
        let Some(space) = self.accounts.served(number) else { return };
        match command {
            ClientCommand::Subscribe { subject, queue }
            | ClientCommand::Unsubscribe { subject, queue } => {
                let mapped = self.without_domain(subject);
                let subject = mapped.as_deref().unwrap_or(subject);
                let entry = self.table.entry(Key::new(space, subject, queue));
                let subscribes =
                    matches!(command, ClientCommand::Subscribe { .. }) && !self.is_node_withdrawn;
                self.change_entry(entry, |entry| entry.node = subscribes);
                self.memory.rooms.start(space, &self.memory.ledger);
                if let Some(first) = self.memory.link() {
                    tell_node(self, first);
                }
            }
            ClientCommand::Hold { name, subjects } => {
                holds::begin_everywhere(self, space, name, subjects)
            }
            ClientCommand::Release(name) => {
                self.broadcast(&Frame::Release(space, name.as_bytes()));
                holds::release(self, space, name.as_bytes());
            }
            ClientCommand::EndPulls(subject) => {
                self.broadcast(&Frame::EndPulls(space, subject));
                pulls::end(self, space, subject);
            }
            ClientCommand::Reroute(message) => holds::route(self, space, message, None),
            ClientCommand::AskForCredit(inbox, bytes) => {
                credits::ask(self, space, inbox, bytes.get(), None)
            }
            ClientCommand::RoomUsed => self.memory.rooms.note_used(space),
            ClientCommand::Publish(ClientMessage { subject, header, payload, .. })
                if is_ticket(subject) =>
            {
                let response = Message { subject, reply: b"", header, payload };
                if !self.complete_trace(space, &response) && !self.redeem_ticket(response) {
                    self.broadcast(&Frame::Response(response));
                }
            }
            ClientCommand::Publish(message) => self.send_for_node(space, &message.subject, message),
            ClientCommand::PublishToSystem(message) => {
                self.send_for_node(Space::System, &message.subject, message)
            }
            // Every queue group that matches gets a copy, so the named one needs no special case.
            ClientCommand::Deliver { to, message, .. } => self.send_for_node(space, to, message),
            _ => {}
        }
        self.sweep();
    }

    fn send_for_node(&mut self, space: Space, to: &[u8], message: &ClientMessage) {
        let ClientMessage { subject, reply, header, payload } = message;
        // A stored subject can hold any bytes. A consumer must still get past its message.
        let subject = if subject.is_empty() || !is_one_argument(subject) { to } else { subject };
        if is_one_argument(to) && is_one_argument(reply) {
            let message = Message { subject, reply, header, payload };
            let routed = Routed { space, to, audience: Audience::Clients, message };
            let origin = Origin::Node((payload.len() >= UNCOPIED_FROM).then_some(payload));
            self.forward(origin, &routed);
            imports::cross(self, Requester::server(origin, &routed), &routed);
        }
    }

    /// Changes the subscribers of an entry, and reports the change to the routes and to the node.
    pub(crate) fn change_entry(&mut self, id: usize, change: impl FnOnce(&mut Entry)) {
        let entry = &mut self.table.entries[id];
        let before: (Members, bool) = (entry.local(), entry.has_clients());
        let had_subscribers = entry.has_subscribers();
        self.leaves.bytes -= entry.leaves.len() * INTEREST_BYTES;
        change(entry);
        self.leaves.bytes += entry.leaves.len() * INTEREST_BYTES;
        if entry.strain != Strain::default() || entry.routes.iter().any(|(_, it)| it.are_congested)
        {
            self.review_congestion(id);
        }
        let entry = &self.table.entries[id];
        let (members, present, key) = (entry.local(), entry.has_clients(), entry.key.clone());
        let has_subscribers = entry.has_subscribers();
        self.table.prune(id);
        self.table.plan_release(self.now);
        pulls::count(self);
        if members != before.0 {
            self.announce(&key, members);
        }
        if present != before.1 {
            self.send_to_node(key.space, |queue| queue.push_interest(key.clone(), present));
        }
        if has_subscribers != had_subscribers {
            imports::follow(self, id, &key, has_subscribers);
        }
        if before.1 && !present {
            imports::note_lost_interest(self, &key);
        }
        leaves::follow(self, id, &key);
    }
}
