//! Validates the settings of a file, or those of a [`RawSettings`].

use super::{
    RawSettings, ServerConfig, Settings, SettingsError, SettingsFile, Stream, check_address,
    groups, invalid_field,
};
use crate::disk::{DiskError, Encryption, KeySources};
use crate::transport::nats::NatsAccess;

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

impl RawSettings {
    pub(super) fn with_streams(self, streams: &[Stream]) -> Result<Settings, SettingsError> {
        #[cfg(feature = "nats")]
        let clients = self.nats_clients.clone();
        let mut settings = self.without_streams()?;
        settings.groups = groups::groups(streams, &settings)?;
        #[cfg(feature = "nats")]
        if let Some(access) = clients {
            settings.nats_clients = Some(super::nats_clients::service(access, streams, &settings)?);
        }
        Ok(settings)
    }
}

impl SettingsFile {
    pub(super) fn validate(self) -> Result<ServerConfig, SettingsError> {
        let Self { raw, streams, http, jetstream, nats_system, encryption } = self;
        let encryption = encryption.as_ref().map(read_keys).transpose()?;
        let settings = raw.with_streams(&streams)?;
        if let Some(jetstream) = &jetstream {
            let checked = jetstream.group(&settings, false);
            checked.map_err(|error| SettingsError::field(error.field, error.why))?;
        }
        nats_system.iter().try_for_each(check_system_login)?;
        http.iter().try_for_each(|address| check_address("http", address))?;
        Ok(ServerConfig { http, jetstream, nats_system, encryption, ..settings.into() })
    }
}

fn check_system_login(access: &NatsAccess) -> Result<(), SettingsError> {
    if access.servers.is_empty() {
        invalid_field("nats_system.servers", "missing, expected the URL of a NATS server")
    } else if access.domain.is_some() || access.prefix.is_some() {
        invalid_field("nats_system", "cannot have a domain or a prefix")
    } else {
        Ok(())
    }
}
