//! An engine on a simulated volume, a random workload for it, and the model to compare it with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use jetwake::command::{Command, Exchange, LogChange, Place, RepairRange, StoreChange};
use jetwake::event::{Event, Opened, RecoveryStatus, StoreMark, TermAndVote};
use jetwake::ids::{
    ByteCount, GroupId, GroupName, Index, LoadId, Sequence, StoreId, Term, WriteId,
};
use jetwake::internals::Random;
use jetwake::memory::{self, MemoryDisk};
use jetwake::wire::StorageType;

use crate::DiskError;
use crate::chore::Deferred;
use crate::engine::{Engine, Outputs, Sizes};
use crate::fuzzing::TINY;
use crate::reader::{Job, Reader};
use crate::simulated::{Files, Simulated};

pub(super) const GROUPS: usize = 3;
/// The op byte of a stream message, which the model requires.
const OP: u8 = 4;

pub(super) fn name(group: usize) -> GroupName {
    GroupName::new(format!("G{group}")).unwrap()
}

/// Everything that a node can read of a group. What is lost is described in `faults`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) opened: Opened,
    pub(super) records: Vec<Bytes>,
    pub(super) messages: BTreeMap<Sequence, Bytes>,
    pub(super) faults: Vec<String>,
}

pub(super) struct Rig {
    pub(super) volume: Simulated,
    pub(super) engine: Engine,
    pub(super) chores: Deferred,
    /// Whether chores wait for the end of the next [`Step::Work`], instead of that of their own step.
    pub(super) has_slow_chores: bool,
    reader: Reader,
    jobs: Receiver<Job>,
    page_jobs: Sender<Job>,
    events: Receiver<Event>,
}

impl Rig {
    pub(super) fn start(files: Files) -> Self {
        Self::on(&Simulated::new(files), TINY).unwrap()
    }

    pub(super) fn on(volume: &Simulated, sizes: Sizes) -> Result<Self, DiskError> {
        Self::with(volume, sizes, false)
    }

    /// The engine of a server without peers.
    pub(super) fn alone(files: Files) -> Result<Self, DiskError> {
        Self::with(&Simulated::new(files), TINY, true)
    }

    fn with(volume: &Simulated, sizes: Sizes, alone: bool) -> Result<Self, DiskError> {
        let ((job, jobs), (event, events)) = (channel(), channel());
        let (page_jobs, chores) = (job.clone(), Deferred::default());
        let out = Outputs {
            chores: chores.chores(),
            report: Arc::new(move |one| drop(event.send(one))),
            jobs: Box::new(move |one| drop(job.send(one))),
            ..Outputs::discarded()
        };
        let names: Vec<_> = (0..GROUPS).map(name).collect();
        let engine = Engine::start_as(Arc::new(volume.clone()), sizes, &names, out, alone)?;
        Ok(Self {
            volume: volume.clone(),
            reader: engine.new_reader(),
            engine,
            chores,
            has_slow_chores: false,
            jobs,
            page_jobs,
            events,
        })
    }

    /// Performs the queued jobs, and returns all events so far.
    pub(super) fn events(&mut self) -> Vec<Event> {
        let read = self.jobs.try_iter().filter_map(|job| self.reader.perform(job));
        self.events.try_iter().chain(read).collect()
    }

    /// Does only what the write thread does.
    pub(super) fn step_engine(&mut self, step: &Step) {
        match step {
            Step::Command(command) => {
                let take = |job| drop(self.page_jobs.send(Job::Page(job)));
                if let Some(command) = crate::pages::divert(command.clone(), take) {
                    self.engine.execute(command);
                }
            }
            Step::Commit => self.engine.commit(),
            Step::Tick => self.engine.tick(),
            Step::Work => self.engine.work(),
        }
    }

    pub(super) fn step(&mut self, step: &Step) -> Vec<Event> {
        self.step_engine(step);
        if !self.has_slow_chores || matches!(step, Step::Work) {
            self.chores.run();
        }
        self.events()
    }

