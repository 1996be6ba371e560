//! A table of message metadata in which each column takes only the bytes that its values need.
//!
//! A value is stored as its difference from the first row. Neighbouring messages have similar
//! timestamps, sizes and subjects, so most columns take zero to four bytes. A table that no longer
//! gains or loses rows can be [packed](super::columns) further.

use alloc::boxed::Box;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::columns::Packed;

/// A column of the table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Column {
    /// The message's timestamp, in nanoseconds since the epoch.
    Timestamp,
    /// Its subject's number.
    Subject,
    /// Its size in bytes.
    Size,
    /// The distance to the subject's previous message, or zero if there is none.
    Before,
    /// The distance to the subject's next message, or zero if there is none.
    After,
}

const COLUMNS: usize = 5;
/// Spare bytes after the last row, so that every value can be accessed as one word.
const PADDING: usize = 8;

/// The values of one row, in the order of [`Column`].
pub(super) type Values = [u64; COLUMNS];

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rows {
    base: Values,
    /// The offset of each column in a row, followed by the row's length.
    offsets: [u8; COLUMNS + 1],
    len: usize,
    bytes: Vec<u8>,
    /// Replaces `bytes` once the table is packed.
    packed: Option<Box<[Packed; COLUMNS]>>,
}

/// A reference to one row.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row<'a> {
    rows: &'a Rows,
    number: usize,
}

impl Row<'_> {
    pub(super) fn get(self, column: Column) -> u64 {
        self.value(column as usize)
    }

    pub(super) fn subject(self) -> u32 {
        self.get(Column::Subject) as u32
    }

    pub(super) fn values(self) -> Values {
        core::array::from_fn(|column| self.value(column))
    }

    fn value(self, column: usize) -> u64 {
        if let Some(packed) = &self.rows.packed {
            return packed[column].get(self.number);
        }
        decode(&self.rows.bytes, self.rows.locate(self.number, column), self.rows.base[column])
    }
}

/// Reads the value that [`Rows::locate`] has found.
fn decode(bytes: &[u8], (at, mask): (usize, u64), base: u64) -> u64 {
    let word = bytes.get(at..).and_then(<[u8]>::first_chunk);
    let zigzag = word.map_or(0, |word| u64::from_le_bytes(*word)) & mask;
    base.wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg())
}

