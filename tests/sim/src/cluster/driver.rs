//! The additions of the program's driver to a node: its options, and the events that its disk and its
//! clock report on their own. A scripted cluster has no driver, and its nodes get none of these.

use std::num::NonZeroUsize;

use jetwake::command::Command;
use jetwake::config::{Config, ConfigError, GroupKind};
use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::{ByteCount, GroupId, Index};
use jetwake::memory::MemoryDisk;
use jetwake::node::Node;
use jetwake::options::{ClientOptions, Options, ServerOptions};
use jetwake::sorted::SortedSet;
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

/// The share of runs with the program's options.
const RECOMMENDED: PerMillion = 750_000;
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
    self_managed: bool,
    /// Whether the nodes get [`Event::RecoverGroups`].
    pub(crate) recovers: bool,
    unlimited_damage: bool,
    /// Whether an application supplies the state machines.
    is_of_application: bool,
    /// The number of machines, from the first on, that watch their peers, and the silence they allow.
    watching: (usize, Duration),
    /// The visits of the first machine's steps, if they are small. The others take larger ones.
    small_step: Option<u32>,
    /// The messages whose index a stream keeps in memory, and the pages of each machine.
    resident: u64,
    pages: Vec<MemoryDisk>,
    hosts: Vec<Host>,
    /// The logs whose compaction a disk is about to request.
    surveyed: SortedSet<(Machine, GroupId)>,
    pub(super) dice: Dice,
    /// Draws the shards of each process, and the lengths of its turns.
    shard_dice: Dice,
    /// Draws the memory budget of each process.
    memory_dice: Dice,
    /// The storage engines, if the run uses them instead of the disk model.
    pub(super) engines: Option<Engines>,
}

