//! Connections to a NATS server: one to the node's peers, and one that serves NATS clients.
//!
//! Both use one codec, one login and one reconnect loop.

mod access;
mod clients;
mod codec;
mod connection;
mod dial;
mod login;
mod peers;
mod probe;
mod sender;
mod subscriptions;
mod tls;
mod urls;
mod warnings;

#[doc(hidden)]
pub use access::{Endpoints, hint};
pub use access::{NatsAccess, NatsError};
pub(super) use clients::ClientsLink;
pub use clients::{ServedStream, Service};
#[doc(hidden)]
pub use login::{Login, Proof};
pub(super) use peers::PeersLink;
