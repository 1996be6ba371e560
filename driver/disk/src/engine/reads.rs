//! Opens groups, and plans loads and reads: finds the extents that the reader needs for them.

use jetwake::command::SnapshotFile;
use jetwake::event::{Damaged, Event, Failure, Opened, RecoveryStatus, SnapshotFound};
use jetwake::ids::{GroupId, GroupName, Index, LoadId};

use super::{Engine, LogWatch, Open};
use crate::failure::{damage, into_damage};
use crate::pages::PageJob;
use crate::reader::{BlockSource, Job, Source, Wanted};
use crate::segment::Extent;
use crate::state::{Change, Group};

/// Maximum size in bytes of a snapshot that is passed to the node in one piece.
const MAX_UNCHUNKED_BYTES: u64 = 1 << 20;

impl Engine {
    /// Returns a group's number, after creating the group if it is new.
    pub(crate) fn create(&mut self, name: &str, assigned: bool) -> u64 {
        if let Some(number) = self.numbers.get(name) {
            return *number;
        }
        let number = self.next_number;
        self.next_number = number.wrapping_add(1);
        self.numbers.insert(name.into(), number);
        self.indexed.lacks_group = true;
        // Creating a group never fails.
        let _ = self.apply(number, Change::Create { name: name.into(), assigned });
        number
    }

    /// Opens a group, and describes its contents.
    pub(crate) fn open_group(&mut self, id: GroupId, name: &GroupName, assigned: bool) -> Opened {
        self.unpin(id);
        let number = self.create(name.as_str(), assigned);
        if self.state.groups[&number].parts.is_some() {
            let _ = self.apply(number, Change::DropParts);
        }
        let mut open =
            Open { number, log_failed: None, store_failed: None, watch: LogWatch::default() };
        self.state.groups.entry(number).and_modify(|group| group.opened_at = group.last());
        let group = &self.state.groups[&number];
        let (before, last) = (group.before, group.last());
        let mut opened = Opened {
            vote: group.vote,
            snapshot: None,
            log: (before < last).then(|| (Index::new(before + 1), Index::new(last))),
            store: group.mark,
            only_adds: group.only_adds.clone(),
            configured: group.configured.clone(),
            schedules: group.schedules.clone(),
            standing: group.recovery.clone().unwrap_or(RecoveryStatus::Unknown),
            damage: group.findings.clone(),
        };
        let found = |what: &str| damage(self.volume.path(), None, format!("group {name}: {what}"));
        if group.mark.is_some_and(|mark| mark.only_added) && group.only_adds.is_none() {
            opened.damage.push(Damaged::Store(found("the catchup target is missing")));
        }
        let gap = match &group.snapshot {
            Some((index, _)) => {
                (*index < before).then(|| format!("the snapshot covers up to {index}"))
            }
            None => (before > 0).then(|| "no snapshot".into()),
        };
        let gap = gap.map(|gap| found(&format!("{gap}, but the log starts after {before}")));
        opened.damage.extend(gap.map(Damaged::Snapshot));
        match group.chunks(false) {
            Some(chunks) if chunks.length() > MAX_UNCHUNKED_BYTES => {
                opened.snapshot = Some(SnapshotFound::InParts { length: chunks.length() });
            }
            Some(chunks) => {
                let sources: Vec<_> =
                    chunks.0.iter().map(|(_, chunk)| self.writer.source(*chunk)).collect();
                match self.reader.snapshot(&group.name, &sources) {
                    Ok(file) => opened.snapshot = Some(SnapshotFound::Whole(file)),
                    Err(failure) => {
                        // Any other error may be temporary. The node must not discard data for it.
                        if !matches!(failure, Failure::Damaged(_)) {
                            (open.log_failed, open.store_failed) =
                                (Some(failure.clone()), Some(failure.clone()));
                        }
                        opened.damage.push(Damaged::Snapshot(into_damage(failure)));
                    }
                }
            }
            None => {}
        }
        self.open.insert(id, open);
        (self.out.jobs)(Job::Page(PageJob::Opened { group: id, number }));
        opened
    }

