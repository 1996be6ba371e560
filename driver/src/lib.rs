//! The driver crates and the tools as one library, beside the `jetwake` program.
//!
//! To embed a node, depend on [`jetwake_tokio`] instead: it has the same modules without the
//! command line, the tools and the simulator.

pub use jetwake_tokio::{
    client, clock, disk, embed, runtime, server, settings, trace_file, transport,
};
#[cfg(feature = "nats")]
pub use jetwake_tools::{adopt, shadow, tap};
pub use jetwake_tools::{decode, demo, replay};
