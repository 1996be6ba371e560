//! The storage engine: performs the disk commands of all groups on one sequence of segment files.
//!
//! Every change goes into that one sequence, in command order. One fsync therefore serves all
//! groups, and a crash keeps a prefix of the commands. The engine has no thread and no clock: its
//! caller passes it commands, and calls [`commit`](Engine::commit), [`work`](Engine::work) and
//! [`tick`](Engine::tick). It leaves reads to [jobs](Job), and other slow work to [chores](crate::chore).

mod backlog;
mod bypass;
mod changes;
mod compaction;
mod compression;
mod cut;
mod erasure;
mod indexing;
mod pins;
mod reads;
mod reclaim;
mod saved_indexes;
mod space;
mod start;
mod survey;
mod verify;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jetwake::command::{Command, StoreChange};
use jetwake::event::{AsideCopy, Event, Failure};
use jetwake::ids::{GroupId, GroupName, Sequence, StoreId, WriteId};
use jetwake::memory::MemoryDisk;
use jetwake::time::Time;
use jetwake::wire::StorageType;
use tokio::time::Instant;

pub(crate) use self::bypass::Bypass;
use self::bypass::Lent;
use self::compaction::LogWatch;
use self::compression::Compression;
pub(crate) use self::erasure::Overwrite;
use self::erasure::Overwriting;
use self::indexing::Indexed;
use self::pins::Pins;
use self::reclaim::Reclaim;
use self::space::Room;
pub(crate) use self::space::{KEPT_FOR_START, RESERVE};
use self::verify::{Protector, Verifier};
use crate::blocks::Block;
use crate::chore::Chores;
use crate::failure::{WriteError, damage};
use crate::pages::PageJob;
use crate::reader::{Job, Reader, Wanted};
use crate::segment::Extent;
use crate::state::{ASIDE, Change, State, encode};
use crate::volume::{Space, Volume};
use crate::writer::Writer;
use crate::{LOG, Report, unclaimed};

/// Staged bytes at which store changes are written, although no command waits for them.
const FLUSH_BYTES: u64 = 1 << 20;
/// Bytes below which writing costs less than waking a thread.
pub(crate) const SMALL_BYTES: u64 = 16 << 10;
/// A block is small if this many of its size fit into a full one. Each block takes memory, so
/// neighbouring small ones are merged.
const SMALL_PER_BLOCK: u64 = 32;

/// Receives the latency of fsyncs, once the node is monitored.
pub(crate) type FsyncHook = Arc<OnceLock<Box<dyn Fn(Duration) + Send + Sync>>>;

/// The sizes that the engine works with, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// The length at which a segment ends. Space is freed in these units.
    pub(crate) segment: u64,
    /// The maximum length of a block that the engine packs itself, unless one message is longer.
    pub(crate) block: u64,
    /// The length of each of the files that are deleted to make room when the disk is full.
    pub(crate) reserve: u64,
    /// The free space below which the node is notified that the disk is full.
    pub(crate) headroom: u64,
}

impl Sizes {
    /// The length below which the description of a block or a group takes as much space as its data.
    const fn tiny(self) -> u64 {
        self.block / 256
    }

    fn is_tiny(self, block: &Block) -> bool {
        block.live_bytes() < self.tiny() && block.data != Extent::LOST
    }

    const fn is_small(self, live_bytes: u64) -> bool {
        live_bytes < self.block / SMALL_PER_BLOCK
    }

    /// Chooses smaller sizes for a small file system.
    pub(crate) fn of(space: Option<Space>) -> Self {
        let total = space.map_or(u64::MAX, |space| space.total);
        Self {
            segment: (total / 32).clamp(1 << 20, 16 << 20),
            block: 256 << 10,
            reserve: (total / 64).min(1 << 20),
            headroom: (total / 8).min(256 << 20),
        }
    }
}

/// The receivers of an engine's output.
pub(crate) struct Outputs {
    pub(crate) report: Report,
    /// Must pass the jobs to a [`Reader`] in order.
    pub(crate) jobs: Box<dyn FnMut(Job) + Send>,
    /// Call [`Engine::work`] after each of them.
    pub(crate) chores: Chores,
    /// If it is set, every command must pass through it first.
    pub(crate) bypass: Option<Arc<Bypass>>,
    /// For the fsyncs that log writes wait for.
    pub(crate) log_fsyncs: FsyncHook,
    /// For the fsyncs that stores request.
    pub(crate) store_fsyncs: FsyncHook,
}

