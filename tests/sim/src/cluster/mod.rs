//! A cluster of real nodes, and the loop that passes them events, performs their commands and
//! advances simulated time.
//!
//! Invariant: all randomness comes from one seed, and everything happens in one order. Two clusters
//! with the same seed and the same calls behave identically, byte for byte.

mod addresses;
pub(crate) mod application;
mod assigned;
mod backups;
mod bounded;
mod checkpoint;
mod clients;
mod control;
mod corruption;
pub(crate) mod crowding;
mod custody;
pub(crate) mod driver;
mod engine;
mod falsify;
mod final_checks;
mod health;
mod inspect;
mod leaves;
mod left_behind;
mod losses;
mod perform;
mod permits;
mod probes;
mod promises;
mod quota;
mod reader;
mod relayed;
mod rescue;
mod restores;
mod resumption;
mod scale;
mod servers;
mod set_aside;
mod settle;
mod sleep;
mod steer;
mod succession;
mod turn;
mod unreliable_catchup;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jetwake::command::{Answer, LogChange};
use jetwake::config::GroupKind;
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, PeerId, RequestId, Sequence};
use jetwake::time::{Duration, Time};
use jetwake::wire::StreamConfig;

use crate::agenda::Agenda;
use crate::checkers::consumer_floors::ConsumerFloors;
use crate::checkers::{Checkers, Inboxes, Seen, Violation};
use crate::client::{Client, Task, Told};
use crate::clock::Clock;
use crate::coverage::Coverage;
use crate::dice::Dice;
use crate::disk::{Disk, DiskWork, Done};
use crate::faults::Relief;
use crate::history::History;
use crate::ledger::Ledger;
use crate::membership::Voters;
use crate::network::{Envelope, Machine, Network};
use crate::numbers::Numbers;
use crate::process::Process;
use crate::record::{DEAF, DOWN, Happening, Kind, Record};
use crate::setup::{EPOCH, Setup};
use crate::story::Detail;
use crate::trace::TraceDigest;

use assigned::Assigned;
use bounded::Refusal;
use scale::Scale;

pub(crate) use checkpoint::Making;

/// The interval at which a wait checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The rule that catchups stay within the node's budget.
const BUDGET: &str = "the budget of catchups";
/// The maximum length of the event log.
const MAX_LOG_ENTRIES: usize = 20_000;

/// A simulated cluster: machines with one node, disk and clock each, a network, and clients.
///
/// A test injects faults, sends requests and advances time, and finally calls
/// [`settle`](Self::settle). The simulator checks the safety rules after every step.
#[derive(Debug)]
pub struct Cluster {
    seed: u64,
    setup: Setup,
    /// The kind of each group: first the configured groups, then the assigned ones.
    groups: Vec<GroupKind>,
    numbers: Numbers,
    /// The machines whose settings for the first stream are not the setup's.
    own_settings: BTreeMap<Machine, StreamConfig>,
    assigned: Assigned,
    now: Time,
    dice: Dice,
    agenda: Agenda<Due>,
    processes: Vec<Process>,
    peers: Vec<PeerId>,
    incarnations: Vec<u32>,
    disks: Vec<Disk>,
    network: Network,
    addresses: addresses::Exchange,
    clients: Vec<Client>,
    histories: Vec<History>,
    losses: Vec<losses::Losses>,
    /// The groups whose rules apply again after a loss.
    resumed: BTreeMap<GroupId, resumption::Resumed>,
    permits: permits::Permits,
    operator: rescue::Operator,
    restores: restores::Restores,
    pins: backups::Pins,
    servers: servers::Servers,
    /// The machines whose disks hang, each with the steps that wait for it.
    hung: BTreeMap<Machine, Vec<Due>>,
    /// The time at which the last replayed or delayed message arrives.
    last_replay: Time,
    /// The processes that have reported a failed disk, each with its incarnation.
    failed_disks: BTreeSet<(Machine, u32)>,
    /// The rejected publishes that are not checked yet.
    refusals: Vec<Refusal>,
    requests: BTreeMap<RequestId, Pending>,
    answers: BTreeMap<RequestId, Answer>,
    requested: u64,
    reader: reader::Reader,
    application: Option<Box<application::Application>>,
    jetstream: Option<Box<leaves::JetStream>>,
    driver: Box<driver::Driver>,
    ledger: Ledger,
    inboxes: Inboxes,
    checkers: Checkers,
    consumer_floors: ConsumerFloors,
    violations: Vec<Violation>,
    coverage: Coverage,
    record: Record,
    trace: TraceDigest,
    events: u64,
    /// For each stream, the last sequence and the message count of its members at the last
    /// falsification.
    falsified_at: BTreeMap<GroupId, Vec<(Sequence, usize)>>,
    /// Whether the faults have ended. Compound faults and membership changes then stop.
    healed: bool,
    /// The number of calls of [`heal`](Self::heal).
    heals: u32,
}

