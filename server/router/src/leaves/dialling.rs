//! The handshake on the side that has dialled.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::handshake::{Agreement, Handshake, NO_COMPRESSION, PROTOCOL, line, shortened};
use crate::accounts::Space;
use crate::protocol::{Connect, MALFORMED, Violation};
use crate::{ConnectionId, NATS_VERSION, Rules};

/// The time within which a hub must confirm a login. It may have to ask a callout service.
const CONFIRMATION: Duration = Duration::from_secs(10);
/// Maximum addresses of a hub.
const MAX_URLS: usize = 256;
const NO_EXTENSION: &str = "this server keeps its own JetStream, and does not extend that of its hub: \
                            give it a JetStream domain of its own";

/// The settings with which a server dials a hub.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Remote {
    /// The credentials for the hub: the fields from `auth_token` to `jwt`.
    pub login: Connect,
    /// Whether this server takes the hub's role, although it dials.
    pub is_hub: bool,
    /// Whether the connection uses WebSocket.
    pub is_websocket: bool,
    /// The subjects that must not come in.
    pub deny_imports: Vec<String>,
    /// The subjects that must not go out.
    pub deny_exports: Vec<String>,
    /// Whether the hub learns nothing of the subscriptions of this server's other leaf connections.
    pub isolates: bool,
    /// Whether the hub is to tell nothing of those of its own.
    pub requests_isolation: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WireRules {
    allow: Option<Vec<String>>,
    deny: Option<Vec<String>>,
}

/// A hub's `INFO`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Greeting {
    /// Whether the hub expects a TLS handshake next, unless that has come first.
    pub tls_required: bool,
    /// The text that an nkey must sign.
    pub nonce: String,
    server_id: String,
    server_name: String,
    cluster: String,
    domain: String,
    proto: i64,
    headers: bool,
    jetstream: bool,
    max_payload: i64,
    jetwake_max_message: Option<usize>,
    client_id: u64,
    leafnode_urls: Option<Vec<String>>,
    ws_connect_urls: Vec<String>,
    info_on_connect: bool,
    connect_info: bool,
    remote_account: String,
    acc_is_sys: bool,
    /// What the spoke may get, and what it may send.
    import: Option<WireRules>,
    export: Option<WireRules>,
}

impl Greeting {
    /// Reads the first line from a hub.
    ///
    /// # Errors
    /// The line is not the `INFO` of a port for leaf nodes.
    pub fn parse(line: &[u8]) -> Result<Self, &'static str> {
        let json = line.strip_prefix(b"INFO").ok_or("expected the INFO of a NATS server")?;
        let greeting: Self = serde_json::from_slice(json).map_err(|_| "found an invalid INFO")?;
        if greeting.client_id == 0 || greeting.leafnode_urls.is_none() && !greeting.info_on_connect
        {
            return Err("this is not the hub's port for leaf nodes");
        }
        Ok(greeting)
    }
}

