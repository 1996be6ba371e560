//! Alternates: the origin and mirrors from which a client can read a stream.
//!
//! Upstream: `streamAlternates` in `server/jetstream_cluster.go`.

use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::assignments::Assignments;
use crate::internal::sorted::sort_by_key;
use crate::wire::{ClientInfo, StreamAlternate};

/// Returns the named stream and its mirrors: those in the client's cluster first, then in the order
/// of the client's alternate clusters. Empty if there are fewer than two.
pub fn stream_alternates(
    assignments: &Assignments,
    client: &ClientInfo,
    stream: &str,
    domain: &str,
) -> Vec<StreamAlternate> {
    let clusters: Vec<&String> = [&client.cluster].into_iter().chain(&client.alternates).collect();
    // If a cluster is listed twice, its last position counts, as in nats-server.
    let weight = |cluster: &str| {
        let position = clusters.iter().rposition(|one| *one == cluster);
        position.map_or(0, |position| clusters.len() - position)
    };
    let mut found: Vec<_> = assignments
        .of_account(client.service_account())
        .map(|(key, assigned)| (key, &assigned.assignment))
        // Skip only unsupported assignments: a stream that jetwake cannot run may run elsewhere.
        .filter(|(_, assignment)| assignment.unsupported.is_none())
        .filter(|(key, assignment)| {
            let mirror = assignment.config.mirror.as_ref();
            key.name == stream || mirror.is_some_and(|origin| origin.name == stream)
        })
        .map(|(key, assignment)| StreamAlternate {
            name: key.name.clone(),
            domain: domain.into(),
            cluster: assignment.group.cluster.clone(),
            ..StreamAlternate::default()
        })
        .collect();
    if found.len() < 2 {
        return Vec::new();
    }
    sort_by_key(&mut found, |one| Reverse(weight(&one.cluster)));
    found
}
