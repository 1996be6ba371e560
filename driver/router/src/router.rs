//! The router's connections: their input, output, timers and memory.
//!
//! A connection that must close while a message is being forwarded is only marked. `sweep` removes
//! its subscriptions afterwards, so the table never changes during a lookup. It removes a large
//! number in steps.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::ledger::Part;
use jetwake::random::Random;
use jetwake::sorted::{SortedMap, SortedSet};
use slab::Slab;

use crate::accounts::Accounts;
use crate::congestion::{CLIENT_MARK, Congestion, HIGH_MARK, Pressure};
use crate::connection::{Connection, ConnectionId, Peer, Traffic};
use crate::credits;
use crate::frame::Frame;
use crate::holds::{self, Holds};
use crate::imports::{self, Imports, Replies};
use crate::intake::Intake;
use crate::leaves::{self, Leaves};
use crate::memory::{Charge, ClientMemory};
use crate::node::{NodeQueue, tell_node};
use crate::operator::{Events, Requests, Tickets};
use crate::output::Output;
use crate::policy::Policies;
use crate::protocol::{AUTHORIZATION, Parsed};
use crate::pulls::{self, Pulls};
use crate::rooms::News;
use crate::route::MAX_ROUTE_PENDING;
use crate::seats::Seats;
use crate::stamps::Stamps;
use crate::table::Table;
use crate::trace::Traces;
use crate::{Barrier, Identity, Limits};

pub(crate) const SLOW_CONSUMER: &str = "Slow Consumer (Pending Bytes)";
/// The subscriptions of closed connections that one step removes, and the pause before the next.
const ORPHANS_PER_STEP: usize = 1024;
const ORPHAN_PAUSE: Duration = Duration::from_millis(1);

/// The reason for closing a connection that does not respond to pings.
pub(crate) const STALE: &str = "Stale Connection";

/// The router's statistics since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// The clients that are connected now.
    pub clients: usize,
    /// All clients that have connected.
    pub total_clients: u64,
    /// The messages from clients and routes.
    pub received: Traffic,
    /// The messages to clients and routes.
    pub sent: Traffic,
    /// The connections that were closed because they held too much memory, or took no output.
    pub slow_consumers: u64,
    /// The bytes that count against [`Limits::max_client_memory`] now.
    pub client_memory: usize,
    /// The publishes, subscriptions and deliveries of consumers that permissions have denied.
    pub denials: u64,
    /// The connections that were closed for their credentials or their TLS handshake.
    pub failed_logins: u64,
    /// The routes among the `slow_consumers`.
    pub slow_routes: u64,
    /// The clients that were closed because they did not respond to pings.
    pub stale_clients: u64,
    /// The routes that were closed for that reason.
    pub stale_routes: u64,
    /// The times that a client was paused for a slow subscriber.
    pub stalls: u64,
    /// The subscriptions that clients have made.
    pub total_subscriptions: u64,
    /// The leaf connections among the `slow_consumers`.
    pub slow_leaves: u64,
    /// The leaf connections that were closed because they did not respond to pings.
    pub stale_leaves: u64,
}

/// Something that a closed connection has left in the table.
#[derive(Debug)]
pub(crate) enum Orphan {
    Subscription(usize),
    /// A route's members in this entry.
    Interest(usize),
    /// A leaf connection's.
    LeafInterest(usize),
}

