//! Runs a [`jetwake`] node on tokio. The driver turns network, disk and timer activity into events,
//! and performs the node's commands. All protocol decisions are made in the core.
//!
//! To replicate a state machine or streams in your program, begin with [`embed`]. The other modules are its parts.
//!
//! A server from a settings file:
//!
//! ```no_run
//! use jetwake_tokio::server::Server;
//! use jetwake_tokio::settings::ServerConfig;
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let config = ServerConfig::read("n1.toml".as_ref())?;
//! let server = Server::start_with(&config, None).await?;
//! println!("listening on {}", server.address());
//! server.run(std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`embed`] | replicates your own state machine; publishes to and reads streams in the same process |
//! | [`server`] | assembles a node from its [`settings`] |
//! | [`runtime`] | the interface of your own storage, and the errors of the event loop |
//! | [`disk`], [`transport`] | the parts that the event loop drives, with their settings and errors |

mod clock;
pub mod embed;
#[doc(hidden)]
pub mod internals;
mod memory_budget;
mod open_files;
pub mod runtime;
pub mod server;
pub mod settings;
mod trace_file;

pub use jetwake;
pub use jetwake_disk as disk;
use jetwake_net::internals::{client, randomness, text};
pub use jetwake_net::transport;

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::runtime";
