//! Finds the messages that a stream's replica has. It keeps one bit for each, and reads them again
//! to copy them.

use std::path::Path;

use jetwake::ids::Sequence;
use jetwake::internals::file_store::{Index, Record};
use jetwake::subject::matches;
use jetwake::wire::{ConsumerConfig, SequenceSet, StreamConfig};

use super::blocks::Blocks;
use super::gaps::Gaps;
use super::keys::StoreKeys;
use super::raft::Log;
use super::sources::Sources;
use super::tail::{Stored, Tail};
use crate::inventory::{LogPosition, Replica, Unexplained};
use crate::positions::Doubt;
use crate::run::Pace;
use crate::{ImportError, LOG, Result};

/// Maximum messages of an index that are looked for in the log, because no block has them.
const MAX_ABSENT: usize = 1 << 16;

pub(crate) struct Messages {
    blocks: Blocks,
    live: SequenceSet,
    tail: Tail,
    log: LogPosition,
    unexplained: Unexplained,
    pub(crate) last: u64,
    pub(crate) sources: Sources,
    doubts: Vec<Doubt>,
    /// The size of the records that were messages when the scan read them,.
    pub(super) bytes: u64,
    /// Whether the index is current. Otherwise the stream's limits may have removed more messages.
    pub(crate) is_exact: bool,
    /// The last message of an interest stream that matches no known consumer.
    pub(crate) unclaimed: Option<u64>,
}

impl Messages {
    /// Checks every record. `group` is the directory of the replica's Raft group.
    pub(super) fn scan(
        dir: &Path,
        config: &StreamConfig,
        group: Option<&Path>,
        keys: &StoreKeys,
    ) -> Result<Self> {
        let blocks = Blocks::of(dir, keys)?;
        if !blocks.dir.is_dir() {
            tracing::warn!(target: LOG, "{:?} is missing: that stream's messages may be lost", blocks.dir);
        }
        let (index, end) = (blocks.index()?, blocks.end()?);
        let is_current = index.as_ref().filter(|it| !it.exceeds(config)).is_some_and(|it| {
            it.end == end || it.end.block == end.block && end.checksum == 0 && it.spans.is_empty()
        });
        let (mut sources, mut bytes) = (Sources::read(dir, config)?, 0);
        let (mut live, mut tail) = (SequenceSet::new(), Tail::default());
        let (mut pace, mut gaps, mut block) = (Pace::new(), Gaps::default(), 0);
        let torn = blocks.each::<ImportError>(|record| {
            if !is_current
                && record.sequence > tail.last
                && std::mem::replace(&mut block, record.block) != record.block
                && !record.is_removal
            {
                for absent in gaps.add(tail.last + 1..=record.sequence - 1) {
                    if index
                        .as_ref()
                        .is_none_or(|it| absent.get() > it.last || it.has(absent.get()))
                    {
                        live.insert(absent);
                    }
                }
            }
            // An old index does not describe a sequence that was used again after a truncation.
            let is_gone = index.as_ref().is_some_and(|it| {
                (is_current || record.sequence <= it.last && record.time <= it.time)
                    && !it.has(record.sequence)
            });
            match record.is_removal || is_gone || record.subject.is_empty() {
                true => _ = live.remove(Sequence::new(record.sequence)),
                false => {
                    live.insert(Sequence::new(record.sequence));
                    bytes += record.size();
                }
            }
            sources.note(&record);
            tail.note_stored(&record);
            if record.sequence.is_multiple_of(256) && pace.is_due() {
                tracing::info!(target: LOG, "checked {dir:?} up to sequence {}", tail.last);
            }
            Ok(())
        })?;
        let mut absent = Vec::new();
        if let Some(index) = index.as_ref().filter(|_| is_current) {
            absent.extend(listed_only(index, &live, config).take(MAX_ABSENT));
            absent.iter().for_each(|it| _ = live.insert(it.sequence));
            tail.last = index.last;
        }
        let mut log = LogPosition::default();
        if let Some(group) = group {
            let stored =
                Stored { blocks: &blocks, config, version: index.as_ref().map(|it| it.version) };
            log = tail.read(&Log::open(group, keys)?, &stored, &mut live)?;
            tail.records().for_each(|record| sources.note(&record));
            bytes += tail.records().map(|record| record.size()).sum::<u64>();
        }
        // Since 2.12, a block can go before the last one has the tombstones or messages that emptied it.
        let may_have_evicted = tail.records().next().is_some()
            && config.max_msgs.max(config.max_bytes).max(config.max_msgs_per_subject) > 0;
        let mut reported = None;
        for &Absent { block, sequence } in &absent {
            let path = || blocks.dir.join(format!("{block}.blk"));
            let is_live = live.remove(sequence);
            let may_be_removed = may_have_evicted || sequence.get() <= tail.purges.last;
            if (is_live && !may_be_removed) || absent.len() == MAX_ABSENT {
                return Err(ImportError::at(&path(), format!("message {sequence} is missing")));
            }
            if is_live && reported.replace(block) != Some(block) {
                tracing::warn!(target: LOG, "{:?} lacks message {sequence}, which index.db lists: a limit or a purge removed it, or the block is lost", path());
            }
        }
        let unexplained = gaps.finish(&mut live, config, tail.purges.last);
        // Without a log, a purge of the first messages may leave no trace.
        if let Some(gap) = unexplained.lost.as_ref().filter(|it| *it.start() > 1) {
            tracing::warn!(target: LOG, "{:?} has neither the messages {gap:?} nor their removal: a block may be lost", blocks.dir);
        }
        let listed = index.as_ref().and_then(|it| it.spans.last()).map_or(0, |it| it.last);
        if listed > tail.last {
            let why = format!("the messages end at {}, but index.db has {listed}", tail.last);
            return Err(torn.unwrap_or_else(|| ImportError::at(&blocks.dir, why)));
        } else if let Some(torn) = torn {
            tracing::warn!(target: LOG, "{torn}: ignoring this interrupted write");
        }
        let last = tail.last.max(index.as_ref().map_or(0, |it| it.last));
        let doubts =
            sources.doubts(config, (last, index.map_or(0, |it| it.time)), !live.is_empty());
        let is_exact = is_current && tail.records().next().is_none();
        Ok(Self {
            blocks,
            live,
            tail,
            log,
            unexplained,
            last,
            sources,
            doubts,
            bytes,
            is_exact,
            unclaimed: None,
        })
    }

