//! Applies the batches that were written after the index, and finds where they end.
//!
//! A crash can leave any part of the unsynced batches. They were never reported as durable, and are
//! safe to discard. A batch that went bad after its fsync may hold acknowledged data, and is not.
//! The [watermark](crate::watermark) and each header therefore say how much was durable, and a
//! segment is fsynced before the next one is written.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use jetwake::event::Damage;

use crate::codec::{self, Cipher};
use crate::engine::Sizes;
use crate::failure::{damage, is_full, unless_corrupt};
use crate::gaps::AfterGap;
use crate::parity::{self, Parity};
use crate::segment::{self, DATA, HEADER, Header, MAGIC, Position, Seed};
use crate::state::{Change, State};
use crate::volume::{File, PAGE, Volume, write_zeros};
use crate::{DiskError, LOG};

/// What is known about the last fsync, apart from what the segments say.
#[derive(Clone, Copy)]
pub(crate) enum Evidence {
    /// The segments were durable at least up to here.
    Synced(Position),
    /// The watermark is lost, so an incomplete batch may have been durable.
    Lost,
}

/// The end of a replay.
pub(crate) enum End {
    /// The state has every durable change. New batches go to this file and position.
    Complete(Box<dyn File>, Position),
    /// The state is missing changes that may have been reported as durable, from this position on.
    Broken(Position, Damage),
}

/// A batch with a valid header and valid changes.
struct Batch {
    at: Position,
    header: Header,
    changes: Vec<u8>,
}

impl Batch {
    const fn end(&self) -> u64 {
        self.at.offset + self.header.length()
    }

    fn decode(&self, cipher: Option<&Cipher>) -> Option<Vec<(u64, Change)>> {
        let plain = codec::open_metadata(cipher, &self.changes)?;
        let (mut changes, mut rest) = (Vec::new(), &plain[..]);
        while !rest.is_empty() {
            let change;
            (change, rest) = postcard::take_from_bytes(rest).ok()?;
            changes.push(change);
        }
        Some(changes)
    }
}

/// Replays from `from`, and makes everything that it applied durable. `segments` are the lengths
/// of the segment files.
///
/// # Errors
/// An error that does not indicate corruption.
pub(crate) fn replay(
    volume: &dyn Volume,
    segments: &BTreeMap<u32, u64>,
    state: &mut State,
    mut from: Position,
    evidence: Evidence,
) -> Result<End, DiskError> {
    loop {
        let Some(&length) = segments.get(&from.segment).filter(|length| **length >= from.offset)
        else {
            let path = volume.path().join(segment::name(from.segment));
            let what = "the segment is missing or truncated";
            return Ok(End::Broken(from, damage(&path, Some(from.offset), what)));
        };
        let followed = segments.range(from.segment..).skip(1).any(|(_, length)| *length > 0);
        let segment = Segment::open(volume, from.segment, length, state.seed)?;
        let path = segment.path.clone();
        let end = segment.replay(state, from, followed, evidence);
        match end.map_err(|error| DiskError::io(&path, error))? {
            Some(end) => return Ok(end),
            None => from = Position { segment: from.segment.saturating_add(1), offset: 0 },
        }
    }
}

/// Applies every readable batch after the position at which a replay broke, and makes it durable.
/// Returns the groups whose logs are known to have their last record.
///
/// # Errors
/// An error that does not indicate corruption.
pub(crate) fn replay_after_gap(
    volume: &dyn Volume,
    segments: &BTreeMap<u32, u64>,
    state: &mut State,
    mut next: Position,
    evidence: Evidence,
) -> Result<BTreeSet<u64>, DiskError> {
    let (mut after_gap, mut unstored) = (AfterGap::default(), BTreeSet::new());
    for (&number, &length) in segments.range(next.segment..) {
        let segment = Segment::open(volume, number, length, state.seed)?;
        let failed = |error| DiskError::io(&segment.path, error);
        let start = next.max(Position { segment: number, offset: 0 });
        let headers = segment.headers(start).map_err(failed)?;
        let is_newest = segments.range(number..).skip(1).all(|(_, length)| *length == 0);
        let synced = headers.iter().map(|(_, header)| header.synced).max().unwrap_or(0);
        let mut is_torn = false;
        for (at, _) in headers {
            if at < next {
                continue;
            }
            let Some(batch) = segment.batch(at).map_err(failed)? else { continue };
            let Some(mut changes) = batch.decode(segment.cipher.as_ref()) else { continue };
            let may_be_torn = is_newest
                && batch.end() > synced
                && !matches!(evidence, Evidence::Synced(mark) if mark > at);
            is_torn |= may_be_torn && segment.complete(&batch, &changes).map_err(failed)?.is_none();
            // A torn store write would mark its records as applied. Without it, the node applies
            // them again from the log.
            changes.retain(|(group, change)| match change {
                Change::Store { .. } if is_torn => {
                    unstored.insert(*group);
                    false
                }
                Change::MoveMessages { .. } => !unstored.contains(group),
                _ => true,
            });
            if at != next {
                after_gap = AfterGap::default();
            }
            changes.into_iter().for_each(|(group, change)| after_gap.apply(state, group, change));
            next = match batch.header.last {
                true => Position { segment: number.saturating_add(1), offset: 0 },
                false => Position { offset: batch.end(), ..at },
            };
        }
        segment.file.sync().map_err(failed)?;
    }
    let complete = matches!(evidence, Evidence::Synced(mark) if mark <= next);
    Ok(if complete { after_gap.appended } else { BTreeSet::new() })
}

