//! Under a memory budget, gives the node *room* for its output, a little at a time.
//!
//! A slow client pauses only its own deliveries, and by then it holds a whole message. Many such clients
//! would exceed the budget together. So while an account's clients on any node have too much of
//! JetStream's output unwritten, or it fills a route, that output is *rationed*: each large message needs a
//! [credit](crate::credits).
//!
//! Invariant: a node that has used up its room, or has lost it, gets a new one once no node is full.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;

use jetwake::event::ClientEvent;
use jetwake::ids::ByteCount;
use jetwake::ledger::{Ledger, Part};

use crate::ConnectionId;
use crate::accounts::Space;

/// The size of one room in the ledger's steps, and its largest size. One turn of the node sends little more.
const ROOM_STEPS: u64 = 8;
const MAX_ROOM: u64 = 8 << 20;

/// The last room that the node got for an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Grant {
    #[default]
    Unlimited,
    Given,
    Used,
    Withheld,
}

#[derive(Debug, Default)]
struct Account {
    /// JetStream's unwritten bytes, of all local clients.
    unwritten: usize,
    /// Whether the other nodes know it as full here.
    is_full: bool,
    /// The routes to the nodes on which it is full.
    full_routes: BTreeSet<ConnectionId>,
    /// The congested routes that have its deliveries.
    filled_routes: BTreeSet<ConnectionId>,
    grant: Grant,
}

/// A change of an account that the router must pass on.
pub(crate) enum News {
    /// For the other nodes.
    Full(bool),
    ForNode(ClientEvent),
}

#[derive(Debug, Default)]
pub(crate) struct Rooms {
    accounts: BTreeMap<Space, Account>,
    /// The number of accounts that have unwritten bytes.
    readers: u64,
    /// The accounts that may have news.
    changed: BTreeSet<Space>,
}

impl Account {
    /// Whether the deliveries are near their limit, and this one of several `readers` has its share of that.
    fn exceeds(&self, ledger: &Ledger, readers: u64) -> bool {
        let limit = ledger.first_limit(Part::Deliveries);
        // The margin keeps the nodes from hearing of each message.
        let limit = if self.is_full { limit / 4 * 3 } else { limit };
        ledger.held()[Part::Deliveries] >= limit && self.unwritten as u64 > limit / readers.max(1)
    }

    fn take_news(&mut self, ledger: &Ledger, readers: u64) -> Option<News> {
        let is_full = self.exceeds(ledger, readers);
        if replace(&mut self.is_full, is_full) != is_full {
            return Some(News::Full(is_full));
        }
        if is_full || !self.full_routes.is_empty() || !self.filled_routes.is_empty() {
            let before = replace(&mut self.grant, Grant::Withheld);
            return (before != Grant::Withheld).then_some(News::ForNode(ClientEvent::Rationed));
        }
        if !matches!(self.grant, Grant::Used | Grant::Withheld) {
            return None;
        }
        self.grant = Grant::Given;
        let room = ledger.step().saturating_mul(ROOM_STEPS).min(MAX_ROOM);
        Some(News::ForNode(ClientEvent::Room(ByteCount::new(room))))
    }
}

impl Rooms {
    /// Gives the node its first room in an account that it has begun to serve.
    pub(crate) fn start(&mut self, space: Space, ledger: &Ledger) {
        if ledger.budget().is_some()
            && self.accounts.get(&space).is_none_or(|it| it.grant == Grant::Unlimited)
        {
            self.note_used(space);
        }
    }

    /// The accounts that are full here.
    pub(crate) fn full(&self) -> impl Iterator<Item = Space> {
        self.accounts.iter().filter(|(_, account)| account.is_full).map(|(space, _)| *space)
    }

    pub(crate) fn is_full_behind(&self, space: Space, route: ConnectionId) -> bool {
        self.accounts.get(&space).is_some_and(|account| account.full_routes.contains(&route))
    }

    pub(crate) fn forget_grants(&mut self) {
        self.accounts.values_mut().for_each(|account| account.grant = Grant::Unlimited);
    }

    pub(crate) fn note_used(&mut self, space: Space) {
        self.accounts.entry(space).or_default().grant = Grant::Used;
        self.changed.insert(space);
    }

    /// Replaces one client's unwritten bytes from JetStream.
    pub(crate) fn count(&mut self, space: Space, old: usize, new: usize, ledger: &Ledger) {
        if old == new {
            return;
        }
        let account = self.accounts.entry(space).or_default();
        self.readers -= u64::from(account.unwritten > 0);
        account.unwritten = account.unwritten + new - old;
        self.readers += u64::from(account.unwritten > 0);
        if account.exceeds(ledger, self.readers) != account.is_full {
            self.changed.insert(space);
        }
    }

    /// Records whether an account is full on the node behind a route.
    pub(crate) fn set_full(&mut self, space: Space, route: ConnectionId, is_full: bool) {
        let routes = &mut self.accounts.entry(space).or_default().full_routes;
        if is_full {
            routes.insert(route);
        } else {
            routes.remove(&route);
        }
        self.changed.insert(space);
    }

    /// Notes a delivery on a congested route. Each reader behind that would otherwise add a whole message
    /// before it is paused.
    pub(crate) fn note_filled(&mut self, space: Space, route: ConnectionId) {
        let account = self.accounts.entry(space).or_default();
        if account.filled_routes.insert(route) {
            // The node hears anew that it is rationed, which voids the credits that it has.
            account.grant = Grant::Used;
            self.changed.insert(space);
        }
    }

    /// Notes that a route has drained, or is gone.
    pub(crate) fn note_drained(&mut self, route: ConnectionId) {
        for (space, account) in &mut self.accounts {
            if account.filled_routes.remove(&route) {
                self.changed.insert(*space);
            }
        }
    }

    pub(crate) fn forget_route(&mut self, route: ConnectionId) {
        for (space, account) in &mut self.accounts {
            if account.full_routes.remove(&route) {
                self.changed.insert(*space);
            }
        }
    }

    pub(crate) fn take_news(&mut self, ledger: &Ledger) -> Option<(Space, News)> {
        loop {
            let space = *self.changed.first()?;
            if let Some(news) =
                self.accounts.get_mut(&space).and_then(|it| it.take_news(ledger, self.readers))
            {
                return Some((space, news));
            }
            self.changed.pop_first();
        }
    }
}
