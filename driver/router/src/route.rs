//! Routes: one ordered connection to the router of each other node, for interest and messages.
//!
//! A route never drops a frame. If it cannot keep up, it is closed, both sides forget each other's
//! subscriptions, and the next route begins with all of them.

use std::mem::take;
use std::time::Duration;

use jetwake::Time;
use jetwake::sorted::SortedSet;
use jetwake::subject::is_valid_filter;

use crate::Router;
use crate::accounts::Space;
use crate::congestion::{Excess, Wait};
use crate::connection::{ConnectionId, Peer};
use crate::credits;
use crate::forward::Origin;
use crate::frame::{Audience, Frame, Leg};
use crate::holds;
use crate::imports;
use crate::leaves::{self, Interest, Side};
use crate::protocol::{Parsed, Violation};
use crate::pulls;
use crate::router::Orphan;
use crate::seats;
use crate::table::{Key, Members};
use crate::trace::TraceOptions;

/// The unwritten bytes at which a route is closed.
pub(crate) const MAX_ROUTE_PENDING: usize = 256 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The intervals without input from which a queue group's messages avoid a route.
const SUSPECT_INTERVALS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Route {
    pub(crate) name: String,
    /// The other server's ID. One of 0.3.0 does not tell it.
    pub(crate) id: Option<String>,
    /// The other node's address for clients, or empty.
    address: String,
    /// Likewise for WebSocket clients.
    websocket_address: String,
    /// Likewise for leaf nodes.
    leaf_address: String,
    /// The entries in which the other node has subscribers.
    pub(crate) entries: SortedSet<usize>,
    /// The accounts of which the other node's JetStream takes no more for now.
    pub(crate) full: SortedSet<Space>,
    pub(crate) excess: Excess,
    /// The last barrier that the other node has passed, if it knows barriers.
    pub(crate) confirmed: Option<u64>,
    /// The ping intervals since the last input. They are counted, so that a pause of this process is one.
    silent_intervals: u32,
}

impl Route {
    /// Whether the other node may be paused or cut off.
    pub(crate) const fn is_suspect(&self) -> bool {
        self.silent_intervals >= SUSPECT_INTERVALS
    }
}

impl Router {
    /// Adds a route to a node that the driver has authenticated. It replaces an older one.
    pub fn add_route(&mut self, now: Time, name: &str) -> ConnectionId {
        if let Some(&old) = self.routes.get(name) {
            self.close(old, "Duplicate Route");
        }
        let route = Route { name: name.into(), ..Route::default() };
        let id = self.add(now, Peer::Route(Box::new(route)));
        self.routes.insert(name.into(), id);
        let mut frames = Vec::new();
        for (_, entry) in
            self.table.entries.iter().filter(|(_, it)| it.local() != Members::default())
        {
            let Key { space, subject, queue } = &entry.key;
            Frame::Interest { space: *space, subject, queue, members: entry.local() }
                .write(&self.accounts, &mut frames);
            leaves::tell_route(self, entry, &mut frames);
        }
        let [standard, websocket, leaves] = self.own_addresses().map(str::as_bytes);
        Frame::Address { standard, websocket, leaves }.write(&self.accounts, &mut frames);
        Frame::ServerId(self.identity.id.as_bytes()).write(&self.accounts, &mut frames);
        for frame in self.seats.announcements() {
            frame.write(&self.accounts, &mut frames);
        }
        Frame::Barrier(self.barrier.0).write(&self.accounts, &mut frames);
        self.write(id, |out| *out = frames);
        self.set_timer(id, Some(now + PING_INTERVAL));
        self.sweep();
        id
    }

    /// Tells the clients that this server will stop, and the other nodes to stop advertising it.
    pub fn enter_lame_duck(&mut self) {
        self.is_lame_duck = true;
        self.advertise();
        self.sweep();
    }

    /// Tells the other nodes this one's address, and the clients its `INFO`.
    pub(crate) fn advertise(&mut self) {
        let [standard, websocket, leaves] = &self.own_addresses().map(Vec::from);
        self.broadcast(&Frame::Address { standard, websocket, leaves });
        self.update_clients();
    }

