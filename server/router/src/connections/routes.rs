//! The connections to the other nodes, and the frames that are written to them.

use super::{Connections, STALE};
use crate::accounts::Accounts;
use crate::connection::{Connection, ConnectionId, Peer};
use crate::frame::Frame;
use crate::route::{PING_INTERVAL, Route};
use crate::{Barrier, Identity};

impl Connections {
    pub(crate) fn route_to(&self, server: &str) -> Option<ConnectionId> {
        self.routes.get(server).copied()
    }

    pub(crate) fn route_ids(&self) -> impl ExactSizeIterator<Item = ConnectionId> {
        self.routes.values().copied()
    }

    pub(crate) fn routed_servers(&self) -> impl Iterator<Item = &str> {
        self.routes.keys().map(String::as_str)
    }

    pub(crate) fn open_routes(&self) -> impl Iterator<Item = &Connection> {
        self.route_ids().map(|id| &self[id])
    }

    pub(crate) fn route_mut(&mut self, id: ConnectionId) -> &mut Route {
        match &mut self[id].peer {
            Peer::Route(route) => route,
            Peer::Client(_) => unreachable!("the caller has checked the kind of connection"),
        }
    }

    /// Adds a route. It begins with the frames in `interest`, then describes this server, and goes on with `more`.
    pub(crate) fn add_route<'f>(
        &mut self,
        identity: &Identity,
        accounts: &Accounts,
        name: &str,
        interest: Vec<u8>,
        more: impl Iterator<Item = Frame<'f>>,
    ) -> ConnectionId {
        let id = self.add(Peer::Route(Box::new(Route::new(name))));
        self.routes.insert(name.into(), id);
        let mut frames = Vec::new();
        // A consumer must learn of the end of a pull before it finds a subscriber for it.
        for frame in more {
            frame.write(accounts, &mut frames);
        }
        frames.extend(interest);
        self.own_addresses(identity).frame().write(accounts, &mut frames);
        Frame::ServerId(identity.id.as_bytes()).write(accounts, &mut frames);
        Frame::Barrier(self.barrier.0).write(accounts, &mut frames);
        self.write(id, |out| *out = frames);
        self.set_timer(id, Some(self.now + PING_INTERVAL));
        id
    }

    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.routes.retain(|_, route| *route != id);
    }

    pub(crate) fn broadcast(&mut self, accounts: &Accounts, frame: &Frame<'_>) {
        for id in self.route_ids().collect::<Vec<_>>() {
            self.write_frame(accounts, id, frame);
        }
    }

    pub(crate) fn write_frame(&mut self, accounts: &Accounts, id: ConnectionId, frame: &Frame<'_>) {
        let connection = &mut self[id];
        if connection.closed.is_none() {
            let before = connection.pending();
            frame.write(accounts, connection.output.buffer());
            let bytes = connection.pending() - before;
            if connection.is_congested {
                self.add_excess(id, frame.space(), bytes);
            }
            self.wrote(id);
        }
    }

    /// Tells the other nodes this one's addresses, and the clients its `INFO`.
    pub(crate) fn advertise(&mut self, identity: &Identity, accounts: &Accounts) {
        self.broadcast(accounts, &self.own_addresses(identity).frame());
        self.update_clients(identity);
    }

    pub(crate) fn send_barrier(&mut self, accounts: &Accounts) -> Barrier {
        self.barrier.0 += 1;
        self.broadcast(accounts, &Frame::Barrier(self.barrier.0));
        self.barrier
    }

    pub(crate) fn has_passed(&self, barrier: Barrier) -> bool {
        let mut routes = self.open_routes().filter_map(Connection::as_route);
        routes.all(|route| route.confirmed.is_none_or(|number| number >= barrier.0))
    }

    /// Sends a route a ping, or closes it after a long silence. Returns whether it has just become suspect.
    pub(crate) fn route_timer(&mut self, accounts: &Accounts, id: ConnectionId) -> bool {
        let connection = &self[id];
        let is_silent = connection.waits_for.is_none()
            && self.now.since(connection.last_input) >= PING_INTERVAL;
        let max_silence = self.limits.route_silence.max(2 * PING_INTERVAL);
        let route = self.route_mut(id);
        let was_suspect = route.is_suspect();
        if route.count_interval(is_silent) >= max_silence {
            self.close(id, STALE);
            return false;
        }
        let is_newly_suspect = route.is_suspect() && !was_suspect;
        self.write_frame(accounts, id, &Frame::Ping);
        for space in self.memory.rooms.full().collect::<Vec<_>>() {
            self.write_frame(accounts, id, &Frame::OutputFull(space, true));
        }
        self.set_timer(id, Some(self.now + PING_INTERVAL));
        is_newly_suspect
    }
}
