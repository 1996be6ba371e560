//! The source of all randomness in the simulator.

use core::ops::Range;

use jetwake::internals::Random;
use jetwake::time::Duration;

/// A probability in parts per million, which avoids floating point.
pub(crate) type PerMillion = u32;

/// A deterministic random number generator. Each part of the simulator forks its own, so that an
/// additional draw in one part does not affect the others.
#[derive(Clone, Debug)]
pub struct Dice(Random);

impl Dice {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(Random::new(seed))
    }

    /// Creates an independent generator, seeded from this one.
    pub fn fork(&mut self) -> Self {
        Self::new(self.0.bits())
    }

    /// Draws 64 bits.
    pub fn bits(&mut self) -> u64 {
        self.0.bits()
    }

    /// Draws a number below `bound`, or zero if the bound is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        let bits = u128::from(self.0.bits());
        // The high half of the product is uniform enough, and does not depend on the low bits.
        ((bits * u128::from(bound)) >> 64) as u64
    }

    /// Draws an index for a list of this length, or zero if it is empty.
    pub fn place(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Returns true with this probability, in parts per million.
    pub fn chance(&mut self, chance: PerMillion) -> bool {
        chance > 0 && self.below(1_000_000) < u64::from(chance)
    }

    /// Draws a duration in the range, or its start if the range is empty.
    pub fn duration(&mut self, range: &Range<Duration>) -> Duration {
        let width = range.end.saturating_sub(range.start).as_nanos();
        range.start + Duration::from_nanos(self.below(u64::try_from(width).unwrap_or(u64::MAX)))
    }

    /// Draws an element of a list, or `None` if it is empty.
    pub fn pick<'a, T>(&mut self, list: &'a [T]) -> Option<&'a T> {
        list.get(self.place(list.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_stay_in_their_bounds_and_repeat() {
        let mut dice = Dice::new(7);
        let mut again = Dice::new(7);
        let range = Duration::from_millis(2)..Duration::from_millis(3);
        for _ in 0..1000 {
            assert!(dice.below(3) < 3 && again.below(3) < 3);
            let drawn = dice.duration(&range);
            assert!(range.contains(&drawn), "{drawn:?}");
            assert_eq!(drawn, again.duration(&range));
        }
        assert_eq!(dice.below(0), 0);
        assert!(!dice.chance(0) && dice.chance(1_000_000));
    }
}
