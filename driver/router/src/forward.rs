//! Chooses the receivers of a message. The publisher's node picks the node for each queue group, and
//! the receiving node the member.

use std::mem::take;

use jetwake::Time;

use crate::Router;
use crate::connection::ConnectionId;
use crate::frame::{Audience, Frame, Routed};
use crate::protocol::{Message, write_message};
use crate::table::Space;

/// Maximum monitoring requests that wait for the driver. Further ones get no response.
const MAX_REQUESTS: usize = 64;
/// Maximum bytes of a monitoring request's payload.
const MAX_REQUEST_BYTES: usize = 8192;

/// A request to `$SYS.REQ.SERVER.>`. Every node receives it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// The request's subject.
    pub subject: String,
    /// The request's payload.
    pub payload: Vec<u8>,
    space: Space,
    reply: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// A local client. It is named if it must not receive its own messages.
    Client(Option<ConnectionId>),
    Node,
    /// Another node, with the queue groups that it has assigned to this one.
    Route(&'a [u8]),
}

#[derive(Clone, Copy)]
enum Receiver {
    Subscription(usize),
    Node,
    Route(ConnectionId),
}

/// The receivers that get one copy however many of their subscriptions match.
#[derive(Default)]
struct Shared {
    node: bool,
    /// Each route with its queue groups.
    routes: Vec<(ConnectionId, Vec<u8>)>,
}

impl Router {
    /// Sends a message to its subscribers. Returns whether there is one.
    pub(crate) fn forward(&mut self, origin: Origin<'_>, routed: &Routed<'_>) -> bool {
        let mut matched = take(&mut self.matched);
        self.table.matching(routed.space, routed.to, &mut matched);
        let (mut shared, mut is_received, mut rest) = (Shared::default(), false, &matched[..]);
        while let Some(&first) = rest.first() {
            let queue = &self.table.entries[first].key.queue;
            let count = rest.iter().take_while(|it| self.table.entries[**it].key.queue == queue);
            let (group, others) = rest.split_at(count.count());
            rest = others;
            if queue.is_empty() {
                for &entry in group {
                    is_received |= self.forward_to_all(entry, origin, routed, &mut shared);
                }
            } else if let Some(receiver) = self.pick(group, origin, routed) {
                self.give(receiver, first, routed, &mut shared);
                is_received = true;
            }
        }
        self.matched = matched;
        if shared.node
            && let Some(queue) = self.node_queue(routed.space)
        {
            queue.push_message(&routed.message);
            self.pressure.full_node |= queue.is_full();
        }
        // JetStream can respond on a node that the request did not come to, and so before that node
        // has learned of the inbox.
        if !is_received && matches!(origin, Origin::Node) && routed.to.starts_with(b"_INBOX.") {
            shared.routes.extend(self.routes.values().map(|id| (*id, Vec::new())));
        }
        for (id, queues) in shared.routes {
            self.count_sent(id, routed.message.size());
            self.write_frame(id, &Frame::Message(*routed, &queues));
        }
        is_received
    }

    fn forward_to_all(
        &mut self,
        entry: usize,
        origin: Origin<'_>,
        routed: &Routed<'_>,
        shared: &mut Shared,
    ) -> bool {
        let (mut is_received, mut position) = (false, 0);
        while let Some((receiver, weight)) = self.candidate(entry, position, origin, routed) {
            if weight > 0 {
                self.give(receiver, entry, routed, shared);
                is_received = true;
            }
            position += 1;
        }
        is_received
    }

    /// A subscriber of an entry, and the number of members that it stands for. That is zero if it
    /// must not get this message. The node comes first, then the routes, then the clients.
    fn candidate(
        &self,
        entry: usize,
        position: usize,
        origin: Origin<'_>,
        routed: &Routed<'_>,
    ) -> Option<(Receiver, u64)> {
        let entry = &self.table.entries[entry];
        let (for_nodes, for_clients) =
            (routed.audience != Audience::Clients, routed.audience != Audience::Nodes);
        let Some(position) = position.checked_sub(1) else {
            return Some((Receiver::Node, (entry.node && for_nodes).into()));
        };
        if let Some(&(id, members)) = entry.routes.get(position) {
            let clients = if for_clients { members.clients } else { 0 };
            let weight = u64::from(clients) + u64::from(members.node && for_nodes);
            let is_open = self.connections[id.0].closed.is_none();
            let may_cross = is_open && !matches!(origin, Origin::Route(_));
            return Some((Receiver::Route(id), if may_cross { weight } else { 0 }));
        }
        let subscription = *entry.clients.get(position - entry.routes.len())?;
        let id = self.table.subscriptions[subscription].connection;
        let connection = &self.connections[id.0];
        let rules = &connection.client()?.user()?.permissions.subscribe;
        let is_excluded = !for_clients
            || connection.closed.is_some()
            || matches!(origin, Origin::Client(Some(own)) if own == id)
            || rules.denies(routed.to, &entry.key.queue);
        Some((Receiver::Subscription(subscription), (!is_excluded).into()))
    }

