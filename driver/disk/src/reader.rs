//! Reads and verifies data. The engine says which extents to read, in a [`Job`].
//!
//! Jobs run on other threads than the engine, so a slow read delays no write. The
//! [pool](crate::read_pool) orders them, so that a segment outlives every read that was planned for it.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use jetwake::command::Place;
use jetwake::event::{Damage, Damaged, Event, Failure, LostMessages, StoredMessage, StoredSummary};
use jetwake::ids::{GroupId, LoadId, Sequence};

use crate::LOG;
use crate::blocks::{Block, MIN_PIECEWISE, PIECE, Run, Table, decode_summary, decode_table};
use crate::cache::{Cache, Contents};
use crate::codec::{self, Cipher};
use crate::engine::Overwrite;
use crate::failure::{damage, from_io, is_corrupt, is_of_bad_disk, is_out_of_descriptors};
use crate::pages::{PageJob, Pages};
use crate::parity::{self, Parity};
use crate::segment::{self, Extent, Seed};
use crate::volume::{File, Volume, await_descriptor, unless_missing, write_zeros};

/// A read takes the whole block if it needs more than this fraction of it.
const MAX_PART: u64 = 8;
/// The pauses for which a read is repeated before its data counts as lost.
const MAX_PAUSES: u32 = 40;

/// An extent, and its stored bytes if they are not written yet, or were read ahead.
pub(crate) struct Source {
    pub(crate) extent: Extent,
    pub(crate) staged: Option<Bytes>,
}

/// A block, and the sources of its data and its table.
pub(crate) struct BlockSource {
    pub(crate) block: Block,
    pub(crate) data: Source,
    pub(crate) table: Source,
}

/// The messages that a read asks for.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) run: Run,
    pub(crate) messages: usize,
    pub(crate) bytes: u64,
}

impl Wanted {
    pub(crate) const ALL: Self = Self { run: (0, u64::MAX), messages: usize::MAX, bytes: u64::MAX };

    /// Picks a block's wanted live messages, after `found` others, and takes their bytes. If a limit is
    /// reached, also returns the sequence at which to continue.
    fn select(
        &mut self,
        block: &Block,
        places: &[Place],
        found: usize,
    ) -> (Vec<Place>, Option<u64>) {
        let ((from, to), live, mut selected) = (self.run, &block.live, Vec::new());
        let runs = live[live.partition_point(|run| run.1 < from)..].iter();
        for &(first, last) in runs.take_while(|run| run.0 <= to) {
            let low = places.partition_point(|place| place.sequence.get() < first.max(from));
            for place in places[low..].iter().take_while(|it| it.sequence.get() <= last.min(to)) {
                let count = found + selected.len();
                if count > 0 && (count >= self.messages || u64::from(place.length) > self.bytes) {
                    return (selected, Some(place.sequence.get()));
                }
                self.bytes = self.bytes.saturating_sub(place.length.into());
                selected.push(*place);
            }
        }
        (selected, None)
    }
}

/// The message at a place, in `data` that begins at this offset of its block.
fn message(data: &Bytes, start: usize, place: &Place) -> StoredMessage {
    let offset = place.offset as usize - start;
    let record = data.slice(offset..offset + place.length as usize);
    StoredMessage { sequence: place.sequence, record }
}

/// Data of one group to verify, each piece with the number that `describe` names it by.
pub(crate) struct Verification {
    pub(crate) id: GroupId,
    pub(crate) group: String,
    pub(crate) sources: Vec<(u64, Source)>,
    pub(crate) describe: fn(&str, u64) -> String,
    pub(crate) kind: fn(Damage) -> Damaged,
    /// Shows the engine that the job is not done.
    pub(crate) _queued: Arc<()>,
}

