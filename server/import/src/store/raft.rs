//! The snapshot and log of one of nats-server's Raft groups.
//!
//! A log does not show which of its last entries are committed. All of the most advanced log count,
//! as they would if its server won the next election.

use std::path::Path;

use bytes::Bytes;
use jetwake::ids::GroupName;
use jetwake::wire::{AppendEntry, EntryKind, RaftSnapshot};

use super::blocks::Blocks;
use super::files::{MAX_STATE, entries, name, read};
use super::keys::StoreKeys;
use crate::inventory::LogPosition;
use crate::{At, ImportError, Result};

pub(super) struct Log {
    blocks: Blocks,
    start: LogPosition,
    snapshot: Option<Bytes>,
}

pub(super) enum Entry<'a> {
    /// The snapshot's file, or a state that a leader has sent to new replicas through the log.
    Snapshot(&'a Bytes),
    Normal(&'a Bytes),
}

impl Log {
    pub(super) fn open(dir: &Path, keys: &StoreKeys) -> Result<Self> {
        let numbered = |path: std::path::PathBuf| {
            let name = name(&path);
            let (term, index) = name.strip_prefix("snap.")?.split_once('.')?;
            Some((LogPosition { term: term.parse().ok()?, index: index.parse().ok()? }, path))
        };
        let newest = entries(&dir.join("snapshots"))?.into_iter().filter_map(numbered).max();
        let mut log =
            Self { blocks: Blocks::of(dir, keys)?, start: Default::default(), snapshot: None };
        if let Some((start, path)) = newest {
            let file = read(&path, MAX_STATE)?.unwrap_or_default();
            let snapshot = RaftSnapshot::decode(&file, &GroupName::new(name(dir)).at(dir)?);
            (log.start, log.snapshot) = (start, Some(snapshot.at(&path)?.data));
        }
        Ok(log)
    }

    /// Visits the snapshot and the entries after it, and returns the end of the log.
    pub(super) fn replay(
        &self,
        mut apply: impl FnMut(Entry<'_>) -> Result<(), Box<dyn std::error::Error>>,
    ) -> Result<LogPosition> {
        let (mut end, dir) = (self.start, &self.blocks.dir);
        if let Some(data) = self.snapshot.as_ref().filter(|data| !data.is_empty()) {
            apply(Entry::Snapshot(data)).at(&dir.with_file_name("snapshots"))?;
        }
        self.blocks.each(|record| {
            if record.is_removal || record.sequence <= end.index {
                return Ok(());
            } else if record.sequence - 1 != end.index {
                return Err(ImportError::at(dir, format!("entry {} is missing", end.index + 1)));
            }
            let append = AppendEntry::decode(&Bytes::copy_from_slice(record.payload)).at(dir)?;
            end = LogPosition { term: append.term.get(), index: record.sequence };
            append.entries.iter().try_for_each(|entry| match entry.kind {
                EntryKind::Normal => apply(Entry::Normal(&entry.data)).at(dir),
                EntryKind::Snapshot => apply(Entry::Snapshot(&entry.data)).at(dir),
                _ => Ok(()),
            })
        })?;
        Ok(end)
    }
}
