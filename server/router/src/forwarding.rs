//! Finds the subscribers of a message within its account, and gives it to those that the [gate](crate::gate) passes.

mod exits;
mod groups;

use std::mem::take;

use bytes::Bytes;
use jetwake::internals::Random;
use jetwake::ledger::Part;

use crate::accounts::Accounts;
use crate::client::quoted;
use crate::connections::{Connections, HIGH_MARK, Wait};
use crate::envelope::{Audience, Envelope};
use crate::frame::Leg;
use crate::gate::{Cleared, Gate, Origin, Pass, Receiver, Refusal};
use crate::holds::Holds;
use crate::imports::Imports;
use crate::leaves::Side;
use crate::node::NodeQueues;
use crate::output::SHARED_FROM;
use crate::pulls::Pulls;
use crate::remote_pulls::RemotePulls;
use crate::revocations::Revocations;
use crate::subjects::INBOX;
use crate::table::{Members, Table};
use crate::trace::Traces;
use crate::{ConnectionId, Identity};

/// Maximum pending bytes from JetStream that do not count against `max_pending`.
const MAX_EXEMPT: usize = 64 << 20;
/// The bytes of a message's line beside its subjects.
const LINE_OVERHEAD: usize = 32;

/// The reasons why a subscriber gets no copy, as a trace shows them.
const DENIED: &str = "Not delivered because subscription denies this subject";
const NO_ECHO: &str = "Not delivered because of no echo";

/// Lists that each message uses again, so that it allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    /// The entries that match a message.
    pub(crate) entries: Vec<usize>,
    /// The stream imports that carry it.
    pub(crate) imports: Vec<usize>,
    /// The leaf connections and the routes that get it.
    leaves: Vec<ToLeaf>,
    routes: Vec<ToRoute>,
}

/// A leaf connection that gets a message for one entry.
#[derive(Debug)]
struct ToLeaf {
    id: ConnectionId,
    entry: usize,
    pass: Pass<'static>,
}

/// A route that gets a message.
#[derive(Debug)]
struct ToRoute {
    id: ConnectionId,
    pass: Pass<'static>,
    /// The queue groups that the other server serves, each followed by a space.
    queues: Vec<u8>,
}

/// The receivers of a message so far. The node, a route and a leaf connection each get one copy, however many of
/// their subscriptions match.
struct Transit<'m> {
    message: &'m Cleared<'m>,
    is_received: bool,
    node: Option<Pass<'static>>,
    /// The payload, once connections share it.
    payload: Option<Bytes>,
}

/// The parts of a router that a message concerns within one account.
pub(crate) struct Forwarding<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) imports: &'a Imports,
    pub(crate) accounts: &'a mut Accounts,
    pub(crate) table: &'a mut Table,
    pub(crate) connections: &'a mut Connections,
    pub(crate) node: &'a mut NodeQueues,
    pub(crate) holds: &'a mut Holds,
    pub(crate) pulls: &'a mut Pulls,
    pub(crate) remote_pulls: &'a RemotePulls,
    pub(crate) revocations: &'a Revocations,
    pub(crate) traces: &'a mut Traces,
    pub(crate) random: &'a mut Random,
    pub(crate) scratch: &'a mut Scratch,
}