/// Work for the reader. `group` is the group's name, for messages.
pub(crate) enum Job {
    /// Load consecutive records, starting with the index `first`.
    Records { id: LoadId, group: String, first: u64, records: Vec<Source> },
    /// Load `length` bytes of these chunks, after the first `skip`.
    Snapshot { id: LoadId, group: String, chunks: Vec<Source>, skip: usize, length: usize },
    /// Read messages, or their summaries. `next` is the first wanted sequence after these blocks.
    Messages {
        id: LoadId,
        group: String,
        wanted: Wanted,
        blocks: Vec<BlockSource>,
        next: Option<u64>,
        summaries: bool,
    },
    /// Have the system cache these extents, which a later job will read.
    Prefetch(Vec<Extent>),
    /// Report the first corrupt piece, if there is one.
    Verify(Verification),
    /// Compute the missing parity of an ended segment. `queued` shows that the job is not done.
    Protect { segment: u32, length: u64, queued: Arc<()> },
    /// Overwrite the unreferenced data of a segment.
    Overwrite(Overwrite),
    /// Delete a segment, after overwriting `shred` bytes of it.
    Delete { segment: u32, shred: u64 },
    /// Keep or return a page of an index.
    Page(PageJob),
    /// Report an event after the results of the earlier jobs.
    Report(Box<Event>),
}

pub(crate) fn log_failed_deletion(path: &Path, deleted: io::Result<()>) {
    if let Err(error) = unless_missing(deleted) {
        tracing::error!(target: LOG, "{}: cannot delete the file; the next start tries again: {error}", path.display());
    }
}

pub(crate) struct Reader {
    volume: Arc<dyn Volume>,
    cipher: Option<Cipher>,
    seed: Seed,
    cache: Arc<Mutex<Cache>>,
    /// Whether it fails at once on corrupt data, which another reader then restores or reports.
    is_assistant: bool,
    pages: Pages,
    /// The segments whose read errors have outlasted [`MAX_PAUSES`].
    unreadable: BTreeSet<u32>,
    /// Receives each piece of corrupt data.
    pub(crate) corrupt: Option<Sender<Extent>>,
    /// Whether it writes restored sectors again. Only the reader that overwrites erased messages
    /// may, or a restored sector could bring one back.
    pub(crate) rewrites: bool,
    /// Takes the unused segments whose space is freed in [slices](crate::slices).
    pub(crate) unused: Option<Sender<PathBuf>>,
}

impl Reader {
    pub(crate) fn new(volume: Arc<dyn Volume>, seed: Seed) -> Self {
        Self {
            pages: Pages::new(volume.clone()),
            cipher: volume.cipher(),
            volume,
            seed,
            cache: Arc::default(),
            is_assistant: false,
            unreadable: BTreeSet::new(),
            corrupt: None,
            rewrites: false,
            unused: None,
        }
    }

    /// Returns a reader for [`attempt`](Self::attempt), which shares this one's cache.
    pub(crate) fn assistant(&self) -> Self {
        let cache = self.cache.clone();
        Self { cache, is_assistant: true, ..Self::new(self.volume.clone(), self.seed) }
    }

    /// Performs a load or a read, unless its first record or any of its blocks is unreadable.
    pub(crate) fn attempt(&mut self, job: &Job) -> Option<Event> {
        self.load(job)
            .filter(|it| !matches!(it, Event::LoadFailed { .. } | Event::MessagesLost { .. }))
    }

    /// Performs a job if it is a load or a read.
    fn load(&mut self, job: &Job) -> Option<Event> {
        let (load, result) = match *job {
            Job::Records { id, ref group, first, ref records } => {
                let records = self.records(group, first, records);
                (id, records.map(|records| Event::Loaded { load: id, records }))
            }
            Job::Snapshot { id, ref group, ref chunks, skip, length } => {
                let part = self.snapshot(group, chunks).map(|bytes| {
                    bytes.slice(skip.min(bytes.len())..skip.saturating_add(length).min(bytes.len()))
                });
                (id, part.map(|part| Event::SnapshotLoaded { load: id, part }))
            }
            Job::Messages { id, ref group, wanted, ref blocks, next, summaries } => {
                if summaries && let Some(event) = self.summaries(id, wanted.run, blocks, next) {
                    return Some(event);
                }
                (id, self.read_blocks(id, group, wanted, blocks, next))
            }
            _ => return None,
        };
        Some(result.unwrap_or_else(|failure| Event::LoadFailed { load, failure }))
    }

