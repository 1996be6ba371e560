//! The file `synced`: the position up to which the segments were fsynced.
//!
//! A segment that has lost its end also loses the headers that show how much of it was durable, so
//! the evidence must be in another file. The position is written after the fsync that it describes,
//! and is therefore true whenever it reaches the disk. No write waits for it to be durable.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use jetwake::event::Failure;

use crate::chore::{Chore, Chores};
use crate::failure::{from_io, is_full, unless_corrupt};
use crate::segment::{Position, Seed};
use crate::volume::{File, Volume, unless_missing};

pub(crate) const NAME: &str = "synced";
pub(crate) const MAGIC: &[u8; 4] = b"jws3";
/// The size of a copy, in bytes. The file has one at the start of each of its two sectors.
const COPY: usize = 32;

/// The contents of the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watermark {
    pub(crate) position: Position,
    /// The directory's seed, without which a lost index could not be rebuilt.
    pub(crate) seed: Seed,
}

impl Watermark {
    /// Reads the file. Returns `None` if it is missing, or both copies are corrupt.
    ///
    /// # Errors
    /// An error that does not indicate corruption.
    pub(crate) fn read(volume: &dyn Volume) -> io::Result<Option<Self>> {
        let Some(file) = unless_missing(volume.open_to_read(NAME))? else { return Ok(None) };
        let mut copies = Vec::new();
        // Formats 3 and 4 have the second copy directly after the first.
        for offset in [0, COPY as u64, volume.sector() as u64] {
            copies.extend(unless_corrupt(file.read(offset, COPY))?.and_then(Self::decode));
        }
        Ok(copies.into_iter().max_by_key(|copy| copy.position))
    }

    fn encode(self) -> [u8; COPY] {
        let mut copy = [0; COPY];
        let (fields, sum) = copy.split_at_mut(COPY - 8);
        let mut out = &mut fields[..];
        out.put_slice(MAGIC);
        out.put_u32_le(self.position.segment);
        out.put_u64_le(self.position.offset);
        out.put_u64_le(self.seed.0);
        sum.copy_from_slice(&Seed(0).sum(fields).to_le_bytes());
        copy
    }

    fn decode(copy: Vec<u8>) -> Option<Self> {
        let mut fields = copy.first_chunk::<COPY>()?.strip_prefix(MAGIC)?;
        let position = Position { segment: fields.get_u32_le(), offset: fields.get_u64_le() };
        let this = Self { position, seed: Seed(fields.get_u64_le()) };
        (this.encode()[..] == copy).then_some(this)
    }
}

/// Keeps the file up to date. Without room for it, the file lags behind, and writes go on.
pub(crate) struct WatermarkFile {
    volume: Arc<dyn Volume>,
    mark: Watermark,
    /// Set once the file exists durably.
    file: Option<Arc<dyn File>>,
    /// Whether `mark` is durable, unless `syncing` fails.
    durable: bool,
    syncing: Option<Chore<io::Result<()>>>,
}

impl WatermarkFile {
    /// Durably replaces the contents of the file, which is created if necessary.
    pub(crate) fn open(volume: Arc<dyn Volume>, mark: Watermark) -> Result<Self, Failure> {
        let mut this = Self { volume, mark, file: None, durable: false, syncing: None };
        this.sync().map(|()| this)
    }

    /// Records that the segments are durable up to `position`. That survives the end of the process
    /// at once, and a power failure after the next [`sync`](Self::sync).
    pub(crate) fn advance(&mut self, position: Position) -> Result<(), Failure> {
        (self.mark.position, self.durable) = (position, false);
        let result = self.write();
        self.unless_full(result)
    }

    /// Has a chore fsync the file, unless the last one is still running. Returns the failure of that.
    pub(crate) fn begin_sync(&mut self, chores: &Chores) -> Result<(), Failure> {
        if self.syncing.as_ref().is_some_and(|chore| !chore.is_done()) {
            return Ok(());
        }
        self.finish_sync()?;
        if self.durable {
            return Ok(());
        }
        let result = self.write();
        if let Some(file) = self.file.clone().filter(|_| result.is_ok()) {
            (self.syncing, self.durable) = (Some(chores.start(move || file.sync())), true);
        }
        self.unless_full(result)
    }

    fn finish_sync(&mut self) -> Result<(), Failure> {
        let result = self.syncing.take().map_or(Ok(()), Chore::finish);
        self.durable &= result.is_ok();
        self.unless_full(result)
    }

    pub(crate) fn sync(&mut self) -> Result<(), Failure> {
        self.finish_sync()?;
        if self.durable {
            return Ok(());
        }
        let result = self.write().and_then(|()| self.file.iter().try_for_each(|file| file.sync()));
        self.durable = result.is_ok();
        self.unless_full(result)
    }

    fn write(&mut self) -> io::Result<()> {
        let (copy, sector) = (self.mark.encode(), self.volume.sector());
        if let Some(file) = &self.file {
            return [0, sector as u64].into_iter().try_for_each(|at| file.write(at, &[&copy]));
        }
        // Emptying an existing file would lose its evidence in a crash.
        let file = match self.volume.open(NAME) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.volume.create(NAME)?,
            file => file?,
        };
        // Writing a part of an unreadable sector would fail.
        let zeros = vec![0; sector - COPY];
        file.write(0, &[&copy, &zeros, &copy, &zeros])?;
        file.sync()?;
        self.volume.sync()?;
        self.file = Some(file.into());
        Ok(())
    }

    fn unless_full(&self, result: io::Result<()>) -> Result<(), Failure> {
        match result {
            Err(error) if !is_full(&error) => Err(from_io(&self.volume.path().join(NAME), &error)),
            _ => Ok(()),
        }
    }
}
