//! The network layer of a jetwake node, and its client.
//!
//! [`transport`] connects a node to its peers, over TCP with mutual TLS or through a NATS server,
//! and accepts clients. [`client`] publishes, reads and administers streams.

pub mod client;
#[doc(hidden)]
pub mod crypto;
#[doc(hidden)]
pub mod randomness;
#[doc(hidden)]
pub mod text;
pub mod transport;

/// A future whose code is compiled once, in the crate that creates it and with that crate's optimizations.
/// The body of an `async fn`, and every task that it spawns, is compiled in each crate that awaits it.
#[doc(hidden)]
pub type Compiled<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::transport";

/// Reads the wall clock.
fn wall_clock() -> jetwake::time::Time {
    jetwake::time::Time::ZERO + std::time::UNIX_EPOCH.elapsed().unwrap_or_default()
}
