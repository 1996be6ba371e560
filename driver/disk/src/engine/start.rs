//! Starts an engine: reads the index, and replays the batches after it.

use std::collections::BTreeMap;
use std::sync::Arc;

use jetwake::event::{Damage, Damaged};
use jetwake::ids::GroupName;
use jetwake::memory::MemoryDisk;

use super::space::{RESERVE, Room};
use super::{Engine, Indexed, Outputs, Reclaim, Sizes, Verifier, Waiting};
use crate::failure::{damage, into_error};
use crate::index::{self, Index};
use crate::reader::Reader;
use crate::replay::{End, replay};
use crate::segment::{self, Position, Seed};
use crate::state::{Group, State};
use crate::volume::{File, Volume};
use crate::writer::Writer;
use crate::{DiskError, LOG};

/// The name that an index gets if both of its copies are corrupt.
const DAMAGED_INDEX: &str = "index.damaged";

impl Engine {
    /// Opens the files of a volume, or creates them. Everything that it finds is durable when this
    /// returns. If the index is lost, the `configured` groups are notified.
    ///
    /// # Errors
    /// An error that does not indicate corruption.
    pub(crate) fn start(
        volume: Arc<dyn Volume>,
        sizes: Sizes,
        configured: &[GroupName],
        out: Outputs,
    ) -> Result<Self, DiskError> {
        let io = |name: &str, error| DiskError::io(&volume.path().join(name), error);
        // A killed process may have created or renamed a file without an fsync.
        let files = volume.sync().and_then(|()| volume.list());
        let files =
            BTreeMap::from_iter(files.map_err(|error| DiskError::io(volume.path(), error))?);
        let numbered = |(name, length): (&String, &u64)| Some((segment::number(name)?, *length));
        let segments: BTreeMap<u32, u64> = files.iter().filter_map(numbered).collect();
        if files.contains_key(index::TEMPORARY) {
            volume.remove(index::TEMPORARY).map_err(|error| io(index::TEMPORARY, error))?;
        }
        let length = files.get(index::NAME).copied();
        let found = length.map(|length| index::read(&*volume, length)).transpose();
        let found = found.map_err(|error| io(index::NAME, error))?.flatten();
        let mut indexed = Indexed {
            position: Position::default(),
            length: length.unwrap_or(0),
            total: 0,
            stale: false,
        };
        let (mut state, end, degraded) = match found {
            Some(Index { position, mut state, degraded }) => {
                indexed.position = position;
                let end = replay(&*volume, &segments, &mut state, position)?;
                (state, Some(end), degraded)
            }
            None => {
                let mut state = State { seed: Seed(volume.random()), ..State::default() };
                if length.is_some() {
                    volume
                        .rename(index::NAME, DAMAGED_INDEX)
                        .map_err(|error| io(index::NAME, error))?;
                }
                let lost = length.is_some() || segments.values().any(|length| *length > 0);
                let group =
                    |name: &GroupName| Group { name: name.as_str().into(), ..Group::default() };
                state.groups.extend((0..).zip(configured.iter().filter(|_| lost).map(group)));
                let found = damage(
                    &volume.path().join(index::NAME),
                    None,
                    "the index is missing or corrupt",
                );
                (state, lost.then_some(End::Broken(0, found)), false)
            }
        };
        let (file, end) = match end {
            Some(End::Complete(file, end)) => (file, end),
            end => {
                let mut next =
                    segments.last_key_value().map_or(0, |(last, _)| *last).saturating_add(1);
                if let Some(End::Broken(segment, found)) = end {
                    note_loss(&mut state, &found);
                    state.preserved.extend(segments.keys().filter(|later| **later > segment));
                    // A new file must not hide that a segment is missing, should this start crash.
                    next = next.max(segment.saturating_add(1));
                }
                begin(&*volume, &state, next, &mut indexed)?
            }
        };
        // A segment that was created but never continued is created again when it is needed.
        let segments: BTreeMap<u32, u64> =
            segments.into_iter().filter(|(segment, _)| *segment <= end.segment).collect();
        state.to_shred.retain(|segment| segments.contains_key(segment));
        state.preserved.retain(|segment| segments.contains_key(segment));
        indexed.stale = end != indexed.position;
        let writer = Writer::new(
            volume.clone(),
            (state.seed, sizes.segment),
            segments,
            (file, end),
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
            open: BTreeMap::new(),
            memory: MemoryDisk::new(),
            writer,
            waiting: Waiting::default(),
            failed: None,
            indexed,
            room,
            reclaim: Reclaim::default(),
            verifier: Verifier::default(),
            encoded: Vec::new(),
        };
        engine.reclaim.changed();
        engine.check_room();
        if degraded {
            let path = engine.volume.path().join(index::NAME);
            tracing::warn!(target: LOG, "{}: one of the two copies is corrupt; the other replaces it", path.display());
        }
        // Otherwise each of a series of crashes would add to the next replay.
        if degraded || engine.indexed.position.segment < end.segment {
            engine.write_index();
        }
        Ok(engine)
    }
}

/// Records that changes to any group may be lost. The groups keep their earlier state.
fn note_loss(state: &mut State, found: &Damage) {
    tracing::error!(target: LOG, "{found}; all groups recover from their peers");
    for group in state.groups.values_mut() {
        group.findings.retain(|found| matches!(found, Damaged::Store(_)));
        group.findings.extend([Damaged::Vote(found.clone()), Damaged::Log(found.clone())]);
    }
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
