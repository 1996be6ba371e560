//! Whether we understand a configuration well enough to act on it.
//!
//! Upstream: `server/jetstream_versioning.go`, and `newUnsupportedStreamAssignment` in
//! `server/jetstream_cluster.go`.

use alloc::collections::BTreeMap;
use alloc::string::String;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::wire::api::consumer_config::{AckPolicy, ConsumerConfig};
use crate::wire::api::stream_config::StreamConfig;
use crate::wire::codec::go_json;

/// The newest features of JetStream that we know, as upstream numbers them.
pub const API_LEVEL: u32 = 3;

/// The key of a configuration's metadata that names the level it requires.
pub const REQUIRED_LEVEL: &str = "_nats.req.level";

/// Why a stream or consumer is assigned and must not run here.
///
/// It stays assigned, offline, until a server that understands it takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsupported {
    /// The reason, as upstream tells clients.
    pub reason: String,
    /// The configuration as it came, which is what an encoded assignment carries on.
    pub config: Bytes,
}

/// A configuration that an assignment carries.
pub(crate) trait Configuration: Default + DeserializeOwned {
    /// Its metadata.
    fn metadata(&self) -> &BTreeMap<String, String>;
    /// What is known of one that cannot be read.
    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self;
    /// What it wants that can be read and not be done, if anything.
    fn unsupported_feature(&self) -> Option<&'static str>;
}

impl Configuration for StreamConfig {
    fn metadata(&self) -> &BTreeMap<String, String> {
        &self.metadata
    }

    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self {
        Self { name, metadata, ..Self::default() }
    }

    fn unsupported_feature(&self) -> Option<&'static str> {
        None
    }
}

impl Configuration for ConsumerConfig {
    fn metadata(&self) -> &BTreeMap<String, String> {
        &self.metadata
    }

    fn unreadable(name: String, metadata: BTreeMap<String, String>) -> Self {
        Self { name, metadata, ..Self::default() }
    }

    fn unsupported_feature(&self) -> Option<&'static str> {
        (self.ack_policy == AckPolicy::FlowControl).then_some("ack policy \"flow_control\"")
    }
}

/// What every configuration has, in every version.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Outline {
    name: String,
    metadata: BTreeMap<String, String>,
}

/// Reads a configuration strictly, and if that fails as far as it can be read. `null` is the
/// configuration of zeros, as in Go.
///
/// Upstream drops an assignment whose fields are known and have values that are not; here it is
/// kept, as unsupported, with its name and metadata.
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
                None => level_reason(config.metadata()).or_else(|| {
                    Some(alloc::format!(
                        "unsupported - config error: {}",
                        config.unsupported_feature()?
                    ))
                }),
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

/// Why a configuration of this metadata is not supported, if it requires more than we know.
fn level_reason(metadata: &BTreeMap<String, String>) -> Option<String> {
    let required = metadata.get(REQUIRED_LEVEL).filter(|required| !required.is_empty())?;
    // Upstream reads the number with `strconv.Atoi`, which takes a sign as Rust does.
    let supported = required.parse::<i64>().is_ok_and(|level| level <= i64::from(API_LEVEL));
    (!supported).then(|| {
        alloc::format!(
            "unsupported - required API level: {required}, current API level: {API_LEVEL}"
        )
    })
}

/// Whether a configuration of this metadata requires no more than we know.
pub fn is_supported(metadata: &BTreeMap<String, String>) -> bool {
    level_reason(metadata).is_none()
}
