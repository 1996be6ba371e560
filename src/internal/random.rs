//! Seeded randomness: the same seed gives the same numbers on every platform.

use core::ops::Range;

use rand_core::{Rng, SeedableRng};
use rand_pcg::Pcg64Mcg;
use twox_hash::XxHash3_64;

use crate::ids::BASE62;
use crate::time::Duration;

/// A node's source of election timeouts and inbox names.
///
/// Not suitable for secrets: the seed determines every value.
#[derive(Clone, Debug)]
pub struct Random(Pcg64Mcg);

impl Random {
    /// Creates a generator whose output depends only on `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Pcg64Mcg::seed_from_u64(seed))
    }

    /// Mixes a server's name into a seed, so that servers with equal seeds do not time out together.
    /// Mixing the same name in again restores the seed.
    pub fn salt(seed: u64, name: &str) -> u64 {
        seed ^ XxHash3_64::oneshot(name.as_bytes())
    }

    /// The next 64 bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A duration in the range, to the nanosecond; its start if the range is empty.
    pub fn duration(&mut self, range: Range<Duration>) -> Duration {
        let width = range.end.saturating_sub(range.start).as_nanos();
        let width = u64::try_from(width).unwrap_or(u64::MAX);
        if width == 0 {
            return range.start;
        }
        range.start + Duration::from_nanos(self.bits() % width)
    }

    /// An index below `count`; zero if `count` is zero.
    pub fn below(&mut self, count: usize) -> usize {
        let bits = self.bits();
        // The remainder is less than `count`, so it fits in a `usize`.
        bits.checked_rem(count as u64).map_or(0, |index| index as usize)
    }

    /// Shuffles a slice uniformly.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            let index = self.below(last + 1);
            items.swap(last, index);
        }
    }

    /// Eight base-62 digits, the last token of an inbox.
    pub fn inbox_token(&mut self) -> [u8; 8] {
        let mut bits = self.bits();
        let mut token = [0; 8];
        for digit in &mut token {
            *digit = BASE62[(bits % BASE62.len() as u64) as usize];
            bits /= BASE62.len() as u64;
        }
        token
    }
}
