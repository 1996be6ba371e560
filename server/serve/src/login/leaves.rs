//! The settings that decide which leaf connections a server admits and dials.

use std::sync::Arc;

use super::{Gate, maps_certificates};
use crate::admission::OUTDATED;
use crate::config::Config;
use crate::config::access::ConnectionType;
use crate::config::leaves::{LEAFNODES, Leaves, remote_place};
use crate::error::ServeError;
use crate::tls::{Proof, Tls};

#[derive(Default)]
pub(crate) struct LeafGates {
    pub(crate) settings: Leaves,
    /// That of the listener for leaves, if there is one.
    pub(crate) standard: Option<Box<Gate>>,
    /// That of the leaves at the listener for WebSocket, or why it admits none.
    pub(super) websocket: Option<Result<Box<Gate>, String>>,
    /// Whether leaves have logins of their own, about which neither an operator nor a callout decides.
    pub(super) has_own_logins: bool,
    /// Whether a leaf over WebSocket would need no credentials, were it not for `verify` of the leaves' port.
    needs_issuer: bool,
    /// Whether the leaves' port admits no leaf without a certificate.
    port_verifies: bool,
}

impl LeafGates {
    /// `websocket_tls` is that of the listener for WebSocket.
    pub(super) fn new(
        config: &Config,
        mapping: &[ConnectionType],
        websocket_tls: Option<Arc<Tls>>,
    ) -> Result<Self, ServeError> {
        for (position, remote) in config.leaves.remotes.iter().enumerate() {
            crate::remotes::check(remote)
                .map_err(|why| config.refuse(&remote_place(position), why))?;
        }
        let has_own_logins = config.has_leaf_logins();
        // The clients' listeners do not have the leaves' own users.
        let of_leaves = [ConnectionType::Leaf, ConnectionType::WebSocketLeaf];
        let own_mapping =
            config.for_leaves().as_ref().is_some_and(maps_certificates).then_some(&of_leaves[..]);
        let mapping = if has_own_logins { own_mapping.unwrap_or_default() } else { mapping };
        let gate = |view: Config, kind| {
            let gate = view.check_logins().and_then(|()| Gate::for_listener(&view, kind, mapping));
            gate.map(Box::new).map_err(|why| config.refuse(LEAFNODES, why.to_string()))
        };
        let view = config.for_websocket_leaves();
        let port_verifies = config.for_leaves().is_some_and(|port| port.requires_certificates());
        let needs_issuer = port_verifies && view.as_ref().is_some_and(Config::is_open);
        let mut websocket = view.map(|view| gate(view, ConnectionType::WebSocketLeaf));
        if let Some(Ok(gate)) = &mut websocket {
            gate.tls = websocket_tls;
        }
        Ok(Self {
            settings: config.leaves.clone(),
            standard: config
                .for_leaves()
                .map(|view| gate(view, ConnectionType::Leaf))
                .transpose()?,
            websocket: websocket.map(|gate| gate.map_err(|why| why.to_string())),
            has_own_logins,
            needs_issuer,
            port_verifies,
        })
    }

    /// The reason why the settings for leaves exclude one that has come through the listener for WebSocket.
    pub(super) fn rejects_over_websocket(&self, proof: Option<&Proof>) -> Option<&'static str> {
        if self.websocket_refusal().is_some() {
            return Some(OUTDATED);
        }
        self.standard.as_ref()?.tls.as_ref()?.rejects_foreign(proof, self.needs_issuer)
    }

    /// The same for one that becomes the `no_auth_user`. At the leaves' port, a certificate would be its only proof.
    pub(super) fn rejects_guest_over_websocket(
        &self,
        proof: Option<&Proof>,
    ) -> Option<&'static str> {
        self.standard.as_ref()?.tls.as_ref()?.rejects_foreign(proof, self.port_verifies)
    }

    /// The reason why no leaf may come through the listener for WebSocket, if any.
    pub(crate) fn websocket_refusal(&self) -> Option<&str> {
        match &self.websocket {
            Some(gate) => gate.as_ref().err().map(String::as_str),
            None => Some("the server has no port for leaf nodes"),
        }
    }
}
