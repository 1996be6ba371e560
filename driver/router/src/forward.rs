//! Chooses the receivers of a message. The publisher's node picks the node for each queue group, and
//! the receiving node the member.
//!
//! A node without a member that can take the message returns it. The publisher's node has by then
//! learned of any member that has left, and picks again.

mod to_leaves;

use std::mem::take;

use bytes::Bytes;

use self::to_leaves::{leaf_drawback, pick_leaf, send_to_leaves};
use crate::Router;
use crate::client::quoted;
use crate::congestion::Wait;
use crate::connection::{ConnectionId, Peer};
use crate::frame::{Audience, Frame, Leg, Order, Routed};
use crate::holds::keep_for_client;
use crate::leaves::{Provenance, Side};
use crate::output::SHARED_FROM;
use crate::protocol::{Message, write_head};
use crate::pulls;

/// The number of times that a message may take one route. A member may leave and join meanwhile.
const MAX_VISITS: usize = 3;
/// The random picks of a queue group's member, before all are considered in turn.
const DRAWS: usize = 4;
/// Maximum pending bytes from JetStream that do not count against `max_pending`.
const MAX_EXEMPT: usize = 64 << 20;

/// The reasons why a subscriber gets no copy, as a trace shows them.
const DENIED: &str = "Not delivered because subscription denies this subject";
const NO_ECHO: &str = "Not delivered because of no echo";

#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// A local client, with its connection's number if it must not receive its own messages.
    Client(u64),
    /// The node or the router, with the payload if clients may share it in place of a copy.
    Node(Option<&'a Bytes>),
    Route(ConnectionId, Order<'a>),
}

impl Origin<'_> {
    const fn leg(&self) -> Option<Leg> {
        if let Self::Route(_, order) = self { Some(order.leg) } else { None }
    }

    /// The numbers of the connection that must not get the message, and of the routes that it has taken.
    fn trail(&self) -> impl Iterator<Item = u64> {
        let (publisher, trail) = match self {
            Self::Client(number) => (Some(*number), &[][..]),
            Self::Route(_, Order { leg: Leg::Back, trail, .. }) => (None, *trail),
            _ => (Some(0), &[][..]),
        };
        publisher.into_iter().chain(trail.as_chunks().0.iter().copied().map(u64::from_le_bytes))
    }
}

#[derive(Clone, Copy)]
enum Receiver {
    Subscription(usize),
    Node,
    /// A route, and whether the other node's JetStream gets the message.
    Route(ConnectionId, bool),
    Leaf(ConnectionId),
}

/// A message that is being forwarded.
struct Transit<'a> {
    origin: Origin<'a>,
    routed: &'a Routed<'a>,
    /// The number of the connection that must not get it.
    publisher: u64,
    provenance: Provenance,
    is_received: bool,
    /// The node and the routes get one copy however many of their subscriptions match.
    for_node: bool,
    /// Each route with its queue groups.
    routes: Vec<(ConnectionId, Vec<u8>)>,
    /// The leaf connections, each as often as it has an entry that gets the message.
    leaves: Vec<(ConnectionId, usize)>,
    /// The payload, once clients share it.
    payload: Option<Bytes>,
}

/// Whether a message is a consumer's, which has another subject than the one that it is sent to.
pub(crate) fn is_delivery(Routed { to, message, .. }: &Routed<'_>) -> bool {
    !std::ptr::eq(*to, message.subject) && *to != message.subject
}

fn is_from_jetstream(router: &Router, routed: &Routed<'_>) -> bool {
    routed.audience == Audience::Clients
        && (router.accounts.has_jetstream(routed.space) || is_delivery(routed))
}

/// Counts JetStream's output for a client or leaf connection, and shares a large payload.
#[inline]
fn prepare_copy(
    router: &mut Router,
    id: ConnectionId,
    is_from_jetstream: bool,
    transit: &mut Transit<'_>,
) {
    let message = transit.routed.message;
    if is_from_jetstream {
        let exempt = &mut router.connections[id.0].exempt;
        let line = message.subject.len() + message.reply.len() + 32;
        *exempt = MAX_EXEMPT.min(*exempt + line + message.size());
    }
    if message.payload.len() >= SHARED_FROM && transit.payload.is_none() {
        transit.payload = Some(Bytes::copy_from_slice(message.payload));
    }
}