    /// Lets the engine finish its background work.
    pub(super) fn settle(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        self.has_slow_chores = false;
        for _ in 0..40 {
            events.extend(self.step(&Step::Tick));
            while self.engine.has_work() {
                events.extend(self.step(&Step::Work));
            }
        }
        events
    }

    fn ask(&mut self, command: Command) -> Event {
        self.step(&Step::Command(command)).pop().unwrap()
    }

    /// Opens and reads every group.
    pub(super) fn contents(&mut self) -> Vec<Contents> {
        let read = |at: usize| {
            let group = GroupId(u32::MAX - at as u32);
            let opened = self.engine.open_group(group, &name(at), false);
            let faults = opened.damage.iter().map(|damaged| damaged.damage().to_string()).collect();
            self.read(
                group,
                Contents { opened, records: Vec::new(), messages: BTreeMap::new(), faults },
            )
        };
        (0..GROUPS).map(read).collect()
    }

    /// Adds the records and messages of an open group, in reads of a few at a time.
    pub(super) fn read(&mut self, group: GroupId, mut contents: Contents) -> Contents {
        let (id, bytes) = (LoadId::new(1), ByteCount::new(1500));
        let (mut first, last) = contents.opened.log.unwrap_or((Index::new(1), Index::ZERO));
        while first <= last {
            match self.ask(Command::Load { id, group, first, last, bytes }) {
                Event::Loaded { records, .. } => {
                    first = first.plus(records.len() as u64);
                    contents.records.extend(records);
                }
                other => {
                    contents.faults.push(format!("{other:?}"));
                    break;
                }
            }
        }
        let mut from = Some(Sequence::ZERO);
        while let Some(first) = from {
            match self.ask(Command::Read {
                id,
                group,
                first,
                last: Sequence::MAX,
                messages: 20,
                bytes,
            }) {
                Event::Read { messages, next, .. } => {
                    contents
                        .messages
                        .extend(messages.into_iter().map(|one| (one.sequence, one.record)));
                    from = next;
                }
                Event::MessagesLost { lost, .. } => {
                    contents.faults.push(lost.damage.to_string());
                    from = Some(lost.last.next());
                }
                other => panic!("{other:?}"),
            }
        }
        contents
    }
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Command(Command),
    Commit,
    Tick,
    Work,
}

/// A sequence of steps, and the model's contents after each.
pub(super) struct Workload {
    pub(super) steps: Vec<Step>,
    /// `states[n]` is the result of the first `n` steps.
    pub(super) states: Vec<Arc<Vec<Contents>>>,
    pub(super) ids: [GroupId; GROUPS],
    pub(super) model: MemoryDisk,
    pub(super) random: Random,
}

impl Workload {
    /// A workload that only opens the groups.
    pub(super) fn new(seed: u64) -> Self {
        let (model, random) = (MemoryDisk::new(), Random::new(seed));
        let mut this = Self {
            steps: Vec::new(),
            states: Vec::new(),
            ids: [GroupId(0); GROUPS],
            model,
            random,
        };
        this.states.push(this.contents());
        (0..GROUPS).for_each(|group| this.open(group));
        this
    }

    /// A mix of every command.
    pub(super) fn mixed(seed: u64, steps: usize) -> Self {
        let mut this = Self::new(seed);
        while this.steps.len() < steps {
            let group = this.random.below(GROUPS);
            this.random_step(group);
        }
        this
    }

    /// A stream that keeps only its last messages, and is never synced. Its segments are deleted as
    /// soon as possible. In the second half, the index is too large to be written for each.
    pub(super) fn bounded(seed: u64) -> Self {
        let mut this = Self::new(seed);
        for round in 0..40 {
            if round == 20 {
                this.change(1, StoreChange::Configure(vec![1; 5000].into()));
            }
            let older = Sequence::new(this.mark(0).last.get().saturating_sub(12));
            this.publish(0, (3, 400), false, vec![(Sequence::ZERO, older)]);
            [Step::Tick, Step::Work, Step::Work].into_iter().for_each(|step| this.push(step));
        }
        this
    }

