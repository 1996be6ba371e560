//! Keeps the parity of the newest segment. If that fails, the parity lags behind, and writes go on.
//!
//! Invariant: the slot with a stripe's last durable parity is not overwritten.

use std::io;
use std::sync::Arc;

use super::stripe::{Growing, LANES, Layout, SIDES, Stripe};
use super::{Parity, name};
use crate::LOG;
use crate::segment::{Position, Seed};
use crate::volume::{File, Volume};

/// One of the interleaved stripes that are growing.
struct Lane {
    open: Growing,
    /// The one of its slots that may be overwritten.
    side: u64,
    /// Whether it has grown since it was written.
    has_grown: bool,
    /// Whether it was written since the file's last fsync.
    is_unsynced: bool,
}

/// A stripe to write, and its slot.
struct Entry {
    slot: u64,
    stripe: Stripe,
}

pub(crate) struct ParityWriter {
    volume: Arc<dyn Volume>,
    layout: Layout,
    file: Option<Box<dyn File>>,
    lanes: Vec<Lane>,
    /// The length of the segment.
    end: u64,
    /// The stripes that are closed but not written.
    closed: Vec<Entry>,
    /// Whether a failure was logged for this segment.
    warned: bool,
}

impl ParityWriter {
    /// Starts the parity of an empty segment. The caller makes the file's name durable.
    pub(crate) fn create(volume: Arc<dyn Volume>, segment: u32, seed: Seed) -> Self {
        let layout = Layout { segment, seed, sector: volume.sector(), lanes: LANES };
        let file = volume.create(&name(segment));
        let open = (0..LANES).map(|number| Growing::new(layout, number)).collect();
        Self::new(volume, layout, file, open, 0)
    }

    /// Continues the parity of a segment that is durable up to `end`, and computes what is missing.
    ///
    /// # Errors
    /// An error that does not indicate corruption.
    pub(crate) fn resume(
        volume: &Arc<dyn Volume>,
        segment: &dyn File,
        end: Position,
        seed: Seed,
    ) -> io::Result<Self> {
        let mut parity = Parity::open(&**volume, end.segment, seed)?;
        let patches = parity.upgrade(segment, end.offset)?;
        let mut closed = Vec::new();
        let mut open = Vec::new();
        // Stripes become full in the order of their numbers.
        while open.len() < LANES as usize {
            let number = (closed.len() + open.len()) as u64;
            match parity.compute(segment, number, end.offset, &patches)? {
                full if full.is_full() => closed.push(full.stripe()),
                growing => open.push(growing),
            }
        }
        open.rotate_right(closed.len() % LANES as usize);
        let layout = parity.layout;
        let side: Vec<_> = open.iter().flat_map(|it| it.stripe().encode()).collect();
        let file = parity.store(&side.repeat(SIDES as usize), &closed);
        Ok(Self::new(volume.clone(), layout, file, open, end.offset))
    }

    fn new(
        volume: Arc<dyn Volume>,
        layout: Layout,
        file: io::Result<Box<dyn File>>,
        open: Vec<Growing>,
        end: u64,
    ) -> Self {
        let lane = |open| Lane { open, side: 0, has_grown: file.is_err(), is_unsynced: false };
        let lanes = open.into_iter().map(lane).collect();
        let mut this =
            Self { volume, layout, file: None, lanes, end, closed: Vec::new(), warned: false };
        this.file = file.map_err(|error| this.warn(&error)).ok();
        this
    }

    /// Adds bytes that were appended to the segment.
    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        let layout = self.layout;
        while !bytes.is_empty() {
            let room = layout.sector - (self.end % layout.sector as u64) as usize;
            let (in_sector, later) = bytes.split_at(room.min(bytes.len()));
            let number = layout.stripe_at(self.end);
            let lane = &mut self.lanes[(number % LANES) as usize];
            lane.open.append(in_sector);
            lane.has_grown = true;
            if lane.open.is_full() {
                self.closed
                    .push(Entry { slot: layout.closed_slot(number), stripe: lane.open.stripe() });
                lane.open = Growing::new(layout, number + LANES);
            }
            self.end += in_sector.len() as u64;
            bytes = later;
        }
    }

    /// Writes the parity of all appended bytes, which must be durable. That survives the end of the
    /// process at once, and a power failure after the next [`sync`](Self::sync).
    pub(crate) fn write(&mut self) {
        let entry = |lane: &Lane| {
            let stripe = lane.open.stripe();
            Entry { slot: self.layout.open_slot(stripe.number, lane.side), stripe }
        };
        let grown: Vec<_> = self.lanes.iter().filter(|lane| lane.has_grown).map(entry).collect();
        if let Err(error) = self.write_closed_and(&grown) {
            return self.warn(&error);
        }
        for lane in &mut self.lanes {
            lane.is_unsynced |= std::mem::take(&mut lane.has_grown);
        }
    }

    /// Closes the growing stripes, because the segment has ended.
    pub(crate) fn close(&mut self) {
        for stripe in self.lanes.drain(..).map(|lane| lane.open.stripe()).filter(|it| it.end() > 0)
        {
            self.closed.push(Entry { slot: self.layout.closed_slot(stripe.number), stripe });
        }
    }

    /// Makes the parity of an ended, durable segment durable.
    pub(crate) fn finish(mut self) {
        self.close();
        self.write_closed_and(&[]).unwrap_or_else(|error| self.warn(&error));
        self.sync_file();
    }

    fn write_closed_and(&mut self, open: &[Entry]) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(self.volume.open(&name(self.layout.segment))?),
        };
        let is_next = |a: &Entry, b: &Entry| a.slot + 1 == b.slot;
        for run in self.closed.chunk_by(is_next).chain(open.chunk_by(is_next)) {
            let slots: Vec<_> = run.iter().map(|entry| entry.stripe.encode()).collect();
            let pieces: Vec<_> = slots.iter().map(Vec::as_slice).collect();
            file.write(run[0].slot * self.layout.slot(), &pieces)?;
        }
        self.closed.clear();
        Ok(())
    }

    pub(crate) fn sync(&mut self) {
        if self.lanes.iter().any(|lane| lane.is_unsynced) {
            self.sync_file();
        }
    }

    fn sync_file(&mut self) {
        let Some(synced) = self.file.as_ref().map(|file| file.sync()) else { return };
        for lane in self.lanes.iter_mut().filter(|lane| lane.is_unsynced) {
            lane.is_unsynced = false;
            match synced {
                Ok(()) => lane.side = (lane.side + 1) % SIDES,
                Err(_) => lane.has_grown = true,
            }
        }
        synced.unwrap_or_else(|error| self.warn(&error));
    }

    fn warn(&mut self, error: &io::Error) {
        if !std::mem::replace(&mut self.warned, true) {
            let path = self.volume.path().join(name(self.layout.segment));
            tracing::warn!(target: LOG, "{}: cannot write the parity, which the node computes again later: {error}", path.display());
        }
    }
}