/// A scheduled step. Events are boxed, because they are much larger than the other variants.
#[derive(Debug)]
enum Due {
    Arrival(Envelope),
    Disk {
        machine: Machine,
        incarnation: u32,
        work: DiskWork,
        /// The group, if it is in memory. No fault of the disk then affects the work.
        in_memory: Option<GroupId>,
    },
    Event {
        machine: Machine,
        incarnation: u32,
        event: Box<Event>,
    },
    Applied {
        machine: Machine,
        incarnation: u32,
        group: GroupId,
    },
    Request {
        machine: Machine,
        id: RequestId,
        group: GroupId,
        request: Request,
    },
    Driver(Machine, driver::Step),
    Engine {
        machine: Machine,
        incarnation: u32,
        step: engine::Step,
    },
    /// A disk has set a group aside, or opened it again.
    Reopen {
        machine: Machine,
        incarnation: u32,
        group: GroupId,
    },
    /// A disk has stored its generations.
    Generations {
        machine: Machine,
        incarnation: u32,
        record: bytes::Bytes,
    },
    OperatorActs,
    Servers,
    Links,
    Members(Scale),
    LeftBehind(Box<left_behind::LeftBehind>),
    Restart(Machine),
    /// The end of a fault, and the cluster's `heals` when the fault began.
    Relief(Relief, u32),
    ReaderActs,
    ApplicationActs,
    JetStream(Box<leaves::Step>),
    ClientActs(usize),
    ClientReceives(usize, RequestId, Told),
    ClientGivesUp(usize, RequestId),
    ClientRetries(usize, Task),
}

/// A request that a node has received and not answered.
#[derive(Clone, Debug)]
struct Pending {
    machine: Machine,
    incarnation: u32,
    group: GroupId,
    requester: Requester,
    /// A description of the request, if the event log includes messages.
    asked: String,
}

#[derive(Clone, Copy, Debug)]
enum Requester {
    Client(usize),
    Test,
}

impl Cluster {
    /// Creates a cluster, and starts every machine with the program's setup.
    ///
    /// # Panics
    /// If there are no machines, or more than 64.
    pub fn new(seed: u64, setup: Setup) -> Self {
        let driver = driver::Driver::of_script(&setup, Dice::new(!seed));
        Self::create(seed, setup, None, driver)
    }

    /// Like [`new`](Self::new), with groups that are [shared](jetwake::Setup::shared) with nats-servers.
    pub fn shared(seed: u64, setup: Setup) -> Self {
        let driver = driver::Driver::of_script(&setup, Dice::new(!seed));
        Self::create(seed, setup, None, driver.shared())
    }

