//! Everything that the engine knows about its groups, and the changes to it.
//!
//! The state is held in memory and refers to data by [`Extent`]. A running engine and a start that
//! replays the segments both call [`State::apply`], which does no I/O, so they cannot disagree.
//!
//! These types are written in postcard encoding, by position: append variants, and never reorder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::event::{Damage, Damaged, RecoveryStatus, StoreMark, TermAndVote};
use serde::{Deserialize, Serialize};

use crate::blocks::{Block, Blocks, Run};
use crate::remains::Remains;
use crate::segment::{Extent, Position, Seed};

/// Follows the name of a group that was set aside, and precedes a number. No node can open such a
/// group, because a valid name has no dot.
pub(crate) const ASIDE: &str = ".aside-";
/// The name of the meta group.
pub(crate) const META_GROUP: &str = "_meta_";

/// Appends a value's postcard encoding to `out`.
pub(crate) fn encode<T: Serialize>(value: &T, out: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, out)
        .expect("a vector grows, and every sequence has a length")
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) seed: Seed,
    /// The groups, by a number that is local to the directory.
    pub(crate) groups: BTreeMap<u64, Group>,
    /// Segments with erased messages. They are emptied, overwritten and deleted, unless they are
    /// `in_place`.
    pub(crate) to_shred: BTreeSet<u32>,
    /// Segments with bytes that could not be read or replayed. Only an operator deletes them.
    pub(crate) preserved: BTreeSet<u32>,
    /// The segments whose unreferenced data is to be overwritten, each with a count of the reasons. If one is
    /// to be shredded, only that data and [`Group::stale`] extents may hold erased messages. Any other has
    /// messages of a deleted or purged stream. The index has them after the state.
    #[serde(skip)]
    pub(crate) in_place: BTreeMap<u32, u64>,
    /// The checksums of each group's last two saved indexes, because the file may lag. The index has them
    /// after the state.
    #[serde(skip)]
    pub(crate) saved_indexes: BTreeMap<u64, [u64; 2]>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) name: String,
    /// Whether the group was created at run time.
    pub(crate) assigned: bool,
    pub(crate) vote: Option<TermAndVote>,
    pub(crate) recovery: Option<RecoveryStatus>,
    /// The index before the log's first record.
    pub(crate) before: u64,
    pub(crate) log: VecDeque<Record>,
    /// The last record that the snapshot covers, and its file.
    pub(crate) snapshot: Option<(u64, Chunks)>,
    /// The snapshot that is being written in parts.
    pub(crate) parts: Option<Chunks>,
    pub(crate) mark: Option<StoreMark>,
    pub(crate) only_adds: Option<Bytes>,
    pub(crate) configured: Option<Bytes>,
    pub(crate) schedules: Option<Bytes>,
    pub(crate) blocks: Blocks,
    /// Losses that are reported whenever the group is opened, until the node has reacted to them.
    pub(crate) findings: Vec<Damaged>,
    /// Segments that may hold unreferenced copies of messages.
    pub(crate) copies: BTreeSet<u32>,
    /// The last record that erased a message. `copies` are shredded once it has left the log.
    pub(crate) erased_at: Option<u64>,
    /// The extents of blocks and records that may hold an erased message, or a copy of one that is stored
    /// elsewhere too. The index has them after the state.
    #[serde(skip)]
    pub(crate) stale: BTreeSet<Position>,
    /// The index has it after the state.
    #[serde(skip)]
    pub(crate) remains: Remains,
    /// The log's last index when the group was opened.
    #[serde(skip)]
    pub(crate) opened_at: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) data: Extent,
    /// Whether a block has used the same extent.
    pub(crate) shared: bool,
}

/// A snapshot file: its pieces, each with its offset in the file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Chunks(pub(crate) Vec<(u64, Extent)>);

impl Chunks {
    pub(crate) fn length(&self) -> u64 {
        self.0.last().map_or(0, |(offset, last)| offset.saturating_add(last.length.into()))
    }

    fn extend(&mut self, extents: Vec<Extent>) {
        for extent in extents {
            self.0.push((self.length(), extent));
        }
    }
}

