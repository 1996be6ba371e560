//! Runs a real storage engine under each node, and damages its files.
//!
//! The engine completes every disk command. The disk model gets the same commands, and after each
//! power cut the engine must recover what the model holds, with a prefix of the unsynced writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jetwake::command::{Command, LogChange, StoreChange};
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, Index};
use jetwake::time::Duration;
use jetwake::wire::StorageType;

use super::losses::Harm;
use super::{Cluster, Due};
use crate::dice::Dice;
use crate::disk::{MEMORY_TAKES, Recovered, Wreck};
use crate::engine::{BAD_SECTOR, Engine, Files, StartEngine, damage};
use crate::faults::{Fault, Relief};
use crate::log::Log;
use crate::network::Machine;
use crate::pairs::Hazard;
use crate::record::Kind;
use crate::setup::Setup;

const RECOVERS: &str = "the engine recovers what it reported as durable";
const STARTS: &str = "the engine starts on its files";
const TICK: Duration = Duration::from_millis(250);
/// The number of damages that one fault draws, until all groups can survive one.
const ATTEMPTS: usize = 8;

/// The engines of all machines.
#[derive(Debug)]
pub(super) struct Engines {
    start: StartEngine,
    dice: Dice,
    volumes: Vec<Volume>,
}

/// The storage of one machine.
#[derive(Default)]
struct Volume {
    /// The files as of the last power cut.
    files: Files,
    running: Option<Box<dyn Engine>>,
    /// The seed of the next start.
    seed: u64,
    /// Every group that the meta group had opened here.
    assigned: BTreeMap<GroupId, (GroupName, StorageType)>,
    /// The groups that were erased since the last power cut, which may undo that.
    erased: BTreeSet<GroupId>,
    /// The events that the node has not received yet.
    events: Vec<Event>,
    from_memory: Vec<Event>,
    commit_is_due: bool,
    /// See [`Engine::leave_free`].
    free: Option<u64>,
    /// Whether a write of the running engine has failed or will fail.
    failing: bool,
}

impl fmt::Debug for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.files.keys()).finish()
    }
}

/// A scheduled step of an engine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Commit,
    Tick,
    /// A read completes.
    Report,
    /// A command of a group in memory completes, even if the disk hangs.
    Memory,
}

impl Engines {
    pub(super) fn new(start: StartEngine, setup: &mut Setup, mut dice: Dice) -> Self {
        // This fault changes only the model.
        setup.disk.part_rot = 0;
        let volume = |_| Volume { seed: dice.bits(), ..Volume::default() };
        Self { start, volumes: (0..setup.machines).map(volume).collect(), dice }
    }
}

impl Cluster {
    pub(super) fn has_engines(&self) -> bool {
        self.engines().is_some()
    }

    fn engines(&self) -> Option<&Engines> {
        self.driver.engines.as_ref()
    }

    fn volume(&mut self, machine: Machine) -> Option<(&mut Volume, &mut Dice)> {
        let engines = self.driver.engines.as_mut()?;
        Some((&mut engines.volumes[machine.0], &mut engines.dice))
    }

    fn configured(&self) -> Vec<GroupName> {
        (0..self.setup.groups.len()).map(|group| self.setup.group_name(group)).collect()
    }

    fn schedule_engine(&mut self, machine: Machine, after: Duration, step: Step) {
        let incarnation = self.incarnations[machine.0];
        self.agenda.put(self.now + after, Due::Engine { machine, incarnation, step });
    }

    /// Starts the engine of a new process.
    pub(super) fn start_engine(&mut self, machine: Machine) {
        let Some(Engines { start, volumes, .. }) = self.engines() else { return };
        let Volume { files, seed, free, .. } = &volumes[machine.0];
        let (mut engine, opened) =
            match start(files, *seed, self.peers[machine.0], &self.configured()) {
                Ok(started) => started,
                Err(what) => return self.violate(STARTS, format!("{machine}: {what}")),
            };
        engine.leave_free(*free);
        for (group, opened) in (0..).map(GroupId).zip(opened) {
            self.disks[machine.0].begin(group);
            self.disks[machine.0].set_opened(group, opened);
        }
        if let Some((volume, _)) = self.volume(machine) {
            volume.running = Some(engine);
        }
        self.coverage.count("starts of the real engine");
        self.schedule_engine(machine, TICK, Step::Tick);
    }