    fn create(
        seed: u64,
        setup: Setup,
        jetstream: Option<Box<leaves::JetStream>>,
        driver: driver::Driver,
    ) -> Self {
        let mut dice = Dice::new(seed);
        let machines = setup.machines;
        assert!((1..=64).contains(&machines), "found {machines} machines, expected 1 to 64");
        let mut ledger = Ledger::default();
        let mut inboxes = Inboxes::default();
        for group in 0..setup.groups.len() {
            let id = GroupId(group as u32);
            ledger.add_group(id, machines, Voters::founders(setup.founders));
            inboxes.add_group(id, setup.group_name(group).as_str());
        }
        let processes: Vec<_> = (0..machines)
            .map(|at| Process::new(Machine(at), machines, clock(&setup, &mut dice)))
            .collect();
        let disks = (0..machines).map(|_| Disk::new(setup.disk.clone(), dice.fork())).collect();
        let network = Network::new(machines, setup.network.clone(), dice.fork());
        let names = (0..setup.groups.len()).map(|group| setup.group_name(group));
        let mut cluster = Self {
            seed,
            groups: setup.groups.clone(),
            numbers: Numbers::new(names.collect()),
            assigned: Assigned::of(&setup.groups),
            now: Time::ZERO,
            agenda: Agenda::default(),
            peers: processes.iter().map(|process| process.peer).collect(),
            incarnations: vec![0; machines],
            processes,
            disks,
            network,
            addresses: addresses::Exchange::new(seed, machines),
            clients: Vec::new(),
            histories: histories(&setup),
            losses: setup.groups.iter().map(|_| losses::Losses::default()).collect(),
            resumed: BTreeMap::new(),
            permits: BTreeMap::new(),
            operator: rescue::Operator::default(),
            restores: restores::Restores::default(),
            pins: backups::Pins::default(),
            servers: servers::Servers::default(),
            hung: BTreeMap::new(),
            failed_disks: BTreeSet::new(),
            last_replay: Time::ZERO,
            refusals: Vec::new(),
            requests: BTreeMap::new(),
            answers: BTreeMap::new(),
            requested: 0,
            reader: reader::Reader::default(),
            application: None,
            jetstream,
            driver: driver.into(),
            ledger,
            inboxes,
            checkers: Checkers::new(&setup.limits),
            consumer_floors: ConsumerFloors::default(),
            violations: Vec::new(),
            coverage: Coverage::default(),
            record: Record::new(machines, setup.detail, MAX_LOG_ENTRIES),
            trace: TraceDigest::default(),
            events: 0,
            falsified_at: BTreeMap::new(),
            healed: false,
            heals: 0,
            own_settings: BTreeMap::new(),
            dice,
            setup,
        };
        for machine in cluster.machines() {
            cluster.start(machine);
        }
        cluster
    }

    /// Every machine.
    pub fn machines(&self) -> Vec<Machine> {
        (0..self.setup.machines).map(Machine).collect()
    }

    /// The simulated time since the start. The machines' clocks differ from it.
    pub const fn now(&self) -> Time {
        self.now
    }

    /// The violations so far.
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// The counts of the faults and states so far.
    pub const fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The number of events that the nodes have handled.
    pub const fn events(&self) -> u64 {
        self.events
    }

    /// The digest of every event and command so far. Requires [`Setup::digest`].
    pub fn trace_digest(&self) -> u64 {
        self.trace.value()
    }

    /// The event log. Its `Display` form is readable text.
    pub const fn record(&self) -> &Record {
        &self.record
    }

    /// A machine's process.
    pub fn process(&self, machine: Machine) -> &Process {
        &self.processes[machine.0]
    }

    /// A machine's disk.
    pub fn disk(&self, machine: Machine) -> &Disk {
        &self.disks[machine.0]
    }

    /// Returns a machine's disk, for example to inject a fault.
    pub fn disk_mut(&mut self, machine: Machine) -> &mut Disk {
        &mut self.disks[machine.0]
    }

    /// The requests of a group's clients, and the responses.
    pub fn history(&self, group: GroupId) -> &History {
        &self.histories[group.0 as usize]
    }

    /// The records that are durable on each machine, and those that are committed.
    pub const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Advances time to `until`, or to the first violation. Returns true if there is no violation.
    pub fn advance(&mut self, until: Time) -> bool {
        while self.violations.is_empty() && self.step(until) {}
        self.violations.is_empty()
    }

    /// Performs the next step that is due by `until`. If there is none, advances time and returns
    /// false.
    fn step(&mut self, until: Time) -> bool {
        let agenda = self.agenda.next_at();
        let woken = self.next_deadline();
        let wakes_first = match (agenda, woken) {
            (None, None) => None,
            (Some(at), Some((deadline, _))) if at <= deadline => Some((at, None)),
            (_, Some((deadline, machine))) => Some((deadline, Some(machine))),
            (Some(at), None) => Some((at, None)),
        };
        let Some((at, wakes)) = wakes_first.filter(|(at, _)| *at <= until) else {
            self.now = self.now.max(until);
            return false;
        };
        self.now = self.now.max(at);
        match wakes {
            Some(machine) => self.wake(machine),
            None => {
                if let Some((_, due)) = self.agenda.take() {
                    self.happen(due);
                }
            }
        }
        true
    }

