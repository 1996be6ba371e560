//! Allocates time slots to parties that take turns.

use crate::time::{Duration, Time};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turns {
    next: Time,
}

impl Turns {
    /// Reserves the next free slot and returns its start. The following slot starts `every` later.
    pub(crate) fn reserve(&mut self, now: Time, every: Duration) -> Time {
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
        let (mut turns, second) = (Turns::default(), Duration::from_secs(1));
        let at = |seconds| Time::ZERO + second * seconds;
        assert_eq!([10, 10, 11].map(|now| turns.reserve(at(now), second)), [10, 11, 12].map(at));
        assert_eq!([20, 20].map(|now| turns.reserve(at(now), second)), [20, 21].map(at));
    }
}
