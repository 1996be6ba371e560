//! The configurations that a stream has during its move, all derived from its own.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Route;
use super::info::{Config, StreamInfo, clean_metadata, field, limit, text};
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
/// In the metadata of a promoted copy: the retention that it gets when its consumers are in place.
pub(super) const RETENTION: &str = "jetwake-move.retention";

/// The prefix of the subjects that streams have while they take no publishes.
pub(super) const PARKED: &str = "jetwake.move";

/// A stream needs a subject. Only the move publishes to this one.
pub(super) fn parked_subject(side: &Side, stream: &str) -> String {
    format!("{PARKED}.{}.{stream}", side.domain)
}

/// The prefix of the deliver subjects by which the origin knows the consumers of the target's mirror.
pub(super) fn deliver_prefix(route: Route<'_>) -> String {
    format!("$JS.MOVE.{}", route.target.domain)
}

/// The `inactive_threshold` that a mirror requests for its consumer.
const MIRROR_THRESHOLD: Duration = Duration::from_secs(10);

/// What keeps a stream from being mirrored, if anything.
pub(super) fn why_not_mirrored(stream: &StreamInfo) -> Option<&'static str> {
    let config = &stream.config;
    let retention = stream.metadata(RETENTION).unwrap_or(text(config, "retention"));
    let consumer_limit = |key: &str| limit(field(config, "consumer_limits").as_object()?, key);
    let is_brief = |nanos| Duration::from_nanos(nanos) < MIRROR_THRESHOLD;
    if retention == "workqueue" {
        // A mirror would take its jobs.
        Some("a work queue")
    } else if retention == "interest" && has_size_limit(config) {
        // What it keeps until the mirror acknowledges would displace what its consumers need.
        Some("an interest stream with a size limit")
    } else if consumer_limit("max_ack_pending").is_some()
        || consumer_limit("inactive_threshold").is_some_and(is_brief)
    {
        // They refuse a mirror's consumer.
        Some("a stream with consumer limits")
    } else {
        // A mirror cannot change its origin.
        is_mirror(config).then_some("a mirror")
    }
}

/// Whether a stream is in use, and not a move's copy.
pub(super) fn serves(stream: &StreamInfo) -> bool {
    stream.metadata(FROM).or(stream.metadata(TO)).is_none()
}

pub(super) fn has_size_limit(config: &Config) -> bool {
    ["max_msgs", "max_bytes", "max_msgs_per_subject"].iter().any(|key| limit(config, key).is_some())
}

pub(super) fn is_mirror(config: &Config) -> bool {
    !field(config, "mirror").is_null()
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
    if let Some(retention) = stream.metadata(RETENTION) {
        config.insert("retention".into(), retention.into());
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

/// The origin at the end of its switch. It keeps the name, and no update unseals it, so an
/// application that declares its stream cannot get a second one.
pub(super) fn sealed(retired: &StreamInfo) -> Config {
    let mut config = retired.config.clone();
    if retired.name().starts_with("KV_") {
        // Clients refuse to open a bucket without a history, and so read no stale values.
        config = without(&config, &["max_msgs_per_subject", "discard_new_per_subject"]);
    }
    // The server changes the other options itself, and would refuse a repeated update without them.
    config.remove("allow_rollup_hdrs");
    for key in ["sealed", "deny_delete", "deny_purge"] {
        config.insert(key.into(), true.into());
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
    // The origin may have stored larger messages under an earlier limit.
    config.remove("max_msg_size");
    if !is_mirror(&config) {
        config.insert("subjects".into(), json!([parked_subject(route.target, route.stream)]));
    }
    mark(&mut config, FROM, &route.origin.domain);
    mark(&mut config, CREATED, &origin.created);
    Ok(config)
}

/// The target while it takes fillers, which must not displace a message.
pub(super) fn padded(route: Route<'_>, origin: &StreamInfo) -> Result<Config> {
    Ok(without(&parked(route, origin)?, &["max_msgs", "max_bytes", "discard_new_per_subject"]))
}

/// The target while it mirrors the origin.
pub(super) fn mirror(route: Route<'_>, origin: &StreamInfo) -> Result<Config> {
    let forbidden = ["subjects", "allow_atomic", "allow_batched"];
    let mut config = without(&parked(route, origin)?, &forbidden);
    let external = json!({ "api": route.origin.prefix(), "deliver": deliver_prefix(route) });
    config.insert("mirror".into(), json!({ "name": route.stream, "external": external }));
    Ok(config)
}

/// The target from its promotion on. It gets interest retention only when its consumers are in place.
pub(super) fn promoted(own: &Config) -> Config {
    // A placement names the servers of the other side.
    let mut config = without(own, &["placement"]);
    if text(own, "retention") == "interest" {
        config.insert("retention".into(), "limits".into());
        mark(&mut config, RETENTION, "interest");
    }
    config
}