    pub(super) fn result(&self) -> &[Contents] {
        self.states.last().unwrap()
    }

    fn contents(&self) -> Arc<Vec<Contents>> {
        let read = |group| {
            let (log, store) = (self.log(group), self.store(group));
            let opened = jetwake::internals::memory::opened(&log, &store);
            Contents {
                opened,
                records: log.records.into(),
                messages: store.messages,
                faults: Vec::new(),
            }
        };
        Arc::new((0..GROUPS).map(read).collect())
    }

    pub(super) fn log(&self, group: usize) -> memory::Log {
        self.model.log(&name(group)).cloned().unwrap_or_default()
    }

    pub(super) fn store(&self, group: usize) -> memory::Store {
        self.model.store(&name(group)).cloned().unwrap_or_default()
    }

    pub(super) fn push(&mut self, step: Step) {
        let mut state = self.states.last().unwrap().clone();
        if let Step::Command(command) = &step {
            self.model.perform(command.clone());
            let event = self.model.poll();
            assert!(
                !matches!(event, Some(Event::WriteFailed { .. } | Event::StoreFailed { .. })),
                "{event:?}"
            );
            state = self.contents();
        }
        self.steps.push(step);
        self.states.push(state);
    }

    /// The id of a command is the number of steps up to and including it.
    fn id(&self) -> u64 {
        self.steps.len() as u64 + 1
    }

    fn open(&mut self, group: usize) {
        self.ids[group] = GroupId(self.id() as u32);
        let (group, name) = (self.ids[group], name(group));
        self.push(Step::Command(Command::OpenGroup { group, name, storage: StorageType::File }));
    }

    pub(super) fn erase(&mut self, group: usize) {
        self.push(Step::Command(Command::CloseGroup(self.ids[group])));
        self.push(Step::Command(Command::EraseGroup(name(group))));
        self.open(group);
    }

    pub(super) fn write(&mut self, group: usize, change: LogChange) {
        self.push(Step::Command(Command::Write {
            id: WriteId::new(self.id()),
            group: self.ids[group],
            change,
        }));
    }

    fn mark(&self, group: usize) -> StoreMark {
        self.store(group).mark.unwrap_or_default()
    }

    pub(super) fn change(&mut self, group: usize, change: StoreChange) {
        self.change_to(group, change, self.mark(group));
    }

    pub(super) fn change_to(&mut self, group: usize, change: StoreChange, mut mark: StoreMark) {
        mark.applied = mark.applied.max(self.log(group).last());
        self.push(Step::Command(Command::Store {
            id: StoreId::new(self.id()),
            group: self.ids[group],
            change,
            mark,
        }));
    }

    fn bytes(&mut self, length: usize) -> Vec<u8> {
        (0..length.div_ceil(8))
            .flat_map(|_| self.random.bits().to_le_bytes())
            .take(length)
            .collect()
    }

    fn some_bytes(&mut self, most: usize) -> Bytes {
        let length = 1 + self.random.below(most);
        self.bytes(length).into()
    }

    fn block(
        &mut self,
        sequences: impl Iterator<Item = u64>,
        length: usize,
    ) -> (Bytes, Vec<Place>) {
        let (mut block, mut places) = (self.bytes(10), Vec::new());
        for sequence in sequences.map(Sequence::new) {
            places.push(Place { sequence, offset: block.len() as u32, length: length as u32 });
            block.push(OP);
            block.extend(self.bytes(length + 1));
        }
        (block.into(), places)
    }

    pub(super) fn append(&mut self, group: usize, record: Bytes) {
        self.write(group, LogChange::Append { index: self.log(group).last().next(), record });
    }

