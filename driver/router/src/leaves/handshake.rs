//! The beginning and the end of a leaf connection.
//!
//! The accepting side sends `INFO`, and the dialling side `CONNECT`. A second `INFO` confirms the login, and
//! names the account and the permissions. Both sides decline compression.

use std::sync::Arc;
use std::time::Duration;

use jetwake::wire::API_LEVEL;
use serde::Deserialize;
use serde_json::{Value, json};

use super::border::Border;
use super::interest::ClusterId;
use super::{Leaf, announce, interest, leaf_mut, refuse, shares_api};
use crate::accounts::Space;
use crate::protocol::{Connect, MALFORMED, Violation};
use crate::{Client, ConnectionId, NATS_VERSION, Router, Rules, User};

/// The level of the protocol from which a server takes part in traces.
const PROTOCOL: i64 = 3;
const NO_COMPRESSION: &str = "off";
/// The time within which a hub must confirm a login. It may have to ask a callout service.
const CONFIRMATION: Duration = Duration::from_secs(10);
/// Maximum characters of an error or name from the other side, and maximum addresses of a hub.
const MAX_TEXT: usize = 512;
const MAX_URLS: usize = 256;
/// Maximum notices that wait for the driver.
const MAX_NOTICES: usize = 16;

/// nats-server looks for these texts in an error, and then waits before it dials again.
const LOOP: &str = "Loop detected";
const SAME_CLUSTER: &str = "remote leafnode has same cluster name";
const TOO_OLD: &str = "connection rejected since minimum version required is";
const LONG_DELAY: Duration = Duration::from_secs(30);
const DELAYS: [(&str, Duration); 3] =
    [(LOOP, LONG_DELAY), (SAME_CLUSTER, LONG_DELAY), (TOO_OLD, Duration::from_secs(5))];

const VIOLATION: &str = "Protocol Violation";
const DUPLICATE: &str = "Duplicate Remote LeafNode Connection";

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
    max_payload: i64,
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

/// The fields of a leaf's `CONNECT` that a client's lacks.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Introduction {
    cluster: String,
    domain: String,
    remote_account: String,
    is_hub: bool,
    isolate: bool,
    deny_pub: Option<Vec<String>>,
    gateway: String,
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

fn version_of(text: &str) -> [u32; 3] {
    let mut numbers = text.trim_start_matches('v').split(['.', '-', '+']);
    [(); 3].map(|()| numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0))
}

/// Removes the fields that Go's `omitempty` would.
fn line(verb: &str, mut fields: Value) -> String {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| {
            !value.is_null() && *value != false && *value != "" && *value != json!([])
        });
    }
    format!("{verb} {fields}\r\n")
}

fn describe_rules(Rules { allow, deny }: &Rules) -> Option<Value> {
    // nats-server takes an empty list for none.
    let deny = if allow.as_ref().is_some_and(Vec::is_empty) { &[">".to_owned()][..] } else { deny };
    (allow.is_some() || !deny.is_empty()).then(|| json!({ "allow": allow, "deny": deny }))
}

fn info(router: &Router, id: ConnectionId) -> Value {
    let (identity, own) = (&router.identity, &router.identity.leaves);
    let server_name = if own.server_name.is_empty() { &identity.id } else { &own.server_name };
    json!({
        "server_id": identity.id, "server_name": server_name, "version": NATS_VERSION,
        "proto": PROTOCOL, "go": "none", "host": own.host, "port": own.port, "headers": true,
        "auth_required": true, "tls_required": own.tls_required, "tls_verify": own.tls_verify,
        "max_payload": router.limits.max_payload, "jetstream": identity.jetstream, "api_lvl": API_LEVEL,
        "client_id": router.connections[id.0].number, "cluster": own.cluster, "domain": identity.domain,
        "leafnode_urls": crate::route::leaf_urls(router), "ws_connect_urls": router.websocket_urls(),
        "info_on_connect": true, "jetwake": env!("CARGO_PKG_VERSION"),
    })
}

