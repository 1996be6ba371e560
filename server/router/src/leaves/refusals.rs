//! The errors that the two sides of a leaf connection send each other.

use std::time::Duration;

use super::Leaf;
use super::handshake::shortened;
use crate::accounts::{Accounts, Space};
use crate::connections::Connections;
use crate::{Client, ConnectionId};

/// nats-server looks for these texts in an error, and then waits before it dials again.
const LOOP: &str = "Loop detected";
pub(super) const SAME_CLUSTER: &str = "remote leafnode has same cluster name";
pub(super) const TOO_OLD: &str = "connection rejected since minimum version required is";
const LONG_DELAY: Duration = Duration::from_secs(30);
const DELAYS: [(&str, Duration); 3] =
    [(LOOP, LONG_DELAY), (SAME_CLUSTER, LONG_DELAY), (TOO_OLD, Duration::from_secs(5))];

const VIOLATION: &str = "Protocol Violation";

/// Ends a connection with an error for the other side and for the log.
pub(crate) fn refuse(
    connections: &mut Connections,
    id: ConnectionId,
    reason: &'static str,
    error: String,
) {
    connections.write_error(id, &error);
    connections.leaf_mut(id).error = Some(error);
    connections.close(id, reason);
}

/// Notes the other side's error. It closes the connection itself, if the error calls for that.
pub(crate) fn handle_error(connections: &mut Connections, id: ConnectionId, text: &[u8]) {
    let text = shortened(String::from_utf8_lossy(text).trim().trim_matches('\''));
    let leaf = connections.leaf_mut(id);
    if let Some((_, delay)) = DELAYS.iter().find(|(part, _)| text.contains(part)) {
        leaf.retry_delay = *delay;
    }
    let (has_joined, is_loop) = (leaf.has_joined, text.contains(LOOP));
    let report = format!("the leaf connection to {:?} reports {text:?}", leaf.name);
    leaf.error = Some(text);
    if is_loop {
        connections.close(id, VIOLATION);
    } else if has_joined {
        connections.log.warn(|| report);
    }
}

pub(crate) fn report_loop(connections: &mut Connections, accounts: &Accounts, id: ConnectionId) {
    let space = connections.client(id).space;
    let account = accounts.public_name(space);
    let error = format!(
        "{LOOP} for leafnode account={account:?}. Delaying attempt to reconnect for {LONG_DELAY:?}"
    );
    connections.leaf_mut(id).retry_delay = LONG_DELAY;
    refuse(connections, id, VIOLATION, error);
}

/// Ends the connection of a leaf that ignores its permissions. A hub has not been told of any.
pub(crate) fn refuse_violation(
    connections: &mut Connections,
    accounts: &Accounts,
    id: ConnectionId,
    error: String,
) {
    if connections.leaf(id).is_spoke {
        return connections.note_denial(accounts, id, || error);
    }
    connections.counters.denials += 1;
    refuse(connections, id, VIOLATION, error);
}

/// Whether a subscription shows that a leaf wants to be a member of this cluster's meta group.
pub(crate) fn asks_to_extend(client: &Client, leaf: &Leaf, subject: &[u8]) -> bool {
    client.space == Space::System
        && !leaf.is_dialled()
        && subject.starts_with(b"$NRG.")
        && subject.ends_with(b"._meta_")
}

pub(crate) fn refuse_extension(connections: &mut Connections, id: ConnectionId) {
    let error =
        "a leaf node cannot extend the JetStream of jetwake: give it a JetStream domain of its own";
    refuse(connections, id, "JetStream Extension Refused", error.into());
}
