//! The parts of the API's responses that a move reads.
//!
//! Configurations stay JSON, so that options which this version does not know move too.

use serde::Deserialize;
use serde_json::{Map, Value};

/// A stream's or consumer's configuration.
pub(super) type Config = Map<String, Value>;

/// A field of a configuration, or `null`.
pub(super) fn field<'a>(config: &'a Config, key: &str) -> &'a Value {
    config.get(key).unwrap_or(&Value::Null)
}

/// A text field of a configuration, or the empty string.
pub(super) fn text<'a>(config: &'a Config, key: &str) -> &'a str {
    field(config, key).as_str().unwrap_or_default()
}

/// A limit in a configuration, if it is set.
pub(super) fn limit(config: &Config, key: &str) -> Option<u64> {
    field(config, key).as_u64().filter(|limit| *limit > 0)
}

/// Removes the metadata of the servers and of the move.
pub(super) fn clean_metadata(config: &mut Config) {
    if let Some(Value::Object(metadata)) = config.get_mut("metadata") {
        metadata.retain(|key, _| !key.starts_with("_nats.") && !key.starts_with("jetwake-move."));
    }
}

/// A stream's subjects.
pub(super) fn subjects(config: &Config) -> impl Iterator<Item = &str> {
    field(config, "subjects").as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// The mirror's origin and the sources of a stream.
pub(super) fn origins(config: &Config) -> impl Iterator<Item = &Config> {
    let sources = field(config, "sources").as_array().into_iter().flatten();
    sources.chain([field(config, "mirror")]).filter_map(Value::as_object)
}

#[derive(Deserialize)]
pub(super) struct StreamInfo {
    pub(super) config: Config,
    pub(super) created: String,
    /// The server's time.
    #[serde(default)]
    pub(super) ts: String,
    pub(super) state: StreamState,
    pub(super) mirror: Option<LinkInfo>,
    #[serde(default)]
    pub(super) sources: Vec<LinkInfo>,
    pub(super) cluster: Option<ClusterInfo>,
}

#[derive(Deserialize)]
pub(super) struct ClusterInfo {
    #[serde(default)]
    replicas: Vec<Follower>,
}

#[derive(Deserialize)]
struct Follower {
    current: bool,
}

impl StreamInfo {
    pub(super) fn name(&self) -> &str {
        text(&self.config, "name")
    }

    pub(super) fn metadata(&self, key: &str) -> Option<&str> {
        field(&self.config, "metadata")[key].as_str()
    }

    pub(super) fn is_sealed(&self) -> bool {
        field(&self.config, "sealed") == true
    }

    /// Whether most of its configured replicas are up to date.
    pub(super) fn has_current_majority(&self) -> bool {
        let followers = self.cluster.iter().flat_map(|cluster| &cluster.replicas);
        let current = 1 + followers.filter(|follower| follower.current).count() as u64;
        2 * current > limit(&self.config, "num_replicas").unwrap_or(1)
    }
}

#[derive(Deserialize)]
pub(super) struct StreamState {
    pub(super) messages: u64,
    pub(super) bytes: u64,
    pub(super) first_seq: u64,
    pub(super) last_seq: u64,
    /// Only filled on request.
    #[serde(default)]
    pub(super) deleted: Vec<u64>,
}

/// The state of a mirror or source.
#[derive(Deserialize)]
pub(super) struct LinkInfo {
    pub(super) name: String,
    pub(super) lag: u64,
    /// The origin's last sequence that a source has passed.
    #[serde(default)]
    pub(super) seq: u64,
    pub(super) error: Option<Refusal>,
}

#[derive(Deserialize)]
pub(super) struct ConsumerInfo {
    pub(super) name: String,
    pub(super) config: Config,
    created: String,
    pub(super) delivered: Position,
    pub(super) ack_floor: Position,
    pub(super) num_ack_pending: u64,
    pub(super) num_pending: u64,
    pub(super) num_waiting: u64,
    #[serde(default)]
    pub(super) paused: bool,
}

impl ConsumerInfo {
    /// The configuration that its users have given it, without a pause.
    pub(super) fn own_config(&self) -> Config {
        let mut config = self.config.clone();
        clean_metadata(&mut config);
        config.remove("pause_until");
        config
    }

    /// Whether it was created later, by the clocks of their servers.
    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|info| humantime::parse_rfc3339(&info.created).ok());
        own.zip(others).is_some_and(|(own, others)| own > others)
    }

    /// Whether it serves a mirror or source.
    pub(super) fn serves_link(&self) -> bool {
        self.name.starts_with("JS_MIRROR_") || self.name.starts_with("JS_SRC_")
    }

    /// Whether it has the options of an ordered consumer or a watch. Its client knows the position,
    /// and replaces it when it is gone.
    pub(super) fn is_ordered(&self) -> bool {
        text(&self.config, "durable_name").is_empty()
            && text(&self.config, "ack_policy") == "none"
            && field(&self.config, "mem_storage") == true
            && !self.serves_link()
    }

    pub(super) fn is_pull(&self) -> bool {
        text(&self.config, "deliver_subject").is_empty()
    }
}

#[derive(Deserialize)]
pub(super) struct StoredMessage {
    pub(super) seq: u64,
    pub(super) time: String,
}

#[derive(Deserialize)]
pub(super) struct Position {
    pub(super) consumer_seq: u64,
    pub(super) stream_seq: u64,
}

/// An error response.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{description} (error {err_code})")]
pub(super) struct Refusal {
    #[serde(default)]
    pub(super) err_code: u32,
    #[serde(default)]
    pub(super) description: String,
}

impl Refusal {
    pub(super) const NOT_AVAILABLE: u32 = 10008;
    pub(super) const NO_CONSUMER: u32 = 10014;
    pub(super) const NO_MESSAGE: u32 = 10037;
    pub(super) const NO_SEQUENCE: u32 = 10043;
    pub(super) const NOT_DELETED: u32 = 10057;
    pub(super) const NO_STREAM: u32 = 10059;
    pub(super) const WRONG_LAST_SEQUENCE: u32 = 10071;
    pub(super) const OFFLINE: u32 = 10118;
    pub(super) const NOTHING_TO_UPDATE: u32 = 10149;
    pub(super) const TOO_MANY_REQUESTS: u32 = 10167;
    pub(super) const INVALID_RESET: u32 = 10204;

    /// The code of the response that caused an error, if there was one.
    pub(super) fn code_of(error: &anyhow::Error) -> Option<u32> {
        error.downcast_ref::<Self>().map(|refusal| refusal.err_code)
    }
}
