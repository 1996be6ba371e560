//! The network layer of a jetwake node.
//!
//! It connects a node to its peers, over TCP with mutual TLS or through a NATS server, and accepts
//! clients. Programs run it through `jetwake-tokio`; [`transport`] has its settings and errors.

mod client;
mod crypto;
#[doc(hidden)]
pub mod internals;
mod randomness;
mod text;
pub mod transport;

use self::internals::Compiled;

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::transport";

/// Reads the wall clock.
fn wall_clock() -> jetwake::time::Time {
    jetwake::time::Time::ZERO + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