    pub(super) fn find_unclaimed<'a>(
        self,
        consumers: impl Iterator<Item = &'a ConsumerConfig>,
    ) -> Result<Self> {
        let (mut filters, mut unclaimed) = (Vec::new(), None);
        for ConsumerConfig { filter_subject, filter_subjects, .. } in consumers {
            if filter_subject.is_empty() && filter_subjects.is_empty() {
                return Ok(self);
            }
            filters.extend(filter_subjects.iter().chain([filter_subject]).map(String::as_bytes));
        }
        self.each::<ImportError>(|record| {
            let record =
                record.filter(|it| !filters.iter().any(|filter| matches(filter, it.subject)));
            unclaimed = record.map(|it| it.sequence).or(unclaimed);
            Ok(())
        })?;
        Ok(Self { unclaimed, ..self })
    }

    pub(crate) const fn count(&self) -> u64 {
        self.live.len()
    }

    pub(super) fn replica(&self) -> Replica {
        let (is_behind, unexplained) = (self.tail.needed > self.last, self.unexplained.clone());
        Replica {
            is_behind,
            log: self.log,
            last: self.last,
            messages: self.count(),
            unexplained,
            doubts: self.doubts.clone(),
        }
    }

    /// Visits the messages in order, and `None` for each other record.
    pub(crate) fn each<E: From<ImportError>>(
        &self,
        mut visit: impl FnMut(Option<Record<'_>>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut last, mut count) = (0, 0);
        let mut filter = |record: Record<'_>| {
            let is_live = !record.is_removal && self.live.contains(Sequence::new(record.sequence));
            if is_live && record.sequence > last {
                (last, count) = (record.sequence, count + 1);
                return visit(Some(record));
            }
            visit(None)
        };
        self.blocks.each(&mut filter)?;
        self.tail.records().try_for_each(filter)?;
        let why = format!("found {count} messages in order, expected {}", self.count());
        if count == self.count() {
            Ok(())
        } else {
            Err(ImportError::at(&self.blocks.dir, why).into())
        }
    }
}

struct Absent {
    block: u64,
    sequence: Sequence,
}

/// The messages that a current index lists, and the blocks lack.
fn listed_only(
    index: &Index,
    live: &SequenceSet,
    config: &StreamConfig,
) -> impl Iterator<Item = Absent> {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64;
    // Expiry deletes a block without a trace.
    let oldest = if config.max_age > 0 { now.saturating_sub(config.max_age) } else { i64::MIN };
    index.spans.iter().filter(move |span| span.last_time >= oldest).flat_map(|span| {
        let is_absent = |it: &Sequence| !live.contains(*it) && !span.deleted.contains(*it);
        let absent = (span.first..=span.last).map(Sequence::new).filter(is_absent);
        absent.map(|sequence| Absent { block: span.block, sequence })
    })
}
