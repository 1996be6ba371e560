//! The [numbers](crate::pullers) whose pulls have ended, or are about to.
//!
//! Only a client's own server can revoke its number. So the others end all pulls of a server that is unreachable
//! while the users change, and a new route carries the revocations that the other server may have missed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use jetwake::Time;
use jetwake::internals::listener::PULLER;
use jetwake::internals::stream::header_field;

use crate::accounts::Space;
use crate::protocol::number;
use crate::pullers::numbers_of;

/// The time for which a consumer's leader may still pass a revoked pull to its successor.
const KEEP: Duration = Duration::from_mins(1);
/// The least time without a route after which a server's pulls end. By then its clients have usually moved, and so
/// learn of that.
const ABSENCE: Duration = Duration::from_secs(2);
/// The time within which all servers of a cluster usually learn of a change of the users.
const SPREAD: Duration = Duration::from_mins(1);
/// Maximum unreachable servers whose pulls go on.
const MAX_ABSENT: usize = 64;
const REVOCATION_BYTES: usize = 48;

/// The number in the header of a pull.
pub(crate) fn puller_of(header: &[u8]) -> Option<u64> {
    header_field(header, PULLER).and_then(number)
}

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    /// Each number with its account, and the time of its revocation.
    recent: BTreeMap<u64, (Space, Time)>,
    prune_at: Option<Time>,
    /// The IDs of the servers whose routes have ended, each with the time of that.
    absent: BTreeMap<String, Time>,
    /// The last time at which the users may have changed.
    checked: Option<Time>,
    /// The accounts in which the local node has got a pull from another server.
    routed: BTreeSet<Space>,
}

impl Revocations {
    pub(crate) fn bytes(&self) -> u64 {
        (self.recent.len() * REVOCATION_BYTES) as u64
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.absent.values().filter_map(|since| self.end_of(*since)).chain(self.prune_at).min()
    }

    /// The time at which the pulls of a server end that has been unreachable since this time.
    fn end_of(&self, since: Time) -> Option<Time> {
        let may_have_missed = self.checked.is_some_and(|checked| since < checked + SPREAD);
        (may_have_missed || self.absent.len() > MAX_ABSENT).then(|| since + ABSENCE)
    }

    pub(crate) const fn note_check(&mut self, now: Time) {
        self.checked = Some(now);
    }

    pub(crate) fn add(&mut self, now: Time, space: Space, puller: u64) {
        self.recent.entry(puller).or_insert((space, now));
        self.prune_at.get_or_insert(now + KEEP);
    }

    pub(crate) fn contains(&self, puller: u64) -> bool {
        self.recent.contains_key(&puller)
    }

    pub(crate) fn recent(&self) -> impl Iterator<Item = (Space, u64)> {
        self.recent.iter().map(|(puller, (space, _))| (*space, *puller))
    }

    pub(crate) fn note_routed_pull(&mut self, space: Space) {
        self.routed.insert(space);
    }

    pub(crate) fn note_absent(&mut self, now: Time, server: String) {
        if !self.routed.is_empty() {
            self.absent.entry(server).or_insert(now);
        }
    }

    pub(crate) fn note_present(&mut self, server: &str) {
        self.absent.remove(server);
    }

    /// Forgets the old revocations. Returns the numbers whose pulls the local node must end, with their accounts.
    pub(crate) fn expire(&mut self, now: Time) -> Vec<(Space, RangeInclusive<u64>)> {
        if self.prune_at.take_if(|due| *due <= now).is_some() {
            self.recent.retain(|_, (_, since)| now < *since + KEEP);
            self.prune_at = (!self.recent.is_empty()).then(|| now + KEEP);
        }
        let is_due = |since: &Time| self.end_of(*since).is_some_and(|end| end <= now);
        let due = Vec::from_iter(
            self.absent.iter().filter(|(_, since)| is_due(since)).map(|(id, _)| id.clone()),
        );
        let mut ended = Vec::new();
        for server in due {
            self.absent.remove(&server);
            ended.extend(self.routed.iter().map(|space| (*space, numbers_of(&server))));
        }
        ended
    }
}
