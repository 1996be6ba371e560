//! Assigns a segment's sectors to stripes, and computes their parity.
//!
//! Consecutive sectors belong to different stripes, in turn. With four lanes:
//!
//! ```text
//! sector  0 1 2 3 4 5 6 7 ... 255 | 256 257 ...
//! stripe  0 1 2 3 0 1 2 3 ...   3 |   4   5 ...
//! ```

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut};

use super::Patch;
use crate::segment::Seed;
use crate::volume::{File, read_around_bad_sectors};

/// The sectors of a stripe.
pub(crate) const SECTORS: usize = 64;
/// The stripes that are interleaved, and so the adjacent bad sectors that parity restores. A commit
/// writes the parity of each stripe that it touches.
pub(crate) const LANES: u64 = 4;
/// The slots for each growing stripe. One holds its last durable parity while the other is written,
/// so that a power failure cannot tear both.
pub(super) const SIDES: u64 = 2;

/// The sizes and checksums of one segment's parity.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    pub(crate) segment: u32,
    pub(crate) seed: Seed,
    pub(crate) sector: usize,
    /// [`LANES`], or one in the first version of the file.
    pub(crate) lanes: u64,
}

impl Layout {
    /// The length of an encoded [`Stripe`].
    pub(crate) const fn slot(self) -> u64 {
        (8 + 4 * SECTORS + self.sector + 8) as u64
    }

    pub(super) const fn open_slot(self, stripe: u64, side: u64) -> u64 {
        side * self.lanes + stripe % self.lanes
    }

    pub(super) const fn closed_slot(self, stripe: u64) -> u64 {
        SIDES * self.lanes + stripe
    }

    /// Holds a growing stripe while both of its open slots are taken. It is the closed slot of the lane's
    /// next stripe, which is free until that is full. The number in the slot shows which of them it holds.
    pub(super) const fn spare_slot(self, stripe: u64) -> u64 {
        self.closed_slot(stripe + self.lanes)
    }

    /// The stripe that has this byte of the segment.
    pub(super) const fn stripe_at(self, offset: u64) -> u64 {
        let sector = offset / self.sector as u64;
        sector / (SECTORS as u64 * self.lanes) * self.lanes + sector % self.lanes
    }

    /// The place in the segment of a stripe's byte.
    pub(super) const fn offset(self, stripe: u64, byte: usize) -> u64 {
        let row = stripe / self.lanes * SECTORS as u64 + (byte / self.sector) as u64;
        (row * self.lanes + stripe % self.lanes) * self.sector as u64 + (byte % self.sector) as u64
    }

    /// The stripes that start before this offset.
    pub(super) fn stripes_before(self, end: u64) -> impl Iterator<Item = u64> {
        (0..).take_while(move |stripe| self.offset(*stripe, 0) < end)
    }

    /// A slot is valid for only one segment and one number of lanes.
    fn sum(self, bytes: &[u8]) -> u64 {
        Seed(self.seed.0 ^ u64::from(self.segment) ^ ((self.lanes - 1) << 32)).sum(bytes)
    }
}

fn xor(into: &mut [u8], bytes: &[u8]) {
    into.iter_mut().zip(bytes).for_each(|(into, byte)| *into ^= byte);
}

/// The parity of the first `length` bytes of a stripe.
#[derive(Clone)]
pub(crate) struct Stripe {
    layout: Layout,
    pub(super) number: u64,
    length: usize,
    /// The checksum of each sector.
    sums: [u32; SECTORS],
    /// Odd parity: the complement of the XOR of the sectors.
    parity: Vec<u8>,
}

impl Stripe {
    /// Adds a sector. Only the last one may be short.
    fn push(&mut self, sector: &[u8]) {
        if !sector.is_empty() {
            self.sums[self.length / self.layout.sector] = self.layout.sum(sector) as u32;
            self.length += sector.len();
            xor(&mut self.parity, sector);
        }
    }

