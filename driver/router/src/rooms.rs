//! Under a memory budget, gives the node *room* for its output, a little at a time.
//!
//! A slow client pauses only its own deliveries, and by then it holds a whole message. Many such clients
//! would exceed the budget together. An account therefore gets no room while its clients on any node have
//! too much of JetStream's output unwritten. Only large messages need room.
//!
//! Invariant: a node that has used up its room, or has lost it, gets a new one once no node is full.

use std::mem::replace;

use jetwake::sorted::{SortedMap, SortedSet};

use crate::accounts::Space;
use crate::{ConnectionId, Limits};

/// The divisor of the memory budget that gives the unwritten bytes from which an account is full.
const FULL_PART: usize = 4;
/// The same for one room, and its largest size. One turn of the node sends little more than that.
const ROOM_PART: usize = 64;
const MAX_ROOM: usize = 8 << 20;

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
    full_routes: SortedSet<ConnectionId>,
    grant: Grant,
}

/// A change of an account that the router must pass on.
pub(crate) enum News {
    /// For the other nodes.
    Full(bool),
    /// For the local node, in bytes.
    Room(usize),
}

#[derive(Debug, Default)]
pub(crate) struct Rooms {
    accounts: SortedMap<Space, Account>,
    /// The accounts that may have news.
    changed: SortedSet<Space>,
}

impl Account {
    fn exceeds(&self, limits: &Limits) -> bool {
        limits.memory_budget.is_some()
            && self.unwritten > limits.part(FULL_PART, limits.max_client_memory / 2)
    }

    fn take_news(&mut self, limits: &Limits) -> Option<News> {
        let is_full = self.exceeds(limits);
        if replace(&mut self.is_full, is_full) != is_full {
            return Some(News::Full(is_full));
        }
        if is_full || !self.full_routes.is_empty() {
            let before = replace(&mut self.grant, Grant::Withheld);
            return (before != Grant::Withheld).then_some(News::Room(0));
        }
        if !matches!(self.grant, Grant::Used | Grant::Withheld) {
            return None;
        }
        self.grant = Grant::Given;
        Some(News::Room(limits.part(ROOM_PART, MAX_ROOM).max(1)))
    }
}

impl Rooms {
    /// Gives the node its first room in an account that it has begun to serve.
    pub(crate) fn start(&mut self, space: Space, limits: &Limits) {
        if limits.memory_budget.is_some()
            && self.accounts.get(&space).is_none_or(|it| it.grant == Grant::Unlimited)
        {
            self.note_used(space);
        }
    }

    pub(crate) fn forget_grants(&mut self) {
        self.accounts.values_mut().for_each(|account| account.grant = Grant::Unlimited);
    }

    pub(crate) fn note_used(&mut self, space: Space) {
        self.accounts.entry(space).or_default().grant = Grant::Used;
        self.changed.insert(space);
    }

    /// Replaces one client's unwritten bytes from JetStream.
    pub(crate) fn count(&mut self, space: Space, old: usize, new: usize, limits: &Limits) {
        if old == new {
            return;
        }
        let account = self.accounts.entry(space).or_default();
        account.unwritten = account.unwritten + new - old;
        if account.exceeds(limits) != account.is_full {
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

    pub(crate) fn forget_route(&mut self, route: ConnectionId) {
        for (space, account) in &mut self.accounts {
            if account.full_routes.remove(&route) {
                self.changed.insert(*space);
            }
        }
    }

    pub(crate) fn take_news(&mut self, limits: &Limits) -> Option<(Space, News)> {
        loop {
            let space = *self.changed.first()?;
            if let Some(news) = self.accounts.get_mut(&space).and_then(|it| it.take_news(limits)) {
                return Some((space, news));
            }
            self.changed.pop_first();
        }
    }
}
