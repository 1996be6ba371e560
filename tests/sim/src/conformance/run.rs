//! One seed of the suite: draws steps, and tracks what the disk may contain.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use jetwake::Setup;
use jetwake::command::{Command, LogChange, PinOperation, SnapshotFile, StoreChange};
use jetwake::event::Event;
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, LoadId, Sequence, StoreId, WriteId};
use jetwake::memory::{Log, Store};
use jetwake::wire::StorageType;

use super::changes::{
    as_erasure, between, describe_log_change, describe_store_change, log_change, store_change,
};
use super::completions::Query;
use super::{DiskUnderTest, Rule, Violation};
use crate::dice::Dice;

/// The steps of one seed.
const STEPS: usize = 400;
/// The groups that are open from the start.
const CONFIGURED: usize = 2;
/// The groups that commands open, close and erase.
const ASSIGNED: usize = 2;

/// A result, or a broken rule with a description.
pub(super) type Checked<T = ()> = Result<T, (Rule, String)>;

pub(super) struct Run<'a> {
    pub(super) disk: &'a mut dyn DiskUnderTest,
    pub(super) dice: Dice,
    setup: Option<Setup>,
    /// The last generations that the disk has reported as stored.
    pub(super) generations: Bytes,
    pub(super) groups: Vec<Group>,
    pub(super) session: Session,
    pub(super) steps: Vec<String>,
}

/// The model of a group.
#[derive(Clone)]
pub(super) struct Group {
    pub(super) name: GroupName,
    /// `None` while the group is closed.
    pub(super) id: Option<GroupId>,
    /// The states that a power cut may leave, each with the write that led to it. The first is
    /// durable, and the last is current.
    pub(super) logs: VecDeque<(WriteId, Log)>,
    pub(super) stores: VecDeque<(StoreId, Store)>,
    /// Whether the disk has stopped since the group was last open, so that any of these states may
    /// be the current one.
    pub(super) stopped: bool,
    /// The rule by which the group was emptied since it was last open.
    pub(super) emptied: Option<Rule>,
}

/// The commands issued since the disk started, and those that are incomplete.
#[derive(Default)]
pub(super) struct Session {
    assigned: u32,
    pub(super) last_write: WriteId,
    pub(super) written: WriteId,
    pub(super) last_store: StoreId,
    pub(super) stored: StoreId,
    pub(super) last_load: LoadId,
    pub(super) loads: BTreeMap<LoadId, (usize, Query)>,
    pub(super) syncs: Vec<(GroupId, StoreId)>,
}

impl Group {
    fn new(name: GroupName) -> Self {
        let (logs, stores) = ([Default::default()].into(), [Default::default()].into());
        Self { name, id: None, logs, stores, stopped: true, emptied: None }
    }

    /// Notes that the group has no data any more, and is closed.
    pub(super) fn empty(&mut self, rule: Rule) {
        *self = Self { emptied: Some(rule), ..Self::new(self.name.clone()) };
    }

    pub(super) fn log(&self) -> &Log {
        &self.logs[self.logs.len() - 1].1
    }

    pub(super) fn store(&self) -> &Store {
        &self.stores[self.stores.len() - 1].1
    }
}

pub(super) fn run(seed: u64, disk: &mut dyn DiskUnderTest) -> Result<(), Violation> {
    let count = CONFIGURED + if disk.opens_groups() { ASSIGNED } else { 0 };
    let name = |at| GroupName::new(format!("S-R3F-group{at}")).expect("it is one token");
    let groups = (0..count).map(name).map(Group::new).collect();
    let (dice, session) = (Dice::new(seed), Session::default());
    let mut run = Run {
        disk,
        dice,
        setup: None,
        generations: Bytes::new(),
        groups,
        session,
        steps: Vec::new(),
    };
    run.play().map_err(|(rule, what)| Violation { rule, seed, what, steps: run.steps })
}

