//! The `INFO` of clients and leaf connections, with the addresses of the cluster.

use jetwake::wire::API_LEVEL;
use serde_json::{Value, json};

use super::Connections;
use crate::leaves::{NO_COMPRESSION, PROTOCOL, line};
use crate::route::Addresses;
use crate::{ConnectionId, Identity, NATS_VERSION};

impl Connections {
    /// The addresses that this server advertises to the other nodes.
    pub(super) fn own_addresses<'a>(&self, identity: &'a Identity) -> Addresses<&'a str> {
        if self.is_lame_duck { Addresses::default() } else { Addresses::of(identity) }
    }

    /// The addresses at which clients can reach the cluster; none if this server advertises none.
    pub(crate) fn connect_urls<'a>(&'a self, identity: &'a Identity) -> Vec<&'a str> {
        self.urls(Addresses::of(identity).standard, |other| &other.standard)
    }

    pub(crate) fn websocket_urls<'a>(&'a self, identity: &'a Identity) -> Vec<&'a str> {
        self.urls(Addresses::of(identity).websocket, |other| &other.websocket)
    }

    fn urls<'a>(
        &'a self,
        own: &'a str,
        address: fn(&Addresses<String>) -> &String,
    ) -> Vec<&'a str> {
        let routes = self.open_routes().filter_map(|connection| connection.as_route());
        let others = routes.map(|route| address(&route.addresses).as_str());
        let all = (!self.is_lame_duck).then_some(own).into_iter().chain(others);
        all.filter(|address| !address.is_empty() && !own.is_empty()).collect()
    }

    /// Sends a new `INFO` to the clients that understand one.
    pub(crate) fn update_clients(&mut self, identity: &Identity) {
        for id in self.client_ids() {
            if self.client(id).takes_info() {
                self.write_info(identity, id);
            }
        }
    }

    pub(crate) fn write_info(&mut self, identity: &Identity, id: ConnectionId) {
        let client = self.client(id);
        let text = match &client.leaf {
            None => format!("INFO {} \r\n", self.info_for_client(identity, id)),
            Some(_) if client.is_dialled() => return,
            Some(leaf) if leaf.has_joined() => line("INFO", self.info_for_leaf(identity, id)),
            // The handshake sends the next one.
            Some(_) if client.user().is_some() => return,
            Some(_) => {
                let mut info = self.info_for_leaf(identity, id);
                info["nonce"] = json!(client.nonce);
                info["compression"] = json!(NO_COMPRESSION);
                line("INFO", info)
            }
        };
        self.write(id, |out| out.extend(text.bytes()));
    }

    /// Upstream: `generateClientInfoJSON`.
    fn info_for_client(&self, identity: &Identity, id: ConnectionId) -> Value {
        let client = self.client(id);
        let max_payload = client.limits(&self.limits).max_payload.min(self.limits.max_payload);
        let listed = |urls: Vec<&str>| json!((!urls.is_empty()).then_some(urls));
        let mut info = json!({
            "server_id": identity.id, "server_name": identity.name, "version": NATS_VERSION,
            "proto": 1, "go": "none", "host": identity.host, "port": identity.port, "headers": true,
            "max_payload": max_payload, "jetstream": identity.jetstream, "api_lvl": API_LEVEL,
            "client_id": self[id].number, "jetwake": env!("CARGO_PKG_VERSION"),
            "client_ip": client.address.map(|address| address.ip().to_canonical().to_string()),
            "auth_required": identity.auth_required, "tls_required": identity.tls_required,
            "tls_verify": identity.tls_verify, "nonce": client.nonce, "cluster": identity.cluster,
            "domain": identity.domain, "ldm": self.is_lame_duck,
            "connect_urls": listed(self.connect_urls(identity)), "tls_available": identity.tls_available,
        });
        if let Some(listener) = identity.websocket.as_ref().filter(|_| client.is_websocket) {
            listener.describe(&mut info);
            info["connect_urls"] = listed(self.websocket_urls(identity));
        }
        if let Some(fields) = info.as_object_mut() {
            fields.retain(|_, value| !value.is_null() && *value != false && *value != "");
        }
        info
    }

    pub(crate) fn info_for_leaf(&self, identity: &Identity, id: ConnectionId) -> Value {
        let own = &identity.leaves;
        let server_name = if own.server_name.is_empty() { &identity.id } else { &own.server_name };
        json!({
            "server_id": identity.id, "server_name": server_name, "version": NATS_VERSION,
            "proto": PROTOCOL, "go": "none", "host": own.host, "port": own.port, "headers": true,
            "auth_required": true, "tls_required": own.tls_required, "tls_verify": own.tls_verify,
            "max_payload": self.limits.max_payload, "jetstream": identity.jetstream, "api_lvl": API_LEVEL,
            "client_id": self[id].number, "cluster": own.cluster, "domain": identity.domain,
            "leafnode_urls": self.urls(&own.advertise, |other| &other.leaves),
            "ws_connect_urls": self.websocket_urls(identity), "info_on_connect": true,
            "jetwake_max_message": self.client(id).max_leaf_message(&self.limits),
            "jetwake": env!("CARGO_PKG_VERSION"),
        })
    }
}
