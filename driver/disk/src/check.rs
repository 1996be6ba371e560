//! Verifies the data directory of a stopped node, and copies what is readable to a new one.
//!
//! The directory is read as a start reads it, through a volume that drops every change. A copy
//! records each loss of the original, so a node that starts on it knows what it may have forgotten.

mod configured;
mod groups;
mod replica;
mod settled;
mod unapplied;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::LogChange;
use jetwake::event::{Damage, Failure};
use jetwake::ids::Index;

pub use self::configured::{copy_configured, discard_configured};
pub use self::groups::{discard, export};
pub use self::replica::{ReplicaSummary, StreamReplica};
pub use self::settled::{ReplicaState, SettledReplica};
use crate::blocks::Block;
use crate::codec::Cipher;
use crate::data_dir::{self, DataDir, Format, SEGMENTS};
use crate::engine::{Engine, Outputs, Sizes};
use crate::failure::{damage, into_error};
use crate::files::format_size;
use crate::keys::{DataKey, Encryption};
use crate::parity::Parity;
use crate::placement::Assignments;
use crate::reader::{BlockSource, Reader, Source, Wanted};
use crate::replay::End;
use crate::restore::Restored;
use crate::segment::{self, Extent};
use crate::state::{Cause, Change, Group, State, Value};
use crate::volume::{Directory, File, Space, Volume};
use crate::{DiskError, index, unclaimed};

/// The result of a check.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Checked {
    /// The readable contents of each group, and remarks on segments that are kept.
    pub contents: Vec<String>,
    /// Each piece of damage.
    pub damage: Vec<String>,
    /// The groups of the streams that are set aside, or that no assignment names.
    pub unused_streams: Vec<String>,
}

/// Reads and verifies everything that a node would use in `dir`, without changing it. With
/// `salvage`, also copies what is readable to that directory, which must be missing or empty.
///
/// # Errors
/// `dir` is in use, has another format or no usable index, or a file operation failed for a reason
/// other than corruption. A node refuses an incomplete copy.
pub fn check(dir: &Path, salvage: Option<&Path>) -> Result<Checked, DiskError> {
    check_encrypted(dir, salvage, None)
}

/// Like [`check`], for a directory that may be encrypted. With a key, the copy is encrypted.
///
/// # Errors
/// As [`check`], or the key does not fit.
pub fn check_encrypted(
    dir: &Path,
    salvage: Option<&Path>,
    encryption: Option<&Encryption>,
) -> Result<Checked, DiskError> {
    check_groups(dir, salvage, encryption, |_| true)
}

/// Reads, and copies, only the groups that `is_wanted` selects.
fn check_groups(
    dir: &Path,
    salvage: Option<&Path>,
    encryption: Option<&Encryption>,
    mut is_wanted: impl FnMut(&Group) -> bool,
) -> Result<Checked, DiskError> {
    let _lock = DataDir::inspect(dir)?;
    let Inspection { key, volume, restored } = Inspection::of(dir, encryption)?;
    let mut checked = Checked::default();
    checked.damage.extend(restored.harmless.iter().map(Damage::to_string));
    for path in data_dir::differing_copies(dir)? {
        let what = "the file and its backup differ; a start writes the wrong one again";
        checked.damage.push(damage(&path, None, what).to_string());
    }
    if let Some(length) = restored.files.get(index::BACKUP) {
        let path = volume.path().join(index::BACKUP);
        let backup = index::read(&*volume, index::BACKUP, *length);
        if backup.map_err(|error| DiskError::io(&path, error))?.is_none() {
            checked.damage.push(damage(&path, None, "the file is corrupt").to_string());
        }
    }
    let mut state = State::default();
    if let Some((index, end)) = restored.replayed {
        state = index.state;
        if volume.cipher().is_some() && !index.encrypted {
            state.to_shred.extend(restored.segments.keys());
        }
        if let End::Broken(_, found) = end {
            state.groups.values_mut().for_each(|group| group.note_loss(&found, true));
            checked.damage.push(found.to_string());
        }
    }
    // An interrupted erasure leaves outdated parity.
    for (&number, &length) in restored.segments.iter().filter(|it| !state.to_shred.contains(it.0)) {
        let name = segment::name(number);
        let (path, parity) =
            (volume.path().join(&name), Parity::open(&*volume, number, state.seed));
        let patches = parity.and_then(|it| it.patches(&*volume.open(&name)?, &(0..length)));
        for patch in patches.map_err(|error| DiskError::io(&path, error))?.iter().flatten() {
            let what = "a bad sector; parity restores it, and nothing in it is lost";
            checked.damage.push(damage(&path, Some(patch.offset), what).to_string());
        }
    }
    // The copy gets a data key of its own.
    let mut copy_key = None;
    let copy = salvage.map(|to| {
        let segments = data_dir::begin_copy(to)?;
        copy_key = DataKey::unlock(to, encryption)?;
        let volume = Arc::new(Directory::new(segments, copy_key.as_ref().map(DataKey::cipher)));
        Engine::start(volume.clone(), Sizes::of(volume.space()), &[], Outputs::discarded())
    });
    let mut reader = Reader::new(volume, state.seed);
    let assignments = Assignments::read(&mut reader, &state).map_err(into_error)?;
    let mut walk =
        Walk { reader, assignments, copy: copy.transpose()?, checked, used: BTreeSet::new() };
    let mut wanted = state.groups.values().filter(|group| is_wanted(group));
    wanted.try_for_each(|group| walk.group(group)).map_err(into_error)?;
    for kept in state.preserved.iter().filter(|kept| restored.segments.contains_key(kept)) {
        let still = if walk.used.contains(kept) { "is still in use" } else { "is not in use" };
        let name = segment::name(*kept);
        walk.checked.contents.push(format!("{name} was kept after earlier damage, and {still}"));
    }
    let pending = state.to_shred.iter().filter(|it| restored.segments.contains_key(it)).count();
    if key.is_some() && pending > 0 {
        let remark = "segment(s) with unencrypted or erased data are still to be overwritten";
        walk.checked.contents.push(format!("{pending} {remark}"));
    }
    if let Some((engine, to)) = walk.copy.zip(salvage) {
        engine.close().map_err(into_error)?;
        copy_key.iter().try_for_each(|key| key.write(to))?;
        let format = copy_key.map_or(Format::PLAIN, |_| Format::ENCRYPTED);
        data_dir::complete_copy(dir, to, format)?;
    }
    Ok(walk.checked)
}