/// The NATS server of one node. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Router {
    pub(crate) identity: Identity,
    pub(crate) limits: Limits,
    pub(crate) counters: Counters,
    pub(crate) now: Time,
    pub(crate) random: Random,
    pub(crate) table: Table,
    pub(crate) connections: Slab<Connection>,
    /// The open route to each other node.
    pub(crate) routes: SortedMap<String, ConnectionId>,
    pub(crate) accounts: Accounts,
    pub(crate) seats: Seats,
    pub(crate) stamps: Stamps,
    pub(crate) has_node: bool,
    pub(crate) is_node_withdrawn: bool,
    pub(crate) holds: Holds,
    pub(crate) pulls: Pulls,
    pub(crate) imports: Imports,
    pub(crate) replies: Replies,
    pub(crate) leaves: Leaves,
    /// The last one that was sent.
    pub(crate) barrier: Barrier,
    /// The queue of each account that has JetStream, by its number.
    pub(crate) node: Vec<NodeQueue>,
    /// The numbers of those that are not empty.
    pub(crate) busy_accounts: SortedSet<u32>,
    pub(crate) policies: Policies,
    pub(crate) denials: Vec<String>,
    pub(crate) memory: ClientMemory,
    pub(crate) intake: Intake,
    pub(crate) traces: Traces,
    pub(crate) orphans: Vec<Orphan>,
    /// The time of the next step that removes orphans.
    sweep_at: Time,
    pub(crate) tickets: Tickets,
    pub(crate) requests: Requests,
    pub(crate) events: Events,
    pub(crate) is_lame_duck: bool,
    pub(crate) congestion: Congestion,
    /// The subscriptions that have delivered their last message.
    pub(crate) spent: Vec<usize>,
    /// Reused for the entries that match a message.
    pub(crate) matched: Vec<usize>,
    /// The closed connections that still have subscriptions.
    doomed: Vec<ConnectionId>,
    ready: VecDeque<ConnectionId>,
    timers: SortedSet<(Time, ConnectionId)>,
    last_number: u64,
}

impl Router {
    /// Creates a router without connections. The seed drives the choice of queue group members, and
    /// must be secret if the system account has users, or an account imports a service.
    pub fn new(identity: Identity, limits: Limits, seed: u64) -> Self {
        let mut router = Self {
            accounts: Accounts::new(),
            seats: Seats::default(),
            stamps: Stamps::default(),
            has_node: true,
            is_node_withdrawn: false,
            holds: Holds::default(),
            pulls: Pulls::default(),
            imports: Imports::default(),
            replies: Replies::new(seed),
            leaves: Leaves::default(),
            barrier: Barrier(0),
            node: vec![NodeQueue::default()],
            busy_accounts: SortedSet::new(),
            policies: Policies::default(),
            denials: Vec::new(),
            memory: ClientMemory::default(),
            intake: Intake::default(),
            traces: Traces::default(),
            orphans: Vec::new(),
            sweep_at: Time::ZERO,
            tickets: Tickets::new(seed),
            identity,
            limits,
            counters: Counters::default(),
            now: Time::ZERO,
            random: Random::new(seed),
            table: Table::default(),
            connections: Slab::new(),
            routes: SortedMap::new(),
            requests: Requests::default(),
            events: Events::default(),
            is_lame_duck: false,
            congestion: Congestion::default(),
            spent: Vec::new(),
            matched: Vec::new(),
            doomed: Vec::new(),
            ready: VecDeque::new(),
            timers: SortedSet::new(),
            last_number: 0,
        };
        router.memory.set_budget(&router.limits);
        router.configure_accounts();
        router
    }

    /// The server's description.
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The limits on clients.
    pub const fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The router's statistics.
    pub const fn counters(&self) -> &Counters {
        &self.counters
    }

