//! The messages by which a reader notices that its stream went back.
//!
//! A restore or a rescue can give a sequence to another message. A reader therefore keeps the sequences
//! and timestamps of some messages that it has passed. If the stream contradicts one, the reader goes back.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::ids::Sequence;

/// Maximum landmarks that a reader keeps.
const MAX_LANDMARKS: usize = 8;

/// The least that a stream skips.
pub(crate) const MIN_GAP: u64 = 1 << 20;
/// Each skip ends above this sequence.
pub(crate) const MIN_END: u64 = 1 << 32;

/// The identity of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Landmark {
    pub(crate) sequence: Sequence,
    /// The message's timestamp in nanoseconds since the Unix epoch; zero for no message.
    pub(crate) time: i64,
}

impl Landmark {
    /// The sequences between this message and a later one, if the stream has skipped them. It cannot have
    /// assigned them at more than one in a microsecond.
    pub(crate) fn skip_before(self, later: Self) -> Option<RangeInclusive<Sequence>> {
        let (gap, nanos) = (later.sequence.since(self.sequence), later.time.abs_diff(self.time));
        let is_skip = gap >= MIN_GAP.max(nanos / 1000) && later.sequence.get() >= MIN_END;
        is_skip.then(|| self.sequence.next()..=later.sequence.previous())
    }
}

/// Messages that a reader has passed, in ascending order. The older ones lie further apart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trail(Vec<Landmark>);

impl FromIterator<Landmark> for Trail {
    fn from_iter<T: IntoIterator<Item = Landmark>>(landmarks: T) -> Self {
        Self(landmarks.into_iter().collect())
    }
}

impl Trail {
    pub(crate) fn landmarks(&self) -> &[Landmark] {
        &self.0
    }

    /// The sequence of the newest landmark, or zero.
    pub(crate) fn end(&self) -> Sequence {
        self.0.last().map_or(Sequence::ZERO, |newest| newest.sequence)
    }

    /// The sequences that the stream had skipped. A trail keeps the landmarks on both sides of such a gap.
    pub(crate) fn skips(&self) -> Vec<RangeInclusive<Sequence>> {
        self.0.array_windows().filter_map(|[before, after]| before.skip_before(*after)).collect()
    }

    /// Moves the reader to a message. If that is a step back, the later landmarks no longer count.
    pub(crate) fn pass(&mut self, landmark: Landmark) {
        while self.0.pop_if(|newest| newest.sequence >= landmark.sequence).is_some() {}
        if landmark.time == 0 {
            return;
        }
        if self.0.len() >= MAX_LANDMARKS {
            // Drop the one whose neighbours are closest, relative to their age.
            let closeness = |at: &usize| {
                let (before, after) = (self.0[at - 1].sequence, self.0[at + 1].sequence);
                landmark.sequence.since(after).saturating_mul(64) / after.since(before).max(1)
            };
            let dropped = (1..self.0.len() - 1).max_by_key(closeness).unwrap_or(0);
            self.0.remove(dropped);
        }
        self.0.push(landmark);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trail_keeps_recent_and_old_landmarks_and_forgets_those_after_a_step_back() {
        let mut trail = Trail::default();
        (1..=1000).for_each(|at| trail.pass(Landmark { sequence: Sequence::new(at), time: 1 }));
        let ages: Vec<_> = trail.0.iter().map(|landmark| 1000 - landmark.sequence.get()).collect();
        assert_eq!((ages.len(), ages[0], &ages[6..]), (MAX_LANDMARKS, 999, &[1, 0][..]));
        assert!(ages.iter().any(|age| (4..100).contains(age)), "{ages:?}");
        trail.pass(Landmark { sequence: Sequence::new(2), time: 0 });
        assert_eq!(trail.landmarks(), [Landmark { sequence: Sequence::new(1), time: 1 }]);
    }
}