    /// Performs a job, and returns the event that completes it.
    pub(crate) fn perform(&mut self, job: Job) -> Option<Event> {
        match job {
            Job::Records { .. } | Job::Snapshot { .. } | Job::Messages { .. } => {
                return self.load(&job);
            }
            Job::Verify(Verification { id, group, sources, describe, kind, .. }) => {
                return sources.iter().find_map(|(number, source)| {
                    self.volume.slices().yield_core();
                    match self.read(source, &|| describe(&group, *number)) {
                        Err(Failure::Damaged(damage)) => {
                            Some(Event::Corrupt { group: id, damaged: kind(damage) })
                        }
                        _ => None,
                    }
                });
            }
            Job::Prefetch(extents) => {
                for extent in extents {
                    self.file(extent.segment).ok()?.prefetch(extent.offset, extent.stored().into());
                }
            }
            Job::Page(job) => return self.pages.perform(job),
            Job::Protect { segment, length, queued: _queued } => {
                let protected = self.volume.open(&segment::name(segment)).and_then(|file| {
                    Parity::open(&*self.volume, segment, self.seed)?.complete(&*file, length)
                });
                if let Err(error) = unless_missing(protected) {
                    let path = self.volume.path().join(parity::name(segment));
                    tracing::warn!(target: LOG, "{}: cannot compute the parity; the node tries again later: {error}", path.display());
                }
            }
            Job::Report(event) => return Some(*event),
            Job::Overwrite(job) => self.overwrite(job),
            Job::Delete { segment, shred } => {
                let deleted = self.delete(segment, shred);
                log_failed_deletion(&self.path(segment), deleted);
            }
        }
        None
    }

    /// Returns the records before the first corrupt one. The load that starts there reports it.
    fn records(
        &mut self,
        group: &str,
        first: u64,
        sources: &[Source],
    ) -> Result<Vec<Bytes>, Failure> {
        let mut records = Vec::with_capacity(sources.len());
        for source in sources {
            match self.read(source, &|| format!("record {first} of {group}")) {
                Ok(record) => records.push(record),
                Err(failure) if records.is_empty() => return Err(failure),
                Err(_) => break,
            }
        }
        Ok(records)
    }

    /// Reads consecutive chunks of a snapshot.
    pub(crate) fn snapshot(&mut self, group: &str, chunks: &[Source]) -> Result<Bytes, Failure> {
        let read = |chunk| self.read(chunk, &|| format!("snapshot of {group}"));
        let mut chunks = chunks.iter().map(read).collect::<Result<Vec<_>, _>>()?;
        Ok(if chunks.len() == 1 { chunks.remove(0) } else { chunks.concat().into() })
    }

    /// Returns the summaries before the first block that has none, or an unreadable one. If that is
    /// the first block, the caller reads its messages instead, and so reports any loss.
    fn summaries(
        &mut self,
        load: LoadId,
        (from, to): Run,
        blocks: &[BlockSource],
        next: Option<u64>,
    ) -> Option<Event> {
        let read = |BlockSource { block, table, .. }: &BlockSource| {
            let summary = decode_summary(&self.read(table, &String::new).ok()?)?;
            let runs = block.live.iter().map(|(first, last)| (from.max(*first), to.min(*last)));
            let runs = runs.filter(|(first, last)| first <= last);
            let live = runs.map(|(first, last)| (Sequence::new(first), Sequence::new(last)));
            Some(StoredSummary::new(summary, live.collect()))
        };
        let summaries: Vec<_> = blocks.iter().map_while(read).collect();
        let next = blocks.get(summaries.len()).map(|source| source.block.first()).or(next);
        let next = next.map(Sequence::new);
        (!summaries.is_empty()).then_some(Event::Summaries { load, summaries, next })
    }