    pub(super) fn submit(&mut self, load: LoadId, job: Result<Job, Failure>) {
        match job {
            Ok(job) => (self.out.jobs)(job),
            Err(failure) => (self.out.report)(Event::LoadFailed { load, failure }),
        }
    }

    pub(super) fn plan_load(
        &self,
        id: LoadId,
        group: GroupId,
        (first, last): (u64, u64),
        mut bytes: u64,
    ) -> Result<Job, Failure> {
        let number = self.number(group)?;
        let group = &self.state.groups[&number];
        if first <= group.before || last > group.last() || first > last {
            let (before, end) = (group.before, group.last());
            let why = format!(
                "cannot load records {first} to {last}: the log starts after {before} and ends at {end}"
            );
            return Err(self.refused(number, &why));
        }
        let mut records = Vec::new();
        for record in (first..=last).map_while(|index| group.record(index)) {
            if u64::from(record.data.length) > bytes && !records.is_empty() {
                break;
            }
            bytes = bytes.saturating_sub(record.data.length.into());
            records.push(self.writer.source(record.data));
        }
        Ok(Job::Records { id, group: group.name.clone(), first, records })
    }

    pub(super) fn plan_snapshot(
        &self,
        id: LoadId,
        group: GroupId,
        file: SnapshotFile,
        offset: u64,
        bytes: u64,
    ) -> Result<Job, Failure> {
        let number = self.number(group)?;
        let group = &self.state.groups[&number];
        let chunks = group.chunks(file == SnapshotFile::Parts);
        let chunks = &chunks.ok_or_else(|| self.refused(number, "there is no snapshot to load"))?.0;
        let chunks =
            &chunks[chunks.partition_point(|(start, _)| *start <= offset).saturating_sub(1)..];
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let skip = chunks.first().map_or(0, |(start, _)| size(offset.saturating_sub(*start)));
        let wanted = chunks.iter().take_while(|(start, _)| *start < offset.saturating_add(bytes));
        let chunks = wanted.map(|(_, chunk)| self.writer.source(*chunk)).collect();
        Ok(Job::Snapshot { id, group: group.name.clone(), chunks, skip, length: size(bytes) })
    }

    pub(super) fn plan_read(
        &self,
        id: LoadId,
        group: GroupId,
        wanted: Wanted,
        summaries: bool,
    ) -> Result<Job, Failure> {
        let group = &self.state.groups[&self.number(group)?];
        Ok(plan_messages(id, group, wanted, summaries, |extent| self.writer.source(extent)))
    }

    /// The tables after those of a read of summaries. They are small and far apart, so reading them
    /// one by one would wait for the disk each time. Instead it loads them while the node is busy.
    pub(super) fn plan_prefetch(&self, group: GroupId, job: &Job) -> Option<Job> {
        let Job::Messages { wanted, blocks, next, summaries: true, .. } = job else { return None };
        let group = &self.state.groups[&self.number(group).ok()?];
        let following = group.blocks.overlapping(((*next)?, wanted.run.1));
        Some(Job::Prefetch(following.take(blocks.len()).map(|block| block.table).collect()))
    }
}

/// Only the tables know the messages' lengths, so this estimates how many blocks are needed.
/// The read then returns fewer messages than its limits allow, at worst.
pub(super) fn plan_messages(
    id: LoadId,
    group: &Group,
    wanted: Wanted,
    summaries: bool,
    source: impl Fn(Extent) -> Source,
) -> Job {
    let (mut blocks, mut next, mut messages, mut bytes) = (Vec::new(), None, 0_u64, 0_u64);
    for block in group.blocks.overlapping(wanted.run) {
        if !blocks.is_empty() && (messages >= wanted.messages as u64 || bytes > wanted.bytes) {
            next = Some(block.first());
            break;
        }
        let live = block.live_from(wanted.run.0);
        let (count, length) = match summaries {
            true => (1, block.table.length.into()),
            false => (live, block.bytes_of(live)),
        };
        (messages, bytes) = (messages.saturating_add(count), bytes.saturating_add(length));
        blocks.push(BlockSource {
            block: block.clone(),
            data: source(block.data),
            table: source(block.table),
        });
    }
    Job::Messages { id, group: group.name.clone(), wanted, blocks, next, summaries }
}
