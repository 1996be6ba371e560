//! The driver: turns sockets, disk and timers into events, and commands back into them.
//!
//! A server with all that it needs, by a file of settings as `jetwake node --help` shows one:
//!
//! ```no_run
//! use jetwake_driver::server::Server;
//! use jetwake_driver::settings::{Given, Settings};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let settings = Settings::try_from(Given::read("n1.toml".as_ref())?)?;
//! let server = Server::start(&settings, None).await?;
//! println!("listening on {}", server.address());
//! server.run(std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! [`client::publisher::Publisher`] publishes and follows the leader; [`client::Client`] asks one node.

#[cfg(feature = "nats")]
pub mod adopt;
pub mod client;
pub mod clock;
pub mod decode;
pub mod demo;
pub mod disk;
mod monitor;
mod open_files;
mod randomness;
mod refusals;
pub mod replay;
pub mod runtime;
pub mod server;
pub mod settings;
#[cfg(feature = "nats")]
pub mod shadow;
#[cfg(feature = "nats")]
pub mod tap;
#[doc(hidden)]
pub mod text;
pub mod trace_file;
pub mod transport;
