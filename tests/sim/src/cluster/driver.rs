//! The additions of the program's driver to a node: its setup, and the events that its disk and its
//! clock report on their own.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use jetwake::command::Command;
use jetwake::config::{Config, ConfigError, GroupKind};
use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::{ByteCount, GroupId, Index};
use jetwake::memory::MemoryDisk;
use jetwake::node::{Node, SharedGroup};
use jetwake::options::{ClientOptions, DiskFeatures, Options, ServerOptions};
use jetwake::status::Work;
use jetwake::time::{Duration, Time};

use super::engine::Engines;
use super::{Cluster, Due};
use crate::dice::{Dice, PerMillion};
use crate::disk::DiskWork;
use crate::engine::StartEngine;
use crate::faults::{Fault, Relief};
use crate::network::Machine;
use crate::pairs::Hazard;
use crate::setup::Setup;

/// The share of runs with the program's setup. In the others, the disks cannot set a group aside.
const AS_PROGRAM: PerMillion = 750_000;
/// The share of those runs in which damage ignores what the groups can survive. In the others, all
/// rules stay in force to the end.
const UNLIMITED_DAMAGE: PerMillion = 700_000;
/// The share of runs with small values of the limits that only refuse or delay work.
const SMALL_LIMITS: PerMillion = 250_000;
/// The share of runs in which removing a few messages takes several steps.
const SMALL_STEPS: PerMillion = 330_000;
/// The share of runs in which indexes keep only a few messages in memory.
const SMALL_INDEXES: PerMillion = 330_000;
/// The share of processes with a memory budget that they reach.
const SMALL_BUDGETS: PerMillion = 250_000;
/// The share of a sharded node's messages and writes after which its turn goes on.
const LONG_TURNS: PerMillion = 300_000;
/// The visits of a node's default step.
const DEFAULT_STEP: u32 = 4096;
/// The most messages, subjects and filters that one event may visit.
const MAX_VISITS: usize = 100_000;
/// The interval at which a disk reports corrupt data, until it is repaired.
const VERIFY: Duration = Duration::from_millis(500);
/// The longest time until a disk asks to compact a log that holds an erased message.
const SURVEY: Duration = Duration::from_millis(500);

/// The drivers of all machines.
#[derive(Debug)]
pub(crate) struct Driver {
    options: Options,
    disk: DiskFeatures,
    /// Whether the configured groups are run as if nats-servers were among their members.
    is_shared: bool,
    unlimited_damage: bool,
    purpose: Purpose,
    /// The time after which the nodes suspect a peer.
    silence: Duration,
    /// The visits of the first machine's steps, if they are small. The others take larger ones.
    small_step: Option<u32>,
    /// The messages whose index a stream keeps in memory, and the pages of each machine.
    resident: u64,
    pages: Vec<MemoryDisk>,
    hosts: Vec<Host>,
    /// The logs whose compaction a disk is about to request.
    surveyed: BTreeSet<(Machine, GroupId)>,
    pub(super) dice: Dice,
    /// Draws the shards of each process, and the lengths of its turns.
    shard_dice: Dice,
    /// Draws the memory budget of each process.
    memory_dice: Dice,
    /// Draws the data that fills such a budget.
    pub(super) crowd_dice: Dice,
    /// The storage engines, if the run uses them instead of the disk model.
    pub(super) engines: Option<Engines>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A seed decides everything.
    Random,
    /// The same, but an application supplies the state machines.
    Application,
    /// A test decides what happens. No process draws shards or a memory budget.
    Script,
}