impl Rows {
    pub(super) fn packed(rows: &[Values]) -> Self {
        let column = |column| Packed::new(&rows.iter().map(|row| row[column]).collect::<Vec<_>>());
        let packed = Some(Box::new(core::array::from_fn(column)));
        Self { len: rows.len(), packed, ..Self::default() }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, number: usize) -> Option<Row<'_>> {
        (number < self.len).then_some(Row { rows: self, number })
    }

    /// The values of a column in order, if the table is packed. Repetitions may be left out.
    pub(super) fn packed_values(&self, column: Column) -> Option<impl Iterator<Item = u64>> {
        Some(self.packed.as_ref()?[column as usize].values(self.len))
    }

    pub(super) fn push(&mut self, values: Values) {
        if self.len == 0 {
            self.base = values;
        }
        let encoded: Values = core::array::from_fn(|column| self.encode(column, values[column]));
        let start = self.len * self.stride();
        self.grow(1);
        // Each word also overwrites the bytes after its value, which later columns or the padding own.
        for (offset, word) in self.offsets.into_iter().zip(encoded) {
            let bytes = self.bytes.get_mut(start + usize::from(offset)..);
            if let Some(bytes) = bytes.and_then(<[u8]>::first_chunk_mut) {
                *bytes = word.to_le_bytes();
            }
        }
    }

    /// Appends rows with unspecified values.
    pub(super) fn grow(&mut self, count: usize) {
        self.len += count;
        self.bytes.resize(self.len * self.stride() + PADDING, 0);
    }

    pub(super) fn set(&mut self, number: usize, column: Column, value: u64) {
        match &mut self.packed {
            Some(packed) => packed[column as usize].set(number, self.len, value),
            None => self.write(number, column as usize, value),
        }
    }

    /// Packs the table. No row may be added or removed afterwards.
    pub(super) fn pack(&mut self) {
        if self.packed.is_some() {
            return;
        }
        let mut values = Vec::with_capacity(self.len);
        let packed = core::array::from_fn(|column| {
            let ((at, mask), base) = (self.locate(0, column), self.base[column]);
            let places =
                (0..if mask == 0 { 1 } else { self.len }).map(|row| at + row * self.stride());
            values.clear();
            values.extend(places.map(|at| decode(&self.bytes, (at, mask), base)));
            Packed::new(&values)
        });
        (self.packed, self.bytes) = (Some(Box::new(packed)), Vec::new());
    }

    pub(super) fn remove(&mut self, number: usize) {
        self.bytes.drain(number * self.stride()..(number + 1) * self.stride());
        self.len -= 1;
        if self.bytes.len() * 2 <= self.bytes.capacity() {
            self.shrink();
        }
    }

    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    fn stride(&self) -> usize {
        usize::from(self.offsets[COLUMNS])
    }

    /// The offset of a value, and the bits of the word there that belong to it.
    fn locate(&self, number: usize, column: usize) -> (usize, u64) {
        let (start, end) = (self.offsets[column], self.offsets[column + 1]);
        let mask = !u64::MAX.unbounded_shl(8 * u32::from(end - start));
        (number * self.stride() + usize::from(start), mask)
    }

    /// The stored form of a value. Widens its column if necessary.
    #[inline]
    fn encode(&mut self, column: usize, value: u64) -> u64 {
        let difference = value.wrapping_sub(self.base[column]);
        let zigzag = difference << 1 ^ (difference >> 63).wrapping_neg();
        if zigzag > self.locate(0, column).1 {
            self.widen(column, 8 - (zigzag.leading_zeros() / 8) as u8);
        }
        zigzag
    }

    fn write(&mut self, number: usize, column: usize, value: u64) {
        let zigzag = self.encode(column, value);
        let (at, mask) = self.locate(number, column);
        if let Some(word) = self.bytes.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
            *word = (u64::from_le_bytes(*word) & !mask | zigzag).to_le_bytes();
        }
    }

    /// Extends a column to `width` bytes, by inserting zeros after each of its values.
    #[cold]
    fn widen(&mut self, column: usize, width: u8) {
        let more = width - (self.offsets[column + 1] - self.offsets[column]);
        let (old, end) = (self.stride(), usize::from(self.offsets[column + 1]));
        let new = old + usize::from(more);
        let mut bytes = alloc::vec![0; self.len * new + PADDING];
        for number in 0..self.len {
            let (from, to) =
                (&self.bytes[number * old..][..old], &mut bytes[number * new..][..new]);
            to[..end].copy_from_slice(&from[..end]);
            to[end + usize::from(more)..].copy_from_slice(&from[end..]);
        }
        self.bytes = bytes;
        self.offsets[column + 1..].iter_mut().for_each(|offset| *offset += more);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..=64_u32).prop_map(|(bits, shift)| bits.unbounded_shr(shift))
    }

    proptest! {
        #[test]
        fn rows_keep_values_of_every_width(
            steps in prop::collection::vec((0..4_u8, [value(), value(), value(), value(), value()]), 1..30),
        ) {
            let (mut rows, mut model) = (Rows::default(), Vec::<Values>::new());
            for (kind, values) in steps {
                match (kind, (values[0] as usize).checked_rem(model.len())) {
                    (0, Some(at)) => {
                        rows.remove(at);
                        model.remove(at);
                    }
                    (1, Some(at)) => {
                        rows.set(at, Column::Before, values[1]);
                        model[at][Column::Before as usize] = values[1];
                    }
                    _ => {
                        rows.push(values);
                        model.push(values);
                    }
                }
                let stored: Vec<_> = (0..).map_while(|at| rows.get(at)).map(Row::values).collect();
                assert_eq!(stored, model);
            }
        }
    }
}
