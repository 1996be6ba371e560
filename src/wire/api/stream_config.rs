//! A stream's configuration, in nats-server's JSON.
//!
//! Upstream: `StreamConfig` in `server/stream.go`. Field names, field order and omitted zero values
//! match it.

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

/// nats-server's default for [`StreamConfig::duplicate_window`]: two minutes, in nanoseconds.
const DEFAULT_DUPLICATE_WINDOW: i64 = 120_000_000_000;

/// Maximum length in bytes of a stream or consumer name. Upstream: `JSMaxNameLen`.
pub(crate) const MAX_NAME_LEN: usize = 255;

/// A stream's configuration.
///
/// All durations are in nanoseconds. Where a limit may be -1, that means unlimited. `Default` gives
/// zero values; [`StreamConfig::new`] gives nats-server's defaults. As in Go, `null` decodes like
/// an absent field, except for policies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct StreamConfig {
    /// The stream's name.
    #[serde(deserialize_with = "null_as_default")]
    pub name: String,
    /// A free-text description.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub description: String,
    /// The subjects that the stream captures. Wildcards are allowed.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub subjects: Vec<String>,
    /// The policy that decides when a message can be removed.
    pub retention: RetentionPolicy,
    /// Maximum number of consumers; -1 for unlimited.
    #[serde(deserialize_with = "null_as_default")]
    pub max_consumers: i64,
    /// Maximum number of messages; -1 for unlimited.
    #[serde(deserialize_with = "null_as_default")]
    pub max_msgs: i64,
    /// Maximum total size of the messages in bytes; -1 for unlimited.
    #[serde(deserialize_with = "null_as_default")]
    pub max_bytes: i64,
    /// Maximum age of a message in nanoseconds; zero for unlimited.
    #[serde(deserialize_with = "null_as_default")]
    pub max_age: i64,
    /// Maximum number of messages per subject; -1 for unlimited.
    #[serde(deserialize_with = "null_as_default")]
    pub max_msgs_per_subject: i64,
    /// Maximum size of one message in bytes; -1 for unlimited.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_msg_size: i32,
    /// The policy that decides which message to discard when the stream reaches a limit.
    pub discard: DiscardPolicy,
    /// The storage backend.
    pub storage: StorageType,
    /// The number of replicas.
    #[serde(deserialize_with = "null_as_default")]
    pub num_replicas: i64,
    /// Whether publishes are not acknowledged.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub no_ack: bool,
    /// The time in nanoseconds for which message ids are kept for deduplication.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub duplicate_window: i64,
    /// Constraints on which servers host the replicas.
    #[serde(skip_serializing_if = "is_zero")]
    pub placement: Option<Placement>,
    /// The stream that it mirrors.
    #[serde(skip_serializing_if = "is_zero")]
    pub mirror: Option<StreamSource>,
    /// The streams that it sources messages from.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub sources: Vec<StreamSource>,
    /// The compression of messages on disk.
    pub compression: StoreCompression,
    /// The sequence of the first message, if not 1.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub first_seq: u64,
    /// The transform applied to each message's subject before any other processing.
    #[serde(skip_serializing_if = "is_zero")]
    pub subject_transform: Option<SubjectTransform>,
    /// The rule for republishing stored messages.
    #[serde(skip_serializing_if = "is_zero")]
    pub republish: Option<Republish>,
    /// Whether every replica serves direct gets.
    #[serde(deserialize_with = "null_as_default")]
    pub allow_direct: bool,
    /// Whether a mirror serves direct gets for its origin.
    #[serde(deserialize_with = "null_as_default")]
    pub mirror_direct: bool,
    /// Whether [`DiscardPolicy::New`] also applies to the per-subject limit.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub discard_new_per_subject: bool,
    /// Whether the stream is sealed, so that no message can be added or removed.
    #[serde(deserialize_with = "null_as_default")]
    pub sealed: bool,
    /// Whether messages cannot be deleted.
    #[serde(deserialize_with = "null_as_default")]
    pub deny_delete: bool,
    /// Whether the stream cannot be purged.
    #[serde(deserialize_with = "null_as_default")]
    pub deny_purge: bool,
    /// Whether a rollup header may purge earlier messages.
    #[serde(deserialize_with = "null_as_default")]
    pub allow_rollup_hdrs: bool,
    /// Defaults for consumers that do not set these limits.
    #[serde(deserialize_with = "null_as_default")]
    pub consumer_limits: StreamConsumerLimits,
    /// Whether a message's header may set its TTL.
    #[serde(deserialize_with = "null_as_default")]
    pub allow_msg_ttl: bool,
    /// The TTL of subject delete markers in nanoseconds; zero disables them.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub subject_delete_marker_ttl: i64,
    /// Whether its messages are counters.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub allow_msg_counter: bool,
    /// Whether atomic batch publishing is allowed.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub allow_atomic: bool,
    /// Whether a message's header may schedule other messages.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub allow_msg_schedules: bool,
    /// The point at which a message counts as persisted.
    #[serde(skip_serializing_if = "is_zero")]
    pub persist_mode: PersistMode,
    /// User metadata, and the required API level.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub metadata: BTreeMap<String, String>,
}

json_within_binary!(StreamConfig);