/// The faults of a machine that outlast its process.
#[derive(Clone, Copy, Debug, Default)]
struct Host {
    /// Whether an operator is about to stop the process.
    is_lame: bool,
    is_sharded: bool,
    /// The memory of the running process, which its node and its router share.
    budget: Option<u64>,
    /// The budget that an operator has set for all further processes, in place of a drawn one.
    chosen_budget: Option<Option<u64>>,
    room: Room,
    /// The lag of the wall clock relative to the monotonic clock of the running process.
    behind: Duration,
    /// The total by which the wall clock had been set back when the process started.
    set_back: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Room {
    #[default]
    Enough,
    Low,
    Exhausted,
}

/// A scheduled step of a machine's driver.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A nearly full disk fills further.
    Exhaust,
    /// The disk reports the corrupt data of a group.
    Verify(GroupId),
    /// The disk requests the compaction of a log.
    Compact(GroupId),
    /// A lame duck stops, and stays down for this time.
    Stop(Duration),
    /// An isolated machine returns, and for this time finds only damaged peers.
    Return(Duration),
}

impl Driver {
    pub(super) fn budget_of(&self, machine: Machine) -> Option<u64> {
        self.hosts[machine.0].budget
    }

    /// Draws the options of a run, and adjusts its limits.
    pub(crate) fn draw(setup: &mut Setup, engine: Option<StartEngine>, mut dice: Dice) -> Self {
        let (mut options, mut disk, mut is_shared) = (Options::default(), DiskFeatures::ALL, false);
        let recovers = dice.chance(AS_PROGRAM);
        if !recovers {
            disk = DiskFeatures::NONE;
            for on in [&mut disk.erases, &mut disk.summaries, &mut disk.pages, &mut is_shared] {
                *on = dice.chance(500_000);
            }
            options.flushes_in_flight = NonZeroUsize::new(dice.place(3));
        }
        if matches!(setup.groups[0], GroupKind::Meta(_)) {
            options.server = Some(ServerOptions::default());
        }
        if dice.chance(SMALL_LIMITS) {
            draw_small_limits(setup, &mut options, &mut dice);
        }
        let engines = engine.map(|start| Engines::new(start, setup, dice.fork()));
        let hosts = vec![Host::default(); setup.machines];
        let mut own = dice.clone().fork();
        let small_step = own.chance(SMALL_STEPS).then(|| 8 << own.below(4));
        Self {
            options,
            disk,
            is_shared,
            // The program's share of the default timeout: a simulated process has no scheduling delays.
            silence: setup.timers.election_min / 8 * 3,
            small_step,
            resident: if own.chance(SMALL_INDEXES) { own.below(16) } else { 2_000_000 },
            unlimited_damage: recovers && own.chance(UNLIMITED_DAMAGE),
            purpose: Purpose::Random,
            pages: vec![MemoryDisk::new(); setup.machines],
            hosts,
            shard_dice: own.fork(),
            memory_dice: own.fork(),
            crowd_dice: own.fork(),
            surveyed: BTreeSet::new(),
            dice,
            engines,
        }
    }

    /// The driver of an application, with the program's setup. Its rules allow for no loss.
    pub(crate) fn of_application(setup: &Setup, dice: Dice) -> Self {
        Self {
            options: Options::default(),
            disk: DiskFeatures::ALL,
            is_shared: false,
            unlimited_damage: false,
            purpose: Purpose::Application,
            ..Self::draw(&mut setup.clone(), None, dice)
        }
    }

    /// The driver of a test's own script, with the program's setup.
    pub(super) fn of_script(setup: &Setup, dice: Dice) -> Self {
        let (small_step, resident) = (None, Options::default().resident_messages);
        Self { purpose: Purpose::Script, small_step, resident, ..Self::of_application(setup, dice) }
    }

