//! Sets the core's timers and limits, by field name.

use jetwake::limits::{Limits, Timers};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{SettingsError, Span, units};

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

/// The limits that accept -1 for no limit. They limit disk space, or what the memory budget limits too.
const OPTIONAL: [&str; 4] = ["account_bytes", "stored_bytes", "snapshot_file", "dedupe_ids"];

/// Sets the timer of this name.
///
/// # Errors
/// There is no such timer.
pub fn set_timer(timers: &mut Timers, name: &str, Span(value): Span) -> Result<(), SettingsError> {
    set_field(timers, name, |_| Ok(json!(value)))
        .map_err(|why| SettingsError::field(format!("timers.{name}"), why))
}

/// Sets the limit of this name to a number, or to a text with a unit.
///
/// # Errors
/// There is no such limit, or it cannot have that value.
pub fn set_limit(limits: &mut Limits, name: &str, value: &Value) -> Result<(), SettingsError> {
    set_field(limits, name, |current| limit(name, value, current.is_object()))
        .map_err(|why| SettingsError::field(format!("limits.{name}"), why))
}

/// Replaces a field in the serialized form of a struct, so that only the struct lists its fields.
fn set_field<T: Serialize + DeserializeOwned>(
    target: &mut T,
    name: &str,
    replace: impl FnOnce(&Value) -> Result<Value, String>,
) -> Result<(), String> {
    let mut fields = json!(target);
    let Some(field) = fields.get_mut(name) else {
        let names: Vec<_> = fields.as_object().into_iter().flat_map(Map::keys).cloned().collect();
        return Err(format!("unknown, expected one of {}", names.join(", ")));
    };
    *field = replace(field)?;
    *target = T::deserialize(&fields).map_err(|why| why.to_string())?;
    Ok(())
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
