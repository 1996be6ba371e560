//! The meta group: what it assigns, what a restart makes of its log, and what stays offline.

mod accounts;
mod administration;
mod alternates;
mod api;
mod backup;
mod budgets;
mod clocks;
#[path = "../support/cluster.rs"]
mod cluster;
mod consumer_steps;
mod consumers;
mod delivery;
mod departures;
mod erasure;
mod fast_batches;
mod fitness;
mod founding;
mod full_memory;
mod gets;
mod info;
mod machines;
mod many;
mod message_ids;
mod moving;
mod moving_meanwhile;
mod offline;
mod older_peers;
mod order;
mod paged_retention;
mod paging;
mod placement;
mod recovery;
mod refusals;
mod rejoining;
mod removals;
mod rescue;
mod resizing;
mod retention;
mod rig;
mod room;
mod saved_indexes;
mod schedules;
mod service;
mod shards;
mod shared;
mod slow_elections;
mod small_cases;
mod sourcing;
mod stalls;
mod stream_configs;
mod successors;
mod time;
mod told;
mod tracing;
mod transports;
mod upstream;

use bytes::Bytes;
use jetwake::ids::PeerId;
use jetwake::internals::cluster::StreamKey;
use jetwake::limits::Limits;
use jetwake::wire::{
    ConsumerAssignment, ConsumerConfig, MetaOp, RaftGroup, StorageType, StreamAssignment,
    StreamConfig,
};

/// The key of a stream in the global account.
fn key(name: &str) -> StreamKey {
    StreamKey { account: "$G".into(), name: name.into() }
}

fn group(name: &str, servers: &[&str]) -> RaftGroup {
    let peers = servers.iter().map(|name| PeerId::from_name(name)).collect();
    RaftGroup { name: name.into(), peers, ..RaftGroup::default() }
}

fn stream(name: &str, storage: StorageType) -> StreamAssignment {
    let config = StreamConfig { name: name.into(), storage, ..StreamConfig::default() };
    StreamAssignment { config, ..StreamAssignment::default() }
}

fn consumer(stream: &str, name: &str) -> ConsumerAssignment {
    let config = ConsumerConfig { name: name.into(), ..ConsumerConfig::default() };
    ConsumerAssignment {
        name: name.into(),
        stream: stream.into(),
        config,
        ..ConsumerAssignment::default()
    }
}

/// The decoding of meta entries, which is the same on every member.
fn op(entry: &Bytes) -> MetaOp {
    MetaOp::decode(entry, &Limits::default()).expect("an entry of the meta group")
}
