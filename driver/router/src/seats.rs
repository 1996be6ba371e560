//! Limits the clients of an account in the whole cluster, and likewise its leaf connections.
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

/// The kinds of connection that have a limit of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Guest {
    Client,
    Leaf,
}

/// The connections of one kind in one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Venue {
    pub(crate) space: Space,
    pub(crate) guest: Guest,
}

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
    rooms: SortedMap<Venue, Room>,
    /// The clients behind each route, unless there are none.
    elsewhere: SortedMap<(Venue, ConnectionId), Seated>,
}

impl Seats {
    fn others(&self, venue: Venue) -> Seated {
        let routes = self.elsewhere.range((venue, ConnectionId(0))..=(venue, ConnectionId::GONE));
        routes.fold(Seated::NOBODY, |all, (_, one)| Seated {
            count: all.count.saturating_add(one.count),
            newest: all.newest.max(one.newest),
        })
    }

    pub(crate) fn is_full(&self, venue: Venue) -> bool {
        let is_full = |room: &Room| {
            self.others(venue).count.saturating_add(room.here.len() as u64) >= room.limit as u64
        };
        self.rooms.get(&venue).is_some_and(is_full)
    }

    /// The announcements for a new route.
    pub(crate) fn announcements(&self) -> impl Iterator<Item = Frame<'static>> {
        self.rooms.iter().map(|(venue, room)| Frame::Seated(*venue, room.seated()))
    }

    pub(crate) fn forget_route(&mut self, id: ConnectionId) {
        self.elsewhere.retain(|(_, route), _| *route != id);
    }

    /// The local clients that are beyond the limit, and newer than all others.
    fn excess(&self, venue: Venue) -> Vec<ConnectionId> {
        let Some(Room { limit, here }) = self.rooms.get(&venue) else { return Vec::new() };
        let others = self.others(venue);
        let excess = others.count.saturating_add(here.len() as u64).saturating_sub(*limit as u64);
        let newest = here.iter().rev().take(excess.try_into().unwrap_or(usize::MAX));
        newest
            .take_while(|(started, ..)| started.as_nanos() >= others.newest)
            .map(|(.., id)| *id)
            .collect()
    }
}

/// Notes that a client has joined its account, or has left it.
pub(crate) fn follow(router: &mut Router, venue: Venue, id: ConnectionId, is_seated: bool) {
    let Some(room) = router.seats.rooms.get_mut(&venue) else { return };
    let connection = &router.connections[id.0];
    let seat = (connection.started, connection.number, id);
    if is_seated {
        room.here.insert(seat);
    } else {
        room.here.remove(&seat);
    }
    let frame = Frame::Seated(venue, room.seated());
    router.broadcast(&frame);
}

/// Records another server's announcement.
pub(crate) fn note(router: &mut Router, route: ConnectionId, venue: Venue, seated: Seated) {
    if seated.count > 0 {
        router.seats.elsewhere.insert((venue, route), seated);
    } else {
        router.seats.elsewhere.remove(&(venue, route));
    }
    close_excess(router, venue);
}

/// Replaces the limits on one kind of connection, given the accounts' names.
pub(crate) fn set_limits<'a>(
    router: &mut Router,
    guest: Guest,
    limits: impl IntoIterator<Item = (&'a str, usize)>,
) {
    let venue_of =
        |(name, most)| Some((Venue { space: router.accounts.known(name)?, guest }, most));
    let limits: SortedMap<_, _> = limits.into_iter().filter_map(venue_of).collect();
    let rooms = &mut router.seats.rooms;
    let is_lifted = |venue: &Venue| venue.guest == guest && !limits.contains_key(venue);
    let lifted: Vec<_> = rooms.extract_if(.., |venue, _| is_lifted(venue)).collect();
    let is_changed =
        |(venue, limit): &(Venue, usize)| rooms.get(venue).is_none_or(|room| room.limit != *limit);
    let changed: SortedMap<_, _> = limits.into_iter().filter(is_changed).collect();
    rooms.extend(
        changed
            .iter()
            .map(|(venue, limit)| (*venue, Room { limit: *limit, here: SortedSet::new() })),
    );
    let open = router.connections.iter().filter(|(_, connection)| connection.closed().is_none());
    for (id, connection) in open.take_while(|_| !changed.is_empty()) {
        if let Some(client) = connection.client().filter(|client| client.has_joined)
            && let Some(room) = rooms.get_mut(&client.venue())
        {
            room.here.insert((connection.started, connection.number, ConnectionId(id)));
        }
    }
    for (venue, _) in lifted {
        router.broadcast(&Frame::Seated(venue, Seated::NOBODY));
    }
    for venue in changed.keys() {
        let seated = router.seats.rooms.get(venue).map_or(Seated::NOBODY, Room::seated);
        router.broadcast(&Frame::Seated(*venue, seated));
        close_excess(router, *venue);
    }
    router.sweep();
}

fn close_excess(router: &mut Router, venue: Venue) {
    for id in router.seats.excess(venue) {
        router.fail(id, NO_SEAT);
    }
}