impl Outputs {
    /// Outputs for an engine that is given no commands.
    pub(crate) fn discarded() -> Self {
        let (log_fsyncs, store_fsyncs) = Default::default();
        Self {
            report: Arc::new(drop),
            jobs: Box::new(drop),
            chores: Chores::inline(),
            bypass: None,
            log_fsyncs,
            store_fsyncs,
        }
    }
}

/// An open group with file storage.
struct Open {
    number: u64,
    /// The first failure of a log write. Later ones fail too, because they must not become durable
    /// without it.
    log_failed: Option<Failure>,
    /// The same for the store.
    store_failed: Option<Failure>,
    watch: LogWatch,
}

/// The commands that are performed but not reported.
#[derive(Default)]
struct Waiting {
    /// The last log write.
    written: Option<WriteId>,
    /// The first log write of each group with file storage.
    unsynced: BTreeMap<GroupId, WriteId>,
    /// Whether there is a log write of a memory group.
    in_memory: bool,
    /// The last store write.
    stored: Option<StoreId>,
    syncs: Vec<(GroupId, StoreId)>,
}

pub(crate) struct Engine {
    volume: Arc<dyn Volume>,
    sizes: Sizes,
    out: Outputs,
    state: State,
    /// The number of each group in `state`.
    numbers: BTreeMap<String, u64>,
    next_number: u64,
    open: BTreeMap<GroupId, Open>,
    memory: MemoryDisk,
    writer: Writer,
    /// For the engine's own reads.
    reader: Reader,
    waiting: Waiting,
    /// The number of commands that are complete or staged.
    performed: u64,
    /// The failure after which the engine writes nothing more.
    failed: Option<Failure>,
    indexed: Indexed,
    room: Room,
    reclaim: Reclaim,
    overwriting: Overwriting,
    pins: Pins,
    verifier: Verifier,
    protector: Protector,
    compression: Compression,
    /// The encoding of the last change, kept for its allocation.
    encoded: Vec<u8>,
}

impl Engine {
    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    /// Returns a reader for this engine's jobs.
    pub(crate) fn new_reader(&self) -> Reader {
        let mut reader = Reader::new(self.volume.clone(), self.state.seed);
        reader.corrupt.clone_from(&self.reader.corrupt);
        reader.rewrites = true;
        reader
    }

    /// The bytes that the next commit would write.
    pub(crate) fn staged(&self) -> u64 {
        self.writer.staged()
    }

    /// Whether the next commit has an fsync.
    pub(crate) fn awaits_fsync(&self) -> bool {
        !self.waiting.unsynced.is_empty() || !self.waiting.syncs.is_empty()
    }

    /// Performs a disk command. Writes are reported by the next [`commit`](Self::commit).
    pub(crate) fn execute(&mut self, command: Command) {
        if self.out.bypass.as_ref().is_none_or(|bypass| bypass.claim(&command)) {
            self.perform(command);
        }
        self.performed += 1;
    }

    /// Runs an operation that waits for the disk. Reads go on meanwhile.
    fn blocking<T>(&mut self, operation: impl FnOnce(&mut Writer) -> T) -> T {
        let Some(bypass) = &self.out.bypass else {
            return operation(&mut self.writer);
        };
        let (state, open) = (std::mem::take(&mut self.state), std::mem::take(&mut self.open));
        let lent = Arc::new(Lent { state, open, written: self.writer.written() });
        bypass.lend(lent.clone(), self.performed);
        let result = operation(&mut self.writer);
        bypass.recall();
        let lent = Arc::into_inner(lent).expect("the bypass has returned the state");
        (self.state, self.open) = (lent.state, lent.open);
        result
    }

