//! Tells each leaf connection what this side wants of it. Upstream: `updateSmap` in `leafnode.go`.
//!
//! Invariant: no connection learns of its own cluster's subscriptions, so an interest cannot keep itself alive.

use std::collections::btree_map;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;

use super::Subscriptions;
use crate::ConnectionId;
use crate::accounts::Space;
use crate::client::SYSTEM_QUEUE;
use crate::connection::Peer;
use crate::leaves::{ClusterId, LOOP_PREFIX, Leaf, MAX_WEIGHT, Side, allow_any_of, write_interest};
use crate::subjects::SERVICE_REPLY;
use crate::table::{Entry, Key};

/// The memory of an interest, and of an announcement, beside their subjects.
const INTEREST_BYTES: usize = 64;
const ANNOUNCEMENT_BYTES: usize = 128;
/// The parts of the API below a domain. Upstream: `generateJSMappingTable`.
const API: [&str; 8] =
    ["INFO", "STREAM.>", "CONSUMER.>", "META.>", "SERVER.>", "ACCOUNT.>", "$KV.>", "$OBJ.>"];
/// A queue group takes these, so that one server of a spoke's cluster responds, and not each.
const DIRECT_GETS: &str = "DIRECT.>";
/// The requests that the servers answer in the system account.
const MONITORING: [&str; 2] = ["$SYS.REQ.SERVER.>", "$SYS.REQ.ACCOUNT.*.*"];

/// An account that has leaf connections here.
#[derive(Debug, Default)]
struct Branch {
    connections: BTreeSet<ConnectionId>,
    /// The subject whose subscription shows a loop if it comes back.
    loop_subject: Bytes,
    /// The subjects and queue groups that the server takes without a subscription.
    standing: BTreeSet<(Bytes, Bytes)>,
}

/// The leaf connections that have completed their handshake, by their accounts.
#[derive(Debug, Default)]
pub(crate) struct Branches {
    all: BTreeMap<Space, Branch>,
    /// The memory of all interests and announcements.
    bytes: usize,
}

impl Branches {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) const fn count_interests(&mut self, before: usize, now: usize) {
        self.bytes = self.bytes + now * INTEREST_BYTES - before * INTEREST_BYTES;
    }

    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.all.values().flat_map(|branch| branch.connections.iter().copied())
    }

    pub(crate) fn connections_of(&self, space: Space) -> Vec<ConnectionId> {
        self.all
            .get(&space)
            .map_or_else(Vec::new, |branch| branch.connections.iter().copied().collect())
    }

    pub(super) fn loop_subject(&self, space: Space) -> Option<&Bytes> {
        Some(&self.all.get(&space)?.loop_subject)
    }
}

/// Weights, in total and by the cluster that has them.
#[derive(Default)]
struct Tally {
    total: u64,
    by_origin: BTreeMap<ClusterId, u64>,
}

impl Tally {
    fn without(&self, origin: ClusterId) -> u64 {
        self.total - self.by_origin.get(&origin).unwrap_or(&0)
    }
}

/// The subscribers of one key, by where they are.
#[derive(Default)]
struct Demand {
    here: u64,
    on_routes: u64,
    /// Behind the spokes of this server.
    of_spokes: Tally,
    /// Behind its hubs, and the spokes of the other servers.
    beyond: Tally,
}

impl Demand {
    /// A cluster may get its own messages back in another account.
    fn add(&mut self, entry: &Entry, is_imported: bool) {
        self.here += entry.clients.len() as u64;
        self.here += u64::from(entry.node) + u64::from(entry.links.takes_replies);
        for (_, members) in &entry.routes {
            self.on_routes += u64::from(members.direct) + u64::from(members.node);
        }
        for interest in &entry.leaves {
            let tally =
                if interest.side == Side::Spoke { &mut self.of_spokes } else { &mut self.beyond };
            tally.total += u64::from(interest.weight);
            if !is_imported {
                *tally.by_origin.entry(interest.origin).or_default() += u64::from(interest.weight);
            }
        }
    }

    /// The weight that a connection is to know of.
    fn weight_for(&self, leaf: &Leaf, key: &Key) -> u32 {
        let mut weight = self.here;
        if !leaf.is_spoke {
            weight += self.on_routes;
        }
        if !leaf.is_isolated {
            let detects_loops = key.subject.starts_with(LOOP_PREFIX);
            // A cluster that is both this server's hub and its spoke closes a loop.
            weight += match detects_loops && leaf.is_spoke {
                true => self.of_spokes.total,
                false => self.of_spokes.without(leaf.origin),
            };
            if !leaf.is_spoke || detects_loops {
                weight += self.beyond.without(leaf.origin);
            }
        }
        weight.min(if key.queue.is_empty() { 1 } else { MAX_WEIGHT.into() }) as u32
    }
}

