//! The [numbers](crate::pullers) whose pulls have ended, or are about to.
//!
//! Only a client's own server can revoke its number. So the others end all pulls of a server that stays
//! unreachable, and a new route carries the revocations that the other server may have missed.

use std::ops::RangeInclusive;
use std::time::Duration;

use jetwake::Time;
use jetwake::sorted::{SortedMap, SortedSet};
use jetwake::stream::header_field;
use jetwake::subject::PULLER;

use crate::accounts::Space;
use crate::protocol::number;
use crate::pullers::numbers_of;

/// The time for which a consumer's leader may still pass a revoked pull to its successor.
const KEEP: Duration = Duration::from_mins(1);
/// The time without a route after which a server's pulls end. By then its clients have usually moved, and so
/// learn of that.
const ABSENCE: Duration = Duration::from_secs(2);
const REVOCATION_BYTES: usize = 48;

/// The number in the header of a pull.
pub(crate) fn puller_of(header: &[u8]) -> Option<u64> {
    header_field(header, PULLER).and_then(number)
}

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    /// Each number with its account, and the time of its revocation.
    recent: SortedMap<u64, (Space, Time)>,
    prune_at: Option<Time>,
    /// The IDs of the servers whose routes have ended, each with the time at which its pulls end.
    absent: SortedMap<String, Time>,
    /// The accounts in which the local node has got a pull from another server.
    routed: SortedSet<Space>,
}

impl Revocations {
    pub(crate) fn bytes(&self) -> u64 {
        (self.recent.len() * REVOCATION_BYTES) as u64
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.absent.values().copied().chain(self.prune_at).min()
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
            self.absent.entry(server).or_insert(now + ABSENCE);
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
        let mut ended = Vec::new();
        for (server, _) in self.absent.extract_if(.., |_, due| *due <= now) {
            ended.extend(self.routed.iter().map(|space| (*space, numbers_of(&server))));
        }
        ended
    }
}