    fn perform(&mut self, command: Command) {
        match command {
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
            | Command::ReadSummaries { group, .. }
            | Command::Pin { group, .. }
            | Command::SetAside(group)
            | Command::Reopen(group)
                if self.memory.is_open(group) =>
            {
                self.in_memory(command)
            }
            // After a restart such a group is blank, vote included, so the member recovers from its
            // peers as after the loss of a disk.
            Command::OpenGroup { storage: StorageType::Memory, .. } => self.in_memory(command),
            Command::OpenGroup { group, name, .. } => {
                let disk = self.open_group(group, &name, true);
                (self.out.report)(Event::Opened { group, disk });
            }
            Command::Page { group, operation } => self.page(group, operation),
            Command::Pin { group, pin, operation } => self.pin(group, pin, operation),
            Command::SetAside(group) => self.set_aside(group),
            Command::CutStream { name, after } => self.cut_stream(&name, after),
            Command::SetAsideIfWritten { name, since } => self.set_aside_if_written(&name, since),
            Command::SetAsideUnassigned { assigned } => self.set_aside_unassigned(&assigned),
            Command::Reopen(group) => self.reopen(group),
            Command::ListCopies => {
                let open = self.open.values().map(|it| it.number).collect();
                (self.out.report)(Event::Copies(unclaimed::copies(&self.state, &open)));
            }
            Command::Reinstate(copy) => self.reinstate(&copy),
            Command::CloseGroup(group) => {
                self.open.remove(&group);
                self.unpin(group);
                (self.out.jobs)(Job::Page(PageJob::Closed(group)));
                self.in_memory(command);
            }
            Command::EraseGroup(ref name) => {
                self.erase(name.as_str());
                self.warn_of_copies(name);
                self.in_memory(command);
            }
            Command::Write { id, group, change } => {
                let number = self.writable(group, |open| &open.log_failed);
                match number.and_then(|number| self.write(number, change)) {
                    Ok(()) => {
                        self.waiting.written = Some(id);
                        self.waiting.unsynced.entry(group).or_insert(id);
                    }
                    Err(failure) => self.write_failed(group, id, failure),
                }
            }
            Command::Store { id, group, change, mark } => {
                match &change {
                    StoreChange::Remove(ranges) => self.count_removal(group, ranges),
                    StoreChange::Clear => {
                        self.count_removal(group, &[(Sequence::ZERO, Sequence::MAX)])
                    }
                    _ => {}
                }
                let number = self.writable(group, |open| &open.store_failed);
                match number.and_then(|number| self.store(number, change, mark)) {
                    Ok(()) => self.waiting.stored = Some(id),
                    Err(failure) => self.store_failed(group, failure),
                }
            }
            Command::SyncStore { group, through } => {
                match self.writable(group, |open| &open.store_failed) {
                    Ok(_) => self.waiting.syncs.push((group, through)),
                    Err(failure) => self.store_failed(group, failure),
                }
            }
            Command::Load { id, group, first, last, bytes } => {
                let job = self.plan_load(id, group, (first.get(), last.get()), bytes.get());
                self.submit(id, job);
            }
            Command::LoadSnapshot { id, group, file, offset, bytes } => {
                let job = self.plan_snapshot(id, group, file, offset, bytes.get());
                self.submit(id, job);
            }
            Command::Read { id, group, first, last, messages, bytes }
            | Command::ReadSummaries { id, group, first, last, messages, bytes } => {
                self.report_stored();
                let wanted =
                    Wanted { run: (first.get(), last.get()), messages, bytes: bytes.get() };
                let summaries = matches!(command, Command::ReadSummaries { .. });
                let job = self.plan_read(id, group, wanted, summaries);
                let prefetch = job.as_ref().ok().and_then(|job| self.plan_prefetch(group, job));
                self.submit(id, job);
                prefetch.into_iter().for_each(&mut self.out.jobs);
            }
            // `Disk::perform` queues no other commands.
            _ => {}
        }
    }

    fn in_memory(&mut self, command: Command) {
        if matches!(command, Command::SetAside(_)) {
            self.commit();
        }
        self.memory.perform(command);
        // Reports of writes cover all groups, so they wait for the earlier writes to files.
        match self.memory.poll() {
            Some(Event::Written { through }) => {
                (self.waiting.written, self.waiting.in_memory) = (Some(through), true);
            }
            Some(Event::Stored { through }) => self.waiting.stored = Some(through),
            Some(event) => {
                self.report_stored();
                (self.out.report)(event);
            }
            None => {}
        }
    }

