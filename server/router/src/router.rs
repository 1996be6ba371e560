//! The router: it owns the parts, passes each input to those that it concerns, and does what they return.
//!
//! Each part owns its state. Three handlers borrow the parts that one job needs: [`Subscriptions`], [`Forwarding`]
//! and [`Handshake`]. The [`Gate`] only reads.

mod accounts;
mod clients;
mod events;
mod held;
mod imports;
mod leaves;
mod listings;
mod logins;
mod node;
mod pages;
mod publish;
mod remote_pulls;
mod requests;
mod rights;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::internals::Random;
use jetwake::ledger::Ledger;

use crate::account_limits::AccountLimits;
use crate::accounts::Accounts;
use crate::connections::Connections;
use crate::departures::Departures;
use crate::events::Events;
use crate::forwarding::{Forwarding, Scratch};
use crate::frame::Frame;
use crate::gate::Gate;
use crate::holds::Holds;
use crate::imports::Imports;
use crate::leaves::Handshake;
use crate::node::NodeQueues;
use crate::policy::Policies;
use crate::protocol::Parsed;
use crate::pulls::Pulls;
use crate::remote_pulls::RemotePulls;
use crate::replies::Replies;
use crate::requests::Requests;
use crate::revocations::Revocations;
use crate::rooms::News;
use crate::stamps::Stamps;
use crate::subscriptions::{Branches, ORPHANS_PER_STEP, Shadows, Subscriptions};
use crate::table::Table;
use crate::tickets::Tickets;
use crate::trace::Traces;
use crate::{Connection, ConnectionId, Counters, Identity, Limits};

/// The pause between two steps that remove the subscriptions of closed connections.
const ORPHAN_PAUSE: Duration = Duration::from_millis(1);

/// The NATS server of one node. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Router {
    identity: Identity,
    accounts: Accounts,
    imports: Imports,
    policies: Policies,
    account_limits: AccountLimits,
    connections: Connections,
    node: NodeQueues,
    table: Table,
    shadows: Shadows,
    branches: Branches,
    replies: Replies,
    holds: Holds,
    pulls: Pulls,
    remote_pulls: RemotePulls,
    revocations: Revocations,
    departures: Departures,
    traces: Traces,
    tickets: Tickets,
    requests: Requests,
    events: Events,
    stamps: Stamps,
    random: Random,
    scratch: Scratch,
    /// The time of the next step that removes orphans.
    sweep_at: Time,
}

impl Router {
    /// Creates a router without connections. The seed drives the choice of queue group members, and
    /// must be secret if the system account has users, or an account imports a service.
    pub fn new(identity: Identity, limits: Limits, seed: u64) -> Self {
        let mut router = Self {
            identity,
            accounts: Accounts::new(),
            imports: Imports::default(),
            policies: Policies::default(),
            account_limits: AccountLimits::default(),
            connections: Connections::default(),
            node: NodeQueues::new(),
            table: Table::default(),
            shadows: Shadows::default(),
            branches: Branches::default(),
            replies: Replies::new(seed),
            holds: Holds::default(),
            pulls: Pulls::default(),
            remote_pulls: RemotePulls::default(),
            revocations: Revocations::default(),
            departures: Departures::default(),
            traces: Traces::default(),
            tickets: Tickets::new(seed),
            requests: Requests::default(),
            events: Events::default(),
            stamps: Stamps::default(),
            random: Random::new(seed),
            scratch: Scratch::default(),
            sweep_at: Time::ZERO,
        };
        router.connections.set_limits(limits);
        router.configure_accounts();
        router
    }