    /// The offset in the segment after its last byte, or zero if it is empty.
    pub(super) fn end(&self) -> u64 {
        self.length.checked_sub(1).map_or(0, |last| self.layout.offset(self.number, last) + 1)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.layout.slot() as usize);
        out.put_u32_le(self.number as u32);
        out.put_u32_le(self.length as u32);
        out.put_slice(self.sums.map(u32::to_le_bytes).as_flattened());
        out.put_slice(&self.parity);
        out.put_u64_le(self.layout.sum(&out));
        out
    }

    pub(crate) fn decode(layout: Layout, slot: &[u8]) -> Option<Self> {
        let (mut fields, sum) = slot.split_last_chunk()?;
        if layout.sum(fields) != u64::from_le_bytes(*sum) {
            return None;
        }
        let number = fields.get_u32_le().into();
        let length = fields.get_u32_le() as usize;
        let sums = [(); SECTORS].map(|()| fields.get_u32_le());
        let this = Self { layout, number, length, sums, parity: fields.into() };
        (length <= SECTORS * layout.sector).then_some(this)
    }

    fn sectors(&self) -> Range<usize> {
        0..self.length.div_ceil(self.layout.sector)
    }

    /// The covered bytes of one of its sectors, in the segment.
    fn range(&self, sector: usize) -> Range<u64> {
        let first = sector * self.layout.sector;
        let start = self.layout.offset(self.number, first);
        start..start + (self.length - first).min(self.layout.sector) as u64
    }

    fn read(&self, segment: &dyn File, sector: usize) -> io::Result<Vec<u8>> {
        let Range { start, end } = self.range(sector);
        read_around_bad_sectors(segment, start, end)
    }

    fn is_intact(&self, sector: usize, bytes: &[u8]) -> bool {
        self.layout.sum(bytes) as u32 == self.sums[sector]
    }

    /// Computes a sector from the others, unless one of those is bad.
    fn restore(&self, segment: &dyn File, sector: usize) -> io::Result<Option<Patch>> {
        let Range { start, end } = self.range(sector);
        let mut bytes: Vec<_> =
            self.parity[..(end - start) as usize].iter().map(|it| !it).collect();
        for other in self.sectors().filter(|other| *other != sector) {
            xor(&mut bytes, &self.read(segment, other)?);
        }
        Ok(self.is_intact(sector, &bytes).then_some(Patch { offset: start, bytes }))
    }

    /// Computes its only bad sector, if that overlaps a range of the segment.
    pub(super) fn patch(
        &self,
        segment: &dyn File,
        range: &Range<u64>,
    ) -> io::Result<Option<Patch>> {
        for sector in self.sectors() {
            let Range { start, end } = self.range(sector);
            let overlaps = start < range.end && range.start < end;
            if overlaps && !self.is_intact(sector, &self.read(segment, sector)?) {
                return self.restore(segment, sector);
            }
        }
        Ok(None)
    }
}

/// A stripe to which bytes can be added.
pub(super) struct Growing {
    /// Its whole sectors.
    whole: Stripe,
    /// The bytes after them.
    tail: Vec<u8>,
}

impl Growing {
    pub(super) fn new(layout: Layout, number: u64) -> Self {
        let parity = vec![0xFF; layout.sector];
        let whole = Stripe { layout, number, length: 0, sums: [0; SECTORS], parity };
        Self { whole, tail: Vec::new() }
    }

    /// Continues a stored stripe. It starts again if its short last sector is lost.
    pub(super) fn resume(mut stored: Stripe, segment: &dyn File) -> io::Result<Self> {
        let last = stored.length / stored.layout.sector;
        let mut tail = Vec::new();
        if stored.sectors().contains(&last) {
            tail = stored.read(segment, last)?;
            if !stored.is_intact(last, &tail) {
                match stored.restore(segment, last)? {
                    Some(patch) => tail = patch.bytes,
                    None => return Ok(Self::new(stored.layout, stored.number)),
                }
            }
            xor(&mut stored.parity, &tail);
            stored.sums[last] = 0;
            stored.length -= tail.len();
        }
        Ok(Self { whole: stored, tail })
    }

    pub(super) const fn is_full(&self) -> bool {
        self.whole.length == SECTORS * self.whole.layout.sector
    }

    /// The bytes of the segment that it needs next, within one sector and before `end`.
    pub(super) fn next_before(&self, end: u64) -> Option<Range<u64>> {
        let Stripe { layout, number, length, .. } = self.whole;
        let sector = layout.offset(number, length);
        let next = sector + self.tail.len() as u64..end.min(sector + layout.sector as u64);
        (!self.is_full() && !next.is_empty()).then_some(next)
    }

    /// Adds its next bytes, which must be within one sector.
    pub(super) fn append(&mut self, bytes: &[u8]) {
        let sector = self.whole.layout.sector;
        if bytes.len() == sector {
            return self.whole.push(bytes);
        }
        self.tail.extend_from_slice(bytes);
        if self.tail.len() == sector {
            self.whole.push(&self.tail);
            self.tail.clear();
        }
    }

    /// The parity of all its bytes.
    pub(super) fn stripe(&self) -> Stripe {
        let mut stripe = self.whole.clone();
        stripe.push(&self.tail);
        stripe
    }
}
