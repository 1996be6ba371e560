//! Starts an engine on the state that a volume holds, and records what the volume has lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::channel;

use jetwake::event::Damage;
use jetwake::ids::GroupName;
use jetwake::memory::MemoryDisk;

use super::compression::Compression;
use super::pins::Pins;
use super::space::{RESERVE, Room};
use super::{Engine, Indexed, Outputs, Overwriting, Protector, Reclaim, Sizes, Verifier, Waiting};
use crate::failure::into_error;
use crate::gaps::rewind_replicated;
use crate::pages::{self, Pages};
use crate::parity::{self, ParityWriter};
use crate::reader::Reader;
use crate::replay::End;
use crate::restore::Restored;
use crate::segment::{self, Position, Seed};
use crate::state::{Group, State};
use crate::volume::{File, Volume};
use crate::watermark::{self, Watermark, WatermarkFile};
use crate::writer::Writer;
use crate::{DiskError, LOG, index};

impl Engine {
    /// Opens the files of a volume, or creates them. Everything that it finds is durable when this
    /// returns. If changes are lost, the stored groups and the `configured` ones are notified.
    ///
    /// # Errors
    /// An error that does not indicate corruption.
    pub(crate) fn start(
        volume: Arc<dyn Volume>,
        sizes: Sizes,
        configured: &[GroupName],
        out: Outputs,
    ) -> Result<Self, DiskError> {
        Self::start_as(volume, sizes, configured, out, false)
    }

    /// Like [`start`](Self::start). A server that is `alone` has no peers to recover from, so all
    /// its groups keep the changes that follow lost ones, and it does not start without an index.
    pub(crate) fn start_as(
        volume: Arc<dyn Volume>,
        sizes: Sizes,
        configured: &[GroupName],
        out: Outputs,
        alone: bool,
    ) -> Result<Self, DiskError> {
        // A killed process may have created or renamed a file without an fsync.
        volume.sync().map_err(|error| DiskError::io(volume.path(), error))?;
        let restored = Restored::read(&*volume)?;
        let lost_index = restored.lost_index(&*volume);
        let Restored { files, segments, watermark, replayed, before_gap, mut continued, harmless } =
            restored;
        if alone && lost_index.is_some() {
            return Err(DiskError::IndexLost { folder: volume.path().to_owned() });
        }
        let is_orphan =
            |name: &str| parity::number(name).is_some_and(|it| !segments.contains_key(&it));
        for name in files.keys().filter(|name| *name == index::TEMPORARY || is_orphan(name)) {
            volume.remove(name).map_err(|error| DiskError::io(&volume.path().join(name), error))?;
        }
        harmless.iter().for_each(|found| tracing::warn!(target: LOG, "{found}; writing it again"));
        let length = files.get(index::NAME).copied().unwrap_or(0);
        let mut indexed = Indexed::default();
        indexed.length = length;
        let mut degraded = !harmless.is_empty() || !index::has_backup(&*volume, length / 2);
        let (mut state, end) = match replayed {
            Some((index, end)) => {
                indexed.position = index.position;
                let mut state = index.state;
                if let Some(before) = before_gap.filter(|_| !alone) {
                    let mut reader = Reader::new(volume.clone(), state.seed);
                    let kept = rewind_replicated(&mut state, before, &mut reader, volume.server());
                    let kept = kept.map_err(into_error)?;
                    continued.retain(|group| kept.contains(group));
                }
                if volume.cipher().is_some() && !index.encrypted {
                    tracing::info!(target: LOG, "{}: encrypting the existing data in the background", volume.path().display());
                    state.to_shred.extend(segments.keys());
                    state.in_place.clear();
                    state.saved_indexes.clear();
                    degraded = true;
                }
                (state, Some(end))
            }
            None => {
                let state = State { seed: Seed(volume.random()), ..State::default() };
                (state, lost_index.map(|found| End::Broken(Position::default(), found)))
            }
        };
        let (file, end) = match end {
            Some(End::Complete(file, end)) => (file, end),
            end => {
                let mut last = segments.last_key_value().map_or(0, |(last, _)| *last);
                if let Some(End::Broken(at, found)) = end {
                    let sequel = match alone {
                        true => "this server has no peers, and continues with what is readable",
                        false => {
                            "replicated groups recover from their peers, and the others continue with what is readable"
                        }
                    };
                    tracing::error!(target: LOG, "{found}; acknowledged writes may be lost; {sequel}");
                    note_loss(&mut state, configured, &continued, &found);
                    state.preserved.extend(segments.range(at.segment..).map(|(later, _)| later));
                    // A new file must not hide that a segment is missing, should this start crash.
                    last = last.max(at.segment).max(watermark.map_or(0, |at| at.position.segment));
                    if at == Position::default() {
                        set_aside(&*volume, &files, last)?;
                    }
                }
                degraded = false;
                begin(&*volume, &state, last.saturating_add(1), &mut indexed)?
            }
        };
        let failed = |error| DiskError::io(&volume.path().join(parity::name(end.segment)), error);
        let parity = ParityWriter::resume(&volume, &*file, end, state.seed).map_err(failed)?;
        let mark = Watermark { position: end, seed: state.seed };
        let watermark = WatermarkFile::open(volume.clone(), mark).map_err(into_error)?;
        // A segment that was created but never continued is created again when it is needed.
        let segments: BTreeMap<u32, u64> =
            segments.into_iter().filter(|(segment, _)| *segment <= end.segment).collect();
        state.to_shred.retain(|segment| segments.contains_key(segment));
        state.in_place.retain(|segment, _| segments.contains_key(segment));
        state.preserved.retain(|segment| segments.contains_key(segment));
        let owners = files.keys().filter_map(|name| pages::owner(name));
        for number in owners.filter(|it| !state.saved_indexes.contains_key(it)) {
            Pages::new(volume.clone()).forget(number);
        }
        indexed.stale = end != indexed.position;
        let writer = Writer::new(
            (volume.clone(), out.chores.clone()),
            (state.seed, sizes.segment),
            segments,
            (file, end),
            watermark,
            parity,
            indexed.stale,
        );
        let mut room = Room::default();
        room.reserved =
            RESERVE.into_iter().take_while(|name| files.get(*name) >= Some(&sizes.reserve)).count();
        let mut engine = Self {
            reader: Reader::new(volume.clone(), state.seed),
            numbers: state
                .groups
                .iter()
                .map(|(number, group)| (group.name.clone(), *number))
                .collect(),
            next_number: state.groups.last_key_value().map_or(0, |(last, _)| last.wrapping_add(1)),
            volume,
            sizes,
            out,
            state,
            performed: 0,
            open: BTreeMap::new(),
            memory: MemoryDisk::new(),
            writer,
            waiting: Waiting::default(),
            failed: None,
            indexed,
            room,
            overwriting: Overwriting::default(),
            pins: Pins::default(),
            reclaim: Reclaim::default(),
            verifier: Verifier::default(),
            protector: Protector::default(),
            encoded: Vec::new(),
            compression: Compression::default(),
        };
        if alone {
            (engine.reader.corrupt, engine.reclaim.corrupt) = Some(channel()).unzip();
        }
        engine.reclaim.changed();
        engine.check_room();
        engine.make_room_to_start();
        // Otherwise each of a series of crashes would add to the next replay.
        if degraded || engine.indexed.position.segment < end.segment {
            engine.indexed.stale = true;
            engine.write_index();
        }
        Ok(engine)
    }
}

