//! The router's connections: their buffers, timers and memory.
//!
//! A connection that must close while a message is being forwarded is only marked. The router takes it from
//! [`Connections::next_closed`] afterwards, so the subscriptions never change during a lookup.

mod clients;
mod congestion;
mod info;
mod routes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::{replace, take};
use std::ops::{Index, IndexMut};

use jetwake::Time;
use jetwake::ledger::Part;
use slab::Slab;

pub(crate) use self::clients::{EXPIRED, Log, TOO_MANY_CLIENTS};
use self::congestion::CLIENT_MARK;
pub(crate) use self::congestion::{Excess, HIGH_MARK, Pressure, ROUTE_MARK, Wait};
use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId, ConnectionKey, Peer};
use crate::credits::Ask;
use crate::intake::Intake;
use crate::memory::{Charge, ClientMemory};
use crate::output::Output;
use crate::protocol::AUTHORIZATION;
use crate::route::MAX_ROUTE_PENDING;
use crate::withheld::Withheld;
use crate::{Barrier, Counters, Limits};

const SLOW_CONSUMER: &str = "Slow Consumer (Pending Bytes)";
/// The reason for closing a connection that does not respond to pings.
const STALE: &str = "Stale Connection";

/// Whether a connection was closed for this reason because it held too much.
pub(crate) fn is_slow_consumer(reason: &str) -> bool {
    reason.starts_with("Slow Consumer")
}

#[derive(Debug, Default)]
pub(crate) struct Connections {
    all: Slab<Connection>,
    last_number: u64,
    /// The open route to each other node.
    routes: BTreeMap<String, ConnectionId>,
    /// The last one that was sent.
    barrier: Barrier,
    /// The leaf connections, including those in their handshake.
    leaf_sockets: usize,
    limits: Limits,
    now: Time,
    timers: BTreeSet<(Time, ConnectionId)>,
    /// Those that need the driver.
    ready: VecDeque<ConnectionId>,
    /// Those that are closed, and still have subscriptions.
    closed: Vec<ConnectionId>,
    stalled: BTreeSet<(Wait, ConnectionId)>,
    /// The accounts whose JetStream has added far too much to a route.
    overflows: Vec<(Space, ConnectionId)>,
    intake: Intake,
    /// Whether the server tells its clients that it will stop.
    pub(crate) is_lame_duck: bool,
    pub(crate) pressure: Pressure,
    pub(crate) memory: ClientMemory,
    pub(crate) counters: Counters,
    pub(crate) log: Log,
}

impl Index<ConnectionId> for Connections {
    type Output = Connection;

    fn index(&self, id: ConnectionId) -> &Connection {
        &self.all[id.0]
    }
}

impl IndexMut<ConnectionId> for Connections {
    fn index_mut(&mut self, id: ConnectionId) -> &mut Connection {
        &mut self.all[id.0]
    }
}

impl Connections {
    pub(crate) const fn now(&self) -> Time {
        self.now
    }