    /// The readings of the slowest and the fastest clock.
    fn clock_range(&self) -> (Time, Time) {
        let clocks = self.processes.iter().map(|process| process.clock.shows(self.now));
        (clocks.clone().min().unwrap_or_default(), clocks.max().unwrap_or_default())
    }

    /// Draws the time at which a plain state machine has finished a step that it starts now.
    fn draw_applied_at(&mut self) -> Time {
        self.now + self.dice.duration(&(Duration::ZERO..self.setup.applying))
    }

    /// Schedules an event for the current process of a machine.
    fn schedule_event(&mut self, at: Time, machine: Machine, event: Event) {
        let incarnation = self.incarnations[machine.0];
        self.agenda.put(at, Due::Event { machine, incarnation, event: Box::new(event) });
    }

    fn next_deadline(&self) -> Option<(Time, Machine)> {
        let deadlines = self.processes.iter().enumerate().filter(|(_, process)| !process.paused);
        deadlines
            .filter_map(|(at, process)| process.deadline.map(|deadline| (deadline.at, Machine(at))))
            .min()
    }

    fn wake(&mut self, machine: Machine) {
        let shown = self.processes[machine.0].clock.shows(self.now);
        self.processes[machine.0].deadline = None;
        self.deliver(machine, Event::DeadlineReached);
        if self.processes[machine.0].spins(shown) {
            let deadline = self.processes[machine.0].deadline;
            self.violate(
                "a deadline is disarmed or moves",
                format!("{machine} spins: {deadline:?}"),
            );
        }
    }

    fn happen(&mut self, due: Due) {
        match due {
            Due::Arrival(envelope) => self.arrive(envelope),
            Due::Disk { machine, incarnation, .. }
            | Due::Event { machine, incarnation, .. }
            | Due::Applied { machine, incarnation, .. }
            | Due::Engine { machine, incarnation, .. }
            | Due::Generations { machine, incarnation, .. }
            | Due::Reopen { machine, incarnation, .. }
                if self.incarnations[machine.0] != incarnation => {}
            Due::Disk { machine, work, in_memory: Some(group), .. } => {
                let done = self.disks[machine.0].done_in_memory(self.now, group, work);
                self.disk_done(machine, done);
            }
            Due::Engine { machine, step: step @ engine::Step::Memory, .. } => {
                self.step_engine(machine, step)
            }
            Due::Disk { machine, .. }
            | Due::Engine { machine, .. }
            | Due::Generations { machine, .. }
            | Due::Reopen { machine, .. }
                if self.hung.contains_key(&machine) =>
            {
                self.hung.entry(machine).or_default().push(due);
            }
            Due::Reopen { machine, group, .. } => self.reopen(machine, group),
            Due::Generations { machine, record, .. } => {
                self.disks[machine.0].generations = record;
                self.review_restores();
                self.deliver(machine, Event::GenerationsStored);
            }
            Due::Servers => self.step_servers(),
            Due::OperatorActs => self.operator_acts(),
            Due::Disk { machine, work, .. } => {
                let done = self.disks[machine.0].done(self.now, work);
                self.disk_done(machine, done);
            }
            Due::Event { machine, event, .. } => self.deliver(machine, *event),
            Due::Applied { machine, group, .. } => self.report_applied(machine, group),
            Due::Request { machine, id, group, request } => {
                self.request_arrives(machine, id, group, request);
            }
            Due::Driver(machine, step) => self.step_driver(machine, step),
            Due::Engine { machine, step, .. } => self.step_engine(machine, step),
            Due::Links => self.report_links(),
            Due::Members(scale) => self.step_scale(scale),
            Due::LeftBehind(left) => self.step_left_behind(*left),
            Due::Restart(machine) => {
                if !self.processes[machine.0].is_up() {
                    self.start(machine);
                }
            }
            // `heal` has ended that fault, and its relief must not end a later one.
            Due::Relief(Relief::Links | Relief::Resume(_), heals) if heals < self.heals => {}
            Due::Relief(Relief::Disk(machine), heals)
                if heals < self.heals && self.hung.contains_key(&machine) => {}
            Due::Relief(relief, _) => self.relieve(relief),
            Due::ReaderActs => self.reader_acts(),
            Due::ApplicationActs => self.application_acts(),
            Due::JetStream(step) => self.step_jetstream(*step),
            Due::ClientActs(client) => self.client_acts(client),
            Due::ClientReceives(client, id, told) => self.client_receives(client, id, told),
            Due::ClientGivesUp(client, id) => self.client_gives_up(client, id),
            Due::ClientRetries(client, task) => self.client_retries(client, task),
        }
    }

