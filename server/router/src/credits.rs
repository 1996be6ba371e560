//! Gives the clients turns at large messages while JetStream's output is [rationed](crate::rooms).
//!
//! The node asks for each such message, and the client's own server responds. A client gets a credit once
//! it has taken its last message, and the deliveries have room. The last of that room is kept for the
//! clients that read fast, so the slow ones wait only for each other.
//!
//! Invariant: every request gets a response. One for a client that is gone, or for a server that is
//! silent or no longer full, gets it at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use jetwake::Time;
use jetwake::ledger::{Ledger, Part, Stage};
use slab::Slab;

use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId};

/// The time within which a fast client takes a large message.
const FAST: Duration = Duration::from_millis(250);
/// The time after which a credit whose message has not come is void.
const VALIDITY: Duration = Duration::from_millis(500);
/// Maximum waiting requests of all nodes. A further one is granted at once.
const MAX_WAITING: usize = 1 << 16;

/// The way in which a client has taken its last large message.
#[derive(Clone, Copy, Debug, Default)]
enum Speed {
    Fast,
    #[default]
    Unknown,
    Slow,
}

/// One client's reading of JetStream's output.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reading {
    speed: Speed,
    /// The time since which it has a large message unwritten.
    since: Option<Time>,
}

#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) space: Space,
    pub(crate) inbox: Bytes,
    pub(crate) bytes: u64,
    /// The route to the node that asks, unless that is the local one.
    pub(crate) route: Option<ConnectionId>,
}

/// The reader of the inbox for which a node asks.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader {
    /// A local client or leaf connection.
    Client(ConnectionId),
    /// A client of the full server behind this route.
    Behind(ConnectionId),
    /// It has none that must wait.
    Unlimited,
}

#[derive(Debug, Default)]
pub(crate) struct Credits {
    /// The local clients that wait, in the order of their turns, and the requests for each.
    line: VecDeque<ConnectionId>,
    asks: BTreeMap<ConnectionId, VecDeque<Ask>>,
    waiting: usize,
    /// The credits whose messages have not come: their bytes, and the end of their validity.
    granted: BTreeMap<ConnectionId, (u64, Time)>,
    /// The local node's requests that wait at another server.
    forwarded: BTreeSet<(ConnectionId, Space, Bytes)>,
    /// The requests to respond to.
    ready: VecDeque<Ask>,
    is_due: bool,
}

impl Credits {
    /// Takes a node's request. Returns the route on which the caller must pass it on, if any.
    pub(crate) fn ask(&mut self, ask: Ask, reader: Reader) -> Option<ConnectionId> {
        match reader {
            Reader::Client(client) if self.waiting < MAX_WAITING => {
                let asks = self.asks.entry(client).or_default();
                if asks.is_empty() {
                    self.line.push_back(client);
                }
                asks.push_back(ask);
                self.waiting += 1;
                self.hasten();
            }
            Reader::Behind(route) if self.waiting < MAX_WAITING => {
                self.forwarded.insert((route, ask.space, ask.inbox));
                return Some(route);
            }
            _ => self.ready.push_back(ask),
        }
        None
    }

    /// Takes the next request that gets its credit now.
    #[inline]
    pub(crate) fn next_granted(
        &mut self,
        now: Time,
        connections: &Slab<Connection>,
        ledger: &Ledger,
    ) -> Option<Ask> {
        if take(&mut self.is_due) {
            self.take_turns(now, connections, ledger);
        }
        self.ready.pop_front()
    }

    /// Notes that a waiting client may be able to go on.
    pub(crate) fn hasten(&mut self) {
        self.is_due = !self.line.is_empty();
    }

    /// Follows a change of a client's unwritten output.
    #[inline]
    pub(crate) fn follow(
        &mut self,
        now: Time,
        id: ConnectionId,
        client: &mut Connection,
        ledger: &Ledger,
    ) {
        let (has_large, reading) =
            (client.exempt as u64 > ledger.small_message(), &mut client.reading);
        if has_large && reading.since.is_none() {
            reading.since = Some(now);
            self.granted.remove(&id);
        } else if let Some(since) = reading.since.take_if(|_| !has_large) {
            reading.speed = if now.since(since) < FAST { Speed::Fast } else { Speed::Slow };
            self.hasten();
        }
    }

    pub(crate) fn forget_client(&mut self, id: ConnectionId) {
        self.granted.remove(&id);
        if let Some(asks) = self.asks.remove(&id) {
            self.waiting -= asks.len();
            self.ready.extend(asks);
            self.line.retain(|waiting| *waiting != id);
        }
        self.hasten();
    }

    /// Stops waiting for another server's responses in these accounts.
    pub(crate) fn recall(&mut self, route: ConnectionId, is_meant: impl Fn(Space) -> bool) {
        let recalled =
            self.forwarded.extract_if(.., |(to, space, _)| *to == route && is_meant(*space));
        let ask = |(_, space, inbox)| Ask { space, inbox, bytes: 0, route: None };
        self.ready.extend(recalled.map(ask));
    }

    /// Handles another server's response.
    pub(crate) fn note_granted(&mut self, route: ConnectionId, space: Space, inbox: &[u8]) {
        let inbox = Bytes::copy_from_slice(inbox);
        if self.forwarded.remove(&(route, space, inbox.clone())) {
            self.ready.push_back(Ask { space, inbox, bytes: 0, route: None });
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.granted.values().map(|(_, until)| *until).min()
    }

    pub(crate) fn expire(&mut self, now: Time) {
        self.granted.retain(|_, (_, until)| *until > now);
        self.hasten();
    }

    /// Gives each waiting client that has room one credit, and moves it to the end of the line.
    fn take_turns(&mut self, now: Time, connections: &Slab<Connection>, ledger: &Ledger) {
        let promised: u64 = self.granted.values().map(|(bytes, _)| bytes).sum();
        let mut used = ledger.held()[Part::Deliveries].saturating_add(promised);
        let (for_slow, for_fast) =
            (ledger.first_limit(Part::Deliveries), ledger.limit(Part::Deliveries, Stage::Wait));
        // By speed. A smaller message must not pass one that waits, or that would wait forever.
        let mut limits = [for_fast, for_slow.midpoint(for_fast), for_slow];
        let mut served = Vec::new();
        for id in take(&mut self.line) {
            let (Reading { speed, since }, asks) =
                (connections[id.0].reading, self.asks.entry(id).or_default());
            let (is_free, limit) =
                (since.is_none() && !self.granted.contains_key(&id), &mut limits[speed as usize]);
            let fits =
                |ask: &mut Ask| is_free && (used == 0 || used.saturating_add(ask.bytes) <= *limit);
            let Some(ask) = asks.pop_front_if(fits) else {
                if is_free {
                    *limit = 0;
                }
                self.line.push_back(id);
                continue;
            };
            used = used.saturating_add(ask.bytes);
            self.waiting -= 1;
            self.granted.insert(id, (ask.bytes, now + VALIDITY));
            self.ready.push_back(ask);
            if asks.is_empty() {
                self.asks.remove(&id);
            } else {
                served.push(id);
            }
        }
        self.line.extend(served);
    }
}
