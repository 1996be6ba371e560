//! Released ways to read settings that the program does not use. They get no new options.

use std::path::Path;
use std::time::Duration;

pub use super::{RawSettings as Given, RawStream as GivenStream, RawTransport as GivenTransport};
use super::{RawSettings, RawStream, SettingsError, Sources, Span, Stream, invalid_field};

/// The error for an option that [`RawSettings`] has no field for.
const NOT_IN_RAW_SETTINGS: &str =
    "`RawSettings` cannot hold this option: read the file with `ServerConfig::read`";

impl RawSettings {
    /// Reads a settings file without validating it. Relative paths in it start at its directory.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and the line, or an option that only
    /// [`ServerConfig::read`](super::ServerConfig::read) can read.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let file = Sources::read(path)?;
        let others = [
            ("http", file.http.is_some()),
            ("jetstream", file.meta.is_some()),
            ("nats_leaf", file.nats_leaf.is_some()),
            ("nats_system", file.nats_system.is_some()),
        ];
        if let Some((key, _)) = others.into_iter().find(|(_, is_set)| *is_set) {
            return invalid_field(key, NOT_IN_RAW_SETTINGS);
        }
        let streams = file.streams.into_iter().map(Stream::into_raw).collect::<Result<_, _>>()?;
        Ok(Self { streams, ..file.overrides })
    }
}

impl Stream {
    /// Converts to a [`RawStream`], unless that has no field for one of the options.
    fn into_raw(self) -> Result<RawStream, SettingsError> {
        let config = self.unchecked()?;
        let has = |key| self.options.contains_key(key);
        let window = Span(Duration::from_nanos(config.duplicate_window.max(0).unsigned_abs()));
        let raw = RawStream {
            name: config.name,
            subjects: config.subjects,
            subject_transform: config.subject_transform,
            duplicate_window: has("duplicate_window").then_some(window),
            max_msg_size: has("max_msg_size").then_some(config.max_msg_size),
            max_msgs: has("max_msgs").then_some(config.max_msgs),
            max_bytes: has("max_bytes").then_some(config.max_bytes),
            max_msgs_per_subject: has("max_msgs_per_subject")
                .then_some(config.max_msgs_per_subject),
            allow_atomic: config.allow_atomic,
            servers: self.servers,
            joins: self.joins,
        };
        let kept = Self::from_raw((0, raw.clone())).options;
        match self.options.keys().find(|key| !kept.contains_key(*key)) {
            Some(key) => invalid_field(format!("{}{key}", self.prefix), NOT_IN_RAW_SETTINGS),
            None => Ok(raw),
        }
    }
}
