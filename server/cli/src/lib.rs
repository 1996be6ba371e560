//! The `jetwake` command line, and the tools behind its commands.

#[cfg(feature = "nats")]
pub mod adopt;
#[doc(hidden)]
pub mod cli;
pub mod decode;
pub mod demo;
#[cfg(feature = "nats")]
mod moving;
#[cfg(feature = "nats")]
pub mod nats_client;
pub mod replay;
#[cfg(feature = "nats")]
pub mod shadow;
#[cfg(feature = "nats")]
pub mod tap;

use jetwake_net::internals::{client, text};
#[cfg(feature = "nats")]
use jetwake_tokio::disk;
#[cfg(feature = "nats")]
use jetwake_tokio::server;
use jetwake_tokio::{clock, settings, transport};