struct Segment<'a> {
    parity: Parity<'a>,
    file: Box<dyn File>,
    path: PathBuf,
    length: u64,
    seed: Seed,
    cipher: Option<Cipher>,
    /// Whether space that the file gives up may not come back.
    is_disk_full: bool,
}

impl<'a> Segment<'a> {
    fn open(
        volume: &'a dyn Volume,
        number: u32,
        length: u64,
        seed: Seed,
    ) -> Result<Self, DiskError> {
        let name = segment::name(number);
        let path = volume.path().join(&name);
        let file = volume.open(&name).map_err(|error| DiskError::io(&path, error))?;
        let failed = |error| DiskError::io(&volume.path().join(parity::name(number)), error);
        let parity = Parity::open(volume, number, seed).map_err(failed)?;
        let space = volume.space();
        let is_disk_full = space.is_some_and(|it| it.available < Sizes::of(space).headroom);
        Ok(Self { parity, file, path, length, seed, cipher: volume.cipher(), is_disk_full })
    }

    /// Returns `None` if the batches continue in the next segment.
    fn replay(
        self,
        state: &mut State,
        from: Position,
        followed: bool,
        evidence: Evidence,
    ) -> io::Result<Option<End>> {
        let (mut batches, mut at, mut synced) = (Vec::new(), from, from.offset);
        while let Some(batch) = self.batch(at)? {
            (at.offset, synced) = (batch.end(), synced.max(batch.header.synced));
            let last = batch.header.last;
            batches.push(batch);
            if last {
                break;
            }
        }
        let marked = match evidence {
            Evidence::Synced(mark) => mark.max(from),
            Evidence::Lost => from,
        };
        synced = match followed || marked.segment > from.segment {
            true => u64::MAX,
            false => {
                let later = self.headers(at)?.into_iter().map(|(_, header)| header.synced);
                later.fold(synced.max(marked.offset), u64::max)
            }
        };
        let broken = |offset, what: &str| {
            let found = damage(&self.path, Some(offset), what);
            Ok(Some(End::Broken(Position { offset, ..from }, found)))
        };
        let (mut end, mut last) = (from, false);
        for batch in batches {
            let Some(changes) = batch.decode(self.cipher.as_ref()) else {
                return broken(end.offset, "the changes of a batch cannot be decoded");
            };
            if batch.end() > synced && !self.adopt(&batch, &changes)? {
                break;
            }
            for (group, change) in changes {
                if let Err(why) = state.apply(group, change) {
                    return broken(batch.end(), &format!("a change is impossible: {why}"));
                }
            }
            (end.offset, last) = (batch.end(), batch.header.last);
        }
        if !last && end.offset < synced {
            return broken(end.offset, "batches that were fsynced are corrupt or missing");
        }
        if !followed {
            let rest = self.read(end.offset, self.length - end.offset)?;
            match (rest.map(|rest| rest.iter().all(|byte| *byte == 0)), evidence) {
                _ if last => {}
                (Some(true), _) => {}
                (_, Evidence::Synced(_)) => {
                    tracing::info!(target: LOG, "{}: the write at byte {} was interrupted before its fsync", self.path.display(), end.offset);
                }
                _ => return broken(end.offset, "a batch that may have been fsynced is corrupt"),
            }
            if !self.make_writable(end.offset)? {
                return broken(end.offset, "the last sector of the batches is unreadable");
            }
            // Remains of later batches must not become valid again behind new ones.
            let keeps_space = self.is_disk_full && !last;
            if !keeps_space || write_zeros(&*self.file, end.offset, self.length).is_err() {
                self.file.truncate(end.offset)?;
            }
            self.file.sync()?;
        }
        Ok((!last).then_some(End::Complete(self.file, end)))
    }

