//! The parity of a segment, in a file beside it, which restores one bad sector in each stripe.
//! Adjacent sectors are in different [stripes](stripe).
//!
//! ```text
//! open stripes | open stripes | stripe 0 | stripe 1 | ...
//! ```
//!
//! Parity covers only bytes that were fsynced, and no write waits for it to be durable. It is never
//! trusted: restored bytes count only if the checksum of their extent or batch agrees. Missing or
//! outdated parity therefore costs protection, and never data.

mod stripe;
mod writer;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use self::stripe::Growing;
pub(crate) use self::stripe::LANES;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::stripe::SECTORS;
pub(crate) use self::stripe::{Layout, Stripe};
pub(crate) use self::writer::ParityWriter;
use crate::LOG;
use crate::failure::{is_full, unless_corrupt};
use crate::migrate::parity_1;
use crate::segment::{self, Seed};
use crate::volume::{File, Volume, read_around_bad_sectors, unless_missing, write_zeros};

/// The name of a segment's parity file.
pub(crate) fn name(segment: u32) -> String {
    format!("{segment:010}.sum")
}

/// The number of the segment whose parity file has this name.
pub(crate) fn number(file: &str) -> Option<u32> {
    file.strip_suffix(".sum")?.parse().ok().filter(|number| name(*number) == file)
}

/// The bytes that a bad sector should have.
pub(crate) struct Patch {
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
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

/// The parity of a segment with these bytes.
fn stripes_of(layout: Layout, bytes: &[u8]) -> Vec<Stripe> {
    layout
        .stripes_before(bytes.len() as u64)
        .map(|number| stripe_of(layout, number, bytes))
        .collect()
}

fn stripe_of(layout: Layout, number: u64, segment: &[u8]) -> Stripe {
    let mut growing = Growing::new(layout, number);
    while let Some(range) = growing.next_before(segment.len() as u64) {
        growing.append(&segment[range.start as usize..range.end as usize]);
    }
    growing.stripe()
}

/// The bytes of a slot, or none if it is unreadable.
pub(crate) fn read_slot(file: &dyn File, layout: Layout, slot: u64) -> io::Result<Vec<u8>> {
    Ok(unless_corrupt(file.read(slot * layout.slot(), layout.slot() as usize))?.unwrap_or_default())
}

/// Durably overwrites a part of a parity file.
fn shred(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    match write_zeros(file, from, to) {
        // The file may have holes.
        Err(error) if is_full(&error) => {}
        written => written?,
    }
    file.sync()
}

/// The stored parity of a segment. Its methods fail only for errors that do not indicate corruption.
pub(crate) struct Parity<'a> {
    volume: &'a dyn Volume,
    pub(crate) layout: Layout,
    file: Option<Box<dyn File>>,
}

impl<'a> Parity<'a> {
    pub(crate) fn open(volume: &'a dyn Volume, segment: u32, seed: Seed) -> io::Result<Self> {
        let mut layout = Layout { segment, seed, sector: volume.sector(), lanes: LANES };
        let file = unless_missing(volume.open(&name(segment)))?;
        if let Some(file) = &file {
            layout = parity_1::layout_of(&**file, layout)?;
        }
        Ok(Self { volume, layout, file })
    }

    /// The parity of a stripe, if this slot has it.
    fn slot(&self, slot: u64, number: u64) -> io::Result<Option<Stripe>> {
        let Some(file) = &self.file else { return Ok(None) };
        let stripe = Stripe::decode(self.layout, &read_slot(&**file, self.layout, slot)?);
        Ok(stripe.filter(|stripe| stripe.number == number))
    }

    /// The parity of a stripe that no longer grows.
    fn closed(&self, number: u64) -> io::Result<Option<Stripe>> {
        self.slot(self.layout.closed_slot(number), number)
    }

    fn stripe(&self, number: u64) -> io::Result<Option<Stripe>> {
        let open = |side| self.slot(self.layout.open_slot(number, side), number);
        let spare = self.slot(self.layout.spare_slot(number), number)?;
        // In this order, because the writer may close the stripe meanwhile.
        Ok([spare, open(0)?, open(1)?, self.closed(number)?]
            .into_iter()
            .flatten()
            .max_by_key(Stripe::end))
    }

