//! Limits the clients of an account in the whole cluster, and likewise its leaf connections.
//!
//! Each server announces its clients in the accounts that have a limit: their number, and the start of the
//! newest. If there are too many, the server with the newest closes it. That happens when a limit is lowered,
//! and when two servers have admitted the last client at once.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::Time;

use crate::accounts::Space;
use crate::connections::Connections;
use crate::frame::Frame;
use crate::protocol::Violation;
use crate::{Connection, ConnectionId};

pub(crate) const ACCOUNT_IS_FULL: Violation = "maximum account active connections exceeded";

/// The kinds of connection that have a limit of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Client,
    Leaf,
}

/// The connections of one kind in one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Category {
    pub(crate) space: Space,
    pub(crate) kind: Kind,
}

/// One server's connections in a category.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionCount {
    pub(crate) count: u64,
    /// The start of the newest, in nanoseconds.
    pub(crate) newest: u64,
}

/// A category with a limit.
#[derive(Debug)]
struct Limited {
    limit: usize,
    /// This server's connections, by their starts and numbers.
    here: BTreeSet<(Time, u64, ConnectionId)>,
}

impl Limited {
    fn announcement(&self, category: Category) -> Frame<'static> {
        let newest = self.here.last().map_or(0, |(started, ..)| started.as_nanos());
        Frame::Connections(category, ConnectionCount { count: self.here.len() as u64, newest })
    }
}

/// What the router must do after the limits have changed.
#[derive(Default)]
pub(crate) struct Consequences {
    pub(crate) announcements: Vec<Frame<'static>>,
    pub(crate) to_close: Vec<ConnectionId>,
}

#[derive(Debug, Default)]
pub(crate) struct AccountLimits {
    limited: BTreeMap<Category, Limited>,
    /// The connections behind each route, unless there are none.
    elsewhere: BTreeMap<(Category, ConnectionId), ConnectionCount>,
}

impl AccountLimits {
    fn others(&self, category: Category) -> ConnectionCount {
        let routes = (category, ConnectionId(0))..=(category, ConnectionId::GONE);
        self.elsewhere.range(routes).fold(ConnectionCount::default(), |all, (_, one)| {
            ConnectionCount {
                count: all.count.saturating_add(one.count),
                newest: all.newest.max(one.newest),
            }
        })
    }

    pub(crate) fn is_full(&self, category: Category) -> bool {
        self.limited.get(&category).is_some_and(|Limited { limit, here }| {
            self.others(category).count.saturating_add(here.len() as u64) >= *limit as u64
        })
    }

    /// The announcements for a new route.
    pub(crate) fn announcements(&self) -> impl Iterator<Item = Frame<'_>> {
        self.limited.iter().map(|(category, limited)| limited.announcement(*category))
    }

    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.elsewhere.retain(|(_, route), _| *route != id);
    }

    /// The local connections that are beyond the limit, and newer than all others.
    fn excess(&self, category: Category) -> Vec<ConnectionId> {
        let Some(Limited { limit, here }) = self.limited.get(&category) else { return Vec::new() };
        let others = self.others(category);
        let excess = others.count.saturating_add(here.len() as u64).saturating_sub(*limit as u64);
        let newest = here.iter().rev().take(excess.try_into().unwrap_or(usize::MAX));
        newest
            .take_while(|(started, ..)| started.as_nanos() >= others.newest)
            .map(|(.., id)| *id)
            .collect()
    }

    /// Notes that a connection has joined its account, or has left it. Returns the frame for the other servers.
    pub(crate) fn follow(
        &mut self,
        id: ConnectionId,
        connection: &Connection,
        has_joined: bool,
    ) -> Option<Frame<'static>> {
        let category = connection.client()?.category();
        let limited = self.limited.get_mut(&category)?;
        let member = (connection.started, connection.number, id);
        if has_joined {
            limited.here.insert(member);
        } else {
            limited.here.remove(&member);
        }
        Some(limited.announcement(category))
    }

    /// Records another server's announcement. Returns the connections to close.
    pub(crate) fn note(
        &mut self,
        route: ConnectionId,
        category: Category,
        count: ConnectionCount,
    ) -> Vec<ConnectionId> {
        if count.count > 0 {
            self.elsewhere.insert((category, route), count);
        } else {
            self.elsewhere.remove(&(category, route));
        }
        self.excess(category)
    }

    /// Replaces the limits on one kind of connection.
    pub(crate) fn replace(
        &mut self,
        kind: Kind,
        limits: &BTreeMap<Space, usize>,
        connections: &Connections,
    ) -> Consequences {
        let mut consequences = Consequences::default();
        let is_lifted =
            |category: &Category| category.kind == kind && !limits.contains_key(&category.space);
        for (category, _) in self.limited.extract_if(.., |category, _| is_lifted(category)) {
            let nobody = Frame::Connections(category, ConnectionCount::default());
            consequences.announcements.push(nobody);
        }
        let mut changed = Vec::new();
        for (&space, &limit) in limits {
            let category = Category { space, kind };
            if self.limited.get(&category).is_none_or(|known| known.limit != limit) {
                self.limited.insert(category, Limited { limit, here: BTreeSet::new() });
                changed.push(category);
            }
        }
        if !changed.is_empty() {
            for id in connections.client_ids() {
                if connections.client(id).has_joined {
                    self.follow(id, &connections[id], true);
                }
            }
        }
        for category in changed {
            let limited = self.limited.get(&category);
            consequences
                .announcements
                .extend(limited.map(|limited| limited.announcement(category)));
            consequences.to_close.extend(self.excess(category));
        }
        consequences
    }
}
