//! The `jetwake` command line, and the tools behind its commands. It is not meant for other programs.

#[cfg(feature = "nats")]
mod adopt;
mod cli;
mod decode;
mod demo;
#[doc(hidden)]
pub mod internals;
#[cfg(feature = "nats")]
mod moving;
#[cfg(feature = "nats")]
mod nats_client;
mod replay;
#[cfg(feature = "nats")]
mod shadow;
#[cfg(feature = "nats")]
mod tap;

use jetwake_net::internals::{client, text};
use jetwake_net::transport;
#[cfg(feature = "nats")]
use jetwake_tokio::disk;
