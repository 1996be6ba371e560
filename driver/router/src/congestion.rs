//! Slows down exactly those who fill a queue.
//!
//! * A client *stalls*, and is not read, once it has added much to a congested route, or anything to
//!   its account's full queue for a node. Another node asks for the latter with a frame, so that its
//!   route keeps carrying the other accounts.
//! * JetStream pauses for the subscriptions whose subscribers are all congested, on any node, and for
//!   those behind a route that its deliveries have filled.
//!
//! Nobody else waits for a silent node. Its route is closed if it outgrows its limit or the memory.

use std::mem::{replace, take};

use jetwake::event::ClientEvent;
use jetwake::ledger::Part;
use jetwake::sorted::{SortedMap, SortedSet};
use slab::Slab;

use crate::Router;
use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId, Peer};
use crate::gets::Sender;
use crate::imports;
use crate::route::MAX_ROUTE_PENDING;
use crate::table::Key;

/// The unwritten bytes from which a client is congested, until half of them are written.
pub(crate) const CLIENT_MARK: usize = 8 << 20;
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
    clients: SortedMap<ConnectionId, usize>,
    accounts: SortedMap<Space, usize>,
    deliveries: SortedMap<Space, usize>,
}

/// The congestion of an entry's subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strain {
    /// Whether the local clients are all congested, and those of the whole cluster.
    pub(crate) here: bool,
    pub(crate) everywhere: bool,
    /// Whether deliveries would go to an overfull route.
    pub(crate) blocked: bool,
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

#[derive(Debug, Default)]
pub(crate) struct Congestion {
    pub(crate) pressure: Pressure,
    pub(crate) stalled: SortedSet<(Wait, ConnectionId)>,
    /// The entries that the node or the routes know as congested.
    entries: SortedSet<usize>,
}

impl Congestion {
    /// The sender of the current input.
    pub(crate) fn sender(&self, connections: &Slab<Connection>) -> Sender {
        let client = self.pressure.client;
        let is_slow = client.map_or(!self.entries.is_empty(), |id| connections[id.0].is_congested);
        Sender { client, is_slow }
    }
}

impl Router {
    /// Counts the bytes that an account has added to a congested route.
    pub(crate) fn add_excess(&mut self, id: ConnectionId, space: Space, bytes: usize) {
        let connection = &mut self.connections[id.0];
        let (pending, pressure) = (connection.pending(), &mut self.congestion.pressure);
        let Peer::Route(route) = &mut connection.peer else { return };
        if route.is_suspect() {
            return;
        }
        let Excess { clients, accounts, deliveries } = &mut route.excess;
        let account =
            if pressure.client.is_some() { accounts } else { deliveries }.entry(space).or_default();
        *account += bytes;
        // A route that waited for another route could deadlock.
        if let Some(client) = pressure.client {
            let own = clients.entry(client).or_default();
            *own += bytes;
            if *own >= CLIENT_EXCESS
                || *account >= self.memory.queue_mark(Part::Routes, ACCOUNT_EXCESS)
                || pending >= MAX_ROUTE_PENDING / 2
            {
                pressure.wait = Some(Wait::Route(id));
            }
        } else if *account >= OUTPUT_EXCESS {
            self.send_to_node(space, |queue| _ = queue.held_by.insert(id));
        }
    }

    /// Whether a connection is a route that can take no more of an account's deliveries.
    pub(crate) fn is_overfull(&self, id: ConnectionId, space: Space) -> bool {
        let Some(Peer::Route(route)) = self.connections.get(id.0).map(|it| &it.peer) else {
            return false;
        };
        !route.is_suspect()
            && route.excess.deliveries.get(&space)
                >= Some(&self.memory.queue_mark(Part::Routes, DELIVERY_EXCESS))
    }

    /// Whether a queue that an input has filled still exists. The same input may have closed a route.
    pub(crate) fn is_full(&self, wait: Wait) -> bool {
        match wait {
            Wait::Route(id) | Wait::Peer(id, _) => self.connections[id.0].closed.is_none(),
            Wait::Node(_) | Wait::Holds => true,
        }
    }

    /// Lets the connections that wait for a queue read again.
    pub(crate) fn resume(&mut self, wait: Wait) {
        let all = (wait, ConnectionId(0))..=(wait, ConnectionId::GONE);
        for (_, id) in self.congestion.stalled.extract_if(all, |_| true).collect::<Vec<_>>() {
            let connection = &mut self.connections[id.0];
            (connection.waits_for, connection.last_input) = (None, self.now);
            self.intake.review(id, connection, &self.limits);
            self.wake(id);
        }
    }

    /// Ends a connection's congestion.
    pub(crate) fn relieve(&mut self, id: ConnectionId) {
        let connection = &mut self.connections[id.0];
        if take(&mut connection.is_congested) {
            if connection.route().is_some() {
                self.memory.rooms.note_drained(id);
            }
            self.release_senders(id);
        }
    }

    /// Lets those go on who wait because they have filled a connection.
    pub(crate) fn release_senders(&mut self, id: ConnectionId) {
        if let Peer::Route(route) = &mut self.connections[id.0].peer {
            for space in take(&mut route.excess).deliveries.into_keys() {
                self.send_to_node(space, |queue| _ = queue.held_by.remove(&id));
            }
            self.resume(Wait::Route(id));
        }
        for entry in self.congestion.entries.clone() {
            self.review_congestion(entry);
        }
    }

    /// Tells the routes and the node if all subscribers of an entry have become congested, or no longer are.
    pub(crate) fn review_congestion(&mut self, id: usize) {
        let is_congested =
            |it: ConnectionId| self.connections.get(it.0).is_some_and(|it| it.is_congested);
        let entry = &self.table.entries[id];
        let clients = entry.clients.iter().map(|it| self.table.subscriptions[*it].connection);
        let here = clients.chain(entry.local_leaves()).all(is_congested)
            && imports::are_congested(self, id);
        let everywhere = here
            && entry.has_clients()
            && entry
                .routes
                .iter()
                .all(|(route, it)| it.clients == 0 || it.are_congested || is_congested(*route));
        // A queue group's messages go to its other members.
        let blocked = (everywhere || entry.key.queue.is_empty())
            && entry
                .routes
                .iter()
                .any(|(id, it)| it.clients > 0 && self.is_overfull(*id, entry.key.space));
        let now = Strain { here: here && entry.local().clients > 0, everywhere, blocked };
        let entry = &mut self.table.entries[id];
        let before = replace(&mut entry.strain, now);
        if before == now {
            return;
        }
        let (key, members, known) =
            (entry.key.clone(), entry.local(), &mut self.congestion.entries);
        let _ = if now == Strain::default() { known.remove(&id) } else { known.insert(id) };
        if before.here != now.here {
            self.announce(&key, members);
        }
        if before.everywhere != everywhere {
            let Key { space, subject, queue } = key.clone();
            self.alert_node(
                space,
                ClientEvent::InterestCongested { subject, queue, congested: everywhere },
            );
            imports::review_shadows(self, id);
        }
        if before.blocked != blocked {
            let Key { space, subject, queue } = key;
            self.alert_node(space, ClientEvent::InterestBlocked { subject, queue, blocked });
        }
    }
}