    /// Runs the configured groups as if nats-servers were among their members.
    pub(super) fn shared(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Whether groups that have lost data compare their replicas, and can be rescued.
    pub(crate) const fn recovers(&self) -> bool {
        self.disk.sets_aside && !self.is_shared
    }

    /// Makes the nodes offer to run plain groups of this kind.
    pub(crate) fn offer_kind(&mut self, kind: &str) {
        self.options.server.get_or_insert_default().tags.push(jetwake::machine::kind_tag(kind));
    }

    /// Makes the nodes serve NATS clients.
    pub(super) fn serve_clients(&mut self) {
        let mut clients = ClientOptions::default();
        if self.dice.chance(SMALL_LIMITS) {
            clients.cache = ByteCount::new(1 << self.dice.below(14));
            clients.backlog = ByteCount::new(2_000 << self.dice.below(8));
        }
        (self.options.clients, self.is_shared) = (Some(clients), false);
    }
}

/// The limits on sizes, stored bytes and message ids keep their defaults: at those, a stream cannot
/// make the progress or detect the duplicates that the checkers require.
fn draw_small_limits(setup: &mut Setup, options: &mut Options, dice: &mut Dice) {
    let limits = &mut setup.limits;
    for (limit, least) in [
        (&mut limits.publishes_in_flight, 128),
        (&mut limits.info_requests, 1),
        (&mut limits.node_batches, 1),
        (&mut limits.changes_waiting, 1),
        (&mut limits.meta_requests, 1),
        (&mut limits.consumer_steps, 8),
        (&mut limits.consumer_pending, 4),
        (&mut options.linearizable_reads, 1),
    ] {
        if dice.chance(500_000) {
            *limit = least << dice.below(3);
        }
    }
    limits.stream_catchup_messages = 1 << dice.below(8);
    limits.stream_catchup_acks = limits.stream_catchup_messages as usize * 2;
    // A few groups never reach the program's limit.
    options.flushes_in_flight = NonZeroUsize::new(1 + dice.place(2));
}

impl Cluster {
    /// A cluster whose nodes run under these drivers.
    pub(crate) fn with_driver(seed: u64, setup: Setup, driver: Driver) -> Self {
        Self::create(seed, setup, None, driver)
    }

    /// See [`Driver::recovers`].
    pub(crate) const fn recovers_groups(&self) -> bool {
        self.driver.recovers()
    }

    /// Whether damage may hit any replica, whatever the state of the others.
    pub(super) const fn has_unlimited_damage(&self) -> bool {
        self.driver.unlimited_damage
    }

    /// The silence after which the nodes suspect a peer.
    pub(super) const fn silence(&self) -> Duration {
        self.driver.silence
    }

    pub(crate) fn is_driven_by_application(&self) -> bool {
        self.driver.purpose == Purpose::Application
    }

    pub(super) fn is_scripted(&self) -> bool {
        self.driver.purpose == Purpose::Script
    }

    /// Restarts a machine with this memory budget, which its later processes keep.
    pub(super) fn restart_with_budget(&mut self, machine: Machine, budget: Option<u64>) {
        self.driver.hosts[machine.0].chosen_budget = Some(budget);
        self.crash(machine);
        self.restart(machine);
    }

    /// Creates the node of a new process, as the program does.
    pub(super) fn create_node(
        &mut self,
        machine: Machine,
        config: Config,
    ) -> Result<Node, ConfigError> {
        let (step, is_drawn) = (self.small_step(machine), !self.is_scripted());
        let driver = &mut self.driver;
        let (host, clock) = (&mut driver.hosts[machine.0], &mut self.processes[machine.0].clock);
        driver.pages[machine.0].restart();
        // A new process takes its time from the wall clock.
        let behind = std::mem::take(&mut host.behind);
        host.set_back += behind;
        clock.set_back(self.now, behind);
        let mut setup = jetwake::Setup::default();
        (setup.options, setup.disk) = (driver.options.clone(), driver.disk);
        setup.options.resident_messages = driver.resident;
        setup.options.work_per_step = step.unwrap_or(setup.options.work_per_step);
        setup.silence = Some(driver.silence);
        if driver.is_shared {
            let groups = (0..).map(GroupId).take(config.groups.len());
            setup.shared.extend(groups.map(|group| SharedGroup { group, sync: None }));
        }
        if is_drawn && matches!(self.setup.groups[0], GroupKind::Meta(_)) {
            setup.sharding.count = 1 + driver.shard_dice.place(4);
            if driver.shard_dice.chance(500_000) {
                setup.sharding.delay =
                    driver.shard_dice.duration(&(Duration::ZERO..Duration::from_millis(20)));
            }
        }
        // The messages are small, and so is a budget that makes memory short.
        let drawn = (is_drawn && driver.memory_dice.chance(SMALL_BUDGETS))
            .then(|| 4096 << driver.memory_dice.below(8));
        let budget = host.chosen_budget.unwrap_or(drawn);
        (setup.memory_budget, host.budget) = (budget.map(ByteCount::new), budget);
        self.coverage.add("starts with a memory budget", budget.is_some().into());
        host.is_sharded = setup.sharding.count > 1;
        self.coverage.add("starts with several shards", host.is_sharded.into());
        Node::start(clock.shows(self.now), config, &setup)
    }