impl Run<'_> {
    fn play(&mut self) -> Checked {
        self.start()?;
        for _ in 0..STEPS {
            self.step()?;
        }
        self.settle()?;
        self.restart(true)?;
        for at in CONFIGURED..self.groups.len() {
            self.open(at)?;
        }
        self.disk.stop();
        Ok(())
    }

    fn step(&mut self) -> Checked {
        let at = self.dice.place(self.groups.len());
        let Some(group) = self.groups[at].id else {
            return if self.dice.chance(200_000) { self.erase(at) } else { self.open(at) };
        };
        // A node stores messages only once its log has begun.
        let has_begun = self.groups[at].logs[0].1.vote.is_some();
        if let Some(setup) = self.setup.clone().filter(|_| has_begun && self.dice.chance(120_000)) {
            return self.optional_step(at, group, &setup);
        }
        match self.dice.below(100) {
            0..35 => return self.write_log(at, group),
            35..60 if has_begun => _ = self.write_store(at, group),
            60..64 => self.sync_store(at, group),
            64..70 => self.load(at, group),
            70..73 => self.load_snapshot(at, group),
            73..82 => self.read(at, group, false),
            82..86 => return self.settle(),
            86 => return self.restart(true),
            87 if self.dice.chance(500_000) => return self.restart(false),
            88..91 if at >= CONFIGURED => {
                self.submit(format!("close {group}"), Command::CloseGroup(group));
                self.settle()?;
                self.groups[at].id = None;
            }
            _ if self.incomplete().is_some() => return self.await_event(),
            _ => {}
        }
        Ok(())
    }

    /// Sends a command that only some setups allow.
    fn optional_step(&mut self, at: usize, group: GroupId, setup: &Setup) -> Checked {
        let has_pages = setup.disk.pages;
        let has_generations = setup.disk.generations;
        match self.dice.below(20) {
            0..2 if setup.disk.pins => self.read_pinned(at, group),
            0..7 if setup.disk.summaries => self.read(at, group, true),
            7..9 if has_pages => self.check_pages(group)?,
            9..12 if has_pages && at < CONFIGURED => self.check_saved_index(at, group)?,
            12 if setup.disk.sets_aside => self.set_aside(at, group)?,
            13..15 if has_generations => self.store_generations()?,
            15.. if has_generations && at < CONFIGURED => self.reopen(at, group)?,
            15.. if has_generations => self.check_copy(at, group)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn submit(&mut self, step: String, command: Command) {
        self.steps.push(step);
        self.disk.submit(command);
    }

    fn start(&mut self) -> Checked {
        self.steps.push("start".into());
        self.session = Session::default();
        let names: Vec<_> = self.groups[..CONFIGURED].iter().map(|it| it.name.clone()).collect();
        let opened = self.disk.start(&names);
        if opened.len() != CONFIGURED {
            let what = format!("the start opened {} of {CONFIGURED} groups", opened.len());
            return Err((Rule::CommandsComplete, what));
        }
        self.setup = self.disk.setup();
        let has_generations = self.setup.as_ref().is_some_and(|setup| setup.disk.generations);
        if has_generations && self.disk.generations() != self.generations {
            return Err((
                Rule::GenerationsAreDurable,
                "the disk has other bytes than were stored".into(),
            ));
        }
        for (at, opened) in opened.iter().enumerate() {
            self.recover(at, GroupId(at as u32), opened)?;
        }
        Ok(())
    }

    pub(super) fn restart(&mut self, power_cut: bool) -> Checked {
        self.steps.push(if power_cut { "cut the power" } else { "stop" }.into());
        if power_cut {
            self.disk.cut_power(self.dice.bits())
        } else {
            self.disk.stop()
        }
        for group in &mut self.groups {
            (group.id, group.stopped) = (None, true);
        }
        self.start()
    }

    pub(super) fn open(&mut self, at: usize) -> Checked {
        let group = GroupId(CONFIGURED as u32 + self.session.assigned);
        self.session.assigned += 1;
        let (name, storage) = (self.groups[at].name.clone(), StorageType::File);
        let step = format!("open {name} as {group}");
        self.submit(step, Command::OpenGroup { group, name, storage });
        self.await_opened(at, group)
    }

    pub(super) fn await_opened(&mut self, at: usize, group: GroupId) -> Checked {
        let opened = self.await_match(&format!("the opening of {group}"), |event| match event {
            Event::Opened { group: id, disk } if *id == group => Some(disk.clone()),
            _ => None,
        })?;
        self.recover(at, group, &opened)
    }

    fn erase(&mut self, at: usize) -> Checked {
        let name = self.groups[at].name.clone();
        self.submit(format!("erase {name}"), Command::EraseGroup(name));
        self.groups[at].empty(Rule::ErasedGroupsVanish);
        self.write_later()
    }

    /// Waits for a later log write, with which the erasure or the move of a group must be durable.
    pub(super) fn write_later(&mut self) -> Checked {
        self.write_log(0, GroupId(0))?;
        self.settle()
    }

    fn write_log(&mut self, at: usize, group: GroupId) -> Checked {
        let change = log_change(&mut self.dice, self.groups[at].log());
        // The contract does not say whether a load sees a later log write.
        let loads = |run: &Self| {
            let mut queries = run.session.loads.values();
            queries.any(|(of, query)| *of == at && !matches!(query, Query::Messages { .. }))
        };
        while !matches!(change, LogChange::Append { .. }) && loads(self) {
            self.await_event()?;
        }
        self.issue_log_write(at, group, change);
        Ok(())
    }

    pub(super) fn issue_log_write(&mut self, at: usize, group: GroupId, change: LogChange) {
        let (id, mut log) = (self.session.last_write.next(), self.groups[at].log().clone());
        self.session.last_write = id;
        log.check(&change).expect("the suite keeps the contract");
        log.apply(&change);
        self.groups[at].logs.push_back((id, log));
        let step = format!("log write {id} of {group}: {}", describe_log_change(&change));
        self.submit(step, Command::Write { id, group, change });
    }

    pub(super) fn write_store(&mut self, at: usize, group: GroupId) -> StoreChange {
        let (id, mut store) = (self.session.last_store.next(), self.groups[at].store().clone());
        self.session.last_store = id;
        let (mut change, mark) = store_change(&mut self.dice, &store);
        if let Some(setup) = self.setup.as_ref().filter(|_| self.dice.chance(400_000)) {
            change = as_erasure(change, &store, setup);
        }
        store.check(&change, &mark).expect("the suite keeps the contract");
        store.apply(&change, &mark);
        self.groups[at].stores.push_back((id, store));
        let what = describe_store_change(&change);
        let step = format!("store write {id} of {group}, applied {}: {what}", mark.applied);
        self.submit(step, Command::Store { id, group, change: change.clone(), mark });
        change
    }

    pub(super) fn sync_store(&mut self, at: usize, group: GroupId) {
        let through = self.groups[at].stores.back().map_or(StoreId::ZERO, |(id, _)| *id);
        if through > StoreId::ZERO {
            self.session.syncs.push((group, through));
            let step = format!("sync the store of {group} through {through}");
            self.submit(step, Command::SyncStore { group, through });
        }
    }

    fn draw_limit(&mut self) -> ByteCount {
        ByteCount::new(1 << self.dice.below(22))
    }

    fn load(&mut self, at: usize, group: GroupId) {
        let Some((first, last)) = self.groups[at].log().range() else { return };
        let first = between(&mut self.dice, first.get(), last.get());
        let last = Index::new(between(&mut self.dice, first, last.get()));
        let (first, bytes) = (Index::new(first), self.draw_limit());
        let records = self.groups[at].log().load(first, last, ByteCount::MAX);
        let records = records.expect("the range is within the log");
        let id = self.issue_load(|id| Command::Load { id, group, first, last, bytes });
        self.session.loads.insert(id, (at, Query::Records { first, records, bytes }));
    }

    fn load_snapshot(&mut self, at: usize, group: GroupId) {
        let log = self.groups[at].log();
        let (file, length) = match &log.snapshot {
            Some(snapshot) if self.dice.chance(500_000) => {
                (SnapshotFile::Current, snapshot.file.len())
            }
            _ if log.parts.is_empty() => return,
            _ => (SnapshotFile::Parts, log.parts.len()),
        };
        let (offset, bytes) = (self.dice.place(length) as u64, self.draw_limit());
        let part = self.groups[at].log().load_snapshot(file, offset, bytes);
        let id = self.issue_load(|id| Command::LoadSnapshot { id, group, file, offset, bytes });
        self.session.loads.insert(id, (at, Query::Snapshot(part)));
    }

    fn read(&mut self, at: usize, group: GroupId, allows_summaries: bool) {
        let store = self.groups[at].store().clone();
        let end = store.mark.map_or(0, |mark| mark.last.get()) + 3;
        let first = between(&mut self.dice, 1, end);
        let last =
            if self.dice.chance(500_000) { end } else { between(&mut self.dice, first, end) };
        let (first, last) = (Sequence::new(first), Sequence::new(last));
        let (messages, bytes) = (1 << self.dice.below(8), self.draw_limit());
        let id = self.issue_load(|id| match allows_summaries {
            true => Command::ReadSummaries { id, group, first, last, messages, bytes },
            false => Command::Read { id, group, first, last, messages, bytes },
        });
        let query = Query::Messages {
            store: Box::new(store),
            first,
            last,
            messages,
            bytes,
            allows_summaries,
        };
        self.session.loads.insert(id, (at, query));
    }

    /// Pins a store, changes it, and reads what it had.
    fn read_pinned(&mut self, at: usize, group: GroupId) {
        let (store, pin) = (Box::new(self.groups[at].store().clone()), self.dice.below(3));
        let command = |operation| Command::Pin { group, pin, operation };
        self.submit(format!("pin {group}"), command(PinOperation::Take));
        (0..3).for_each(|_| _ = self.write_store(at, group));
        let (first, last) = (Sequence::new(1), store.mark.unwrap_or_default().last.plus(3));
        let (messages, bytes) = (1 << self.dice.below(8), self.draw_limit());
        let id =
            self.issue_load(|id| command(PinOperation::Read { id, first, last, messages, bytes }));
        let query =
            Query::Messages { store, first, last, messages, bytes, allows_summaries: false };
        self.session.loads.insert(id, (at, query));
        self.submit(format!("release the pin of {group}"), command(PinOperation::Release));
    }

    pub(super) fn issue_load(&mut self, command: impl FnOnce(LoadId) -> Command) -> LoadId {
        self.session.last_load = self.session.last_load.next();
        let command = command(self.session.last_load);
        self.submit(format!("{command:?}"), command);
        self.session.last_load
    }
}
