//! Tells each leaf connection what this side wants of it. Upstream: `updateSmap` in `leafnode.go`.
//!
//! Invariant: no connection learns of its own cluster's subscriptions, so an interest cannot keep itself alive.

use bytes::Bytes;
use jetwake::sorted::{SortedMap, SortedSet};

use super::border::allow_any_of;
use super::interest::{ClusterId, LOOP_PREFIX, Side};
use super::protocol::{MAX_WEIGHT, write_interest};
use super::{ANNOUNCEMENT_BYTES, Leaf};
use crate::accounts::Space;
use crate::client::SYSTEM_QUEUE;
use crate::connection::Peer;
use crate::table::{Entry, Key};
use crate::{ConnectionId, Router, imports, pulls};

/// The parts of the API below a domain. Upstream: `generateJSMappingTable`.
const API: [&str; 8] =
    ["INFO", "STREAM.>", "CONSUMER.>", "META.>", "SERVER.>", "ACCOUNT.>", "$KV.>", "$OBJ.>"];
/// A queue group takes these, so that one server of a spoke's cluster responds, and not each.
const DIRECT_GETS: &str = "DIRECT.>";
/// The requests that the servers answer in the system account.
const MONITORING: [&str; 2] = ["$SYS.REQ.SERVER.>", "$SYS.REQ.ACCOUNT.*.*"];

/// Weights, in total and by the cluster that has them.
#[derive(Default)]
struct Tally {
    total: u64,
    by_origin: SortedMap<ClusterId, u64>,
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
    fn of(router: &Router, key: &Key) -> Self {
        let mut demand = Self::default();
        let branch = router.leaves.branches.get(&key.space);
        let wanted = (key.subject.clone(), key.queue.clone());
        demand.here += u64::from(branch.is_some_and(|branch| branch.standing.contains(&wanted)));
        let Some(id) = router.table.find(key) else { return demand };
        demand.add(&router.table.entries[id], false);
        for original in imports::originals_of(router, id) {
            if let Some(original) = router.table.entries.get(original) {
                demand.add(original, true);
            }
        }
        demand
    }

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

/// Sends a connection its weight for a key, if that has changed.
fn update(router: &mut Router, id: ConnectionId, key: &Key, demand: &Demand) {
    let connection = &mut router.connections[id.0];
    let (Peer::Client(client), None) = (&mut connection.peer, connection.closed) else { return };
    let (Some(leaf), Some(policy)) = (&mut client.leaf, &client.policy) else { return };
    let Key { subject, queue, .. } = key;
    let (weight, wanted) = (demand.weight_for(leaf, key), (subject.clone(), queue.clone()));
    let known = leaf.announced.get(&wanted).copied().unwrap_or(0);
    let may_come = || {
        subject.starts_with(LOOP_PREFIX)
            || subject.starts_with(imports::REPLY_PREFIX) && !leaf.is_dialled()
            || leaf.border.admits_any_of(subject)
                && allow_any_of(&policy.user.permissions.publish, subject)
    };
    if weight == known || known == 0 && !may_come() {
        return;
    }
    if weight == 0 {
        leaf.announced.remove(&wanted);
        client.held -= ANNOUNCEMENT_BYTES;
        router.leaves.bytes -= ANNOUNCEMENT_BYTES;
    } else if leaf.announced.insert(wanted, weight).is_none() {
        client.held += ANNOUNCEMENT_BYTES;
        router.leaves.bytes += ANNOUNCEMENT_BYTES;
    }
    router.write(id, |out| write_interest(out, subject, queue, weight));
}

/// Brings all connections of a key's account up to date on it.
fn review(router: &mut Router, key: &Key) {
    let Some(branch) = router.leaves.branches.get(&key.space) else { return };
    let (connections, demand) =
        (Vec::from_iter(branch.connections.clone()), Demand::of(router, key));
    for id in connections {
        update(router, id, key, &demand);
    }
}

/// Follows a change of an entry's subscribers, which may have removed the entry.
#[inline]
pub(crate) fn follow(router: &mut Router, id: usize, key: &Key) {
    if router.leaves.branches.is_empty() {
        return;
    }
    review(router, key);
    for shadow in imports::shadows_of(router, id) {
        review(router, &router.table.entries[shadow].key.clone());
    }
    pulls::count(router);
}

/// What the server takes in an account without a subscription.
fn standing(router: &Router, space: Space, loop_subject: Bytes) -> SortedSet<(Bytes, Bytes)> {
    let plain = |subject: String| (Bytes::from(subject), Bytes::new());
    let mut all = SortedSet::from_iter([(loop_subject, Bytes::new())]);
    all.extend(imports::entrances(router, space).map(|subject| plain(subject.into())));
    let domain = &router.identity.domain;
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

fn refresh_account(router: &mut Router, space: Space) {
    let Some(branch) = router.leaves.branches.get(&space) else { return };
    let new = standing(router, space, branch.loop_subject.clone());
    let added = new.iter().filter(|wanted| !branch.standing.contains(wanted));
    let removed = branch.standing.iter().filter(|wanted| !new.contains(wanted));
    let changed: Vec<_> = added.chain(removed).cloned().collect();
    router.leaves.branches.entry(space).or_default().standing = new;
    for (subject, queue) in changed {
        review(router, &Key { space, subject, queue });
    }
}

/// Follows a change of the accounts, their imports or their mappings.
pub(crate) fn refresh(router: &mut Router) {
    for space in Vec::from_iter(router.leaves.branches.keys().copied()) {
        refresh_account(router, space);
    }
    pulls::count(router);
}

/// Adds a connection to its account, and tells it of all that the account wants.
pub(super) fn begin(router: &mut Router, id: ConnectionId, space: Space) {
    if !router.leaves.serve(space) {
        let token = format!("{:016X}{:06X}", router.random.bits(), router.random.bits() >> 40);
        router.leaves.branches.entry(space).or_default().loop_subject =
            [LOOP_PREFIX, token.as_bytes()].concat().into();
        refresh_account(router, space);
    }
    let branch = router.leaves.branches.entry(space).or_default();
    branch.connections.insert(id);
    let standing = branch.standing.iter().cloned();
    let standing = standing.map(|(subject, queue)| Key { space, subject, queue });
    let subscribed = router.table.entries.iter().filter(|(_, entry)| entry.key.space == space);
    let keys: Vec<_> = standing.chain(subscribed.map(|(_, entry)| entry.key.clone())).collect();
    for key in keys {
        update(router, id, &key, &Demand::of(router, &key));
    }
    pulls::count(router);
}

/// Removes a closed connection from its account.
pub(super) fn end(router: &mut Router, id: ConnectionId, space: Space) {
    let announced = std::mem::take(&mut super::leaf_mut(router, id).announced);
    router.leaves.bytes -= announced.len() * ANNOUNCEMENT_BYTES;
    if let Some(branch) = router.leaves.branches.get_mut(&space) {
        branch.connections.remove(&id);
        if branch.connections.is_empty() {
            router.leaves.branches.remove(&space);
        }
    }
    pulls::count(router);
}
