//! Reads the keys of a settings file into a [`ServerConfig`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

use super::check::{check, required};
use super::document::{Document, Item, Root, string_to_list, string_to_list_in};
use super::limits::{set_limit, set_timer};
use super::paths::resolve_path;
use super::stream::{Stream, toml_keys};
use super::{JetStream, ServerConfig, SettingsError, Span, groups, invalid_field};
use crate::disk::{DiskError, Encryption, KeySources};
use crate::text::read_file;
use crate::transport::PeerTransport;
use crate::transport::nats::NatsAccess;
use crate::transport::tls::TlsFiles;

const NO_LEAF_MODE: &str = "the leaf mode was removed: run `jetwake serve` or `jetwake_serve::Server` as a \
                            leaf node of the NATS server, as docs/procedures/from-node.md describes";

/// The values of the key `transport`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum TransportName {
    #[default]
    Tcp,
    #[cfg(feature = "nats")]
    Nats,
}

/// Reads and validates a file.
pub(super) fn read(path: &Path) -> Result<ServerConfig, SettingsError> {
    let document = Document { path, text: &read_text(path)? };
    let base = path.parent().unwrap_or(Path::new(""));
    Reader { document, root: document.parse()?, base }.read()
}

fn read_text(path: &Path) -> Result<String, SettingsError> {
    read_file(path).map_err(|why| SettingsError::Unreadable { path: path.to_owned(), why })
}

/// Reads the keys of a data directory.
///
/// # Errors
/// [`SettingsError`] names the file or the variable.
pub fn read_keys(keys: &KeySources) -> Result<Encryption, SettingsError> {
    keys.read().map_err(|error| match error {
        DiskError::Key { origin, why } => SettingsError::field(origin, why),
        other => SettingsError::field("encryption", other),
    })
}

struct Reader<'a> {
    document: Document<'a>,
    root: Root<'a>,
    /// The directory at which relative paths start.
    base: &'a Path,
}

impl<'a> Reader<'a> {
    fn read(mut self) -> Result<ServerConfig, SettingsError> {
        if self.root.has("nats_leaf") {
            return invalid_field("nats_leaf", NO_LEAF_MODE);
        }
        // A misspelt key is reported as unknown, not as missing, so these are required last.
        let name = self.root.get("name")?;
        let listen = self.root.get("listen")?;
        let dir = self.root.get("dir")?;
        let mut config = ServerConfig::new("", "", "");
        self.root.set("cluster", &mut config.cluster)?;
        self.root.set("http", &mut config.http)?;
        self.root.set("peers", &mut config.peers)?;
        self.root.set("insecure_plaintext", &mut config.insecure_plaintext)?;
        self.root.set("seed", &mut config.seed)?;
        config.tls = self.tls()?;
        config.transport = self.transport()?;
        config.jetstream = self.jetstream()?;
        config.nats_system = self.system_login()?;
        config.encryption = self.encryption()?;
        self.timers_and_limits(&mut config)?;
        let streams = self.streams()?;
        #[cfg(feature = "nats")]
        let clients = self.nats_section("nats_clients")?;
        self.root.finish()?;
        let ServerConfig { name, listen, dir, .. } = required(name, listen, dir)?;
        let dir = resolve_path("dir", self.base, &dir)?;

        let mut config = ServerConfig { name, listen, dir, ..config }.without_own_address();
        check(&config)?;
        config.groups = groups::groups(&streams, &config)?;
        #[cfg(feature = "nats")]
        if let Some(access) = clients {
            config.nats_clients = Some(super::nats_clients::service(access, &streams, &config)?);
        }
        if let Some(jetstream) = &config.jetstream {
            jetstream.group(&config)?;
        }
        Ok(config)
    }

    fn resolve(&self, field: &str, path: &mut PathBuf) -> Result<(), SettingsError> {
        *path = resolve_path(field, self.base, path)?;
        Ok(())
    }

    fn tls(&mut self) -> Result<Option<TlsFiles>, SettingsError> {
        let Some(mut tls) = self.root.get::<TlsFiles>("tls")? else { return Ok(None) };
        self.resolve("tls.ca", &mut tls.ca)?;
        self.resolve("tls.certificate", &mut tls.certificate)?;
        self.resolve("tls.key", &mut tls.key)?;
        Ok(Some(tls))
    }

    fn encryption(&mut self) -> Result<Option<Encryption>, SettingsError> {
        let Some(mut keys) = self.root.get::<KeySources>("encryption")? else { return Ok(None) };
        for file in keys.key_file.iter_mut().chain(&mut keys.previous_key_file) {
            self.resolve("encryption", file)?;
        }
        read_keys(&keys).map(Some)
    }

