//! What jetwake's other crates and its tests need of the core. It promises nothing.

pub use crate::internal::budget::{Budget, Charge};
pub use crate::internal::common::Common;
pub use crate::internal::context::Context;
pub use crate::internal::filter_tree::FilterTree;
pub use crate::internal::outbox::Outbox;
pub use crate::internal::random::Random;
pub use crate::internal::usage::Stored;
pub use crate::jetstream::api::rules::{consumer_check, consumer_request};
pub use crate::jetstream::refusal_without_jetstream;
pub use crate::machine::placed::ACCOUNT as GROUPS_ACCOUNT;
pub use crate::raft::Change as MemberChange;

/// The bytes that the ledger counts for each allocation, besides its size.
pub const PER_ALLOCATION: u64 = crate::ledger::PER_ALLOCATION;

/// The addresses of a node's peers.
pub mod addresses {
    pub use crate::node::addresses::*;
}

/// The founding of a cluster.
pub mod formation {
    pub use crate::node::formation::*;
}

/// The health checks of a server.
pub mod health {
    pub use crate::node::health::*;
}

/// The names of a node's groups.
pub mod names {
    pub use crate::node::names::*;
}

/// The requests of the native client.
pub mod requests {
    pub use crate::node::requests::*;
}

/// The state machine of the meta group, and its rules.
pub mod cluster {
    pub use crate::cluster::alternates::stream_alternates;
    pub use crate::cluster::assignments::{Assignments, Change, StreamKey};
    pub use crate::cluster::consumer_group::{create_group_for_consumer, replicas, wanted_peers};
    pub use crate::cluster::inflight::{Foresight, Inflight};
    pub use crate::cluster::info_request::info_subject;
    pub use crate::cluster::levels::note_stream_level;
    pub use crate::cluster::meta::{Meta, decode};
    pub use crate::cluster::placement::{Field, NoPlace, Wanted, preferred, select_peers};
    pub use crate::cluster::recovery::Recovery;
    pub use crate::cluster::servers::{Resources, Server, Servers};
}

/// The state machine of a stream.
pub mod stream {
    pub use crate::stream::index::{StreamIndex, message_size};
    pub use crate::stream::{
        Notice, OpenBatches, Proposal, RESTORE_CREATED, RESTORE_PEERS, RESTORE_POSITIONS, Stream,
        UNCLAIMED_THROUGH, check_config, decode_snapshot, header_field, ids_in_snapshot,
        sync_subject,
    };
}

/// The subjects that a node draws at random.
pub mod inboxes {
    pub use crate::subject::inboxes::*;
}

/// What a node and its own listener agree on.
pub mod listener {
    pub use crate::subject::listener::*;
}

/// The parts of a disk in memory.
pub mod memory {
    pub use crate::memory::buffered::{Buffered, Contents};
    pub use crate::memory::opening::opened;
}

/// The files of nats-server's store.
pub mod file_store {
    pub use crate::wire::file_store::*;
}

/// Formats that only jetwake has.
pub mod wire {
    pub use crate::wire::ext::record_request::RecordRequest;
    pub use crate::wire::ext::summary::describe_summary;
    pub use crate::wire::ext::{control, resend};
}