/// A locked directory as a start would find it.
pub(crate) struct Inspection {
    pub(crate) key: Option<DataKey>,
    pub(crate) volume: Arc<dyn Volume>,
    pub(crate) restored: Restored,
}

impl Inspection {
    pub(crate) fn of(dir: &Path, encryption: Option<&Encryption>) -> Result<Self, DiskError> {
        let key = DataKey::unlock(dir, encryption)?;
        let cipher = key.as_ref().map(DataKey::cipher);
        let volume = Arc::new(ReadOnly(Directory::new(dir.join(SEGMENTS), cipher)));
        let restored = Restored::read(&*volume)?;
        match restored.lost_index(&*volume) {
            Some(_) => Err(DiskError::IndexLost { folder: volume.path().to_owned() }),
            None => Ok(Self { key, volume, restored }),
        }
    }
}

/// A pass over all data.
struct Walk {
    assignments: Assignments,
    reader: Reader,
    /// The engine of the new directory.
    copy: Option<Engine>,
    checked: Checked,
    /// The segments that data refers to.
    used: BTreeSet<u32>,
}

impl Walk {
    fn group(&mut self, group: &Group) -> Result<(), Failure> {
        let number = self.copy.as_mut().map_or(0, |copy| copy.create(&group.name, group.assigned));
        let start = [
            group.vote.map(Change::Vote),
            group.recovery.clone().map(Change::Recovery),
            Some(Change::Reset { last: group.before }),
        ];
        start.into_iter().flatten().try_for_each(|change| self.apply(number, change))?;
        self.snapshot(number, group)?;
        let (records, (messages, bytes)) = (self.log(number, group)?, self.store(number, group)?);
        for found in &group.findings {
            let line = found.damage().to_string();
            if !self.checked.damage.contains(&line) {
                self.checked.damage.push(line);
            }
            self.apply(number, Change::Found(found.clone()))?;
        }
        let what = unclaimed::describe(group, self.assignments.account(group));
        let mut line = format!("{what}: {messages} messages, {records} log records");
        if let Some(first) = group.blocks.iter().next().map(Block::first) {
            let (last, size) = (group.blocks.last(), format_size(bytes));
            line = format!("{line}; sequences {first} to {last}, {size}");
        }
        if group.is_set_aside() {
            line += "; set aside";
        } else if self.assignments.lack(group) {
            line += "; no assignment names it";
        }
        if group.mark.is_some() && (group.is_set_aside() || self.assignments.lack(group)) {
            self.checked.unused_streams.push(group.name.clone());
        }
        self.checked.contents.push(line);
        Ok(())
    }

