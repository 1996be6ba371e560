//! Appends batches to the newest segment.
//!
//! Data gets its address when it is staged, and is written later. A write that fails for lack of
//! space can be repeated. A failed fsync cannot: a second one could report success for data that
//! the kernel has dropped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use jetwake::event::Failure;

use crate::chore::{Chore, Chores};
use crate::codec::{self, Cipher};
use crate::failure::{WriteError, from_io};
use crate::parity::ParityWriter;
use crate::reader::Source;
use crate::segment::{self, DATA, Extent, Header, Position, Seed};
use crate::volume::{File, Volume, write_zeros};
use crate::watermark::WatermarkFile;

/// An fsync that extends a file also writes the file system's metadata, which takes longer than a
/// small batch itself. The writer therefore extends the file with zeros ahead of such batches.
const SMALL_BATCH: u64 = 16 << 10;
/// The fraction of a segment that is filled with zeros at a time.
const ZEROS_PER_SEGMENT: u64 = 64;

/// A batch that is not written yet.
#[derive(Default)]
struct Batch {
    at: Position,
    /// Each piece of data, with its offset in the segment.
    data: Vec<(u64, Bytes)>,
    data_bytes: u64,
    changes: Vec<u8>,
    last: bool,
}

impl Batch {
    const fn length(&self) -> u64 {
        DATA + self.data_bytes + 2 * self.changes.len() as u64
    }
}

pub(crate) struct Writer {
    volume: Arc<dyn Volume>,
    chores: Chores,
    /// The fsync of the previous segment's parity. It must be done before the next segment ends.
    ended_parity: Option<Chore<()>>,
    cipher: Option<Cipher>,
    seed: Seed,
    segment_bytes: u64,
    /// The length of each segment on disk.
    pub(crate) segments: BTreeMap<u32, u64>,
    /// The segment of `written`.
    file: Box<dyn File>,
    written: Position,
    /// The durable bytes of that segment. All earlier segments are durable.
    synced: u64,
    pub(crate) watermark: WatermarkFile,
    pub(crate) parity: ParityWriter,
    /// Complete batches.
    queue: VecDeque<Batch>,
    /// The batch that receives new data and changes.
    open: Batch,
    /// Whether a change was written since the last fsync.
    unsynced_changes: bool,
    /// Whether no batch on disk shows yet that the last changes are durable.
    unconfirmed: bool,
    /// The newest copy of corrupt data that the durable watermark does not cover. A start would take
    /// its batch for a torn one, and discard it.
    pub(crate) corrupt_copy: Option<Position>,
    /// The bytes of all batches written since the start.
    total: u64,
}

impl Writer {
    /// Continues at `end`, up to which the segments must be durable.
    pub(crate) fn new(
        (volume, chores): (Arc<dyn Volume>, Chores),
        (seed, segment_bytes): (Seed, u64),
        mut segments: BTreeMap<u32, u64>,
        (file, end): (Box<dyn File>, Position),
        watermark: WatermarkFile,
        parity: ParityWriter,
        unconfirmed: bool,
    ) -> Self {
        segments.insert(end.segment, end.offset);
        Self {
            cipher: volume.cipher(),
            volume,
            chores,
            ended_parity: None,
            seed,
            segment_bytes,
            segments,
            file,
            written: end,
            synced: end.offset,
            watermark,
            parity,
            queue: VecDeque::new(),
            open: Batch { at: end, ..Batch::default() },
            unsynced_changes: false,
            unconfirmed,
            corrupt_copy: None,
            total: 0,
        }
    }

    /// The end of the last written batch.
    pub(crate) const fn written(&self) -> Position {
        self.written
    }

    /// The bytes written since the start.
    pub(crate) const fn total(&self) -> u64 {
        self.total
    }

    /// The bytes that are staged but not written.
    pub(crate) fn staged(&self) -> u64 {
        self.queue.iter().chain([&self.open]).map(|batch| batch.length() - DATA).sum()
    }

    /// Stages data of at most 2 GiB for the next change.
    pub(crate) fn put(&mut self, bytes: Bytes, compress: bool) -> Extent {
        let (segment, offset) =
            (self.open.at.segment, self.open.at.offset + DATA + self.open.data_bytes);
        let (length, sum) = (bytes.len() as u32, self.seed.sum(&bytes));
        let form = (length > 0).then(|| codec::encode(self.cipher.as_ref(), &bytes, compress));
        let (encoded, bytes) = form.flatten().map_or((0, bytes), |form| (form.len() as u32, form));
        let extent = Extent { segment, offset, length, encoded, sum };
        if !bytes.is_empty() {
            self.open.data_bytes += bytes.len() as u64;
            self.open.data.push((offset, bytes));
        }
        extent
    }

    /// Stages an encoded [`Change`](crate::state::Change). A change and its data are always in one batch.
    pub(crate) fn push(&mut self, change: &[u8]) {
        self.open.changes.extend_from_slice(change);
        if self.open.at.offset + self.open.length() >= self.segment_bytes {
            self.end_segment();
        }
    }

    /// Makes the open batch the last of its segment.
    pub(crate) fn end_segment(&mut self) {
        self.open.last = true;
        self.close_batch();
    }

    /// The bytes that the newest segment's file has after its batches.
    pub(crate) fn allocated(&self) -> u64 {
        self.file.length().unwrap_or(0).saturating_sub(self.written.offset)
    }

    /// Replaces the newest segment, which must be empty, with a file of zeros. After a failure, the
    /// writer must not be used again.
    pub(crate) fn continue_in(&mut self, zeros: &str) -> Result<(), Failure> {
        assert_eq!(self.written.offset, 0, "the segment has batches");
        let name = segment::name(self.written.segment);
        let failed = |error| from_io(&self.volume.path().join(&name), &error);
        self.volume.rename(zeros, &name).and_then(|()| self.volume.sync()).map_err(failed)?;
        self.file = self.volume.open(&name).map_err(failed)?;
        Ok(())
    }

