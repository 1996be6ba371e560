//! The server side of the NATS client protocol, and the routing of messages between the nodes of a
//! cluster, as a state machine without I/O or a clock.
//!
//! A [`Router`] has four kinds of neighbours: NATS clients, the routers of the other nodes (over
//! *routes*), other clusters (over [leaf connections](Router::accept_leaf)), and its own node's JetStream. A driver passes it the bytes that arrive and the node's
//! commands, and takes the bytes to write and the node's events.
//!
//! * Each subscription gets one copy, and each queue group one in the whole cluster.
//! * The messages of one publisher stay in order, except one that a node returns because it has no
//!   member of the queue group for it.
//! * A message from a node's JetStream reaches only clients. The node itself offers it to streams.
//! * While a leader hands its group over, the clients' messages wait for its successor.
//! * One function decides whether a message may reach a receiver, and a right that ends takes its open pulls, requests and held messages with it.
//! * A message leaves its account only through an [import](Sharing), or as an operator's request or the response to it.
//! * All connections together hold a limited amount of memory; see [`Limits`].
//!
//! ```
//! use jetwake::Time;
//! use jetwake_router::{Identity, Limits, Router};
//!
//! let mut router = Router::new(Identity::default(), Limits::default(), 1);
//! let client = router.accept(Time::ZERO, None, String::new());
//! router.take_output(client); // INFO
//! router.receive(Time::ZERO, client, b"CONNECT {\"verbose\":false}\r\nSUB a.* 7\r\nPUB a.b 2\r\nhi\r\n");
//! assert_eq!(router.take_output(client), b"MSG a.b 7 2\r\nhi\r\n");
//! ```

mod access;
mod account_limits;
mod accounts;
mod barrier;
mod client;
mod connection;
mod connections;
mod credits;
mod departures;
mod envelope;
mod events;
mod forwarding;
mod frame;
mod gate;
mod gets;
mod go_json;
mod holds;
mod imports;
mod intake;
mod leaves;
mod listener;
mod mappings;
mod memory;
mod node;
mod output;
mod policy;
mod protocol;
mod pullers;
mod pulls;
mod remote_pulls;
mod replies;
mod requests;
mod responses;
mod revocations;
mod rooms;
mod route;
mod router;
mod sharing;
mod stamps;
mod subjects;
mod subscriptions;
mod table;
mod tickets;
mod trace;
mod withheld;

use std::time::Duration;

pub use access::{Labels, Permissions, Role, Rules, User};
pub use barrier::Barrier;
pub use client::Client;
pub use connection::{Connection, ConnectionId, Counters, Traffic};
pub use leaves::{Greeting, Leaf, LeafSettings, Remote};
pub use listener::Listener;
pub use protocol::Connect;
pub use requests::Request;
pub use router::Router;
pub use sharing::{
    AccountSubjects, Destination, Export, Import, Mapping, ResponseType, Sharing, SharingError,
    SharingKind,
};
pub use stamps::STAMP;

/// What jetwake's other crates need. It promises nothing.
#[doc(hidden)]
pub mod internals {
    pub use crate::go_json::{fold_key, repair_json};
}

/// The nats-server version that the router announces. Libraries enable features by it.
pub const NATS_VERSION: &str = "2.15.4";

/// The server as it describes itself in `INFO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Identity {
    /// An identifier that differs for each start of each server.
    pub id: String,
    /// The server's name.
    pub name: String,
    /// The cluster's name; empty for a single server.
    pub cluster: String,
    /// The JetStream domain of the node, or empty. Clients reach the API with or without it.
    pub domain: String,
    /// The host that the server listens on.
    pub host: String,
    /// The port that the server listens on.
    pub port: u16,
    /// The `HOST:PORT` at which clients of other nodes can reach this one. If it is empty, the
    /// server announces no addresses.
    pub advertise: String,
    /// Whether the server has a JetStream.
    pub jetstream: bool,
    /// The accounts that the node serves beside the global one, in the order of their numbers, which
    /// start at 1. [`Router::reconfigure`] can only append to them.
    pub accounts: Vec<String>,
    /// The accounts that have only core NATS. This overrides `accounts`.
    pub accounts_without_jetstream: Vec<String>,
    /// Whether clients must wait for [`Router::admit`].
    pub checks_logins: bool,
    /// Whether a client that is admitted without a check is an application, and so may not operate
    /// the servers.
    pub reserves_operations: bool,
    /// Whether clients must send credentials.
    pub auth_required: bool,
    /// Whether clients must start TLS.
    pub tls_required: bool,
    /// Whether clients must present a certificate.
    pub tls_verify: bool,
    /// Whether clients may start TLS, although they need not.
    pub tls_available: bool,
    /// The listener for WebSocket clients, if there is one.
    pub websocket: Option<Listener>,
    /// The settings for leaf connections.
    pub leaves: LeafSettings,
}

/// The limits on clients. Those that nats-server has too have its names and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum bytes of a message's header and payload. A larger message closes the connection.
    pub max_payload: usize,
    /// Maximum bytes of an operation's arguments. A longer line closes the connection.
    pub max_control_line: usize,
    /// The same for `CONNECT`, if that has a limit of its own.
    pub max_connect_line: Option<usize>,
    /// Maximum clients. Further clients get an error.
    pub max_connections: usize,
    /// Maximum subscriptions of one client. Further subscriptions get an error.
    pub max_subscriptions: usize,
    /// Maximum unwritten bytes for one client. Past it, the connection is closed. Up to 64 MiB from
    /// JetStream do not count, because that pauses by itself.
    pub max_pending: usize,
    /// Maximum bytes that all clients hold together, in unwritten output, incomplete input and
    /// subscriptions. Past it, the connection that holds most is closed.
    pub max_client_memory: usize,
    /// Maximum unwritten bytes of all clients together, without JetStream's and the first 256 KiB of
    /// each client. Past it, the connection with most of them is closed.
    pub max_total_pending: usize,
    /// The memory of the whole process in bytes, if it is limited. The router shares it with the node
    /// through a [ledger](jetwake::ledger). Near it, senders slow down, and new subscriptions and clients
    /// are refused. At it, the connection that holds most is closed.
    pub memory_budget: Option<usize>,
    /// The idle time after which a client gets a `PING`.
    pub ping_interval: Duration,
    /// Maximum unanswered pings. Then the connection is closed as stale.
    pub ping_max: u32,
    /// The time without input after which a route is closed. A pause of this server does not count.
    pub route_silence: Duration,
    /// The time within which a client must send its credentials.
    pub auth_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_payload: 1 << 20,
            max_control_line: 4096,
            max_connect_line: None,
            max_connections: 65_536,
            max_subscriptions: usize::MAX,
            max_pending: 64 << 20,
            max_client_memory: 1 << 30,
            max_total_pending: usize::MAX,
            memory_budget: None,
            ping_interval: Duration::from_mins(2),
            ping_max: 2,
            route_silence: Duration::from_secs(90),
            auth_timeout: Duration::from_secs(2),
        }
    }
}