    /// Whether a node is polled only after its next event, so that several shards run in one round.
    pub(super) fn extends_turn(&mut self, machine: Machine, event: &Event) -> bool {
        matches!(event, Event::Received { .. } | Event::Client(_) | Event::Written { .. })
            && self.driver.hosts[machine.0].is_sharded
            && self.driver.shard_dice.chance(LONG_TURNS)
    }

    /// Describes the simulator's own state machine of a plain group to its node, as the program does.
    pub(super) fn start_plain(&mut self, machine: Machine, group: GroupId) {
        let is_plain = self.groups[group.0 as usize] == GroupKind::Plain;
        if is_plain && self.application.is_none() {
            let says = StateMachineEvent::Started {
                applied: Index::ZERO,
                window: ByteCount::new(4 << 20),
                identity: None,
                sessions: None,
            };
            self.deliver(machine, Event::Machine { group, says });
        }
    }

    /// Gives a new process the further events that precede [`Event::Opened`].
    pub(super) fn start_driver(&mut self, machine: Machine) {
        self.deliver(machine, Event::Generations(self.disks[machine.0].generations.clone()));
        let names = self.machines().iter().map(Machine::to_string).collect();
        self.deliver(machine, Event::ServersNamed(names));
    }

    /// Discards the pages and saved indexes of a machine whose disk was replaced.
    pub(super) fn forget_pages(&mut self, machine: Machine) {
        self.driver.pages[machine.0] = MemoryDisk::new();
    }

    /// Keeps a page of an index, or returns it after the time of a load, unless an engine does.
    pub(super) fn perform_page(&mut self, machine: Machine, command: Command) {
        if self.has_engines() {
            return;
        }
        let pages = &mut self.driver.pages[machine.0];
        let Command::Page { group, .. } = command else { return };
        pages.perform(command);
        let Some(
            event @ (Event::PageRead { load, .. }
            | Event::IndexLoaded { load, .. }
            | Event::LoadFailed { load, .. }),
        ) = pages.poll()
        else {
            return;
        };
        if let (at, DiskWork::Answer(event)) =
            self.disks[machine.0].answer(self.now, group, load, event)
        {
            let incarnation = self.incarnations[machine.0];
            self.agenda.put(at, Due::Event { machine, incarnation, event });
        }
    }

    fn small_step(&self, machine: Machine) -> Option<u32> {
        Some(self.driver.small_step? * (1 + machine.0 as u32 % 3))
    }

    /// Checks the work of one event and its commands. Each stream may take one step. With steps of
    /// the default size, it may also remove a few messages for each that it applies.
    pub(super) fn check_work(&mut self, machine: Machine, work: Work) {
        let step = self.small_step(machine).unwrap_or(DEFAULT_STEP * 8) as usize;
        let Work { visited, removed, .. } = work;
        if visited > MAX_VISITS || removed > self.groups.len() * step / 4 {
            let what =
                format!("{machine}: one event visited {visited} and removed {removed} messages");
            self.violate("the work of an event is bounded", what);
        }
    }

    /// Gives a new process the reports of its disk that follow [`Event::Opened`].
    pub(super) fn resume_reports(&mut self, machine: Machine) {
        if !self.has_engines() {
            self.report_room(machine, Room::Enough, self.driver.hosts[machine.0].room);
        }
    }