    fn close_batch(&mut self) {
        let Position { segment, offset } = self.open.at;
        let changes = std::mem::take(&mut self.open.changes);
        self.open.changes = codec::seal_metadata(self.cipher.as_ref(), changes);
        let at = match self.open.last {
            true => Position { segment: segment + 1, offset: 0 },
            false => Position { segment, offset: offset + self.open.length() },
        };
        self.queue.push_back(std::mem::replace(&mut self.open, Batch { at, ..Batch::default() }));
    }

    /// Whether an extent is staged, or its segment exists and is long enough.
    pub(crate) fn has(&self, extent: Extent) -> bool {
        let end = extent.offset.saturating_add(extent.stored().into());
        extent.position() >= self.written || self.segments.get(&extent.segment) >= Some(&end)
    }

    /// Says where a reader finds an extent, which may still be staged.
    pub(crate) fn source(&self, extent: Extent) -> Source {
        let find = |batch: &Batch| {
            let found = batch.data.binary_search_by_key(&extent.offset, |(offset, _)| *offset);
            found
                .ok()
                .filter(|_| batch.at.segment == extent.segment)
                .map(|at| batch.data[at].1.clone())
        };
        let staged = extent.length > 0 && extent.position() >= self.written;
        let staged = staged.then(|| self.queue.iter().chain([&self.open]).find_map(find)).flatten();
        Source { extent, staged }
    }

    /// Stages an empty batch if nothing on disk shows yet that the last fsync completed. Should the
    /// watermark be lost, this is the only evidence.
    pub(crate) fn confirm(&mut self) {
        if self.unconfirmed && self.queue.is_empty() {
            self.close_batch();
        }
    }

    /// Writes all staged batches.
    pub(crate) fn flush(&mut self) -> Result<(), WriteError> {
        if !self.open.changes.is_empty() {
            self.close_batch();
        }
        while let Some(batch) = self.queue.pop_front() {
            if let Err(error) = self.write(&batch) {
                self.queue.push_front(batch);
                return Err(error);
            }
        }
        Ok(())
    }

    fn write(&mut self, batch: &Batch) -> Result<(), WriteError> {
        let Position { segment, offset } = batch.at;
        // The next segment exists before a batch refers to it, so a start can tell if it is lost.
        let next = batch.last.then(|| self.create(segment + 1)).transpose()?;
        let header = Header {
            last: batch.last,
            data: batch.data_bytes,
            changes: batch.changes.len() as u64,
            sum: self.seed.sum(&batch.changes),
            synced: self.synced,
        };
        let header = header.encode(batch.at, self.seed);
        let mut pieces: Vec<&[u8]> = vec![&header, &header];
        pieces.extend(batch.data.iter().map(|(_, bytes)| &bytes[..]));
        pieces.extend([&batch.changes[..]; 2]);
        let of_batch = pieces.len();
        if !batch.last {
            // The room for an empty batch, so that a start on a full disk can end the segment.
            pieces.push(&[0; DATA as usize]);
        }
        let path = || self.volume.path().join(segment::name(segment));
        self.file.write(offset, &pieces).map_err(|error| WriteError::of(&path(), &error))?;
        pieces[..of_batch].iter().for_each(|piece| self.parity.append(piece));

        let end = offset + batch.length();
        let length = self.segments.entry(segment).or_default();
        if end > *length {
            *length = end;
            // An empty batch says nothing about the size of the next ones.
            if batch.length() < SMALL_BATCH && !batch.last && !batch.changes.is_empty() {
                *length += self.segment_bytes / ZEROS_PER_SEGMENT;
                // Only an optimization. If the disk is full or failing, the next write says so.
                let _ = write_zeros(&*self.file, end, *length);
            }
        }
        self.written.offset = end;
        self.total += batch.length();
        self.unconfirmed = false;
        self.unsynced_changes |= !batch.changes.is_empty();
        if let Some((next, parity)) = next {
            self.parity.close();
            self.sync().map_err(WriteError::Fatal)?;
            self.ended_parity.take().into_iter().for_each(Chore::finish);
            let ended = std::mem::replace(&mut self.parity, parity);
            self.ended_parity = Some(ended.finish(&self.chores));
            (self.file, self.synced) = (next, 0);
            self.written = Position { segment: segment + 1, offset: 0 };
            self.segments.insert(segment + 1, 0);
        }
        Ok(())
    }

    fn create(&self, segment: u32) -> Result<(Box<dyn File>, ParityWriter), WriteError> {
        let (name, dir) = (segment::name(segment), self.volume.path());
        let file = self.volume.create(&name);
        let file = file.map_err(|error| WriteError::of(&dir.join(&name), &error))?;
        let parity = ParityWriter::create(self.volume.clone(), segment, self.seed);
        self.volume.sync().map_err(|error| WriteError::Fatal(from_io(dir, &error)))?;
        Ok((file, parity))
    }

    /// Makes all written batches durable. After a failure, the writer must not be used again.
    pub(crate) fn sync(&mut self) -> Result<(), Failure> {
        if self.synced < self.written.offset {
            let path = || self.volume.path().join(segment::name(self.written.segment));
            self.file.sync().map_err(|error| from_io(&path(), &error))?;
            self.synced = self.written.offset;
            self.unconfirmed |= std::mem::take(&mut self.unsynced_changes);
            self.parity.write();
            self.watermark.advance(self.written)?;
            if self.corrupt_copy.is_some() {
                self.watermark.sync()?;
                self.corrupt_copy.take_if(|copy| *copy < self.written);
            }
        }
        Ok(())
    }
}