/// Whether the message may take a route.
fn may_cross(router: &Router, route: ConnectionId, transit: &Transit<'_>) -> bool {
    matches!(transit.origin.leg(), None | Some(Leg::Back))
        && !transit.provenance.is_confined
        && router.connection(route).is_some_and(|route| route.closed.is_none())
}

impl Router {
    /// Sends a message to its subscribers. Returns whether there is one.
    pub(crate) fn forward(&mut self, origin: Origin<'_>, routed: &Routed<'_>) -> bool {
        if let Origin::Route(..) = origin {
            self.accounts.usage_mut(routed.space).from_routes.add(routed.message.size());
        }
        if matches!(origin, Origin::Client(_))
            && routed.audience != Audience::Clients
            && keep_for_client(self, routed)
        {
            if routed.audience == Audience::All {
                self.forward(origin, &Routed { audience: Audience::Clients, ..*routed });
            }
            return true;
        }
        let mut matched = take(&mut self.matched);
        self.table.matching(routed.space, routed.to, &mut matched);
        let (is_received, for_node, routes) = Default::default();
        let payload = if let Origin::Node(payload) = origin { payload.cloned() } else { None };
        let publisher = origin.trail().next().unwrap_or(0);
        let (provenance, leaves) =
            (Provenance::of(self, &origin, routed.space), take(&mut self.leaves.chosen));
        let mut transit = Transit {
            origin,
            routed,
            publisher,
            provenance,
            is_received,
            for_node,
            routes,
            leaves,
            payload,
        };
        let plain = matched.partition_point(|it| self.table.entries[*it].key.queue.is_empty());
        if matches!(origin.leg(), None | Some(Leg::First | Leg::DryRun)) {
            matched[..plain].iter().for_each(|entry| self.give_to_all(*entry, &mut transit));
        }
        self.give_to_groups(&matched[plain..], &mut transit);
        self.matched = matched;
        if !transit.leaves.is_empty() {
            send_to_leaves(self, &mut transit);
        }
        self.leaves.chosen = take(&mut transit.leaves);
        // A request has lost its domain before its checks. JetStream would take any other for one too.
        if transit.for_node && self.without_domain(routed.to).is_none() {
            let trace = self.traces.current.as_mut();
            let header = trace.map(|it| it.add_node(routed, self.tickets.short()));
            let header = header.as_deref().unwrap_or(routed.message.header);
            let sender = self.congestion.sender(&self.connections);
            // Another account's delivery arrives as over a leaf connection, with its subject in the reply.
            let Message { subject, reply, .. } = routed.message;
            let with_subject = is_delivery(routed).then(|| [reply, b"@", subject].concat());
            let reply = with_subject.as_deref().unwrap_or(reply);
            self.send_to_node(routed.space, |queue| {
                queue.push_message(
                    sender,
                    &Message { subject: routed.to, reply, header, ..routed.message },
                )
            });
        }
        // JetStream can respond on a node that the request did not come to, and so before that node
        // has learned of the inbox.
        if !transit.is_received
            && matches!(origin, Origin::Node(_))
            && routed.audience != Audience::Nodes
            && routed.to.starts_with(b"_INBOX.")
        {
            let open = self.routes.values().filter(|id| !self.is_overfull(**id, routed.space));
            transit.routes.extend(open.map(|id| (*id, Vec::new())));
        }
        if matches!(origin, Origin::Client(_)) && !transit.routes.is_empty() {
            pulls::note(self, routed.space, &routed.message);
        }
        for (id, queues) in &transit.routes {
            self.send_on_route(*id, queues, &transit);
        }
        transit.is_received
    }

