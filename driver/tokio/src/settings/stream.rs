//! The options of one stream. TOML and JSON files both become options in NATS's JSON, which
//! are validated in one place.

use std::path::Path;

use jetwake::api::{check_stream, check_update};
use jetwake::internals::stream::check_config;
use jetwake::wire::StreamConfig;
use serde_json::{Map, Value, json};

use super::{SettingsError, Span, units};
use crate::LOG;

type Options = Map<String, Value>;

/// An option's syntax in TOML, or that nodes do not implement it.
#[derive(Clone, Copy)]
enum Kind {
    /// As in JSON.
    Plain,
    Size,
    Count,
    Duration,
    /// Accepted only when empty or with this value, given in JSON.
    Unsupported(&'static str),
}

/// Every field of [`StreamConfig`].
const OPTIONS: [(&str, Kind); 38] = [
    ("name", Kind::Plain),
    ("subjects", Kind::Plain),
    ("description", Kind::Plain),
    ("metadata", Kind::Plain),
    ("max_msgs", Kind::Count),
    ("max_msgs_per_subject", Kind::Count),
    ("max_bytes", Kind::Size),
    ("max_msg_size", Kind::Size),
    ("max_age", Kind::Duration),
    ("discard", Kind::Plain),
    ("discard_new_per_subject", Kind::Plain),
    ("duplicate_window", Kind::Duration),
    ("first_seq", Kind::Count),
    ("subject_transform", Kind::Plain),
    ("no_ack", Kind::Plain),
    ("sealed", Kind::Plain),
    ("deny_delete", Kind::Plain),
    ("deny_purge", Kind::Plain),
    ("allow_rollup_hdrs", Kind::Plain),
    ("allow_msg_ttl", Kind::Plain),
    ("subject_delete_marker_ttl", Kind::Duration),
    ("allow_msg_counter", Kind::Plain),
    ("allow_msg_schedules", Kind::Plain),
    ("allow_atomic", Kind::Plain),
    ("allow_batched", Kind::Plain),
    ("num_replicas", Kind::Plain),
    ("allow_direct", Kind::Plain),
    ("retention", Kind::Unsupported("\"limits\"")),
    ("storage", Kind::Unsupported("\"file\"")),
    ("compression", Kind::Unsupported("\"none\"")),
    ("persist_mode", Kind::Unsupported("\"default\"")),
    ("max_consumers", Kind::Unsupported("-1")),
    ("consumer_limits", Kind::Unsupported("{}")),
    ("placement", Kind::Unsupported("{}")),
    ("mirror", Kind::Unsupported("{}")),
    ("mirror_direct", Kind::Unsupported("false")),
    ("sources", Kind::Unsupported("[]")),
    ("republish", Kind::Unsupported("{}")),
];

/// The keys of a `[[stream]]` section.
pub(super) fn toml_keys() -> impl Iterator<Item = &'static str> {
    ["file", "servers", "joins"].into_iter().chain(OPTIONS.map(|(key, _)| key))
}

fn kind(key: &str) -> Option<Kind> {
    OPTIONS.iter().find(|(name, _)| *name == key).map(|(_, kind)| *kind)
}

/// One stream with all its options, not yet validated.
#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    /// Precedes a key in errors: `stream[0].`.
    pub(super) prefix: String,
    /// The initial members; all servers if empty.
    pub(super) servers: Vec<String>,
    pub(super) joins: bool,
    options: Options,
    /// The `num_replicas` of a JSON file. It was chosen for another cluster, so it need not match.
    replicas_in_json: Option<i64>,
}

impl Stream {
    /// Parses a NATS stream configuration, alone or as the `config` of a stream info.
    pub(super) fn from_json(path: &Path, text: &str) -> Result<Self, SettingsError> {
        let invalid = |why: String| SettingsError::file(path, why);
        let mut options = match serde_json::from_str(text) {
            Ok(Value::Object(options)) => options,
            Ok(_) => return Err(invalid("expected a stream configuration: a JSON object".into())),
            Err(error) => return Err(invalid(format!("invalid JSON: {error}"))),
        };
        if let Some(Value::Object(config)) = options.remove("config") {
            options = config;
        }
        // nats-server adds these keys to describe itself.
        if let Some(Value::Object(metadata)) = options.get_mut("metadata") {
            metadata.retain(|key, _| !key.starts_with("_nats."));
        }
        let mut stream = Self { prefix: format!("{}: ", path.display()), ..Self::default() };
        // To NATS an empty value is the default. That covers the options of newer servers too.
        for (key, value) in options.into_iter().filter(|(_, value)| !is_empty(value)) {
            stream.set(&key, value).map_err(|why| invalid(format!("{key}: {why}")))?;
        }
        stream.replicas_in_json = stream.options.remove("num_replicas").and_then(|n| n.as_i64());
        if let Some(name) = stream.options.get("name").cloned() {
            stream.options.entry("subjects").or_insert(json!([name]));
        }
        Ok(stream)
    }

