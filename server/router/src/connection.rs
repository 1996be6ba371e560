//! The state that clients and routes have in common: buffers, a timer and statistics.

use jetwake::Time;

use crate::client::Client;
use crate::connections::Wait;
use crate::credits::Reading;
use crate::intake::Turn;
use crate::memory::Charge;
use crate::output::Output;
use crate::route::Route;
use crate::withheld::Withheld;

/// Identifies a connection until [`Router::remove`](crate::Router::remove). IDs are small, and are
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub usize);

impl ConnectionId {
    /// The owner of the subscriptions of a closed connection, until they are removed.
    pub(crate) const GONE: Self = Self(usize::MAX);
}

/// Identifies a connection for good: a later one with its ID has another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionKey {
    pub(crate) id: ConnectionId,
    pub(crate) number: u64,
}

/// Counts of messages, and of the bytes of their headers and payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// The number of messages.
    pub messages: u64,
    /// Their size.
    pub bytes: u64,
}

impl Traffic {
    pub(crate) const fn add(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes as u64;
    }
}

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
    /// The bytes that count against [`Limits::max_client_memory`](crate::Limits::max_client_memory) now.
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

#[derive(Debug)]
pub(crate) enum Peer {
    Client(Box<Client>),
    Route(Box<Route>),
}

/// A connection to a client, or to the router of another node.
#[derive(Debug)]
pub struct Connection {
    /// A number that no other connection of this router has had.
    pub number: u64,
    /// The time at which the connection began.
    pub started: Time,
    /// The time of the last input.
    pub last_input: Time,
    /// The messages from the other side.
    pub received: Traffic,
    /// The messages to the other side.
    pub sent: Traffic,
    pub(crate) peer: Peer,
    /// The start of an incomplete operation, or the input that waits for a login.
    pub(crate) input: Vec<u8>,
    /// The length at which `input` is worth parsing again.
    pub(crate) needs: usize,
    pub(crate) output: Output,
    pub(crate) withheld: Withheld,
    /// The pending bytes from JetStream, which do not count against `max_pending`.
    pub(crate) exempt: usize,
    pub(crate) is_congested: bool,
    /// The connection's share of the memory of all clients.
    pub(crate) charged: Charge,
    pub(crate) timer: Option<Time>,
    pub(crate) closed: Option<&'static str>,
    /// Whether the connection is in the router's list for [`Router::poll`](crate::Router::poll).
    pub(crate) is_ready: bool,
    /// The full queue that the last input has added to.
    pub(crate) waits_for: Option<Wait>,
    pub(crate) turn: Option<Turn>,
    pub(crate) reading: Reading,
}

impl Connection {
    pub(crate) fn new(now: Time, number: u64, peer: Peer) -> Self {
        Self {
            number,
            started: now,
            last_input: now,
            received: Traffic::default(),
            sent: Traffic::default(),
            peer,
            input: Vec::new(),
            needs: 0,
            output: Output::default(),
            withheld: Withheld::default(),
            exempt: 0,
            is_congested: false,
            charged: Charge::default(),
            timer: None,
            closed: None,
            is_ready: false,
            waits_for: None,
            turn: None,
            reading: Reading::default(),
        }
    }

    /// The bytes that wait to be written.
    pub const fn pending(&self) -> usize {
        self.output.pending() + self.withheld.bytes()
    }

    /// The length of the operation whose input is incomplete, as far as that is known.
    pub const fn awaited(&self) -> usize {
        self.needs
    }

    /// The reason why the router has ended the connection, if it has. The driver then writes the
    /// remaining output, and closes the socket.
    pub const fn closed(&self) -> Option<&'static str> {
        self.closed
    }

    /// Whether the driver may read. If not, [`Router::poll`](crate::Router::poll) returns the
    /// connection when that changes.
    pub fn wants_input(&self) -> bool {
        self.closed.is_none()
            && self.waits_for.is_none()
            && !self.turn.as_ref().is_some_and(Turn::is_waiting)
            && !self.client().is_some_and(Client::is_waiting)
    }

    /// The client, unless this is a route. A leaf connection is a client too.
    pub fn client(&self) -> Option<&Client> {
        match &self.peer {
            Peer::Client(client) => Some(client),
            Peer::Route(_) => None,
        }
    }

    pub(crate) fn client_mut(&mut self) -> Option<&mut Client> {
        match &mut self.peer {
            Peer::Client(client) => Some(client),
            Peer::Route(_) => None,
        }
    }

    /// The name of the other node, if this is a route.
    pub fn route(&self) -> Option<&str> {
        self.as_route().map(|route| &*route.name)
    }

    pub(crate) fn as_route(&self) -> Option<&Route> {
        match &self.peer {
            Peer::Client(_) => None,
            Peer::Route(route) => Some(route),
        }
    }

    /// The number of subscriptions that the other side has.
    pub fn subscriptions(&self) -> usize {
        match &self.peer {
            Peer::Client(client) => client.subscription_count(),
            Peer::Route(route) => route.entries.len(),
        }
    }
}
