//! The router's connections: their input, output, timers and memory.
//!
//! A connection that must close while a message is being forwarded is only marked. `sweep` removes
//! its subscriptions afterwards, so the table never changes during a lookup.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

use jetwake::Time;
use jetwake::random::Random;
use slab::Slab;

use crate::connection::{Connection, ConnectionId, Peer, Traffic};
use crate::forward::Request;
use crate::node::NodeQueue;
use crate::operator::Tickets;
use crate::protocol::Parsed;
use crate::route::{MAX_ROUTE_PENDING, ROUTE_HIGH_MARK};
use crate::table::Table;
use crate::{Identity, Limits};

pub(crate) const SLOW_CONSUMER: &str = "Slow Consumer (Pending Bytes)";
const OUT_OF_MEMORY: &str = "Slow Consumer (max_client_memory)";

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
    /// The connections that were closed because they held too much memory.
    pub slow_consumers: u64,
    /// The bytes that count against [`Limits::max_client_memory`] now.
    pub client_memory: usize,
}

/// The queues that the current input has added to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    /// A client has more than three quarters of `max_pending` unwritten.
    pub(crate) slow_client: bool,
    pub(crate) full_route: bool,
    pub(crate) full_node: bool,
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
    pub(crate) routes: BTreeMap<String, ConnectionId>,
    /// The names of the accounts from number 1 on. Those with JetStream come first.
    pub(crate) accounts: Arc<[String]>,
    /// The queue of each account that has JetStream, by its number.
    pub(crate) node: Vec<NodeQueue>,
    pub(crate) tickets: Tickets,
    pub(crate) requests: VecDeque<Request>,
    pub(crate) is_lame_duck: bool,
    pub(crate) pressure: Pressure,
    /// The subscriptions that have delivered their last message.
    pub(crate) spent: Vec<usize>,
    /// Reused for the entries that match a message.
    pub(crate) matched: Vec<usize>,
    /// The closed connections that still have subscriptions.
    doomed: Vec<ConnectionId>,
    ready: VecDeque<ConnectionId>,
    stalled: BTreeSet<ConnectionId>,
    timers: BTreeSet<(Time, ConnectionId)>,
    last_number: u64,
}

impl Router {
    /// Creates a router without connections. The seed drives the choice of queue group members, and
    /// must be secret if the system account has users.
    pub fn new(identity: Identity, limits: Limits, seed: u64) -> Self {
        Self {
            accounts: [&identity.accounts[..], &identity.accounts_without_jetstream]
                .concat()
                .into(),
            node: (0..=identity.accounts.len()).map(|_| NodeQueue::default()).collect(),
            tickets: Tickets::new(seed),
            identity,
            limits,
            counters: Counters::default(),
            now: Time::ZERO,
            random: Random::new(seed),
            table: Table::default(),
            connections: Slab::new(),
            routes: BTreeMap::new(),
            requests: VecDeque::new(),
            is_lame_duck: false,
            pressure: Pressure::default(),
            spent: Vec::new(),
            matched: Vec::new(),
            doomed: Vec::new(),
            ready: VecDeque::new(),
            stalled: BTreeSet::new(),
            timers: BTreeSet::new(),
            last_number: 0,
        }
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
        (self.now, self.pressure, connection.last_input) = (now, Pressure::default(), now);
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
        let connection = &mut self.connections[id.0];
        if connection.closed.is_none() {
            connection.input = input;
            let is_client = connection.client().is_some();
            // A route that waited for another route could deadlock.
            if self.pressure.full_node || is_client && self.pressure.full_route {
                connection.is_stalled = true;
                self.stalled.insert(id);
            }
            self.charge(id);
        }
        self.sweep();
        self.pressure.slow_client && self.connections[id.0].client().is_some()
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
        let Some(connection) = self.connections.get_mut(id.0) else { return Vec::new() };
        connection.writing += connection.output.len();
        take(&mut connection.output)
    }

