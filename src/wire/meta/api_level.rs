//! Decides whether this version supports a stream or consumer configuration.
//!
//! Upstream: `server/jetstream_versioning.go`, and `newUnsupportedStreamAssignment` in
//! `server/jetstream_cluster.go`.

use alloc::collections::BTreeMap;
use alloc::string::String;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::wire::api::consumer_config::ConsumerConfig;
use crate::wire::api::stream_config::StreamConfig;
use crate::wire::codec::go_json;

/// The highest JetStream API level that jetwake supports.
pub const API_LEVEL: u32 = 5;

/// The metadata key that holds a configuration's required API level.
pub const REQUIRED_LEVEL: &str = "_nats.req.level";

/// The reason an assigned stream or consumer must not run on this node.
///
/// It stays assigned but offline until a server that supports it takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// The reason, as nats-server reports it to clients.
    pub reason: String,
    /// The original configuration JSON, which is written unchanged when the assignment is
    /// re-encoded.
    pub config: Bytes,
}

/// A configuration that an assignment carries.
pub(crate) trait Configuration: Default + DeserializeOwned {
    /// The configuration's metadata.
    fn metadata(&self) -> &BTreeMap<String, String>;
    /// Creates a placeholder for a configuration that cannot be parsed.
    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self;
}

impl Configuration for StreamConfig {
    fn metadata(&self) -> &BTreeMap<String, String> {
        &self.metadata
    }

    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self {
        Self { name, metadata, ..Self::default() }
    }
}

impl Configuration for ConsumerConfig {
    fn metadata(&self) -> &BTreeMap<String, String> {
        &self.metadata
    }

    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self {
        Self { name, metadata, ..Self::default() }
    }
}

/// The fields that every version of a configuration has.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Outline {
    name: String,
    metadata: BTreeMap<String, String>,
}

/// Parses a configuration strictly, and falls back to a partial parse if that fails. `null` is the
/// zero configuration, as in Go.
///
/// nats-server drops an assignment that has an unknown value in a known field. jetwake keeps it as
/// unsupported, with its name and metadata.
pub(crate) fn read<C: Configuration>(
    json: &RawValue,
) -> Result<(C, Option<Unsupported>), serde_json::Error> {
    if json.get() == "null" {
        return Ok((C::default(), None));
    }
    let (config, reason) = match go_json::parse_strictly::<C>(json.get().as_bytes(), &[]) {
        Ok((config, unknown)) => {
            let reason = match unknown {
                Some(field) => {
                    Some(alloc::format!("unsupported - config error: unknown field {field:?}"))
                }
                None => level_reason(config.metadata()),
            };
            (config, reason)
        }
        Err(error) => {
            let Ok(outline) = go_json::from_slice::<Outline>(json.get().as_bytes()) else {
                return Err(error);
            };
            let config = C::unreadable(outline.name, outline.metadata);
            let cause = go_json::describe(&error);
            (config, Some(alloc::format!("unsupported - config error: {cause}")))
        }
    };
    let unsupported = reason.map(|reason| Unsupported {
        reason,
        config: Bytes::copy_from_slice(json.get().as_bytes()),
    });
    Ok((config, unsupported))
}

/// The reason a configuration is unsupported, if its metadata requires a level above [`API_LEVEL`]
/// or an invalid one.
fn level_reason(metadata: &BTreeMap<String, String>) -> Option<String> {
    let required = metadata.get(REQUIRED_LEVEL).filter(|required| !required.is_empty())?;
    // nats-server parses the number with `strconv.Atoi`, which accepts a sign as Rust does.
    let supported = required.parse::<i64>().is_ok_and(|level| level <= i64::from(API_LEVEL));
    (!supported).then(|| {
        alloc::format!(
            "unsupported - required API level: {required}, current API level: {API_LEVEL}"
        )
    })
}

/// Whether jetwake supports the API level that this metadata requires.
pub fn is_supported(metadata: &BTreeMap<String, String>) -> bool {
    level_reason(metadata).is_none()
}
