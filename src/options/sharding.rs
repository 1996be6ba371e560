//! The division of a node's streams among shards.

use serde::{Deserialize, Serialize};

use crate::time::Duration;

/// See [`Setup::sharding`](crate::Setup::sharding). It appears in no stored data and no
/// peer message, so it may differ between nodes and between starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sharding {
    /// The number of shards for the streams that the meta group assigns, from 1 to [`MAX`](Self::MAX).
    pub count: usize,
    /// For simulations: the time that a message between the streams of two shards takes.
    pub delay: Duration,
}

impl Sharding {
    /// The most shards of a node.
    pub const MAX: usize = 64;

    /// So many shards, without a delay.
    pub const fn new(count: usize) -> Self {
        Self { count, delay: Duration::ZERO }
    }
}
