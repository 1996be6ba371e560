//! Tells the routes and the node when all subscribers of an entry are congested, so that JetStream pauses.

use std::mem::replace;

use jetwake::event::ClientEvent;

use super::Subscriptions;
use crate::ConnectionId;
use crate::table::{Key, Strain};

impl Subscriptions<'_> {
    /// Ends a connection's congestion.
    pub(crate) fn relieve(&mut self, id: ConnectionId) {
        if self.connections.relieve(id) {
            self.release_senders(id);
        }
    }

    /// Lets those go on who wait because they have filled a connection.
    pub(crate) fn release_senders(&mut self, id: ConnectionId) {
        for space in self.connections.forget_excess(id) {
            self.node.send(self.accounts, self.connections, space, |queue| {
                queue.held_by.remove(&id);
            });
        }
        for entry in self.table.congested.clone() {
            self.review_congestion(entry);
        }
    }

    pub(crate) fn review_congestion(&mut self, id: usize) {
        // The entry may have lost its subscribers since a message has marked it.
        if !self.table.entries.contains(id) {
            return;
        }
        let strain = self.strain_of(id);
        let entry = &mut self.table.entries[id];
        let before = replace(&mut entry.strain, strain);
        if before == strain {
            return;
        }
        let key = entry.key.clone();
        let members = entry.local();
        if strain == Strain::default() {
            self.table.congested.remove(&id);
        } else {
            self.table.congested.insert(id);
        }
        if before.here != strain.here {
            self.tell_routes(&key, members);
        }
        self.alert_node(&key, before, strain);
        if before.everywhere != strain.everywhere {
            self.review_shadows(id);
        }
    }

    fn strain_of(&self, id: usize) -> Strain {
        let is_congested = |id: ConnectionId| self.connections.is_congested(id);
        let entry = &self.table.entries[id];
        let clients = entry.clients.iter().map(|id| self.table.subscriptions[*id].connection);
        let here = clients.chain(entry.local_leaves()).all(is_congested)
            && self.are_importers_congested(id);
        let mut routes = entry.routes.iter().filter(|(_, members)| members.clients > 0);
        let everywhere = here
            && entry.has_clients()
            && routes.clone().all(|(route, members)| members.are_congested || is_congested(*route));
        // A queue group's messages go to its other members.
        let blocked = (everywhere || entry.key.queue.is_empty())
            && routes.any(|(route, _)| self.connections.is_overfull(*route, entry.key.space));
        Strain { here: here && entry.local().clients > 0, everywhere, blocked }
    }

    /// Whether all the local receivers that an entry has in other accounts are congested.
    fn are_importers_congested(&self, id: usize) -> bool {
        let entry = &self.table.entries[id];
        let has_slow_puller = || {
            let puller = self.replies.puller(&entry.key.subject);
            puller.is_some_and(|client| self.connections.is_congested(client))
        };
        (!entry.links.takes_replies || has_slow_puller())
            && self.shadows.originals_of(id).all(|original| {
                self.table.entries.get(original).is_some_and(|original| original.strain.everywhere)
            })
    }

    /// Tells the node how the strain of a key has changed.
    pub(super) fn alert_node(&mut self, key: &Key, before: Strain, now: Strain) {
        let Key { space, subject, queue } = key;
        self.node.send(self.accounts, self.connections, *space, |events| {
            if before.everywhere != now.everywhere {
                let (subject, queue) = (subject.clone(), queue.clone());
                events.alert(ClientEvent::InterestCongested {
                    subject,
                    queue,
                    congested: now.everywhere,
                });
            }
            if before.blocked != now.blocked {
                let (subject, queue) = (subject.clone(), queue.clone());
                events.alert(ClientEvent::InterestBlocked { subject, queue, blocked: now.blocked });
            }
        });
    }
}