    /// The change precedes every later write in the segments, and so is durable before them.
    pub(crate) fn erase(&mut self, name: &str) {
        if let Some(number) = self.numbers.remove(name) {
            // This fails only for a group that does not exist.
            let _ = self.apply(number, Change::Erase);
        }
    }

    /// Names the copies of a group that were set aside. They keep its messages although it is erased.
    fn warn_of_copies(&self, name: &GroupName) {
        let prefix = format!("{name}{ASIDE}");
        let copies =
            self.numbers.range(prefix.clone()..).take_while(|it| it.0.starts_with(&prefix));
        for (_, number) in copies {
            unclaimed::warn_of_set_aside(self.volume.path(), &self.state.groups[number]);
        }
    }

    /// Marks every replica that is not set aside, and returns their number.
    pub(crate) fn declare_restore(
        &mut self,
        declaration: jetwake::DeclaredRestore,
    ) -> Result<usize, Failure> {
        let in_use = self.state.groups.iter().filter(|(_, group)| !group.is_set_aside());
        let replicas: Vec<_> = in_use
            .map(|(number, group)| (*number, group.recovery.clone(), group.findings.clone()))
            .collect();
        let count = replicas.len();
        for (number, status, findings) in replicas {
            self.apply(number, Change::Recovery(declaration.status(status.unwrap_or_default())))?;
            // A new status counts as the node's reaction to these, and the node has yet to see them.
            for found in findings
                .into_iter()
                .filter(|found| !matches!(found, jetwake::event::Damaged::Store(_)))
            {
                self.apply(number, Change::Found(found))?;
            }
        }
        Ok(count)
    }

    /// Renames a group, and opens an empty one in its place.
    fn set_aside(&mut self, id: GroupId) {
        self.commit();
        let Ok(number) = self.number(id) else { return };
        let group = &self.state.groups[&number];
        let (Ok(name), assigned) = (GroupName::new(&group.name), group.assigned) else { return };
        self.move_aside(number, &name);
        let disk = self.open_group(id, &name, assigned);
        (self.out.jobs)(Job::Report(Box::new(Event::Opened { group: id, disk })));
    }

    /// An unused name for a copy of a group.
    fn aside_name(&self, name: &GroupName) -> String {
        let mut names = (1_u64..).map(|count| format!("{name}{ASIDE}{count}"));
        names.find(|aside| !self.numbers.contains_key(aside)).unwrap_or_default()
    }

    /// Gives a group an unused name, or erases it if it has no data.
    fn move_aside(&mut self, number: u64, name: &GroupName) {
        let has_data = self.state.groups[&number].extents().next().is_some();
        match has_data.then(|| self.aside_name(name)) {
            Some(aside) => {
                self.numbers.remove(name.as_str());
                self.numbers.insert(aside.clone(), number);
                // This fails only for a group that does not exist.
                let _ = self.apply(number, Change::Rename(aside));
                unclaimed::warn_of_set_aside(self.volume.path(), &self.state.groups[&number]);
            }
            None => self.erase(name.as_str()),
        }
    }

    fn set_aside_unassigned(&mut self, assigned: &[GroupName]) {
        self.commit();
        let open = self.open.values().map(|it| it.number).collect();
        let closed: Vec<_> = unclaimed::closed(&self.state, &open)
            .filter_map(|(number, group)| Some((number, GroupName::new(group.name.clone()).ok()?)))
            .collect();
        for (number, name) in closed {
            if assigned.binary_search(&name).is_err() {
                self.move_aside(number, &name);
            }
        }
    }

    fn set_aside_if_written(&mut self, name: &GroupName, since: Time) {
        let Some(&number) = self.numbers.get(name.as_str()) else { return };
        self.commit();
        let Some(group) = self.state.groups.get(&number) else { return };
        let mark = group.mark.unwrap_or_default();
        let is_stored = mark.first <= mark.last && mark.last_time >= since.as_timestamp();
        // A crash leaves the last messages only in the log. A consumer's group has no mark.
        let unapplied = (mark.applied.get().saturating_add(1)..=group.last()).rev();
        let mut records = unapplied.map_while(|index| group.record(index));
        let is_late = is_stored
            || group.mark.is_some()
                && records.any(|it| {
                    let record =
                        self.reader.read(&self.writer.source(it.data), &|| name.to_string());
                    record.map_or(true, |it| unclaimed::may_have_message_since(&it, since))
                });
        if is_late {
            self.move_aside(number, name);
        }
    }

