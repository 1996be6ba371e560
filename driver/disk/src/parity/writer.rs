//! Keeps the parity of the newest segment. If that fails, the parity lags behind, and writes go on.
//!
//! Invariant: the slot with a stripe's last durable parity is not overwritten, nor is one that an fsync is making durable.

use std::io;
use std::sync::Arc;

use super::stripe::{Growing, LANES, Layout, SIDES, Stripe};
use super::{Parity, name};
use crate::LOG;
use crate::chore::{Chore, Chores};
use crate::migrate::parity_1;
use crate::segment::{Position, Seed};
use crate::volume::{File, Volume};

/// One of the interleaved stripes that are growing.
struct Lane {
    open: Growing,
    /// The one of its slots that may be overwritten.
    side: u64,
    /// Whether it has grown since it was written, or since `unwritten`.
    has_grown: bool,
    /// Its parity as of the segment's last fsync, while both of its open slots are taken.
    unwritten: Option<Stripe>,
    /// Whether it was written since the file's last fsync.
    is_unsynced: bool,
}

/// The slot of a stripe, and its encoding.
type Entry = (u64, Vec<u8>);

pub(crate) struct ParityWriter {
    volume: Arc<dyn Volume>,
    layout: Layout,
    file: Option<Arc<dyn File>>,
    /// The fsync of the file. It covers the lanes that are unsynced.
    syncing: Option<Chore<io::Result<()>>>,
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
        let patches = parity_1::give_up(&mut parity, segment, end.offset)?;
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
        let lane = |open| Lane {
            open,
            side: 0,
            has_grown: file.is_err(),
            unwritten: None,
            is_unsynced: false,
        };
        let lanes = open.into_iter().map(lane).collect();
        let mut this = Self {
            volume,
            layout,
            file: None,
            syncing: None,
            lanes,
            end,
            closed: Vec::new(),
            warned: false,
        };
        this.file = file.map(Arc::from).map_err(|error| this.warn(&error)).ok();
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
                self.closed.push((layout.closed_slot(number), lane.open.stripe().encode()));
                lane.open = Growing::new(layout, number + LANES);
            }
            self.end += in_sector.len() as u64;
            bytes = later;
        }
    }

    /// Writes the parity of all appended bytes, which must be durable. That survives the end of the
    /// process at once, and a power failure after the next fsync of the file. During such an fsync, the
    /// growing stripes go to their spare slots, and [later](Self::resume_writing) to their open ones.
    pub(crate) fn write(&mut self) {
        let is_syncing = self.is_syncing();
        let mut spares = Vec::new();
        for lane in self.lanes.iter_mut().filter(|lane| lane.has_grown) {
            lane.has_grown = false;
            let stripe = lane.unwritten.insert(lane.open.stripe());
            if is_syncing {
                spares.push((self.layout.spare_slot(stripe.number), stripe.encode()));
            }
        }
        self.write_closed();
        self.write_slots(&spares);
        self.resume_writing();
    }

    fn is_syncing(&self) -> bool {
        self.syncing.as_ref().is_some_and(|chore| !chore.is_done())
    }

    /// Writes the growing stripes as of the last [`write`](Self::write) to their open slots, unless an
    /// fsync is running.
    pub(crate) fn resume_writing(&mut self) {
        if self.is_syncing() {
            return;
        }
        self.finish_sync();
        let entry = |lane: &Lane| {
            let stripe = lane.unwritten.as_ref()?;
            Some((self.layout.open_slot(stripe.number, lane.side), stripe.encode()))
        };
        let grown: Vec<_> = self.lanes.iter().filter_map(entry).collect();
        let is_written = self.write_slots(&grown);
        for lane in self.lanes.iter_mut().filter(|lane| lane.unwritten.is_some()) {
            lane.unwritten = None;
            lane.is_unsynced |= is_written;
            lane.has_grown |= !is_written;
        }
    }

    /// Closes the growing stripes, because the segment has ended.
    pub(crate) fn close(&mut self) {
        for stripe in self.lanes.drain(..).map(|lane| lane.open.stripe()).filter(|it| it.end() > 0)
        {
            self.closed.push((self.layout.closed_slot(stripe.number), stripe.encode()));
        }
    }

    /// Writes the parity of an ended, durable segment. A chore makes it durable.
    pub(crate) fn finish(mut self, chores: &Chores) -> Chore<()> {
        self.close();
        self.write_closed();
        chores.start(move || {
            self.finish_sync();
            let synced = self.file.as_ref().map_or(Ok(()), |file| file.sync());
            synced.unwrap_or_else(|error| self.warn(&error));
        })
    }

    fn write_closed(&mut self) {
        let closed = std::mem::take(&mut self.closed);
        if !self.write_slots(&closed) {
            self.closed = closed;
        }
    }

    /// Returns whether that has succeeded.
    fn write_slots(&mut self, entries: &[Entry]) -> bool {
        let mut write = |run: &[Entry]| {
            let file = match &self.file {
                Some(file) => file,
                None => self.file.insert(self.volume.open(&name(self.layout.segment))?.into()),
            };
            let pieces: Vec<_> = run.iter().map(|(_, bytes)| &bytes[..]).collect();
            file.write(run[0].0 * self.layout.slot(), &pieces)
        };
        let written = entries.chunk_by(|a, b| a.0 + 1 == b.0).try_for_each(&mut write);
        written.map_err(|error| self.warn(&error)).is_ok()
    }

    /// Has a chore fsync the file, unless the last one is still running.
    pub(crate) fn begin_sync(&mut self, chores: &Chores) {
        self.resume_writing();
        let is_due = self.syncing.is_none() && self.lanes.iter().any(|lane| lane.is_unsynced);
        if let Some(file) = self.file.clone().filter(|_| is_due) {
            self.syncing = Some(chores.start(move || file.sync()));
        }
    }

    /// Makes the written parity durable.
    pub(crate) fn sync(&mut self) {
        self.finish_sync();
        self.begin_sync(&Chores::inline());
        self.finish_sync();
    }

    fn finish_sync(&mut self) {
        let Some(synced) = self.syncing.take().map(Chore::finish) else { return };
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
