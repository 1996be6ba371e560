//! The subscriptions behind leaf connections: those of this server, and those of the other hubs of its cluster.

use std::mem::take;

use jetwake::ledger::Part;
use jetwake::random::Random;
use jetwake::sorted::SortedMap;
use jetwake::subject::{is_valid_filter, is_valid_publish};

use super::border::{GATEWAY, allow_any_of};
use super::protocol::MAX_WEIGHT;
use super::{leaf_mut, refusals};
use crate::client::{NO_ROOM_FOR_SUBSCRIPTION, TOO_MANY_SUBSCRIPTIONS, memory, quoted};
use crate::frame::Frame;
use crate::router::Orphan;
use crate::table::{Entry, Key};
use crate::{ConnectionId, Router};

/// The prefix of the subjects that detect loops.
pub(super) const LOOP_PREFIX: &[u8] = b"$LDS.";

/// The cluster at the other end of a leaf connection. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClusterId(pub(crate) u64);

impl ClusterId {
    pub(super) fn named(name: &str) -> Self {
        Self(Random::salt(0, name) | 1)
    }
}

/// The kind of neighbour that has reported an interest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// A spoke of this server.
    Spoke,
    /// A hub of this server. The routes do not learn of that.
    Hub,
    /// Another server of this cluster, for its spokes.
    Route,
}

/// The subscribers that another cluster has for an entry, behind one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interest {
    pub(crate) via: ConnectionId,
    pub(crate) side: Side,
    pub(crate) origin: ClusterId,
    /// The members of the queue group, or one. Zero ends the interest.
    pub(crate) weight: u32,
}

/// The weight of each cluster among this server's spokes.
fn weights_of_spokes(entry: &Entry) -> SortedMap<ClusterId, u32> {
    let mut weights = SortedMap::<_, u32>::new();
    for interest in entry.leaves.iter().filter(|interest| interest.side == Side::Spoke) {
        let sum = weights.entry(interest.origin).or_default();
        *sum = sum.saturating_add(interest.weight).min(MAX_WEIGHT);
    }
    weights
}

/// Appends an entry's interests for a new route.
pub(crate) fn tell_route(router: &Router, entry: &Entry, out: &mut Vec<u8>) {
    let Key { space, subject, queue } = &entry.key;
    for (origin, weight) in weights_of_spokes(entry) {
        Frame::LeafInterest { space: *space, subject, queue, origin, weight }
            .write(&router.accounts, out);
    }
}

/// Adds, changes or removes an interest, and tells the routes of a spoke's.
pub(crate) fn set(router: &mut Router, id: usize, new: Interest) {
    let entry = &router.table.entries[id];
    let is_same =
        |old: &Interest| (old.via, old.origin, old.side) == (new.via, new.origin, new.side);
    let position = entry.leaves.iter().position(is_same);
    let others = entry.leaves.iter().enumerate().filter(|(at, old)| {
        Some(*at) != position && old.side == Side::Spoke && old.origin == new.origin
    });
    let weight = others.fold(new.weight, |sum, (_, old)| sum.saturating_add(old.weight));
    let Key { space, subject, queue } = entry.key.clone();
    router.change_entry(id, |entry| {
        if let Some(position) = position {
            entry.leaves.swap_remove(position);
        }
        if new.weight > 0 {
            // Most entries have one.
            entry.leaves.reserve_exact(usize::from(entry.leaves.is_empty()));
            entry.leaves.push(new);
        }
    });
    if new.side == Side::Spoke {
        let (subject, queue, weight) = (&subject[..], &queue[..], weight.min(MAX_WEIGHT));
        router.broadcast(&Frame::LeafInterest {
            space,
            subject,
            queue,
            origin: new.origin,
            weight,
        });
    }
}