    /// Reads a range. Returns `None` if it is past the end of the file or on a bad sector.
    fn read(&self, offset: u64, length: u64) -> io::Result<Option<Vec<u8>>> {
        match offset.saturating_add(length) <= self.length {
            true => unless_corrupt(self.file.read(offset, length as usize)),
            false => Ok(None),
        }
    }

    /// Returns what `verify` makes of a range, which is restored from parity if it is corrupt.
    fn verified<T>(
        &self,
        offset: u64,
        length: u64,
        verify: impl Fn(Vec<u8>) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let end = offset.saturating_add(length);
        match self.read(offset, length)?.and_then(&verify) {
            None if end <= self.length => {
                self.parity.restore(&*self.file, offset..end, true, verify)
            }
            found => Ok(found),
        }
    }

    /// Replaces the sector in which the batches end, if it is unreadable: nothing can be appended
    /// to it then. Returns false if parity does not restore it.
    fn make_writable(&self, end: u64) -> io::Result<bool> {
        let used = end - end % PAGE..end;
        if self.read(used.start, end % PAGE)?.is_some() {
            return Ok(true);
        }
        let patches = self.parity.patches(&*self.file, &used)?;
        if !patches.iter().flatten().any(|patch| patch.offset == used.start) {
            return Ok(false);
        }
        let mut sector = self.parity.read(&*self.file, used.clone())?;
        sector.resize(PAGE as usize, 0);
        self.file.write(used.start, &[&sector]).map(|()| true)
    }

    fn batch(&self, at: Position) -> io::Result<Option<Batch>> {
        let header = self.verified(at.offset, DATA, |headers| {
            headers.chunks(HEADER).find_map(|copy| Header::decode(copy, at, self.seed))
        })?;
        let fits = |header: &Header| at.offset.saturating_add(header.length()) <= self.length;
        let Some(header) = header.filter(fits) else { return Ok(None) };
        for copy in 0..2 {
            let offset = at.offset + DATA + header.data + copy * header.changes;
            let verify = |it: Vec<u8>| (self.seed.sum(&it) == header.sum).then_some(it);
            if let Some(changes) = self.verified(offset, header.changes, verify)? {
                return Ok(Some(Batch { at, header, changes }));
            }
        }
        Ok(None)
    }

    /// Searches the rest of the segment for valid headers. Returns each with its batch's position.
    fn headers(&self, from: Position) -> io::Result<Vec<(Position, Header)>> {
        let rest = self.parity.read(&*self.file, from.offset.min(self.length)..self.length)?;
        let header = |found: usize| {
            let offset = from.offset + found as u64;
            let starts = [Some(offset), offset.checked_sub(HEADER as u64)].into_iter().flatten();
            let mut starts = starts.map(|offset| Position { offset, ..from });
            starts.find_map(|at| Some((at, Header::decode(&rest[found..], at, self.seed)?)))
        };
        Ok(memchr::memmem::find_iter(&rest, MAGIC).filter_map(header).collect())
    }

    /// Reads a batch that may be torn. Returns `None` unless all its data is intact.
    fn complete(&self, batch: &Batch, changes: &[(u64, Change)]) -> io::Result<Option<Vec<u8>>> {
        let Some(bytes) = self.read(batch.at.offset, batch.header.length())? else {
            return Ok(None);
        };
        let extents = changes.iter().flat_map(|(_, change)| change.extents());
        for extent in extents.filter(|extent| extent.position() >= batch.at) {
            let start = extent.offset.wrapping_sub(batch.at.offset) as usize;
            let data = bytes.get(start..).and_then(|rest| rest.get(..extent.stored() as usize));
            let decode =
                |data: &[u8]| codec::decode(self.cipher.as_ref(), extent, data.to_vec().into());
            if !data.and_then(decode).is_some_and(|data| extent.holds(&data, self.seed)) {
                return Ok(None);
            }
        }
        Ok(Some(bytes))
    }

    /// Writes such a batch again if it is complete: after a failed fsync it may exist only in the page
    /// cache, where no later fsync would find it.
    fn adopt(&self, batch: &Batch, changes: &[(u64, Change)]) -> io::Result<bool> {
        let Some(mut bytes) = self.complete(batch, changes)? else { return Ok(false) };
        // One copy of the header or of the changes may be torn.
        bytes.truncate((DATA + batch.header.data) as usize);
        let header = batch.header.encode(batch.at, self.seed);
        let pieces = [&header, &header, &bytes[DATA as usize..], &batch.changes, &batch.changes];
        match self.file.write(batch.at.offset, &pieces) {
            // A copy-on-write file system needs room even for this. The node must still start.
            Err(error) if is_full(&error) => Ok(true),
            result => result.map(|()| true),
        }
    }
}