/// Records that changes to any group may be lost, its creation included.
fn note_loss(
    state: &mut State,
    configured: &[GroupName],
    continued: &BTreeSet<u64>,
    found: &Damage,
) {
    state.saved_indexes.clear();
    for name in configured {
        if state.groups.values().all(|group| group.name != name.as_str()) {
            let number = state.groups.last_key_value().map_or(0, |(last, _)| last.wrapping_add(1));
            state.groups.insert(number, Group { name: name.as_str().into(), ..Group::default() });
        }
    }
    for (number, group) in &mut state.groups {
        group.note_loss(found, !continued.contains(number));
    }
}

/// Keeps the files that describe the segments up to `last`, which a new index would replace.
fn set_aside(
    volume: &dyn Volume,
    files: &BTreeMap<String, u64>,
    last: u32,
) -> Result<(), DiskError> {
    for name in [index::NAME, index::BACKUP, watermark::NAME] {
        if files.contains_key(name) {
            let renamed = volume.rename(name, &format!("{name}{}{last}", index::DAMAGED));
            renamed.map_err(|error| DiskError::io(&volume.path().join(name), error))?;
        }
    }
    Ok(())
}

/// Creates a segment, and an index that starts the replay there.
fn begin(
    volume: &dyn Volume,
    state: &State,
    segment: u32,
    indexed: &mut Indexed,
) -> Result<(Box<dyn File>, Position), DiskError> {
    let name = segment::name(segment);
    let file = volume.create(&name).and_then(|file| volume.sync().map(|()| file));
    let file = file.map_err(|error| DiskError::io(&volume.path().join(name), error))?;
    indexed.position = Position { segment, offset: 0 };
    let written = index::write(volume, indexed.position, state);
    indexed.length = written.map_err(|error| into_error(error.into_failure()))?;
    Ok((file, indexed.position))
}