    /// Stores `count` messages of `length` bytes: from a new log record, or as a catchup does.
    pub(super) fn publish(
        &mut self,
        group: usize,
        (count, length): (u64, usize),
        logged: bool,
        removed: Vec<(Sequence, Sequence)>,
    ) {
        let mark = self.mark(group);
        let step = if logged { 1 } else { 1 + self.random.below(2) as u64 };
        let (block, places) = self.block((1..=count).map(|at| mark.last.get() + at * step), length);
        if logged {
            self.append(group, block.clone());
        }
        let mark = StoreMark { last: mark.last.plus(count * step), ..mark };
        let change = match removed.is_empty() {
            true => StoreChange::Messages { block, places },
            false => StoreChange::Exchange(Box::new(Exchange { removed, block, places })),
        };
        self.change_to(group, change, mark);
    }

    /// Replaces the whole log with a snapshot.
    pub(super) fn compact(&mut self, group: usize) {
        let log = self.log(group);
        let (index, file) = (log.last().max(log.snapshot_index()), self.some_bytes(100));
        self.write(group, LogChange::Snapshot { index, term: Term::new(1), file });
        self.write(group, LogChange::Compact { through: log.last() });
    }

    /// A range of the sequences that were used so far.
    fn range(&mut self, group: usize, most: usize) -> (Sequence, Sequence) {
        let last = self.mark(group).last.get();
        let first = self.random.below(last as usize + 1) as u64;
        (Sequence::new(first), Sequence::new(last.min(first + self.random.below(most) as u64)))
    }

    fn random_step(&mut self, group: usize) {
        let (log, mark, term) = (self.log(group), self.mark(group), Term::new(self.id()));
        let size = (1 + self.random.below(5) as u64, 1 + self.random.below(150));
        let range = self.range(group, 12);
        let index = log.last().max(log.snapshot_index());
        match self.random.below(100) {
            0..14 => self.publish(group, size, true, Vec::new()),
            14..20 => self.publish(group, (1, 8), true, Vec::new()),
            20..24 => self.publish(group, size, true, vec![range]),
            24..27 => self.publish(group, size, false, Vec::new()),
            27..31 => self.change(group, StoreChange::Remove(vec![range])),
            31..33 => self.change(group, StoreChange::Erase(range.0)),
            33..36 => {
                let (first, last) = range;
                let (block, places) =
                    self.block((first.get().max(1)..=last.get()).step_by(3), size.1);
                self.change(
                    group,
                    StoreChange::Mend(Box::new(RepairRange { first, last, block, places })),
                );
            }
            36 => self.change(group, StoreChange::Clear),
            37..40 => {
                let (bytes, kind) = (self.some_bytes(40), self.random.below(3));
                let change =
                    [StoreChange::OnlyAdds, StoreChange::Configure, StoreChange::Schedules][kind];
                self.change_to(group, change(bytes), StoreMark { only_added: kind == 0, ..mark });
            }
            40..43 => {
                let through = StoreId::new(self.id());
                self.push(Step::Command(Command::SyncStore { group: self.ids[group], through }));
            }
            43..45 => self.write(group, LogChange::TermAndVote(TermAndVote { term, vote: None })),
            45 => self.write(group, LogChange::Standing(RecoveryStatus::Whole)),
            46..48 => {
                self.write(group, LogChange::Truncate { last: log.last().previous().max(log.base) })
            }
            48..52 => self.compact(group),
            52..55 => {
                let part = self.some_bytes(if size.0 == 1 { 2500 } else { 200 });
                self.write(group, LogChange::SnapshotPart { offset: log.parts.len() as u64, part });
            }
            55..57 if !log.parts.is_empty() => {
                let index = index.plus(size.0 % 2);
                self.write(
                    group,
                    LogChange::PlaceSnapshot { index, term, length: log.parts.len() as u64 },
                );
                self.write(group, LogChange::Reset { last: index });
            }
            57 => self.write(group, LogChange::DropSnapshotParts),
            58 => self.erase(group),
            59..76 => self.push(Step::Commit),
            76..90 => self.push(Step::Tick),
            _ => self.push(Step::Work),
        }
    }
}
