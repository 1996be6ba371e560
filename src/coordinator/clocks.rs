//! Finds the time on which most servers agree. This server stamps messages and expires them by that time.
//!
//! Each pulse shows by how much this server's own clock leads the sender's. The *correction* is what the
//! server subtracts from its own clock. It is zero unless a majority agrees on another time.
//!
//! Invariant: after a start or a step of its clock, the server lets nothing expire until it has compared
//! that clock with its peers', or has waited for them in vain.

use alloc::vec::Vec;

use crate::ids::PeerId;
use crate::internal::clock_lead::LeastAge;
use crate::internal::sorted::SortedMap;
use crate::time::{Duration, Time, WallClock};

/// The nanoseconds by which two clocks may differ and still agree. It exceeds the delay of a working link.
const TOLERANCE: u64 = 5_000_000_000;
/// A correction is renewed once it is off by this many nanoseconds.
const DRIFT: u64 = 1_000_000_000;
/// The time for which a server waits for its peers' clocks.
const MAX_DOUBT: Duration = Duration::from_secs(3);

/// This server's clock, and what it knows of its peers'.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    wall: WallClock,
    /// The nanoseconds by which the server's own wall clock is behind its timers.
    own_behind: i64,
    /// The lead of that clock over each peer's own, since its last step.
    leads: SortedMap<PeerId, LeastAge>,
    /// Whether the server has had peers to compare with.
    has_peers: bool,
    is_doubtful: bool,
    /// The time of the last tick or step.
    seen: Time,
}

/// The other members of the meta group, and its quorum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voters<'a> {
    pub(super) others: &'a [PeerId],
    pub(super) quorum: usize,
}

impl Clocks {
    pub(super) const fn wall(&self) -> WallClock {
        self.wall
    }

    /// The nanoseconds by which the server's own clock is ahead of its timestamps.
    pub(super) const fn correction(&self) -> i64 {
        self.wall.behind.saturating_sub(self.own_behind)
    }

    /// Like [`correction`](Self::correction), if the peers have confirmed that.
    pub(super) const fn error(&self) -> i64 {
        if self.is_doubtful { 0 } else { self.correction() }
    }

    /// Whether a review could change anything before the next tick.
    pub(super) const fn is_unsettled(&self) -> bool {
        self.is_doubtful || !self.has_peers
    }

    /// Notes a pulse with a peer's timestamp and correction.
    pub(super) fn note(&mut self, now: Time, peer: PeerId, wall: Time, correction: i64) {
        let lead = self.wall.at(now).lead_over(wall).saturating_add(self.correction());
        self.leads.entry(peer).or_default().note(lead.saturating_sub(correction));
    }

    pub(super) fn tick(&mut self, now: Time, is_watched: impl Fn(PeerId) -> bool) {
        self.seen = now;
        self.leads.retain(|peer, _| is_watched(*peer));
        self.leads.values_mut().for_each(LeastAge::tick);
    }

    /// Notes a step of the server's own clock. If it has peers, its timestamps go on from the last tick.
    pub(super) fn step(&mut self, now: Time, behind: Duration) {
        self.own_behind = behind.as_nanos().try_into().unwrap_or(i64::MAX);
        self.leads.clear();
        if self.has_peers {
            self.wall.behind = self.wall.behind.saturating_add(now.lead_over(self.seen));
            self.doubt(now);
        } else {
            self.wall.set_behind(self.own_behind);
        }
    }

    fn doubt(&mut self, now: Time) {
        (self.is_doubtful, self.wall.doubtful_until, self.seen) = (true, now + MAX_DOUBT, now);
    }

