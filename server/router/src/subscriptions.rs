//! Changes the subscribers of an entry, and tells everyone who depends on them: the routes, the node, the
//! exporters of imported streams, and the leaf connections.

mod announce;
mod congestion;
mod leaves;
mod replies;
mod shadows;

use std::mem::take;

use bytes::Bytes;
use jetwake::ledger::Part;

pub(crate) use self::announce::Branches;
pub(crate) use self::shadows::Shadows;
use crate::accounts::Accounts;
use crate::client::memory;
use crate::connections::Connections;
use crate::frame::Frame;
use crate::imports::Imports;
use crate::node::NodeQueues;
use crate::replies::Replies;
use crate::table::{Entry, Key, Members, Orphan, Strain, Subscription, Table};
use crate::{ConnectionId, Identity};

/// The subscriptions of closed connections that one step removes.
pub(crate) const ORPHANS_PER_STEP: usize = 1024;

/// The parts of a router that a change of a subscription concerns.
pub(crate) struct Subscriptions<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) imports: &'a Imports,
    pub(crate) accounts: &'a mut Accounts,
    pub(crate) table: &'a mut Table,
    pub(crate) shadows: &'a mut Shadows,
    pub(crate) branches: &'a mut Branches,
    pub(crate) replies: &'a mut Replies,
    pub(crate) connections: &'a mut Connections,
    pub(crate) node: &'a mut NodeQueues,
}

