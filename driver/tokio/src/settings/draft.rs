//! The one model of settings before validation. A file, [`Sources`](super::Sources) and
//! [`RawSettings`] each become a [`Draft`], and only a draft becomes a [`ServerConfig`].

use super::{
    JetStream, RawSettings, ServerConfig, SettingsError, Stream, check_address, groups,
    invalid_field, nats_clients,
};
use crate::transport::nats::NatsAccess;

/// All settings of a server, not yet validated. New keys belong here, because [`RawSettings`] is
/// exhaustive.
#[derive(Default)]
pub(super) struct Draft {
    /// Everything that [`RawSettings`] can hold, except the streams.
    pub(super) raw: RawSettings,
    pub(super) streams: Vec<Stream>,
    pub(super) http: Option<String>,
    pub(super) jetstream: Option<JetStream>,
    pub(super) nats_leaf: Option<NatsAccess>,
    pub(super) nats_system: Option<NatsAccess>,
    pub(super) encryption: Option<crate::disk::KeySources>,
    /// Whether the source is one stream in JSON, which other sources add to instead of replacing it.
    pub(super) is_json: bool,
}

impl From<RawSettings> for Draft {
    fn from(mut raw: RawSettings) -> Self {
        let streams = raw.streams.drain(..).enumerate().map(Stream::from_raw).collect();
        Self { raw, streams, ..Self::default() }
    }
}

impl Draft {
    /// Fills unset fields from `other`, as [`RawSettings::or`] does.
    pub(super) fn or(mut self, other: Self) -> Self {
        if self.streams.is_empty() || other.is_json {
            self.streams.extend(other.streams);
        }
        Self {
            raw: self.raw.or(other.raw),
            http: self.http.or(other.http),
            jetstream: self.jetstream.or(other.jetstream),
            nats_leaf: self.nats_leaf.or(other.nats_leaf),
            nats_system: self.nats_system.or(other.nats_system),
            encryption: self.encryption.or(other.encryption),
            ..self
        }
    }

    /// The NATS connections by their keys: for peers, for clients, and as a leaf.
    pub(super) const fn connections(&mut self) -> [(&'static str, Option<&mut NatsAccess>); 3] {
        #[cfg(feature = "nats")]
        let (peers, clients) = (self.raw.nats.as_mut(), self.raw.nats_clients.as_mut());
        #[cfg(not(feature = "nats"))]
        let (peers, clients) = (None, None);
        [("nats", peers), ("nats_clients", clients), ("nats_leaf", self.nats_leaf.as_mut())]
    }

    pub(super) fn validate(self) -> Result<ServerConfig, SettingsError> {
        let is_idle = self.streams.is_empty() && self.jetstream.is_none();
        let config = self.validate_for_application()?;
        if is_idle {
            return invalid_field("stream", "missing, expected at least one stream, or jetstream");
        }
        Ok(config)
    }

    /// Like `validate`, for a server that may have only state machines.
    pub(super) fn validate_for_application(self) -> Result<ServerConfig, SettingsError> {
        let encryption = self.encryption.as_ref().map(|keys| keys.read()).transpose();
        let encryption = encryption.map_err(|error| match error {
            crate::disk::DiskError::Key { origin, why } => SettingsError::field(origin, why),
            other => SettingsError::field("encryption", other.to_string()),
        })?;
        let Self { raw, streams, http, jetstream, nats_leaf, nats_system, .. } = self;
        #[cfg(feature = "nats")]
        let clients = raw.nats_clients.clone();
        let mut settings = raw.without_streams()?;
        #[cfg(feature = "nats")]
        if clients.is_some() && nats_leaf.is_some() {
            return invalid_field("nats_leaf", "cannot be combined with nats_clients");
        }
        settings.groups = groups::groups(&streams, &settings)?;
        #[cfg(feature = "nats")]
        if let Some(access) = clients {
            let service = nats_clients::service("nats_clients", access, &streams, &settings)?;
            settings.nats_clients = Some(service);
        }
        if let Some(jetstream) = &jetstream {
            let checked = jetstream.group(&settings);
            checked.map_err(|error| SettingsError::field(error.field, error.why))?;
        }
        match &nats_system {
            Some(access) if access.servers.is_empty() => {
                return invalid_field(
                    "nats_system.servers",
                    "missing, expected the URL of a NATS server",
                );
            }
            Some(access) if access.domain.is_some() || access.prefix.is_some() => {
                return invalid_field("nats_system", "cannot have a domain or a prefix");
            }
            _ => {}
        }
        http.iter().try_for_each(|address| check_address("http", address))?;
        let leaf = |access| nats_clients::service("nats_leaf", access, &streams, &settings);
        let leaf_streams = nats_leaf.clone().map(leaf).transpose()?.map(|leaf| leaf.streams);
        let leaf_streams = leaf_streams.unwrap_or_default();
        Ok(ServerConfig {
            settings,
            http,
            jetstream,
            nats_leaf,
            nats_system,
            encryption,
            trace: None,
            leaf_streams,
        })
    }
}