/// Sends an accepted connection its first `INFO`, or one with the cluster's new addresses.
pub(crate) fn write_info(router: &mut Router, id: ConnectionId) {
    let mut info = info(router, id);
    let client = router.client_mut(id);
    match &client.leaf {
        Some(leaf) if leaf.has_joined && !leaf.is_dialled() => {}
        _ if client.is_dialled() || client.user().is_some() => return,
        _ => (info["nonce"], info["compression"]) = (json!(client.nonce), json!(NO_COMPRESSION)),
    }
    router.write(id, |out| out.extend(line("INFO", info).bytes()));
}

/// Handles an accepted connection's `CONNECT`, up to the check of its login.
pub(super) fn handle_connect(
    router: &mut Router,
    id: ConnectionId,
    json: &[u8],
) -> Result<(), Violation> {
    let connect = Connect::parse(json).ok_or(MALFORMED)?;
    let other: Introduction = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
    let own = &router.identity.leaves;
    if connect.lang.as_ref().is_some_and(|lang| !lang.is_empty()) || !other.gateway.is_empty() {
        return Err("attempted to connect to leaf node port");
    }
    if other.cluster.contains(' ') {
        return Err("cluster name cannot contain spaces");
    }
    let is_isolated = own.isolates || other.isolate;
    let leaf = leaf_mut(router, id);
    leaf.name = shortened(connect.name.as_deref().unwrap_or_default());
    leaf.cluster = other.cluster;
    leaf.domain = other.domain;
    leaf.account = other.remote_account;
    leaf.is_spoke = other.is_hub;
    leaf.is_isolated = is_isolated;
    leaf.has_traces = connect.protocol >= PROTOCOL;
    leaf.unwanted = other.deny_pub.unwrap_or_default();
    let client = router.client_mut(id);
    client.connect =
        Connect { verbose: false, pedantic: false, echo: false, no_responders: false, ..connect };
    client.request_check();
    router.wake(id);
    Ok(())
}

/// Continues after the router has admitted a connection's user. `has_changed` says whether a connection that
/// was admitted before has other permissions now.
pub(crate) fn admit(router: &mut Router, id: ConnectionId, has_changed: bool) {
    let connection = &router.connections[id.0];
    let Some((client, leaf)) = connection.client().zip(connection.leaf()) else { return };
    let own = &router.identity.leaves;
    let version = version_of(client.connect.version.as_deref().unwrap_or_default());
    if has_changed {
        // The other side learns its permissions only in a handshake.
        router.doom(id, "Permissions Changed");
    } else if leaf.has_joined || leaf.is_dialled() {
    } else if !leaf.cluster.is_empty() && leaf.cluster == own.cluster {
        refuse(router, id, "Cluster Names Identical", SAME_CLUSTER.into());
    } else if let Some([major, minor, patch]) = own.min_version.filter(|least| version < *least) {
        confirm(router, id);
        refuse(
            router,
            id,
            "Minimum Version Required",
            format!("{TOO_OLD} \"{major}.{minor}.{patch}\""),
        );
    } else {
        let (space, outbound) = (client.space, Rules { allow: None, deny: leaf.unwanted.clone() });
        close_duplicates(router, id, space);
        confirm(router, id);
        join(router, id, Rules::default(), outbound, space == Space::System);
    }
}

/// Closes an earlier connection of the same server and accounts, whose end this server has not noticed.
fn close_duplicates(router: &mut Router, id: ConnectionId, space: Space) {
    fn key(leaf: &Leaf) -> Option<[&str; 3]> {
        let is_known = !leaf.is_dialled() && !leaf.name.is_empty() && !leaf.account.is_empty();
        is_known.then_some([&leaf.name, &leaf.cluster, &leaf.account])
    }
    let key_of = |id: ConnectionId| router.connections[id.0].leaf().and_then(key);
    let others =
        router.leaves.branches.get(&space).into_iter().flat_map(|branch| &branch.connections);
    let is_same = |other: &ConnectionId| key_of(id).is_some() && key_of(*other) == key_of(id);
    for old in Vec::from_iter(others.copied().filter(is_same)) {
        router.fail(old, DUPLICATE);
    }
}

