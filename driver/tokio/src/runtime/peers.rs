//! The peers of the event loop: their names, their replicated addresses, and the way to reach them.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::Destination;
use jetwake::event::Event;
use jetwake::ids::PeerId;
use jetwake::machine::Directory;
use jetwake::subject::Subject;
use jetwake::time::Time;

use super::{Runtime, Storage};

/// The subject on which a server sends its copy of the addresses to a peer that connects. A peer that
/// was down could not otherwise reach a leader that was added meanwhile.
pub(super) const ADDRESSES: Subject = Subject::from_static("$JW.SERVERS");

#[derive(Default)]
pub(super) struct Peers {
    /// The transport's peers.
    names: Vec<String>,
    /// The newest known copy of the replicated addresses.
    directory: Directory,
}

impl<S: Storage> Runtime<S> {
    /// Passes the names of the transport's peers to the log and to the node, if they have changed.
    pub(super) fn learn_peers(&mut self, now: Time) {
        while let Some(names) = self.transport.changed_peers() {
            self.names.add_servers(&names);
            if let Some(own) = &mut self.hub.network {
                own.peers =
                    names.iter().map(|name| (PeerId::from_name(name), name.clone())).collect();
            }
            self.peers.names.clone_from(&names);
            self.handle(now, Event::ServersNamed(names));
            // A reload of the settings replaces all peers.
            self.apply_addresses();
        }
    }

    /// Adopts the addresses in this node's replica, if they are newer.
    pub(super) fn follow_addresses(&mut self) {
        let replica = self.hub.machines.servers();
        if let Some(newer) = replica.filter(|it| it.index > self.peers.directory.index) {
            self.peers.directory = newer.clone();
            self.apply_addresses();
        }
    }

    /// Adopts a peer's copy of the addresses, if it is newer.
    pub(super) fn receive_addresses(&mut self, payload: &[u8]) {
        if self.hub.machines.servers().is_some()
            && let Ok(copy) = serde_json::from_slice::<Directory>(payload)
            && copy.index > self.peers.directory.index
        {
            self.peers.directory = copy;
            self.apply_addresses();
        }
    }

    pub(super) fn send_addresses(&mut self, peer: PeerId) {
        if !self.peers.directory.servers.is_empty()
            && let Ok(json) = serde_json::to_vec(&self.peers.directory)
        {
            self.send(&Destination::Peers([peer].into()), &ADDRESSES, None, &json.into());
        }
    }

    fn apply_addresses(&mut self) {
        if self.peers.directory.servers.is_empty() {
            return;
        }
        // A transport that does not dial has names without addresses.
        let mut peers: BTreeMap<_, _> =
            self.peers.names.iter().map(|it| (it.clone(), String::new())).collect();
        let dialed = self.transport.peer_addresses();
        if !dialed.is_empty() {
            peers = dialed;
        }
        let own = &self.node.config().name;
        for (name, address) in self.peers.directory.servers.iter().filter(|(name, _)| *name != own)
        {
            match address {
                Some(address) => peers.insert(name.clone(), address.clone()),
                None => peers.remove(name),
            };
            if let Some(own) = &mut self.hub.network {
                own.network.set_address(name, address.as_deref());
            }
        }
        self.transport.reloader().set_peers(peers);
    }

    pub(super) fn send(
        &mut self,
        to: &Destination,
        subject: &Subject,
        reply: Option<&Subject>,
        payload: &Bytes,
    ) {
        match &mut self.hub.network {
            Some(own) => own.send(to, subject, reply, payload),
            None => self.transport.send(to, subject, reply, payload),
        }
    }
}
