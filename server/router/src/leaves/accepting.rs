//! The handshake on the side that has accepted the connection.

use serde::Deserialize;
use serde_json::{Value, json};

use super::Leaf;
use super::handshake::{Agreement, Handshake, PROTOCOL, line, shortened};
use super::refusals::{SAME_CLUSTER, TOO_OLD, refuse};
use crate::accounts::Space;
use crate::protocol::{Connect, MALFORMED, Violation};
use crate::{ConnectionId, Rules};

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

impl Handshake<'_> {
    /// Handles an accepted connection's `CONNECT`, up to the check of its login.
    pub(crate) fn handle_connect(
        &mut self,
        id: ConnectionId,
        json: &[u8],
    ) -> Result<(), Violation> {
        let connect = Connect::parse(json).ok_or(MALFORMED)?;
        let other: Introduction = serde_json::from_slice(json).map_err(|_| MALFORMED)?;
        let own = &self.identity.leaves;
        if connect.lang.as_ref().is_some_and(|lang| !lang.is_empty()) || !other.gateway.is_empty() {
            return Err("attempted to connect to leaf node port");
        }
        if other.cluster.contains(' ') {
            return Err("cluster name cannot contain spaces");
        }
        let is_isolated = own.isolates || other.isolate;
        let leaf = self.connections.leaf_mut(id);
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
        self.connections.client_mut(id).connect = Connect {
            verbose: false,
            pedantic: false,
            echo: false,
            no_responders: false,
            ..connect
        };
        self.connections.request_check(id);
        Ok(())
    }

    /// Continues after the router has admitted a connection's user. `others` are the connections of its account.
    pub(crate) fn admit(&mut self, id: ConnectionId, others: &[ConnectionId]) -> Option<Agreement> {
        let client = self.connections.client(id);
        let leaf = self.connections.leaf(id);
        if leaf.has_joined || leaf.is_dialled() {
            return None;
        }
        let own = &self.identity.leaves;
        if !leaf.cluster.is_empty() && leaf.cluster == own.cluster {
            refuse(self.connections, id, "Cluster Names Identical", SAME_CLUSTER.into());
            return None;
        }
        let version = version_of(client.connect.version.as_deref().unwrap_or_default());
        if let Some([major, minor, patch]) = own.min_version.filter(|least| version < *least) {
            self.confirm(id);
            let error = format!("{TOO_OLD} \"{major}.{minor}.{patch}\"");
            refuse(self.connections, id, "Minimum Version Required", error);
            return None;
        }
        let agreement = Agreement {
            inbound: Rules::default(),
            outbound: Rules { allow: None, deny: leaf.unwanted.clone() },
            is_system: client.space == Space::System,
        };
        self.close_duplicates(id, others);
        self.confirm(id);
        Some(agreement)
    }

    /// Closes an earlier connection of the same server and accounts, whose end this server has not noticed.
    fn close_duplicates(&mut self, id: ConnectionId, others: &[ConnectionId]) {
        fn key(leaf: &Leaf) -> Option<[&str; 3]> {
            let is_known = !leaf.is_dialled() && !leaf.name.is_empty() && !leaf.account.is_empty();
            is_known.then_some([&leaf.name, &leaf.cluster, &leaf.account])
        }
        for &other in others {
            let own = key(self.connections.leaf(id));
            if own.is_some() && own == key(self.connections.leaf(other)) {
                self.connections.fail(other, DUPLICATE);
            }
        }
    }

    /// Tells an accepted connection its account and its permissions.
    fn confirm(&mut self, id: ConnectionId) {
        let mut info = self.connections.info_for_leaf(self.identity, id);
        let client = self.connections.client(id);
        if let Some(user) = client.user() {
            info["import"] = describe_rules(&user.permissions.subscribe).into();
            info["export"] = describe_rules(&user.permissions.publish).into();
        }
        info["remote_account"] = self.accounts.public_name(client.space).into();
        info["acc_is_sys"] = (client.space == Space::System).into();
        info["connect_info"] = true.into();
        self.connections.write(id, |out| out.extend(line("INFO", info).bytes()));
    }
}