    /// Reports that so many of the taken bytes have been written.
    pub fn written(&mut self, id: ConnectionId, bytes: usize) {
        let Some(connection) = self.connections.get_mut(id.0) else { return };
        let was_full = connection.pending() >= ROUTE_HIGH_MARK;
        connection.writing = connection.writing.saturating_sub(bytes);
        if was_full && connection.pending() < ROUTE_HIGH_MARK && connection.route().is_some() {
            self.resume();
        }
        self.charge(id);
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
        self.connections.try_remove(id.0)
    }

    /// The time at which [`expire`](Self::expire) is due.
    pub fn deadline(&self) -> Option<Time> {
        self.timers.first().map(|(when, _)| *when)
    }

    /// Sends pings, and closes the connections that have not answered or logged in.
    pub fn expire(&mut self, now: Time) {
        self.now = now;
        while let Some(&(_, id)) = self.timers.first().filter(|(when, _)| *when <= now) {
            self.set_timer(id, None);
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
        let when = when.filter(|_| connection.closed.is_none());
        if let Some(old) = std::mem::replace(&mut connection.timer, when) {
            self.timers.remove(&(old, id));
        }
        self.timers.extend(when.map(|when| (when, id)));
    }

    /// Appends to the output of an open connection, and enforces the limits on it.
    pub(crate) fn write(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        let connection = &mut self.connections[id.0];
        if connection.closed.is_some() {
            return;
        }
        write(&mut connection.output);
        let (pending, is_route) = (connection.pending(), connection.route().is_some());
        let limit = if is_route { MAX_ROUTE_PENDING } else { self.limits.max_pending };
        if pending > limit {
            return self.evict(id, SLOW_CONSUMER);
        }
        self.pressure.full_route |= is_route && pending >= ROUTE_HIGH_MARK;
        self.pressure.slow_client |= !is_route && pending > limit / 4 * 3;
        self.wake(id);
        self.charge(id);
    }

    pub(crate) fn wake(&mut self, id: ConnectionId) {
        if !std::mem::replace(&mut self.connections[id.0].is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Lets the stalled connections read once more. Each stalls again if its queue is still full.
    pub(crate) fn resume(&mut self) {
        for id in take(&mut self.stalled) {
            let connection = &mut self.connections[id.0];
            (connection.is_stalled, connection.last_input) = (false, self.now);
            self.wake(id);
        }
    }

    /// Updates a client's share of the memory, and closes the largest clients while the sum is over
    /// the limit.
    pub(crate) fn charge(&mut self, id: ConnectionId) {
        let connection = &mut self.connections[id.0];
        let Some(client) = connection.client().filter(|_| connection.closed.is_none()) else {
            return;
        };
        let held = connection.pending() + connection.input.len() + client.held;
        self.counters.client_memory += held;
        self.counters.client_memory -= std::mem::replace(&mut connection.charged, held);
        while self.counters.client_memory > self.limits.max_client_memory
            && let Some((largest, _)) = self.connections().max_by_key(|(_, it)| it.charged)
        {
            self.evict(largest, OUT_OF_MEMORY);
        }
    }

    fn evict(&mut self, id: ConnectionId, reason: &'static str) {
        self.counters.slow_consumers += 1;
        self.connections[id.0].output = Vec::new();
        self.doom(id, reason);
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
            self.counters.client_memory -= take(&mut connection.charged);
            self.stalled.remove(&id);
            self.set_timer(id, None);
            self.doomed.push(id);
            self.wake(id);
        }
    }

    /// Removes the subscriptions that are spent, or whose connections are closed.
    pub(crate) fn sweep(&mut self) {
        while let Some(subscription) = self.spent.pop() {
            self.unsubscribe(subscription);
        }
        while let Some(id) = self.doomed.pop() {
            match self.connections[id.0].peer {
                Peer::Client(_) => self.forget_client(id),
                Peer::Route(_) => self.forget_route(id),
            }
        }
    }
}
