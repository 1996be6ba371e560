//! The receivers of a message that are behind leaf connections.

use std::mem::take;

use super::{Receiver, Transit, is_from_jetstream, may_cross, prepare_copy};
use crate::Router;
use crate::frame::Audience;
use crate::leaves::{self, Interest, Side};

/// How much speaks against the subscribers behind a leaf connection of any server. `None` rules them out.
pub(super) fn leaf_drawback(
    router: &Router,
    entry: usize,
    interest: &Interest,
    transit: &Transit<'_>,
) -> Option<usize> {
    let Transit { routed, provenance, publisher, .. } = *transit;
    if interest.side == Side::Route {
        let may_go = routed.audience != Audience::Nodes
            && interest.origin != provenance.origin
            && may_cross(router, interest.via, transit);
        return may_go
            .then(|| router.drawback(entry, Receiver::Route(interest.via, false), transit))?;
    }
    let queue = &router.table.entries[entry].key.queue;
    let connection = leaves::may_take(router, interest, routed, queue, provenance)?;
    (connection.number != publisher).then_some(usize::from(connection.is_congested))
}

/// Picks the members behind one leaf connection, by their weight, for a group that has none in the cluster.
pub(super) fn pick_leaf(
    router: &mut Router,
    group: &[usize],
    transit: &Transit<'_>,
) -> Option<(usize, Receiver)> {
    let (mut best, mut least, mut total) = (None, usize::MAX, 0);
    for &entry in group {
        for position in 0..router.table.entries[entry].leaves.len() {
            let interest = router.table.entries[entry].leaves[position];
            let drawback = leaf_drawback(router, entry, &interest, transit);
            let Some(drawback) = drawback.filter(|drawback| *drawback <= least) else { continue };
            let weight = u64::from(interest.weight);
            total = if drawback < least { weight } else { total + weight };
            least = drawback;
            if total == weight || router.random.bits() % total < weight {
                best = Some((entry, interest));
            }
        }
    }
    best.map(|(entry, Interest { via, side, .. })| match side {
        Side::Route => (entry, Receiver::Route(via, false)),
        Side::Spoke | Side::Hub => (entry, Receiver::Leaf(via)),
    })
}

/// Sends each chosen leaf connection one copy, with its queue groups.
pub(super) fn send_to_leaves(router: &mut Router, transit: &mut Transit<'_>) {
    let (mut chosen, is_from_jetstream) =
        (take(&mut transit.leaves), is_from_jetstream(router, transit.routed));
    chosen.sort_unstable();
    for entries in chosen.chunk_by(|one, other| one.0 == other.0) {
        let names = entries.iter().map(|(_, entry)| &router.table.entries[*entry].key.queue);
        let names = names.filter(|name| !name.is_empty());
        let queues: Vec<u8> = names.flat_map(|name| name.iter().chain(b" ")).copied().collect();
        prepare_copy(router, entries[0].0, is_from_jetstream, transit);
        leaves::send(router, entries[0].0, transit.routed, &queues, transit.payload.as_ref());
    }
    chosen.clear();
    transit.leaves = chosen;
}
