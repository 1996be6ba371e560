//! A NATS server with a durable JetStream. `jetwake serve` runs it, and so can your program or test:
//!
//! ```
//! use jetwake_serve::{Config, Server};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! let server = Server::start(Config::in_memory()).await?; // or Config::in_directory("data")
//! let jetstream = async_nats::jetstream::new(async_nats::connect(server.url()).await?);
//! jetstream.create_stream("ORDERS").await?;
//! let ack = jetstream.publish("ORDERS", "first order".into()).await?.await?;
//! assert_eq!(ack.sequence, 1);
//! server.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The server has a thread of its own for the node, and one for the sockets and TLS of clients, or
//! several with four cores or more. `docs/serve.md` is its manual.

mod admission;
mod aside;
mod backend;
mod callout;
mod conf;
mod config;
mod drain;
mod error;
mod guests;
mod handshake;
mod import;
mod internal_client;
#[doc(hidden)]
pub mod internals;
mod link;
mod listeners;
mod login;
mod monitoring;
mod node_threads;
mod operator;
mod refusals;
mod reload;
mod remotes;
mod routes_only;
mod secrets;
mod server;
mod shared;
mod socket;
mod socket_threads;
mod tls;
mod websocket;

pub use config::Config;
pub use config::access::{
    CertificateFiles, ClientTls, ConnectionType, Credentials, Login, TlsVersion,
};
pub use config::account::Account;
pub use config::cluster::Cluster;
pub use config::websocket::WebSocket;
pub use error::ServeError;
pub use jetwake_import::ImportError;
pub use jetwake_net::transport::tls::TlsFiles;
pub use jetwake_router::{
    AccountSubjects, Destination, Export, Import, Limits, Mapping, Permissions, ResponseType, Role,
    Rules, SharingKind,
};
pub use jetwake_tokio::disk::KeySources;
pub use jetwake_tokio::embed::{ConsumerHandle, HandleError, JetStreamHandle, StreamHandle};
pub use jetwake_tokio::settings::JetStream;
pub use server::Server;

/// The `tracing` target of this crate.
const LOG: &str = "jetwake_driver::serve";
