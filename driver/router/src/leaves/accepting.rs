//! The handshake on the side that has accepted the connection.

use jetwake::wire::API_LEVEL;
use serde::Deserialize;
use serde_json::{Value, json};

use super::handshake::{NO_COMPRESSION, PROTOCOL, join, line, shortened};
use super::refusals::{SAME_CLUSTER, TOO_OLD, refuse};
use super::{Leaf, leaf_mut, max_message};
use crate::accounts::Space;
use crate::protocol::{Connect, MALFORMED, Violation};
use crate::{ConnectionId, NATS_VERSION, Router, Rules};

const DUPLICATE: &str = "Duplicate Remote LeafNode Connection";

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
    jetwake_max_message: Option<usize>,
}

fn version_of(text: &str) -> [u32; 3] {
    let mut numbers = text.trim_start_matches('v').split(['.', '-', '+']);
    [(); 3].map(|()| numbers.next().and_then(|number| number.parse().ok()).unwrap_or(0))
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
        "info_on_connect": true, "jetwake_max_message": max_message(router, id), "jetwake": env!("CARGO_PKG_VERSION"),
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
    leaf.is_jetwake = other.jetwake_max_message.is_some();
    leaf.max_message = other.jetwake_max_message;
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
