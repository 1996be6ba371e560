//! The settings of the listener for WebSocket clients.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ClientTls, Config, Credentials, Login, is_loopback};

/// A listener for WebSocket clients. They share the server's users and limits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WebSocket {
    /// The host to listen on. The default is [`Config::host`], or `0.0.0.0` with [`Config::nats_defaults`].
    pub host: Option<String>,
    /// The port. Zero selects a free one.
    pub port: u16,
    /// The `HOST:PORT` that a cluster announces for this listener, if not the one it listens on.
    pub advertise: Option<String>,
    /// The TLS that clients must use, if any.
    pub tls: Option<ClientTls>,
    /// Whether a web page must come from the scheme, host and port that it connects to.
    pub same_origin: bool,
    /// The origins of the web pages that may connect, such as `https://example.com`. Empty allows all.
    pub allowed_origins: Vec<String>,
    /// Maximum duration of the handshakes of TLS and HTTP together.
    pub handshake_timeout: Duration,
    /// A login that replaces the server's single one for these clients, and keeps its permissions.
    pub credentials: Option<Credentials>,
    /// Replaces [`Config::no_auth_user`] for these clients.
    pub no_auth_user: Option<String>,
    /// Replaces the server's `auth_timeout` for these clients.
    pub auth_timeout: Option<Duration>,
    /// Replaces the server's `ping_interval` for these clients.
    pub ping_interval: Option<Duration>,
    /// The name of the cookie that has the user, for a client that sends none.
    pub user_cookie: Option<String>,
    /// Likewise for the password.
    pub pass_cookie: Option<String>,
    /// Likewise for the token.
    pub token_cookie: Option<String>,
    /// The same for the JWT, in operator mode.
    pub jwt_cookie: Option<String>,
    /// Further headers of the response to an upgrade.
    pub headers: BTreeMap<String, String>,
}

impl Default for WebSocket {
    /// A listener on a free port, without TLS.
    fn default() -> Self {
        Self {
            host: None,
            port: 0,
            advertise: None,
            tls: None,
            same_origin: false,
            allowed_origins: Vec::new(),
            handshake_timeout: Duration::from_secs(10),
            credentials: None,
            no_auth_user: None,
            auth_timeout: None,
            ping_interval: None,
            user_cookie: None,
            pass_cookie: None,
            token_cookie: None,
            jwt_cookie: None,
            headers: BTreeMap::new(),
        }
    }
}

impl Config {
    /// The configuration as WebSocket clients see it: their listener's settings replace the standard
    /// one's, so that the same checks apply to both.
    pub(crate) fn for_websocket(&self) -> Option<Self> {
        let own = self.websocket.clone()?;
        let mut view = self.clone();
        view.are_operations_reserved = self.reserves_operations();
        let host = if self.nats_defaults { "0.0.0.0" } else { &self.host };
        (view.host, view.port) = (own.host.unwrap_or_else(|| host.into()), own.port);
        (view.client_advertise, view.tls, view.allow_non_tls) = (own.advertise, own.tls, false);
        view.limits.auth_timeout = own.auth_timeout.unwrap_or(self.limits.auth_timeout);
        view.limits.ping_interval = own.ping_interval.unwrap_or(self.limits.ping_interval);
        if let Some(credentials) = own.credentials {
            let permissions =
                self.logins.first().map(|it| it.permissions.clone()).unwrap_or_default();
            (view.logins, view.no_auth_user) =
                (vec![Login { permissions, ..credentials.into() }], None);
            view.places.remove("0");
        }
        view.no_auth_user = own.no_auth_user.or(view.no_auth_user);
        view.places.retain(|key, _| key != "tls" && key != "no_auth_user");
        Some(view)
    }

    pub(super) fn websocket_warnings(&self) -> Vec<String> {
        let (Some(own), Some(view)) = (&self.websocket, self.for_websocket()) else {
            return Vec::new();
        };
        // A browser sends its cookies and its certificate for any page.
        let needs_no_secret = view.is_open()
            || [&view.no_auth_user, &own.pass_cookie, &own.token_cookie, &own.jwt_cookie]
                .iter()
                .any(|it| it.is_some())
            || own.tls.as_ref().is_some_and(|tls| tls.verify_and_map);
        let doors = [
            (own.tls.is_none() && !is_loopback((&*view.host, 0)), "clients use no TLS"),
            (view.is_exposed(), "clients need no credentials; configure users"),
            (
                needs_no_secret && !own.same_origin && own.allowed_origins.is_empty(),
                "any web page can connect through a visitor's browser; set allowed_origins",
            ),
        ];
        let open = doors.iter().filter(|(is_open, _)| *is_open);
        open.map(|(_, why)| format!("websocket on {}: {why}", view.host)).collect()
    }
}
