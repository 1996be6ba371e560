//! Converts a data directory from `jetwake disk 2`, whose logs and stores are fjall databases.
//!
//! The conversion only reads the old data, and writes a new `segments` directory. Replacing the file
//! `format` is its one commit point. After a crash before that, it starts again. Corrupt data is converted as lost, and repaired from peers.

mod database;
mod group_files;
mod journal;
mod messages;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use jetwake::command::LogChange;
use jetwake::event::{Damage, Damaged, Failure, RecoveryStatus};
use jetwake::ids::{GroupName, Index};
use tokio::time::Instant;

use self::database::{Database, unseal};
use crate::data_dir::{DataDir, sync_dir};
use crate::engine::{Engine, Outputs, Sizes};
use crate::failure::{damage, into_error};
use crate::files::{self, format_size};
use crate::segment::Extent;
use crate::state::Change;
use crate::volume::Volume;
use crate::{DiskError, LOG};

/// The lowest number of a group that was created at run time.
const FIRST_ASSIGNED: u32 = 1 << 31;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// One of the two databases.
#[derive(Default)]
struct Source {
    database: Option<Database>,
    numbers: BTreeMap<String, u32>,
    /// The groups whose erasure was interrupted.
    erasing: BTreeMap<String, u32>,
    /// The reason why the database is unusable.
    damage: Option<Damage>,
}

impl Source {
    fn open(dir: &Path) -> Result<Self, Failure> {
        let open = || {
            let Some(database) = Database::open(dir)? else { return Ok(Self::default()) };
            let (numbers, erasing) = (database.numbers(b'g')?, database.numbers(b'e')?);
            Ok(Self { database: Some(database), numbers, erasing, damage: None })
        };
        match open() {
            Err(Failure::Damaged(damage)) => Ok(Self { damage: Some(damage), ..Self::default() }),
            source => source,
        }
    }

    /// An upper bound on the bytes to copy.
    fn bytes(&self) -> u64 {
        let bytes =
            |database: &Database| database.bytes().unwrap_or_else(|_| files::size(&database.dir));
        self.database.as_ref().map_or(0, bytes)
    }
}

struct Conversion {
    engine: Engine,
    copied: u64,
    total: u64,
    reported: Instant,
}

/// Converts `dir` into `volume`, and then gives it the current format.
///
/// # Errors
/// There is not enough room, or an error that does not indicate corruption. The directory then
/// still has format 2.
pub(super) fn convert(
    dir: &DataDir,
    volume: &Arc<dyn Volume>,
    configured: &[GroupName],
) -> Result<(), DiskError> {
    let clear = || {
        let files =
            volume.list()?.into_iter().filter(|(name, _)| name != crate::data_dir::LOST_AND_FOUND);
        files.into_iter().try_for_each(|(name, _)| volume.remove(&name))
    };
    clear().map_err(|error| DiskError::io(volume.path(), error))?;
    let damaged = copy(dir.path(), volume, configured).inspect_err(|_| drop(clear()))?;
    for name in damaged {
        let at = dir.path().join(name);
        let mut names = (1..).map(|number: u32| at.with_extension(format!("damaged-{number}")));
        let moved = names.find(|path| !path.exists()).map_or(Ok(()), |free| fs::rename(&at, free));
        moved.and_then(|()| sync_dir(dir.path())).map_err(|error| DiskError::io(&at, error))?;
    }
    dir.set_format(None)?;
    tracing::info!(target: LOG, "{}: the conversion is complete", dir.path().display());
    Ok(())
}

/// Copies all groups. Returns the names of the databases that are unusable.
fn copy(
    dir: &Path,
    volume: &Arc<dyn Volume>,
    configured: &[GroupName],
) -> Result<Vec<&'static str>, DiskError> {
    let log = Source::open(&dir.join("log")).map_err(into_error)?;
    let store = Source::open(&dir.join("store")).map_err(into_error)?;
    let total = log.bytes() + store.bytes() + files::size(&dir.join("snapshots"));
    let sizes = Sizes::of(volume.space());
    let needed = total + total / 8 + 4 * sizes.reserve + sizes.segment;
    if let Some(space) = volume.space().filter(|space| space.available < needed) {
        let (needed, available) = (format_size(needed), format_size(space.available));
        let what = format!(
            "converting the data directory to the current format needs {needed} of free space, but \
             there is {available}; it keeps its format, so the previous release can still use it"
        );
        return Err(DiskError::io(dir, io::Error::new(io::ErrorKind::StorageFull, what)));
    }
    tracing::info!(target: LOG, "{}: converting {} to the current format", dir.display(), format_size(total));
    let engine = Engine::start(volume.clone(), sizes, &[], Outputs::discarded())?;
    let mut conversion = Conversion { engine, copied: 0, total, reported: Instant::now() };
    let mut groups: BTreeMap<&str, Option<u32>> =
        configured.iter().map(|name| (name.as_str(), None)).collect();
    groups.extend(
        store
            .numbers
            .iter()
            .chain(&log.numbers)
            .map(|(name, number)| (name.as_str(), Some(*number))),
    );
    for (name, number) in groups.into_iter().filter(|(name, _)| !log.erasing.contains_key(*name)) {
        conversion.group(dir, (&log, &store), name, number).map_err(into_error)?;
    }
    conversion.engine.close().map_err(into_error)?;
    let sources = [("log", &log), ("store", &store)].into_iter();
    Ok(sources.filter(|(_, source)| source.damage.is_some()).map(|(name, _)| name).collect())
}