    /// Sets an option from its TOML form, in which sizes and durations have units.
    pub(super) fn set_from_toml(&mut self, key: &str, value: Value) -> Result<(), String> {
        let value = match kind(key) {
            Some(Kind::Size) => units::size(&value)?.into(),
            Some(Kind::Count) => units::count(&value)?.into(),
            Some(Kind::Duration) => match (value.as_str(), value.as_i64()) {
                (Some("-1"), _) | (_, Some(-1)) if key == "max_age" => 0.into(),
                (Some(text), _) => nanoseconds(text.parse()?).into(),
                (_, Some(0)) => value,
                _ => return Err(format!("found {value}, expected a duration such as \"7d\"")),
            },
            _ => value,
        };
        self.set(key, value)
    }

    fn set(&mut self, key: &str, value: Value) -> Result<(), String> {
        match kind(key) {
            None => Err("unknown or unsupported stream option".into()),
            Some(Kind::Unsupported(default)) => {
                let is_default = serde_json::from_str(default).is_ok_and(|one: Value| one == value);
                if is_default || is_empty(&value) {
                    return Ok(());
                }
                Err(format!("found {value}, which is not supported; expected {default}"))
            }
            Some(_) => {
                let option = Options::from_iter([(key.to_owned(), value)]);
                to_config(&option)?;
                self.options.extend(option);
                Ok(())
            }
        }
    }

    pub(super) fn error(&self, key: &str, why: impl std::fmt::Display) -> SettingsError {
        SettingsError::field(format!("{}{key}", self.prefix), why)
    }

    /// The options that were set, over NATS's defaults.
    pub(super) fn unchecked(&self) -> Result<StreamConfig, SettingsError> {
        for (key, expected) in [("name", "the stream's name"), ("subjects", "a list of subjects")] {
            if !self.options.contains_key(key) {
                return Err(self.error(key, format!("missing, expected {expected}")));
            }
        }
        to_config(&self.options).map_err(|why| self.error("options", why))
    }

    /// Validates the options of a stream with this many initial members.
    pub(super) fn config(&self, members: usize) -> Result<StreamConfig, SettingsError> {
        let mut config = self.unchecked()?;
        for (key, limit) in [
            ("max_msgs", config.max_msgs),
            ("max_bytes", config.max_bytes),
            ("max_msgs_per_subject", config.max_msgs_per_subject),
        ] {
            if limit < 1 && limit != -1 {
                let why = format!("found {limit}, expected at least 1, or -1 for no limit");
                return Err(self.error(key, why));
            }
        }
        config.num_replicas = self.replicas(&config, members)?;
        // The nats CLI enables this by default. Clients that saw it would send direct gets, which
        // nodes do not answer.
        config.allow_direct = false;
        check_config(&config).map_err(|found| self.error(&found.field, found.why))?;
        let checked = check_as_nats_server(&self.options).map_err(|why| {
            let keys = self.options.keys().filter(|key| {
                let mut without = self.options.clone();
                without.remove(*key);
                check_as_nats_server(&without).err().as_ref() != Some(&why)
            });
            self.error(&keys.cloned().collect::<Vec<_>>().join(" and "), &why)
        })?;
        if config.deny_purge && !checked.deny_purge {
            let why = "cannot be combined with allow_msg_schedules or subject_delete_marker_ttl, \
                       which need rollups";
            return Err(self.error("deny_purge", why));
        }
        if config.max_age > 0 {
            config.duplicate_window = checked.duplicate_window;
        }
        if config.sealed {
            // Sealing is an update in NATS, and overrides the options that would remove messages.
            check_update(&config.clone(), &mut config)
                .map_err(|error| self.error("sealed", error.description))?;
        }
        Ok(config)
    }

    /// The number of replicas, which always equals the number of members.
    fn replicas(&self, config: &StreamConfig, members: usize) -> Result<i64, SettingsError> {
        let members = i64::try_from(members).unwrap_or(i64::MAX);
        let rule = "one replica on each of its `servers`, or on every peer if those are omitted";
        if self.options.contains_key("num_replicas") {
            if config.num_replicas != members {
                let found = config.num_replicas;
                let why = format!("found {found}, expected {members}: a stream has {rule}");
                return Err(self.error("num_replicas", why));
            }
        } else if let Some(found) = self.replicas_in_json.filter(|found| *found != members) {
            tracing::warn!(
                target: LOG, "stream {:?}: num_replicas is {members}, not {found} as in its JSON file: a stream \
                 has {rule}",
                config.name
            );
        }
        Ok(members)
    }
}

fn nanoseconds(Span(duration): Span) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Whether a value is Go's zero value, or an object of such values.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(set) => !set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

fn to_config(options: &Options) -> Result<StreamConfig, String> {
    let mut config = json!(StreamConfig::new("", []));
    for (key, value) in options {
        config[key] = value.clone();
    }
    serde_json::from_value(config).map_err(|error| error.to_string())
}

/// Applies nats-server's rules, and returns the options with the defaults that follow from them.
///
/// Nodes have always accepted more than nats-server in names, subjects, the number of replicas and
/// short duplicate windows, so those are left out.
fn check_as_nats_server(options: &Options) -> Result<StreamConfig, String> {
    let mut config = to_config(options)?;
    (config.name, config.subjects, config.num_replicas) = ("S".into(), Vec::new(), 1);
    if config.max_age == 0 || !options.contains_key("duplicate_window") {
        config.duplicate_window = 0;
    }
    check_stream(&mut config, false).map_err(|error| error.description.to_string())?;
    Ok(config)
}
