//! The form of a table's column once few of its values change: a few bits for each value, or for
//! each run of equal values.
//!
//! The messages of a batch share a timestamp, and many streams repeat sizes and subjects. Any value
//! can still be read and written without unpacking the others.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Values of equal width, each stored as its excess over `base`.
#[derive(Debug, Serialize, Deserialize)]
struct Bits {
    base: u64,
    width: u32,
    #[serde(serialize_with = "write_words", deserialize_with = "read_words")]
    words: Box<[u64]>,
}

/// Writes plain bytes, because words whose bits are all used make slow and long varints.
fn write_words<S: Serializer>(words: &[u64], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(words.iter().map(|it| it.to_le_bytes()).collect::<Vec<_>>().as_flattened())
}

fn read_words<'a, D: Deserializer<'a>>(from: D) -> Result<Box<[u64]>, D::Error> {
    Ok(<&[u8]>::deserialize(from)?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
}

/// The lowest value, and the bits that the excess of the highest needs.
fn range(values: impl Iterator<Item = u64>) -> (u64, u32) {
    let (low, high) = values.fold((u64::MAX, 0), |(low, high), it| (low.min(it), high.max(it)));
    (low, u64::BITS - high.saturating_sub(low).leading_zeros())
}

impl Bits {
    fn new(values: impl ExactSizeIterator<Item = u64>, (base, width): (u64, u32)) -> Self {
        let mut words = Vec::with_capacity((values.len() * width as usize).div_ceil(64));
        let (mut word, mut filled) = (0, 0);
        for excess in values.map(|value| value - base) {
            word |= excess << filled;
            filled += width;
            if filled >= 64 {
                words.push(word);
                filled -= 64;
                word = excess.unbounded_shr(width - filled);
            }
        }
        words.extend((filled > 0).then_some(word));
        Self { base, width, words: words.into() }
    }

    const fn mask(&self) -> u64 {
        !u64::MAX.unbounded_shl(self.width)
    }

    /// The word in which a value starts, and its first bit there.
    const fn locate(&self, at: usize) -> (usize, u32) {
        let bit = at * self.width as usize;
        (bit / 64, (bit % 64) as u32)
    }

    fn get(&self, at: usize) -> u64 {
        let (word, shift) = self.locate(at);
        let [low, high] = [word, word + 1].map(|at| self.words.get(at).copied().unwrap_or(0));
        self.base.wrapping_add((low >> shift | high.unbounded_shl(64 - shift)) & self.mask())
    }

    const fn fits(&self, value: u64) -> bool {
        value.wrapping_sub(self.base) <= self.mask()
    }

    /// Writes a value that [fits](Self::fits).
    fn set(&mut self, at: usize, value: u64) {
        let ((word, shift), mask) = (self.locate(at), self.mask());
        let excess = value.wrapping_sub(self.base);
        if let Some(low) = self.words.get_mut(word) {
            *low = *low & !(mask << shift) | excess << shift;
        }
        if let Some(high) = self.words.get_mut(word + 1) {
            *high = *high & !mask.unbounded_shr(64 - shift) | excess.unbounded_shr(64 - shift);
        }
    }
}

/// A column of at most 65,536 values.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Packed {
    /// The row at which each run but the first starts. Empty if `bits` has a value for each row.
    starts: Box<[u16]>,
    bits: Bits,
}

impl Packed {
    /// Packs values in the smaller of the two forms.
    pub(super) fn new(values: &[u64]) -> Self {
        let runs = 1 + values.windows(2).filter(|pair| pair[0] != pair[1]).count();
        if runs == 1 {
            let base = values.first().copied().unwrap_or(0);
            let bits = Bits { base, width: 0, words: Box::default() };
            return Self { starts: Box::default(), bits };
        }
        let range @ (_, width) = range(values.iter().copied());
        if runs * (16 + width as usize) >= values.len() * width as usize {
            return Self { starts: Box::default(), bits: Bits::new(values.iter().copied(), range) };
        }
        let mut starts = Vec::with_capacity(runs - 1);
        starts.extend(
            (1..values.len()).filter(|at| values[at - 1] != values[*at]).map(|at| at as u16),
        );
        let firsts = (0..runs).map(|run| run.checked_sub(1).map_or(0, |run| starts[run].into()));
        let bits = Bits::new(firsts.map(|at| values[at]), range);
        Self { starts: starts.into(), bits }
    }

    pub(super) fn get(&self, row: usize) -> u64 {
        if self.starts.is_empty() {
            return self.bits.get(row);
        }
        self.bits.get(self.starts.partition_point(|start| usize::from(*start) <= row))
    }

    /// The values of the column's `rows` rows, in order. Repetitions may be left out.
    pub(super) fn values(&self, rows: usize) -> impl Iterator<Item = u64> {
        let is_plain = self.starts.is_empty() && self.bits.width > 0;
        (0..if is_plain { rows } else { self.starts.len() + 1 }).map(|at| self.bits.get(at))
    }

    /// Changes one of the column's `rows` values. If that needs another form, the column takes one
    /// that fits every lower value too, so this happens at most once for each bit of the width.
    pub(super) fn set(&mut self, row: usize, rows: usize, value: u64) {
        if !self.starts.is_empty() || !self.bits.fits(value) {
            if self.get(row) == value {
                return;
            }
            let values: Vec<_> = (0..rows).map(|row| self.get(row)).collect();
            let range = range(values.iter().copied().chain([0, value]));
            *self = Self { starts: Box::default(), bits: Bits::new(values.into_iter(), range) };
        }
        self.bits.set(row, value);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn value() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64_u32).prop_map(|(bits, shift)| bits.unbounded_shr(shift))
    }

    proptest! {
        #[test]
        fn a_column_keeps_its_values_in_both_forms(
            base in value(),
            runs in vec((value(), prop_oneof![Just(1), 1..40_usize]), 1..8),
            changes in vec((any::<usize>(), value()), 0..6),
        ) {
            let run = |(value, length): (u64, _)| core::iter::repeat_n(base.wrapping_add(value), length);
            let mut model: Vec<_> = runs.into_iter().flat_map(run).collect();
            let (mut column, rows) = (Packed::new(&model), model.len());
            assert!((0..rows).map(|row| column.get(row)).eq(model.iter().copied()));
            for (row, value) in changes {
                column.set(row % rows, rows, value);
                model[row % rows] = value;
                assert!((0..rows).map(|row| column.get(row)).eq(model.iter().copied()));
            }
        }
    }
}