    /// Follows the majority's clock.
    pub(super) fn review(&mut self, now: Time, Voters { others, quorum }: Voters<'_>) {
        if !core::mem::replace(&mut self.has_peers, !others.is_empty()) && self.has_peers {
            self.doubt(now);
        }
        let mut leads: Vec<_> = others.iter().filter_map(|it| self.leads.get(it)?.get()).collect();
        leads.sort_unstable();
        let may_hear_more = leads.len() < others.len() && self.wall.is_doubtful(now);
        let correction = match self.agreed(&leads, quorum) {
            Some(correction) => correction,
            None if self.is_doubtful && !may_hear_more => 0,
            // The last agreement is the best that is known.
            None => return,
        };
        self.wall.set_behind(self.own_behind.saturating_add(correction));
        (self.is_doubtful, self.wall.doubtful_until) = (false, Time::ZERO);
    }

    /// The correction that a majority supports, given the ascending leads over the peers.
    ///
    /// | a majority agrees with | this server counts | the correction |
    /// |---|---|---|
    /// | this server's own clock | yes | is zero |
    /// | its timestamps, which follow its clock as it was before a step | yes | follows those peers |
    /// | the median of the peers | no | follows those peers |
    fn agreed(&self, leads: &[i64], quorum: usize) -> Option<i64> {
        let near = |lead: i64, tolerance: u64| {
            let from = leads.partition_point(|it| *it < lead.saturating_sub_unsigned(tolerance));
            let to = leads.partition_point(|it| *it <= lead.saturating_add_unsigned(tolerance));
            &leads[from..to]
        };
        let median = |leads: &[i64]| leads.get(leads.len() / 2).copied();
        // A clock at the edge of the tolerance must not make the timestamps step to and fro.
        let tolerance = if self.error() == 0 { TOLERANCE } else { TOLERANCE / 2 };
        if 1 + near(0, tolerance).len() >= quorum {
            return Some(0);
        }
        let current = self.correction();
        let supporters = match near(current, TOLERANCE) {
            peers if 1 + peers.len() >= quorum => peers,
            _ => Some(near(median(leads)?, TOLERANCE)).filter(|peers| peers.len() >= quorum)?,
        };
        let lead = median(supporters)?;
        Some(if self.is_doubtful || lead.abs_diff(current) > DRIFT { lead } else { current })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;
    const START: Time = Time::from_nanos(1 << 60);

    /// The correction in seconds of a server whose clock has stepped ahead by `step` seconds. Each of its
    /// peers is silent, or that many seconds ahead of the server's earlier clock.
    fn correction(step: u64, peers: &[Option<u64>]) -> Option<i64> {
        let others: Vec<_> = ["a", "b", "c", "d"].map(PeerId::from_name)[..peers.len()].into();
        let voters = Voters { others: &others, quorum: peers.len().div_ceil(2) + 1 };
        let (mut clocks, now) = (Clocks::default(), START + Duration::from_secs(step));
        clocks.review(START, voters);
        clocks.step(now, Duration::ZERO);
        for (peer, ahead) in others.iter().zip(peers) {
            if let Some(ahead) = ahead {
                clocks.note(now, *peer, START + Duration::from_secs(*ahead), 0);
            }
        }
        clocks.review(now, voters);
        (!clocks.wall().is_doubtful(now)).then(|| clocks.correction() / SECOND)
    }

    #[test]
    fn a_server_follows_the_majority_or_else_its_own_clock() {
        for (step, peers, expected) in [
            (7200, &[][..], Some(0)),
            (7200, &[Some(0), Some(0)], Some(7200)),
            (7200, &[Some(0), None], Some(7200)),
            (7200, &[Some(0), Some(7200)], Some(0)),
            (7200, &[None, None], None),
            (7200, &[Some(100), None], None),
            (7200, &[Some(100), Some(200)], Some(0)),
            (0, &[Some(100), Some(100)], Some(-100)),
            (0, &[Some(100), Some(4)], Some(0)),
            (0, &[Some(100), Some(100), None, None], None),
            (0, &[Some(100), Some(100), Some(100), Some(0)], Some(-100)),
        ] {
            assert_eq!(correction(step, peers), expected, "{step} beside {peers:?}");
        }
    }
}
