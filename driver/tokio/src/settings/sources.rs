//! Combines a settings file with the values that override it.

use std::path::{Path, PathBuf};

use super::file::read_stream;
use super::{
    JetStream, RawSettings, ServerConfig, SettingsError, Stream, invalid_field, resolve_path,
};
use crate::transport::nats::NatsAccess;

/// A settings file and the values that override it, as the flags of `jetwake node` do.
// New keys belong here, because `RawSettings` is exhaustive.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Sources {
    /// A settings file in TOML, or one stream in NATS's JSON.
    pub file: Option<PathBuf>,
    /// Combined with the file as by [`RawSettings::or`].
    pub overrides: RawSettings,
    /// Files with one stream each in NATS's JSON. They count as streams of `overrides`.
    pub stream_files: Vec<PathBuf>,
    /// Replaces [`ServerConfig::http`].
    pub http: Option<String>,
    /// Runs the meta group, whether the file asks for it or not.
    pub jetstream: bool,
    /// Sets [`JetStream::joins`].
    pub joins: bool,
    /// Replaces [`JetStream::tags`], unless it is empty.
    pub tags: Vec<String>,
    /// Replaces [`ServerConfig::nats_leaf`].
    pub nats_leaf: Option<NatsAccess>,
    /// Replaces the JetStream domain of `nats_leaf` or `nats_clients`.
    pub domain: Option<String>,
    /// Credentials and TLS files for every NATS connection of the file. Its other fields are unused.
    pub nats_login: NatsAccess,
    /// Replaces the section `[encryption]`.
    pub encryption: Option<crate::disk::KeySources>,
    /// The streams that have been read or converted. They replace those of `overrides`.
    pub(super) streams: Vec<Stream>,
    /// The section `[jetstream]`.
    pub(super) meta: Option<JetStream>,
    pub(super) nats_system: Option<NatsAccess>,
    /// Whether the source is one stream in JSON, which other sources add to instead of replacing it.
    pub(super) is_json: bool,
}

impl Sources {
    /// Reads the files, applies the overrides, and validates the result.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn load(&self) -> Result<ServerConfig, SettingsError> {
        let (here, mut all) = (Path::new(""), self.clone());
        let read = |path| Self::read(&resolve_path("config", here, path)?);
        let file = self.file.as_deref().map(read).transpose()?.unwrap_or_default();
        all.resolve_paths(here)?;
        all.streams = Stream::take_all(&mut all.overrides);
        for path in &self.stream_files {
            all.streams.push(read_stream(&resolve_path("stream", here, path)?)?);
        }
        if all.streams.is_empty() || file.is_json {
            all.streams.extend(file.streams);
        }
        all.overrides = all.overrides.or(file.overrides);
        (all.http, all.nats_leaf) = (all.http.or(file.http), all.nats_leaf.or(file.nats_leaf));
        (all.encryption, all.nats_system) = (all.encryption.or(file.encryption), file.nats_system);
        all.meta = file.meta.or_else(|| self.jetstream.then(JetStream::default));
        if let Some(meta) = &mut all.meta {
            meta.joins |= self.joins;
            if !self.tags.is_empty() {
                meta.tags.clone_from(&self.tags);
            }
        } else if self.joins || !self.tags.is_empty() {
            return invalid_field("jetstream", "missing, but joins or tags are set");
        }
        all.override_nats()?;
        all.validate()
    }

    /// The NATS connections by their keys: for peers, for clients, and as a leaf.
    pub(super) const fn connections(&mut self) -> [(&'static str, Option<&mut NatsAccess>); 3] {
        #[cfg(feature = "nats")]
        let (peers, clients) = (self.overrides.nats.as_mut(), self.overrides.nats_clients.as_mut());
        #[cfg(not(feature = "nats"))]
        let (peers, clients) = (None, None);
        [("nats", peers), ("nats_clients", clients), ("nats_leaf", self.nats_leaf.as_mut())]
    }

    /// Applies the login to every NATS connection, and the domain to the one that serves clients.
    fn override_nats(&mut self) -> Result<(), SettingsError> {
        let mut login = self.nats_login.clone();
        for path in login.paths() {
            *path = resolve_path("nats", Path::new(""), path)?;
        }
        let mut is_used = login == NatsAccess::default();
        for access in self.connections().into_iter().filter_map(|(_, access)| access) {
            override_login(access, login.clone());
            is_used = true;
        }
        if !is_used {
            tracing::warn!(
                target: crate::LOG,
                "--user, --password, --creds, --nkey, --server-ca and --server-certificate have no \
                 effect, because the node connects to no NATS server"
            );
        }
        let Some(domain) = self.domain.take() else { return Ok(()) };
        let [_, (_, clients), (_, leaf)] = self.connections();
        let unused =
            || SettingsError::field("domain", "found no nats_leaf or nats_clients to use it");
        leaf.or(clients).ok_or_else(unused)?.domain = Some(domain);
        Ok(())
    }
}

/// Replaces the credentials and TLS files that `login` has.
fn override_login(access: &mut NatsAccess, login: NatsAccess) {
    // These are one choice: a credentials file would otherwise take precedence over `--user`.
    if login.credentials.is_some() || login.nkey.is_some() || login.user.is_some() {
        (access.credentials, access.nkey, access.user) =
            (login.credentials, login.nkey, login.user);
    }
    access.password = login.password.or(access.password.take());
    access.ca = login.ca.or(access.ca.take());
    access.certificate = login.certificate.or(access.certificate.take());
    access.key = login.key.or(access.key.take());
}