impl Conversion {
    fn group(
        &mut self,
        dir: &Path,
        (log, store): (&Source, &Source),
        name: &str,
        old: Option<u32>,
    ) -> Result<(), Failure> {
        let new = self.engine.create(name, old >= Some(FIRST_ASSIGNED));
        let mut findings = Vec::new();
        let mut note = |result: Result<(), Failure>, kind: fn(Damage) -> Damaged| match result {
            Err(Failure::Damaged(found)) => {
                findings.push(kind(found));
                Ok(())
            }
            result => result,
        };
        let mut has_promised = false;
        if let Some(file) = group_files::file_name(name, old) {
            let [vote, recovery, snapshots] =
                ["votes", "standing", "snapshots"].map(|part| dir.join(part).join(&file));
            let (vote, snapshot) =
                (group_files::vote(&vote, name), group_files::snapshot(&snapshots)?);
            let recovery = group_files::recovery(&recovery, name)?;
            has_promised =
                vote != Ok(None) || snapshot.is_some() || recovery == Some(RecoveryStatus::Whole);
            recovery.map_or(Ok(()), |status| self.apply(new, Change::Recovery(status)))?;
            snapshot.map_or(Ok(()), |(index, path)| self.snapshot(new, index, &path))?;
            let vote = vote
                .and_then(|vote| vote.map_or(Ok(()), |vote| self.apply(new, Change::Vote(vote))));
            note(vote, Damaged::Vote)?;
        }
        let copied = match (&log.damage, log.database.as_ref().zip(log.numbers.get(name))) {
            (Some(found), _) => Err(Failure::Damaged(found.clone())),
            (None, Some((database, old))) => self.log(database, *old, new),
            (None, None) if has_promised => {
                let what = "the log is missing, but other files of the group exist";
                Err(Failure::Damaged(damage(&dir.join("log"), None, what)))
            }
            (None, None) => Ok(()),
        };
        note(copied, Damaged::Log)?;
        let copied = match (&store.damage, store.database.as_ref().zip(old)) {
            (Some(found), _) => Err(Failure::Damaged(found.clone())),
            (None, Some((database, old))) => self.store(database, old, new),
            (None, None) => Ok(()),
        };
        note(copied, Damaged::Store)?;
        findings.into_iter().try_for_each(|found| self.apply(new, Change::Found(found)))
    }

    fn snapshot(&mut self, new: u64, index: u64, path: &Path) -> Result<(), Failure> {
        const PART_BYTES: u64 = 1 << 20;
        let unreadable = |error| group_files::unreadable(path, &error);
        let mut copy = || {
            let (file, mut length) = (fs::File::open(path).map_err(unreadable)?, 0);
            loop {
                let mut part = Vec::new();
                let read = (&file).take(PART_BYTES).read_to_end(&mut part).map_err(unreadable)?;
                self.engine
                    .write(new, LogChange::SnapshotPart { offset: length, part: part.into() })?;
                self.engine.drain()?;
                self.advance(read);
                length += read as u64;
                if (read as u64) < PART_BYTES {
                    return self.apply(new, Change::Place { index, length });
                }
            }
        };
        match copy() {
            Err(Failure::Damaged(_)) => {
                self.apply(new, Change::Snapshot { index, chunks: vec![Extent::LOST] })
            }
            result => result,
        }
    }

    /// Copies a log up to its first corrupt record, at which the node would end it anyway.
    fn log(&mut self, log: &Database, old: u32, new: u64) -> Result<(), Failure> {
        let broken = |what: &str| {
            Failure::Damaged(damage(&log.dir, None, format!("{what} missing or corrupt")))
        };
        let Some(bounds) = log.small(&key(b"b", old, None))? else { return Ok(()) };
        let bounds = bounds.and_then(|bounds| {
            Some(bounds.as_chunks::<8>().0.first_chunk()?.map(u64::from_be_bytes))
        });
        let [before, last] = bounds.ok_or_else(|| broken("the log's bounds are"))?;
        self.apply(new, Change::Reset { last: before })?;
        for index in (before..last).map(|index| index + 1) {
            let key = key(b"", old, Some(index));
            let record = log.large(&key)?.and_then(|value| unseal(&key, &value));
            let record = record.ok_or_else(|| broken(&format!("record {index} is")))?;
            self.advance(record.len());
            self.engine.write(new, LogChange::Append { index: Index::new(index), record })?;
            self.engine.drain()?;
        }
        Ok(())
    }

    fn apply(&mut self, group: u64, change: Change) -> Result<(), Failure> {
        self.engine.apply(group, change)?;
        self.engine.drain()
    }

    /// Counts copied bytes, and logs the progress.
    fn advance(&mut self, bytes: usize) {
        self.copied += bytes as u64;
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            let (copied, total) = (format_size(self.copied), format_size(self.total));
            tracing::info!(target: LOG, "converting the data directory: {copied} of {total} copied");
        }
    }
}

/// A key: its kind, if it is that of a small value, the group's number, and an index or sequence.
fn key(kind: &[u8], group: u32, number: Option<u64>) -> Vec<u8> {
    let mut key = [kind, &group.to_be_bytes()].concat();
    key.extend(number.into_iter().flat_map(u64::to_be_bytes));
    key
}
