//! What a server tells the others about its store. The same files give the same inventory.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::ids::{PeerId, Sequence};
use jetwake::wire::{ConsumerConfig, ConsumerState, GoTime, StreamConfig};
use serde::{Deserialize, Serialize};

use crate::positions::Doubt;
use crate::{ImportError, Result};

/// Identifies a stream. Its name has no slash.
pub(crate) fn key(account: &str, stream: &str) -> String {
    format!("{account}/{stream}")
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) catalog: Catalog,
    /// The reason why the server cannot read its meta group. Its catalog is then empty, until it has
    /// borrowed another server's.
    pub(crate) fault: Option<ImportError>,
    /// The streams of that catalog whose files this server has.
    pub(crate) held: BTreeMap<String, Held>,
}

/// All streams that exist, as far as one server knows.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) position: LogPosition,
    pub(crate) peers: BTreeSet<PeerId>,
    pub(crate) streams: BTreeMap<String, StreamEntry>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StreamEntry {
    pub(crate) account: String,
    pub(crate) definition: Definition<StreamConfig>,
    pub(crate) consumers: BTreeMap<String, Definition<ConsumerConfig>>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Definition<C> {
    pub(crate) config: C,
    pub(crate) created: GoTime,
    /// The name of its Raft group.
    pub(crate) group: String,
    pub(crate) peers: Vec<PeerId>,
    /// The reason why jetwake cannot run it.
    pub(crate) unsupported: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) replica: Result<Replica>,
    pub(crate) consumers: BTreeMap<String, Result<ConsumerReplica>>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Replica {
    /// Whether it lacks messages that its own log or snapshot covers, as during a catchup.
    pub(crate) is_behind: bool,
    pub(crate) log: LogPosition,
    pub(crate) last: u64,
    pub(crate) messages: u64,
    pub(crate) unexplained: Unexplained,
    #[serde(default)]
    pub(crate) doubts: Vec<Doubt>,
}

/// The gaps between a replica's blocks of which it has recorded no removal.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Unexplained {
    pub(crate) sequences: u64,
    /// The last gap that the stream's limits cannot have caused either.
    pub(crate) lost: Option<std::ops::RangeInclusive<u64>>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ConsumerReplica {
    pub(crate) log: LogPosition,
    pub(crate) state: Option<ConsumerState>,
    /// In a work queue, the messages whose acks are in the log. A kill may have prevented their removal.
    pub(crate) finished: Vec<Sequence>,
}
