//! The differences between the clients of the standard listener and those of the one for WebSocket.

use std::time::Duration;

use serde_json::Value;

use crate::client::Door;
use crate::{Identity, LeafSettings, Limits};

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

    /// Sets the fields of an `INFO` that depend on the listener.
    pub(crate) fn describe(&self, info: &mut Value) {
        info["host"] = self.host.clone().into();
        info["port"] = self.port.into();
        info["auth_required"] = self.auth_required.into();
        info["tls_required"] = self.has_tls.into();
        info["tls_available"] = self.has_tls.into();
        info["tls_verify"] = self.tls_verify.into();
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

    pub(crate) const fn at(door: Door, identity: &Identity, limits: &Limits) -> Self {
        let LeafSettings { auth_timeout, ping_interval, ping_max, .. } = identity.leaves;
        match (door, &identity.websocket) {
            (Door::Leaf { .. }, _) => Self {
                checks_logins: true,
                reserves_operations: true,
                auth_timeout,
                ping_interval,
                ping_max,
            },
            (Door::WebSocket, Some(websocket)) => websocket.terms,
            _ => Self::new(identity, limits),
        }
    }
}