/// A change to one group. Each is atomic.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Create {
        name: String,
        assigned: bool,
    },
    Erase,
    Append {
        index: u64,
        data: Extent,
    },
    Truncate {
        last: u64,
    },
    Compact {
        through: u64,
    },
    Reset {
        last: u64,
    },
    Vote(TermAndVote),
    Recovery(RecoveryStatus),
    Snapshot {
        index: u64,
        chunks: Vec<Extent>,
    },
    Part {
        offset: u64,
        chunks: Vec<Extent>,
    },
    Place {
        index: u64,
        length: u64,
    },
    DropParts,
    /// Removes and adds messages, and sets the mark.
    Store {
        removed: Vec<Run>,
        cause: Cause,
        added: Vec<Block>,
        value: Option<Value>,
        mark: StoreMark,
    },
    /// Gives a record a new place.
    MoveRecord {
        index: u64,
        data: Extent,
    },
    /// Gives the chunk at position `at` of the snapshot or of the parts a new place.
    MoveChunk {
        parts: bool,
        at: usize,
        data: Extent,
    },
    /// Gives the messages in a range a new place.
    MoveMessages {
        run: Run,
        blocks: Vec<Block>,
    },
    /// Records a loss.
    Found(Damaged),
    Rename(String),
    /// Declares that the saved index with this checksum describes the store.
    SavedIndex(u64),
}

/// The reason why messages are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Deleted,
    /// The same messages may be stored again.
    Replaced,
    /// Their bytes must be overwritten.
    Erased,
}

/// A value that a store keeps for the node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Value {
    OnlyAdds(Bytes),
    Configured(Bytes),
    Schedules(Bytes),
}

impl Change {
    /// The data that the change refers to.
    pub(crate) fn extents(&self) -> Vec<Extent> {
        match self {
            Self::Append { data, .. }
            | Self::MoveRecord { data, .. }
            | Self::MoveChunk { data, .. } => vec![*data],
            Self::Snapshot { chunks, .. } | Self::Part { chunks, .. } => chunks.clone(),
            Self::Store { added: blocks, .. } | Self::MoveMessages { blocks, .. } => {
                blocks.iter().flat_map(Block::extents).collect()
            }
            Self::Create { .. }
            | Self::Erase
            | Self::Truncate { .. }
            | Self::Compact { .. }
            | Self::Reset { .. }
            | Self::Vote(_)
            | Self::Recovery(_)
            | Self::Place { .. }
            | Self::DropParts
            | Self::Rename(_)
            | Self::SavedIndex(_)
            | Self::Found(_) => Vec::new(),
        }
    }
}

impl State {
    /// Whether all data must leave this segment before it is overwritten.
    pub(crate) fn shreds_whole(&self, segment: u32) -> bool {
        self.to_shred.contains(&segment) && !self.in_place.contains_key(&segment)
    }

    /// Applies a change to the group with this number.
    ///
    /// # Errors
    /// The reason why the change is impossible. The state is then unchanged.
    pub(crate) fn apply(&mut self, number: u64, change: Change) -> Result<(), String> {
        if let Change::Create { name, assigned } = change {
            self.groups.insert(number, Group { name, assigned, ..Group::default() });
            return Ok(());
        }
        let group = self.groups.get_mut(&number).ok_or("the group does not exist")?;
        let erase = matches!(change, Change::Erase);
        let voids_index = match &change {
            Change::SavedIndex(sum) => {
                let valid = self.saved_indexes.entry(number).or_insert([*sum; 2]);
                *valid = [valid[1], *sum];
                false
            }
            Change::Store { cause, mark, .. } => *cause != Cause::Deleted || mark.first > mark.last,
            other => matches!(other, Change::Erase | Change::Rename(_)),
        };
        let is_compaction = matches!(change, Change::Compact { .. } | Change::Reset { .. });
        Remains::note(group, &change);
        group.apply(change)?;
        for segment in Remains::take_purged(group, is_compaction, erase) {
            if !self.to_shred.contains(&segment) || self.in_place.contains_key(&segment) {
                let count = self.in_place.entry(segment).or_insert(0);
                *count = count.wrapping_add(1);
            }
        }
        if voids_index {
            self.saved_indexes.remove(&number);
        }
        if group.erased_at.take_if(|index| erase || *index <= group.before).is_some() {
            for segment in std::mem::take(&mut group.copies) {
                if self.to_shred.insert(segment) {
                    self.in_place.entry(segment).or_insert(0);
                }
                self.in_place.entry(segment).and_modify(|count| *count = count.wrapping_add(1));
            }
        }
        if erase {
            self.groups.remove(&number);
        }
        Ok(())
    }
}

