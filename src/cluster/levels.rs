//! The API level that a configuration requires, stored in its metadata.
//!
//! Upstream: `server/jetstream_versioning.go`.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use crate::consumer::BACKLOG_PREFIX;
use crate::stream::{ANCESTORS, COPIED_UNTIL, RESTORE_MARK};
use crate::wire::api_level::{API_LEVEL, REQUIRED_LEVEL};
use crate::wire::{AckPolicy, ConsumerConfig, PersistMode, PriorityPolicy, StreamConfig};

/// The metadata key for the responding server's version. Set in responses, never stored.
const VERSION: &str = "_nats.ver";
/// The metadata key for the responding server's API level. Set in responses, never stored.
const LEVEL: &str = "_nats.level";

/// Adds this server's version and API level to the metadata of a response.
pub(crate) fn add_version(metadata: &mut BTreeMap<String, String>) {
    metadata.insert(VERSION.into(), env!("CARGO_PKG_VERSION").into());
    metadata.insert(LEVEL.into(), API_LEVEL.to_string());
}

/// Records the API level that a consumer requires: the lowest that has all features it uses.
pub(crate) fn note_consumer_level(config: &mut ConsumerConfig) {
    drop_dynamic(&mut config.metadata);
    config.metadata.insert(REQUIRED_LEVEL.into(), consumer_level(config).to_string());
}

pub(crate) fn consumer_level(config: &ConsumerConfig) -> u32 {
    let paused = config.pause_until.is_some_and(|until| !until.is_zero());
    let prioritized = config.priority_policy != PriorityPolicy::None
        || config.priority_timeout != 0
        || !config.priority_groups.is_empty();
    let by_flow_control = config.ack_policy == AckPolicy::FlowControl;
    let level = if by_flow_control { 4 } else { u32::from(paused || prioritized) };
    if config.has_extensions() { level.max(crate::wire::EXTENSIONS_LEVEL) } else { level }
}

/// Copies the required level from the previous configuration, so that the two can be compared.
pub(crate) fn keep_consumer_level(config: &mut ConsumerConfig, before: &ConsumerConfig) {
    drop_dynamic(&mut config.metadata);
    match before.metadata.get(REQUIRED_LEVEL) {
        Some(level) => config.metadata.insert(REQUIRED_LEVEL.into(), level.clone()),
        None => config.metadata.remove(REQUIRED_LEVEL),
    };
}

/// Records the API level that a stream requires.
pub fn note_stream_level(config: &mut StreamConfig) {
    drop_dynamic(&mut config.metadata);
    config.metadata.insert(REQUIRED_LEVEL.into(), stream_level(config).to_string());
}

pub(crate) fn stream_level(config: &StreamConfig) -> u32 {
    let uses_ttl = config.allow_msg_ttl || config.subject_delete_marker_ttl > 0;
    let newer = config.allow_msg_counter
        || config.allow_atomic
        || config.allow_msg_schedules
        || config.persist_mode == PersistMode::Async;
    let newest = config.allow_batched()
        || config.origins_with_consumers().any(|(_, consumer)| consumer.is_some());
    match () {
        () if newest => 4,
        () if newer => 2,
        () => u32::from(uses_ttl),
    }
}

/// Copies the required level from the previous configuration, so that the two can be compared.
pub(crate) fn keep_stream_level(config: &mut StreamConfig, before: &StreamConfig) {
    drop_dynamic(&mut config.metadata);
    match before.metadata.get(REQUIRED_LEVEL) {
        Some(level) => config.metadata.insert(REQUIRED_LEVEL.into(), level.clone()),
        None => config.metadata.remove(REQUIRED_LEVEL),
    };
}

/// Removes the keys that a client must not store.
fn drop_dynamic(metadata: &mut BTreeMap<String, String>) {
    metadata.retain(|key, _| {
        ![VERSION, LEVEL, ANCESTORS, COPIED_UNTIL].contains(&key.as_str())
            && !key.starts_with(RESTORE_MARK)
            && !key.starts_with(BACKLOG_PREFIX)
    });
}
