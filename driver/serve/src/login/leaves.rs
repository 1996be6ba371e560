//! The settings that decide which leaf connections a server admits and dials.

use super::{Gate, maps_certificates};
use crate::config::Config;
use crate::config::access::ConnectionType;
use crate::config::leaves::{LEAFNODES, Leaves, remote_place};
use crate::error::ServeError;

#[derive(Default)]
pub(crate) struct LeafGates {
    pub(crate) settings: Leaves,
    /// That of the listener for leaves, if there is one.
    pub(crate) standard: Option<Box<Gate>>,
    /// That of the leaves at the listener for WebSocket, or why it admits none.
    pub(super) websocket: Option<Result<Box<Gate>, String>>,
    /// Whether leaves have logins of their own, about which neither an operator nor a callout decides.
    pub(super) has_own_logins: bool,
}

impl LeafGates {
    pub(super) fn new(config: &Config, mapping: &[ConnectionType]) -> Result<Self, ServeError> {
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
        let websocket =
            config.for_websocket_leaves().map(|view| gate(view, ConnectionType::WebSocketLeaf));
        Ok(Self {
            settings: config.leaves.clone(),
            standard: config
                .for_leaves()
                .map(|view| gate(view, ConnectionType::Leaf))
                .transpose()?,
            websocket: websocket.map(|gate| gate.map_err(|why| why.to_string())),
            has_own_logins,
        })
    }

    /// The reason why no leaf may come through the listener for WebSocket, if any.
    pub(crate) fn websocket_refusal(&self) -> Option<&str> {
        match &self.websocket {
            Some(gate) => gate.as_ref().err().map(String::as_str),
            None => Some("the server has no port for leaf nodes"),
        }
    }
}