    fn arrive(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if let Some(why) = self.obstacle(&envelope) {
            self.coverage.count("messages undeliverable");
            return self.log_at(Detail::Messages, Some(to), None, |cluster| Kind::Missed {
                from,
                said: cluster.said(&envelope, to),
                why,
            });
        }
        let Envelope { subject, reply, payload, .. } = envelope;
        self.note_contact(from, to);
        let named = self.network.conditions.names_senders;
        let from = named.then_some(self.processes[from.0].peer);
        self.deliver(to, Event::Received { from, subject, reply, payload });
    }

    /// The reason why an arriving message cannot be delivered, if there is one.
    fn obstacle(&self, envelope: &Envelope) -> Option<&'static str> {
        let process = &self.processes[envelope.to.0];
        if self.network.is_cut(envelope.from, envelope.to) {
            Some("whose link is cut")
        } else if !process.is_up() {
            Some(DOWN)
        } else {
            (!process.subscriptions.hear(&envelope.subject)).then_some(DEAF)
        }
    }

    fn disk_done(&mut self, machine: Machine, done: Done) {
        let incarnation = self.incarnations[machine.0];
        for (group, change) in &done.durable {
            self.became_durable(machine, *group, change);
        }
        if let Some((at, work)) = done.next {
            self.agenda.put(at, Due::Disk { machine, incarnation, work, in_memory: None });
        }
        for event in done.events {
            // An earlier event may have crashed the process.
            if self.incarnations[machine.0] == incarnation {
                self.deliver(machine, event);
            }
        }
    }

    fn became_durable(&mut self, machine: Machine, group: GroupId, change: &LogChange) {
        self.ledger.durable(machine, group, change);
        self.log_at(Detail::Messages, Some(machine), Some(group), |_| {
            Kind::Durable(crate::wording::durable(change))
        });
        self.observe(machine, &Seen::Durable { group, change });
    }

    fn violate(&mut self, rule: &'static str, what: String) {
        let violation = Violation { at: self.now, rule, what };
        let what = violation.what.clone();
        self.log(None, None, |_| Kind::Violated { rule, what });
        self.violations.push(violation);
    }

    /// Adds to the event log. `kind` is called only if the entry is kept.
    fn log(
        &mut self,
        machine: impl Into<Option<Machine>>,
        group: impl Into<Option<GroupId>>,
        kind: impl FnOnce(&Self) -> Kind,
    ) {
        self.log_at(Detail::Events, machine.into(), group.into(), kind);
    }

    fn log_at(
        &mut self,
        detail: Detail,
        machine: Option<Machine>,
        group: Option<GroupId>,
        kind: impl FnOnce(&Self) -> Kind,
    ) {
        if self.record.keeps(detail) {
            let kind = kind(self);
            self.record.add(Happening { at: self.now, machine, group, kind });
        }
    }

    /// Replaces the peer ids in a text by the names of the machines.
    pub(crate) fn spell(&self, text: &str) -> String {
        let peers = self.machines().into_iter().zip(&self.peers);
        peers.fold(text.into(), |text: String, (machine, peer)| {
            text.replace(&peer.to_string(), &machine.to_string())
        })
    }
}

fn histories(setup: &Setup) -> Vec<History> {
    let history = |kind| {
        let mut history = History::default();
        history.reference = Cluster::reference_for(kind);
        history
    };
    setup.groups.iter().map(history).collect()
}

fn clock(setup: &Setup, dice: &mut Dice) -> Clock {
    let skew = dice.duration(&(Duration::ZERO..setup.skew));
    let drift = dice.below(2 * u64::from(setup.drift) + 1) as i32 - setup.drift as i32;
    Clock::new(EPOCH + skew, drift)
}

/// Prints the event log if a test panics while the cluster exists.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() && self.record.keeps(Detail::Events) {
            eprintln!("{self}");
        }
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.record)?;
        writeln!(f, "seed {}, {} events: {}", self.seed, self.events, self.coverage)?;
        self.violations.iter().try_for_each(|violation| writeln!(f, "{violation}"))
    }
}
