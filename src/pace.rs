//! Paces the scrub reads of a node's streams. The streams take turns, so that many streams put no
//! more load on the disk than one does.

use core::time::Duration;

use crate::time::Time;

/// Allocates time slots to a node's streams.
#[derive(Debug, Default)]
pub struct Pace {
    next: Time,
}

impl Pace {
    /// Reserves the next free slot and returns its start. The following slot starts `every` later.
    #[doc(alias = "slot")]
    pub fn turn(&mut self, now: Time, every: Duration) -> Time {
        let turn = self.next.max(now);
        self.next = turn + every;
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_apart_and_none_is_saved_up() {
        let (mut pace, second) = (Pace::default(), Duration::from_secs(1));
        let at = |seconds| Time::ZERO + second * seconds;
        assert_eq!([10, 10, 11].map(|now| pace.turn(at(now), second)), [10, 11, 12].map(at));
        assert_eq!([20, 20].map(|now| pace.turn(at(now), second)), [20, 21].map(at));
    }
}
