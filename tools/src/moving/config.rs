//! The configurations that a stream has during its move, all derived from its own.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Route;
use super::info::{Config, StreamInfo, field, text};
use super::side::Side;

/// In the metadata of a copy that is not yet promoted: the origin's domain and creation time.
pub(super) const FROM: &str = "jetwake-move.from";
pub(super) const CREATED: &str = "jetwake-move.created";
/// In the metadata of a retired stream: the target's domain, and the stream's own configuration.
pub(super) const TO: &str = "jetwake-move.to";
const OWN: &str = "jetwake-move.config";
/// Also there: its sources with the starts that they have on the target.
const SOURCES: &str = "jetwake-move.sources";
/// Also there, if the target's copy is a snapshot.
pub(super) const RESTORED: &str = "jetwake-move.restored";

/// The prefix of the subjects that streams have while they take no publishes.
pub(super) const PARKED: &str = "jetwake.move";

/// A stream needs a subject. Only the move publishes to this one.
pub(super) fn parked_subject(side: &Side, stream: &str) -> String {
    format!("{PARKED}.{}.{stream}", side.domain)
}

/// What keeps a stream from being mirrored, if anything.
pub(super) fn why_not_mirrored(stream: &StreamInfo) -> Option<&'static str> {
    if text(&stream.config, "retention") == "workqueue" {
        // A mirror would take its jobs.
        Some("a work queue")
    } else {
        // A mirror cannot change its origin.
        is_mirror(&stream.config).then_some("a mirror")
    }
}

pub(super) fn is_mirror(config: &Config) -> bool {
    !field(config, "mirror").is_null()
}

/// Removes the metadata of the servers and of the move.
pub(super) fn clean_metadata(config: &mut Config) {
    if let Some(Value::Object(metadata)) = config.get_mut("metadata") {
        metadata.retain(|key, _| !key.starts_with("_nats.") && !key.starts_with("jetwake-move."));
    }
}

fn mark(config: &mut Config, key: &str, value: &str) {
    let mut metadata = field(config, "metadata").as_object().cloned().unwrap_or_default();
    metadata.insert(key.into(), value.into());
    config.insert("metadata".into(), metadata.into());
}

fn without(config: &Config, keys: &[&str]) -> Config {
    let mut config = config.clone();
    config.retain(|key, _| !keys.contains(&key.as_str()));
    config
}

/// The configuration that the stream's users have given it, also if it is retired.
pub(super) fn own(stream: &StreamInfo) -> Result<Config> {
    let mut config = stream.config.clone();
    if let Some(saved) = stream.metadata(OWN) {
        config = serde_json::from_str(saved).with_context(|| format!("its metadata {OWN}"))?;
        config.insert("metadata".into(), field(&stream.config, "metadata").clone());
    }
    clean_metadata(&mut config);
    Ok(config)
}

/// The options through which a stream stores or publishes messages of its own accord, or changes them.
const ACTIVE: [&str; 4] =
    ["sources", "republish", "subject_delete_marker_ttl", "subject_transform"];

/// The origin from the start of the pause: it stores nothing more, and serves no direct gets.
pub(super) fn retired(
    route: Route<'_>,
    own: &Config,
    promoted: &Config,
    is_restored: bool,
) -> Config {
    let mut config = without(own, &ACTIVE);
    // `no_ack` and `max_msg_size` would keep the pause from learning the last sequence.
    config = without(&config, &["allow_direct", "mirror_direct", "no_ack", "max_msg_size"]);
    if !is_mirror(own) {
        config.insert("subjects".into(), json!([parked_subject(route.origin, route.stream)]));
    }
    mark(&mut config, TO, &route.target.domain);
    mark(&mut config, OWN, &json!(without(own, &["metadata"])).to_string());
    if let Some(sources) = promoted.get("sources") {
        mark(&mut config, SOURCES, &sources.to_string());
    }
    if is_restored {
        mark(&mut config, RESTORED, "true");
    }
    config
}

/// The sources that a retired stream's copy gets at its promotion.
pub(super) fn saved_sources(stream: &StreamInfo) -> Result<Option<Value>> {
    let saved = stream.metadata(SOURCES).map(serde_json::from_str).transpose();
    saved.with_context(|| format!("its metadata {SOURCES}"))
}

/// The target before its promotion, without a mirror. It lets the move delete messages.
pub(super) fn parked(route: Route<'_>, origin: &StreamInfo) -> Result<Config> {
    let mut config = without(&promoted(&own(origin)?), &ACTIVE);
    config = without(&config, &["deny_delete", "deny_purge", "no_ack", "first_seq"]);
    if !is_mirror(&config) {
        config.insert("subjects".into(), json!([parked_subject(route.target, route.stream)]));
    }
    mark(&mut config, FROM, &route.origin.domain);
    mark(&mut config, CREATED, &origin.created);
    Ok(config)
}

/// The target while it mirrors the origin.
pub(super) fn mirror(route: Route<'_>, origin: &StreamInfo) -> Result<Config> {
    let forbidden = ["subjects", "allow_atomic", "allow_batched"];
    let mut config = without(&parked(route, origin)?, &forbidden);
    if text(&origin.config, "retention") == "interest" {
        // The origin keeps what a full mirror does not take, and would soon refuse its publishers.
        config = without(&config, &["discard", "discard_new_per_subject"]);
    }
    let external = json!({ "api": route.origin.prefix() });
    config.insert("mirror".into(), json!({ "name": route.stream, "external": external }));
    Ok(config)
}

/// The target from its promotion on. It gets interest retention only when its consumers are in place.
pub(super) fn promoted(own: &Config) -> Config {
    // A placement names the servers of the other side.
    let mut config = without(own, &["placement"]);
    if text(own, "retention") == "interest" {
        config.insert("retention".into(), "limits".into());
    }
    config
}
