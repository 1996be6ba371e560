//! The parity of a segment, in a file beside it, which restores one bad sector in each stripe.
//!
//! ```text
//! open stripe | open stripe | stripe 0 | stripe 1 | ...
//! ```
//!
//! Parity covers only bytes that were fsynced, and no write waits for it to be durable. It is never
//! trusted: restored bytes count only if the checksum of their extent or batch agrees. Missing or
//! outdated parity therefore costs protection, and never data.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut};

use crate::LOG;
use crate::failure::{is_full, unless_corrupt};
use crate::segment::{self, Position, Seed};
use crate::volume::{File, Volume, read_around_bad_sectors, unless_missing, write_zeros};

/// The sectors of a stripe.
pub(crate) const SECTORS: usize = 64;
/// The slots for the stripe that is growing. One holds its last durable parity while the other is
/// written, so that a power failure cannot tear both.
const OPEN_SLOTS: u64 = 2;

/// The name of a segment's parity file.
pub(crate) fn name(segment: u32) -> String {
    format!("{segment:010}.sum")
}

/// The number of the segment whose parity file has this name.
pub(crate) fn number(file: &str) -> Option<u32> {
    file.strip_suffix(".sum")?.parse().ok().filter(|number| name(*number) == file)
}

/// The sizes and checksums of one segment's parity.
#[derive(Clone, Copy)]
struct Layout {
    segment: u32,
    seed: Seed,
    sector: usize,
}

impl Layout {
    /// The length of a stripe.
    const fn stripe(self) -> u64 {
        (SECTORS * self.sector) as u64
    }

    /// The length of an encoded [`Stripe`].
    const fn slot(self) -> u64 {
        (8 + 4 * SECTORS + self.sector + 8) as u64
    }

    fn sum(self, bytes: &[u8]) -> u64 {
        Seed(self.seed.0 ^ u64::from(self.segment)).sum(bytes)
    }
}

fn xor(into: &mut [u8], bytes: &[u8]) {
    into.iter_mut().zip(bytes).for_each(|(into, byte)| *into ^= byte);
}

/// The parity of the first `length` bytes of a stripe.
#[derive(Clone)]
struct Stripe {
    layout: Layout,
    number: u64,
    length: usize,
    /// The checksum of each sector.
    sums: [u32; SECTORS],
    /// Odd parity: the complement of the XOR of the sectors.
    parity: Vec<u8>,
}

impl Stripe {
    fn of(layout: Layout, number: u64, bytes: &[u8]) -> Self {
        let parity = vec![0xFF; layout.sector];
        let mut this = Self { layout, number, length: 0, sums: [0; SECTORS], parity };
        bytes.chunks(layout.sector).for_each(|sector| this.push(sector));
        this
    }

    /// Adds a sector. Only the last one may be short.
    fn push(&mut self, sector: &[u8]) {
        if !sector.is_empty() {
            self.sums[self.length / self.layout.sector] = self.layout.sum(sector) as u32;
            self.length += sector.len();
            xor(&mut self.parity, sector);
        }
    }

    /// The bytes of the segment that it covers.
    const fn range(&self) -> Range<u64> {
        let start = self.number * self.layout.stripe();
        start..start + self.length as u64
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.layout.slot() as usize);
        out.put_u32_le(self.number as u32);
        out.put_u32_le(self.length as u32);
        out.put_slice(self.sums.map(u32::to_le_bytes).as_flattened());
        out.put_slice(&self.parity);
        out.put_u64_le(self.layout.sum(&out));
        out
    }

    fn decode(layout: Layout, slot: &[u8]) -> Option<Self> {
        let (mut fields, sum) = slot.split_last_chunk()?;
        if layout.sum(fields) != u64::from_le_bytes(*sum) {
            return None;
        }
        let (number, length) = (fields.get_u32_le().into(), fields.get_u32_le() as usize);
        let sums = [(); SECTORS].map(|()| fields.get_u32_le());
        let this = Self { layout, number, length, sums, parity: fields.into() };
        (length as u64 <= layout.stripe()).then_some(this)
    }

    /// Reads the stripe, and computes its bad sector if it has exactly one.
    fn patch(mut self, segment: &dyn File) -> io::Result<Option<Patch>> {
        let (Range { start, end }, sector) = (self.range(), self.layout.sector);
        let bytes = read_around_bad_sectors(segment, start, end)?;
        let found = Self::of(self.layout, self.number, &bytes);
        let mut sectors = bytes.chunks(sector).enumerate();
        let Some((at, bad)) = sectors.find(|(at, _)| found.sums[*at] != self.sums[*at]) else {
            return Ok(None);
        };
        xor(&mut self.parity, &found.parity);
        xor(&mut self.parity, bad);
        self.parity.truncate(bad.len());
        let is_restored = self.layout.sum(&self.parity) as u32 == self.sums[at];
        Ok(is_restored.then(|| Patch { offset: start + (at * sector) as u64, bytes: self.parity }))
    }
}

