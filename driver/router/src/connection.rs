//! The state that clients and routes have in common: buffers, a timer and statistics.

use jetwake::Time;

use crate::client::Client;
use crate::congestion::Wait;
use crate::credits::Reading;
use crate::intake::Turn;
use crate::memory::Charge;
use crate::output::Output;
use crate::route::Route;

/// Identifies a connection until [`Router::remove`](crate::Router::remove). IDs are small, and are
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub usize);

impl ConnectionId {
    /// The owner of the subscriptions of a closed connection, until they are removed.
    pub(crate) const GONE: Self = Self(usize::MAX);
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
        self.output.pending()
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
        match &self.peer {
            Peer::Client(_) => None,
            Peer::Route(route) => Some(&route.name),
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