    fn reopen(&mut self, id: GroupId) {
        self.commit();
        let Ok(number) = self.number(id) else { return };
        let Ok(name) = GroupName::new(&self.state.groups[&number].name) else { return };
        let disk = self.open_group(id, &name, false);
        (self.out.jobs)(Job::Report(Box::new(Event::Opened { group: id, disk })));
    }

    /// Gives a copy its group's name again, unless another group with data has that.
    fn reinstate(&mut self, copy: &AsideCopy) {
        let name = copy.group.as_str();
        let current = self.numbers.get(name).and_then(|number| self.state.groups.get(number));
        if current.is_none_or(|group| group.extents().next().is_none())
            && let Some(number) = self.numbers.remove(&copy.name)
        {
            self.erase(name);
            self.numbers.insert(name.into(), number);
            // This fails only for a group that does not exist.
            let _ = self.apply(number, Change::Rename(name.into()));
        }
    }

    /// The number of an open group that exists.
    fn number(&self, group: GroupId) -> Result<u64, Failure> {
        let number = self.open.get(&group).map(|open| open.number);
        let number = number.filter(|number| self.state.groups.contains_key(number));
        let what = || format!("unknown group {group}: it is not open");
        number.ok_or_else(|| Failure::Io(damage(self.volume.path(), None, what())))
    }

    fn writable(
        &self,
        group: GroupId,
        failed: fn(&Open) -> &Option<Failure>,
    ) -> Result<u64, Failure> {
        let number = self.number(group)?;
        let failed = failed(&self.open[&group]).as_ref().or(self.failed.as_ref());
        failed.cloned().map_or(Ok(number), Err)
    }

    /// Applies a change to the state, and stages it.
    pub(crate) fn apply(&mut self, number: u64, change: Change) -> Result<(), Failure> {
        self.compression.observe(number, &change);
        self.encoded.clear();
        self.encoded = encode(&(number, &change), std::mem::take(&mut self.encoded));
        let saved = self.state.saved_indexes.len();
        self.state.apply(number, change).map_err(|why| self.refused(number, &why))?;
        if self.state.saved_indexes.len() < saved {
            (self.out.jobs)(Job::Page(PageJob::Void { number }));
        }
        self.writer.push(&self.encoded);
        self.indexed.stale = true;
        self.reclaim.changed();
        Ok(())
    }

    /// The failure of a command that breaks the contract.
    fn refused(&self, number: u64, why: &str) -> Failure {
        let name = self.state.groups.get(&number).map_or("", |group| &group.name);
        Failure::Io(damage(self.volume.path(), None, format!("group {name}: {why}")))
    }

    fn write_failed(&mut self, group: GroupId, write: WriteId, failure: Failure) {
        if let Some(open) = self.open.get_mut(&group) {
            open.log_failed.get_or_insert_with(|| failure.clone());
        }
        (self.out.report)(Event::WriteFailed { group, write, failure });
    }

    fn store_failed(&mut self, group: GroupId, failure: Failure) {
        if let Some(open) = self.open.get_mut(&group) {
            open.store_failed.get_or_insert_with(|| failure.clone());
        }
        (self.out.report)(Event::StoreFailed { group, failure });
    }

    /// While the disk takes no writes, this withholds the report, so that the node stops sending
    /// changes that would pile up in memory.
    fn report_stored(&mut self) {
        if let Some(through) = self.waiting.stored.take_if(|_| !self.room.is_stalled()) {
            (self.out.report)(Event::Stored { through });
        }
    }

    /// Makes the performed writes durable with one fsync, and reports them. If the disk has no room
    /// for them, they wait for a later commit.
    pub(crate) fn commit(&mut self) {
        let (logs, stores) = (!self.waiting.unsynced.is_empty(), !self.waiting.syncs.is_empty());
        // The reports of a small commit leave together, so that they wake the node once.
        if self.writer.staged() >= SMALL_BYTES {
            self.report_stored();
        }
        if logs || stores {
            if !self.flush() {
                return;
            }
            let began = Instant::now();
            if !self.sync() {
                return;
            }
            for (waited, hook) in [(logs, &self.out.log_fsyncs), (stores, &self.out.store_fsyncs)] {
                if let Some(observe) = hook.get().filter(|_| waited) {
                    observe(began.elapsed());
                }
            }
        }
        self.report_stored();
        self.report_durable();
        if self.writer.staged() >= FLUSH_BYTES {
            self.flush();
        }
        self.advance_index();
    }