/// The bytes that a bad sector should have.
pub(crate) struct Patch {
    pub(crate) offset: u64,
    bytes: Vec<u8>,
}

/// Reads a range of a segment, with patches in place of the sectors that they restore.
fn read_patched(segment: &dyn File, range: &Range<u64>, patches: &[Patch]) -> io::Result<Vec<u8>> {
    let mut bytes = read_around_bad_sectors(segment, range.start, range.end)?;
    for patch in patches {
        let into = bytes.iter_mut().skip(patch.offset.saturating_sub(range.start) as usize);
        let from = patch.bytes.iter().skip(range.start.saturating_sub(patch.offset) as usize);
        into.zip(from).for_each(|(into, from)| *into = *from);
    }
    Ok(bytes)
}

/// The stored parity of a segment. Its methods fail only for errors that do not indicate corruption.
pub(crate) struct Parity<'a> {
    volume: &'a dyn Volume,
    layout: Layout,
    file: Option<Box<dyn File>>,
}

impl<'a> Parity<'a> {
    pub(crate) fn open(volume: &'a dyn Volume, segment: u32, seed: Seed) -> io::Result<Self> {
        let layout = Layout { segment, seed, sector: volume.sector() };
        Ok(Self { volume, layout, file: unless_missing(volume.open(&name(segment)))? })
    }

    fn slot(&self, slot: u64) -> io::Result<Option<Stripe>> {
        let Some(file) = &self.file else { return Ok(None) };
        let length = self.layout.slot();
        let bytes = unless_corrupt(file.read(slot * length, length as usize))?;
        Ok(bytes.and_then(|bytes| Stripe::decode(self.layout, &bytes)))
    }

    /// The parity of a stripe that no longer grows.
    fn closed(&self, number: u64) -> io::Result<Option<Stripe>> {
        Ok(self.slot(OPEN_SLOTS + number)?.filter(|stripe| stripe.number == number))
    }

    fn stripe(&self, number: u64) -> io::Result<Option<Stripe>> {
        // In this order, because the writer may close the stripe meanwhile.
        let found = [self.slot(0)?, self.slot(1)?, self.closed(number)?].into_iter().flatten();
        Ok(found.filter(|stripe| stripe.number == number).max_by_key(|stripe| stripe.length))
    }

    /// Computes the bad sectors of the stripes around a range, up to the first stripe without
    /// parity. Returns `None` if the start of the range has none.
    pub(crate) fn patches(
        &self,
        segment: &dyn File,
        range: &Range<u64>,
    ) -> io::Result<Option<Vec<Patch>>> {
        let (mut patches, length) = (None::<Vec<Patch>>, self.layout.stripe());
        for number in range.start / length..range.end.div_ceil(length) {
            let stripe = self.stripe(number)?.filter(|stripe| stripe.range().end > range.start);
            let Some(stripe) = stripe else { break };
            patches.get_or_insert_default().extend(stripe.patch(segment)?);
        }
        Ok(patches)
    }

    /// Reads a range as well as possible. What is neither readable nor restored comes as zeros.
    pub(crate) fn read(&self, segment: &dyn File, range: Range<u64>) -> io::Result<Vec<u8>> {
        read_patched(segment, &range, &self.patches(segment, &range)?.unwrap_or_default())
    }

    /// Restores a range that was found corrupt, and returns what `verify` makes of it. With
    /// `rewrite`, it then writes the bad sectors again, which lets a disk replace them.
    pub(crate) fn restore<T>(
        &self,
        segment: &dyn File,
        range: Range<u64>,
        rewrite: bool,
        verify: impl FnOnce(Vec<u8>) -> Option<T>,
    ) -> io::Result<Option<T>> {
        // An unreadable sector that held only zeros needs no patch.
        let Some(patches) = self.patches(segment, &range)? else { return Ok(None) };
        let verified = verify(read_patched(segment, &range, &patches)?);
        let is_verified = |patch: &&Patch| {
            patch.offset < range.end && range.start < patch.offset + patch.bytes.len() as u64
        };
        if rewrite && verified.is_some() && !self.volume.is_read_only() {
            patches.iter().filter(is_verified).for_each(|patch| self.rewrite(segment, patch));
        }
        Ok(verified)
    }