/// The faults of a machine that outlast its process.
#[derive(Clone, Copy, Debug, Default)]
struct Host {
    /// Whether an operator is about to stop the process.
    is_lame: bool,
    is_sharded: bool,
    /// The memory of the running process, which its node and its router share.
    budget: Option<u64>,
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
        let (mut options, mut self_managed) = (Options::recommended(), true);
        // The program's share of the default timeout: a simulated process has no scheduling delays.
        let mut watching = (setup.machines, setup.timers.election_min / 8 * 3);
        let recovers = dice.chance(RECOMMENDED);
        if !recovers {
            watching.0 = dice.place(setup.machines + 1);
            let Options { erase_messages, read_summaries, repair_logs, .. } = &mut options;
            for on in [erase_messages, read_summaries, repair_logs, &mut self_managed] {
                *on = dice.chance(500_000);
            }
            options.quick_rejoin = dice.chance(500_000);
            options.one_way_commits = dice.chance(500_000);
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
            self_managed,
            watching,
            small_step,
            resident: if own.chance(SMALL_INDEXES) { own.below(16) } else { 2_000_000 },
            recovers,
            unlimited_damage: recovers && own.chance(UNLIMITED_DAMAGE),
            is_of_application: false,
            pages: vec![MemoryDisk::new(); setup.machines],
            hosts,
            shard_dice: own.fork(),
            memory_dice: own.fork(),
            surveyed: SortedSet::new(),
            dice,
            engines,
        }
    }

    /// The driver of an application with the recommended options. Its rules allow for no loss.
    pub(crate) fn of_application(setup: &Setup, dice: Dice) -> Self {
        let drawn = Self::draw(&mut setup.clone(), None, dice);
        Self {
            options: Options::recommended(),
            self_managed: true,
            watching: (setup.machines, drawn.watching.1),
            recovers: true,
            unlimited_damage: false,
            is_of_application: true,
            ..drawn
        }
    }

    /// Makes the nodes offer to run plain groups of this kind.
    pub(crate) fn offer_kind(&mut self, kind: &str) {
        self.options.server.get_or_insert_default().tags.push(jetwake::machine::kind_tag(kind));
    }

    /// Makes the nodes serve NATS clients, as `jetwake node --jetstream --nats-leaf` does.
    pub(super) fn serve_clients(&mut self) {
        let mut clients = ClientOptions::default();
        if self.dice.chance(SMALL_LIMITS) {
            clients.cache = ByteCount::new(1 << self.dice.below(14));
            clients.backlog = ByteCount::new(2_000 << self.dice.below(8));
        }
        (self.options.clients, self.self_managed) = (Some(clients), true);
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
        Self::create(seed, setup, None, None, Some(Box::new(driver)))
    }

    /// Whether a configured group gets [`Event::SelfManaged`].
    pub(super) fn is_self_managed(&self, group: GroupId) -> bool {
        let is_consumer = matches!(self.groups[group.0 as usize], GroupKind::Consumer(_));
        let by_driver = self.driver.as_ref().is_some_and(|driver| driver.self_managed);
        self.own_settings.is_some() || by_driver && (!is_consumer || self.recovers_groups())
    }

    /// Whether the nodes get [`Event::RecoverGroups`].
    pub(crate) fn recovers_groups(&self) -> bool {
        self.driver.as_ref().is_some_and(|driver| driver.recovers)
    }

    /// Whether damage may hit any replica, whatever the state of the others.
    pub(super) fn has_unlimited_damage(&self) -> bool {
        self.driver.as_ref().is_some_and(|driver| driver.unlimited_damage)
    }

    /// Whether the nodes run with [`Options::repair_logs`].
    pub(super) fn repairs_logs(&self) -> bool {
        self.driver.as_ref().is_some_and(|driver| driver.options.repair_logs)
    }

    /// The silence after which the nodes suspect a peer, if all of them watch their peers.
    pub(super) fn common_silence(&self) -> Option<Duration> {
        let (watching, silence) = self.driver.as_ref()?.watching;
        (watching == self.setup.machines).then_some(silence)
    }

    pub(crate) fn is_driven_by_application(&self) -> bool {
        self.driver.as_ref().is_some_and(|it| it.is_of_application)
    }

    /// Creates the node of a new process: as the program does, or else with its options off.
    pub(super) fn create_node(
        &mut self,
        machine: Machine,
        config: Config,
    ) -> Result<Node, ConfigError> {
        let Some(driver) = &mut self.driver else { return Node::new(config) };
        let (host, clock) = (&mut driver.hosts[machine.0], &mut self.processes[machine.0].clock);
        driver.pages[machine.0].restart();
        // A new process takes its time from the wall clock.
        let behind = std::mem::take(&mut host.behind);
        host.set_back += behind;
        clock.set_back(self.now, behind);
        if !driver.recovers {
            return Node::new(config);
        }
        let mut setup = jetwake::Setup::default();
        setup.options = driver.options.clone();
        setup.generations = Some(self.disks[machine.0].generations.clone());
        setup.cuts_streams = true;
        (setup.silence, setup.resident_messages) = (Some(driver.watching.1), Some(driver.resident));
        if matches!(self.setup.groups[0], GroupKind::Meta(_)) {
            setup.sharding.count = 1 + driver.shard_dice.place(4);
            if driver.shard_dice.chance(500_000) {
                setup.sharding.delay =
                    driver.shard_dice.duration(&(Duration::ZERO..Duration::from_millis(20)));
            }
        }
        // The messages are small, and so is a budget that makes memory short.
        let budget =
            driver.memory_dice.chance(SMALL_BUDGETS).then(|| 4096 << driver.memory_dice.below(8));
        (setup.memory_budget, host.budget) = (budget.map(ByteCount::new), budget);
        self.coverage.add("starts with a memory budget", budget.is_some().into());
        host.is_sharded = setup.sharding.count > 1;
        self.coverage.add("starts with several shards", host.is_sharded.into());
        Node::start(clock.shows(self.now), config, &setup)
    }

    /// Whether a node is polled only after its next event, so that several shards run in one round.
    pub(super) fn extends_turn(&mut self, machine: Machine, event: &Event) -> bool {
        let driver = self.driver.as_mut().filter(|it| it.hosts[machine.0].is_sharded);
        matches!(event, Event::Received { .. } | Event::Client(_) | Event::Written { .. })
            && driver.is_some_and(|it| it.shard_dice.chance(LONG_TURNS))
    }

    /// Describes the simulator's own state machine of a plain group to its node, as the program does.
    pub(super) fn start_plain(&mut self, machine: Machine, group: GroupId) {
        let is_plain = self.groups[group.0 as usize] == GroupKind::Plain;
        if is_plain && self.recovers_groups() && !self.is_driven_by_application() {
            let says = StateMachineEvent::Started {
                applied: Index::ZERO,
                window: ByteCount::new(4 << 20),
            };
            self.deliver(machine, Event::Machine { group, says });
        }
    }

    /// Gives a new process the further events that precede [`Event::Opened`].
    pub(super) fn start_driver(&mut self, machine: Machine) {
        let Some(driver) = &self.driver else { return };
        if !driver.recovers {
            let ((watching, silence), resident) = (driver.watching, driver.resident);
            self.deliver(machine, Event::Options(Box::new(driver.options.clone())));
            if machine.0 < watching {
                self.deliver(machine, Event::WatchPeers { silence });
            }
            self.deliver(machine, Event::PageIndexes { resident });
        }
        let names = self.machines().iter().map(Machine::to_string).collect();
        self.deliver(machine, Event::ServersNamed(names));
        if let Some(step) = self.small_step(machine) {
            self.deliver(machine, Event::WorkPerStep(step));
        }
    }

    /// Discards the pages and saved indexes of a machine whose disk was replaced.
    pub(super) fn forget_pages(&mut self, machine: Machine) {
        self.driver.iter_mut().for_each(|it| it.pages[machine.0] = MemoryDisk::new());
    }

    /// Keeps a page of an index, or returns it after the time of a load, unless an engine does.
    pub(super) fn perform_page(&mut self, machine: Machine, command: Command) {
        if self.has_engines() {
            return;
        }
        let Some(pages) = self.driver.as_mut().map(|it| &mut it.pages[machine.0]) else { return };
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
        Some(self.driver.as_ref()?.small_step? * (1 + machine.0 as u32 % 3))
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
        let Some(driver) = self.driver.as_ref().filter(|it| it.engines.is_none()) else { return };
        self.report_room(machine, Room::Enough, driver.hosts[machine.0].room);
    }

    /// Replaces a fault by its counterpart in the program, in about half of the cases. Returns
    /// whether it did.
    pub(crate) fn disturb_driver(
        &mut self,
        fault: Fault,
        (group, victim): (GroupId, Machine),
        lasts: Duration,
    ) -> bool {
        if self.disturb_engine(fault, victim, lasts) {
            return true;
        }
        let has_engines = self.has_engines();
        let Some(Driver { hosts, dice, .. }) = self.driver.as_deref_mut() else { return false };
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
        let Some(driver) = self.driver.as_mut().filter(|it| it.engines.is_none()) else { return };
        if driver.surveyed.insert((machine, group)) {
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
        let Some(driver) = &mut self.driver else { return };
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
        let is_up = self.is_up(machine);
        let Some(driver) = self.driver.as_mut().filter(|_| is_up) else { return };
        driver.hosts[machine.0].is_lame = true;
        self.note(Some(machine), "orderly stops");
        self.deliver(machine, Event::LameDuck);
        self.agenda.put(until, Due::Driver(machine, Step::Stop(downtime)));
    }

    /// Completes an orderly stop, if one has begun.
    pub(super) fn stop_lame_duck(&mut self, machine: Machine, downtime: Duration) {
        if self.driver.as_mut().is_some_and(|it| std::mem::take(&mut it.hosts[machine.0].is_lame)) {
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
        let Some(driver) = &mut self.driver else { return };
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

    /// Sets a machine's wall clock right again.
    pub(crate) fn restore_wall_clock(&mut self, machine: Machine) {
        let Some(driver) = &mut self.driver else { return };
        let Host { behind, set_back, .. } = &mut driver.hosts[machine.0];
        let (behind, set_back) = (std::mem::take(behind), std::mem::take(set_back));
        if !set_back.is_zero() {
            self.jump_clock(machine, set_back);
        }
        if !behind.is_zero() {
            self.deliver(machine, Event::WallClockBehind { by: Duration::ZERO });
        }
    }
}
