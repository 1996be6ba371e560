//! The router's interface to its own node's JetStream, for which it stands in for a leaf connection.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use jetwake::Time;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};

use crate::Router;
use crate::forward::Origin;
use crate::frame::{Audience, Frame, Routed};
use crate::operator::is_ticket;
use crate::protocol::{Message, is_one_argument};
use crate::route::ROUTE_HIGH_MARK;
use crate::table::{Entry, Key, Members, Space};

/// The size of the queue at which the connections that add to it stall.
const HIGH_MARK: usize = 8 << 20;
/// The bytes that an event counts beyond its contents.
const EVENT_OVERHEAD: usize = 160;
/// The size of a buffer that small messages share.
const SHARED_BYTES: usize = 32 << 10;

/// The events of one account that the node has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct NodeQueue {
    events: VecDeque<(ClientEvent, usize)>,
    bytes: usize,
    /// The unused rest of the last shared buffer.
    shared: BytesMut,
}

impl NodeQueue {
    pub(crate) const fn is_full(&self) -> bool {
        self.bytes >= HIGH_MARK
    }

    fn push(&mut self, event: ClientEvent, bytes: usize) {
        self.bytes += bytes + EVENT_OVERHEAD;
        self.events.push_back((event, bytes + EVENT_OVERHEAD));
    }

    pub(crate) fn push_message(&mut self, message: &Message<'_>) {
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
        self.push(
            ClientEvent::Message(ClientMessage { subject, reply, header, payload: all }),
            bytes,
        );
    }
}

impl Router {
    /// Whether [`node_event`](Self::node_event) has an event.
    pub fn has_node_events(&self, account: u32) -> bool {
        self.node.get(account as usize).is_some_and(|queue| !queue.events.is_empty())
    }

    /// The queue of an account, if it has JetStream.
    pub(crate) fn node_queue(&mut self, space: Space) -> Option<&mut NodeQueue> {
        let Space::Account(number) = space else { return None };
        self.node.get_mut(number as usize)
    }

    /// Takes the next event of the account with this number, which is 0 for the global one. The node
    /// has had `ClientEvent::Connected` for it from the driver. While the node takes none, the
    /// connections that send to that account's JetStream stall.
    pub fn node_event(&mut self, account: u32) -> Option<ClientEvent> {
        let queue = self.node.get_mut(account as usize)?;
        let (mut event, bytes) = queue.events.pop_front()?;
        // The router's subjects have no domain, but a node in a domain expects it in API requests.
        if let ClientEvent::Message(ClientMessage { subject, .. }) = &mut event
            && !self.identity.domain.is_empty()
            && let Some(rest) = subject.strip_prefix(b"$JS.API.")
        {
            *subject =
                [&b"$JS."[..], self.identity.domain.as_bytes(), b".API.", rest].concat().into();
        }
        let was_full = queue.is_full();
        queue.bytes -= bytes;
        if was_full && !queue.is_full() {
            self.resume();
        }
        Some(event)
    }

    /// Whether a route has so much unwritten output that the node should pause its deliveries. A
    /// slow client never causes this.
    pub fn is_congested(&self) -> bool {
        self.routes.values().any(|id| self.connections[id.0].pending() >= ROUTE_HIGH_MARK)
    }

    /// Performs a command of the node.
    pub fn perform(&mut self, now: Time, command: &ClientCommand) {
        self.now = now;
        let (space, command) = match command {
            ClientCommand::ForAccount(number, command) => (Space::Account(*number), &**command),
            command => (Space::GLOBAL, command),
        };
        if self.node_queue(space).is_none() {
            return;
        }
        match command {
            ClientCommand::Subscribe { subject, queue }
            | ClientCommand::Unsubscribe { subject, queue } => {
                let mapped = self.without_domain(subject);
                let subject = mapped.as_deref().unwrap_or(subject);
                let entry = self.table.entry(Key::new(space, subject, queue));
                let subscribes = matches!(command, ClientCommand::Subscribe { .. });
                self.change_entry(entry, |entry| entry.node = subscribes);
            }
            ClientCommand::Publish(ClientMessage { subject, header, payload, .. })
                if is_ticket(subject) =>
            {
                let response = Message { subject, reply: b"", header, payload };
                if !self.redeem_ticket(response) {
                    self.broadcast(&Frame::Response(response));
                }
            }
            ClientCommand::Publish(message) => self.send_for_node(space, &message.subject, message),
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
            self.forward(Origin::Node, &Routed { space, to, audience: Audience::Clients, message });
        }
    }

    /// Changes the subscribers of an entry, and reports the change to the routes and to the node.
    pub(crate) fn change_entry(&mut self, id: usize, change: impl FnOnce(&mut Entry)) {
        let entry = &mut self.table.entries[id];
        let before: (Members, bool) = (entry.local(), entry.has_clients());
        change(entry);
        let (members, present, key) = (entry.local(), entry.has_clients(), entry.key.clone());
        self.table.prune(id);
        if members != before.0 {
            self.announce(&key, members);
        }
        if present != before.1
            && let Some(node) = self.node_queue(key.space)
        {
            let bytes = key.subject.len() + key.queue.len();
            let Key { subject, queue, .. } = key;
            node.push(ClientEvent::Interest { subject, queue, present }, bytes);
        }
    }
}
