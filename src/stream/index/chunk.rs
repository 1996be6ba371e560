//! A chunk of the index: the metadata of 2,048 consecutive sequences.
//!
//! Chunks are aligned, so that one chunk's deletes form the bitmap of one node in nats-server's
//! sequence set. A chunk with few messages left switches to a sparse form.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::page::{self, Page};
use super::rows::{Column, Row, Rows, Values};

/// The number of sequences in a chunk.
pub(super) const CHUNK: u64 = 2048;
/// [`CHUNK`] as a `usize`.
const LENGTH: usize = CHUNK as usize;
/// A bit for each sequence of a chunk.
pub(in crate::stream) type Bits = [u64; LENGTH / 64];

/// One chunk.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    /// The first rows, while the driver has them.
    page: Option<Box<Page>>,
    /// The rows after those.
    rows: Rows,
    layout: Layout,
    /// A bound on the messages' sizes, if their timestamps are known not to decrease. Removals leave
    /// that true, so a page that was read for one is written again without a look at each row.
    max_size: Option<u32>,
}

/// The relation between a chunk's offsets and its rows.
#[derive(Debug, Serialize, Deserialize)]
enum Layout {
    /// A row for each sequence from `start` on. `holes` has a bit for each row without a message,
    /// and is `None` while there is no such row.
    Dense { start: usize, holes: Option<Box<Bits>>, holes_set: usize },
    /// A row for each of these offsets.
    Sparse(Vec<u16>),
}

impl Chunk {
    /// Creates an empty chunk whose next message has this offset.
    pub(super) fn new(start: usize) -> Self {
        let layout = Layout::Dense { start, holes: None, holes_set: 0 };
        Self { page: None, rows: Rows::default(), layout, max_size: None }
    }

    /// Creates a packed chunk with a message for each sequence.
    pub(super) fn packed(messages: &[Values]) -> Self {
        let is_sorted =
            messages.is_sorted_by_key(|it| it[Column::Timestamp as usize].cast_signed());
        let sizes = messages.iter().map(|it| it[Column::Size as usize] as u32);
        Self {
            rows: Rows::packed(messages),
            max_size: sizes.max().filter(|_| is_sorted),
            ..Self::new(0)
        }
    }

    /// The number of rows in the page.
    fn paged_rows(&self) -> usize {
        self.page.as_ref().map_or(0, |page| page.rows.into())
    }

    /// The number of all rows.
    fn len(&self) -> usize {
        self.paged_rows() + self.rows.len()
    }

    /// The number of messages.
    pub(super) fn live(&self) -> usize {
        match &self.layout {
            Layout::Dense { holes_set, .. } => self.len() - holes_set,
            Layout::Sparse(offsets) => offsets.len(),
        }
    }

    /// Appends a message to a chunk that is not sealed.
    pub(super) fn push(&mut self, values: Values) {
        self.rows.push(values);
        self.max_size = None;
    }

    /// Extends a chunk that is not sealed, so that its next message has the offset `end`.
    pub(super) fn skip_to(&mut self, end: usize) {
        let rows = self.len();
        let Layout::Dense { start, holes, holes_set } = &mut self.layout else { return };
        if rows == 0 {
            *start = end;
            return;
        }
        let skipped = *start + rows..end;
        *holes_set += skipped.len();
        self.rows.grow(skipped.len());
        skipped.for_each(|at| set(holes.get_or_insert_default(), at));
    }

    fn row_number(&self, offset: usize) -> Option<usize> {
        match &self.layout {
            Layout::Dense { start, holes, .. } => {
                let word = holes.as_ref().and_then(|holes| holes.get(offset / 64));
                let hole = word.is_some_and(|word| word >> (offset % 64) & 1 == 1);
                offset.checked_sub(*start).filter(|number| !hole && *number < self.len())
            }
            Layout::Sparse(offsets) => offsets.binary_search(&(offset as u16)).ok(),
        }
    }

    pub(super) fn contains(&self, offset: usize) -> bool {
        self.row_number(offset).is_some()
    }

