//! Connections to a NATS server: one to the node's peers, and one that serves NATS clients.
//!
//! Both use one codec, one login and one reconnect loop. The `nats` feature adds the released
//! functions that are built on async-nats; a running node does not use them.

mod access;
mod clients;
mod codec;
#[cfg(feature = "nats")]
pub(super) mod compat;
mod connection;
mod dial;
mod info;
mod login;
mod max_payload;
mod peers;
mod probe;
mod sender;
mod subscriptions;
mod tls;
mod urls;
mod warnings;

pub use access::{NatsAccess, NatsError};
pub(super) use clients::ClientsLink;
pub use clients::{ServedStream, Service};
#[cfg(feature = "nats")]
#[doc(hidden)]
pub use compat::header_block;
pub(super) use peers::PeersLink;
