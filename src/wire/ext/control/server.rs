//! A server's report about itself, which the meta leader uses for placement.
//!
//! Upstream: `nodeInfo` in `server/jetstream_cluster.go`.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::ByteCount;

/// A server of the cluster, as it last reported itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    /// The server name.
    pub name: String,
    /// The name of the server's cluster.
    pub cluster: String,
    /// Whether there has been no recent contact with the server.
    pub offline: bool,
    /// The server's tags, such as `cloud:aws`.
    pub tags: Vec<String>,
    /// The resources available for streams; `None` if the server never reported them.
    pub resources: Option<Resources>,
}

/// A server's available capacity and current load, used for placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Bytes of memory that are neither used nor reserved.
    pub memory: ByteCount,
    /// Bytes of disk that are neither used nor reserved.
    pub disk: ByteCount,
    /// The number of streams and consumers on the server that have more than one replica.
    pub replicated_assets: u64,
}