    #[inline]
    const fn gate(&self) -> Gate<'_> {
        let Self {
            identity, accounts, imports, connections, table, remote_pulls, revocations, ..
        } = self;
        Gate { identity, accounts, imports, connections, table, remote_pulls, revocations }
    }

    #[inline]
    const fn subscriptions(&mut self) -> Subscriptions<'_> {
        let Self {
            identity,
            imports,
            accounts,
            table,
            shadows,
            branches,
            replies,
            connections,
            node,
            ..
        } = self;
        Subscriptions {
            identity,
            imports,
            accounts,
            table,
            shadows,
            branches,
            replies,
            connections,
            node,
        }
    }

    #[inline]
    const fn forwarding(&mut self) -> Forwarding<'_> {
        Forwarding {
            identity: &self.identity,
            imports: &self.imports,
            accounts: &mut self.accounts,
            table: &mut self.table,
            connections: &mut self.connections,
            node: &mut self.node,
            holds: &mut self.holds,
            pulls: &mut self.pulls,
            remote_pulls: &self.remote_pulls,
            revocations: &self.revocations,
            traces: &mut self.traces,
            random: &mut self.random,
            scratch: &mut self.scratch,
        }
    }

    const fn handshake(&mut self) -> Handshake<'_> {
        let Self { identity, accounts, connections, .. } = self;
        Handshake { identity, accounts, connections }
    }

    /// The server's description.
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The limits on clients.
    pub const fn limits(&self) -> &Limits {
        self.connections.limits()
    }

    /// The router's statistics.
    pub const fn counters(&self) -> &Counters {
        &self.connections.counters
    }

    /// The router's side of the server's [ledger](jetwake::ledger): what it holds, and under a budget also what the
    /// node has reported.
    pub const fn ledger(&self) -> &Ledger {
        &self.connections.memory.ledger
    }

    /// A connection, until it is removed.
    pub fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(id)
    }

    /// All clients and routes.
    pub fn connections(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.connections.iter()
    }

    /// Sets the time for the calls that take none, such as [`remove`](Self::remove).
    pub fn at(&mut self, now: Time) -> &mut Self {
        self.connections.set_time(now.max(self.connections.now()));
        self
    }

    /// Returns the next connection that needs the driver: it has output, wants input again, has a
    /// login to check, or is closed.
    pub fn poll(&mut self) -> Option<ConnectionId> {
        self.connections.poll()
    }

    /// Handles bytes from a connection. Returns whether they made a slow client's output grow. The
    /// driver should then pause this connection briefly, so that the other can catch up.
    pub fn receive(&mut self, now: Time, id: ConnectionId, bytes: &[u8]) -> bool {
        let Some(mut input) = self.connections.begin_input(now, id) else { return false };
        if input.is_empty() {
            let used = self.handle_input(id, bytes);
            input.extend_from_slice(&bytes[used..]);
        } else {
            input.extend_from_slice(bytes);
            if input.len() >= self.connections[id].needs {
                // A copy, so that a short remainder does not keep a large allocation.
                input = input[self.handle_input(id, &input)..].to_vec();
            }
        }
        let stalls = self.connections.end_input(id, input);
        self.sweep();
        stalls
    }

    /// Handles complete operations, and returns their length.
    fn handle_input(&mut self, id: ConnectionId, input: &[u8]) -> usize {
        let mut used = 0;
        loop {
            let connection = &mut self.connections[id];
            connection.needs = 0;
            let parsed = match connection.client() {
                _ if used == input.len() || connection.closed.is_some() => return used,
                Some(client) if client.is_waiting() => return used,
                Some(client) if client.leaf.is_some() => {
                    self.handle_leaf_operation(id, &input[used..])
                }
                Some(_) => self.handle_operation(id, &input[used..]),
                None => self.handle_frame(id, &input[used..]),
            };
            match parsed {
                Ok(Parsed::Complete((), length)) => used += length,
                Ok(Parsed::Needs(length)) => {
                    self.connections[id].needs = length;
                    return used;
                }
                Err(violation) => self.connections.fail(id, violation),
            }
            self.sweep();
        }
    }

    /// Takes the bytes to write to a connection. They count as pending until
    /// [`written`](Self::written).
    pub fn take_output(&mut self, id: ConnectionId) -> Vec<u8> {
        self.connections.get_mut(id).map(|found| found.output.take_all()).unwrap_or_default()
    }

    /// Like [`take_output`](Self::take_output), but copies no shared payload, and takes only about
    /// 1 MiB. Call it again once that is written.
    pub fn take_chunks(&mut self, id: ConnectionId) -> VecDeque<Bytes> {
        self.connections.get_mut(id).map(|found| found.output.take_chunks()).unwrap_or_default()
    }

    /// Reports that so many of the taken bytes have been written.
    pub fn written(&mut self, id: ConnectionId, bytes: usize) {
        if self.connections.get(id).is_none() {
            return;
        }
        if self.connections.note_written(id, bytes) {
            self.subscriptions().relieve(id);
        }
        self.connections.charge(id);
        self.sweep();
    }

    /// Ends a connection without an error message, so that a client's library reconnects.
    pub fn close(&mut self, id: ConnectionId, reason: &'static str) {
        if self.connections.get(id).is_some() {
            self.connections.close(id, reason);
            self.sweep();
        }
    }

    /// Forgets a connection whose socket is closed, and frees its ID.
    pub fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        self.close(id, "Client Closed");
        self.connections.remove(id).inspect(|ended| self.report_end(ended))
    }

    /// Takes the descriptions of the first few denials since the last call, for a log.
    /// [`Counters::denials`](crate::Counters::denials) counts all.
    pub fn take_denials(&mut self) -> Vec<String> {
        self.connections.log.take_warnings()
    }

    /// Takes the descriptions of the first few leaf connections that have begun since the last call, for a log.
    pub fn take_notices(&mut self) -> Vec<String> {
        self.connections.log.take_notices()
    }

    /// The time at which [`expire`](Self::expire) is due.
    pub fn deadline(&self) -> Option<Time> {
        [
            self.connections.deadline(),
            (!self.table.orphans.is_empty()).then_some(self.sweep_at),
            self.traces.deadline(),
            self.holds.deadline(),
            self.table.deadline(),
            self.pulls.deadline(),
            self.remote_pulls.deadline(),
            self.revocations.deadline(),
            self.departures.deadline(),
            self.replies.deadline(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Sends pings, closes the connections that have not answered or logged in, and goes on removing the
    /// subscriptions of closed ones.
    pub fn expire(&mut self, now: Time) {
        self.connections.set_time(now);
        self.connections.expire();
        while let Some(id) = self.connections.next_due() {
            if self.connections[id].client().is_some() {
                self.connections.client_timer(&self.identity, id);
            } else if self.connections.route_timer(&self.accounts, id) {
                self.stop_waiting_for(id);
            }
        }
        // A user that has just expired loses its held messages before any hold ends.
        self.sweep();
        let expired = self.departures.take_expired(now);
        self.end_departures(expired);
        while let Some(trace) = self.traces.next_overdue(now) {
            self.publish_trace(trace);
        }
        while let Some(messages) = self.holds.end_expired(now) {
            self.release(messages);
        }
        self.pulls.expire(now);
        self.remote_pulls.expire(now);
        for (space, pullers) in self.revocations.expire(now) {
            self.end_pulls_on_node(space, pullers);
        }
        self.count_pulls();
        self.subscriptions().expire();
        if self.sweep_at <= now {
            self.sweep_at = now + ORPHAN_PAUSE;
            self.subscriptions().remove_orphans(ORPHANS_PER_STEP);
        }
        self.sweep();
    }

    /// Does what the parts have left for the end of an operation, because it must not happen during a lookup.
    fn sweep(&mut self) {
        while let Some(entry) = self.table.to_review.pop() {
            self.subscriptions().review_congestion(entry);
        }
        while let Some(subscription) = self.table.spent.pop() {
            self.subscriptions().unsubscribe(subscription);
        }
        while let Some(id) = self.connections.next_closed() {
            self.forget(id);
        }
        self.connections.start_turns();
        while let memory = &mut self.connections.memory
            && let Some((space, news)) = memory.rooms.take_news(&memory.ledger)
        {
            match news {
                News::Full(is_full) => self.broadcast(&Frame::OutputFull(space, is_full)),
                News::ForNode(event) => self.send_to_node(space, |queue| queue.alert(event)),
            }
        }
        while let Some(ask) = self.connections.next_credit() {
            self.grant_credit(ask);
        }
        while let Some((space, route)) = self.connections.next_overflow() {
            self.send_to_node(space, |queue| _ = queue.held_by.insert(route));
        }
        while let Some(event) = self.connections.memory.take_news() {
            self.node.tell(event);
        }
    }

    /// Removes what a closed connection has in the parts. Of many subscriptions, it removes only the first ones.
    fn forget(&mut self, id: ConnectionId) {
        let orphans = self.subscriptions().disown(id);
        if self.connections[id].client().is_some() {
            self.forget_client(id);
        } else {
            self.forget_route(id);
        }
        let mut subscriptions = self.subscriptions();
        subscriptions.relieve(id);
        subscriptions.remove_orphans(orphans.min(ORPHANS_PER_STEP));
    }

    fn count_pulls(&mut self) {
        let bytes = self.pulls.bytes() + self.remote_pulls.bytes() + self.revocations.bytes();
        self.connections.memory.count_pulls(bytes);
    }

    fn broadcast(&mut self, frame: &Frame<'_>) {
        self.connections.broadcast(&self.accounts, frame);
    }
}
