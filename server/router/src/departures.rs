//! The clients that have left while their pulls, requests or held messages may go on.
//!
//! Invariant: whatever such a client has begun ends when its entry does, so that a later reload misses nothing.

use jetwake::Time;

use crate::accounts::Space;
use crate::connection::ConnectionKey;
use crate::policy::Policy;
use crate::pullers::Puller;

/// Maximum entries. Beyond that, the oldest quarter ends.
const MAX_ENTRIES: usize = 2048;

#[derive(Debug)]
pub(crate) struct Departure {
    pub(crate) key: ConnectionKey,
    pub(crate) space: Space,
    /// The name and the expiry of its user.
    pub(crate) name: Box<str>,
    pub(crate) expires: Option<Time>,
    pub(crate) puller: Option<Box<Puller>>,
}

#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// The oldest comes first.
    all: Vec<Departure>,
    /// No user expires before this.
    deadline: Option<Time>,
}

impl Departures {
    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Returns the entries that have made room.
    pub(crate) fn add(&mut self, departure: Departure) -> Vec<Departure> {
        let excess = if self.all.len() < MAX_ENTRIES { 0 } else { MAX_ENTRIES / 4 };
        let oldest = self.all.drain(..excess).collect();
        self.deadline = self.deadline.into_iter().chain(departure.expires).min();
        self.all.push(departure);
        oldest
    }

    /// Gives the pulls of an earlier connection to a client of the same user, which may make them all itself. So a
    /// user that connects often has few numbers.
    pub(crate) fn inherit(&mut self, space: Space, policy: &Policy) -> Option<Box<Puller>> {
        let mut own = (self.all.iter_mut().rev())
            .filter(|earlier| earlier.space == space && *earlier.name == policy.user.name);
        own.find_map(|earlier| earlier.puller.take_if(|puller| puller.is_allowed_by(policy)))
    }

    pub(crate) fn take(&mut self, has_ended: impl Fn(&Departure) -> bool) -> Vec<Departure> {
        let ended = self.all.extract_if(.., |departure| has_ended(departure)).collect();
        self.deadline = self.all.iter().filter_map(|departure| departure.expires).min();
        ended
    }

    /// Takes the entries whose users have expired.
    pub(crate) fn take_expired(&mut self, now: Time) -> Vec<Departure> {
        let is_past = |time: Option<Time>| time.is_some_and(|time| time <= now);
        if is_past(self.deadline) { self.take(|it| is_past(it.expires)) } else { Vec::new() }
    }
}
