//! Finds the state of a volume: reads an index, and replays the batches after it.
//!
//! The only bytes that this discards are those after the last batch that is known to be durable.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::event::Damage;

use crate::DiskError;
use crate::failure::damage;
use crate::index::{self, Index};
use crate::replay::{End, Evidence, replay, replay_after_gap};
use crate::segment::{self, Position};
use crate::state::{Group, State};
use crate::volume::Volume;
use crate::watermark::{self, Watermark};

/// The files of a volume, and what they hold.
#[derive(Default)]
pub(crate) struct Restored {
    /// The length of each file.
    pub(crate) files: BTreeMap<String, u64>,
    /// The length of each segment.
    pub(crate) segments: BTreeMap<u32, u64>,
    pub(crate) watermark: Option<Watermark>,
    /// The index, with the state after the replay. `None` if there is no usable index.
    pub(crate) replayed: Option<(Index, End)>,
    /// The groups as they were before the first lost change, if there is one.
    pub(crate) before_gap: Option<BTreeMap<u64, Group>>,
    /// The groups whose logs end where they should, although the replay passed a gap.
    pub(crate) continued: BTreeSet<u64>,
    /// Damage that other files make up for.
    pub(crate) harmless: Vec<Damage>,
}

impl Restored {
    /// Reads a volume. The replay also applies the batches after lost ones.
    ///
    /// # Errors
    /// An error that does not indicate corruption.
    pub(crate) fn read(volume: &dyn Volume) -> Result<Self, DiskError> {
        let path = |name: &str| volume.path().join(name);
        let files = volume.list().map_err(|error| DiskError::io(volume.path(), error))?;
        let files = BTreeMap::from_iter(files);
        let numbered = |(name, length): (&String, &u64)| Some((segment::number(name)?, *length));
        let segments = files.iter().filter_map(numbered).collect();
        let watermark = Watermark::read(volume)
            .map_err(|error| DiskError::io(&path(watermark::NAME), error))?;
        let mut this = Self { files, segments, watermark, ..Self::default() };
        let Some(mut index) = this.find_index(volume)? else { return Ok(this) };
        this.watermark.take_if(|mark| mark.seed.0 != index.state.seed.0);
        let evidence = match this.watermark {
            Some(mark) => Evidence::Synced(mark.position),
            None if index.has_watermark => {
                let what = "the file is missing or corrupt";
                this.harmless.push(damage(&path(watermark::NAME), None, what));
                Evidence::Lost
            }
            None => Evidence::Synced(index.position),
        };
        let end = replay(volume, &this.segments, &mut index.state, index.position, evidence)?;
        if let End::Broken(at, _) = &end {
            this.before_gap = Some(index.state.groups.clone());
            this.continued =
                replay_after_gap(volume, &this.segments, &mut index.state, *at, evidence)?;
        }
        this.replayed = Some((index, end));
        Ok(this)
    }

    /// Reads the index or else its backup. Without both, the first segment can take their place.
    fn find_index(&mut self, volume: &dyn Volume) -> Result<Option<Index>, DiskError> {
        let read = |name: &str| {
            let found = self.files.get(name).map(|length| index::read(volume, name, *length));
            let failed = |error| DiskError::io(&volume.path().join(name), error);
            found.transpose().map(Option::flatten).map_err(failed)
        };
        let (found, what) = match read(index::NAME)? {
            Some(index) if !index.degraded => return Ok(Some(index)),
            Some(index) => (Some(index), "one of the two copies is corrupt; the other is intact"),
            None => match read(index::BACKUP)? {
                Some(index) => {
                    (Some(index), "the file is missing or corrupt; its backup is intact")
                }
                None => (
                    self.index_of_first_segment(),
                    "the file and its backup are missing or corrupt; the segments replace them",
                ),
            },
        };
        let path = volume.path().join(index::NAME);
        self.harmless.extend(found.is_some().then(|| damage(&path, None, what)));
        Ok(found)
    }

    /// The index of a new directory, if no segment has been deleted since.
    fn index_of_first_segment(&self) -> Option<Index> {
        let (last, _) = self.segments.last_key_value()?;
        let mark = self.watermark.filter(|_| self.segments.keys().copied().eq(1..=*last))?;
        let state = State { seed: mark.seed, ..State::default() };
        let position = Position { segment: 1, offset: 0 };
        Some(Index { position, state, degraded: true, has_watermark: true, encrypted: false })
    }

    /// The finding for a volume that has held data, but has no usable index.
    pub(crate) fn lost_index(&self, volume: &dyn Volume) -> Option<Damage> {
        let used = [index::NAME, index::BACKUP, watermark::NAME];
        let used = used.into_iter().any(|name| self.files.contains_key(name))
            || self.files.keys().any(|name| name.contains(index::DAMAGED))
            || self.segments.values().any(|length| *length > 0);
        let what = "the index is missing or corrupt, and so is its backup";
        (used && self.replayed.is_none())
            .then(|| damage(&volume.path().join(index::NAME), None, what))
    }
}