impl Handshake<'_> {
    /// Describes a new connection to a hub. The router then admits its local user.
    pub(crate) fn prepare_dial(&mut self, id: ConnectionId, hub: &Greeting, remote: &Remote) {
        self.connections.client_mut(id).connect = Connect {
            verbose: false,
            pedantic: false,
            echo: false,
            headers: hub.headers,
            ..Connect::default()
        };
        let leaf = self.connections.leaf_mut(id);
        leaf.name =
            shortened(if hub.server_name.is_empty() { &hub.server_id } else { &hub.server_name });
        leaf.cluster.clone_from(&hub.cluster);
        leaf.domain.clone_from(&hub.domain);
        leaf.is_spoke = !remote.is_hub;
        leaf.is_isolated = self.identity.leaves.isolates || remote.isolates;
        leaf.is_jetwake = hub.jetwake_max_message.is_some();
        leaf.has_traces = hub.proto >= PROTOCOL;
        leaf.remote = Some(Remote { login: Connect::default(), ..remote.clone() });
    }

    /// Sends the `CONNECT`. An early release of nats-server confirms no login, so that completes its handshake.
    pub(crate) fn dial(
        &mut self,
        id: ConnectionId,
        hub: Greeting,
        remote: &Remote,
    ) -> Option<Agreement> {
        let client = self.connections.client(id);
        let (identity, own, login) = (self.identity, &self.identity.leaves, &remote.login);
        let connect = json!({
            "version": NATS_VERSION, "server_id": identity.id, "domain": identity.domain,
            "name": if own.server_name.is_empty() { &identity.id } else { &own.server_name },
            "cluster": own.cluster, "is_hub": remote.is_hub, "headers": hub.headers, "protocol": PROTOCOL,
            "jetstream": identity.jetstream && self.accounts.has_jetstream(client.space),
            "remote_account": self.accounts.public_name(client.space), "compress_mode": NO_COMPRESSION,
            "deny_pub": remote.deny_imports, "isolate": remote.requests_isolation,
            "user": login.user, "pass": login.pass, "auth_token": login.auth_token,
            "nkey": login.nkey, "jwt": login.jwt, "sig": login.sig,
            "jetwake_max_message": client.max_leaf_message(self.connections.limits()),
        });
        self.connections.write(id, |out| out.extend(line("CONNECT", connect).bytes()));
        self.connections.set_timer(id, Some(self.connections.now() + CONFIRMATION));
        let is_confirmed = !hub.info_on_connect;
        self.take_info(id, hub, is_confirmed)
    }

    pub(crate) fn handle_info(
        &mut self,
        id: ConnectionId,
        json: &[u8],
    ) -> Result<Option<Agreement>, Violation> {
        let hub: Greeting = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
        let is_confirmed = hub.connect_info;
        Ok(self.take_info(id, hub, is_confirmed))
    }

    /// Applies a hub's `INFO`. That of an accepted connection means nothing.
    fn take_info(
        &mut self,
        id: ConnectionId,
        hub: Greeting,
        is_confirmed: bool,
    ) -> Option<Agreement> {
        let space = self.connections.client(id).space;
        let own_domain = &self.identity.domain;
        let leaf = self.connections.leaf_mut(id);
        let remote = leaf.remote.as_ref()?;
        let urls = if remote.is_websocket {
            hub.ws_connect_urls
        } else {
            hub.leafnode_urls.unwrap_or_default()
        };
        if !urls.is_empty() {
            leaf.urls = urls.iter().take(MAX_URLS).map(|url| shortened(url)).collect();
        }
        let max_payload = usize::try_from(hub.max_payload).ok().filter(|most| *most > 0);
        leaf.max_message = hub.jetwake_max_message.or(max_payload).or(leaf.max_message);
        if leaf.has_joined || !is_confirmed {
            return None;
        }
        let rules = |of_hub: Option<WireRules>, own: &[String]| {
            let WireRules { allow, deny } = of_hub.unwrap_or_default();
            Rules { allow, deny: [&deny.unwrap_or_default(), own].concat() }
        };
        let mut inbound = rules(hub.import, &remote.deny_imports);
        // The hub applies the rules that name a queue group, and those allow no subscription of a leaf.
        for list in inbound.allow.iter_mut().chain([&mut inbound.deny]) {
            list.retain(|rule| rule.split_ascii_whitespace().count() == 1);
        }
        let outbound = rules(hub.export, &remote.deny_exports);
        // A hub ends a connection that subscribes to a request for the hub's own JetStream.
        if !leaf.domain.is_empty() && leaf.domain != *own_domain {
            inbound.deny.push(format!("$JS.{}.API.>", leaf.domain));
        }
        leaf.account = hub.remote_account;
        let would_extend = space == Space::System && hub.acc_is_sys && leaf.domain == *own_domain;
        if would_extend && hub.jetstream && self.identity.jetstream {
            self.connections.log.warn(|| NO_EXTENSION.into());
        }
        let first_ping = self.connections.now() + self.identity.leaves.ping_interval;
        self.connections.set_timer(id, Some(first_ping));
        Some(Agreement { inbound, outbound, is_system: hub.acc_is_sys || space == Space::System })
    }
}
