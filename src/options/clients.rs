//! The options of the service to NATS clients.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::ids::ByteCount;
use crate::time::Time;

/// How a node serves NATS clients. The JetStream domain is
/// [`Config::domain`](crate::config::Config::domain).
///
/// The node uses the request ids from 2<sup>63</sup> on for these clients, so the driver must keep
/// its own below that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientOptions {
    /// Whether the connection is a leaf connection. A plain client connection cannot deliver to
    /// consumers.
    pub leaf: bool,
    /// Whether to answer JetStream API requests. Disable it where nats-servers answer them.
    pub api: bool,
    /// Maximum [backlog](crate::node::Node::client_backlog) in bytes. A message that would exceed
    /// it is rejected with "too many requests", unless the backlog is empty.
    pub backlog: ByteCount,
    /// The cluster's name in stream info, if the node has no meta group.
    pub cluster: String,
    /// Every stream in the cluster's settings, in the same order on all servers, whether or not
    /// this node has a replica. If it is empty, the node lists its own configured streams.
    pub configured_streams: Vec<ConfiguredStream>,
    /// Maximum bytes of recent messages that the node keeps for gets and consumers.
    pub cache: ByteCount,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            leaf: true,
            api: true,
            backlog: ByteCount::new(64 << 20),
            cluster: String::new(),
            configured_streams: Vec::new(),
            cache: ByteCount::new(8 << 20),
        }
    }
}

/// A stream that servers run because of their settings, and not because the meta group assigned it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConfiguredStream {
    /// The stream's name.
    pub name: String,
    /// The stream's subjects.
    pub subjects: Vec<String>,
    /// The creation time in stream info. By default, the time at which this node started.
    pub created: Option<Time>,
}

impl ConfiguredStream {
    /// Describes a stream by its name and subjects.
    pub const fn new(name: String, subjects: Vec<String>) -> Self {
        Self { name, subjects, created: None }
    }
}

/// A further account whose NATS clients a node serves, on a leaf connection of its own. Every node of
/// the cluster needs the same accounts. A limit of zero means unlimited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccountOptions {
    /// The name under which the account's streams are assigned and stored.
    pub name: String,
    /// Maximum streams.
    pub max_streams: u64,
    /// Maximum consumers of each stream.
    pub max_consumers: u64,
    /// Maximum bytes of the account's messages on each node, and maximum sum of its streams'
    /// `max_bytes`.
    pub max_bytes: u64,
}

impl AccountOptions {
    /// The most accounts that a node serves besides the global one.
    pub const MAX_COUNT: usize = 16_384;

    /// Describes an account without limits.
    pub const fn new(name: String) -> Self {
        Self { name, max_streams: 0, max_consumers: 0, max_bytes: 0 }
    }

    /// Whether a name has 1 to 64 ASCII letters, digits, `-` and `_`.
    pub fn is_valid_name(name: &str) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=64).contains(&name.len()) && name.bytes().all(is_allowed)
    }
}
