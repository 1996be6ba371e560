//! A consumer's configuration, in nats-server's JSON.
//!
//! Upstream: `ConsumerConfig` in `server/consumer.go`. Field names, field order and omitted zero
//! values match it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::Limits;
use crate::wire::codec::go_json::{
    self, Framing, is_zero, json_encoders, json_within_binary, null_as_default,
};
use crate::wire::codec::go_time::GoTime;
use crate::wire::error::WireError;

/// A consumer's configuration. All durations are in nanoseconds. As in Go, `null` decodes like an
/// absent field, except for policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ConsumerConfig {
    /// The consumer's name, if it is durable.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub durable_name: String,
    /// The consumer's name.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub name: String,
    /// A free-text description.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub description: String,
    /// The starting position in the stream.
    pub deliver_policy: DeliverPolicy,
    /// The sequence to start at.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub opt_start_seq: u64,
    /// The time to start at.
    #[serde(skip_serializing_if = "is_zero")]
    pub opt_start_time: Option<GoTime>,
    /// The acknowledgements that clients must send.
    pub ack_policy: AckPolicy,
    /// The time to wait for an acknowledgement before redelivering.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub ack_wait: i64,
    /// Maximum number of deliveries of one message; -1 for unlimited.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_deliver: i64,
    /// The time to wait after each successive delivery of a message.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub backoff: Vec<i64>,
    /// The subject filter.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub filter_subject: String,
    /// The subject filters, if there are several.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub filter_subjects: Vec<String>,
    /// The rate at which stored messages are replayed.
    pub replay_policy: ReplayPolicy,
    /// Maximum delivery rate in bits per second.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub rate_limit_bps: u64,
    /// The share of acknowledgements that is sampled, such as `100%`.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub sample_freq: String,
    /// Maximum number of waiting pull requests.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_waiting: i64,
    /// Maximum number of messages awaiting acknowledgement; -1 for unlimited.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_ack_pending: i64,
    /// Whether flow control is enabled.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub flow_control: bool,
    /// Whether to omit payloads.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub headers_only: bool,
    /// Maximum number of messages per pull request.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_batch: i64,
    /// Maximum expiry of a pull request.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_expires: i64,
    /// Maximum bytes per pull request.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_bytes: i64,
    /// The subject that a push consumer delivers to. Empty for a pull consumer.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub deliver_subject: String,
    /// The queue group that a push consumer delivers to.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub deliver_group: String,
    /// The interval between heartbeats while idle.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub idle_heartbeat: i64,
    /// The time without interest after which an ephemeral consumer is deleted.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub inactive_threshold: i64,
    /// The number of replicas; 0 for as many as the stream has.
    #[serde(deserialize_with = "null_as_default")]
    pub num_replicas: i64,
    /// Whether its state is kept in memory, regardless of the stream's storage.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub mem_storage: bool,
    /// Whether it is the internal consumer of a mirror or source.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub direct: bool,
    /// User metadata, and the required API level.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub metadata: BTreeMap<String, String>,
    /// The time until which the consumer is paused.
    #[serde(skip_serializing_if = "is_zero")]
    pub pause_until: Option<GoTime>,
    /// The consumer's priority groups.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub priority_groups: Vec<String>,
    /// The policy that selects which client of a priority group receives messages.
    #[serde(skip_serializing_if = "is_zero")]
    pub priority_policy: PriorityPolicy,
    /// The time for which an idle client stays pinned.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub priority_timeout: i64,
}

json_within_binary!(ConsumerConfig);

impl ConsumerConfig {
    /// Decodes a configuration, ignoring unknown fields.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode("consumer_config", Framing::Bare, bytes, limits)
    }

    /// The `inactive_threshold`, which is five seconds for an ephemeral consumer that names none.
    pub(crate) const fn effective_inactive_threshold(&self) -> i64 {
        match self.inactive_threshold {
            0 if self.durable_name.is_empty() => 5_000_000_000,
            threshold => threshold,
        }
    }
}

json_encoders!(ConsumerConfig, Framing::Bare);

/// A consumer's starting position in the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DeliverPolicy {
    /// At the first message.
    #[default]
    #[serde(alias = "undefined")]
    All,
    /// At the last message.
    Last,
    /// After the last message.
    New,
    /// At `opt_start_seq`.
    ByStartSequence,
    /// At `opt_start_time`.
    ByStartTime,
    /// At the last message of each subject.
    LastPerSubject,
}

/// The acknowledgements that a consumer's clients must send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum AckPolicy {
    /// No acknowledgements.
    #[default]
    None,
    /// Acknowledging a message also acknowledges all earlier ones.
    All,
    /// Every message is acknowledged individually.
    Explicit,
    /// Like [`All`](Self::All), but through flow control responses. Mirrors and sources use it.
    #[serde(rename = "flow_control")]
    FlowControl,
}

/// The rate at which a consumer replays stored messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ReplayPolicy {
    /// As fast as possible.
    #[default]
    Instant,
    /// At the rate at which they were published.
    Original,
}

/// The policy that selects which client of a priority group receives messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PriorityPolicy {
    /// Any client.
    #[default]
    None,
    /// A client that sets a threshold receives messages only while the backlog exceeds it.
    Overflow,
    /// One pinned client, until it is unpinned or times out.
    PinnedClient,
    /// Clients with the lowest priority number first.
    Prioritized,
}