    fn read_blocks(
        &mut self,
        load: LoadId,
        group: &str,
        mut wanted: Wanted,
        blocks: &[BlockSource],
        mut next: Option<u64>,
    ) -> Result<Event, Failure> {
        let mut messages = Vec::new();
        for (at, source) in blocks.iter().enumerate() {
            let block = &source.block;
            let stop = match !messages.is_empty() && messages.len() >= wanted.messages {
                true => Ok(Some(block.first())),
                false => self.messages(group, source, &mut wanted, &mut messages),
            };
            match stop {
                Ok(None) => continue,
                Ok(stop) => next = stop,
                // Return the valid messages. The read that starts at this block reports the loss.
                Err(Failure::Damaged(_)) if !messages.is_empty() => next = Some(block.first()),
                Err(Failure::Damaged(damage)) => {
                    let lost = self.lost_run(group, block, &blocks[at + 1..], damage);
                    return Ok(Event::MessagesLost { load, lost });
                }
                Err(failure) => return Err(failure),
            }
            break;
        }
        Ok(Event::Read { load, messages, next: next.map(Sequence::new) })
    }

    /// Describes a damaged block together with the damaged ones that follow it, so that one request can
    /// repair them all.
    fn lost_run(
        &mut self,
        group: &str,
        first: &Block,
        later: &[BlockSource],
        damage: Damage,
    ) -> LostMessages {
        let count_of = |block: &Block| (block.count > 0).then(|| block.live_from(0));
        let (mut last, mut count) = (first, count_of(first));
        for source in later {
            // Only a run with a known count can come from a replica that is behind.
            let is_alike = count_of(&source.block).is_some() == count.is_some();
            if !is_alike || !matches!(self.block(group, source), Err(Failure::Damaged(_))) {
                break;
            }
            last = &source.block;
            count = count.zip(count_of(last)).map(|(before, own)| before + own);
        }
        let (first, last) = (Sequence::new(first.first()), Sequence::new(last.last()));
        LostMessages { first, last, count, damage }
    }

    /// Appends a block's wanted live messages to `out`, and takes their bytes from `wanted`. If a
    /// limit is reached, returns the sequence at which to continue.
    pub(crate) fn messages(
        &mut self,
        group: &str,
        source: &BlockSource,
        wanted: &mut Wanted,
        out: &mut Vec<StoredMessage>,
    ) -> Result<Option<u64>, Failure> {
        let block = &source.block;
        let cached = self.cache().block(block.extents());
        if cached.is_none()
            && let Some(stop) = self.few_messages(source, wanted, out)
        {
            return Ok(stop);
        }
        let contents = cached.map_or_else(|| self.block(group, source), Ok)?;
        let (places, stop) = wanted.select(block, &contents.places, out.len());
        out.extend(places.iter().map(|place| message(&contents.data, 0, place)));
        Ok(stop)
    }

    /// Like [`messages`](Self::messages), and reads only the pieces of the block that have them. Returns
    /// `None` if that would save little, or finds corrupt data.
    fn few_messages(
        &mut self,
        source: &BlockSource,
        wanted: &mut Wanted,
        out: &mut Vec<StoredMessage>,
    ) -> Option<Option<u64>> {
        let BlockSource { block, data: Source { extent, staged }, .. } = source;
        let (length, (from, to)) = (extent.length as usize, wanted.run);
        let span = to.min(block.last()).saturating_sub(from.max(block.first())).saturating_add(1);
        let is_few = block.bytes_of(span.min(wanted.messages as u64)) <= length as u64 / MAX_PART;
        if !is_few || length < MIN_PIECEWISE || extent.encoded > 0 || staged.is_some() {
            return None;
        }
        let (table, mut left) = (self.table(source).filter(|it| it.has_sums())?, *wanted);
        let (places, stop) = left.select(block, &table.places, out.len());
        let start = places.iter().map(|it| it.offset as usize).min()? / PIECE * PIECE;
        let end = places.iter().map(|it| (it.offset + it.length) as usize).max()?;
        let end = end.next_multiple_of(PIECE).min(length);
        let pieces =
            self.file(extent.segment).ok()?.read(extent.offset + start as u64, end - start);
        let pieces = Bytes::from(pieces.ok().filter(|it| table.verifies(start, it))?);
        out.extend(places.iter().map(|place| message(&pieces, start, place)));
        *wanted = left;
        Some(stop)
    }