/// Tells an accepted connection its account and its permissions.
fn confirm(router: &mut Router, id: ConnectionId) {
    let mut info = info(router, id);
    let Some(client) = router.connections[id.0].client() else { return };
    if let Some(user) = client.user() {
        info["import"] = describe_rules(&user.permissions.subscribe).into();
        info["export"] = describe_rules(&user.permissions.publish).into();
    }
    info["remote_account"] = router.accounts.public_name(client.space).into();
    info["acc_is_sys"] = (client.space == Space::System).into();
    info["connect_info"] = true.into();
    router.write(id, |out| out.extend(line("INFO", info).bytes()));
}

/// Completes the handshake.
fn join(router: &mut Router, id: ConnectionId, inbound: Rules, outbound: Rules, is_system: bool) {
    let (space, number) = (router.client_mut(id).space, router.connections[id.0].number);
    let unnamed = format!("{} {} {number}", router.identity.id, router.random.bits());
    let border = Border::new(inbound, outbound, shares_api(router, space), is_system);
    let leaf = leaf_mut(router, id);
    leaf.origin = ClusterId::named(if leaf.cluster.is_empty() { &unnamed } else { &leaf.cluster });
    leaf.border = border;
    leaf.unwanted = Vec::new();
    leaf.has_joined = true;
    let Leaf { name, domain, .. } = leaf;
    let notice =
        format!("leaf connection established: name={name:?} domain={:?}", shortened(domain));
    if router.leaves.notices.len() < MAX_NOTICES {
        let account = router.accounts.public_name(space);
        router.leaves.notices.push(format!("{notice} account={account:?} cid={number}"));
    }
    router.report_login(id);
    announce::begin(router, id, space);
}

/// Begins the handshake with a hub.
pub(super) fn dial(
    router: &mut Router,
    id: ConnectionId,
    hub: Greeting,
    mut remote: Remote,
    user: Arc<User>,
) {
    let (now, own) = (router.now, &router.identity.leaves);
    let is_isolated = own.isolates || remote.isolates;
    let login = std::mem::take(&mut remote.login);
    let client = router.client_mut(id);
    client.connect = Connect {
        verbose: false,
        pedantic: false,
        echo: false,
        headers: hub.headers,
        ..Connect::default()
    };
    let leaf = leaf_mut(router, id);
    leaf.name =
        shortened(if hub.server_name.is_empty() { &hub.server_id } else { &hub.server_name });
    leaf.cluster.clone_from(&hub.cluster);
    leaf.domain.clone_from(&hub.domain);
    leaf.is_spoke = !remote.is_hub;
    leaf.is_isolated = is_isolated;
    leaf.has_traces = hub.proto >= PROTOCOL;
    leaf.remote = Some(remote.clone());
    router.client_mut(id).request_check();
    router.take_login(id);
    router.admit(now, id, Some(user));
    if router.connections[id.0].closed.is_some() {
        return;
    }
    let space = router.client_mut(id).space;
    let (identity, own) = (&router.identity, &router.identity.leaves);
    let connect = json!({
        "version": NATS_VERSION, "server_id": identity.id, "domain": identity.domain,
        "name": if own.server_name.is_empty() { &identity.id } else { &own.server_name },
        "cluster": own.cluster, "is_hub": remote.is_hub, "headers": hub.headers, "protocol": PROTOCOL,
        "jetstream": identity.jetstream && router.accounts.has_jetstream(space),
        "remote_account": router.accounts.public_name(space), "compress_mode": NO_COMPRESSION,
        "deny_pub": remote.deny_imports, "isolate": remote.requests_isolation,
        "user": login.user, "pass": login.pass, "auth_token": login.auth_token,
        "nkey": login.nkey, "jwt": login.jwt, "sig": login.sig,
    });
    router.write(id, |out| out.extend(line("CONNECT", connect).bytes()));
    router.set_timer(id, Some(now + CONFIRMATION));
    let is_confirmed = !hub.info_on_connect;
    take_info(router, id, hub, is_confirmed);
    router.sweep();
}

pub(super) fn handle_info(
    router: &mut Router,
    id: ConnectionId,
    json: &[u8],
) -> Result<(), Violation> {
    let hub: Greeting = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
    let is_confirmed = hub.connect_info;
    take_info(router, id, hub, is_confirmed);
    Ok(())
}

