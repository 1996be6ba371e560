//! Reads a settings file in TOML, or a stream's configuration in NATS's JSON.

use std::fmt::Display;
use std::ops::Range;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue, Deserializer, ValueDeserializer};

use super::stream::{Stream, toml_keys};
use super::{JetStream, RawSettings, SettingsError, invalid_field, resolve_path};
use crate::disk::KeySources;
use crate::text::read_file;
use crate::transport::nats::NatsAccess;

const NO_LEAF_MODE: &str = "the leaf mode was removed: run `jetwake serve` or `jetwake_serve::Server` as a \
                            leaf node of the NATS server, as docs/procedures/from-node.md describes";

/// The contents of a settings file, before validation.
#[derive(Default)]
pub(super) struct SettingsFile {
    /// All keys that have no field of their own here.
    pub(super) raw: RawSettings,
    pub(super) streams: Vec<Stream>,
    pub(super) http: Option<String>,
    pub(super) jetstream: Option<JetStream>,
    pub(super) nats_system: Option<NatsAccess>,
    pub(super) encryption: Option<KeySources>,
}

impl SettingsFile {
    /// Reads a file. Relative paths in it start at its directory.
    pub(super) fn read(path: &Path) -> Result<Self, SettingsError> {
        Toml { path, base: path.parent().unwrap_or(Path::new("")), text: &read_text(path)? }.parse()
    }
}

/// Reads the JSON that `nats stream add --output` writes.
fn read_stream(path: &Path) -> Result<Stream, SettingsError> {
    Stream::from_json(path, &read_text(path)?)
}

fn read_text(path: &Path) -> Result<String, SettingsError> {
    read_file(path).map_err(|why| SettingsError::Unreadable { path: path.to_owned(), why })
}

/// A TOML document. Its errors give line and column but never the line, which may hold a password.
struct Toml<'a> {
    path: &'a Path,
    /// The directory at which relative paths start.
    base: &'a Path,
    text: &'a str,
}