impl StreamConfig {
    /// Creates a configuration with nats-server's defaults: no limits, one replica, file storage
    /// and a two-minute duplicate window.
    pub fn new(name: impl Into<String>, subjects: impl IntoIterator<Item = String>) -> Self {
        Self {
            name: name.into(),
            subjects: subjects.into_iter().collect(),
            max_consumers: -1,
            max_msgs: -1,
            max_bytes: -1,
            max_msgs_per_subject: -1,
            max_msg_size: -1,
            num_replicas: 1,
            duplicate_window: DEFAULT_DUPLICATE_WINDOW,
            ..Self::default()
        }
    }

    /// Decodes a configuration, ignoring unknown fields.
    ///
    /// Makes one pass to check the limits and one to parse. Allocates up to 64 times the document's
    /// length, for lists of very small elements (see [`Limits::json`]).
    ///
    /// # Errors
    /// [`WireError`] if the document is too long, too deeply nested or malformed.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        go_json::decode("stream_config", Framing::Bare, bytes, limits)
    }
}

json_encoders!(StreamConfig, Framing::Bare);

/// The policy that decides when a message can be removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RetentionPolicy {
    /// Remove a message when the stream reaches a limit.
    #[default]
    Limits,
    /// Remove a message when every consumer has acknowledged it.
    Interest,
    /// Remove a message when one consumer has acknowledged it.
    WorkQueue,
}

/// The policy that decides which message to discard when the stream reaches a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DiscardPolicy {
    /// Remove the oldest message.
    #[default]
    Old,
    /// Reject the new message.
    New,
}

/// The storage backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum StorageType {
    /// On disk.
    #[default]
    File,
    /// In memory.
    Memory,
}

/// The compression of messages on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum StoreCompression {
    /// No compression.
    #[default]
    None,
    /// S2 compression.
    S2,
}

/// The point at which a message counts as persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PersistMode {
    /// After it has been written.
    #[default]
    #[serde(alias = "")]
    Default,
    /// Immediately; the write happens later.
    Async,
}

/// Constraints on which servers host the replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The cluster.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub cluster: String,
    /// Tags that a server must have.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub tags: Vec<String>,
    /// The preferred leader.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub preferred: String,
}

/// The origin of a mirror or source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSource {
    /// The origin stream's name.
    #[serde(deserialize_with = "null_as_default")]
    pub name: String,
    /// The sequence to start at.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub opt_start_seq: u64,
    /// The time to start at.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub opt_start_time: Option<GoTime>,
    /// The subject filter.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub filter_subject: String,
    /// The subject transforms to apply.
    #[serde(default, skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub subject_transforms: Vec<SubjectTransform>,
    /// The API prefixes, if the origin is in another account or domain.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub external: Option<ExternalStream>,
}

/// The subject prefixes for reaching a stream in another account or domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalStream {
    /// The prefix of its API subjects.
    #[serde(deserialize_with = "null_as_default")]
    pub api: String,
    /// The prefix of its delivery subjects.
    #[serde(deserialize_with = "null_as_default")]
    pub deliver: String,
}

/// A mapping from source subjects to destination subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SubjectTransform {
    /// The source filter; empty matches all subjects.
    #[serde(deserialize_with = "null_as_default")]
    pub src: String,
    /// The destination pattern; empty changes nothing.
    #[serde(deserialize_with = "null_as_default")]
    pub dest: String,
}

/// A rule for republishing stored messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Republish {
    /// The source filter; empty matches all subjects.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub src: String,
    /// The destination pattern.
    #[serde(deserialize_with = "null_as_default")]
    pub dest: String,
    /// Whether to omit the payload.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub headers_only: bool,
}

/// Defaults for a stream's consumers that do not set these limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConsumerLimits {
    /// Nanoseconds without interest after which an ephemeral consumer is deleted.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub inactive_threshold: i64,
    /// Maximum number of messages awaiting acknowledgement.
    #[serde(skip_serializing_if = "is_zero", deserialize_with = "null_as_default")]
    pub max_ack_pending: i64,
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn the_default_is_written_as_go_writes_it() {
        let config = StreamConfig::new("S", ["a.>".to_string()]);
        assert_eq!(
            go_json::to_string(&config),
            concat!(
                r#"{"name":"S","subjects":["a.\u003e"],"retention":"limits","max_consumers":-1,"#,
                r#""max_msgs":-1,"max_bytes":-1,"max_age":0,"max_msgs_per_subject":-1,"#,
                r#""max_msg_size":-1,"discard":"old","storage":"file","num_replicas":1,"#,
                r#""duplicate_window":120000000000,"compression":"none","allow_direct":false,"#,
                r#""mirror_direct":false,"sealed":false,"deny_delete":false,"deny_purge":false,"#,
                r#""allow_rollup_hdrs":false,"consumer_limits":{},"allow_msg_ttl":false}"#
            )
        );
    }

    #[test]
    fn formats_without_names_carry_every_field() {
        let mut config = StreamConfig::new("S", ["a.>".to_string(), "<&>".to_string()]);
        config.placement = Some(Placement::default());
        config.persist_mode = PersistMode::Async;
        config.metadata.insert("k".to_string(), "v".to_string());
        let bytes = postcard::to_vec(&config).expect("fits memory");
        assert_eq!(postcard::from_bytes(&bytes), Ok(config));
    }
}
