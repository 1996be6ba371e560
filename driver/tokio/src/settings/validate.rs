//! Validates the combined settings. A file, flags and [`RawSettings`](super::RawSettings) all end here.

use super::{
    ServerConfig, SettingsError, Sources, check_address, groups, invalid_field, nats_clients,
};

impl Sources {
    pub(super) fn validate(self) -> Result<ServerConfig, SettingsError> {
        let is_idle = self.streams.is_empty() && self.meta.is_none();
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
        let Self { overrides: raw, streams, http, meta: jetstream, nats_leaf, nats_system, .. } =
            self;
        #[cfg(feature = "nats")]
        let clients = raw.nats_clients.clone();
        let mut settings = raw.without_streams()?;
        settings.groups = groups::groups(&streams, &settings)?;
        #[cfg(feature = "nats")]
        if let Some(access) = clients {
            if nats_leaf.is_some() {
                return invalid_field("nats_leaf", "cannot be combined with nats_clients");
            }
            let service = nats_clients::service("nats_clients", access, &streams, &settings)?;
            settings.nats_clients = Some(service);
        }
        if let Some(jetstream) = &jetstream {
            let checked = jetstream.group(&settings, false);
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
        let rest = ServerConfig::from(settings);
        Ok(ServerConfig {
            http,
            jetstream,
            nats_leaf,
            nats_system,
            encryption,
            leaf_streams,
            ..rest
        })
    }
}