impl Subscriptions<'_> {
    fn demand(&self, key: &Key) -> Demand {
        let mut demand = Demand::default();
        let branch = self.branches.all.get(&key.space);
        let wanted = (key.subject.clone(), key.queue.clone());
        demand.here += u64::from(branch.is_some_and(|branch| branch.standing.contains(&wanted)));
        let Some(id) = self.table.find(key) else { return demand };
        demand.add(&self.table.entries[id], false);
        for original in self.shadows.originals_of(id) {
            if let Some(original) = self.table.entries.get(original) {
                demand.add(original, true);
            }
        }
        demand
    }

    /// Sends a connection its weight for a key, if that has changed.
    fn announce(&mut self, id: ConnectionId, key: &Key, demand: &Demand) {
        let connection = &mut self.connections[id];
        let (Peer::Client(client), None) = (&mut connection.peer, connection.closed) else {
            return;
        };
        let (Some(leaf), Some(policy)) = (&mut client.leaf, &client.policy) else { return };
        let Key { subject, queue, .. } = key;
        let weight = demand.weight_for(leaf, key);
        let wanted = (subject.clone(), queue.clone());
        let known = leaf.announced.get(&wanted).copied().unwrap_or(0);
        let may_come = || {
            subject.starts_with(LOOP_PREFIX)
                || subject.starts_with(SERVICE_REPLY) && !leaf.is_dialled()
                || leaf.border.admits_any_of(subject)
                    && allow_any_of(&policy.user.permissions.publish, subject)
        };
        if weight == known || known == 0 && !may_come() {
            return;
        }
        if weight == 0 {
            leaf.announced.remove(&wanted);
            client.held -= ANNOUNCEMENT_BYTES;
            self.branches.bytes -= ANNOUNCEMENT_BYTES;
        } else if leaf.announced.insert(wanted, weight).is_none() {
            client.held += ANNOUNCEMENT_BYTES;
            self.branches.bytes += ANNOUNCEMENT_BYTES;
        }
        self.connections.write(id, |out| write_interest(out, subject, queue, weight));
    }

    /// Brings all connections of a key's account up to date on it.
    fn announce_to_all(&mut self, key: &Key) {
        let connections = self.branches.connections_of(key.space);
        if !connections.is_empty() {
            let demand = self.demand(key);
            for id in connections {
                self.announce(id, key, &demand);
            }
        }
    }

    /// Follows a change of an entry's subscribers, which may have removed the entry.
    #[inline]
    pub(super) fn tell_leaves(&mut self, id: usize, key: &Key) {
        if self.branches.all.is_empty() {
            return;
        }
        self.announce_to_all(key);
        for shadow in self.shadows.shadows_of(id) {
            self.announce_to_all(&self.table.entries[shadow].key.clone());
        }
        self.count_memory();
    }

    /// What the server takes in an account without a subscription.
    fn standing(&self, space: Space, loop_subject: Bytes) -> BTreeSet<(Bytes, Bytes)> {
        let plain = |subject: String| (Bytes::from(subject), Bytes::new());
        let mut all = BTreeSet::from_iter([(loop_subject, Bytes::new())]);
        all.extend(self.imports.entrances(space).map(|subject| plain(subject.into())));
        let domain = &self.identity.domain;
        // An account without JetStream may import the API.
        if !domain.is_empty() {
            all.extend(API.map(|part| plain(format!("$JS.{domain}.API.{part}"))));
            all.insert((format!("$JS.{domain}.API.{DIRECT_GETS}").into(), SYSTEM_QUEUE.into()));
        }
        if space == Space::System {
            all.extend(MONITORING.map(|subject| plain(subject.into())));
        }
        all
    }

    fn refresh_branch(&mut self, space: Space) {
        let Some(branch) = self.branches.all.get(&space) else { return };
        let new = self.standing(space, branch.loop_subject.clone());
        let added = new.iter().filter(|wanted| !branch.standing.contains(wanted));
        let removed = branch.standing.iter().filter(|wanted| !new.contains(wanted));
        let changed: Vec<_> = added.chain(removed).cloned().collect();
        self.branches.all.entry(space).or_default().standing = new;
        for (subject, queue) in changed {
            self.announce_to_all(&Key { space, subject, queue });
        }
    }

    /// Follows a change of the accounts, their imports or their mappings.
    pub(crate) fn refresh_branches(&mut self) {
        for space in Vec::from_iter(self.branches.all.keys().copied()) {
            self.refresh_branch(space);
        }
        self.count_memory();
    }

    /// Adds a connection to its account, and tells it of all that the account wants. The account's first
    /// connection names its subject for loops after the random `token`.
    pub(crate) fn add_to_branch(&mut self, id: ConnectionId, token: &str) {
        let space = self.connections.client(id).space;
        if let btree_map::Entry::Vacant(vacant) = self.branches.all.entry(space) {
            let loop_subject = [LOOP_PREFIX, token.as_bytes()].concat().into();
            vacant.insert(Branch { loop_subject, ..Branch::default() });
            self.refresh_branch(space);
        }
        let branch = self.branches.all.entry(space).or_default();
        branch.connections.insert(id);
        let standing = branch.standing.iter().cloned();
        let standing = standing.map(|(subject, queue)| Key { space, subject, queue });
        let subscribed = self.table.entries.iter().filter(|(_, entry)| entry.key.space == space);
        let keys: Vec<_> = standing.chain(subscribed.map(|(_, entry)| entry.key.clone())).collect();
        for key in keys {
            self.announce(id, &key, &self.demand(&key));
        }
        self.count_memory();
    }

    /// Removes a closed connection from its account.
    pub(super) fn remove_from_branch(&mut self, id: ConnectionId) {
        let space = self.connections.client(id).space;
        let announced = take(&mut self.connections.leaf_mut(id).announced);
        self.branches.bytes -= announced.len() * ANNOUNCEMENT_BYTES;
        if let Some(branch) = self.branches.all.get_mut(&space) {
            branch.connections.remove(&id);
            if branch.connections.is_empty() {
                self.branches.all.remove(&space);
            }
        }
        self.count_memory();
    }
}