impl Toml<'_> {
    fn parse(&self) -> Result<SettingsFile, SettingsError> {
        let mut document = DeTable::parse(self.text).map_err(|error| self.invalid(error))?;
        let (root, mut file) = (document.get_mut(), SettingsFile::default());
        if root.contains_key("nats_leaf") {
            return invalid_field("nats_leaf", NO_LEAF_MODE);
        }
        file.http = root.remove("http").map(|value| self.value(value)).transpose()?;
        let streams = root.remove("stream").map(|value| self.streams(value)).transpose()?;
        let lists =
            ["nats", "nats_clients", "nats_system", "jetstream"].map(|name| (name, "servers"));
        for (section, key) in lists.into_iter().chain([("jetstream", "tags")]) {
            if let Some(DeValue::Table(table)) = root.get_mut(section).map(Spanned::get_mut)
                && let Some(list) = table.get_mut(key)
            {
                string_to_list(list);
            }
        }
        let jetstream = root.remove("jetstream").map(|value| self.jetstream(value)).transpose()?;
        file.nats_system =
            root.remove("nats_system").map(|value| self.access(value)).transpose()?;
        file.encryption = root.remove("encryption").map(|value| self.value(value)).transpose()?;
        file.raw = RawSettings::deserialize(Deserializer::from(document))
            .map_err(|error| self.invalid(error))?;
        (file.streams, file.jetstream) = (streams.unwrap_or_default(), jetstream.flatten());
        file.resolve_paths(self.base)?;
        Ok(file)
    }

    /// Reads `true`, `false` or a section.
    fn jetstream(&self, value: Spanned<DeValue<'_>>) -> Result<Option<JetStream>, SettingsError> {
        match value.get_ref() {
            DeValue::Boolean(enabled) => Ok(enabled.then(JetStream::default)),
            DeValue::Table(table) if table.contains_key("accounts") => {
                invalid_field("jetstream.accounts", NO_LEAF_MODE)
            }
            DeValue::Table(_) => self.value(value).map(Some),
            _ => Err(self.at(value.span(), "jetstream: expected true, false or a section")),
        }
    }

    /// Reads a URL, a list of URLs or a section.
    fn access(&self, mut value: Spanned<DeValue<'_>>) -> Result<NatsAccess, SettingsError> {
        string_to_list(&mut value);
        match value.get_ref() {
            DeValue::Array(_) => {
                Ok(NatsAccess { servers: self.value(value)?, ..Default::default() })
            }
            _ => self.value(value),
        }
    }

    fn streams(&self, value: Spanned<DeValue<'_>>) -> Result<Vec<Stream>, SettingsError> {
        let span = value.span();
        let expected = || self.at(span.clone(), "stream: expected [[stream]] sections");
        let DeValue::Array(tables) = value.into_inner() else { return Err(expected()) };
        let stream = |(place, table): (usize, Spanned<DeValue<'_>>)| match table.into_inner() {
            DeValue::Table(table) => self.stream(place, table),
            _ => Err(expected()),
        };
        tables.into_iter().enumerate().map(stream).collect()
    }

    fn stream(&self, place: usize, mut table: DeTable<'_>) -> Result<Stream, SettingsError> {
        let prefix = format!("stream[{place}].");
        let mut stream = match table.remove("file") {
            Some(file) => {
                let file: String = self.value(file)?;
                read_stream(&resolve_path(&format!("{prefix}file"), self.base, file.as_ref())?)?
            }
            None => Stream::default(),
        };
        for (key, mut value) in table {
            let (span, key) = (key.span(), key.into_inner());
            if !toml_keys().any(|known| known == key) {
                let known = toml_keys().collect::<Vec<_>>().join(", ");
                let why = format!("{prefix}{key}: unknown field, expected one of {known}");
                return Err(self.at(span, why));
            }
            match &*key {
                "joins" => stream.joins = self.value(value)?,
                "servers" => {
                    string_to_list(&mut value);
                    stream.servers = self.value(value)?;
                }
                _ => stream
                    .set_from_toml(&key, self.value::<Value>(value)?)
                    .map_err(|why| self.at(span, format!("{prefix}{key}: {why}")))?,
            }
        }
        stream.prefix = prefix;
        Ok(stream)
    }

    fn value<'de, T: Deserialize<'de>>(
        &self,
        value: Spanned<DeValue<'de>>,
    ) -> Result<T, SettingsError> {
        T::deserialize(ValueDeserializer::from(value)).map_err(|error| self.invalid(error))
    }

    fn invalid(&self, mut error: toml::de::Error) -> SettingsError {
        // Without its input, the error prints the key in place of the source line.
        error.set_input(None);
        let text = error.to_string();
        let key = text.strip_prefix(error.message()).unwrap_or_default().trim();
        let why = format!("{} {key}", without_value(error.message()));
        self.at(error.span().unwrap_or_default(), why.trim_end())
    }

    fn at(&self, span: Range<usize>, why: impl Display) -> SettingsError {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        let why = format!("TOML parse error at line {line}, column {column}: {why}");
        SettingsError::file(self.path, why)
    }
}

/// Removes the value from serde's "invalid type: integer `1234`, expected a string": it may be a
/// password without quotes.
fn without_value(message: &str) -> String {
    let parts = message.rsplit_once(", expected ").filter(|_| message.starts_with("invalid type"));
    let Some((found, expected)) = parts else { return message.to_owned() };
    let found = found.split(['`', '"']).next().unwrap_or_default().trim_end();
    format!("{found}, expected {expected}")
}

/// Turns a string into a list of that string.
fn string_to_list(value: &mut Spanned<DeValue<'_>>) {
    if value.get_ref().is_str() {
        *value.get_mut() = DeValue::Array(DeArray::from_iter([value.clone()]));
    }
}