impl Subscriptions<'_> {
    /// Changes the subscribers of an entry. It is removed if it has none left.
    fn change(&mut self, id: usize, change: impl FnOnce(&mut Entry)) {
        let entry = &mut self.table.entries[id];
        let old_members = entry.local();
        let had_clients = entry.has_clients();
        let had_subscribers = entry.has_subscribers();
        let old_interests = entry.leaves.len();
        change(entry);
        self.branches.count_interests(old_interests, entry.leaves.len());
        if entry.strain != Strain::default()
            || entry.routes.iter().any(|(_, members)| members.are_congested)
        {
            self.review_congestion(id);
        }
        let entry = &self.table.entries[id];
        let key = entry.key.clone();
        let members = entry.local();
        let has_clients = entry.has_clients();
        let has_subscribers = entry.has_subscribers();
        self.table.prune(id);
        self.table.plan_release(self.connections.now());
        self.count_memory();
        if members != old_members {
            self.tell_routes(&key, members);
        }
        if has_clients != had_clients {
            self.tell_node(key.clone(), has_clients);
        }
        match (had_subscribers, has_subscribers) {
            (false, true) => self.add_shadows(id, &key),
            (true, false) => self.remove_shadows(id),
            _ => {}
        }
        if had_clients && !has_clients {
            self.close_unheard_pulls(&key);
        }
        self.tell_leaves(id, &key);
    }

    fn tell_routes(&mut self, Key { space, subject, queue }: &Key, members: Members) {
        let frame = Frame::Interest { space: *space, subject, queue, members };
        self.connections.broadcast(self.accounts, &frame);
    }

    fn tell_node(&mut self, key: Key, has_clients: bool) {
        self.node.send(self.accounts, self.connections, key.space, |queue| {
            queue.push_interest(key, has_clients);
        });
    }

    /// Brings the ledger up to date.
    fn count_memory(&mut self) {
        let caused = self.shadows.bytes() + self.replies.bytes() + self.branches.bytes();
        self.connections.memory.count_subscriptions(self.table.bytes() + caused);
    }

    /// Whether the memory budget has no room for further subscriptions.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.connections.memory.ledger.is_over(Part::Subscriptions) && !self.table.is_sparse()
    }

    /// Adds a client's subscription.
    pub(crate) fn subscribe(&mut self, id: ConnectionId, key: Key, sid: &[u8]) {
        let client = self.connections.client_mut(id);
        client.held += memory(&key, sid);
        self.accounts.usage_mut(key.space).subscriptions += 1;
        let entry = self.table.entry(key);
        let sid = Bytes::copy_from_slice(sid);
        let subscription = self.table.subscriptions.insert(Subscription {
            connection: id,
            sid: sid.clone(),
            entry,
            position: self.table.entries[entry].clients.len(),
            delivered: 0,
            max: 0,
        });
        client.subscriptions.insert(sid, subscription);
        self.connections.counters.total_subscriptions += 1;
        self.change(entry, |entry| entry.clients.push(subscription));
        self.connections.charge(id);
    }

    pub(crate) fn unsubscribe(&mut self, id: usize) {
        let Subscription { connection, sid, entry, position, .. } =
            self.table.subscriptions.remove(id);
        let Entry { key, clients, .. } = &self.table.entries[entry];
        self.accounts.usage_mut(key.space).subscriptions -= 1;
        let freed = memory(key, &sid);
        if let Some(&last) = clients.last().filter(|last| **last != id) {
            self.table.subscriptions[last].position = position;
        }
        self.change(entry, |entry| _ = entry.clients.swap_remove(position));
        if connection != ConnectionId::GONE {
            let client = self.connections.client_mut(connection);
            client.subscriptions.remove(&sid);
            client.held -= freed;
            self.connections.charge(connection);
        }
    }

    /// Begins or ends a subscription of the local node.
    pub(crate) fn set_node(&mut self, key: Key, subscribes: bool) {
        let entry = self.table.entry(key);
        self.change(entry, |entry| entry.node = subscribes);
    }

    /// Ends all subscriptions of the local node.
    pub(crate) fn withdraw_node(&mut self) {
        let subscribed = self.table.entries.iter().filter(|(_, entry)| entry.node);
        for id in subscribed.map(|(id, _)| id).collect::<Vec<_>>() {
            self.change(id, |entry| entry.node = false);
        }
    }

    /// Describes the subscribers of these entries to a node that has not known their accounts.
    pub(crate) fn describe_to_node(&mut self, is_meant: impl Fn(&Key) -> bool) {
        let entries = self.table.entries.iter().map(|(_, entry)| entry);
        let subscribed = entries.filter(|entry| entry.has_clients() && is_meant(&entry.key));
        for (key, strain) in
            Vec::from_iter(subscribed.map(|entry| (entry.key.clone(), entry.strain)))
        {
            self.tell_node(key.clone(), true);
            self.alert_node(&key, Strain::default(), strain);
        }
    }

    /// Replaces the subscribers that the server behind a route has for a key.
    pub(crate) fn set_route(&mut self, id: ConnectionId, key: Key, members: Members) {
        let entry = self.table.entry(key);
        let entries = &mut self.connections.route_mut(id).entries;
        if members == Members::default() {
            entries.remove(&entry);
            return self.change(entry, |entry| entry.remove_route(id));
        }
        entries.insert(entry);
        self.change(entry, |entry| {
            entry.routes.retain(|(route, _)| *route != id);
            entry.routes.push((id, members));
        });
    }

    /// The frames by which a new route learns of this server's subscribers.
    pub(crate) fn describe_to_route(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        for (_, entry) in &self.table.entries {
            let Key { space, subject, queue } = &entry.key;
            let members = entry.local();
            if members == Members::default() {
                continue;
            }
            Frame::Interest { space: *space, subject, queue, members }
                .write(self.accounts, &mut frames);
            for (origin, weight) in leaves::weights_of_spokes(entry) {
                Frame::LeafInterest { space: *space, subject, queue, origin, weight }
                    .write(self.accounts, &mut frames);
            }
        }
        frames
    }

    /// Leaves the subscriptions of a closed connection to be removed in steps, so that its ID can be used again.
    /// Returns their number.
    pub(crate) fn disown(&mut self, id: ConnectionId) -> usize {
        let before = self.table.orphans.len();
        if self.connections[id].route().is_some() {
            for entry in take(&mut self.connections.route_mut(id).entries) {
                self.table.entries[entry].disown(id);
                self.table.orphans.push(Orphan::Interest(entry));
            }
        } else if self.connections[id].leaf().is_some() {
            self.remove_from_branch(id);
            self.disown_leaf(id);
        } else {
            for subscription in
                take(&mut self.connections.client_mut(id).subscriptions).into_values()
            {
                self.table.subscriptions[subscription].connection = ConnectionId::GONE;
                self.table.orphans.push(Orphan::Subscription(subscription));
            }
        }
        self.table.orphans.len() - before
    }

    pub(crate) fn remove_orphans(&mut self, most: usize) {
        // The client whose input is being handled has not caused these events.
        let pressure = take(&mut self.connections.pressure);
        for _ in 0..most {
            match self.table.orphans.pop() {
                Some(Orphan::Subscription(id)) => self.unsubscribe(id),
                Some(Orphan::Interest(id)) => {
                    self.change(id, |entry| entry.remove_route(ConnectionId::GONE));
                }
                Some(Orphan::LeafInterest(id)) => self.remove_orphan_of_leaf(id),
                None => {
                    self.table.orphans.shrink_to(ORPHANS_PER_STEP);
                    break;
                }
            }
        }
        self.connections.pressure = pressure;
    }

    /// Frees the memory and forgets the requests whose time has passed.
    pub(crate) fn expire(&mut self) {
        let now = self.connections.now();
        self.table.expire(now);
        for request in self.replies.expired(now) {
            self.close_request(request);
        }
        self.count_memory();
    }
}