    /// A message's row, unless that is in the page.
    pub(super) fn get(&self, offset: usize) -> Option<Row<'_>> {
        self.rows.get(self.row_number(offset)?.checked_sub(self.paged_rows())?)
    }

    /// The page, if it has a message's row.
    pub(super) fn page_of(&self, offset: usize) -> Option<&Page> {
        let page = self.page.as_deref()?;
        (self.row_number(offset)? < page.rows.into()).then_some(page)
    }

    /// The number of messages whose rows are in the page.
    pub(super) fn absent(&self) -> u64 {
        self.page.as_ref().map_or(0, |page| page.messages.into())
    }

    pub(super) const fn is_paged(&self) -> bool {
        self.page.is_some()
    }

    /// Whether so many rows follow the page that it should be read, and written again with them.
    pub(super) const fn has_outgrown_page(&self) -> bool {
        self.is_paged() && self.rows.len() >= 64
    }

    /// Changes a message's row. Returns whether the page should be read.
    pub(super) fn set(&mut self, offset: usize, column: Column, value: u64) -> bool {
        let Some(number) = self.row_number(offset) else { return false };
        match (number.checked_sub(self.paged_rows()), &mut self.page) {
            (None, Some(page)) => return page.set(number, column, value),
            (number, _) => self.rows.set(number.unwrap_or(0), column, value),
        }
        false
    }

    /// Passes the messages' values in a column to `visit`, in order. Repetitions may be left out.
    fn visit(&self, column: Column, visit: impl FnMut(u64)) {
        match self.rows.packed_values(column).filter(|_| self.live() == self.len()) {
            Some(values) => values.for_each(visit),
            None => self.oldest_first(0).filter_map(|it| Some(it.1?.get(column))).for_each(visit),
        }
    }

    /// Replaces the rows with a page, and returns that. A chunk whose timestamps decrease keeps its
    /// rows, because the first and the last would not bound the others.
    pub(super) fn page_out(&mut self) -> Option<Bytes> {
        let (first, oldest) = self.oldest_first(0).next().filter(|_| !self.is_paged())?;
        let (last, newest) = self.newest_first().next()?;
        let times = [oldest?, newest?].map(|row| row.get(Column::Timestamp).cast_signed());
        if self.max_size.is_none() {
            let (mut is_sorted, mut latest, mut max_size) = (true, times[0], 0);
            self.visit(Column::Timestamp, |time| {
                is_sorted &= core::mem::replace(&mut latest, time.cast_signed()) <= latest;
            });
            self.visit(Column::Size, |size| max_size = max_size.max(size as u32));
            self.max_size = is_sorted.then_some(max_size);
        }
        let (max_size, (bytes, checksum)) = (self.max_size?, page::encode(&self.rows)?);
        let (rows, messages) = (self.len() as u16, self.live() as u16);
        let (ends, links) = ([first as u16, last as u16], Vec::new());
        self.page = Some(Box::new(Page { rows, messages, ends, times, max_size, checksum, links }));
        self.rows = Rows::default();
        Some(bytes)
    }

    /// Takes the page back, and returns the number of its messages. Returns `None` for other bytes.
    pub(super) fn page_in(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut rows = self.page.as_ref()?.decode(bytes)?;
        // Only a chunk that still grew has further rows, and its page is not packed.
        (0..).map_while(|number| self.rows.get(number)).for_each(|row| rows.push(row.values()));
        self.rows = rows;
        self.page.take().map(|page| page.messages.into())
    }

    /// Releases spare memory, once no more messages will be added.
    pub(super) fn seal(&mut self) {
        if self.is_mostly_holes() {
            let (mut rows, mut offsets) = (Rows::default(), Vec::with_capacity(self.live()));
            for (offset, row) in self.oldest_first(0).filter_map(|(at, row)| Some((at, row?))) {
                rows.push(row.values());
                // Offsets end at 2,047.
                offsets.push(offset as u16);
            }
            (self.rows, self.layout) = (rows, Layout::Sparse(offsets));
        }
        self.rows.shrink();
    }

    /// Packs a sealed chunk, unless it is sparse: that has few rows, and removes them one by one.
    pub(super) fn pack(&mut self) {
        if matches!(self.layout, Layout::Dense { .. }) && !self.is_paged() {
            self.rows.pack();
        }
    }

    /// Removes a message, if it exists. Its row must not be in the page.
    pub(super) fn remove(&mut self, offset: usize) {
        let Some(number) = self.row_number(offset) else { return };
        match &mut self.layout {
            Layout::Dense { holes, holes_set, .. } => {
                set(holes.get_or_insert_default(), offset);
                *holes_set += 1;
            }
            Layout::Sparse(offsets) => {
                self.rows.remove(number);
                offsets.remove(number);
                if offsets.len() * 2 <= offsets.capacity() {
                    offsets.shrink_to_fit();
                }
            }
        }
    }

    /// The first message at or after the offset.
    pub(super) fn at_or_after(&self, offset: usize) -> Option<usize> {
        match &self.layout {
            Layout::Dense { start, holes, .. } => {
                let mut found = offset.max(*start);
                if let Some(holes) = holes {
                    let mut word = found / 64;
                    let mut messages = !*holes.get(word)? & (u64::MAX << (found % 64));
                    while messages == 0 {
                        word += 1;
                        messages = !*holes.get(word)?;
                    }
                    found = word * 64 + messages.trailing_zeros() as usize;
                }
                (found < start + self.len()).then_some(found)
            }
            Layout::Sparse(offsets) => {
                let from = offsets.partition_point(|at| usize::from(*at) < offset);
                offsets.get(from).copied().map(usize::from)
            }
        }
    }

    /// The messages from an offset on, with their offsets, and their rows unless the page has those.
    pub(super) fn oldest_first(
        &self,
        from: usize,
    ) -> impl Iterator<Item = (usize, Option<Row<'_>>)> {
        core::iter::successors(self.at_or_after(from), |at| self.at_or_after(at + 1))
            .map(|at| (at, self.get(at)))
    }

    /// Like [`oldest_first`](Self::oldest_first), from the newest message back.
    pub(super) fn newest_first(&self) -> impl Iterator<Item = (usize, Option<Row<'_>>)> {
        (0..self.len()).rev().filter_map(|number| {
            let offset = match &self.layout {
                Layout::Dense { start, .. } => start + number,
                Layout::Sparse(offsets) => usize::from(*offsets.get(number)?),
            };
            self.contains(offset).then(|| (offset, self.get(offset)))
        })
    }

    /// A set bit for each sequence with a message.
    pub(super) fn bits(&self) -> Bits {
        match &self.layout {
            Layout::Dense { start, holes, .. } => {
                let mut bits = ones(*start, start + self.len());
                for (bits, holes) in bits.iter_mut().zip(holes.iter().flat_map(|it| it.iter())) {
                    *bits &= !holes;
                }
                bits
            }
            Layout::Sparse(offsets) => {
                let mut bits = [0; _];
                offsets.iter().for_each(|at| set(&mut bits, usize::from(*at)));
                bits
            }
        }
    }

    /// Whether so few messages are left that [`seal`](Self::seal) would free most of the rows.
    pub(super) fn is_mostly_holes(&self) -> bool {
        self.live() * 4 <= self.rows.len() && !self.is_paged()
    }
}