    /// A connection, until it is removed.
    pub fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(id.0)
    }

    /// All clients and routes.
    pub fn connections(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.connections.iter().map(|(id, connection)| (ConnectionId(id), connection))
    }

    /// Returns the next connection that needs the driver: it has output, wants input again, has a
    /// login to check, or is closed.
    pub fn poll(&mut self) -> Option<ConnectionId> {
        loop {
            let id = self.ready.pop_front()?;
            if self.connections.get_mut(id.0).is_some_and(|it| take(&mut it.is_ready)) {
                return Some(id);
            }
        }
    }

    /// Handles bytes from a connection. Returns whether they made a slow client's output grow. The
    /// driver should then pause this connection briefly, so that the other can catch up.
    pub fn receive(&mut self, now: Time, id: ConnectionId, bytes: &[u8]) -> bool {
        let Some(connection) = self.connections.get_mut(id.0).filter(|it| it.closed.is_none())
        else {
            return false;
        };
        (self.now, connection.last_input) = (now, now);
        self.congestion.pressure =
            Pressure { client: connection.client().map(|_| id), ..Pressure::default() };
        let mut input = take(&mut connection.input);
        if input.is_empty() {
            let used = self.handle_input(id, bytes);
            input.extend_from_slice(&bytes[used..]);
        } else {
            input.extend_from_slice(bytes);
            if input.len() >= connection.needs {
                // A copy, so that a short remainder does not keep a large allocation.
                input = input[self.handle_input(id, &input)..].to_vec();
            }
        }
        let Pressure { client, wait, slow_client } = take(&mut self.congestion.pressure);
        let wait = wait.filter(|wait| self.is_full(*wait));
        let connection = &mut self.connections[id.0];
        // A leaf connection carries the messages of many, which must not all wait for one slow client.
        let stalls = slow_client && client.is_some() && connection.leaf().is_none();
        if connection.closed.is_none() {
            connection.input = input;
            if let (None, Some(wait)) = (connection.waits_for, wait) {
                connection.waits_for = Some(wait);
                self.congestion.stalled.insert((wait, id));
            }
            self.intake.review(id, connection, &self.limits);
            self.charge(id);
        }
        self.sweep();
        self.counters.stalls += u64::from(stalls);
        stalls
    }

    /// Handles complete operations, and returns their length.
    fn handle_input(&mut self, id: ConnectionId, input: &[u8]) -> usize {
        let mut used = 0;
        loop {
            let connection = &mut self.connections[id.0];
            connection.needs = 0;
            let parsed = match connection.client() {
                _ if used == input.len() || connection.closed.is_some() => return used,
                Some(client) if client.is_waiting() => return used,
                Some(client) if client.leaf.is_some() => {
                    leaves::handle_operation(self, id, &input[used..])
                }
                Some(_) => self.handle_operation(id, &input[used..]),
                None => self.handle_frame(id, &input[used..]),
            };
            match parsed {
                Ok(Parsed::Complete((), length)) => used += length,
                Ok(Parsed::Needs(length)) => {
                    self.connections[id.0].needs = length;
                    return used;
                }
                Err(violation) => self.fail(id, violation),
            }
            self.sweep();
        }
    }

    /// Takes the bytes to write to a connection. They count as pending until
    /// [`written`](Self::written).
    pub fn take_output(&mut self, id: ConnectionId) -> Vec<u8> {
        self.connections.get_mut(id.0).map(|it| it.output.take_all()).unwrap_or_default()
    }

    /// Like [`take_output`](Self::take_output), but copies no shared payload, and takes only about
    /// 1 MiB. Call it again once that is written.
    pub fn take_chunks(&mut self, id: ConnectionId) -> VecDeque<Bytes> {
        self.connections.get_mut(id.0).map(|it| it.output.take_chunks()).unwrap_or_default()
    }

    /// Reports that so many of the taken bytes have been written.
    pub fn written(&mut self, id: ConnectionId, bytes: usize) {
        let Some(connection) = self.connections.get_mut(id.0) else { return };
        connection.output.written(&mut self.memory.payloads, bytes);
        connection.exempt = connection.exempt.min(connection.pending());
        if let Some(leaf) = connection.leaf_mut() {
            leaf.written_at = self.now;
        }
        if connection.pending() <= high_mark(connection, &self.limits, &self.memory) / 2 {
            self.relieve(id);
        }
        self.charge(id);
        self.sweep();
    }

    /// Ends a connection without an error message, so that a client's library reconnects.
    pub fn close(&mut self, id: ConnectionId, reason: &'static str) {
        if self.connections.contains(id.0) {
            self.doom(id, reason);
            self.sweep();
        }
    }

    /// Forgets a connection whose socket is closed, and frees its ID.
    pub fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        self.close(id, "Client Closed");
        self.connections.try_remove(id.0).inspect(|ended| self.report_end(ended))
    }

    /// The time at which [`expire`](Self::expire) is due.
    pub fn deadline(&self) -> Option<Time> {
        let sweep = (!self.orphans.is_empty()).then_some(self.sweep_at);
        [
            self.timers.first().map(|(when, _)| *when),
            sweep,
            self.traces.deadline(),
            self.intake.deadline(),
            self.holds.deadline(),
            self.memory.credits.deadline(),
            self.table.release_at,
            self.pulls.prune_at,
            self.replies.sweep_at,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sends pings, closes the connections that have not answered or logged in, and goes on removing the
    /// subscriptions of closed ones.
    pub fn expire(&mut self, now: Time) {
        self.now = now;
        self.expire_traces();
        holds::expire(self);
        self.memory.credits.expire(now);
        self.table.expire(now);
        self.pulls.expire(now);
        imports::expire(self);
        pulls::count(self);
        self.intake.expire(now, &mut self.connections);
        if self.sweep_at <= now {
            self.sweep_at = now + ORPHAN_PAUSE;
            self.remove_orphans(ORPHANS_PER_STEP);
        }
        while let Some(&(_, id)) = self.timers.first().filter(|(when, _)| *when <= now) {
            self.timers.pop_first();
            self.connections[id.0].timer = None;
            match self.connections[id.0].peer {
                Peer::Client(_) => self.client_timer(id),
                Peer::Route(_) => self.route_timer(id),
            }
        }
        self.sweep();
    }

    pub(crate) fn add(&mut self, now: Time, peer: Peer) -> ConnectionId {
        (self.now, self.last_number) = (now, self.last_number + 1);
        ConnectionId(self.connections.insert(Connection::new(now, self.last_number, peer)))
    }

    pub(crate) fn set_timer(&mut self, id: ConnectionId, when: Option<Time>) {
        let connection = &mut self.connections[id.0];
        let expires = connection.client().and_then(|client| client.user()?.expires);
        let when = when.into_iter().chain(expires).min().filter(|_| connection.closed.is_none());
        if let Some(old) = std::mem::replace(&mut connection.timer, when) {
            self.timers.remove(&(old, id));
        }
        self.timers.extend(when.map(|when| (when, id)));
    }

    /// Appends to the output of an open connection, and enforces the limits on it.
    pub(crate) fn write(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        let connection = &mut self.connections[id.0];
        if connection.closed.is_none() {
            write(connection.output.buffer());
            self.wrote(id);
        }
    }

    pub(crate) fn wrote(&mut self, id: ConnectionId) {
        let connection = &mut self.connections[id.0];
        let (pending, is_route) =
            (connection.pending().saturating_sub(connection.exempt), connection.route().is_some());
        let limit = if is_route { MAX_ROUTE_PENDING } else { self.limits.max_pending };
        if pending > limit {
            self.doom(id, SLOW_CONSUMER);
            return self.connections[id.0].output = Output::default();
        }
        if !is_route {
            connection.output.note_end();
        }
        connection.is_congested |=
            connection.pending() >= high_mark(connection, &self.limits, &self.memory);
        self.congestion.pressure.slow_client |= !is_route
            && pending > self.memory.publishing_mark(&self.limits, limit / 4 * 3)
            && !connection.leaf().is_some_and(|leaf| leaf.is_stuck(self.now));
        self.wake(id);
        self.charge(id);
    }

    pub(crate) fn wake(&mut self, id: ConnectionId) {
        if !std::mem::replace(&mut self.connections[id.0].is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Updates a connection's share of the memory, and closes the largest ones while the sum is over
    /// a limit.
    pub(crate) fn charge(&mut self, id: ConnectionId) {
        let connection = &mut self.connections[id.0];
        // Only a budget limits the routes together.
        let is_counted = connection.client().is_some() || self.limits.memory_budget.is_some();
        let Some(charge) = Charge::of(connection).filter(|_| is_counted) else { return };
        self.counters.client_memory = self.memory.update(&mut connection.charged, charge);
        self.memory.credits.follow(self.now, id, connection, &self.memory.ledger);
        while let Some((share, reason)) = self.memory.excess(&self.limits)
            && let open = self.connections().filter(|(_, held)| held.closed.is_none())
            && let Some((largest, held)) = open.max_by_key(|(_, held)| share(held))
            && share(held) > 0
        {
            self.doom(largest, reason);
            let Connection { output, peer, .. } = &mut self.connections[largest.0];
            if let Peer::Client(_) = peer {
                output.cut();
                output.buffer().extend_from_slice(format!("-ERR '{reason}'\r\n").as_bytes());
            } else {
                *output = Output::default();
            }
        }
    }

    /// Closes a connection, after an `-ERR` if it is a client's.
    pub(crate) fn fail(&mut self, id: ConnectionId, violation: &'static str) {
        if self.connections[id.0].client().is_some() {
            self.write_error(id, violation);
        }
        self.doom(id, violation);
    }

    pub(crate) fn doom(&mut self, id: ConnectionId, reason: &'static str) {
        let connection = &mut self.connections[id.0];
        if connection.closed.is_none() {
            (connection.closed, connection.input) = (Some(reason), Vec::new());
            self.intake.review(id, connection, &self.limits);
            connection.output.release(&mut self.memory.payloads);
            if let Some(wait) = connection.waits_for {
                self.congestion.stalled.remove(&(wait, id));
            }
            let (is_slow, is_stale) = (reason.starts_with("Slow Consumer"), reason == STALE);
            self.counters.slow_consumers += u64::from(is_slow);
            if let Some(client) = connection.client() {
                self.accounts.usage_mut(client.space).slow_consumers += u64::from(is_slow);
                let is_leaf = client.leaf.is_some();
                self.counters.stale_clients += u64::from(is_stale && !is_leaf);
                self.counters.slow_leaves += u64::from(is_slow && is_leaf);
                self.counters.stale_leaves += u64::from(is_stale && is_leaf);
            } else {
                self.counters.slow_routes += u64::from(is_slow);
                self.counters.stale_routes += u64::from(is_stale);
            }
            self.counters.failed_logins +=
                u64::from(reason == AUTHORIZATION || reason.starts_with("TLS"));
            self.counters.client_memory =
                self.memory.update(&mut connection.charged, Charge::default());
            self.set_timer(id, None);
            self.doomed.push(id);
            self.wake(id);
        }
    }

    /// Removes the subscriptions that are spent, or whose connections are closed. Then lets the
    /// senders of large messages go on, as far as there is room.
    pub(crate) fn sweep(&mut self) {
        while let Some(subscription) = self.spent.pop() {
            self.unsubscribe(subscription);
        }
        while let Some(id) = self.doomed.pop() {
            let before = self.orphans.len();
            match self.connections[id.0].peer {
                Peer::Client(_) => self.forget_client(id),
                Peer::Route(_) => self.forget_route(id),
            }
            self.relieve(id);
            self.remove_orphans(ORPHANS_PER_STEP.min(self.orphans.len() - before));
        }
        while let Some(id) = self.intake.start_next(
            self.now,
            &mut self.connections,
            (&self.limits, &self.memory.ledger),
        ) {
            self.wake(id);
        }
        while let Some((space, news)) = self.memory.rooms.take_news(&self.memory.ledger) {
            match news {
                News::Full(is_full) => self.broadcast(&Frame::OutputFull(space, is_full)),
                News::ForNode(event) => self.alert_node(space, event),
            }
        }
        credits::respond(self);
        while let Some(event) = self.memory.take_news() {
            tell_node(self, event);
        }
    }

    pub(crate) fn remove_orphans(&mut self, most: usize) {
        // The client whose input is being handled has not caused these events.
        let pressure = take(&mut self.congestion.pressure);
        for _ in 0..most {
            match self.orphans.pop() {
                Some(Orphan::Subscription(id)) => self.unsubscribe(id),
                Some(Orphan::Interest(id)) => {
                    self.change_entry(id, |entry| entry.remove_route(ConnectionId::GONE));
                }
                Some(Orphan::LeafInterest(id)) => leaves::remove_orphan(self, id),
                None => {
                    self.orphans.shrink_to(ORPHANS_PER_STEP);
                    break;
                }
            }
        }
        self.congestion.pressure = pressure;
    }
}

/// The unwritten bytes from which a connection is congested.
fn high_mark(connection: &Connection, limits: &Limits, memory: &ClientMemory) -> usize {
    match connection.route() {
        Some(_) => memory.queue_mark(Part::Routes, HIGH_MARK),
        None => memory.delivery_mark(limits, CLIENT_MARK.min(limits.max_pending / 2)),
    }
}
