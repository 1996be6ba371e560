//! Appends many messages at a start, without building rows that would only be packed again.
//!
//! From the start of a chunk on, consecutive messages are staged as plain values. The index is
//! incomplete until [`StreamIndex::finish_bulk`], and nothing else may use it before that.

use super::chunk::{CHUNK, Chunk};
use super::rows::Column;
use super::{StreamIndex, subjects};
use crate::ids::Sequence;

/// The number of staged messages at which the first chunk of them is packed. The others give most
/// of its messages their links.
const STAGED: usize = 3 * CHUNK as usize;

impl StreamIndex {
    /// Like [`append`](Self::append), with the subject's number from an earlier call, if nothing
    /// was removed since. [`finish_bulk`](Self::finish_bulk) must follow the last call.
    #[must_use]
    #[inline]
    pub(in crate::stream) fn append_with(
        &mut self,
        sequence: Sequence,
        (subject, number): (&[u8], &mut Option<u32>),
        size: u32,
        time: i64,
    ) -> bool {
        if sequence.get() <= self.last || size == 0 || subject.len() > subjects::MAX_LENGTH {
            return false;
        }
        let number = *number.get_or_insert_with(|| self.subjects.intern(subject));
        let at = sequence.get();
        if self.staged.is_empty() || at != self.last + 1 {
            self.finish_bulk();
            if at != self.last + 1 || !at.is_multiple_of(CHUNK) || self.messages == 0 {
                self.push(at, number, size, time);
                return true;
            }
            self.grow_to(at);
        }
        let before = self.subjects.add_message(number, sequence).map(Sequence::get);
        if let Some(before) = before {
            match before.checked_sub(self.tail_number * CHUNK) {
                Some(row) => self.staged[row as usize][Column::After as usize] = at - before,
                None => self.link(before, Column::After, Some(at)),
            }
        }
        let before = before.map_or(0, |before| at - before);
        self.staged.push([time.cast_unsigned(), number.into(), size.into(), before, 0]);
        (self.last, self.messages, self.bytes) =
            (at, self.messages + 1, self.bytes + u64::from(size));
        if self.staged.len() == STAGED {
            self.add_sealed(Chunk::packed(&self.staged[..CHUNK as usize]));
            self.staged.drain(..CHUNK as usize);
            self.tail_number += 1;
        }
        true
    }

    /// Moves the staged messages to their chunks.
    pub(in crate::stream) fn finish_bulk(&mut self) {
        let first = self.tail_number * CHUNK;
        for (row, values) in core::mem::take(&mut self.staged).into_iter().enumerate() {
            self.grow_to(first + row as u64);
            self.tail.push(values);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::internal::random::Random;

    #[test]
    fn a_bulk_append_builds_the_same_index_as_single_ones() {
        let (mut single, mut bulk) = (StreamIndex::new(1), StreamIndex::new(1));
        let (mut random, mut sequence, mut most_staged) = (Random::new(1), Sequence::new(2047), 0);
        for count in 1..=50_000 {
            let gap = [(10_000, 1), (20_000, 5000)].iter().find(|gap| gap.0 == count);
            sequence = sequence.plus(1 + gap.map_or(0, |gap| gap.1));
            let subjects = [3, 5000][random.below(2)];
            let (subject, size) = (format!("s.{}", random.below(subjects)), 30 + count as u32 % 7);
            assert!(single.append(sequence, subject.as_bytes(), size, count / 50));
            assert!(bulk.append_with(sequence, (subject.as_bytes(), &mut None), size, count / 50));
            most_staged = most_staged.max(bulk.staged.len());
            if [35_000, 50_000].contains(&count) {
                bulk.finish_bulk();
            }
        }
        assert_eq!(most_staged, STAGED - 1);
        for sequence in (0..=sequence.get()).rev() {
            let values = |index: &StreamIndex| index.slot(sequence).map(|row| row.values());
            assert_eq!(values(&bulk), values(&single), "{sequence}");
            if sequence % 5 > 0 {
                assert_eq!(bulk.take(sequence), single.take(sequence));
            }
        }
        let totals = |it: &StreamIndex| (it.first, it.last, it.messages, it.bytes, it.subjects());
        assert_eq!(totals(&bulk), totals(&single));
    }
}
