//! Connections to a NATS server: one to the node's peers, and one that serves NATS clients.
//!
//! Both use one codec, one login and one reconnect loop.

pub(crate) mod access;
mod clients;
mod codec;
mod connection;
mod dial;
pub(crate) mod login;
pub(crate) mod peers;
mod probe;
mod sender;
mod subscriptions;
mod tls;
mod urls;
mod warnings;

pub use access::{NatsAccess, NatsError};
pub(super) use clients::ClientsLink;
pub use clients::{ServedStream, Service};
pub(super) use peers::PeersLink;
