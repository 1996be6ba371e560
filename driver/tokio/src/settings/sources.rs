//! Combines a settings file with the values that override it.

use std::path::{Path, PathBuf};

use super::file::read_stream;
use super::{
    Draft, JetStream, RawSettings, ServerConfig, SettingsError, invalid_field, resolve_path,
};
use crate::transport::nats::NatsAccess;

/// A settings file and the values that override it, as the flags of `jetwake node` do.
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
}

impl Sources {
    /// Reads the files, applies the overrides, and validates the result.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn load(&self) -> Result<ServerConfig, SettingsError> {
        let here = Path::new("");
        let file = match &self.file {
            Some(path) => Draft::read(&resolve_path("config", here, path)?)?,
            None => Draft::default(),
        };
        let (http, nats_leaf) = (self.http.clone(), self.nats_leaf.clone());
        let mut overrides = Draft { http, nats_leaf, ..self.overrides.clone().into() };
        overrides.encryption.clone_from(&self.encryption);
        overrides.resolve_paths(here)?;
        for path in &self.stream_files {
            overrides.streams.push(read_stream(&resolve_path("stream", here, path)?)?);
        }
        let mut draft = overrides.or(file);
        draft.jetstream = self.jetstream(draft.jetstream)?;
        self.override_nats(&mut draft)?;
        draft.validate()
    }

    fn jetstream(&self, in_file: Option<JetStream>) -> Result<Option<JetStream>, SettingsError> {
        let Some(mut jetstream) = in_file.or_else(|| self.jetstream.then(JetStream::default))
        else {
            if self.joins || !self.tags.is_empty() {
                return invalid_field("jetstream", "missing, but joins or tags are set");
            }
            return Ok(None);
        };
        jetstream.joins |= self.joins;
        if !self.tags.is_empty() {
            jetstream.tags.clone_from(&self.tags);
        }
        Ok(Some(jetstream))
    }

    /// Applies the login to every NATS connection, and the domain to the one that serves clients.
    fn override_nats(&self, draft: &mut Draft) -> Result<(), SettingsError> {
        let mut login = self.nats_login.clone();
        for path in login.paths() {
            *path = resolve_path("nats", Path::new(""), path)?;
        }
        let mut is_used = login == NatsAccess::default();
        for access in draft.connections().into_iter().filter_map(|(_, access)| access) {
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
        let [_, (_, clients), (_, leaf)] = draft.connections();
        match (leaf, clients, &self.domain) {
            (Some(_), Some(_), _) => {
                return invalid_field("nats_leaf", "cannot be combined with nats_clients");
            }
            (None, None, Some(_)) => {
                return invalid_field("domain", "found no nats_leaf or nats_clients to use it");
            }
            (Some(access), _, Some(domain)) | (_, Some(access), Some(domain)) => {
                access.domain = Some(domain.clone());
            }
            (.., None) => {}
        }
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