impl Group {
    pub(crate) fn is_meta(&self) -> bool {
        self.name == META_GROUP
    }

    /// Whether this is the group of a stream in a settings file, which is named `S-` and a hash.
    pub(crate) fn is_configured_stream(&self) -> bool {
        !self.assigned && self.name.strip_prefix("S-").is_some_and(|hash| hash.len() == 8)
    }

    pub(crate) fn is_set_aside(&self) -> bool {
        self.name.contains(ASIDE)
    }

    /// Records that votes may be lost, and with `log_end` also the last records.
    pub(crate) fn note_loss(&mut self, found: &Damage, log_end: bool) {
        let log_end = log_end || self.findings.iter().any(|found| matches!(found, Damaged::Log(_)));
        self.findings.retain(|found| matches!(found, Damaged::Store(_)));
        self.findings.push(Damaged::Vote(found.clone()));
        self.findings.extend(log_end.then(|| Damaged::Log(found.clone())));
    }

    /// Every extent that the group refers to.
    pub(crate) fn extents(&self) -> impl Iterator<Item = Extent> {
        let chunks = [false, true].into_iter().filter_map(|parts| self.chunks(parts));
        let chunks = chunks.flat_map(|chunks| &chunks.0).map(|(_, chunk)| *chunk);
        let records = self.log.iter().map(|record| record.data);
        records.chain(chunks).chain(self.blocks.iter().flat_map(Block::extents))
    }

    pub(crate) fn is_stale(&self, extent: Extent) -> bool {
        self.stale.contains(&extent.position())
    }

    /// The index of the last record.
    pub(crate) fn last(&self) -> u64 {
        self.before.saturating_add(self.log.len() as u64)
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.iter().map(|record| u64::from(record.data.length)).sum()
    }

    /// An estimate of the length of the stream's messages.
    pub(crate) fn message_bytes(&self) -> u64 {
        self.blocks.iter().map(Block::live_bytes).sum()
    }

    pub(crate) fn record(&self, index: u64) -> Option<&Record> {
        self.log.get(self.place(index)?)
    }

    fn record_mut(&mut self, index: u64) -> Option<&mut Record> {
        self.log.get_mut(self.place(index)?)
    }

    fn place(&self, index: u64) -> Option<usize> {
        index.checked_sub(self.before)?.checked_sub(1)?.try_into().ok()
    }

    /// The snapshot's file, or that of the parts.
    pub(crate) fn chunks(&self, parts: bool) -> Option<&Chunks> {
        if parts { self.parts.as_ref() } else { self.snapshot.as_ref().map(|(_, chunks)| chunks) }
    }

