//! Selects the transport between servers, from the `transport` key and the `[nats]` section.

use serde::Deserialize;

#[cfg(feature = "nats")]
use super::invalid_field;
use super::{RawSettings, SettingsError};
use crate::transport::PeerTransport;

/// The transport between servers, as named in the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RawTransport {
    /// Direct TCP connections.
    #[default]
    Tcp,
    /// Messages through a NATS server.
    #[cfg(feature = "nats")]
    Nats,
}

/// Checks that `transport` and `[nats]` agree, and returns the transport.
#[cfg(feature = "nats")]
pub(super) fn select(raw: &RawSettings) -> Result<PeerTransport, SettingsError> {
    match (raw.transport.unwrap_or_default(), &raw.nats) {
        (RawTransport::Tcp, None) => Ok(PeerTransport::Direct),
        (RawTransport::Tcp, Some(_)) => {
            invalid_field("nats", "found a NATS server, but transport is not \"nats\"")
        }
        (RawTransport::Nats, Some(access)) if !access.servers.is_empty() => {
            Ok(PeerTransport::Nats(Box::new(access.clone())))
        }
        (RawTransport::Nats, _) => invalid_field(
            "nats.servers",
            "missing, expected URLs such as \"nats://127.0.0.1:4222\"",
        ),
    }
}

#[cfg(not(feature = "nats"))]
#[allow(clippy::unnecessary_wraps, reason = "with the feature it can fail")]
pub(super) fn select(_: &RawSettings) -> Result<PeerTransport, SettingsError> {
    Ok(PeerTransport::Direct)
}

#[cfg(all(test, feature = "nats"))]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const FILE: &str = "name = 'n1'\nlisten = ':1'\ndir = 'd'\ninsecure_plaintext = true\n\
        stream = [{ name = 'S', subjects = ['s'] }]\npeers = { n2 = '' }\n";

    fn settings(text: &str) -> Result<Settings, String> {
        let raw: RawSettings = toml::from_str(text).map_err(|error| error.to_string())?;
        Settings::try_from(raw).map_err(|error| error.to_string())
    }

    #[test]
    fn peers_behind_a_nats_server_need_no_address() {
        let error = settings(FILE).expect_err("n2 is nowhere");
        assert!(error.contains("found no address for \"n2\""), "{error}");
        let error = settings(&format!("{FILE}transport = 'nats'")).expect_err("no server");
        assert!(error.contains("nats.servers: missing"), "{error}");
        let nats = "nats = { servers = ['nats://here'], credentials = 'a.creds' }";
        let found = settings(&format!("{FILE}{nats}\ntransport = 'nats'")).expect("valid");
        let PeerTransport::Nats(access) = found.way else { panic!("not through NATS") };
        assert_eq!(access.servers, ["nats://here"]);
        let error = settings(&format!("{FILE}{nats}").replace("''", "'a:1'")).expect_err("TCP");
        assert!(error.contains("nats: found a NATS server"), "{error}");
        let error = settings(&format!("{FILE}transport = 'pigeon'")).expect_err("no such way");
        assert!(error.contains("unknown variant `pigeon`"), "{error}");
    }
}