fn set(bits: &mut Bits, at: usize) {
    if let Some(word) = bits.get_mut(at / 64) {
        *word |= 1 << (at % 64);
    }
}

/// Set bits for `from..to`.
pub(super) fn ones(from: usize, to: usize) -> Bits {
    let mut bits = [0; _];
    for (number, word) in bits.iter_mut().enumerate() {
        let (start, end) = (number * 64, number * 64 + 64);
        let (low, high) = (from.max(start), to.min(end));
        if low < high {
            *word = (u64::MAX >> (64 - (high - low))) << (low - start);
        }
    }
    bits
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(chunk: &Chunk) -> Vec<(usize, u64)> {
        let sizes: Vec<_> =
            chunk.oldest_first(0).map(|(at, row)| (at, row.unwrap().get(Column::Size))).collect();
        assert!(chunk.newest_first().map(|(at, _)| at).eq(sizes.iter().rev().map(|(at, _)| *at)));
        sizes
    }

    #[test]
    fn a_busy_stream_takes_at_most_ten_bytes_per_message() {
        // 100,000 messages a second, of varying sizes, on 100 subjects.
        let mut chunk = Chunk::new(0);
        for at in 0..CHUNK {
            chunk.push([1_800_000_000_000_000_000 + at * 10_000, at % 100, 300 + at % 500, 100, 0]);
            chunk.set(at.saturating_sub(100) as usize, Column::After, 100);
        }
        chunk.seal();
        let bytes = chunk.rows.capacity() + size_of::<Chunk>();
        assert!(bytes <= 10 * LENGTH, "{bytes} bytes");
    }

    #[test]
    fn a_chunk_keeps_its_messages_when_it_becomes_sparse() {
        let mut chunk = Chunk::new(10);
        for size in 1..=100 {
            chunk.push([0, 0, size, 0, 0]);
        }
        chunk.skip_to(338);
        chunk.push([0, 0, 7, 0, 0]);
        (10..90).for_each(|at| chunk.remove(at));
        let mut wanted: Vec<_> = (90..110).zip(81..).chain([(338, 7)]).collect();
        assert_eq!(sizes(&chunk), wanted);
        let bits = chunk.bits();
        chunk.seal();
        assert_eq!((chunk.rows.len(), chunk.bits(), sizes(&chunk)), (21, bits, wanted.clone()));
        chunk.remove(91);
        wanted.remove(1);
        assert_eq!((chunk.live(), sizes(&chunk)), (20, wanted));
        assert_eq!((chunk.at_or_after(110), chunk.at_or_after(339)), (Some(338), None));
    }

    #[test]
    fn a_page_has_the_bounds_of_the_rows_that_were_added_since_it_was_last_written() {
        let mut chunk = Chunk::new(0);
        for size in [30, 90] {
            chunk.push([5, 0, size, 0, 0]);
            let page = chunk.page_out().unwrap();
            assert_eq!(chunk.page_of(0).unwrap().max_size, size as u32);
            chunk.page_in(&page).unwrap();
        }
        chunk.push([4, 0, 30, 0, 0]);
        assert_eq!(chunk.page_out(), None);
        assert_eq!(Chunk::packed(&[[5, 0, 30, 0, 0], [4, 0, 30, 0, 0]]).page_out(), None);
    }

    #[test]
    fn runs_of_bits_have_their_ends() {
        assert_eq!(ones(0, LENGTH), [u64::MAX; _]);
        assert_eq!(ones(5, 5), [0; _]);
        let bits = ones(63, 65);
        assert_eq!((bits[0], bits[1], bits[2]), (1 << 63, 1, 0));
    }
}