    fn apply(&mut self, change: Change) -> Result<(), String> {
        let (before, end) = (self.before, self.last());
        match change {
            Change::Create { .. } | Change::SavedIndex(_) => {}
            Change::Erase => self.drop_records(0..self.log.len()),
            Change::Append { index, data } => {
                if Some(index) != end.checked_add(1) {
                    return Err(format!("cannot append record {index}: the log ends at {end}"));
                }
                self.log.push_back(Record { data, shared: false });
            }
            Change::Truncate { last } => {
                if last < before {
                    return Err(format!(
                        "cannot truncate to {last}: the log starts after {before}"
                    ));
                }
                self.drop_records((last.min(end) - before) as usize..self.log.len());
            }
            Change::Compact { through } => {
                self.before = through.clamp(before, end);
                self.drop_records(0..(self.before - before) as usize);
            }
            Change::Reset { last } => {
                self.before = last;
                self.drop_records(0..self.log.len());
            }
            Change::Vote(vote) => self.vote = Some(vote),
            Change::Recovery(status) => {
                self.recovery = Some(status);
                self.findings.retain(|found| matches!(found, Damaged::Store(_)));
            }
            Change::Snapshot { index, chunks } => {
                self.snapshot.insert((index, Chunks::default())).1.extend(chunks);
            }
            Change::Part { offset: 0, chunks } => {
                self.parts.insert(Chunks::default()).extend(chunks)
            }
            Change::Part { offset, chunks } => self.parts_of_length(offset)?.extend(chunks),
            Change::Place { index, length } => {
                self.parts_of_length(length)?;
                self.snapshot = self.parts.take().map(|parts| (index, parts));
            }
            Change::DropParts => self.parts = None,
            Change::Store { removed, cause, added, value, mark } => {
                let shared = |block: &&Block| self.note_shared(block.data, mark.applied.get());
                if added.iter().filter(shared).count() < added.len() {
                    self.note_copied(mark.applied.get());
                }
                self.replace(&removed, cause, added)?;
                if cause == Cause::Erased {
                    self.erased_at =
                        Some(mark.applied.get().saturating_add((mark.entries > 0).into()));
                }
                match value {
                    Some(Value::OnlyAdds(bytes)) => self.only_adds = Some(bytes),
                    Some(Value::Configured(bytes)) => self.configured = Some(bytes),
                    Some(Value::Schedules(bytes)) => self.schedules = Some(bytes),
                    None => {}
                }
                self.only_adds.take_if(|_| !mark.only_added);
                self.mark = Some(mark);
                self.findings.retain(|found| !matches!(found, Damaged::Store(_)));
            }
            Change::MoveRecord { index, data } => {
                let record = self.record_mut(index).ok_or("the record to move does not exist")?;
                let old = std::mem::replace(record, Record { data, shared: false });
                self.copies.insert(old.data.segment);
                if self.is_stale(old.data) {
                    self.stale.insert(data.position());
                }
            }
            Change::MoveChunk { parts, at, data } => {
                let chunks = match parts {
                    true => self.parts.as_mut(),
                    false => self.snapshot.as_mut().map(|(_, chunks)| chunks),
                };
                let chunk = chunks.and_then(|chunks| chunks.0.get_mut(at));
                chunk.ok_or("the chunk to move does not exist")?.1 = data;
            }
            Change::MoveMessages { run, blocks } => {
                self.replace(&[run], Cause::Replaced, blocks)?
            }
            Change::Rename(name) => self.name = name,
            Change::Found(damaged) => self.findings.push(damaged),
        }
        Ok(())
    }

    fn drop_records(&mut self, places: std::ops::Range<usize>) {
        let unshared = self.log.drain(places).filter(|record| !record.shared);
        self.copies.extend(unshared.map(|record| record.data.segment));
        if self.log.len() < self.log.capacity() / 4 {
            self.log.shrink_to_fit();
        }
    }

    /// Notes and returns whether a block's data is the record that is applied, or the next one.
    fn note_shared(&mut self, data: Extent, applied: u64) -> bool {
        let mut shared = false;
        for index in [applied, applied.saturating_add(1)] {
            if let Some(record) = self.record_mut(index).filter(|record| record.data == data) {
                (record.shared, shared) = (true, true);
            }
        }
        shared
    }

    /// Notes that messages were copied out of the records since the mark, as those of a batch that
    /// spans records are. Other messages may keep such a record in use as their block.
    fn note_copied(&mut self, applied: u64) {
        let marked = self.mark.map_or(0, |mark| mark.applied.get()).min(applied);
        let place = |index: u64| (index.clamp(self.before, self.last()) - self.before) as usize;
        for record in self.log.range(place(marked)..place(applied.saturating_add(1))) {
            self.copies.insert(record.data.segment);
            self.stale.insert(record.data.position());
        }
    }

    fn replace(&mut self, removed: &[Run], cause: Cause, added: Vec<Block>) -> Result<(), String> {
        if !added.iter().all(Block::is_valid) {
            return Err("a block's sequences do not ascend".into());
        }
        for run in removed.iter().filter(|_| cause != Cause::Deleted) {
            // A table holds subjects and header fields.
            for extent in self.blocks.overlapping(*run).flat_map(Block::extents) {
                self.copies.insert(extent.segment);
                self.stale.insert(extent.position());
            }
        }
        self.blocks.remove_all(removed);
        for block in added {
            self.blocks.insert(block);
        }
        Ok(())
    }

    fn parts_of_length(&mut self, expected: u64) -> Result<&mut Chunks, String> {
        let found = self.parts.as_ref().map_or(0, Chunks::length);
        let parts = self.parts.as_mut().filter(|_| found == expected);
        parts.ok_or_else(|| format!("snapshot parts: found {found} bytes, expected {expected}"))
    }
}