    /// Passes a disk command to the engine, if there is one.
    pub(super) fn submit_to_engine(&mut self, machine: Machine, command: &Command) {
        // A failure at a random time would rarely hit a repair.
        if matches!(command, Command::Store { change: StoreChange::Mend(_), .. })
            && !self.healed
            && let Some((Volume { running: Some(engine), failing, .. }, dice)) =
                self.volume(machine)
            && dice.chance(100_000)
        {
            engine.fail_after(0);
            *failing = true;
            self.relieve_after(TICK, Relief::Space(machine));
        }
        let Some(Engines { volumes, .. }) = self.driver.engines.as_mut() else {
            return;
        };
        let (volume, disk) = (&mut volumes[machine.0], &mut self.disks[machine.0]);
        let is_in_memory =
            |group| volume.assigned.get(group).is_some_and(|it| it.1 == StorageType::Memory);
        let (step, after) = match command {
            Command::Write { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Load { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Read { group, .. }
            | Command::Pin { group, .. }
            | Command::ReadSummaries { group, .. }
                if is_in_memory(group) =>
            {
                (Step::Memory, MEMORY_TAKES)
            }
            Command::Write { .. } | Command::SyncStore { .. } => {
                (Step::Commit, disk.takes(|conditions| &conditions.sync))
            }
            Command::Store { .. } | Command::CloseGroup(_) => {
                (Step::Commit, disk.takes(|conditions| &conditions.take))
            }
            Command::Load { .. }
            | Command::LoadSnapshot { .. }
            | Command::Read { .. }
            | Command::Page { .. }
            | Command::Pin { .. }
            | Command::ReadSummaries { .. } => {
                (Step::Report, disk.takes(|conditions| &conditions.load))
            }
            Command::OpenGroup { group, name, storage } => {
                volume.assigned.insert(*group, (name.clone(), *storage));
                (Step::Report, Duration::ZERO)
            }
            Command::SetAside(group) => {
                volume.erased.insert(*group);
                (Step::Report, Duration::ZERO)
            }
            Command::EraseGroup(name) => {
                volume.erased.extend(self.numbers.find(name));
                (Step::Report, Duration::ZERO)
            }
            Command::ListCopies
            | Command::Reinstate(_)
            | Command::Reopen(_)
            | Command::CutStream { .. }
            | Command::SetAsideIfWritten { .. }
            | Command::SetAsideUnassigned { .. } => (Step::Report, Duration::ZERO),
            _ => return,
        };
        let Some(engine) = &mut volume.running else { return };
        engine.execute(command.clone());
        for event in engine.events() {
            match event {
                Event::Opened { group, disk: opened }
                    if matches!(command, Command::OpenGroup { .. }) =>
                {
                    disk.set_opened(group, opened)
                }
                event if matches!(step, Step::Memory) => volume.from_memory.push(event),
                event => volume.events.push(event),
            }
        }
        if !matches!(step, Step::Commit) || !std::mem::replace(&mut volume.commit_is_due, true) {
            self.schedule_engine(machine, after, step);
        }
    }

    /// Notes that a crash may find a closed group either with its data or without.
    pub(super) fn note_moved(&mut self, machine: Machine, group: GroupId) {
        if let Some((volume, _)) = self.volume(machine) {
            volume.erased.extend([group]);
        }
    }

    pub(super) fn step_engine(&mut self, machine: Machine, step: Step) {
        let incarnation = self.incarnations[machine.0];
        let Some((volume, _)) = self.volume(machine) else { return };
        let Some(engine) = &mut volume.running else { return };
        let mut has_work = false;
        match step {
            Step::Commit => (volume.commit_is_due, has_work) = (false, engine.commit()),
            Step::Tick => {
                engine.commit();
                engine.tick();
                has_work = true;
            }
            Step::Report | Step::Memory => {}
        }
        let mut events = std::mem::take(&mut volume.from_memory);
        if !matches!(step, Step::Memory) {
            events.extend(volume.events.drain(..).chain(engine.events()));
        }
        if has_work && !std::mem::replace(&mut volume.commit_is_due, true) {
            let after = self.disks[machine.0].takes(|conditions| &conditions.sync);
            self.schedule_engine(machine, after, Step::Commit);
        }
        if matches!(step, Step::Tick) {
            self.schedule_engine(machine, TICK, step);
        }
        for event in events {
            if self.incarnations[machine.0] != incarnation {
                return;
            }
            for (group, change) in self.disks[machine.0].follow(&event) {
                self.became_durable(machine, group, &change);
            }
            match event {
                Event::Opened { group, disk } => {
                    self.disks[machine.0].set_opened(group, disk);
                    self.reopen(machine, group);
                }
                event => self.deliver(machine, event),
            }
        }
    }

    /// Reads every group from a copy of a machine's files.
    fn recover(
        &self,
        machine: Machine,
        files: &Files,
    ) -> Result<Vec<(GroupId, Recovered)>, String> {
        let Some(Engines { start, volumes, .. }) = self.engines() else { return Ok(Vec::new()) };
        let (volume, names) = (&volumes[machine.0], self.configured());
        let (mut engine, opened) = start(files, volume.seed, self.peers[machine.0], &names)?;
        let mut groups: Vec<_> = (0..).map(GroupId).zip(names).zip(opened).collect();
        for (&group, (name, storage)) in &volume.assigned {
            engine.execute(Command::OpenGroup { group, name: name.clone(), storage: *storage });
            if let Some(Event::Opened { disk, .. }) = engine.events().pop() {
                groups.push(((group, name.clone()), disk));
            }
        }
        let read = groups.into_iter().map(|((group, name), opened)| {
            let model = &self.disks[machine.0];
            Ok((group, Recovered::read(&mut *engine, (group, &name), opened, model)?))
        });
        read.collect()
    }

    /// Cuts the power of a machine's engine, and checks what it would recover.
    pub(super) fn crash_engine(&mut self, machine: Machine) -> Option<Wreck> {
        let (volume, dice) = self.volume(machine)?;
        let files = volume.running.take()?.cut_power(dice.bits());
        let mut may_differ = std::mem::take(&mut volume.erased);
        let in_memory = volume.assigned.iter().filter(|(_, it)| it.1 == StorageType::Memory);
        may_differ.extend(in_memory.map(|(group, _)| *group));
        (volume.events, volume.from_memory) = Default::default();
        (volume.seed, volume.commit_is_due, volume.failing) = (dice.bits(), false, false);
        let groups = self.recover(machine, &files).unwrap_or_else(|what| {
            self.violate(RECOVERS, format!("{machine}: {what}"));
            Vec::new()
        });
        self.volume(machine)?.0.files = files;
        let mut wreck = Wreck::default();
        for (group, recovered) in groups {
            self.coverage.add("unreadable messages left uncompared", recovered.store.unreadable());
            let is_undone = self.disks[machine.0]
                .store(group)
                .is_some_and(|it| it.unreadable() < recovered.store.unreadable());
            self.coverage.add("repairs undone by a power cut", is_undone.into());
            let writes = self.disks[machine.0].writes_to(group, &recovered);
            self.disks[machine.0].adopt(group, recovered);
            match writes {
                Ok(kept) => wreck.durable.extend(kept.into_iter().map(|change| (group, change))),
                Err(_) if may_differ.contains(&group) => self.recount_log(machine, group),
                Err(part) => {
                    self.violate(RECOVERS, format!("{machine} has another {part} of {group}"));
                }
            }
        }
        self.disks[machine.0].forget_commands();
        Some(wreck)
    }

    /// Updates the ledger for a log that does not follow from the one that the machine had.
    pub(super) fn recount_log(&mut self, machine: Machine, group: GroupId) {
        self.ledger.lost(machine, group, Index::new(1), true);
        if self.assigned.meta == Some(group) {
            self.assigned.forgetful.insert(machine);
        }
        let Some(log) = self.disks[machine.0].durable_log(group) else { return };
        if let Some(snapshot) = log.snapshot() {
            let (index, term, file) = (snapshot.index, snapshot.term, snapshot.file.clone());
            self.ledger.durable(machine, group, &LogChange::Snapshot { index, term, file });
        }
        log.appends_from(log.base().next()).for_each(|it| self.ledger.durable(machine, group, &it));
    }

    /// Gives the model the contents that a running engine has of a closed group.
    pub(super) fn read_closed_group(&mut self, machine: Machine, group: GroupId) -> Option<()> {
        let volume = &mut self.driver.engines.as_mut()?.volumes[machine.0];
        let (engine, name) = (volume.running.as_mut()?, self.numbers.name(group));
        engine.execute(Command::OpenGroup {
            group,
            name: name.clone(),
            storage: StorageType::File,
        });
        let Event::Opened { disk, .. } = engine.events().pop()? else { return None };
        let read = Recovered::read(&mut **engine, (group, &name), disk, &self.disks[machine.0]);
        engine.execute(Command::CloseGroup(group));
        match read {
            Ok(recovered) => self.disks[machine.0].adopt(group, recovered),
            Err(what) => self.violate(RECOVERS, format!("{machine}: {what}")),
        }
        Some(())
    }

    /// The files of a stopped machine's engine, with the seed of its next start.
    pub(super) fn files_mut(&mut self, machine: Machine) -> Option<(&mut Files, &mut u64)> {
        self.volume(machine).map(|(it, _)| (&mut it.files, &mut it.seed))
    }

    /// Applies a disk fault to the engine instead of the model. Returns whether it did.
    pub(super) fn disturb_engine(
        &mut self,
        fault: Fault,
        victim: Machine,
        lasts: Duration,
    ) -> bool {
        let Some((volume, dice)) = self.volume(victim) else { return false };
        let what = match (fault, &mut volume.running) {
            (Fault::FullDisk, engine) => {
                volume.free = Some(dice.below(8));
                engine.iter_mut().for_each(|engine| engine.leave_free(volume.free));
                "full disks"
            }
            (Fault::FailWrite, Some(engine)) => {
                engine.fail_after(dice.place(8));
                volume.failing = true;
                "writes that fail"
            }
            (Fault::FailWrite, None) => return true,
            _ => return false,
        };
        self.note(Some(victim), what);
        self.relieve_after(lasts, Relief::Space(victim));
        true
    }

    /// Frees an engine's space, and restarts its process if a write has failed.
    pub(super) fn restore_engine(&mut self, machine: Machine) {
        let Some((volume, _)) = self.volume(machine) else { return };
        volume.free = None;
        volume.running.iter_mut().for_each(|engine| engine.leave_free(None));
        if volume.failing {
            self.crash(machine);
            self.restart_after(machine, Duration::from_millis(100));
        }
    }

    /// Stops a process for a while. Returns whether its disk may be damaged now.
    pub(super) fn stop_for_damage(&mut self, machine: Machine, downtime: Duration) -> bool {
        if let Some((volume, _)) = self.volume(machine) {
            let healthy = !volume.failing && volume.free.is_none();
            let Some(engine) = volume.running.as_mut().filter(|_| healthy) else { return false };
            // No engine can tell damage to its very last write from a power cut during that write.
            engine.commit();
            engine.tick();
        }
        self.crash_for(machine, downtime);
        true
    }

    /// Deletes all files of a stopped machine.
    pub(super) fn delete_files(&mut self, machine: Machine) {
        if let Some((volume, _)) = self.volume(machine) {
            volume.files.clear();
        }
    }

    /// Damages one file of a stopped machine.
    pub(super) fn damage_files(&mut self, machine: Machine) {
        let mut dice = self.dice.fork();
        // Most bytes are redundant or garbage.
        let must_harm = dice.chance(600_000);
        for _ in 0..ATTEMPTS {
            if self.try_damage(machine, must_harm, &mut dice) {
                break;
            }
        }
    }

    /// Draws one damage, and applies it unless a group could not survive it, or it must harm one
    /// and does not.
    fn try_damage(&mut self, machine: Machine, must_harm: bool, dice: &mut Dice) -> bool {
        let Some((volume, _)) = self.volume(machine) else { return false };
        let mut files = volume.files.clone();
        let Some((state, what)) = damage(&mut files, dice) else { return false };
        let mut groups = match self.recover(machine, &files) {
            Ok(groups) => groups,
            Err(why) => {
                self.violate(STARTS, format!("{machine} {what}: {why}"));
                return true;
            }
        };
        let disk = &self.disks[machine.0];
        // Such a replica cannot tell that it had nothing to lose.
        let unwritten =
            groups.iter().filter(|(group, it)| !it.log.is_sound() && disk.log(*group).is_none());
        let unwritten: Vec<_> =
            unwritten.map(|(group, _)| *group).filter(|_| self.recovers_groups()).collect();
        groups.retain(|(group, recovered)| {
            disk.writes_to(*group, recovered).is_err()
                || disk
                    .store(*group)
                    .is_some_and(|it| it.unreadable() < recovered.store.unreadable())
                || !recovered.log.is_sound() && disk.log(*group).is_some()
        });
        if must_harm && groups.is_empty()
            || !self.has_unlimited_damage()
                && !groups.iter().all(|(group, left)| self.survives(machine, *group, &left.log))
        {
            return false;
        }
        self.coverage.count(state);
        self.count_hazard(
            machine,
            if state == BAD_SECTOR { Hazard::Sector } else { Hazard::FileDamage },
        );
        self.log(machine, None, |_| Kind::Fault(what));
        for group in unwritten {
            self.worsen(group, Harm::Damaged);
        }
        for (group, recovered) in groups {
            let mut members = self.members_of(group).into_iter();
            let second = members.any(|other| other != machine && !self.is_sound(other, group));
            self.coverage.add("groups with damage on two nodes", u64::from(second));
            self.log(machine, group, |_| Kind::Fault(format!("recovers {recovered}")));
            let applied = recovered.store.mark().unwrap_or_default().applied;
            self.coverage.add(
                "corrupt records of stored messages",
                recovered.log.corrupt().filter(|at| *at <= applied).count() as u64,
            );
            let exposed = self.expose(machine, group);
            self.disks[machine.0].adopt(group, recovered);
            self.recount_log(machine, group);
            self.note_damage(exposed);
        }
        if let Some((volume, _)) = self.volume(machine) {
            volume.files = files;
        }
        true
    }

    /// Whether a group must survive damage that leaves this log on a machine. Any damage is allowed
    /// if a majority of the other members is intact. Otherwise at most two members may have corrupt
    /// records or messages, and a third must have an intact copy of every record: a quorum that has
    /// lost votes or the end of its log elects no leader, by design.
    fn survives(&self, machine: Machine, group: GroupId, log: &Log) -> bool {
        // Only a running node shows the members, which may be too few.
        let is_running = self.machines().into_iter().any(|it| self.status(it, group).is_some());
        if !is_running || !self.corruptible_groups().contains(&group) {
            return false;
        }
        let members = self.members_of(group);
        let others = members.iter().copied().filter(|other| *other != machine);
        let (sound, damaged): (Vec<_>, Vec<_>) = others.partition(|it| self.is_sound(*it, group));
        let log_of = |member: Machine| self.disks[member.0].durable_log(group);
        let is_only_corrupt = |member: &Machine| {
            log_of(*member).is_some_and(Log::is_complete)
                && !self.misses_messages_of(*member, group)
        };
        let has_all = |member: &Machine| {
            let (Some(log), Some(ledger)) = (log_of(*member), self.ledger.group(group)) else {
                return false;
            };
            ledger.records_at(log.last().next()).is_empty()
                && ledger.records_at(log.last()).len() == 1
                && ledger.records_at(log.last())[0].digest == log.digest(log.last()).unwrap_or(0)
        };
        self.others_are_sound(machine, group)
            || members.len() >= 3
                && !self.members_change(group)
                && log.is_complete()
                && damaged.len() <= 1
                && damaged.iter().all(is_only_corrupt)
                && sound.iter().any(has_all)
    }
}
