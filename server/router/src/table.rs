//! The subscriptions of the whole cluster, by subject and queue group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::internals::FilterTree;
use slab::Slab;

use crate::ConnectionId;
use crate::accounts::Space;
use crate::envelope::RoutingSubject;
use crate::leaves::{Interest, Side};
use crate::subjects::GATEWAY;

/// The subscribers that one node has for a subject and queue group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The number of clients in a queue group. Without a group, any number is announced as 1.
    pub(crate) clients: u32,
    /// The same without the spokes, which count as clients.
    pub(crate) direct: u32,
    /// Whether the node's JetStream subscribes.
    pub(crate) node: bool,
    /// Whether all the clients have too much unwritten output.
    pub(crate) are_congested: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) space: Space,
    pub(crate) subject: Bytes,
    pub(crate) queue: Bytes,
}

impl Key {
    pub(crate) fn new(space: Space, subject: &[u8], queue: &[u8]) -> Self {
        let (subject, queue) = (Bytes::copy_from_slice(subject), Bytes::copy_from_slice(queue));
        Self { space, subject, queue }
    }
}

/// The congestion of an entry's subscribers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strain {
    /// Whether the local clients are all congested, and those of the whole cluster.
    pub(crate) here: bool,
    pub(crate) everywhere: bool,
    /// Whether deliveries would go to an overfull route.
    pub(crate) blocked: bool,
}

/// The receivers that an entry has in other accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// The number of importers' entries whose shadow it is.
    pub(crate) shadows: u32,
    /// Whether this server takes the [responses](crate::replies) to its subject.
    pub(crate) takes_replies: bool,
}

/// Something that a closed connection has left in the table.
#[derive(Debug)]
pub(crate) enum Orphan {
    Subscription(usize),
    /// A route's members in this entry.
    Interest(usize),
    /// A leaf connection's.
    LeafInterest(usize),
}

/// All subscribers of one key.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) key: Key,
    /// The local clients' subscriptions, as indexes into [`Table::subscriptions`].
    pub(crate) clients: Vec<usize>,
    pub(crate) node: bool,
    pub(crate) routes: Vec<(ConnectionId, Members)>,
    pub(crate) leaves: Vec<Interest>,
    pub(crate) strain: Strain,
    pub(crate) links: Links,
}

impl Entry {
    pub(crate) fn local(&self) -> Members {
        let most = if self.key.queue.is_empty() { 1 } else { u32::MAX as usize };
        let direct = self.clients.len() + usize::from(self.links.takes_replies);
        let spokes = self.leaves.iter().filter(|interest| interest.side == Side::Spoke);
        Members {
            clients: (direct + spokes.take(most).count()).min(most) as u32,
            direct: direct.min(most) as u32,
            node: self.node,
            are_congested: self.strain.here,
        }
    }

    /// Whether a client of any node subscribes, in this account or through an import.
    pub(crate) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
            || !self.leaves.is_empty()
            || self.links != Links::default()
            || self.routes.iter().any(|(_, members)| members.clients > 0)
    }

    /// Whether a client or the JetStream of any node subscribes in this account.
    pub(crate) fn has_subscribers(&self) -> bool {
        self.node || !self.clients.is_empty() || !self.routes.is_empty() || !self.leaves.is_empty()
    }

    /// This server's leaf connections that subscribe.
    pub(crate) fn local_leaves(&self) -> impl Iterator<Item = ConnectionId> {
        let local = self.leaves.iter().filter(|interest| interest.side != Side::Route);
        local.map(|interest| interest.via)
    }

    /// Marks what a closed route or leaf connection has here, so that its ID can be used again.
    pub(crate) fn disown(&mut self, id: ConnectionId) {
        let of_routes = self.routes.iter_mut().map(|(route, _)| route);
        let owners = of_routes.chain(self.leaves.iter_mut().map(|interest| &mut interest.via));
        for owner in owners.filter(|owner| **owner == id) {
            *owner = ConnectionId::GONE;
        }
    }

    /// Removes a route's members, and the interests of its spokes.
    pub(crate) fn remove_route(&mut self, id: ConnectionId) {
        if let Some(position) = self.routes.iter().position(|(route, _)| *route == id) {
            self.routes.remove(position);
        }
        self.leaves.retain(|interest| interest.side != Side::Route || interest.via != id);
    }
}

/// A subscription of a local client.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) connection: ConnectionId,
    pub(crate) sid: Bytes,
    pub(crate) entry: usize,
    /// The position in [`Entry::clients`].
    pub(crate) position: usize,
    pub(crate) delivered: u64,
    /// The subscription ends when it has delivered this many messages.
    pub(crate) max: u64,
}

impl Subscription {
    /// Whether it has delivered its last message.
    pub(crate) const fn is_spent(&self) -> bool {
        self.max > 0 && self.delivered >= self.max
    }
}

/// The entries of one filter. Most filters have no queue group, and then allocate nothing.
#[derive(Debug, Default)]
struct Queues {
    plain: Option<usize>,
    groups: BTreeMap<Bytes, usize>,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) entries: Slab<Entry>,
    pub(crate) subscriptions: Slab<Subscription>,
    /// The subscriptions that have delivered their last message.
    pub(crate) spent: Vec<usize>,
    pub(crate) orphans: Vec<Orphan>,
    /// The entries that the node or the routes know as congested.
    pub(crate) congested: BTreeSet<usize>,
    /// The entries whose congestion a message may have changed.
    pub(crate) to_review: Vec<usize>,
    /// The filters of each space. The value of a filter indexes `queues`.
    filters: BTreeMap<Space, FilterTree<usize>>,
    queues: Slab<Queues>,
    /// The memory of the filters and the keys.
    heap: u64,
    /// The time at which the slabs give memory back.
    release_at: Option<Time>,
}