    fn send_on_route(&mut self, id: ConnectionId, queues: &[u8], transit: &Transit<'_>) {
        let connection = &self.connections[id.0];
        let trail: &Vec<u8> = &match queues.is_empty() || self.traces.is_dry_run() {
            true => Vec::new(),
            false => transit
                .origin
                .trail()
                .chain([connection.number])
                .flat_map(u64::to_le_bytes)
                .collect(),
        };
        let hop =
            self.traces.current.as_mut().map(|it| it.add_route(connection)).unwrap_or_default();
        let leg = match transit.origin.leg() {
            Some(_) => Leg::Again,
            None if self.traces.is_dry_run() => Leg::DryRun,
            None => Leg::First,
        };
        self.accounts.usage_mut(transit.routed.space).to_routes.add(transit.routed.message.size());
        self.count_sent(id, transit.routed.message.size());
        let order =
            Order { leg, queues, trail, hop: hop.as_bytes(), origin: transit.provenance.origin };
        self.write_frame(id, &Frame::Message(*transit.routed, order));
    }

    fn give_to_all(&mut self, entry: usize, transit: &mut Transit<'_>) {
        if self.table.entries[entry].node && transit.routed.audience != Audience::Clients {
            self.give(Receiver::Node, entry, transit);
        }
        for position in 0..self.table.entries[entry].routes.len() {
            if let (receiver, 1..) = self.route_of(entry, position, transit) {
                self.give(receiver, entry, transit);
            }
        }
        for position in 0..self.table.entries[entry].leaves.len() {
            let interest = self.table.entries[entry].leaves[position];
            if interest.side != Side::Route
                && leaf_drawback(self, entry, &interest, transit).is_some()
            {
                self.give(Receiver::Leaf(interest.via), entry, transit);
            }
        }
        for position in 0..self.clients_of(entry, transit).len() {
            let subscription = self.table.entries[entry].clients[position];
            match self.admits(subscription, transit) {
                Ok(_) => self.give(Receiver::Subscription(subscription), entry, transit),
                Err(Some(why)) => self.withhold(subscription, why, transit),
                Err(None) => {}
            }
        }
    }

    /// Serves the queue groups of these entries, which are ordered by their names.
    fn give_to_groups(&mut self, mut entries: &[usize], transit: &mut Transit<'_>) {
        let Origin::Route(from, order) = transit.origin else {
            while let Some(first) = entries.first() {
                let queue = |entry: &usize| &self.table.entries[*entry].key.queue;
                let count = entries.iter().take_while(|it| queue(it) == queue(first)).count();
                if !transit.provenance.has_queues || self.leaves.is_for_queue(queue(first)) {
                    self.give_to_one(&entries[..count], transit);
                }
                entries = &entries[count..];
            }
            return;
        };
        let mut unserved = Vec::new();
        for name in order.queues.split(|byte| *byte == b' ').filter(|name| !name.is_empty()) {
            let queue = |entry: &usize| &self.table.entries[*entry].key.queue[..];
            let group = entries.partition_point(|it| queue(it) < name)
                ..entries.partition_point(|it| queue(it) <= name);
            if !self.give_to_one(&entries[group], transit) {
                unserved.extend(name.iter().chain(b" "));
            }
        }
        if !unserved.is_empty() && !order.trail.is_empty() && order.leg != Leg::Back {
            let order = Order { leg: Leg::Back, queues: &unserved, hop: b"", ..order };
            self.write_frame(from, &Frame::Message(*transit.routed, order));
        }
    }

    fn give_to_one(&mut self, group: &[usize], transit: &mut Transit<'_>) -> bool {
        let picked = self.pick(group, transit).or_else(|| pick_leaf(self, group, transit));
        picked.map(|(entry, receiver)| self.give(receiver, entry, transit)).is_some()
    }

    /// One of an entry's routes, and the number of its subscribers that may get the message.
    fn route_of(&self, entry: usize, position: usize, transit: &Transit<'_>) -> (Receiver, u64) {
        let ((id, members), audience) =
            (self.table.entries[entry].routes[position], transit.routed.audience);
        let clients = match audience {
            Audience::Nodes => 0,
            _ if self.table.entries[entry].key.queue.is_empty() => members.clients,
            // The members behind its spokes come last.
            _ => members.direct,
        };
        let node = members.node && audience != Audience::Clients;
        let may_cross = may_cross(self, id, transit);
        (
            Receiver::Route(id, node),
            if may_cross { u64::from(clients) + u64::from(node) } else { 0 },
        )
    }