    /// Reads `transport` and `[nats]`, which must agree.
    fn transport(&mut self) -> Result<PeerTransport, SettingsError> {
        let name: TransportName = self.root.get("transport")?.unwrap_or_default();
        let access = if cfg!(feature = "nats") { self.nats_section("nats")? } else { None };
        match (name, access) {
            (TransportName::Tcp, None) => Ok(PeerTransport::Direct),
            (TransportName::Tcp, Some(_)) => {
                invalid_field("nats", "found a NATS server, but transport is not \"nats\"")
            }
            #[cfg(feature = "nats")]
            (TransportName::Nats, Some(access)) if !access.servers.is_empty() => {
                Ok(PeerTransport::Nats(Box::new(access)))
            }
            #[cfg(feature = "nats")]
            (TransportName::Nats, _) => invalid_field(
                "nats.servers",
                "missing, expected URLs such as \"nats://127.0.0.1:4222\"",
            ),
        }
    }

    fn nats_section(&mut self, key: &'static str) -> Result<Option<NatsAccess>, SettingsError> {
        self.root.item(key).map(|section| self.access(key, section)).transpose()
    }

    /// Reads a URL, a list of URLs or a section.
    fn system_login(&mut self) -> Result<Option<NatsAccess>, SettingsError> {
        const KEY: &str = "nats_system";
        let Some(mut item) = self.root.item(KEY) else { return Ok(None) };
        string_to_list(&mut item);
        if item.get_ref().is_array() {
            let servers = self.document.value(KEY, item)?;
            return Ok(Some(NatsAccess { servers, ..NatsAccess::default() }));
        }
        self.access(KEY, item).map(Some)
    }

    fn access(&self, key: &str, mut section: Item<'a>) -> Result<NatsAccess, SettingsError> {
        string_to_list_in(&mut section, "servers");
        let mut access: NatsAccess = self.document.value(key, section)?;
        for path in access.paths() {
            self.resolve(key, path)?;
        }
        Ok(access)
    }

    /// Reads `true`, `false` or a section.
    fn jetstream(&mut self) -> Result<Option<JetStream>, SettingsError> {
        let Some(mut item) = self.root.item("jetstream") else { return Ok(None) };
        string_to_list_in(&mut item, "servers");
        string_to_list_in(&mut item, "tags");
        match item.get_ref() {
            DeValue::Boolean(enabled) => Ok(enabled.then(JetStream::default)),
            DeValue::Table(table) if table.contains_key("accounts") => {
                invalid_field("jetstream.accounts", NO_LEAF_MODE)
            }
            DeValue::Table(_) => self.document.value("jetstream", item).map(Some),
            _ => {
                let why = "jetstream: expected true, false or a section";
                Err(self.document.error_at(item.span(), why))
            }
        }
    }

    fn timers_and_limits(&mut self, config: &mut ServerConfig) -> Result<(), SettingsError> {
        let timers: BTreeMap<String, Span> = self.root.get("timers")?.unwrap_or_default();
        for (name, span) in timers {
            set_timer(&mut config.timers, &name, span)?;
        }
        let limits: BTreeMap<String, Value> = self.root.get("limits")?.unwrap_or_default();
        for (name, value) in limits {
            set_limit(&mut config.limits, &name, &value)?;
        }
        Ok(())
    }

    fn streams(&mut self) -> Result<Vec<Stream>, SettingsError> {
        let Some(item) = self.root.item("stream") else { return Ok(Vec::new()) };
        let span = item.span();
        let expected =
            || self.document.error_at(span.clone(), "stream: expected [[stream]] sections");
        let DeValue::Array(sections) = item.into_inner() else { return Err(expected()) };
        let stream = |(place, section): (usize, Item<'a>)| match section.into_inner() {
            DeValue::Table(table) => self.stream(place, table),
            _ => Err(expected()),
        };
        sections.into_iter().enumerate().map(stream).collect()
    }

    fn stream(&self, place: usize, mut table: DeTable<'a>) -> Result<Stream, SettingsError> {
        let prefix = format!("stream[{place}].");
        let mut stream = match table.remove("file") {
            Some(item) => {
                let field = format!("{prefix}file");
                let mut path: PathBuf = self.document.value(&field, item)?;
                self.resolve(&field, &mut path)?;
                Stream::from_json(&path, &read_text(&path)?)?
            }
            None => Stream::default(),
        };
        for (key, mut item) in table {
            let span = key.span();
            let key = key.into_inner();
            let field = format!("{prefix}{key}");
            let invalid =
                |why: String| self.document.error_at(span.clone(), format!("{field}: {why}"));
            if !toml_keys().any(|known| known == key) {
                let known = toml_keys().collect::<Vec<_>>().join(", ");
                return Err(invalid(format!("unknown field, expected one of {known}")));
            }
            match &*key {
                "joins" => stream.joins = self.document.value(&field, item)?,
                "servers" => {
                    string_to_list(&mut item);
                    stream.servers = self.document.value(&field, item)?;
                }
                _ => stream
                    .set_from_toml(&key, self.document.value(&field, item)?)
                    .map_err(invalid)?,
            }
        }
        stream.prefix = prefix;
        Ok(stream)
    }
}