    fn rewrite(&self, segment: &dyn File, Patch { offset, bytes }: &Patch) {
        // An unreadable sector can be written only as a whole. Zeros may fill it only if the segment
        // ends with the patch: the writer may have appended to it, and closed the stripe, meanwhile.
        let closed = self.closed(offset / self.layout.stripe()).ok().flatten();
        let is_end = closed.is_some_and(|it| it.range().end == offset + bytes.len() as u64);
        let zeros = vec![0; if is_end { self.layout.sector - bytes.len() } else { 0 }];
        let sequel = match segment.write(*offset, &[bytes, &zeros]) {
            Ok(()) => "and written again".into(),
            Err(error) => format!("but cannot be written again: {error}"),
        };
        let path = self.volume.path().join(segment::name(self.layout.segment));
        tracing::warn!(target: LOG, "{} at byte {offset}: a bad sector was restored from parity, {sequel}; check the disk", path.display());
    }

    /// Computes the missing or corrupt parity of an ended segment with this length.
    pub(crate) fn complete(self, segment: &dyn File, length: u64) -> io::Result<()> {
        for number in 0..length.div_ceil(self.layout.stripe()) {
            if self.closed(number)?.is_none() {
                let closed = self.stripes_before(segment, length)?;
                return self.store(None, &closed).map(drop);
            }
        }
        Ok(())
    }

    fn stripes_before(&self, segment: &dyn File, end: u64) -> io::Result<Vec<Stripe>> {
        let length = self.layout.stripe();
        let stripe = |number| match self.closed(number)? {
            Some(stripe) => Ok(stripe),
            None => {
                let bytes = self.read(segment, number * length..end.min((number + 1) * length))?;
                Ok(Stripe::of(self.layout, number, &bytes))
            }
        };
        (0..end.div_ceil(length)).map(stripe).collect()
    }

    /// Overwrites the parity of an ended segment, which now has these bytes.
    pub(crate) fn replace(self, bytes: &[u8]) -> io::Result<()> {
        let stripes = (0..).zip(bytes.chunks(self.layout.stripe() as usize));
        let closed: Vec<_> = stripes.map(|(at, it)| Stripe::of(self.layout, at, it)).collect();
        self.store(None, &closed).map(drop)
    }

    /// Durably gives the file these contents. It writes the sectors that differ, each as a whole,
    /// because writing a part of an unreadable one fails.
    fn store(self, open: Option<&Stripe>, closed: &[Stripe]) -> io::Result<Box<dyn File>> {
        let Self { volume, layout, file } = self;
        let open = open.map_or_else(|| vec![0; layout.slot() as usize], Stripe::encode);
        let mut new = open.repeat(OPEN_SLOTS as usize);
        closed.iter().for_each(|stripe| new.extend(stripe.encode()));
        new.resize(new.len().next_multiple_of(layout.sector), 0);
        let created = file.is_none();
        let file = file.map_or_else(|| volume.create(&name(layout.segment)), Ok)?;
        for (offset, sector) in (0..).step_by(layout.sector).zip(new.chunks(layout.sector)) {
            if unless_corrupt(file.read(offset, sector.len()))?.as_deref() != Some(sector) {
                file.write(offset, &[sector])?;
            }
        }
        file.truncate(new.len() as u64)?;
        file.sync()?;
        if created {
            volume.sync()?;
        }
        Ok(file)
    }

    /// Deletes the file, after overwriting the parity of the segment's first `shred` bytes.
    pub(crate) fn delete(self, shred: u64) -> io::Result<()> {
        let Some(file) = self.file else { return Ok(()) };
        if shred > 0 {
            let slots = OPEN_SLOTS + shred.div_ceil(self.layout.stripe());
            match write_zeros(&*file, 0, slots * self.layout.slot()) {
                // The file may be shorter than that.
                Err(error) if is_full(&error) => {}
                written => written?,
            }
            file.sync()?;
        }
        self.volume.remove(&name(self.layout.segment))
    }
}

/// Keeps the parity of the newest segment. If that fails, the parity lags behind, and writes go on.
pub(crate) struct ParityWriter {
    volume: Arc<dyn Volume>,
    file: Option<Box<dyn File>>,
    /// The stripes that are closed but not written.
    closed: Vec<Stripe>,
    /// The whole sectors of the open stripe.
    open: Stripe,
    /// The bytes after them.
    tail: Vec<u8>,
    /// The open slot that may be overwritten.
    slot: u64,
    /// Whether the file was written since its last fsync.
    unsynced: bool,
    /// Whether a failure was logged for this segment.
    warned: bool,
}

impl ParityWriter {
    /// Starts the parity of an empty segment. The caller makes the file's name durable.
    pub(crate) fn create(volume: Arc<dyn Volume>, segment: u32, seed: Seed) -> Self {
        let open = Stripe::of(Layout { segment, seed, sector: volume.sector() }, 0, &[]);
        let file = volume.create(&name(segment));
        Self::new(volume, file, open, Vec::new())
    }

