//! Lets stream info wait for the removals that earlier publishes, acks and updates have made due.
//!
//! A busy stream always has removals under way, so requests wait for a *round*: the leader learns of
//! all consumers and their acks, collects everything that is due, and applies that batch.

use alloc::vec::Vec;

use super::barrier::Barriers;
use crate::ids::{GroupId, Index};
use crate::time::{Duration, Time};

/// The requests for one stream's info.
#[derive(Debug, Default)]
pub(super) struct Inquiries {
    /// The time at which the last request arrived, until a round begins.
    latest: Option<Time>,
    round: Option<Round>,
    /// The requests that arrived before this time have had their round.
    settled_before: Time,
}

#[derive(Debug)]
struct Round {
    /// It serves the requests that arrived before this time.
    before: Time,
    barrier: Option<u64>,
    /// The local replicas of consumers, each with a record that it has yet to apply.
    unapplied: Vec<(GroupId, Index)>,
    /// Whether the stream's batch has everything that is due.
    is_collected: bool,
}

impl Inquiries {
    pub(super) fn arrive(&mut self, now: Time) {
        // An earlier round may have begun at the same reading of the clock.
        (self.latest, self.settled_before) = (Some(now), self.settled_before.min(now));
        self.round.iter_mut().for_each(|round| round.before = round.before.min(now));
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.latest.is_none() && self.round.is_none()
    }

    pub(super) fn is_settled(&self, arrived: Time) -> bool {
        arrived < self.settled_before
    }

    /// Begins a round if a request needs one. `start` returns its barrier and its unapplied records.
    pub(super) fn begin(&mut self, start: impl FnOnce() -> (Option<u64>, Vec<(GroupId, Index)>)) {
        if let Some(latest) = self.latest.take_if(|_| self.round.is_none()) {
            let (before, (barrier, unapplied)) = (latest + Duration::from_nanos(1), start());
            self.round = Some(Round { before, barrier, unapplied, is_collected: false });
        }
    }

    /// Drops what the round need not wait for any more. Returns whether its barrier remains.
    pub(super) fn review(
        &mut self,
        barriers: &Barriers,
        is_unapplied: impl Fn(&(GroupId, Index)) -> bool,
    ) -> bool {
        let Some(round) = &mut self.round else { return false };
        round.unapplied.retain(is_unapplied);
        round.barrier.take_if(|barrier| barriers.is_passed(*barrier));
        round.barrier.is_some()
    }

    /// Records that the stream's batch has everything that is due.
    pub(super) fn collected(&mut self) {
        if let Some(round) = &mut self.round {
            round.is_collected = round.barrier.is_none() && round.unapplied.is_empty();
        }
    }

    /// Records that the batch is applied, or empty. Returns whether that ends a round.
    pub(super) fn applied(&mut self) -> bool {
        let ended = self.round.take_if(|round| round.is_collected);
        ended.map(|round| self.settled_before = round.before).is_some()
    }
}
