//! The URL of a hub. No error and no log repeats its credentials.

use std::fmt;
use std::net::IpAddr;

use percent_encoding::percent_decode_str;

use crate::config::host_and_port;

const LEAF_PORT: u16 = 7422;
const INVALID: &str = "expected a URL such as nats://HOST:7422, tls://HOST:7422 or wss://HOST:443";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HubUrl {
    pub(crate) is_websocket: bool,
    pub(super) requires_tls: bool,
    pub(super) host: String,
    pub(super) port: u16,
    /// The name that the hub's certificate must have.
    pub(super) tls_name: String,
    /// The path of a WebSocket proxy, without a slash at its end.
    pub(super) path: String,
    /// A user, or a token if there is no password.
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

fn split_address(address: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (address, None),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || ".-_:%".contains(letter);
    (!host.is_empty() && host.len() <= 255 && host.chars().all(is_allowed))
        .then(|| (host.into(), port))
}

impl HubUrl {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(INVALID)?;
        // An unescaped password may contain '@' and '/'.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (host, port) = split_address(address).ok_or(INVALID)?;
        if !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(INVALID);
        }
        // As in nats-server, any other scheme stands for NATS.
        let scheme = scheme.to_ascii_lowercase();
        let default_port = match &*scheme {
            "ws" => 80,
            "wss" => 443,
            _ => LEAF_PORT,
        };
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (user, password) =
            login.split_once(':').map_or((login, None), |(user, rest)| (user, Some(rest)));
        Ok(Self {
            is_websocket: ["ws", "wss"].contains(&&*scheme),
            requires_tls: ["tls", "wss"].contains(&&*scheme),
            tls_name: host.clone(),
            host,
            port: port.unwrap_or(default_port),
            path: path.trim_end_matches('/').into(),
            user: Some(decode(user)).filter(|user| !user.is_empty()),
            password: password.map(decode),
        })
    }

    /// The URL of another server of this hub's cluster, given its `HOST:PORT`.
    pub(super) fn with_address(&self, address: &str) -> Option<Self> {
        let (host, port) = split_address(address)?;
        // Servers advertise IP addresses, which their certificates seldom have.
        let keeps_name = host.parse::<IpAddr>().is_ok() && self.tls_name.parse::<IpAddr>().is_err();
        let tls_name = if keeps_name { self.tls_name.clone() } else { host.clone() };
        Some(Self { host, port: port?, tls_name, path: String::new(), ..self.clone() })
    }

    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

impl fmt::Display for HubUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_and_port(&self.host, self.port))
    }
}

impl fmt::Debug for HubUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
