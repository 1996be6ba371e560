//! The errors that the two sides of a leaf connection send each other.

use std::time::Duration;

use super::handshake::shortened;
use super::{Leaf, leaf_mut};
use crate::accounts::Space;
use crate::{Client, ConnectionId, Router};

/// nats-server looks for these texts in an error, and then waits before it dials again.
const LOOP: &str = "Loop detected";
pub(super) const SAME_CLUSTER: &str = "remote leafnode has same cluster name";
pub(super) const TOO_OLD: &str = "connection rejected since minimum version required is";
const LONG_DELAY: Duration = Duration::from_secs(30);
const DELAYS: [(&str, Duration); 3] =
    [(LOOP, LONG_DELAY), (SAME_CLUSTER, LONG_DELAY), (TOO_OLD, Duration::from_secs(5))];

const VIOLATION: &str = "Protocol Violation";

/// Ends a connection with an error for the other side and for the log.
pub(super) fn refuse(router: &mut Router, id: ConnectionId, reason: &'static str, error: String) {
    router.write_error(id, &error);
    leaf_mut(router, id).error = Some(error);
    router.doom(id, reason);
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