    /// Replaces a fault by its counterpart in the program, in about half of the cases. Returns
    /// whether it did.
    pub(crate) fn disturb_driver(
        &mut self,
        fault: Fault,
        (group, victim): (GroupId, Machine),
        lasts: Duration,
    ) -> bool {
        self.crowd(victim, lasts);
        if self.disturb_engine(fault, victim, lasts) {
            return true;
        }
        let has_engines = self.has_engines();
        let Driver { hosts, dice, .. } = &mut *self.driver;
        if dice.chance(500_000) {
            return false;
        }
        match fault {
            Fault::ClockJump => {
                hosts[victim.0].behind += lasts;
                let by = hosts[victim.0].behind;
                self.note(Some(victim), "wall clocks set back");
                self.deliver(victim, Event::WallClockBehind { by });
                self.relieve_after(lasts * 2, Relief::Clock(victim));
                true
            }
            Fault::Crash if dice.chance(500_000) => {
                let at = self.now + dice.duration(&(Duration::ZERO..lasts));
                self.begin_lame_duck(victim, at, lasts);
                true
            }
            Fault::SlowDisk => {
                self.hang_disk(victim);
                self.relieve_after(lasts * 2, Relief::Disk(victim));
                true
            }
            Fault::CrashAll => {
                let mut dice = dice.fork();
                for machine in self.machines() {
                    if machine == victim || dice.chance(500_000) {
                        self.crash_for(machine, dice.duration(&(Duration::ZERO..lasts)));
                    }
                }
                true
            }
            Fault::Rot if dice.chance(300_000) => {
                // Without its log, the machine cannot repair the records of the others.
                self.snapshot(victim, group);
                self.isolate(victim);
                self.agenda.put(self.now + lasts / 2, Due::Driver(victim, Step::Return(lasts * 2)));
                true
            }
            _ if has_engines => false,
            Fault::FullDisk => {
                let exhausted = self.now + dice.duration(&(Duration::ZERO..lasts * 2));
                let room = hosts[victim.0].room.max(Room::Low);
                self.set_room(victim, room);
                self.agenda.put(exhausted, Due::Driver(victim, Step::Exhaust));
                self.relieve_after(lasts, Relief::Space(victim));
                true
            }
            Fault::Snapshot if self.disks[victim.0].is_stream(group) => {
                self.request_compaction(victim, group);
                true
            }
            Fault::Rot => self.corrupt(victim, group),
            _ => false,
        }
    }

    /// Makes the disk model ask for the compaction of a stream's log soon.
    pub(super) fn request_compaction(&mut self, machine: Machine, group: GroupId) {
        let driver = &mut self.driver;
        if driver.engines.is_none() && driver.surveyed.insert((machine, group)) {
            let at = self.now + driver.dice.duration(&(Duration::ZERO..SURVEY));
            self.agenda.put(at, Due::Driver(machine, Step::Compact(group)));
        }
    }

    /// Corrupts a record or messages under a running process.
    fn corrupt(&mut self, machine: Machine, group: GroupId) -> bool {
        let committed = self.ledger.group(group).map(|it| it.committed_before_loss());
        let exposed = self.expose(machine, group);
        let corrupted = self.is_up(machine)
            && self.may_damage(machine, group)
            && self.disks[machine.0].corrupt(group, committed.unwrap_or_default());
        if corrupted {
            if self.status(machine, group).is_some_and(|it| it.role.is_none()) {
                self.renew_permit(machine, group);
            }
            self.note(Some(machine), "data corrupted under a running node");
            self.count_hazard(machine, Hazard::Damage);
            self.note_damage(exposed);
            self.agenda.put(self.now + VERIFY, Due::Driver(machine, Step::Verify(group)));
        }
        corrupted
    }

    pub(super) fn step_driver(&mut self, machine: Machine, step: Step) {
        let driver = &mut self.driver;
        match step {
            Step::Exhaust if driver.hosts[machine.0].room == Room::Low => {
                self.set_room(machine, Room::Exhausted);
            }
            Step::Exhaust => {}
            Step::Return(lasts) => self.return_to_damaged_peers(machine, lasts),
            Step::Stop(downtime) => self.stop_lame_duck(machine, downtime),
            Step::Compact(group) => {
                driver.surveyed.remove(&(machine, group));
                self.deliver(machine, Event::CompactLog(group));
            }
            Step::Verify(group) => {
                let Some(damaged) = self.disks[machine.0].verify(group) else { return };
                self.deliver(machine, Event::Corrupt { group, damaged });
                self.agenda.put(self.now + VERIFY, Due::Driver(machine, step));
            }
        }
    }

