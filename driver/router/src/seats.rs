//! Limits the clients of an account in the whole cluster. Upstream: `updateRemoteServer` in `accounts.go`.
//!
//! Each server announces its number of clients in the accounts that have a limit. Two servers may admit a
//! client for the last seat at once. Then each closes its newest, which may connect again.

use jetwake::sorted::SortedMap;

use crate::accounts::Space;
use crate::frame::Frame;
use crate::protocol::Violation;
use crate::{ConnectionId, Router};

pub(crate) const NO_SEAT: Violation = "maximum account active connections exceeded";

#[derive(Debug, Default)]
pub(crate) struct Seats {
    limits: SortedMap<Space, usize>,
    /// The clients behind each route, unless there are none.
    elsewhere: SortedMap<(Space, ConnectionId), usize>,
}

impl Seats {
    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.elsewhere.retain(|(_, route), _| *route != id);
    }
}

/// The number of an account's clients in the cluster, and its limit, if it has one.
fn occupancy(router: &Router, space: Space) -> Option<(usize, usize)> {
    let Seats { limits, elsewhere } = &router.seats;
    let limit = *limits.get(&space)?;
    let routes = elsewhere.range((space, ConnectionId(0))..=(space, ConnectionId::GONE));
    let here = router.accounts.usage(space).clients;
    Some((routes.map(|(_, clients)| *clients).fold(here, usize::saturating_add), limit))
}

pub(crate) fn is_full(router: &Router, space: Space) -> bool {
    occupancy(router, space).is_some_and(|(taken, limit)| taken >= limit)
}

fn frame(router: &Router, space: Space) -> Frame<'static> {
    Frame::Clients(space, router.accounts.usage(space).clients as u64)
}

/// Tells the other servers an account's number of clients, if that has a limit.
pub(crate) fn announce(router: &mut Router, space: Space) {
    if router.seats.limits.contains_key(&space) {
        router.broadcast(&frame(router, space));
    }
}

/// The announcements for a new route.
pub(crate) fn announcements(router: &Router) -> impl Iterator<Item = Frame<'static>> {
    router.seats.limits.keys().map(|space| frame(router, *space))
}

/// Records another server's announcement.
pub(crate) fn note(router: &mut Router, route: ConnectionId, space: Space, clients: u64) {
    let (elsewhere, clients) =
        (&mut router.seats.elsewhere, clients.try_into().unwrap_or(usize::MAX));
    let before = elsewhere.remove(&(space, route)).unwrap_or(0);
    if clients > 0 {
        elsewhere.insert((space, route), clients);
    }
    if clients > before {
        close_excess(router, space);
    }
}

pub(crate) fn set_limits(router: &mut Router, limits: SortedMap<Space, usize>) {
    let old = std::mem::replace(&mut router.seats.limits, limits.clone());
    for space in old.keys().filter(|space| !limits.contains_key(space)) {
        router.broadcast(&Frame::Clients(*space, 0));
    }
    for (space, _) in limits.into_iter().filter(|(space, limit)| old.get(space) != Some(limit)) {
        announce(router, space);
        close_excess(router, space);
    }
}

fn close_excess(router: &mut Router, space: Space) {
    let Some((taken, limit)) = occupancy(router, space).filter(|(taken, limit)| taken > limit)
    else {
        return;
    };
    let open = router.connections().filter(|(_, connection)| connection.closed().is_none());
    let seated = open.filter(|(_, connection)| {
        connection.client().is_some_and(|client| client.has_joined && client.space == space)
    });
    let mut seated: Vec<_> = seated.map(|(id, connection)| (connection.number, id)).collect();
    seated.sort_unstable();
    for (_, id) in seated.into_iter().rev().take(taken - limit) {
        router.fail(id, NO_SEAT);
    }
}