    /// Like [`commit`](Self::commit), for a caller that does not wait for room.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub(crate) fn drain(&mut self) -> Result<(), Failure> {
        self.commit();
        if let Some(failure) = self.room.end_stall() {
            self.fail(failure);
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn report_durable(&mut self) {
        let Waiting { written, syncs, stored, .. } = std::mem::take(&mut self.waiting);
        self.waiting.stored = stored;
        if let Some(through) = written {
            (self.out.report)(Event::Written { through });
        }
        for (group, through) in syncs {
            (self.out.report)(Event::StoreSynced { group, through });
        }
    }

    /// Writes everything that is staged. Returns false if the disk is full or has failed.
    fn flush(&mut self) -> bool {
        if self.failed.is_some() {
            return false;
        }
        let mut result = self.blocking(Writer::flush);
        while matches!(result, Err(WriteError::Full(_))) && self.release_reserve() {
            result = self.blocking(Writer::flush);
        }
        match result {
            Ok(()) => self.wrote(),
            Err(WriteError::Full(failure)) => self.stall(failure),
            Err(WriteError::Fatal(failure)) => self.fail(failure),
        }
        self.is_writable()
    }

    const fn is_writable(&self) -> bool {
        self.failed.is_none() && !self.room.is_stalled()
    }

    /// Makes every change so far durable. Returns false if the disk is full or has failed.
    fn sync(&mut self) -> bool {
        self.flush() && self.blocking(Writer::sync).map_err(|failure| self.fail(failure)).is_ok()
    }

    /// Stops all writing, and fails the commands that wait for it. Reads go on.
    fn fail(&mut self, failure: Failure) {
        tracing::error!(target: LOG, "the disk has failed, and is not written until the node restarts: {failure}");
        self.room.end_stall();
        for (group, write) in std::mem::take(&mut self.waiting.unsynced) {
            self.write_failed(group, write, failure.clone());
        }
        for (group, _) in std::mem::take(&mut self.waiting.syncs) {
            self.store_failed(group, failure.clone());
        }
        self.waiting.written.take_if(|_| !self.waiting.in_memory);
        self.report_stored();
        self.report_durable();
        self.failed = Some(failure);
    }

    /// Whether [`work`](Self::work) has something to do. That may change when a chore is done.
    pub(crate) fn has_work(&self) -> bool {
        self.indexed.has_result() || self.can_reclaim()
    }

    /// Takes the results of chores, and does a step of the work that they have prepared.
    pub(crate) fn work(&mut self) {
        self.reclaim();
        self.take_results();
    }

    /// The part of [`work`](Self::work) that moves no data.
    pub(crate) fn take_results(&mut self) {
        if self.failed.is_none() {
            self.writer.parity.resume_writing();
        }
        self.advance_index();
        self.keep_pace();
    }

    /// Makes the moved data durable, so that the next commit need not.
    pub(crate) fn sync_moves(&mut self) {
        if self.writer.staged() >= SMALL_BYTES {
            self.sync();
        }
    }

    /// Does the periodic work. Call it a few times a second.
    pub(crate) fn tick(&mut self) {
        if self.failed.is_none() {
            self.writer.confirm();
            self.writer.watermark.begin_sync(&self.out.chores).unwrap_or_else(|it| self.fail(it));
            self.writer.parity.begin_sync(&self.out.chores);
        }
        if self.flush() {
            self.commit();
            self.check_room();
            self.preserve_corrupt();
            self.finish_overwrites();
            self.start_overwrites();
            self.look_for_garbage();
            self.report_memory();
        }
    }

    /// Completes all commands, and writes the index so that the next start replays nothing.
    ///
    /// # Errors
    /// Not everything is durable. The commands concerned were reported as failed.
    pub(crate) fn close(mut self) -> Result<(), Failure> {
        self.commit();
        self.preserve_corrupt();
        self.write_index();
        self.writer.parity.sync();
        self.drain()
    }
}
