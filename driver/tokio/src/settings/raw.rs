//! The required settings of a server, as a struct literal.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::check::{self, required};
use super::{ServerConfig, SettingsError};
use crate::transport::tls::TlsFiles;

/// The settings that every server needs, for a struct literal. [`ServerConfig`] describes the fields, and
/// has all others.
///
/// ```
/// use jetwake_tokio::settings::RawSettings;
///
/// let settings = RawSettings {
///     name: Some("n1".into()),
///     listen: Some("127.0.0.1:4101".into()),
///     dir: Some("data".into()),
///     insecure_plaintext: true,
///     ..RawSettings::default()
/// };
/// assert_eq!(settings.without_streams()?.cluster, "jetwake");
/// # Ok::<(), jetwake_tokio::settings::SettingsError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawSettings {
    /// The server's name. Required.
    pub name: Option<String>,
    /// The address to listen on. Required.
    pub listen: Option<String>,
    /// The data directory. Required.
    pub dir: Option<PathBuf>,
    /// The other servers' addresses, by name.
    pub peers: BTreeMap<String, String>,
    /// The CA, certificate and key files. Required unless `insecure_plaintext` is set.
    pub tls: Option<TlsFiles>,
    /// Whether to use plain TCP instead of TLS.
    pub insecure_plaintext: bool,
}

impl RawSettings {
    /// Validates the settings. The result has no streams, and the defaults of all other settings.
    ///
    /// # Errors
    /// [`SettingsError`] names the field.
    pub fn without_streams(self) -> Result<ServerConfig, SettingsError> {
        let Self { name, listen, dir, peers, tls, insecure_plaintext } = self;
        let config =
            ServerConfig { peers, tls, insecure_plaintext, ..required(name, listen, dir)? };
        let config = config.without_own_address();
        check::check(&config)?;
        Ok(config)
    }
}
