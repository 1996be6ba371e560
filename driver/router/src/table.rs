//! The subscriptions of the whole cluster, by subject and queue group.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::FilterTree;
use slab::Slab;

use crate::ConnectionId;

/// The subjects of one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Space {
    Application = 0,
    System = 1,
}

/// The subscribers that one node has for a subject and queue group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    /// The number of clients in a queue group. Without a group, any number is announced as 1.
    pub(crate) clients: u32,
    /// Whether the node's JetStream subscribes.
    pub(crate) node: bool,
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

/// All subscribers of one key.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) key: Key,
    /// The local clients' subscriptions, as indexes into [`Table::subscriptions`].
    pub(crate) clients: Vec<usize>,
    pub(crate) node: bool,
    pub(crate) routes: Vec<(ConnectionId, Members)>,
}

impl Entry {
    pub(crate) fn local(&self) -> Members {
        let most = if self.key.queue.is_empty() { 1 } else { u32::MAX as usize };
        Members { clients: self.clients.len().min(most) as u32, node: self.node }
    }

    /// Whether a client of any node subscribes.
    pub(crate) fn has_clients(&self) -> bool {
        !self.clients.is_empty() || self.routes.iter().any(|(_, members)| members.clients > 0)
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

#[derive(Debug, Default)]
pub(crate) struct Table {
    pub(crate) entries: Slab<Entry>,
    pub(crate) subscriptions: Slab<Subscription>,
    /// The filters of each space. The value of a filter indexes `queues`.
    filters: [FilterTree<usize>; 2],
    /// The entries of one filter, by queue group.
    queues: Slab<BTreeMap<Bytes, usize>>,
}

impl Table {
    /// Finds or adds the entry of a key.
    pub(crate) fn entry(&mut self, key: Key) -> usize {
        let filters = &mut self.filters[key.space as usize];
        let queues = filters.get(&key.subject).copied().unwrap_or_else(|| {
            let queues = self.queues.insert(BTreeMap::new());
            filters.insert(&key.subject, queues);
            queues
        });
        *self.queues[queues].entry(key.queue.clone()).or_insert_with(|| {
            self.entries.insert(Entry { key, clients: Vec::new(), node: false, routes: Vec::new() })
        })
    }

    /// Removes an entry if it has no subscriber.
    pub(crate) fn prune(&mut self, id: usize) {
        let entry = &self.entries[id];
        if entry.node || !entry.clients.is_empty() || !entry.routes.is_empty() {
            return;
        }
        let Key { space, subject, queue } = self.entries.remove(id).key;
        let filters = &mut self.filters[space as usize];
        let Some(&queues) = filters.get(&subject) else { return };
        self.queues[queues].remove(&queue);
        if self.queues[queues].is_empty() {
            self.queues.remove(queues);
            filters.remove(&subject);
        }
    }

    /// Replaces `found` with the entries that match a subject, ordered by queue group.
    pub(crate) fn matching(&self, space: Space, subject: &[u8], found: &mut Vec<usize>) {
        found.clear();
        let visit = &mut |queues: &usize| found.extend(self.queues[*queues].values());
        self.filters[space as usize].matching(subject, visit);
        found.sort_by_key(|id| &self.entries[*id].key.queue);
    }
}
