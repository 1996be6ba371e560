//! Lets a steady flow of acks share its removals.
//!
//! A removal is a commit, with an fsync on every replica. After each ack of a worker that takes one
//! message at a time, it would delay that worker's next delivery.

use crate::time::{Duration, Time};

/// The time between two removals of such a flow.
const INTERVAL: Duration = Duration::from_millis(20);
/// The small removals in quick succession that make a flow.
const STREAK: u8 = 8;
/// The messages that are worth a commit of their own.
const LARGE: usize = 256;

/// The recent removals of one leadership.
#[derive(Debug, Default)]
pub(super) struct Cadence {
    last: Time,
    streak: u8,
}

impl Cadence {
    pub(super) fn proposed(&mut self, now: Time, messages: usize) {
        let continues = messages < LARGE && now.since(self.last) < 2 * INTERVAL;
        (self.last, self.streak) = (now, if continues { self.streak.saturating_add(1) } else { 0 });
    }

    /// The time for which the next removal should wait, if any.
    pub(super) fn pause(&self, now: Time) -> Option<Time> {
        Some(self.last + INTERVAL).filter(|end| self.streak >= STREAK && now < *end)
    }
}
