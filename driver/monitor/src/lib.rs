//! Health checks, Prometheus metrics and a status page over HTTP. Use them through the settings of `jetwake-tokio`.
//!
//! The server has its own thread, so it still answers while the event loop is stalled or the node
//! is reading its disk. For each HTTP request it sends the loop a `Probe`, and the loop replies
//! with a `Sample` between two iterations. Encoding and the directory walk happen outside the
//! loop.

mod answers;
mod commits;
mod http;
mod inspector;
#[doc(hidden)]
pub mod internals;
mod jetstream;
mod latency;
mod metrics;
mod monitor;
mod pace;
mod probe;
mod process;
mod raftz;
mod status;
mod system;

/// The `tracing` target of this crate, under the name that log filters already use.
const LOG: &str = "jetwake_driver::runtime";