/// Handles `LS+` and `LS-`.
pub(super) fn note(
    router: &mut Router,
    id: ConnectionId,
    subject: &[u8],
    queue: &[u8],
    weight: u32,
) {
    if !is_valid_filter(subject) {
        return router.write_error(id, "Invalid Subscription");
    }
    // Their memory is no longer counted, so they must go faster than new ones come.
    router.remove_orphans(2);
    let key = Key::new(router.client_mut(id).space, subject, queue);
    let known =
        router.table.find(&key).filter(|entry| leaf_mut(router, id).entries.contains(entry));
    let (bytes, space) = (memory(&key, b""), key.space);
    let entry = match known {
        Some(entry) if weight > 0 => entry,
        Some(entry) => {
            leaf_mut(router, id).entries.remove(&entry);
            router.client_mut(id).held -= bytes;
            router.accounts.usage_mut(space).subscriptions -= 1;
            entry
        }
        None if weight == 0 || !accepts(router, id, subject) => return,
        None => {
            let entry = router.table.entry(key);
            leaf_mut(router, id).entries.insert(entry);
            router.client_mut(id).held += bytes;
            router.accounts.usage_mut(space).subscriptions += 1;
            entry
        }
    };
    let leaf = leaf_mut(router, id);
    let (side, origin) = (if leaf.is_spoke { Side::Hub } else { Side::Spoke }, leaf.origin);
    set(router, entry, Interest { via: id, side, origin, weight });
    router.charge(id);
}

/// If another server's subject for loops has already come by a second path, returns the newer of the two
/// connections. Passing it on would make that server close a connection that may be an old one.
fn closes_ring(router: &Router, id: ConnectionId, subject: &[u8]) -> Option<ConnectionId> {
    let connection = router.connection(id).filter(|_| subject.starts_with(LOOP_PREFIX))?;
    let (own, space) = (connection.leaf()?, connection.client()?.space);
    let entry = router.table.find(&Key::new(space, subject, b""))?;
    router.table.entries[entry].leaves.iter().find_map(|interest| {
        let other = router.connection(interest.via).filter(|other| other.closed.is_none())?;
        let is_second_path =
            other.leaf().is_some_and(|leaf| leaf.origin != own.origin && leaf.name != own.name);
        is_second_path.then_some(if other.number > connection.number { interest.via } else { id })
    })
}

/// Checks a new subscription, and tells the other side of a fault.
fn accepts(router: &mut Router, id: ConnectionId, subject: &[u8]) -> bool {
    let connection = &router.connections[id.0];
    let Some((client, leaf)) = connection.client().zip(connection.leaf()) else { return false };
    let Some((user, branch)) = client.user().zip(router.leaves.branches.get(&client.space)) else {
        return false;
    };
    let is_exempt = subject.starts_with(LOOP_PREFIX) || subject.starts_with(GATEWAY);
    let is_permitted = is_exempt || allow_any_of(&user.permissions.subscribe, subject);
    if subject == branch.loop_subject {
        refusals::report_loop(router, id);
    } else if let Some(newer) = closes_ring(router, id, subject) {
        refusals::report_loop(router, newer);
        return newer != id && accepts(router, id, subject);
    } else if refusals::asks_to_extend(client, leaf, subject) {
        refusals::refuse_extension(router, id);
    } else if !is_permitted && is_valid_publish(subject) {
        let error = format!("Permissions Violation for Subscription to {}", quoted(subject));
        refusals::refuse_violation(router, id, error);
    } else if !is_permitted || !is_exempt && !leaf.border.releases_any_of(subject) {
        // The other side need not know all that stays here.
    } else if leaf.entries.len() >= client.limits(&router.limits).max_subscriptions {
        router.write_error(id, TOO_MANY_SUBSCRIPTIONS);
        router.note_denial(id, || format!("{TOO_MANY_SUBSCRIPTIONS} for {}", quoted(subject)));
    } else if router.memory.ledger.is_over(Part::Subscriptions) && !router.table.is_sparse() {
        // The other side would never ask again, and its subscriber would miss messages.
        refusals::refuse(router, id, TOO_MANY_SUBSCRIPTIONS, NO_ROOM_FOR_SUBSCRIPTION.into());
    } else {
        return true;
    }
    false
}

/// Leaves the interests of a closed leaf connection to be removed in steps.
pub(super) fn orphan(router: &mut Router, id: ConnectionId) {
    let (entries, space) = (take(&mut leaf_mut(router, id).entries), router.client_mut(id).space);
    router.accounts.usage_mut(space).subscriptions -= entries.len();
    for entry in entries {
        router.table.entries[entry].disown(id);
        router.orphans.push(Orphan::LeafInterest(entry));
    }
}

/// Removes one of the interests that closed leaf connections have left in an entry.
pub(crate) fn remove_orphan(router: &mut Router, id: usize) {
    let is_orphan = |left: &Interest| left.via == ConnectionId::GONE && left.side != Side::Route;
    if let Some(orphan) = router.table.entries[id].leaves.iter().copied().find(is_orphan) {
        set(router, id, Interest { weight: 0, ..orphan });
    }
}
