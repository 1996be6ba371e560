//! The beginning and the end of a leaf connection.
//!
//! The accepting side sends `INFO`, and the dialling side `CONNECT`. A second `INFO` confirms the login, and
//! names the account and the permissions. Both sides decline compression.

use serde_json::{Value, json};

use super::border::Border;
use super::interest::ClusterId;
use super::{Leaf, announce, interest, leaf_mut, shares_api};
use crate::client::note_for_log;
use crate::{ConnectionId, Router, Rules};

/// The level of the protocol from which a server takes part in traces.
pub(super) const PROTOCOL: i64 = 3;
pub(super) const NO_COMPRESSION: &str = "off";
/// Maximum characters of an error or name from the other side.
const MAX_TEXT: usize = 512;
/// Maximum notices that wait for the driver.
const MAX_NOTICES: usize = 16;

pub(super) fn shortened(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

/// Removes the fields that Go's `omitempty` would.
pub(super) fn line(verb: &str, mut fields: Value) -> String {
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| {
            !value.is_null() && *value != false && *value != "" && *value != json!([])
        });
    }
    format!("{verb} {fields}\r\n")
}

/// Completes the handshake.
pub(super) fn join(
    router: &mut Router,
    id: ConnectionId,
    inbound: Rules,
    outbound: Rules,
    is_system: bool,
) {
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
    if !is_system {
        warn_of_same_domain(router, id);
    }
    router.report_login(id);
    announce::begin(router, id, space);
}

/// A server takes its own domain for itself, so it cannot reach another side of that name.
fn warn_of_same_domain(router: &mut Router, id: ConnectionId) {
    let Some(Leaf { name, domain, .. }) = router.connections[id.0].leaf() else { return };
    if router.identity.jetstream && !domain.is_empty() && *domain == router.identity.domain {
        let text = format!(
            "leaf connection: {name:?} also has the JetStream domain {domain:?}, so this server \
             cannot reach its streams: give each side a domain of its own"
        );
        note_for_log(router, || text);
    }
}

/// Forgets a connection that has closed.
pub(crate) fn forget(router: &mut Router, id: ConnectionId) {
    let space = router.client_mut(id).space;
    router.leaves.sockets -= 1;
    announce::end(router, id, space);
    interest::orphan(router, id);
}