/// Applies a hub's `INFO`. That of an accepted connection means nothing.
fn take_info(router: &mut Router, id: ConnectionId, hub: Greeting, is_confirmed: bool) {
    let (space, own_domain) = (router.client_mut(id).space, router.identity.domain.clone());
    let leaf = leaf_mut(router, id);
    let Some(remote) = &leaf.remote else { return };
    let urls = if remote.is_websocket {
        hub.ws_connect_urls
    } else {
        hub.leafnode_urls.unwrap_or_default()
    };
    if !urls.is_empty() {
        leaf.urls = urls.iter().take(MAX_URLS).map(|url| shortened(url)).collect();
    }
    leaf.max_payload =
        usize::try_from(hub.max_payload).ok().filter(|most| *most > 0).or(leaf.max_payload);
    if leaf.has_joined || !is_confirmed {
        return;
    }
    let rules = |of_hub: Option<WireRules>, own: &[String]| {
        let WireRules { allow, deny } = of_hub.unwrap_or_default();
        Rules { allow, deny: [&deny.unwrap_or_default(), own].concat() }
    };
    let mut inbound = rules(hub.import, &remote.deny_imports);
    let outbound = rules(hub.export, &remote.deny_exports);
    // A hub ends a connection that subscribes to a request for the hub's own JetStream.
    if !leaf.domain.is_empty() && leaf.domain != own_domain {
        inbound.deny.push(format!("$JS.{}.API.>", leaf.domain));
    }
    leaf.account = hub.remote_account;
    join(router, id, inbound, outbound, hub.acc_is_sys || space == Space::System);
    router.set_timer(id, Some(router.now + router.identity.leaves.ping_interval));
}

/// Notes the other side's error. It closes the connection itself, if the error calls for that.
pub(super) fn handle_error(router: &mut Router, id: ConnectionId, text: &[u8]) {
    let text = shortened(String::from_utf8_lossy(text).trim().trim_matches('\''));
    let leaf = leaf_mut(router, id);
    if let Some((_, delay)) = DELAYS.iter().find(|(part, _)| text.contains(part)) {
        leaf.retry_delay = *delay;
    }
    let (has_joined, is_loop) = (leaf.has_joined, text.contains(LOOP));
    let report = format!("the leaf connection to {:?} reports {text:?}", leaf.name);
    leaf.error = Some(text);
    if is_loop {
        router.doom(id, VIOLATION);
    } else if has_joined {
        crate::client::note_for_log(router, || report);
    }
}

pub(super) fn report_loop(router: &mut Router, id: ConnectionId) {
    let space = router.client_mut(id).space;
    let account = router.accounts.public_name(space);
    let error = format!(
        "{LOOP} for leafnode account={account:?}. Delaying attempt to reconnect for {LONG_DELAY:?}"
    );
    leaf_mut(router, id).retry_delay = LONG_DELAY;
    refuse(router, id, VIOLATION, error);
}

/// Ends the connection of a leaf that ignores its permissions. A hub has not been told of any.
pub(super) fn refuse_violation(router: &mut Router, id: ConnectionId, error: String) {
    if leaf_mut(router, id).is_spoke {
        return router.note_denial(id, || error);
    }
    router.counters.denials += 1;
    refuse(router, id, VIOLATION, error);
}

/// Whether a subscription shows that a leaf wants to be a member of this cluster's meta group.
pub(super) fn asks_to_extend(client: &Client, leaf: &Leaf, subject: &[u8]) -> bool {
    client.space == Space::System
        && !leaf.is_dialled()
        && subject.starts_with(b"$NRG.")
        && subject.ends_with(b"._meta_")
}

pub(super) fn refuse_extension(router: &mut Router, id: ConnectionId) {
    let error =
        "a leaf node cannot extend the JetStream of jetwake: give it a JetStream domain of its own";
    refuse(router, id, "JetStream Extension Refused", error.into());
}

/// Forgets a connection that has closed.
pub(crate) fn forget(router: &mut Router, id: ConnectionId) {
    let space = router.client_mut(id).space;
    router.leaves.sockets -= 1;
    announce::end(router, id, space);
    interest::orphan(router, id);
}
