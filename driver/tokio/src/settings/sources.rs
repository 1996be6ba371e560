//! Combines a settings file with the values that override it.

use std::path::{Path, PathBuf};

use super::file::{File, read_stream};
use super::{
    JetStream, RawSettings, ServerConfig, SettingsError, check_address, invalid_field, resolve_path,
};
#[cfg(feature = "nats")]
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
    #[cfg(feature = "nats")]
    pub nats_leaf: Option<NatsAccess>,
    /// Replaces the JetStream domain of `nats_leaf` or `nats_clients`.
    #[cfg(feature = "nats")]
    pub domain: Option<String>,
    /// Credentials and TLS files for every NATS connection of the file. Its other fields are unused.
    #[cfg(feature = "nats")]
    pub nats_login: NatsAccess,
}

impl Sources {
    /// Reads the files, applies the overrides, and validates the result.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn load(&self) -> Result<ServerConfig, SettingsError> {
        let here = Path::new("");
        let file = match &self.file {
            Some(path) => File::read(&resolve_path("config", here, path)?)?,
            None => File::default(),
        };
        let mut overrides = self.overrides.clone();
        overrides.resolve_paths(here)?;
        let mut streams = overrides.take_streams();
        for path in &self.stream_files {
            streams.push(read_stream(&resolve_path("stream", here, path)?)?);
        }
        if streams.is_empty() || file.is_json {
            streams.extend(file.streams);
        }
        let jetstream = self.jetstream(file.jetstream)?;
        let raw = overrides.or(file.raw);
        #[cfg(feature = "nats")]
        let (raw, nats_leaf) = self.nats_clients(raw, file.nats_leaf)?;
        let mut config = ServerConfig::from(raw.with_streams(&streams, jetstream.is_some())?);
        if let Some(jetstream) = &jetstream {
            let checked = jetstream.group(&config.settings);
            checked.map_err(|error| SettingsError::field(error.field, error.why))?;
        }
        config.jetstream = jetstream;
        config.http = self.http.clone().or(file.http);
        config.http.iter().try_for_each(|address| check_address("http", address))?;
        #[cfg(feature = "nats")]
        if let Some(access) = nats_leaf {
            let leaf =
                super::nats_clients::service("nats_leaf", access, &streams, &config.settings)?;
            (config.nats_leaf, config.leaf_streams) = (Some(leaf.access), leaf.streams);
        }
        Ok(config)
    }

    fn jetstream(&self, in_file: Option<JetStream>) -> Result<Option<JetStream>, SettingsError> {
        let Some(mut jetstream) = in_file.or_else(|| self.jetstream.then(JetStream::default))
        else {
            return match self.joins || !self.tags.is_empty() {
                true => invalid_field("jetstream", "missing, but joins or tags are set"),
                false => Ok(None),
            };
        };
        jetstream.joins |= self.joins;
        if !self.tags.is_empty() {
            jetstream.tags.clone_from(&self.tags);
        }
        Ok(Some(jetstream))
    }

    /// Selects the connection that serves NATS clients, and sets its domain. Returns the settings
    /// and the leaf connection.
    #[cfg(feature = "nats")]
    fn nats_clients(
        &self,
        mut raw: RawSettings,
        leaf_in_file: Option<NatsAccess>,
    ) -> Result<(RawSettings, Option<NatsAccess>), SettingsError> {
        let mut leaf = self.nats_leaf.clone();
        super::paths::resolve_access("nats_leaf", Path::new(""), leaf.as_mut())?;
        let mut leaf = leaf.or(leaf_in_file);
        let mut login = self.nats_login.clone();
        super::paths::resolve_access("nats", Path::new(""), Some(&mut login))?;
        let mut is_used = login == NatsAccess::default();
        for access in [&mut leaf, &mut raw.nats, &mut raw.nats_clients].into_iter().flatten() {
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
        match (&mut leaf, &mut raw.nats_clients, &self.domain) {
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
        Ok((raw, leaf))
    }
}

/// Replaces the credentials and TLS files that `login` has.
#[cfg(feature = "nats")]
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