    /// Picks a random member of the queue group that these entries make up. The local JetStream is
    /// preferred, so that a direct get stays on a node that has a replica.
    fn pick(
        &mut self,
        group: &[usize],
        origin: Origin<'_>,
        routed: &Routed<'_>,
    ) -> Option<Receiver> {
        let entries = || group.iter().map(|entry| &self.table.entries[*entry]);
        let queue = &entries().next()?.key.queue;
        if let Origin::Route(queues) = origin
            && !queues.split(|byte| *byte == b' ').any(|named| named == queue)
        {
            return None;
        }
        if routed.audience != Audience::Clients && entries().any(|entry| entry.node) {
            return Some(Receiver::Node);
        }
        let bits = self.random.bits();
        let members = || {
            group.iter().flat_map(|&entry| {
                let this = &*self;
                (0..).map_while(move |position| this.candidate(entry, position, origin, routed))
            })
        };
        let mut chosen = bits.checked_rem(members().map(|(_, weight)| weight).sum())?;
        members().find_map(|(receiver, weight)| {
            let is_chosen = chosen < weight;
            chosen = chosen.saturating_sub(weight);
            is_chosen.then_some(receiver)
        })
    }

    fn give(&mut self, receiver: Receiver, entry: usize, routed: &Routed<'_>, shared: &mut Shared) {
        match receiver {
            Receiver::Subscription(subscription) => self.deliver(subscription, routed.message),
            Receiver::Node => shared.node = true,
            Receiver::Route(id) => {
                let known = shared.routes.iter().position(|(route, _)| *route == id);
                let position = known.unwrap_or_else(|| {
                    shared.routes.push((id, Vec::new()));
                    shared.routes.len() - 1
                });
                let queue = &self.table.entries[entry].key.queue;
                if !queue.is_empty() {
                    shared.routes[position].1.extend(queue.iter().chain(b" "));
                }
            }
        }
    }

    /// Writes a message to a local client.
    pub(crate) fn deliver(&mut self, id: usize, mut message: Message<'_>) {
        let subscription = &mut self.table.subscriptions[id];
        subscription.delivered += 1;
        if subscription.delivered == subscription.max {
            self.spent.push(id);
        }
        let (connection, sid) = (subscription.connection, take(&mut subscription.sid));
        if let Some(client) = self.connections[connection.0].client_mut() {
            client.allow_response(self.now, message.reply);
            if !client.connect.headers {
                message.header = b"";
            }
        }
        self.count_sent(connection, message.size());
        self.write(connection, |out| write_message(out, &sid, &message));
        self.table.subscriptions[id].sid = sid;
    }

    pub(crate) fn count_received(&mut self, id: ConnectionId, bytes: usize) {
        self.connections[id.0].received.add(bytes);
        self.counters.received.add(bytes);
    }

    fn count_sent(&mut self, id: ConnectionId, bytes: usize) {
        self.connections[id.0].sent.add(bytes);
        self.counters.sent.add(bytes);
    }

    pub(crate) fn queue_request(&mut self, space: Space, message: &Message<'_>) {
        if self.requests.len() < MAX_REQUESTS && message.payload.len() <= MAX_REQUEST_BYTES {
            let subject = String::from_utf8_lossy(message.subject).into();
            let (payload, reply) = (message.payload.into(), message.reply.into());
            self.requests.push_back(Request { subject, payload, space, reply });
        }
    }

    /// Whether [`request`](Self::request) has a request.
    pub fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Takes the next monitoring request. The driver may [`respond`](Self::respond) to it.
    pub fn request(&mut self) -> Option<Request> {
        self.requests.pop_front()
    }

    /// Responds to a monitoring request.
    pub fn respond(&mut self, now: Time, Request { space, reply, .. }: &Request, payload: &[u8]) {
        self.now = now;
        let message = Message { subject: reply, payload, ..Message::default() };
        self.forward(
            Origin::Node,
            &Routed { space: *space, to: reply, audience: Audience::Clients, message },
        );
        self.sweep();
    }
}