    fn own_addresses(&self) -> [&str; 3] {
        if self.is_lame_duck {
            [""; 3]
        } else {
            [&self.identity.advertise, self.websocket_address(), &self.identity.leaves.advertise]
        }
    }

    fn websocket_address(&self) -> &str {
        self.identity.websocket.as_ref().map_or("", |it| &it.advertise)
    }

    /// The addresses at which clients can reach the cluster; none if this server advertises none.
    pub fn connect_urls(&self) -> Vec<&str> {
        self.urls(&self.identity.advertise, |route| &route.address)
    }

    /// Like [`connect_urls`](Self::connect_urls), for WebSocket clients.
    pub fn websocket_urls(&self) -> Vec<&str> {
        self.urls(self.websocket_address(), |route| &route.websocket_address)
    }

    fn urls<'a>(&'a self, own: &'a str, address: fn(&Route) -> &str) -> Vec<&'a str> {
        let others = self.routes.values().filter_map(|id| match &self.connections[id.0].peer {
            Peer::Route(route) => Some(address(route)),
            Peer::Client(_) => None,
        });
        let all = (!self.is_lame_duck).then_some(own).into_iter().chain(others);
        all.filter(|address| !address.is_empty() && !own.is_empty()).collect()
    }

    pub(crate) fn broadcast(&mut self, frame: &Frame<'_>) {
        for id in self.routes.values().copied().collect::<Vec<_>>() {
            self.write_frame(id, frame);
        }
    }

    pub(crate) fn write_frame(&mut self, id: ConnectionId, frame: &Frame<'_>) {
        let connection = &mut self.connections[id.0];
        if connection.closed.is_none() {
            let before = connection.pending();
            frame.write(&self.accounts, connection.output.buffer());
            let bytes = connection.pending() - before;
            if connection.is_congested {
                self.add_excess(id, frame.space(), bytes);
            }
            self.wrote(id);
        }
    }

    pub(crate) fn announce(&mut self, Key { space, subject, queue }: &Key, members: Members) {
        self.broadcast(&Frame::Interest { space: *space, subject, queue, members });
    }

    fn route_mut(&mut self, id: ConnectionId) -> &mut Route {
        match &mut self.connections[id.0].peer {
            Peer::Route(route) => route,
            Peer::Client(_) => unreachable!("the caller has checked the kind of connection"),
        }
    }

    pub(crate) fn handle_frame(
        &mut self,
        id: ConnectionId,
        input: &[u8],
    ) -> Result<Parsed<()>, Violation> {
        self.route_mut(id).silent_intervals = 0;
        let (frame, length) = match Frame::parse(&mut self.accounts, input)? {
            Parsed::Complete(frame, length) => (frame, length),
            Parsed::Needs(length) => return Ok(Parsed::Needs(length)),
        };
        match frame {
            Frame::Ping => {}
            Frame::Address { standard, websocket, leaves } => {
                let route = self.route_mut(id);
                route.address = String::from_utf8_lossy(standard).into();
                route.websocket_address = String::from_utf8_lossy(websocket).into();
                route.leaf_address = String::from_utf8_lossy(leaves).into();
                self.update_clients();
            }
            Frame::Interest { subject, .. } if !is_valid_filter(subject) => {}
            Frame::Interest { space, subject, queue, members } => {
                let entry = self.table.entry(Key::new(space, subject, queue));
                self.set_members(id, entry, members);
            }
            Frame::LeafInterest { space, subject, queue, origin, weight } => {
                let entry = self.table.find(&Key::new(space, subject, queue));
                if let Some(entry) =
                    entry.filter(|entry| self.route_mut(id).entries.contains(entry))
                {
                    let interest = Interest { via: id, side: Side::Route, origin, weight };
                    leaves::set_interest(self, entry, interest);
                }
            }
            Frame::Message(routed, order) => {
                self.count_received(id, routed.message.size());
                if !order.hop.is_empty() {
                    self.begin_trace(id, routed.space, &routed.message, order.hop);
                }
                // A node of 0.2.0 sends a dry run like any message, and has not checked its destination.
                if !order.hop.is_empty()
                    || !TraceOptions::of(routed.message.header).is_some_and(|it| it.is_dry_run)
                {
                    self.forward(Origin::Route(id, order), &routed);
                    if order.leg == Leg::First && routed.audience != Audience::Nodes {
                        imports::redeem(self, Origin::Route(id, order), &routed);
                    }
                }
                self.end_trace();
            }
            Frame::Full(space, true) => _ = self.route_mut(id).full.insert(space),
            Frame::Full(space, false) => {
                self.route_mut(id).full.remove(&space);
                self.resume(Wait::Peer(id, space));
            }
            Frame::OutputFull(space, is_full) => {
                self.memory.rooms.set_full(space, id, is_full);
                if !is_full {
                    self.memory.credits.recall(id, |asked| asked == space);
                }
            }
            Frame::AskForCredit { space, inbox, bytes } => {
                credits::ask(self, space, inbox, bytes, Some(id))
            }
            Frame::Credit(space, inbox) => self.memory.credits.note_granted(id, space, inbox),
            Frame::Hold { space, name, subjects } => {
                self.holds.begin(self.now, space, name, subjects)
            }
            Frame::Release(space, name) => holds::release(self, space, name),
            Frame::EndPulls(space, subject) => pulls::end(self, space, subject),
            Frame::ServerId(text) => {
                self.route_mut(id).id = Some(String::from_utf8_lossy(text).into())
            }
            Frame::Seated(venue, seated) => seats::note(self, id, venue, seated),
            Frame::Barrier(number) => self.write_frame(id, &Frame::Passed(number)),
            Frame::Passed(number) => {
                self.route_mut(id).confirmed = Some(number);
                holds::confirm(self);
            }
            Frame::Request(space, message) => self.queue_request(space, &message),
            Frame::Response(message) => _ = self.redeem_ticket(message),
        }
        Ok(Parsed::Complete((), length))
    }

