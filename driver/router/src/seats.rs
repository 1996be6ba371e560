//! Limits the clients of an account in the whole cluster.
//!
//! Each server announces its clients in the accounts that have a limit: their number, and the start of the
//! newest. If there are too many, the server with the newest closes it. That happens when a limit is lowered,
//! and when two servers have admitted a client for the last seat at once.

use jetwake::Time;
use jetwake::sorted::{SortedMap, SortedSet};

use crate::accounts::Space;
use crate::frame::Frame;
use crate::protocol::Violation;
use crate::{ConnectionId, Router};

pub(crate) const NO_SEAT: Violation = "maximum account active connections exceeded";

/// One server's clients in an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seated {
    pub(crate) count: u64,
    /// The start of the newest, in nanoseconds.
    pub(crate) newest: u64,
}

impl Seated {
    const NOBODY: Self = Self { count: 0, newest: 0 };
}

/// An account with a limit.
#[derive(Debug)]
struct Room {
    limit: usize,
    /// This server's clients, by their starts and numbers.
    here: SortedSet<(Time, u64, ConnectionId)>,
}

impl Room {
    fn seated(&self) -> Seated {
        let newest = self.here.last().map_or(0, |(started, ..)| started.as_nanos());
        Seated { count: self.here.len() as u64, newest }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Seats {
    rooms: SortedMap<Space, Room>,
    /// The clients behind each route, unless there are none.
    elsewhere: SortedMap<(Space, ConnectionId), Seated>,
}

impl Seats {
    fn others(&self, space: Space) -> Seated {
        let routes = self.elsewhere.range((space, ConnectionId(0))..=(space, ConnectionId::GONE));
        routes.fold(Seated::NOBODY, |all, (_, one)| Seated {
            count: all.count.saturating_add(one.count),
            newest: all.newest.max(one.newest),
        })
    }

    pub(crate) fn is_full(&self, space: Space) -> bool {
        let is_full = |room: &Room| {
            self.others(space).count.saturating_add(room.here.len() as u64) >= room.limit as u64
        };
        self.rooms.get(&space).is_some_and(is_full)
    }

    /// The announcements for a new route.
    pub(crate) fn announcements(&self) -> impl Iterator<Item = Frame<'static>> {
        self.rooms.iter().map(|(space, room)| Frame::Clients(*space, room.seated()))
    }

    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.elsewhere.retain(|(_, route), _| *route != id);
    }

    /// The local clients that are beyond the limit, and newer than all others.
    fn excess(&self, space: Space) -> Vec<ConnectionId> {
        let Some(Room { limit, here }) = self.rooms.get(&space) else { return Vec::new() };
        let others = self.others(space);
        let excess = others.count.saturating_add(here.len() as u64).saturating_sub(*limit as u64);
        let newest = here.iter().rev().take(excess.try_into().unwrap_or(usize::MAX));
        newest
            .take_while(|(started, ..)| started.as_nanos() >= others.newest)
            .map(|(.., id)| *id)
            .collect()
    }
}

/// Notes that a client has joined its account, or has left it.
pub(crate) fn follow(router: &mut Router, space: Space, id: ConnectionId, is_seated: bool) {
    let Some(room) = router.seats.rooms.get_mut(&space) else { return };
    let connection = &router.connections[id.0];
    let seat = (connection.started, connection.number, id);
    if is_seated {
        room.here.insert(seat);
    } else {
        room.here.remove(&seat);
    }
    let frame = Frame::Clients(space, room.seated());
    router.broadcast(&frame);
}

/// Records another server's announcement.
pub(crate) fn note(router: &mut Router, route: ConnectionId, space: Space, seated: Seated) {
    if seated.count > 0 {
        router.seats.elsewhere.insert((space, route), seated);
    } else {
        router.seats.elsewhere.remove(&(space, route));
    }
    close_excess(router, space);
}

pub(crate) fn set_limits(router: &mut Router, limits: SortedMap<Space, usize>) {
    let rooms = &mut router.seats.rooms;
    let lifted: Vec<_> = rooms.extract_if(.., |space, _| !limits.contains_key(space)).collect();
    let is_changed =
        |(space, limit): &(Space, usize)| rooms.get(space).is_none_or(|room| room.limit != *limit);
    let changed: SortedMap<_, _> = limits.into_iter().filter(is_changed).collect();
    rooms.extend(
        changed
            .iter()
            .map(|(space, limit)| (*space, Room { limit: *limit, here: SortedSet::new() })),
    );
    let open = router.connections.iter().filter(|(_, connection)| connection.closed().is_none());
    for (id, connection) in open.take_while(|_| !changed.is_empty()) {
        if let Some(client) = connection.client().filter(|client| client.has_joined)
            && let Some(room) = rooms.get_mut(&client.space)
        {
            room.here.insert((connection.started, connection.number, ConnectionId(id)));
        }
    }
    for (space, _) in lifted {
        router.broadcast(&Frame::Clients(space, Seated::NOBODY));
    }
    for space in changed.keys() {
        let seated = router.seats.rooms.get(space).map_or(Seated::NOBODY, Room::seated);
        router.broadcast(&Frame::Clients(*space, seated));
        close_excess(router, *space);
    }
}

fn close_excess(router: &mut Router, space: Space) {
    for id in router.seats.excess(space) {
        router.fail(id, NO_SEAT);
    }
}
