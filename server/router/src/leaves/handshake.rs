//! The beginning of a leaf connection.
//!
//! The accepting side sends `INFO`, and the dialling side `CONNECT`. A second `INFO` confirms the login, and
//! names the account and the permissions. Both sides decline compression.

use jetwake::internals::Random;
use serde_json::{Value, json};

use super::Leaf;
use super::border::Border;
use super::interest::ClusterId;
use crate::accounts::Accounts;
use crate::connections::Connections;
use crate::{ConnectionId, Identity, Rules};

/// The level of the protocol from which a server takes part in traces.
pub(crate) const PROTOCOL: i64 = 3;
pub(crate) const NO_COMPRESSION: &str = "off";
/// Maximum characters of an error or name from the other side.
const MAX_TEXT: usize = 512;

pub(super) fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

/// Removes the fields that Go's `omitempty` would.
pub(crate) fn line(verb: &str, mut fields: Value) -> String {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| {
            !value.is_null() && *value != false && *value != "" && *value != json!([])
        });
    }
    format!("{verb} {fields}\r\n")
}

/// The parts of a router that a handshake concerns.
pub(crate) struct Handshake<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) accounts: &'a Accounts,
    pub(crate) connections: &'a mut Connections,
}

/// The result of a handshake, with which the router lets the connection [join](Handshake::join) its account.
#[must_use]
pub(crate) struct Agreement {
    /// The subjects that may come in, and those that may go out.
    pub(super) inbound: Rules,
    pub(super) outbound: Rules,
    /// Whether either side's account is its system account.
    pub(super) is_system: bool,
}

impl Handshake<'_> {
    /// Completes the handshake.
    pub(crate) fn join(&mut self, id: ConnectionId, agreement: Agreement, random: &mut Random) {
        let Agreement { inbound, outbound, is_system } = agreement;
        let account = self.accounts.public_name(self.connections.client(id).space);
        let number = self.connections[id].number;
        let unnamed = format!("{} {} {number}", self.identity.id, random.bits());
        let leaf = self.connections.leaf_mut(id);
        leaf.origin =
            ClusterId::named(if leaf.cluster.is_empty() { &unnamed } else { &leaf.cluster });
        leaf.border =
            Border::new(inbound, outbound, self.identity.leaves.shares_api(account), is_system);
        leaf.unwanted = Vec::new();
        leaf.has_joined = true;
        let notice = format!(
            "leaf connection established: name={:?} domain={:?} account={account:?} cid={number}",
            leaf.name,
            shortened(&leaf.domain)
        );
        self.connections.log.inform(notice);
        if !is_system {
            self.warn_of_same_domain(id);
        }
    }

    /// A server takes its own domain for itself, so it cannot reach another side of that name.
    fn warn_of_same_domain(&mut self, id: ConnectionId) {
        let Leaf { name, domain, .. } = self.connections.leaf(id);
        if self.identity.jetstream && !domain.is_empty() && *domain == self.identity.domain {
            let text = format!(
                "leaf connection: {name:?} also has the JetStream domain {domain:?}, so this server \
                 cannot reach its streams: give each side a domain of its own"
            );
            self.connections.log.warn(|| text);
        }
    }
}
