//! The configuration that a node is created with.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::ids::{ByteCount, GroupName};
use crate::limits::{Limits, Timers};
use crate::wire::{ConsumerConfig, StreamConfig};

/// A node's name, groups, limits and random seed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The server name. The peer id is derived from it.
    pub name: String,
    /// The JetStream domain, which appears in publish acknowledgements and stream info; empty if
    /// there is none. It must be the same on all servers of a cluster.
    pub domain: String,
    /// The seed of all randomness. The node mixes its name into it, so the nodes of a cluster may
    /// share one. Use a new seed at each start, so that a node does not reuse its inboxes.
    pub seed: u64,
    /// Limits on sizes and counts.
    pub limits: Limits,
    /// Timeouts and intervals.
    pub timers: Timers,
    /// The groups that the node takes part in. A group's index in this list is its
    /// [`GroupId`](crate::ids::GroupId).
    pub groups: Vec<GroupConfig>,
}

/// The configuration of one Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig {
    /// The group's name, the same on every member.
    pub name: GroupName,
    /// The server names of the initial members. A node that is not among them waits until the
    /// leader adds it, and then learns the membership from the log.
    pub members: Vec<String>,
    /// The group's state machine.
    pub kind: GroupKind,
}

/// The state machine that a group replicates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "there is one for each group, not one for a message")]
pub enum GroupKind {
    /// An application state machine. The core does not interpret the entries, and dispatches them
    /// with [`Command::Apply`](crate::command::Command::Apply).
    Plain,
    /// A stream. The entries are messages, deletes and purges.
    Stream(StreamConfig),
    /// A consumer. The entries are deliveries and acknowledgements.
    Consumer(ConsumerConfig),
    /// The meta group, whose entries assign streams and consumers to servers. A node has at most
    /// one, and opens and closes the groups assigned to it automatically.
    Meta(MetaConfig),
}

/// The settings of a member of the meta group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaConfig {
    /// The cluster name. Streams whose placement names no cluster are placed in this one. Default: `jetwake`.
    pub cluster: String,
    /// A tag prefix: the replicas of a stream must be on servers that differ in the tag with this
    /// prefix. Empty disables the rule.
    pub unique_tag: String,
    /// Maximum replicated streams and consumers per server; zero means unlimited. At the limit, the
    /// next one is placed elsewhere or rejected with "no suitable peers".
    pub max_ha_assets: u64,
    /// Limits for all consumers. A request that exceeds one is rejected with nats-server's error
    /// for that limit.
    pub consumers: ConsumerBounds,
}

impl Default for MetaConfig {
    fn default() -> Self {
        Self {
            cluster: "jetwake".into(),
            unique_tag: String::new(),
            max_ha_assets: 0,
            consumers: ConsumerBounds::default(),
        }
    }
}

/// The server's or account's limits on consumers. Zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerBounds {
    /// Maximum unacknowledged messages per consumer.
    pub max_ack_pending: i64,
    /// Maximum messages per pull request.
    pub max_request_batch: i64,
    /// Maximum consumers per stream.
    pub max_consumers: i64,
}

/// An invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{field}: {why}")]
pub struct ConfigError {
    /// The field, as a path such as `groups[0].members`.
    pub field: String,
    /// The value found, and what was expected.
    pub why: String,
}

/// Rejects zero for timers and limits at which work waits or is retried, because it would never progress.
pub(crate) fn check_nonzero(limits: &Limits, timers: &Timers) -> Result<(), ConfigError> {
    for (field, interval) in [
        ("timers.election_min", timers.election_min),
        ("timers.heartbeat", timers.heartbeat),
        ("timers.lost_quorum", timers.lost_quorum),
        ("timers.log_catchup_stall", timers.log_catchup_stall),
        ("timers.catchup_start", timers.catchup_start),
        ("timers.catchup_silence", timers.catchup_silence),
        ("timers.catchup_retry", timers.catchup_retry),
        ("timers.comparison_turn", timers.comparison_turn),
    ] {
        if interval.is_zero() {
            let why = "found zero, expected a positive duration".into();
            return Err(ConfigError { field: field.into(), why });
        }
    }
    for (name, is_zero) in [
        ("peer_message", limits.peer_message == ByteCount::ZERO),
        ("append_entries_in_flight", limits.append_entries_in_flight == 0),
        ("read_messages", limits.read_messages == 0),
        ("store_in_flight", limits.store_in_flight == ByteCount::ZERO),
        ("stream_catchup_messages", limits.stream_catchup_messages == 0),
        ("stream_catchup_acks", limits.stream_catchup_acks == 0),
        ("publishes_in_flight", limits.publishes_in_flight == 0),
    ] {
        if is_zero {
            let (field, why) = (format!("limits.{name}"), "found 0, expected at least 1".into());
            return Err(ConfigError { field, why });
        }
    }
    Ok(())
}