/// What an entry, and a subscription, have on the heap beside their texts.
const ENTRY: u64 = 100;
const SUBSCRIPTION: u64 = 130;
/// The items that a slab keeps room for.
const MIN_SLAB: usize = 1024;
const RELEASE_DELAY: Duration = Duration::from_secs(1);

impl Key {
    fn bytes(&self) -> u64 {
        ENTRY + (self.subject.len() + self.queue.len()) as u64
    }
}

impl Table {
    /// The memory of the table, and of the clients' lists of their subscriptions.
    pub(crate) fn bytes(&self) -> u64 {
        let slabs = self.entries.capacity() * size_of::<Entry>()
            + self.subscriptions.capacity() * size_of::<(usize, Subscription)>()
            + self.queues.capacity() * size_of::<Queues>();
        self.heap + slabs as u64 + self.subscriptions.len() as u64 * SUBSCRIPTION
    }

    /// Whether most of the table's memory is unused, and only kept by a few late subscriptions.
    pub(crate) fn is_sparse(&self) -> bool {
        self.entries.len() * 4 < self.entries.capacity()
    }

    /// Plans to free the ends of the slabs once most of their items have gone. That takes time for each item.
    pub(crate) fn plan_release(&mut self, now: Time) {
        let is_sparse =
            |length: usize, capacity: usize| length * 4 < capacity && capacity > MIN_SLAB;
        if is_sparse(self.entries.len(), self.entries.capacity())
            || is_sparse(self.subscriptions.len(), self.subscriptions.capacity())
        {
            self.release_at.get_or_insert(now + RELEASE_DELAY);
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.release_at
    }

    pub(crate) fn expire(&mut self, now: Time) {
        if self.release_at.take_if(|due| *due <= now).is_some() {
            self.entries.shrink_to_fit();
            self.subscriptions.shrink_to_fit();
            self.queues.shrink_to_fit();
        }
    }

    pub(crate) fn find(&self, key: &Key) -> Option<usize> {
        let Queues { plain, groups } =
            &self.queues[*self.filters.get(&key.space)?.get(&key.subject)?];
        if key.queue.is_empty() { *plain } else { groups.get(&key.queue).copied() }
    }

    /// Finds or adds the entry of a key.
    pub(crate) fn entry(&mut self, key: Key) -> usize {
        let filters = self.filters.entry(key.space).or_default();
        let queues = filters.get(&key.subject).copied().unwrap_or_else(|| {
            let queues = self.queues.insert(Queues::default());
            filters.insert_counted(&key.subject, queues, &mut self.heap);
            queues
        });
        let (Queues { plain, groups }, queue) = (&mut self.queues[queues], key.queue.clone());
        let add = || {
            let (clients, node, routes, leaves, strain, links) = Default::default();
            self.heap += key.bytes();
            self.entries.insert(Entry { key, clients, node, routes, leaves, strain, links })
        };
        if queue.is_empty() {
            *plain.get_or_insert_with(add)
        } else {
            *groups.entry(queue).or_insert_with(add)
        }
    }

    /// Removes an entry if it has no subscriber.
    pub(crate) fn prune(&mut self, id: usize) {
        let entry = &self.entries[id];
        if entry.has_subscribers() || entry.links != Links::default() {
            return;
        }
        self.heap -= entry.key.bytes();
        let Key { space, subject, queue } = self.entries.remove(id).key;
        let filters = self.filters.entry(space).or_default();
        let Some(&queues) = filters.get(&subject) else { return };
        let Queues { plain, groups } = &mut self.queues[queues];
        let _ = if queue.is_empty() { plain.take() } else { groups.remove(&queue) };
        if plain.is_none() && groups.is_empty() {
            self.queues.remove(queues);
            filters.remove_counted(&subject, &mut self.heap);
        }
    }

    /// The entries that match a subject, ordered by queue group.
    pub(crate) fn matches(&self, space: Space, subject: RoutingSubject<'_>) -> Vec<usize> {
        let mut found = Vec::new();
        self.matching(space, subject, &mut found);
        found
    }

    /// Whether an entry that matches a subject has a property.
    pub(crate) fn any(
        &self,
        space: Space,
        subject: RoutingSubject<'_>,
        holds: impl Fn(&Entry) -> bool,
    ) -> bool {
        self.matches(space, subject).into_iter().any(|id| holds(&self.entries[id]))
    }

    /// Whether the JetStream of any node subscribes to a subject.
    pub(crate) fn reaches_node(&self, space: Space, subject: RoutingSubject<'_>) -> bool {
        self.any(space, subject, |entry| {
            entry.node || entry.routes.iter().any(|(_, members)| members.node)
        })
    }

    /// Whether a server with gateways takes a subject that has their prefix.
    pub(crate) fn reaches_gateway(&self, space: Space, subject: RoutingSubject<'_>) -> bool {
        self.any(space, subject, |entry| {
            entry.key.subject.starts_with(GATEWAY) && !entry.leaves.is_empty()
        })
    }

    /// Replaces `found` with the entries that match a subject, ordered by queue group.
    pub(crate) fn matching(
        &self,
        space: Space,
        subject: RoutingSubject<'_>,
        found: &mut Vec<usize>,
    ) {
        found.clear();
        let visit = &mut |queues: &usize| {
            let Queues { plain, groups } = &self.queues[*queues];
            found.extend(plain.iter().chain(groups.values()));
        };
        if let Some(filters) = self.filters.get(&space) {
            filters.matching(&subject, visit);
        }
        found.sort_by_key(|id| &self.entries[*id].key.queue);
    }
}