    /// Puts a running machine in lame duck mode until it stops, at `until` and for `downtime`.
    pub(super) fn begin_lame_duck(&mut self, machine: Machine, until: Time, downtime: Duration) {
        if !self.is_up(machine) {
            return;
        }
        self.driver.hosts[machine.0].is_lame = true;
        self.note(Some(machine), "orderly stops");
        self.deliver(machine, Event::LameDuck);
        self.agenda.put(until, Due::Driver(machine, Step::Stop(downtime)));
    }

    /// Completes an orderly stop, if one has begun.
    pub(super) fn stop_lame_duck(&mut self, machine: Machine, downtime: Duration) {
        if std::mem::take(&mut self.driver.hosts[machine.0].is_lame) {
            self.deliver(machine, Event::Stopping);
            self.crash_for(machine, downtime);
        }
    }

    /// Counts an event that only a driver sends.
    pub(super) fn cover_event(&mut self, event: &Event) {
        self.coverage.count(match event {
            Event::DiskFull(true) => "disks reported as nearly full",
            Event::DiskExhausted(true) => "disks reported as exhausted",
            Event::CompactLog(_) => "compactions requested by disks",
            Event::Corrupt { .. } => "corruption reported by disks",
            Event::Summaries { .. } => "summaries read",
            Event::PageRead { .. } => "pages of indexes read",
            Event::IndexLoaded { index, .. } if !index.is_empty() => "saved indexes loaded",
            _ => return,
        });
    }

    fn set_room(&mut self, machine: Machine, room: Room) {
        let driver = &mut self.driver;
        let before = std::mem::replace(&mut driver.hosts[machine.0].room, room);
        self.report_room(machine, before, room);
    }

    fn report_room(&mut self, machine: Machine, before: Room, room: Room) {
        let (full, exhausted) = (room >= Room::Low, room == Room::Exhausted);
        if full != (before >= Room::Low) {
            self.deliver(machine, Event::DiskFull(full));
        }
        if exhausted != (before == Room::Exhausted) {
            self.deliver(machine, Event::DiskExhausted(exhausted));
        }
    }

    /// Frees a machine's disk, and ends its write failures.
    pub(crate) fn restore_space(&mut self, machine: Machine) {
        self.set_room(machine, Room::Enough);
        self.restore_engine(machine);
    }

    /// Moves a machine's clock forward, and tells its node as the program does.
    pub(crate) fn step_wall_clock(&mut self, machine: Machine, by: Duration) {
        self.jump_clock(machine, by);
        self.deliver(machine, Event::WallClockBehind { by: self.driver.hosts[machine.0].behind });
    }

    /// Corrects the clocks that have drifted so far apart that a server would report its own.
    pub(crate) fn synchronize_clocks(&mut self) {
        let (_, last) = self.clock_range();
        for machine in self.machines() {
            let lag = last.since(self.processes[machine.0].clock.shows(self.now));
            if lag > Duration::from_secs(30) {
                self.step_wall_clock(machine, lag);
            }
        }
    }

    /// Sets a machine's wall clock right again.
    pub(crate) fn restore_wall_clock(&mut self, machine: Machine) {
        let driver = &mut self.driver;
        let Host { behind, set_back, .. } = &mut driver.hosts[machine.0];
        let (behind, set_back) = (std::mem::take(behind), std::mem::take(set_back));
        if !set_back.is_zero() {
            self.jump_clock(machine, set_back);
        }
        if !behind.is_zero() || !set_back.is_zero() {
            self.deliver(machine, Event::WallClockBehind { by: Duration::ZERO });
        }
    }
}
