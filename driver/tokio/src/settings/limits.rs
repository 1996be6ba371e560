//! Parses the core's timers and limits, by field name.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::limits::{Limits, Timers};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{SettingsError, Span, invalid_field, units};

/// The limits that count items. The other numeric limits are sizes in bytes.
const COUNTS: [&str; 18] = [
    "append_entry_entries",
    "append_entries_in_flight",
    "read_messages",
    "stream_catchup_messages",
    "stream_catchup_acks",
    "dedupe_ids",
    "publishes_in_flight",
    "info_requests",
    "batches",
    "node_batches",
    "batch_messages",
    "members",
    "changes_waiting",
    "meta_requests",
    "consumer_steps",
    "consumer_pending",
    "json_depth",
    "deleted",
];

/// The limits that accept -1 for no limit. They limit disk space; the others protect memory.
const OPTIONAL: [&str; 3] = ["account_bytes", "stored_bytes", "snapshot_file"];

pub(super) fn timers(raw: &BTreeMap<String, Span>) -> Result<Timers, SettingsError> {
    let mut timers = Timers::default();
    for (name, Span(value)) in raw {
        let field = match name.as_str() {
            "election_min" => &mut timers.election_min,
            "election_max" => &mut timers.election_max,
            "heartbeat" => &mut timers.heartbeat,
            "lost_quorum" => &mut timers.lost_quorum,
            "log_catchup_stall" => &mut timers.log_catchup_stall,
            "catchup_start" => &mut timers.catchup_start,
            "catchup_silence" => &mut timers.catchup_silence,
            "catchup_retry" => &mut timers.catchup_retry,
            "comparison_rest" => &mut timers.comparison_rest,
            "comparison_turn" => &mut timers.comparison_turn,
            _ => {
                return invalid_field(
                    format!("timers.{name}"),
                    "unknown, expected election_min, election_max, heartbeat, lost_quorum, \
                     log_catchup_stall, catchup_start, catchup_silence, catchup_retry, \
                     comparison_rest or comparison_turn",
                );
            }
        };
        *field = *value;
    }
    let ordered = Duration::ZERO < timers.heartbeat
        && timers.heartbeat < timers.election_min
        && timers.election_min < timers.election_max;
    if ordered {
        Ok(timers)
    } else {
        let Timers { heartbeat, election_min, election_max, .. } = timers;
        invalid_field(
            "timers",
            format!(
                "found heartbeat {heartbeat:?}, election_min {election_min:?}, election_max \
                 {election_max:?}, expected each to be longer than the one before"
            ),
        )
    }
}

pub(super) fn limits(raw: toml::Table) -> Result<Limits, SettingsError> {
    let mut limits = json!(Limits::default());
    let mut parsed = Limits::default();
    for (name, value) in raw {
        let error = |why: String| SettingsError::field(format!("limits.{name}"), why);
        let Some(slot) = limits.get_mut(&name) else {
            let names = limits.as_object().into_iter().flat_map(|limits| limits.keys().cloned());
            let names: Vec<_> = names.collect();
            return Err(error(format!("unknown, expected one of {}", names.join(", "))));
        };
        *slot = limit(&name, &json!(value), slot.is_object()).map_err(error)?;
        // After each limit, so that a value out of range is reported by name.
        parsed = Limits::deserialize(&limits).map_err(|why| error(why.to_string()))?;
    }
    Ok(parsed)
}

/// Converts a limit with its unit to the form that the core deserializes.
fn limit(name: &str, value: &Value, is_duration: bool) -> Result<Value, String> {
    if is_duration {
        return match value.as_str().and_then(|text| text.parse().ok()) {
            Some(Span(duration)) => Ok(json!(duration)),
            None => Err(format!("found {value}, expected a duration such as \"5s\"")),
        };
    }
    let number = if COUNTS.contains(&name) { units::count(value) } else { units::size(value) }?;
    match number {
        0.. => Ok(number.into()),
        -1 if OPTIONAL.contains(&name) => Ok(i64::MAX.into()),
        _ => Err(format!(
            "found {number}, expected 0 or more; only {} accept -1 for no limit",
            OPTIONAL.join(", ")
        )),
    }
}
