//! The differences between the clients of the standard listener and those of the one for WebSocket.

use std::net::SocketAddr;
use std::time::Duration;

use jetwake::Time;
use serde_json::Value;

use crate::client::Door;
use crate::{ConnectionId, Identity, LeafSettings, Limits, Router};

/// The settings that each listener has for itself. The fields are those of [`Identity`] and [`Limits`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listener {
    /// The host that it listens on.
    pub host: String,
    /// The port that it listens on.
    pub port: u16,
    /// The `HOST:PORT` at which clients of other nodes can reach it, or empty.
    pub advertise: String,
    /// Whether clients must use TLS.
    pub has_tls: bool,
    tls_verify: bool,
    auth_required: bool,
    terms: Terms,
}

impl Listener {
    /// The listener that a router with these settings would have as its standard one.
    pub fn new(identity: Identity, limits: &Limits) -> Self {
        let terms = Terms::new(&identity, limits);
        let Identity { host, port, advertise, tls_required, tls_verify, auth_required, .. } =
            identity;
        Self { host, port, advertise, has_tls: tls_required, tls_verify, auth_required, terms }
    }
}

/// What a listener demands of its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) checks_logins: bool,
    pub(crate) reserves_operations: bool,
    pub(crate) auth_timeout: Duration,
    pub(crate) ping_interval: Duration,
    pub(crate) ping_max: u32,
}

impl Terms {
    const fn new(
        identity: &Identity,
        &Limits { auth_timeout, ping_interval, ping_max, .. }: &Limits,
    ) -> Self {
        let Identity { checks_logins, reserves_operations, .. } = *identity;
        Self { checks_logins, reserves_operations, auth_timeout, ping_interval, ping_max }
    }
}

impl Router {
    /// Like [`accept`](Self::accept), for a client of [`Identity::websocket`]. The driver removes
    /// and adds the frames.
    pub fn accept_websocket(
        &mut self,
        now: Time,
        address: Option<SocketAddr>,
        nonce: String,
    ) -> ConnectionId {
        self.add_client(now, address, nonce, Door::WebSocket)
    }

    pub(crate) fn terms(&self, door: Door) -> Terms {
        let LeafSettings { auth_timeout, ping_interval, ping_max, .. } = self.identity.leaves;
        match (door, &self.identity.websocket) {
            (Door::Leaf { .. }, _) => Terms {
                checks_logins: true,
                reserves_operations: true,
                auth_timeout,
                ping_interval,
                ping_max,
            },
            (Door::WebSocket, Some(websocket)) => websocket.terms,
            _ => Terms::new(&self.identity, &self.limits),
        }
    }

    pub(crate) fn terms_of(&self, id: ConnectionId) -> Terms {
        self.terms(self.connections[id.0].client().map_or(Door::Standard, |client| client.door))
    }

    /// Sets the fields of an `INFO` that depend on the listener. Upstream: `generateClientInfoJSON`.
    pub(crate) fn describe_listener(&self, is_websocket: bool, info: &mut Value) {
        info["tls_available"] = self.identity.tls_available.into();
        let Some(own) = self.identity.websocket.as_ref().filter(|_| is_websocket) else { return };
        info["host"] = own.host.clone().into();
        info["port"] = own.port.into();
        info["auth_required"] = own.auth_required.into();
        info["tls_required"] = own.has_tls.into();
        info["tls_available"] = own.has_tls.into();
        info["tls_verify"] = own.tls_verify.into();
        info["connect_urls"] = Some(self.websocket_urls()).filter(|it| !it.is_empty()).into();
    }
}