    /// Continues the parity of a segment that is durable up to `end`, and computes what is missing.
    ///
    /// # Errors
    /// A read error that does not indicate corruption.
    pub(crate) fn resume(
        volume: &Arc<dyn Volume>,
        segment: &dyn File,
        end: Position,
        seed: Seed,
    ) -> io::Result<Self> {
        let parity = Parity::open(&**volume, end.segment, seed)?;
        let (layout, number) = (parity.layout, end.offset / parity.layout.stripe());
        let closed = parity.stripes_before(segment, number * layout.stripe())?;
        let mut bytes = parity.read(segment, number * layout.stripe()..end.offset)?;
        let file = parity.store(Some(&Stripe::of(layout, number, &bytes)), &closed);
        let tail = bytes.split_off(bytes.len() - bytes.len() % layout.sector);
        Ok(Self::new(volume.clone(), file, Stripe::of(layout, number, &bytes), tail))
    }

    fn new(
        volume: Arc<dyn Volume>,
        file: io::Result<Box<dyn File>>,
        open: Stripe,
        tail: Vec<u8>,
    ) -> Self {
        let (closed, unsynced, warned) = (Vec::new(), false, false);
        let mut this = Self { volume, file: None, closed, open, tail, slot: 0, unsynced, warned };
        this.file = file.map_err(|error| this.warn(&error)).ok();
        this
    }

    /// Adds bytes that were appended to the segment.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        let layout = self.open.layout;
        while let Some((rest_of_sector, later)) =
            bytes.split_at_checked(layout.sector - self.tail.len())
        {
            if self.tail.is_empty() {
                self.open.push(rest_of_sector);
            } else {
                self.tail.extend_from_slice(rest_of_sector);
                self.open.push(&self.tail);
                self.tail.clear();
            }
            if self.open.length as u64 == layout.stripe() {
                let next = Stripe::of(layout, self.open.number + 1, &[]);
                self.closed.push(std::mem::replace(&mut self.open, next));
            }
            bytes = later;
        }
        self.tail.extend_from_slice(bytes);
    }

    /// Writes the parity of all appended bytes, which must be durable. That survives the end of the
    /// process at once, and a power failure after the next [`sync`](Self::sync).
    pub(crate) fn write(&mut self) {
        self.write_to(self.slot).unwrap_or_else(|error| self.warn(&error));
    }

    /// Closes the last stripe of a durable segment.
    pub(crate) fn finish(mut self) {
        self.write_to(OPEN_SLOTS + self.open.number).unwrap_or_else(|error| self.warn(&error));
        self.sync();
    }

    fn write_to(&mut self, slot: u64) -> io::Result<()> {
        let layout = self.open.layout;
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.volume.open(&name(layout.segment))?),
        };
        if let Some(first) = self.closed.first() {
            let slots: Vec<_> = self.closed.iter().map(Stripe::encode).collect();
            file.write((OPEN_SLOTS + first.number) * layout.slot(), &[&slots.concat()])?;
            self.closed.clear();
        }
        let mut open = self.open.clone();
        open.push(&self.tail);
        file.write(slot * layout.slot(), &[&open.encode()])?;
        self.unsynced = true;
        Ok(())
    }

    pub(crate) fn sync(&mut self) {
        if let Some(file) = &self.file
            && std::mem::take(&mut self.unsynced)
        {
            match file.sync() {
                Ok(()) => self.slot = (self.slot + 1) % OPEN_SLOTS,
                Err(error) => self.warn(&error),
            }
        }
    }

    fn warn(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.warned, true) {
            let path = self.volume.path().join(name(self.open.layout.segment));
            tracing::warn!(target: LOG, "{}: cannot write the parity, which the node computes again later: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulated::Simulated;

    #[test]
    fn rewriting_a_sector_keeps_what_was_appended_to_it_meanwhile() {
        let volume = Simulated::default();
        let segment = volume.create(&segment::name(1)).unwrap();
        let mut writer = ParityWriter::create(Arc::new(volume.clone()), 1, Seed(0));
        segment.write(0, &[b"fXrst"]).unwrap();
        writer.append(b"first");
        writer.write();
        let append = |bytes| {
            segment.write(5, &[b" second"]).unwrap();
            writer.append(b" second");
            writer.finish();
            Some(bytes)
        };
        Parity::open(&volume, 1, Seed(0)).unwrap().restore(&*segment, 0..5, true, append).unwrap();
        assert_eq!(segment.read(0, 12).unwrap(), b"first second");
    }
}