    fn snapshot(&mut self, number: u64, group: &Group) -> Result<(), Failure> {
        let Some((index, chunks)) = &group.snapshot else { return Ok(()) };
        self.apply(number, Change::Part { offset: 0, chunks: Vec::new() })?;
        for &(offset, chunk) in &chunks.0 {
            let Some(part) = self.read(chunk, &|| format!("snapshot of {}", group.name))? else {
                let lost = Change::Snapshot { index: *index, chunks: vec![Extent::LOST] };
                return self.apply(number, lost);
            };
            self.write(|copy| copy.write(number, LogChange::SnapshotPart { offset, part }))?;
        }
        self.apply(number, Change::Place { index: *index, length: chunks.length() })
    }

    /// Returns the number of readable records.
    fn log(&mut self, number: u64, group: &Group) -> Result<u64, Failure> {
        let mut readable = 0;
        for (before, record) in (group.before..group.last()).zip(&group.log) {
            let index = before + 1;
            match self.read(record.data, &|| format!("record {index} of {}", group.name))? {
                Some(record) => {
                    readable += 1;
                    let append = LogChange::Append { index: Index::new(index), record };
                    self.write(|copy| copy.write(number, append))?;
                }
                None => self.apply(number, Change::Append { index, data: Extent::LOST })?,
            }
        }
        Ok(readable)
    }

    /// Returns the number of readable messages, and their bytes.
    fn store(&mut self, number: u64, group: &Group) -> Result<(usize, u64), Failure> {
        let mut readable = (0, 0);
        for block in group.blocks.iter() {
            let (data, table) = (self.source(block.data), self.source(block.table));
            let source = BlockSource { block: block.clone(), data, table };
            let (run, mut wanted, mut messages) =
                ((block.first(), block.last()), Wanted::ALL, Vec::new());
            let lost = match self.reader.messages(&group.name, &source, &mut wanted, &mut messages)
            {
                Ok(_) => None,
                Err(Failure::Damaged(found)) => {
                    self.checked
                        .damage
                        .push(format!("{found}; messages {} to {} are unreadable", run.0, run.1));
                    Some(Block { data: Extent::LOST, table: Extent::LOST, ..source.block })
                }
                Err(failure) => return Err(failure),
            };
            readable.0 += messages.len();
            readable.1 += u64::MAX - wanted.bytes;
            self.write(|copy| {
                let blocks = lost.map_or_else(|| copy.pack(number, &messages), |lost| vec![lost]);
                copy.apply(number, Change::MoveMessages { run, blocks })
            })?;
        }
        let Some(mark) = group.mark else { return Ok(readable) };
        // The copy of the log may still hold an erased message.
        let cause = if group.erased_at.is_some() { Cause::Erased } else { Cause::Deleted };
        for value in [
            group.only_adds.clone().map(Value::OnlyAdds),
            group.configured.clone().map(Value::Configured),
            group.schedules.clone().map(Value::Schedules),
        ] {
            let (removed, added) = (Vec::new(), Vec::new());
            self.apply(number, Change::Store { removed, cause, added, value, mark })?;
        }
        Ok(readable)
    }

    fn source(&mut self, extent: Extent) -> Source {
        self.used.insert(extent.segment);
        Source { extent, staged: None }
    }

    /// Returns `None` for corrupt data, after noting it.
    fn read(
        &mut self,
        extent: Extent,
        what: &dyn Fn() -> String,
    ) -> Result<Option<Bytes>, Failure> {
        let source = self.source(extent);
        match self.reader.read(&source, what) {
            Err(Failure::Damaged(found)) => {
                self.checked.damage.push(found.to_string());
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    fn apply(&mut self, number: u64, change: Change) -> Result<(), Failure> {
        self.write(|copy| copy.apply(number, change))
    }

    /// Changes the copy, if there is one.
    fn write(
        &mut self,
        change: impl FnOnce(&mut Engine) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        self.copy.as_mut().map_or(Ok(()), |copy| change(copy).and_then(|()| copy.drain()))
    }
}

/// A volume or a file on which a replay's changes have no effect.
struct ReadOnly<T>(T);

fn refused<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Volume for ReadOnly<Directory> {
    fn server(&self) -> Option<jetwake::ids::PeerId> {
        self.0.server()
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.0.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(ReadOnly(self.0.open_to_read(name)?)))
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn File>> {
        refused()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        refused()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        refused()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn space(&self) -> Option<Space> {
        self.0.space()
    }

    fn random(&self) -> u64 {
        self.0.random()
    }

    fn is_read_only(&self) -> bool {
        true
    }

    fn cipher(&self) -> Option<Cipher> {
        self.0.cipher()
    }
}

impl File for ReadOnly<Box<dyn File>> {
    fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.0.read(offset, length)
    }

    fn write(&self, _: u64, _: &[&[u8]]) -> io::Result<()> {
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        refused()
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
