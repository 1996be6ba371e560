//! Corrects the times of pending messages for a wall clock that has gone back since they were recorded.
//!
//! A time in the future proves nothing, because a delayed `-NAK` is recorded as one. A leader knows the
//! steps of its own clock. Of earlier clocks it knows that the last delivery is not in the future.

use super::turn::Turn;
use crate::ids::Sequence;
use crate::internal::sorted::SortedMap;

/// A setback of fewer nanoseconds is ignored, as the usual difference between two servers.
const TOLERANCE: i64 = 1_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Correction {
    recorded: i64,
    corrected: i64,
}

#[derive(Debug, Default)]
pub(super) struct Setback {
    /// The sum of the wall clock's steps back at the last look.
    set_back: Option<i64>,
    /// At most one for each message that was pending at the last setback.
    corrections: SortedMap<Sequence, Correction>,
}

impl Setback {
    /// Notes a step of the clock. Call it before a time is recorded or compared.
    pub(super) fn follow(&mut self, turn: &Turn<'_>) {
        let set_back = turn.context.common.wall.set_back;
        let now = turn.timestamp();
        let back = match self.set_back.replace(set_back) {
            Some(before) if before == set_back => return,
            Some(before) => set_back.saturating_sub(before),
            None => turn.consumer.activity.passed.map_or(0, |passed| passed.saturating_sub(now)),
        };
        if back < TOLERANCE {
            // The clock may have returned to the one that recorded the times.
            for it in self.corrections.values_mut() {
                it.corrected = it.corrected.saturating_sub(back).min(it.recorded);
            }
            return;
        }
        let mut corrections = SortedMap::new();
        for (sequence, pending) in &turn.consumer.projected().pending {
            let recorded = pending.timestamp;
            let time = self.correct(*sequence, recorded);
            if time > now {
                corrections.insert(
                    *sequence,
                    Correction { recorded, corrected: time.saturating_sub(back) },
                );
            }
        }
        self.corrections = corrections;
    }

    /// The recorded time of a pending message, on the current clock.
    pub(super) fn correct(&self, sequence: Sequence, recorded: i64) -> i64 {
        let correction = self.corrections.get(&sequence).filter(|it| it.recorded == recorded);
        correction.map_or(recorded, |it| it.corrected)
    }
}
