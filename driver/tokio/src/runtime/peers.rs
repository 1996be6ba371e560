//! Keeps the transport's peers current, and sends to them.

use bytes::Bytes;
use jetwake::command::Destination;
use jetwake::ids::PeerId;
use jetwake::internals::formation::TICK;
use jetwake::subject::Subject;
use jetwake::{Event, GroupId, Time};

use super::{OWN_REQUEST, Runtime, Storage};

impl<S: Storage> Runtime<S> {
    /// Passes the names of the transport's peers to the log and to the node, if they have changed.
    pub(super) fn learn_peers(&mut self, now: Time) {
        while let Some(names) = self.transport.changed_peers() {
            self.names.add_servers(&names);
            self.peers = names.iter().map(|name| (PeerId::from_name(name), name.clone())).collect();
            self.handle(now, Event::ServersNamed(names));
            // A reload of the settings replaces all peers.
            self.apply_addresses();
        }
    }

    /// Shows the meta group to the transport's formation, and handles the events of that.
    pub(super) fn follow_formation(&mut self, now: Time) {
        let meta = GroupId((self.node.config().groups.len() as u32).saturating_sub(1));
        let applied = self.node.applied(meta).filter(|index| index.get() > 0);
        if applied.is_some() && applied == self.followed.0 && now.since(self.followed.1) < TICK {
            return;
        }
        self.followed = (applied, now);
        let events = self.transport.form(|it, time| it.follow(time, &self.node, OWN_REQUEST));
        if let Some(events) = events.filter(|events| !events.is_empty()) {
            self.learn_peers(now);
            events.into_iter().for_each(|event| self.handle_disk_event(now, event));
            self.perform(now);
        }
    }

    /// Passes the replicated addresses to the transport.
    pub(super) fn apply_addresses(&mut self) {
        let (own, mut peers) = (&self.node.config().name, self.transport.peer_addresses());
        if peers.is_empty() {
            // A transport that does not dial has names without addresses.
            peers.extend(self.peers.values().map(|name| (name.clone(), String::new())));
        }
        if let Some(network) = self.hub.network.as_mut().map(|own| &mut own.network) {
            self.addresses.others(own).for_each(|(name, at)| network.set_address(name, at));
        }
        if self.addresses.apply(own, &mut peers) {
            self.transport.reloader().set_peers(peers);
        }
    }

    pub(super) fn send(
        &mut self,
        to: &Destination,
        subject: &Subject,
        reply: Option<&Subject>,
        payload: &Bytes,
    ) {
        match &mut self.hub.network {
            Some(own) => own.send(&self.peers, to, subject, reply, payload),
            None => self.transport.send(to, subject, reply, payload),
        }
    }
}
