//! The settings and errors of a node's connections. Clients exchange frames over TCP, under TLS unless it
//! is disabled. Peers do the same, or communicate through a NATS server.

pub(crate) mod authorities;
mod backpressure;
pub(crate) mod body;
pub(crate) mod certificates;
mod client_link;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod counters;
pub(crate) mod discovery;
mod expiry;
pub(crate) mod frame;
mod identity;
pub(crate) mod interest;
mod listener;
pub mod nats;
pub(crate) mod outbox;
mod peer_link;
pub(crate) mod pem;
mod policies;
pub(crate) mod redact;
pub(crate) mod reload;
pub(crate) mod requester;
mod responder;
mod revocations;
pub(crate) mod rights;
pub(crate) mod routes;
pub(crate) mod security;
pub(crate) mod serving;
pub(crate) mod thread;
pub mod tls;
mod trust;
pub(crate) mod verifier;

use thiserror::Error;

pub(crate) use connection::{ConnectionError, FrameReader};
use connections::{Bounds, Inbound, MAX_HANDSHAKES, Shared, Transport};
use counters::{Counters, Drops};
pub(crate) use outbox::{Lane, Outbox, SendError};
pub(crate) use peer_link::{Dialed, dial};
use reload::Reloader;
pub(crate) use requester::published_bytes;
use requester::{ClientRequest, Requester};
pub(crate) use security::Connection;
use serving::LocalClients;

/// The transport between the servers of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerTransport {
    /// Every server dials every other server over TCP.
    #[default]
    Direct,
    /// Through a NATS server, on the subjects that nats-servers use.
    Nats(Box<nats::NatsAccess>),
    /// The application carries the messages. The transport neither listens nor dials.
    External,
}

/// The transport cannot start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The address is in use, not local, or invalid.
    #[error("cannot listen on {address}: {why}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// The NATS server is unreachable, or rejects the connection.
    #[error(transparent)]
    Nats(#[from] nats::NatsError),
}