    fn set_members(&mut self, id: ConnectionId, entry: usize, members: Members) {
        let is_present = members != Members::default();
        let entries = &mut self.route_mut(id).entries;
        let _ = if is_present { entries.insert(entry) } else { entries.remove(&entry) };
        self.change_entry(entry, |entry| {
            if is_present {
                entry.routes.retain(|(route, _)| *route != id);
                entry.routes.push((id, members));
            } else {
                entry.remove_route(id);
            }
        });
    }

    pub(crate) fn route_timer(&mut self, id: ConnectionId) {
        let connection = &self.connections[id.0];
        let is_silent = connection.waits_for.is_none()
            && self.now.since(connection.last_input) >= PING_INTERVAL;
        let intervals = &mut self.route_mut(id).silent_intervals;
        *intervals = if is_silent { intervals.saturating_add(1) } else { 0 };
        if PING_INTERVAL * *intervals >= self.limits.route_silence.max(2 * PING_INTERVAL) {
            return self.doom(id, crate::router::STALE);
        }
        if self.route_mut(id).silent_intervals == SUSPECT_INTERVALS {
            stop_waiting_for(self, id);
        }
        self.write_frame(id, &Frame::Ping);
        for space in self.memory.rooms.full().collect::<Vec<_>>() {
            self.write_frame(id, &Frame::OutputFull(space, true));
        }
        self.set_timer(id, Some(self.now + PING_INTERVAL));
    }

    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.routes.retain(|_, route| *route != id);
        self.seats.forget_route(id);
        for entry in take(&mut self.route_mut(id).entries) {
            self.table.entries[entry].disown(id);
            self.orphans.push(Orphan::Interest(entry));
        }
        self.update_clients();
        holds::confirm(self);
        stop_waiting_for(self, id);
    }
}

/// The addresses at which leaf nodes can reach the cluster; none if this server advertises none.
pub(crate) fn leaf_urls(router: &Router) -> Vec<&str> {
    router.urls(&router.identity.leaves.advertise, |route| &route.leaf_address)
}

/// Ends all that waits for a node which is silent or gone, so that it delays only its own clients.
fn stop_waiting_for(router: &mut Router, id: ConnectionId) {
    router.memory.rooms.forget_route(id);
    router.memory.credits.recall(id, |_| true);
    for space in take(&mut router.route_mut(id).full) {
        router.resume(Wait::Peer(id, space));
    }
    router.release_senders(id);
}