    fn table(&mut self, BlockSource { block, table, .. }: &BlockSource) -> Option<Arc<Table>> {
        if let Some(cached) = self.cache().table(block.table) {
            return Some(cached);
        }
        let stored = self.stored(table).ok()?;
        let table = Table::decode(&self.verify(block.table, stored)?, block.data.length as usize)?;
        Some(Arc::new(table)).inspect(|it| self.cache().keep_table(block.table, it.clone()))
    }

    fn block(&mut self, group: &str, source: &BlockSource) -> Result<Arc<Contents>, Failure> {
        let BlockSource { block, data, table } = source;
        let what = || format!("store of {group}: block at sequence {}", block.first());
        let data = self.read(data, &what)?;
        let places = decode_table(&self.read(table, &what)?, data.len());
        let places = places.ok_or_else(|| self.corrupt(block.table, &what, "invalid table"))?;
        let contents = Arc::new(Contents { extents: block.extents(), data, places });
        self.cache().keep_block(contents.clone());
        Ok(contents)
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads and verifies an extent. `what` describes it.
    pub(crate) fn read(
        &mut self,
        source: &Source,
        what: &dyn Fn() -> String,
    ) -> Result<Bytes, Failure> {
        let extent = source.extent;
        if extent == Extent::LOST {
            let what = format!("{}: lost to earlier damage", what());
            return Err(Failure::Damaged(damage(self.volume.path(), None, what)));
        }
        let why = match self.stored(source).map(|stored| self.verify(extent, stored)) {
            Ok(Some(bytes)) => return Ok(bytes),
            Ok(None) => "wrong checksum".into(),
            Err(error) if is_corrupt(&error) || error.kind() == io::ErrorKind::NotFound => {
                error.to_string()
            }
            Err(error) => return Err(from_io(&self.path(extent.segment), &error)),
        };
        if self.is_assistant {
            return Err(Failure::Io(damage(&self.path(extent.segment), Some(extent.offset), why)));
        }
        match unless_missing(self.restore(extent)) {
            Ok(Some(Some(restored))) => Ok(restored),
            Ok(_) => self.read_again(source)?.ok_or_else(|| self.corrupt(extent, what, &why)),
            Err(error) => Err(from_io(&self.path(extent.segment), &error)),
        }
    }

    /// Waits for a read error to pass. A check gives nothing up, and does not wait.
    fn read_again(&mut self, source: &Source) -> Result<Option<Bytes>, Failure> {
        let extent = source.extent;
        if self.volume.is_read_only() || self.unreadable.contains(&extent.segment) {
            return Ok(None);
        }
        for _ in 0..MAX_PAUSES {
            match unless_missing(self.stored(source)) {
                Ok(stored) => return Ok(stored.and_then(|stored| self.verify(extent, stored))),
                Err(error) if is_of_bad_disk(&error) => self.volume.pause(),
                Err(error) if is_corrupt(&error) => return Ok(None),
                Err(error) => return Err(from_io(&self.path(extent.segment), &error)),
            }
        }
        self.unreadable.insert(extent.segment);
        Ok(None)
    }

    fn verify(&self, extent: Extent, stored: Bytes) -> Option<Bytes> {
        self.decode(extent, stored).filter(|bytes| extent.holds(bytes, self.seed))
    }

    /// Computes corrupt data from its segment's parity.
    fn restore(&self, extent: Extent) -> io::Result<Option<Bytes>> {
        let file = self.volume.open(&segment::name(extent.segment))?;
        let range = extent.offset..extent.offset.saturating_add(extent.stored().into());
        // An extent that the file cannot hold is not worth its memory.
        if matches!(file.read(range.end.saturating_sub(1), 1), Err(error) if error.kind() == io::ErrorKind::UnexpectedEof)
        {
            return Ok(None);
        }
        let parity = Parity::open(&*self.volume, extent.segment, self.seed)?;
        parity.restore(&*file, range, self.rewrites, |stored| self.verify(extent, stored.into()))
    }

    /// Decrypts and decompresses the stored bytes of an extent, without verifying the result.
    pub(crate) fn decode(&self, extent: Extent, stored: Bytes) -> Option<Bytes> {
        codec::decode(self.cipher.as_ref(), extent, stored)
    }

    /// Reads the bytes that are stored at an extent, whatever they are.
    pub(crate) fn stored(&mut self, source: &Source) -> io::Result<Bytes> {
        let (Extent { segment, offset, .. }, length) = (source.extent, source.extent.stored());
        if source.staged.is_some() || length == 0 {
            return Ok(source.staged.clone().unwrap_or_default());
        }
        Ok(self.file(segment)?.read(offset, length as usize)?.into())
    }

    /// Like [`stored`](Self::stored), if the bytes are written and have the right checksum.
    pub(crate) fn intact(&mut self, extent: Extent) -> Option<Bytes> {
        self.volume.slices().yield_core();
        let stored = self.stored(&Source { extent, staged: None }).ok()?;
        self.verify(extent, stored.clone()).and(Some(stored))
    }

    fn file(&mut self, segment: u32) -> io::Result<Arc<dyn File>> {
        if let Some(file) = self.cache().file(segment) {
            return Ok(file);
        }
        let open = || self.volume.open_to_read(&segment::name(segment));
        let file: Arc<dyn File> = match open() {
            Err(error) if is_out_of_descriptors(&error) => {
                self.cache().close_files();
                await_descriptor(self.volume.path(), open)?.into()
            }
            file => file?.into(),
        };
        let max = self.volume.max_open_segments();
        self.cache().keep_file(segment, file.clone(), max);
        Ok(file)
    }

    fn corrupt(&self, extent: Extent, what: &dyn Fn() -> String, why: &str) -> Failure {
        if let Some(corrupt) = &self.corrupt {
            // This fails only after the engine has stopped.
            let _ = corrupt.send(extent);
        }
        let what = format!("{}: {why}", what());
        Failure::Damaged(damage(&self.path(extent.segment), Some(extent.offset), what))
    }

    fn path(&self, segment: u32) -> PathBuf {
        self.volume.path().join(segment::name(segment))
    }

    /// Closes a segment's file, which would otherwise keep its space after its deletion.
    pub(crate) fn forget(&mut self, segment: u32) {
        self.cache().forget(segment);
        self.unreadable.remove(&segment);
    }

    fn overwrite(&mut self, mut job: Overwrite) {
        self.forget(job.segment);
        let file = self.volume.open(&segment::name(job.segment));
        let result = file.and_then(|file| job.perform(&*self.volume, &*file, self.seed));
        if let Err(error) = &result {
            let path = self.path(job.segment);
            tracing::warn!(target: LOG, "{}: cannot overwrite erased messages, so the node moves the other data and deletes the file: {error}", path.display());
        }
        job.outcome.get_or_init(|| result.is_ok());
    }

    fn delete(&mut self, segment: u32, shred: u64) -> io::Result<()> {
        self.forget(segment);
        let name = segment::name(segment);
        Parity::open(&*self.volume, segment, self.seed)?.delete(shred > 0)?;
        if shred > 0 {
            let file = self.volume.open(&name)?;
            write_zeros(&*file, 0, shred)?;
            file.sync()?;
        }
        let later = self.unused.as_ref().filter(|_| self.volume.slices().are_needed());
        match later.map(|it| it.send(self.path(segment))) {
            Some(Ok(())) => Ok(()),
            _ => self.volume.remove(&name),
        }
    }
}
