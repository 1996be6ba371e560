//! Slows down exactly those who fill a queue.
//!
//! * A client *stalls*, and is not read, once it has added much to a congested route, or anything to
//!   its account's full queue for a node. Another node asks for the latter with a frame, so that its
//!   route keeps carrying the other accounts.
//! * JetStream pauses for the subscriptions whose subscribers are all congested, on any node, and for
//!   those behind a route that its deliveries have filled.
//!
//! Nobody else waits for a silent node. Its route is closed if it outgrows its limit or the memory.

use std::collections::BTreeMap;
use std::mem::take;

use jetwake::ledger::Part;

use super::Connections;
use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId, Peer};
use crate::route::MAX_ROUTE_PENDING;

/// The unwritten bytes from which a client is congested, until half of them are written.
pub(super) const CLIENT_MARK: usize = 8 << 20;
/// The same for a route, and for an account's queue for the node.
pub(crate) const HIGH_MARK: usize = 8 << 20;
/// The size of that queue at which a route that adds to it stalls, because its node has not slowed down.
pub(crate) const ROUTE_MARK: usize = 96 << 20;
/// The bytes that one client may add to a congested route, and the clients of one account.
const CLIENT_EXCESS: usize = 1 << 20;
const ACCOUNT_EXCESS: usize = 32 << 20;
/// The bytes of one account's deliveries on a congested route at which a subscription there blocks
/// them, even if they also have a subscriber that keeps up.
const DELIVERY_EXCESS: usize = 32 << 20;
/// The bytes at which JetStream gets no further input from that account. Only output that cannot
/// pause, such as republished messages, comes this far.
const OUTPUT_EXCESS: usize = MAX_ROUTE_PENDING / 2;

/// The queue that a stalled connection waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    Route(ConnectionId),
    /// That of an account for the node behind a route.
    Peer(ConnectionId, Space),
    /// That of the account with this number for the local node.
    Node(u32),
    /// The messages that wait for the successors of leaders.
    Holds,
}

/// The bytes that were added to a route since it became congested.
#[derive(Debug, Default)]
pub(crate) struct Excess {
    clients: BTreeMap<ConnectionId, usize>,
    accounts: BTreeMap<Space, usize>,
    deliveries: BTreeMap<Space, usize>,
}

/// The effects of the current input.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pressure {
    /// Its sender, if that is a client.
    pub(crate) client: Option<ConnectionId>,
    pub(crate) wait: Option<Wait>,
    /// Whether it went to a client with more than three quarters of `max_pending` unwritten, or less
    /// while memory is short.
    pub(crate) slow_client: bool,
}

impl Connections {
    /// Counts the bytes that an account has added to a congested route.
    pub(super) fn add_excess(&mut self, id: ConnectionId, space: Space, bytes: usize) {
        let connection = &mut self.all[id.0];
        let pending = connection.pending();
        let Peer::Route(route) = &mut connection.peer else { return };
        if route.is_suspect() {
            return;
        }
        let Excess { clients, accounts, deliveries } = &mut route.excess;
        let by_account = if self.pressure.client.is_some() { accounts } else { deliveries };
        let account = by_account.entry(space).or_default();
        *account += bytes;
        // A route that waited for another route could deadlock.
        if let Some(client) = self.pressure.client {
            let own = clients.entry(client).or_default();
            *own += bytes;
            if *own >= CLIENT_EXCESS
                || *account >= self.memory.queue_mark(Part::Routes, ACCOUNT_EXCESS)
                || pending >= MAX_ROUTE_PENDING / 2
            {
                self.pressure.wait = Some(Wait::Route(id));
            }
        } else if *account >= OUTPUT_EXCESS {
            self.overflows.push((space, id));
        }
    }

    /// The next account whose JetStream must get no input until a route has drained.
    #[inline]
    pub(crate) fn next_overflow(&mut self) -> Option<(Space, ConnectionId)> {
        self.overflows.pop()
    }

    pub(crate) fn is_congested(&self, id: ConnectionId) -> bool {
        self.get(id).is_some_and(|connection| connection.is_congested)
    }

    /// Whether a connection is a route that can take no more of an account's deliveries.
    pub(crate) fn is_overfull(&self, id: ConnectionId, space: Space) -> bool {
        self.get(id).and_then(Connection::as_route).is_some_and(|route| {
            let mark = self.memory.queue_mark(Part::Routes, DELIVERY_EXCESS);
            !route.is_suspect() && route.excess.deliveries.get(&space) >= Some(&mark)
        })
    }

    /// Whether a queue that an input has filled still exists. The same input may have closed a route.
    pub(super) fn is_full(&self, wait: Wait) -> bool {
        match wait {
            Wait::Route(id) | Wait::Peer(id, _) => self[id].closed.is_none(),
            Wait::Node(_) | Wait::Holds => true,
        }
    }

    /// Lets the connections that wait for a queue read again.
    pub(crate) fn resume(&mut self, wait: Wait) {
        let all = (wait, ConnectionId(0))..=(wait, ConnectionId::GONE);
        for (_, id) in self.stalled.extract_if(all, |_| true).collect::<Vec<_>>() {
            let connection = &mut self.all[id.0];
            connection.waits_for = None;
            connection.last_input = self.now;
            self.intake.review(id, connection, &self.limits);
            self.wake(id);
        }
    }

    /// Ends a connection's congestion. Returns whether it had one.
    pub(crate) fn relieve(&mut self, id: ConnectionId) -> bool {
        let was_congested = take(&mut self[id].is_congested);
        if was_congested && self[id].route().is_some() {
            self.memory.rooms.note_drained(id);
        }
        was_congested
    }

    /// Lets the clients go on that have filled a route. Returns the accounts whose JetStream has added to it.
    pub(crate) fn forget_excess(&mut self, id: ConnectionId) -> Vec<Space> {
        let Peer::Route(route) = &mut self[id].peer else { return Vec::new() };
        let spaces = take(&mut route.excess).deliveries.into_keys().collect();
        self.overflows.retain(|(_, route)| *route != id);
        self.resume(Wait::Route(id));
        spaces
    }

    /// Ends the waiting for the JetStream and the clients of a node that is silent or gone.
    pub(crate) fn stop_waiting_for(&mut self, route: ConnectionId) {
        self.memory.rooms.forget_route(route);
        self.memory.credits.recall(route, |_| true);
        for space in take(&mut self.route_mut(route).full) {
            self.resume(Wait::Peer(route, space));
        }
    }
}