    /// Computes the bad sectors in a range. Returns `None` if the range has no parity.
    pub(crate) fn patches(
        &self,
        segment: &dyn File,
        range: &Range<u64>,
    ) -> io::Result<Option<Vec<Patch>>> {
        let layout = self.layout;
        let sectors =
            (range.start - range.start % layout.sector as u64..range.end).step_by(layout.sector);
        let mut patches = None::<Vec<Patch>>;
        for number in sectors.map(|offset| layout.stripe_at(offset)).collect::<BTreeSet<_>>() {
            if let Some(stripe) = self.stripe(number)?.filter(|it| it.end() > range.start) {
                patches.get_or_insert_default().extend(stripe.patch(segment, range)?);
            }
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
        if rewrite && verified.is_some() && !self.volume.is_read_only() {
            patches.iter().for_each(|patch| self.rewrite(segment, patch));
        }
        Ok(verified)
    }

    pub(crate) fn rewrite(&self, segment: &dyn File, Patch { offset, bytes }: &Patch) {
        // An unreadable sector can be written only as a whole. Zeros may fill it only if the segment
        // ends with the patch: the writer may have appended to it, and closed the stripe, meanwhile.
        let closed = self.closed(self.layout.stripe_at(*offset)).ok().flatten();
        let is_end = closed.is_some_and(|it| it.end() == offset + bytes.len() as u64);
        let zeros = vec![0; if is_end { self.layout.sector - bytes.len() } else { 0 }];
        let sequel = match segment.write(*offset, &[bytes, &zeros]) {
            Ok(()) => "and written again".into(),
            Err(error) => format!("but cannot be written again: {error}"),
        };
        let path = self.volume.path().join(segment::name(self.layout.segment));
        tracing::warn!(target: LOG, "{} at byte {offset}: a bad sector was restored from parity, {sequel}; check the disk", path.display());
    }

    /// The parity of a stripe up to `end`. It reads only what the stored parity does not cover.
    fn compute(
        &self,
        segment: &dyn File,
        number: u64,
        end: u64,
        patches: &[Patch],
    ) -> io::Result<Growing> {
        let mut stripe = match self.stripe(number)?.filter(|stored| stored.end() <= end) {
            Some(stored) => Growing::resume(stored, segment)?,
            None => Growing::new(self.layout, number),
        };
        while let Some(range) = stripe.next_before(end) {
            stripe.append(&read_patched(segment, &range, patches)?);
        }
        Ok(stripe)
    }

    /// Computes the missing, corrupt or outdated parity of an ended segment with this length.
    pub(crate) fn complete(mut self, segment: &dyn File, length: u64) -> io::Result<()> {
        let patches = parity_1::give_up(&mut self, segment, length)?;
        let mut closed = Vec::new();
        let mut is_complete = true;
        for number in self.layout.stripes_before(length) {
            self.volume.slices().yield_core();
            let stored = self.closed(number)?;
            is_complete &= stored.is_some();
            closed.push(match stored {
                Some(stripe) => stripe,
                None => self.compute(segment, number, length, &patches)?.stripe(),
            });
        }
        if is_complete { Ok(()) } else { self.store(&[], &closed).map(drop) }
    }

    /// Overwrites the parity of an ended segment, which now has these bytes.
    pub(crate) fn replace(mut self, bytes: &[u8]) -> io::Result<()> {
        self.layout.lanes = LANES;
        let closed = stripes_of(self.layout, bytes);
        let open = self.open_slots_matching(bytes)?.unwrap_or_default();
        self.store(&open, &closed).map(drop)
    }

    /// The open slots, if they reveal nothing but these bytes of the segment, and so may stay.
    fn open_slots_matching(&self, bytes: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = &self.file else { return Ok(None) };
        let layout = self.layout;
        let matches = |slot: &[u8]| match Stripe::decode(layout, slot) {
            Some(found) => {
                let covered = bytes.get(..found.end() as usize);
                covered.is_some_and(|it| stripe_of(layout, found.number, it).encode() == slot)
            }
            None => slot.iter().all(|byte| *byte == 0),
        };
        let slots = unless_corrupt(file.read(0, (layout.closed_slot(0) * layout.slot()) as usize))?;
        Ok(slots.filter(|slots| slots.chunks(layout.slot() as usize).all(matches)))
    }

    /// Durably gives the file these open slots and closed stripes.
    /// It writes the sectors that differ, each as a whole,
    /// because writing a part of an unreadable one fails.
    fn store(self, open: &[u8], closed: &[Stripe]) -> io::Result<Box<dyn File>> {
        let Self { volume, layout, file } = self;
        let mut new = open.to_vec();
        new.resize((layout.closed_slot(0) * layout.slot()) as usize, 0);
        closed.iter().for_each(|stripe| new.extend(stripe.encode()));
        new.resize(new.len().next_multiple_of(layout.sector), 0);
        let created = file.is_none();
        let file = file.map_or_else(|| volume.create(&name(layout.segment)), Ok)?;
        for (offset, sector) in (0..).step_by(layout.sector).zip(new.chunks(layout.sector)) {
            if unless_corrupt(file.read(offset, sector.len()))?.as_deref() != Some(sector) {
                file.write(offset, &[sector])?;
            }
        }
        // Spare slots may follow. They reveal bytes of the segment, which an erasure must leave nowhere.
        let (end, length) = (new.len() as u64, file.length()?);
        if length > end {
            shred(&*file, end, length)?;
        }
        file.truncate(end)?;
        file.sync()?;
        if created {
            volume.sync()?;
        }
        Ok(file)
    }

    /// Deletes the file, after overwriting it if the caller `shreds` the segment.
    pub(crate) fn delete(self, shreds: bool) -> io::Result<()> {
        let Some(file) = self.file else { return Ok(()) };
        if shreds {
            shred(&*file, 0, file.length()?)?;
        }
        self.volume.remove(&name(self.layout.segment))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jetwake::internals::Random;

    use super::*;
    use crate::chore::{Chores, Deferred};
    use crate::segment::Position;
    use crate::simulated::{Files, Simulated};

    fn noise(length: usize) -> Vec<u8> {
        let mut random = Random::new(1);
        (0..length).map(|_| random.bits() as u8).collect()
    }

    /// Reads the first segment of a copy of the volume, in which these bytes are bad.
    fn read_with_damage(volume: &Simulated, bad: Range<usize>) -> Vec<u8> {
        let volume = Simulated::new(volume.files().clone());
        let segment = volume.open(&segment::name(1)).unwrap();
        let length = segment.length().unwrap();
        segment.write(bad.start as u64, &[&vec![0; bad.len()]]).unwrap();
        Parity::open(&volume, 1, Seed(0)).unwrap().read(&*segment, 0..length).unwrap()
    }

    #[test]
    fn four_adjacent_sectors_are_restored_wherever_the_writer_has_resumed() {
        let volume = Simulated::default();
        let shared: Arc<dyn Volume> = Arc::new(volume.clone());
        let segment = volume.create(&segment::name(1)).unwrap();
        let sector = volume.sector();
        let bytes = noise(600 * sector);
        let mut end = 0;
        for piece in bytes.chunks(sector * 3 / 4) {
            let at = Position { segment: 1, offset: end as u64 };
            let mut writer = ParityWriter::resume(&shared, &*segment, at, Seed(0)).unwrap();
            segment.write(at.offset, &[piece]).unwrap();
            writer.append(piece);
            writer.write();
            end += piece.len();
            for first in [end / sector / 2, (end / sector).saturating_sub(3)] {
                let bad = first * sector..(first + 4) * sector;
                assert!(
                    read_with_damage(&volume, bad) == bytes[..end],
                    "sector {first} of {end} bytes"
                );
            }
        }
    }

    #[test]
    fn a_power_cut_in_an_upgrade_loses_no_sector_that_the_first_version_restores() {
        let volume = Simulated::default();
        let sector = volume.sector();
        let bytes = noise(300 * sector + 5);
        let mut old = Parity::open(&volume, 1, Seed(0)).unwrap();
        old.layout.lanes = 1;
        let stripes = stripes_of(old.layout, &bytes);
        old.store(&[], &stripes).unwrap();
        // These two sectors will be in one stripe.
        let mut damaged = bytes.clone();
        damaged[0] ^= 1;
        damaged[SECTORS * sector] ^= 1;
        volume.files().put(&segment::name(1), damaged);
        volume.files().history = Some(Vec::new());
        let upgrade = |volume: &Simulated| {
            let segment = volume.open(&segment::name(1)).unwrap();
            Parity::open(volume, 1, Seed(0))
                .unwrap()
                .complete(&*segment, bytes.len() as u64)
                .unwrap();
        };
        upgrade(&volume);
        let history = volume.files().history.take().unwrap();
        for files in history {
            let cut =
                Simulated::new(files.after_power_cut(&mut Random::new(files.operations as u64), 4));
            assert!(read_with_damage(&cut, 0..0) == bytes);
            upgrade(&cut);
            assert!(read_with_damage(&cut, sector..5 * sector) == bytes);
        }
    }

    #[test]
    fn a_spare_slot_is_overwritten_before_it_is_cut_off() {
        let volume = Simulated::default();
        let mut writer = ParityWriter::create(Arc::new(volume.clone()), 1, Seed(0));
        writer.append(b"first");
        writer.write();
        let never_run = Deferred::default();
        writer.begin_sync(&never_run.chores());
        writer.append(b"secret");
        writer.write();
        writer.finish(&Chores::inline());
        // The parity of a single sector is its complement.
        let revealing = b"secret".map(|byte| !byte);
        let length_and_copies = |files: &Files| {
            let (_, bytes) = files.contents().find(|(file, _)| *file == name(1)).unwrap();
            (bytes.len(), memchr::memmem::find_iter(bytes, &revealing).count())
        };
        let (length, copies) = length_and_copies(&volume.files());
        assert_eq!(copies, 2, "the closed slot and the spare one");

        volume.files().history = Some(Vec::new());
        Parity::open(&volume, 1, Seed(0)).unwrap().replace(b"first\0\0\0\0\0\0").unwrap();
        let history = volume.files().history.take().unwrap();
        assert!(history.iter().any(|files| length_and_copies(files) == (length, 0)));
        assert!(length_and_copies(&volume.files()).0 < length);
    }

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
            writer.finish(&Chores::inline());
            Some(bytes)
        };
        Parity::open(&volume, 1, Seed(0)).unwrap().restore(&*segment, 0..5, true, append).unwrap();
        assert_eq!(segment.read(0, 12).unwrap(), b"first second");
    }
}
