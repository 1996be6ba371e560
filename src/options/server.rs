//! What a server offers to the meta group.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::ByteCount;

/// A server's tags and total capacity. The node subtracts what its streams use or reserve, and
/// reports the rest to the other members of the meta group, which place streams accordingly.
/// While its streams of one storage type exceed the capacity, it refuses publishes to them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerOptions {
    /// The tags that a stream's placement can require, such as `cloud:aws`.
    pub tags: Vec<String>,
    /// Bytes for streams in memory.
    pub memory: ByteCount,
    /// Bytes for streams in files.
    pub disk: ByteCount,
}

impl Default for ServerOptions {
    /// No tags, and unlimited capacity.
    fn default() -> Self {
        Self { tags: Vec::new(), memory: ByteCount::MAX, disk: ByteCount::MAX }
    }
}