    fn clients_of(&self, entry: usize, transit: &Transit<'_>) -> &[usize] {
        if transit.routed.audience == Audience::Nodes {
            &[]
        } else {
            &self.table.entries[entry].clients
        }
    }

    /// Checks that a subscription may get the message, both by its inbox and by the subject that the
    /// client sees. Returns whether the client is congested. A subscription that has ended has no reason.
    fn admits(&self, id: usize, transit: &Transit<'_>) -> Result<bool, Option<&'static str>> {
        let subscription = &self.table.subscriptions[id];
        let connection = self.connections.get(subscription.connection.0);
        let connection =
            connection.filter(|it| it.closed.is_none() && !subscription.is_spent()).ok_or(None)?;
        let policy = connection.client().and_then(|client| client.policy.as_ref()).ok_or(None)?;
        let (Routed { to, message, .. }, queue) =
            (transit.routed, &self.table.entries[subscription.entry].key.queue);
        if connection.number == transit.publisher {
            Err(Some(NO_ECHO))
        } else if policy.hides(message.subject, queue)
            || !std::ptr::eq(*to, message.subject) && policy.hides(to, queue)
        {
            Err(Some(DENIED))
        } else {
            Ok(connection.is_congested)
        }
    }

    fn withhold(&mut self, subscription: usize, why: &str, Transit { routed, .. }: &Transit<'_>) {
        self.trace_subscriber(subscription, why);
        // A consumer would otherwise repeat its message without any sign of the cause.
        if why == DENIED && routed.to != routed.message.subject {
            let text = || {
                format!("Permissions Violation for Delivery of {}", quoted(routed.message.subject))
            };
            self.note_denial(self.table.subscriptions[subscription].connection, text);
        }
    }

    fn trace_subscriber(&mut self, id: usize, error: &str) {
        if let Some(trace) = &mut self.traces.current {
            let subscription = &self.table.subscriptions[id];
            let key = &self.table.entries[subscription.entry].key;
            trace.add_subscriber(&self.connections[subscription.connection.0], key, error);
        }
    }

    /// The member at a position among all that these entries have in the cluster: its entry, and the
    /// positions that its receiver has from there on. Past the last, returns the number of members.
    fn member(
        &self,
        group: &[usize],
        position: u64,
        transit: &Transit<'_>,
    ) -> Result<(usize, Receiver, u64), u64> {
        let mut end = 0;
        for &entry in group {
            for route in 0..self.table.entries[entry].routes.len() {
                let (receiver, members) = self.route_of(entry, route, transit);
                end += members;
                if position < end {
                    return Ok((entry, receiver, end - position));
                }
            }
            let clients = self.clients_of(entry, transit);
            if position - end < clients.len() as u64 {
                return Ok((entry, Receiver::Subscription(clients[(position - end) as usize]), 1));
            }
            end += clients.len() as u64;
        }
        Err(end)
    }

    /// How much speaks against a member: a congestion, a silent route, and earlier returns. `None` rules it out.
    fn drawback(&self, entry: usize, receiver: Receiver, transit: &Transit<'_>) -> Option<usize> {
        match receiver {
            Receiver::Subscription(id) => self.admits(id, transit).ok().map(usize::from),
            Receiver::Node | Receiver::Leaf(_) => Some(0),
            Receiver::Route(id, _) => {
                let (route, mut members) =
                    (&self.connections[id.0], self.table.entries[entry].routes.iter());
                let is_congested =
                    route.is_congested || members.any(|(of, it)| *of == id && it.are_congested);
                let visits = transit.origin.trail().filter(|it| *it == route.number).count();
                let is_suspect = matches!(&route.peer, Peer::Route(it) if it.is_suspect());
                (visits < MAX_VISITS)
                    .then_some(2 * (visits + usize::from(is_suspect)) + usize::from(is_congested))
            }
        }
    }

    /// Picks a random member of the queue group that these entries make up. The local JetStream is
    /// preferred, so that a direct get stays on a node that has a replica.
    fn pick(&mut self, group: &[usize], transit: &Transit<'_>) -> Option<(usize, Receiver)> {
        let node = group.iter().find(|entry| self.table.entries[**entry].node);
        if let Some(entry) = node.filter(|_| transit.routed.audience != Audience::Clients) {
            return Some((*entry, Receiver::Node));
        }
        let count = self.member(group, u64::MAX, transit).err().filter(|count| *count > 0)?;
        let (mut best, mut least, mut start, mut seen) = (None, usize::MAX, 0, 0);
        for attempt in 0.. {
            if attempt < DRAWS {
                (start, seen) = (self.random.bits() % count, 0);
            }
            let (entry, receiver, positions) =
                self.member(group, (start + seen) % count, transit).ok()?;
            if let Some(drawback) = self.drawback(entry, receiver, transit).filter(|it| *it < least)
            {
                (best, least) = (Some((entry, receiver)), drawback);
            }
            seen += positions;
            if least == 0 || seen >= count {
                break;
            }
        }
        best
    }

    fn give(&mut self, receiver: Receiver, entry: usize, transit: &mut Transit<'_>) {
        let Routed { space, message, .. } = *transit.routed;
        let is_from_jetstream = is_from_jetstream(self, transit.routed);
        transit.is_received = true;
        let id = match receiver {
            Receiver::Node => return transit.for_node = true,
            Receiver::Subscription(subscription) => {
                self.trace_subscriber(subscription, "");
                if self.traces.is_dry_run() {
                    return;
                }
                let id = self.table.subscriptions[subscription].connection;
                prepare_copy(self, id, is_from_jetstream, transit);
                self.deliver(subscription, message, transit.payload.as_ref());
                id
            }
            Receiver::Leaf(id) => {
                transit.leaves.push((id, entry));
                id
            }
            Receiver::Route(id, for_node) => {
                let known = transit.routes.iter().position(|(route, _)| *route == id);
                let position = known.unwrap_or_else(|| {
                    transit.routes.push((id, Vec::new()));
                    transit.routes.len() - 1
                });
                let queue = &self.table.entries[entry].key.queue;
                if !queue.is_empty() {
                    transit.routes[position].1.extend(queue.iter().chain(b" "));
                }
                let is_full = matches!(&self.connections[id.0].peer, Peer::Route(it) if it.full.contains(&space));
                if for_node && is_full && self.congestion.pressure.client.is_some() {
                    self.congestion.pressure.wait = Some(Wait::Peer(id, space));
                }
                id
            }
        };
        if is_from_jetstream && self.connections[id.0].is_congested {
            if self.limits.memory_budget.is_some() && self.connections[id.0].route().is_some() {
                self.memory.rooms.note_filled(space, id);
            }
            let strain = self.table.entries[entry].strain;
            if !strain.everywhere || !strain.blocked && self.is_overfull(id, space) {
                self.review_congestion(entry);
            }
        }
    }

    /// Writes a message to a local client. `shared` is its payload, if that is not to be copied.
    pub(crate) fn deliver(&mut self, id: usize, mut message: Message<'_>, shared: Option<&Bytes>) {
        let subscription = &mut self.table.subscriptions[id];
        let (to, connection) =
            (subscription.connection, &mut self.connections[subscription.connection.0]);
        let (Peer::Client(client), None) = (&mut connection.peer, connection.closed) else {
            return;
        };
        subscription.delivered += 1;
        if subscription.delivered == subscription.max {
            self.spent.push(id);
        }
        if let Some(policy) = &client.policy {
            client.responses.allow(policy, self.now, message.reply);
        }
        if !client.connect.headers {
            message.header = b"";
        }
        self.accounts.usage_mut(client.space).to_clients.add(message.size());
        let output = &mut connection.output;
        write_head(output.buffer(), &subscription.sid, &message);
        match shared {
            Some(payload) => output.share(&mut self.memory.payloads, payload),
            None => output.buffer().extend_from_slice(message.payload),
        }
        self.count_sent(to, message.size());
        self.write(to, |out| out.extend_from_slice(b"\r\n"));
    }

    pub(crate) fn count_received(&mut self, id: ConnectionId, bytes: usize) {
        self.connections[id.0].received.add(bytes);
        self.counters.received.add(bytes);
    }

    pub(crate) fn count_sent(&mut self, id: ConnectionId, bytes: usize) {
        self.connections[id.0].sent.add(bytes);
        self.counters.sent.add(bytes);
    }
}
