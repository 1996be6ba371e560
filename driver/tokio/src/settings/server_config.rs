//! The complete configuration of a server, and the differences between two of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jetwake::config::{ConfigError, GroupKind};
use serde_json::{Value, json};

use super::file::{File, read_stream};
use super::stream::Stream;
use super::{RawSettings, Settings, SettingsError, check_address, resolve_path};

/// The validated configuration of a server: [`Settings`], and the options that it has no field for.
///
/// `docs/configuration.md` describes the file.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The node, its peers and its streams.
    pub settings: Settings,
    /// The host and port on which to serve `/healthz` and `/metrics`, if any.
    pub http: Option<String>,
}

impl From<Settings> for ServerConfig {
    fn from(settings: Settings) -> Self {
        Self { settings, http: None }
    }
}

impl ServerConfig {
    /// Reads and validates a settings file. Relative paths in it start at its directory.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        Self::load(Some(path), RawSettings::default(), &[])
    }

    /// Combines a settings file with `overrides`, as [`RawSettings::or`] does, and validates the
    /// result.
    ///
    /// Each of `stream_files` holds one stream in NATS's JSON and counts as a stream of
    /// `overrides`. If `file` is such a JSON file too, its stream is added to the others.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn load(
        file: Option<&Path>,
        mut overrides: RawSettings,
        stream_files: &[PathBuf],
    ) -> Result<Self, SettingsError> {
        let here = Path::new("");
        let file = match file {
            Some(path) => File::read(&resolve_path("config", here, path)?)?,
            None => File::default(),
        };
        overrides.resolve_paths(here)?;
        let mut streams = overrides.take_streams();
        for path in stream_files {
            streams.push(read_stream(&resolve_path("stream", here, path)?)?);
        }
        if streams.is_empty() || file.is_json {
            streams.extend(file.streams);
        }
        let settings = overrides.or(file.raw).with_streams(&streams)?;
        file.http.iter().try_for_each(|address| check_address("http", address))?;
        Ok(Self { settings, http: file.http })
    }

    /// Names the settings that differ in `new` and that a running server cannot change.
    pub(crate) fn needing_restart(&self, new: &Self) -> Vec<String> {
        let (old_http, new_http) = (&self.http, &new.http);
        let (old, new) = (&self.settings, &new.settings);
        let same_way = std::mem::discriminant(&old.way) == std::mem::discriminant(&new.way);
        #[cfg(feature = "nats")]
        let clients = |settings: &Settings| settings.nats_clients.clone().map(|one| one.access);
        let differences = [
            ("cluster", old.cluster != new.cluster),
            ("listen", old.listen != new.listen),
            ("http", old_http != new_http),
            ("dir", old.dir != new.dir),
            ("seed", old.seed != new.seed),
            ("insecure_plaintext", old.tls.is_some() != new.tls.is_some()),
            ("transport", !same_way),
            ("nats", same_way && old.way != new.way),
            #[cfg(feature = "nats")]
            ("nats_clients", clients(old) != clients(new)),
        ];
        let differing = differences.into_iter().filter(|(_, differs)| *differs);
        let mut names: Vec<String> = differing.map(|(name, _)| name.into()).collect();
        names.extend(differing_keys("timers", &json!(old.timers), &json!(new.timers)));
        names.extend(differing_keys("limits", &json!(old.limits), &json!(new.limits)));
        let (old, new) = (old.stream_options(), new.stream_options());
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let stream = format!("stream {name}");
            match (old.get(name), new.get(name)) {
                (Some(old), Some(new)) => names.extend(differing_keys(&stream, old, new)),
                _ => names.push(stream),
            }
        }
        names
    }
}

impl Settings {
    /// The options of each stream, by its name. The number of replicas is left out: it follows the
    /// peers if `servers` is omitted, but a group that exists takes its members from its log.
    fn stream_options(&self) -> BTreeMap<&str, Value> {
        let streams = self.groups.iter().filter_map(|group| match &group.kind {
            GroupKind::Stream(config) => {
                let mut options = json!(config);
                options["num_replicas"].take();
                Some((config.name.as_str(), options))
            }
            _ => None,
        });
        streams.collect()
    }

    /// Renames the field of an error from the core to its name in a settings file.
    pub(crate) fn name_field(&self, mut error: ConfigError) -> ConfigError {
        let renamed = || {
            let (place, field) = error.field.strip_prefix("groups[")?.split_once(']')?;
            let group = self.groups.get(place.parse::<usize>().ok()?)?;
            let GroupKind::Stream(stream) = &group.kind else { return None };
            let key = if field == ".members" { ".servers" } else { field };
            Some(format!("stream {}{}", stream.name, key.trim_start_matches(".kind")))
        };
        if let Some(field) = renamed() {
            error.field = field;
        }
        error
    }
}

impl RawSettings {
    pub(super) fn take_streams(&mut self) -> Vec<Stream> {
        self.streams.drain(..).enumerate().map(Stream::from_raw).collect()
    }
}

fn differing_keys(section: &str, old: &Value, new: &Value) -> BTreeSet<String> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(|one| one.keys());
    keys.filter(|key| old[key] != new[key]).map(|key| format!("{section}.{key}")).collect()
}
