//! Validates the settings that the core does not check.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use jetwake::config::ConfigError;
use jetwake::ids::PeerId;
use jetwake::limits::Timers;
use jetwake_net::internals::can_be_certified;

use super::ServerConfig;
use super::error::invalid;
use crate::client::has_port;
use crate::transport::PeerTransport;
use crate::transport::nats::NatsAccess;

/// Maximum bytes of a name, address or path.
const MAX_TEXT_BYTES: usize = 1024;

/// A server with the settings that have no default.
pub(super) fn required(
    name: Option<String>,
    listen: Option<String>,
    dir: Option<PathBuf>,
) -> Result<ServerConfig, ConfigError> {
    let missing = |field, what| invalid(field, format!("missing, expected {what}"));
    Ok(ServerConfig::new(
        name.ok_or_else(|| missing("name", "the name of this server"))?,
        listen.ok_or_else(|| missing("listen", "an address such as 127.0.0.1:4101"))?,
        dir.ok_or_else(|| missing("dir", "the data directory"))?,
    ))
}

/// Checks the names, addresses, security and timers of a server that is not among its own peers.
///
/// # Errors
/// [`ConfigError`] names the field.
pub fn check(config: &ServerConfig) -> Result<(), ConfigError> {
    check_text("name", &config.name)?;
    check_text("cluster", &config.cluster)?;
    check_address("listen", &config.listen)?;
    if let Some(address) = &config.http {
        check_address("http", address)?;
    }
    for (peer, address) in &config.peers {
        check_text("peers", peer)?;
        check_address(&format!("peers.{peer}"), address)?;
    }
    check_security(config)?;
    if config.transport == PeerTransport::Direct {
        check_dialable(&config.peers)?;
    }
    check_distinct(config)?;
    if let Some(access) = &config.nats_system {
        check_system_login(access)?;
    }
    check_timers(&config.timers)
}

fn server_names(config: &ServerConfig) -> impl Iterator<Item = &String> {
    std::iter::once(&config.name).chain(config.peers.keys())
}

/// Plain TCP must be requested explicitly.
fn check_security(config: &ServerConfig) -> Result<(), ConfigError> {
    match (&config.tls, config.insecure_plaintext) {
        (Some(_), true) => Err(invalid("insecure_plaintext", "cannot be combined with tls")),
        (None, true) => Ok(()),
        (None, false) => Err(invalid(
            "tls",
            "missing, expected ca, certificate and key (`jetwake certify` creates them), or \
             insecure_plaintext = true outside of all sections",
        )),
        (Some(_), false) => match server_names(config).find(|name| !can_be_certified(name)) {
            Some(name) => {
                Err(invalid("name", format!("{name:?} is not a valid name for a certificate")))
            }
            None => Ok(()),
        },
    }
}

/// Checks that every peer has a `HOST:PORT` address.
fn check_dialable(peers: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    match peers.iter().find(|(_, address)| !has_port(address)) {
        Some((peer, address)) if address.is_empty() => {
            Err(invalid("peers", format!("found no address for {peer:?}, expected HOST:PORT")))
        }
        Some((peer, address)) => {
            Err(invalid(format!("peers.{peer}"), format!("found {address:?}, expected HOST:PORT")))
        }
        None => Ok(()),
    }
}

/// Checks that every server has a name and a distinct peer ID.
fn check_distinct(config: &ServerConfig) -> Result<(), ConfigError> {
    let mut ids = BTreeMap::new();
    for name in server_names(config) {
        if name.is_empty() {
            return Err(invalid("peers", "found a server without a name"));
        }
        if let Some(other) = ids.insert(PeerId::from_name(name), name) {
            return Err(invalid("peers", format!("{name:?} and {other:?} have the same peer id")));
        }
    }
    Ok(())
}

fn check_system_login(access: &NatsAccess) -> Result<(), ConfigError> {
    if access.servers.is_empty() {
        Err(invalid("nats_system.servers", "missing, expected the URL of a NATS server"))
    } else if access.domain.is_some() || access.prefix.is_some() {
        Err(invalid("nats_system", "cannot have a domain or a prefix"))
    } else {
        Ok(())
    }
}

fn check_timers(
    &Timers { heartbeat, election_min, election_max, .. }: &Timers,
) -> Result<(), ConfigError> {
    if Duration::ZERO < heartbeat && heartbeat < election_min && election_min < election_max {
        return Ok(());
    }
    let why = format!(
        "found heartbeat {heartbeat:?}, election_min {election_min:?}, election_max \
         {election_max:?}, expected each to be longer than the one before"
    );
    Err(invalid("timers", why))
}

/// Refuses a name, address or path that later errors and log lines could not print safely.
pub(super) fn check_text(field: &str, text: &str) -> Result<(), ConfigError> {
    let why = if text.len() > MAX_TEXT_BYTES {
        format!("found {} bytes, expected at most {MAX_TEXT_BYTES}", text.len())
    } else if text.contains(char::is_control) {
        format!("found {text:?}, expected no control characters")
    } else {
        return Ok(());
    };
    Err(invalid(field, why))
}

/// Like [`check_text`], and refuses a URL with credentials.
fn check_address(field: &str, address: &str) -> Result<(), ConfigError> {
    if address.contains('@') {
        return Err(invalid(field, "found a URL with credentials, expected HOST:PORT"));
    }
    check_text(field, address)
}