impl Forwarding<'_> {
    #[inline]
    fn gate(&self) -> Gate<'_> {
        let Self {
            identity, accounts, imports, connections, table, remote_pulls, revocations, ..
        } = self;
        Gate { identity, accounts, imports, connections, table, remote_pulls, revocations }
    }

    /// Asks the gate about a subscriber of an entry.
    #[inline(always)]
    fn decide(
        &self,
        message: &Cleared<'_>,
        receiver: Receiver<'static>,
        entry: usize,
    ) -> Result<Pass<'static>, Refusal> {
        self.gate().decide(message, receiver, &self.table.entries[entry].key.queue)
    }

    /// Sends a message to its subscribers. Returns whether there is one.
    pub(crate) fn forward(&mut self, message: &Cleared<'_>) -> bool {
        let envelope = message.envelope();
        let origin = message.origin();
        if let Origin::Route(..) = origin {
            self.accounts.usage_mut(envelope.space).from_routes.add(envelope.size());
        }
        if self.hold_for_successor(message) {
            if let Some(for_clients) = message.for_clients() {
                self.forward(&for_clients);
            }
            return true;
        }
        let mut entries = take(&mut self.scratch.entries);
        self.table.matching(envelope.space, envelope.to, &mut entries);
        let mut transit = Transit { message, is_received: false, node: None, payload: None };
        if let Origin::Server(Some(payload)) = origin {
            transit.payload = Some(payload.clone());
        }
        let plain =
            entries.partition_point(|entry| self.table.entries[*entry].key.queue.is_empty());
        // A message that comes back, or comes again, is only for its queue groups.
        if matches!(origin.leg(), None | Some(Leg::First | Leg::DryRun)) {
            for entry in &entries[..plain] {
                self.give_to_all(*entry, &mut transit);
            }
        }
        self.give_to_groups(&entries[plain..], &mut transit);
        self.scratch.entries = entries;
        self.complete(&mut transit)
    }

    /// Keeps JetStream's copy of a local connection's message if a hold covers it. Returns whether one does.
    #[inline]
    fn hold_for_successor(&mut self, message: &Cleared<'_>) -> bool {
        let Some(hold) = self.holds.covering(message.envelope()) else { return false };
        // Each server has its own copy of a hub's message, and would pass that to the successor.
        let may_wait = message.origin().connection().is_some()
            && !message.is_confined()
            && !self.traces.is_dry_run();
        let Some(for_nodes) = message.for_nodes().filter(|_| may_wait) else { return false };
        let held = self.gate().hold(&for_nodes);
        self.holds.keep(hold, held);
        if self.holds.bytes() >= self.connections.memory.queue_mark(Part::Requests, HIGH_MARK) {
            self.connections.pressure.wait = Some(Wait::Holds);
        }
        true
    }

    /// Writes the copies for the leaf connections, the node and the routes. Returns whether there is a receiver.
    #[inline(always)]
    fn complete(&mut self, transit: &mut Transit<'_>) -> bool {
        let message = transit.message;
        let envelope = message.envelope();
        if !self.scratch.leaves.is_empty() {
            self.send_to_leaves(transit);
        }
        if let Some(pass) = &transit.node {
            self.write_to_node(pass, message);
        }
        // JetStream can respond on a node that the request did not come to, and so before that node
        // has learned of the inbox.
        if !transit.is_received
            && matches!(message.origin(), Origin::Server(_))
            && envelope.audience != Audience::Nodes
            && envelope.to.starts_with(INBOX)
        {
            let ids = self.connections.route_ids();
            for id in ids.filter(|id| !self.connections.is_overfull(*id, envelope.space)) {
                if let Ok(pass) = self.gate().decide(message, Receiver::Route(id), b"") {
                    self.scratch.routes.push(ToRoute { id, pass, queues: Vec::new() });
                }
            }
        }
        if !self.scratch.routes.is_empty() {
            self.send_to_routes(message);
        }
        transit.is_received
    }

    fn send_to_routes(&mut self, message: &Cleared<'_>) {
        if let Some(client) = message.origin().connection()
            && self.pulls.note(self.connections.now(), client, message.envelope())
        {
            let others = self.remote_pulls.bytes() + self.revocations.bytes();
            self.connections.memory.count_pulls(self.pulls.bytes() + others);
        }
        let mut chosen = take(&mut self.scratch.routes);
        for ToRoute { pass, queues, .. } in &chosen {
            self.write_to_route(pass, message, queues);
        }
        chosen.clear();
        self.scratch.routes = chosen;
    }

    /// Sends each chosen leaf connection one copy, with its queue groups.
    fn send_to_leaves(&mut self, transit: &mut Transit<'_>) {
        let mut chosen = take(&mut self.scratch.leaves);
        chosen.sort_unstable_by_key(|leaf| (leaf.id, leaf.entry));
        for entries in chosen.chunk_by(|one, other| one.id == other.id) {
            let mut queues = Vec::new();
            let names = entries.iter().map(|leaf| &self.table.entries[leaf.entry].key.queue);
            for name in names.filter(|name| !name.is_empty()) {
                queues.extend(name.iter().chain(b" "));
            }
            self.prepare_copy(entries[0].id, transit);
            self.write_to_leaf(
                &entries[0].pass,
                transit.message,
                &queues,
                transit.payload.as_ref(),
            );
        }
        chosen.clear();
        self.scratch.leaves = chosen;
    }

    /// Serves the subscribers of an entry without a queue group.
    #[inline(always)]
    fn give_to_all(&mut self, entry: usize, transit: &mut Transit<'_>) {
        let message = transit.message;
        if self.table.entries[entry].node {
            self.offer(Receiver::Node, entry, transit);
        }
        for position in 0..self.table.entries[entry].routes.len() {
            let (id, members) = self.table.entries[entry].routes[position];
            if weight_of(members.clients, members, message.envelope()) > 0 {
                self.offer(Receiver::Route(id), entry, transit);
            }
        }
        for position in 0..self.table.entries[entry].leaves.len() {
            let interest = self.table.entries[entry].leaves[position];
            // The spokes of another server count among its clients.
            if interest.side != Side::Route {
                match self.decide(message, Receiver::Leaf(interest.via), entry) {
                    Ok(pass) => self.give(pass, entry, transit),
                    Err(Refusal::Denied) => self.note_denied(interest.via, message),
                    Err(Refusal::NotMeant | Refusal::NoEcho) => {}
                }
            }
        }
        for position in 0..self.table.entries[entry].clients.len() {
            let subscription = self.table.entries[entry].clients[position];
            match self.decide(message, Receiver::Subscription(subscription), entry) {
                Ok(pass) => self.give(pass, entry, transit),
                Err(Refusal::NotMeant) => {}
                Err(Refusal::NoEcho) => self.trace_subscriber(subscription, NO_ECHO),
                Err(Refusal::Denied) => {
                    self.trace_subscriber(subscription, DENIED);
                    self.note_denied(self.table.subscriptions[subscription].connection, message);
                }
            }
        }
    }

    #[inline(always)]
    fn offer(&mut self, receiver: Receiver<'static>, entry: usize, transit: &mut Transit<'_>) {
        if let Ok(pass) = self.decide(transit.message, receiver, entry) {
            self.give(pass, entry, transit);
        }
    }

    /// Logs a denied delivery. Its consumer would otherwise repeat it without any sign of the cause.
    fn note_denied(&mut self, id: ConnectionId, message: &Cleared<'_>) {
        let envelope = message.envelope();
        if envelope.is_delivery() {
            let text = || {
                format!("Permissions Violation for Delivery of {}", quoted(envelope.shown.text()))
            };
            self.connections.note_denial(self.accounts, id, text);
        }
    }

    #[inline]
    fn trace_subscriber(&mut self, id: usize, error: &str) {
        if let Some(trace) = &mut self.traces.current {
            let subscription = &self.table.subscriptions[id];
            let key = &self.table.entries[subscription.entry].key;
            trace.add_subscriber(&self.connections[subscription.connection], key, error);
        }
    }

    /// Writes a message to a client, or notes another receiver for [`complete`](Self::complete).
    #[inline(always)]
    fn give(&mut self, pass: Pass<'static>, entry: usize, transit: &mut Transit<'_>) {
        transit.is_received = true;
        let id = match pass.receiver() {
            Receiver::Subscription(subscription) => {
                self.trace_subscriber(subscription, "");
                if self.traces.is_dry_run() {
                    return;
                }
                let id = self.table.subscriptions[subscription].connection;
                self.prepare_copy(id, transit);
                self.write_to_client(&pass, transit.message, transit.payload.as_ref());
                id
            }
            Receiver::Leaf(id) => {
                self.scratch.leaves.push(ToLeaf { id, entry, pass });
                id
            }
            Receiver::Route(id) | Receiver::SpokesOfRoute(id, _) => {
                self.add_route(id, pass, entry, transit);
                id
            }
            Receiver::Node => return transit.node = Some(pass),
            // These subscribe to nothing.
            Receiver::WayBack(_)
            | Receiver::Import(..)
            | Receiver::Requester(_)
            | Receiver::OperatorApi(_)
            | Receiver::Monitoring => return,
        };
        if self.connections[id].is_congested && self.is_from_jetstream(transit.message.envelope()) {
            self.note_slow_reader(id, entry);
        }
    }

    fn add_route(
        &mut self,
        id: ConnectionId,
        pass: Pass<'static>,
        entry: usize,
        transit: &Transit<'_>,
    ) {
        let Envelope { space, audience, .. } = *transit.message.envelope();
        let known = self.scratch.routes.iter().position(|route| route.id == id);
        let position = known.unwrap_or_else(|| {
            self.scratch.routes.push(ToRoute { id, pass, queues: Vec::new() });
            self.scratch.routes.len() - 1
        });
        let entry = &self.table.entries[entry];
        if !entry.key.queue.is_empty() {
            self.scratch.routes[position].queues.extend(entry.key.queue.iter().chain(b" "));
        }
        let is_full =
            self.connections[id].as_route().is_some_and(|route| route.full.contains(&space));
        if is_full
            && self.connections.pressure.client.is_some()
            && audience != Audience::Clients
            && entry.routes.iter().any(|(route, members)| *route == id && members.node)
        {
            self.connections.pressure.wait = Some(Wait::Peer(id, space));
        }
    }

    /// Notes that JetStream has added to a congested connection, so that it can pause.
    fn note_slow_reader(&mut self, id: ConnectionId, entry: usize) {
        let space = self.table.entries[entry].key.space;
        if self.connections.limits().memory_budget.is_some()
            && self.connections[id].route().is_some()
        {
            self.connections.memory.rooms.note_filled(space, id);
        }
        let strain = self.table.entries[entry].strain;
        let may_change =
            !strain.everywhere || !strain.blocked && self.connections.is_overfull(id, space);
        if may_change && self.table.to_review.last() != Some(&entry) {
            self.table.to_review.push(entry);
        }
    }

    #[inline]
    fn is_from_jetstream(&self, message: &Envelope<'_>) -> bool {
        message.audience == Audience::Clients
            && (self.accounts.has_jetstream(message.space) || message.is_delivery())
    }

    /// Counts JetStream's output for a client or leaf connection, and shares a large payload.
    #[inline]
    fn prepare_copy(&mut self, id: ConnectionId, transit: &mut Transit<'_>) {
        let message = transit.message.envelope();
        if self.is_from_jetstream(message) {
            let exempt = &mut self.connections[id].exempt;
            let line = message.shown.text().len() + message.reply.len() + LINE_OVERHEAD;
            *exempt = MAX_EXEMPT.min(*exempt + line + message.size());
        }
        if message.payload.len() >= SHARED_FROM && transit.payload.is_none() {
            transit.payload = Some(Bytes::copy_from_slice(message.payload));
        }
    }
}

/// The number of another server's subscribers that are in a message's audience, of which so many are clients.
fn weight_of(clients: u32, members: Members, message: &Envelope<'_>) -> u64 {
    let clients = if message.audience == Audience::Nodes { 0 } else { clients };
    u64::from(clients) + u64::from(members.node && message.audience != Audience::Clients)
}
