//! The subscriptions behind leaf connections: those of this server, and those of the other hubs of its cluster.

use std::collections::BTreeMap;
use std::mem::take;

use jetwake::subject::{is_valid_filter, is_valid_publish};

use super::Subscriptions;
use crate::ConnectionId;
use crate::client::{NO_ROOM_FOR_SUBSCRIPTION, TOO_MANY_SUBSCRIPTIONS, memory, quoted};
use crate::frame::Frame;
use crate::leaves::{ClusterId, Interest, LOOP_PREFIX, MAX_WEIGHT, Side, allow_any_of, refusals};
use crate::subjects::GATEWAY;
use crate::table::{Entry, Key, Orphan};

/// The weight of each cluster among this server's spokes.
pub(super) fn weights_of_spokes(entry: &Entry) -> BTreeMap<ClusterId, u32> {
    let mut weights = BTreeMap::<_, u32>::new();
    for interest in entry.leaves.iter().filter(|interest| interest.side == Side::Spoke) {
        let sum = weights.entry(interest.origin).or_default();
        *sum = sum.saturating_add(interest.weight).min(MAX_WEIGHT);
    }
    weights
}

impl Subscriptions<'_> {
    /// Adds, changes or removes an interest, and tells the routes of a spoke's.
    fn set_interest(&mut self, id: usize, new: Interest) {
        let entry = &self.table.entries[id];
        let is_same =
            |old: &Interest| (old.via, old.origin, old.side) == (new.via, new.origin, new.side);
        let position = entry.leaves.iter().position(is_same);
        let others = entry.leaves.iter().enumerate().filter(|(at, old)| {
            Some(*at) != position && old.side == Side::Spoke && old.origin == new.origin
        });
        let weight = others.fold(new.weight, |sum, (_, old)| sum.saturating_add(old.weight));
        let Key { space, subject, queue } = &entry.key.clone();
        self.change(id, |entry| {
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
            let weight = weight.min(MAX_WEIGHT);
            let frame =
                Frame::LeafInterest { space: *space, subject, queue, origin: new.origin, weight };
            self.connections.broadcast(self.accounts, &frame);
        }
    }

    /// Replaces the weight of one cluster among the spokes of the server behind a route.
    pub(crate) fn set_spokes_of_route(
        &mut self,
        id: ConnectionId,
        key: &Key,
        origin: ClusterId,
        weight: u32,
    ) {
        let entries = &self.connections.route_mut(id).entries;
        if let Some(entry) = self.table.find(key).filter(|entry| entries.contains(entry)) {
            self.set_interest(entry, Interest { via: id, side: Side::Route, origin, weight });
        }
    }

    /// Handles `LS+`, and `LS-` as a weight of zero.
    pub(crate) fn set_leaf(&mut self, id: ConnectionId, subject: &[u8], queue: &[u8], weight: u32) {
        if !is_valid_filter(subject) {
            return self.connections.write_error(id, "Invalid Subscription");
        }
        // Their memory is no longer counted, so they must go faster than new ones come.
        self.remove_orphans(2);
        let space = self.connections.client(id).space;
        let key = Key::new(space, subject, queue);
        let bytes = memory(&key, b"");
        let known = self.table.find(&key);
        let entry = match known.filter(|entry| self.connections.leaf(id).entries.contains(entry)) {
            Some(entry) if weight > 0 => entry,
            Some(entry) => {
                self.connections.leaf_mut(id).entries.remove(&entry);
                self.connections.client_mut(id).held -= bytes;
                self.accounts.usage_mut(space).subscriptions -= 1;
                entry
            }
            None if weight == 0 || !self.accepts(id, subject) => return,
            None => {
                let entry = self.table.entry(key);
                self.connections.leaf_mut(id).entries.insert(entry);
                self.connections.client_mut(id).held += bytes;
                self.accounts.usage_mut(space).subscriptions += 1;
                entry
            }
        };
        let leaf = self.connections.leaf(id);
        let side = if leaf.is_spoke { Side::Hub } else { Side::Spoke };
        self.set_interest(entry, Interest { via: id, side, origin: leaf.origin, weight });
        self.connections.charge(id);
    }

    /// If another server's subject for loops has already come by a second path, returns the newer of the two
    /// connections. Passing it on would make that server close a connection that may be an old one.
    fn closes_ring(&self, id: ConnectionId, subject: &[u8]) -> Option<ConnectionId> {
        let connection = self.connections.get(id).filter(|_| subject.starts_with(LOOP_PREFIX))?;
        let own = connection.leaf()?;
        let entry = self.table.find(&Key::new(connection.client()?.space, subject, b""))?;
        self.table.entries[entry].leaves.iter().find_map(|interest| {
            let other = self.connections.open(interest.via)?;
            let is_second_path =
                other.leaf().is_some_and(|leaf| leaf.origin != own.origin && leaf.name != own.name);
            is_second_path.then_some(if other.number > connection.number {
                interest.via
            } else {
                id
            })
        })
    }

    /// Checks a new subscription, and tells the other side of a fault.
    fn accepts(&mut self, id: ConnectionId, subject: &[u8]) -> bool {
        let client = self.connections.client(id);
        let leaf = self.connections.leaf(id);
        let Some((user, loop_subject)) =
            client.user().zip(self.branches.loop_subject(client.space))
        else {
            return false;
        };
        let is_exempt = subject.starts_with(LOOP_PREFIX) || subject.starts_with(GATEWAY);
        let is_permitted = is_exempt || allow_any_of(&user.permissions.subscribe, subject);
        if subject == loop_subject {
            refusals::report_loop(self.connections, self.accounts, id);
        } else if let Some(newer) = self.closes_ring(id, subject) {
            refusals::report_loop(self.connections, self.accounts, newer);
            return newer != id && self.accepts(id, subject);
        } else if refusals::asks_to_extend(client, leaf, subject) {
            refusals::refuse_extension(self.connections, id);
        } else if !is_permitted && is_valid_publish(subject) {
            let error = format!("Permissions Violation for Subscription to {}", quoted(subject));
            refusals::refuse_violation(self.connections, self.accounts, id, error);
        } else if !is_permitted || !is_exempt && !leaf.border.releases_any_of(subject) {
            // The other side need not know all that stays here.
        } else if leaf.entries.len() >= client.limits(self.connections.limits()).max_subscriptions {
            self.connections.write_error(id, TOO_MANY_SUBSCRIPTIONS);
            let text = || format!("{TOO_MANY_SUBSCRIPTIONS} for {}", quoted(subject));
            self.connections.note_denial(self.accounts, id, text);
        } else if self.lacks_memory() {
            // The other side would never ask again, and its subscriber would miss messages.
            refusals::refuse(
                self.connections,
                id,
                TOO_MANY_SUBSCRIPTIONS,
                NO_ROOM_FOR_SUBSCRIPTION.into(),
            );
        } else {
            return true;
        }
        false
    }

    /// Leaves the interests of a closed leaf connection to be removed in steps.
    pub(super) fn disown_leaf(&mut self, id: ConnectionId) {
        let entries = take(&mut self.connections.leaf_mut(id).entries);
        self.accounts.usage_mut(self.connections.client(id).space).subscriptions -= entries.len();
        for entry in entries {
            self.table.entries[entry].disown(id);
            self.table.orphans.push(Orphan::LeafInterest(entry));
        }
    }

    /// Removes one of the interests that closed leaf connections have left in an entry.
    pub(super) fn remove_orphan_of_leaf(&mut self, id: usize) {
        let is_orphan =
            |left: &Interest| left.via == ConnectionId::GONE && left.side != Side::Route;
        if let Some(orphan) = self.table.entries[id].leaves.iter().copied().find(is_orphan) {
            self.set_interest(id, Interest { weight: 0, ..orphan });
        }
    }
}