    pub(crate) const fn set_time(&mut self, now: Time) {
        self.now = now;
    }

    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.memory.set_budget(&limits);
        self.limits = limits;
    }

    /// Forgets the memory of a node that has ended.
    pub(crate) fn unlink_node(&mut self) {
        self.memory.unlink(&self.limits);
    }

    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.all.get(id.0)
    }

    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.all.get_mut(id.0)
    }

    #[inline]
    pub(crate) fn open(&self, id: ConnectionId) -> Option<&Connection> {
        self.get(id).filter(|connection| connection.closed.is_none())
    }

    pub(crate) fn key(&self, id: ConnectionId) -> ConnectionKey {
        ConnectionKey { id, number: self[id].number }
    }

    pub(crate) fn open_by_key(&self, key: ConnectionKey) -> Option<&Connection> {
        self.open(key.id).filter(|connection| connection.number == key.number)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.all.iter().map(|(id, connection)| (ConnectionId(id), connection))
    }

    fn add(&mut self, peer: Peer) -> ConnectionId {
        self.last_number += 1;
        ConnectionId(self.all.insert(Connection::new(self.now, self.last_number, peer)))
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        self.all.try_remove(id.0)
    }

    /// The next connection that needs the driver.
    pub(crate) fn poll(&mut self) -> Option<ConnectionId> {
        loop {
            let id = self.ready.pop_front()?;
            if self.get_mut(id).is_some_and(|connection| take(&mut connection.is_ready)) {
                return Some(id);
            }
        }
    }

    pub(crate) fn wake(&mut self, id: ConnectionId) {
        if !replace(&mut self[id].is_ready, true) {
            self.ready.push_back(id);
        }
    }

    /// Begins to handle the input of an open connection. Returns the part of it that has waited.
    pub(crate) fn begin_input(&mut self, now: Time, id: ConnectionId) -> Option<Vec<u8>> {
        let connection = self.all.get_mut(id.0).filter(|found| found.closed.is_none())?;
        self.now = now;
        connection.last_input = now;
        self.pressure = Pressure { client: connection.client().map(|_| id), ..Pressure::default() };
        Some(take(&mut connection.input))
    }

    /// Keeps the rest of an input, and stalls its sender if that has filled a queue. Returns whether the input has
    /// made a slow client's output grow.
    pub(crate) fn end_input(&mut self, id: ConnectionId, rest: Vec<u8>) -> bool {
        let Pressure { client, wait, slow_client } = take(&mut self.pressure);
        let wait = wait.filter(|wait| self.is_full(*wait));
        let connection = &mut self.all[id.0];
        // A leaf connection carries the messages of many, which must not all wait for one slow client.
        let stalls = slow_client && client.is_some() && connection.leaf().is_none();
        if connection.closed.is_none() {
            connection.input = rest;
            if let (None, Some(wait)) = (connection.waits_for, wait) {
                connection.waits_for = Some(wait);
                self.stalled.insert((wait, id));
            }
            self.intake.review(id, connection, &self.limits);
            self.charge(id);
        }
        self.counters.stalls += u64::from(stalls);
        stalls
    }

    /// Lets the senders of large messages go on, as far as there is room.
    #[inline]
    pub(crate) fn start_turns(&mut self) {
        while let Some(id) =
            self.intake.start_next(self.now, &mut self.all, &self.limits, &self.memory.ledger)
        {
            self.wake(id);
        }
    }

    /// The next request of a node that gets its credit.
    #[inline]
    pub(crate) fn next_credit(&mut self) -> Option<Ask> {
        self.memory.credits.next_granted(self.now, &self.all, &self.memory.ledger)
    }

    pub(crate) fn count_received(&mut self, id: ConnectionId, bytes: usize) {
        self[id].received.add(bytes);
        self.counters.received.add(bytes);
    }

    pub(crate) fn count_sent(&mut self, id: ConnectionId, bytes: usize) {
        self[id].sent.add(bytes);
        self.counters.sent.add(bytes);
    }

    /// Appends an operation to the output of an open connection, and enforces the limits on it.
    pub(crate) fn write(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>)) {
        let connection = &mut self[id];
        if connection.closed.is_none() {
            write(connection.output.buffer());
            self.wrote(id);
        }
    }

    /// Appends a message to the output of an open connection. `shared` is its payload, if that is not to be copied.
    #[inline]
    pub(crate) fn write_message(
        &mut self,
        id: ConnectionId,
        write_head: impl FnOnce(&mut Vec<u8>),
        payload: &[u8],
        shared: Option<&bytes::Bytes>,
    ) {
        let output = &mut self.all[id.0].output;
        write_head(output.buffer());
        match shared {
            Some(payload) => output.share(&mut self.memory.payloads, payload),
            None => output.buffer().extend_from_slice(payload),
        }
        self.write(id, |out| out.extend_from_slice(b"\r\n"));
    }

    /// Enforces the limits on a connection whose pending bytes have grown.
    pub(crate) fn wrote(&mut self, id: ConnectionId) {
        let connection = &mut self.all[id.0];
        let pending = connection.pending().saturating_sub(connection.exempt);
        let is_route = connection.route().is_some();
        let limit = if is_route { MAX_ROUTE_PENDING } else { self.limits.max_pending };
        if pending > limit {
            self.close(id, SLOW_CONSUMER);
            self[id].output = Output::default();
            return;
        }
        if !is_route {
            connection.output.note_end();
        }
        connection.is_congested |=
            connection.pending() >= high_mark(connection, &self.limits, &self.memory);
        self.pressure.slow_client |= !is_route
            && pending > self.memory.publishing_mark(&self.limits, limit / 4 * 3)
            && !connection.leaf().is_some_and(|leaf| leaf.is_stuck(self.now));
        self.wake(id);
        self.charge(id);
    }

    /// Notes that the driver has written so many bytes. Returns whether the connection has drained to half of
    /// its mark.
    pub(crate) fn note_written(&mut self, id: ConnectionId, bytes: usize) -> bool {
        let connection = &mut self.all[id.0];
        connection.output.written(&mut self.memory.payloads, bytes);
        connection.exempt = connection.exempt.min(connection.pending());
        if let Some(leaf) = connection.leaf_mut() {
            leaf.written_at = self.now;
        }
        connection.pending() <= high_mark(connection, &self.limits, &self.memory) / 2
    }

    /// Updates a connection's share of the memory, and closes the largest ones while the sum is over a limit.
    pub(crate) fn charge(&mut self, id: ConnectionId) {
        let connection = &mut self.all[id.0];
        // Only a budget limits the routes together.
        let is_counted = connection.client().is_some() || self.limits.memory_budget.is_some();
        let Some(charge) = Charge::of(connection).filter(|_| is_counted) else { return };
        self.counters.client_memory = self.memory.update(&mut connection.charged, charge);
        self.memory.credits.follow(self.now, id, connection, &self.memory.ledger);
        while let Some((share, reason)) = self.memory.excess(&self.limits)
            && let open = self.iter().filter(|(_, held)| held.closed.is_none())
            && let Some((largest, held)) = open.max_by_key(|(_, held)| share(held))
            && share(held) > 0
        {
            self.close(largest, reason);
            let Connection { output, peer, .. } = &mut self[largest];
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
        if self[id].client().is_some() {
            self.write_error(id, violation);
        }
        self.close(id, violation);
    }

    pub(crate) fn close(&mut self, id: ConnectionId, reason: &'static str) {
        let connection = &mut self.all[id.0];
        if connection.closed.is_some() {
            return;
        }
        connection.closed = Some(reason);
        connection.input = Vec::new();
        connection.withheld = Withheld::default();
        self.intake.review(id, connection, &self.limits);
        connection.output.release(&mut self.memory.payloads);
        if let Some(wait) = connection.waits_for {
            self.stalled.remove(&(wait, id));
        }
        self.counters.count_closed(connection, reason);
        self.counters.client_memory =
            self.memory.update(&mut connection.charged, Charge::default());
        self.set_timer(id, None);
        self.closed.push(id);
        self.wake(id);
    }

    /// The next closed connection whose subscriptions must be removed.
    #[inline]
    pub(crate) fn next_closed(&mut self) -> Option<ConnectionId> {
        self.closed.pop()
    }

    pub(crate) fn set_timer(&mut self, id: ConnectionId, when: Option<Time>) {
        let connection = &mut self.all[id.0];
        let expires = connection.client().and_then(|client| client.user()?.expires);
        let when = when.into_iter().chain(expires).min().filter(|_| connection.closed.is_none());
        if let Some(old) = replace(&mut connection.timer, when) {
            self.timers.remove(&(old, id));
        }
        self.timers.extend(when.map(|when| (when, id)));
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let timer = self.timers.first().map(|(when, _)| *when);
        [timer, self.intake.deadline(), self.memory.credits.deadline()].into_iter().flatten().min()
    }

    /// Ends the turns and the credits whose time has passed.
    pub(crate) fn expire(&mut self) {
        self.memory.credits.expire(self.now);
        self.intake.expire(self.now, &mut self.all);
    }

    /// The next connection whose timer is due.
    pub(crate) fn next_due(&mut self) -> Option<ConnectionId> {
        let &(_, id) = self.timers.first().filter(|(when, _)| *when <= self.now)?;
        self.timers.pop_first();
        self[id].timer = None;
        Some(id)
    }
}

impl Counters {
    fn count_closed(&mut self, connection: &Connection, reason: &str) {
        let is_slow = u64::from(is_slow_consumer(reason));
        let is_stale = u64::from(reason == STALE);
        self.slow_consumers += is_slow;
        if connection.leaf().is_some() {
            self.slow_leaves += is_slow;
            self.stale_leaves += is_stale;
        } else if connection.client().is_some() {
            self.stale_clients += is_stale;
        } else {
            self.slow_routes += is_slow;
            self.stale_routes += is_stale;
        }
        self.failed_logins += u64::from(reason == AUTHORIZATION || reason.starts_with("TLS"));
    }
}

/// The unwritten bytes from which a connection is congested.
fn high_mark(connection: &Connection, limits: &Limits, memory: &ClientMemory) -> usize {
    match connection.route() {
        Some(_) => memory.queue_mark(Part::Routes, HIGH_MARK),
        None => memory.delivery_mark(limits, CLIENT_MARK.min(limits.max_pending / 2)),
    }
}
