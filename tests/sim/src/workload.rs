//! One run from one seed: a cluster under load, the faults, and the final checks.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jetwake::config::{GroupKind, MetaConfig};
use jetwake::ids::{ByteCount, GroupId};
use jetwake::limits::{Limits, Timers};
use jetwake::time::{Duration, Time};
use jetwake::wire::{AckPolicy, ConsumerConfig, StreamConfig};

use crate::administration::{AdministrationPlan, KIND};
use crate::batches::BatchPlan;
use crate::bounds;
use crate::checkers::Violation;
use crate::client::ClientPlan;
use crate::cluster::Cluster;
use crate::cluster::application::Replicas;
use crate::cluster::driver::Driver;
use crate::coverage::Coverage;
use crate::deliveries::DeliveryPlan;
use crate::dice::{Dice, PerMillion};
use crate::engine::StartEngine;
use crate::faults::{self, Fault, FaultPlan};
use crate::network::NetworkConditions;
use crate::record::Record;
use crate::setup::{Setup, stream};
use crate::story::Detail;
use crate::wording;

/// Separates the random numbers of stream limits from all others of a seed.
const BOUNDS: u64 = 0x62_6f_75_6e_64_73;
/// Separates the choice of runs with a meta group from all other random numbers of a seed.
const META: u64 = 0x6d_65_74_61;
/// The share of the mixed runs that have a meta group.
const WITH_META: PerMillion = 150_000;
/// Separates the choice of runs whose meta group places a plain group, and their share.
const PLACED: u64 = u64::from_be_bytes(*b"\0\0placed");
const WITH_PLACED: PerMillion = 400_000;

/// Separates the choice of JetStream runs from all other random numbers of a seed.
const JETSTREAM: u64 = 0x6a_65_74;
/// The share of the mixed runs without a meta group of their own that serve JetStream clients.
const WITH_JETSTREAM: PerMillion = 200_000;
/// Separates the choice of those whose clients connect to the nodes' routers, and their share.
const ROUTED: u64 = u64::from_be_bytes(*b"\0\0routed");
const WITH_ROUTERS: PerMillion = 300_000;
/// Separates the random numbers of the drivers from all others of a seed.
const DRIVER: u64 = 0x64_72_69_76_65_72;

/// Separates the choice of runs with much damage.
const DAMAGE: u64 = u64::from_be_bytes(*b"\0\0damage");
/// Separates the choice of the streams and consumers in memory.
const MEMORY: u64 = u64::from_be_bytes(*b"\0\0memory");
/// Separates the choice of runs that end with a long outage, and their share.
const OUTAGE: u64 = u64::from_be_bytes(*b"\0\0outage");
const WITH_OUTAGE: PerMillion = 250_000;
/// The share of the other runs that end with a rescue in a partition.
const WITH_MISTAKEN_RESCUE: PerMillion = 60_000;
/// The share of runs that end with a catchup on an unreliable network, if their first group allows it.
const WITH_UNRELIABLE_CATCHUP: PerMillion = 300_000;
/// Separates the random numbers of restores. Of the runs that allow them, this share has them.
const RESTORES: u64 = u64::from_be_bytes(*b"restores");
const WITH_RESTORES: PerMillion = 400_000;
/// The same for the exchanges of volumes at the end of a run with restores.
const VOLUMES: u64 = u64::from_be_bytes(*b"\0volumes");
const WITH_STALE_SERVER: PerMillion = 500_000;
/// Separates the choice of runs that remove and add servers, and their share.
const SERVERS: u64 = u64::from_be_bytes(*b"\0servers");
const WITH_SERVER_CHANGES: PerMillion = 300_000;
/// Separates the random numbers of linearizable reads from all others of a seed.
const READS: u64 = 0x72_65_61_64_73;
/// The share of runs with linearizable reads. Their heartbeats would hide bugs that need a quiet group.
const WITH_READS: PerMillion = 250_000;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of machines. With zero, the seed draws one to five.
    pub machines: usize,
    /// The simulated time for which faults are injected.
    pub time: Duration,
    /// The kinds of fault that the seed draws from.
    pub faults: Vec<Fault>,
    /// The numbers of the faults to inject, or `None` for all.
    pub strikes: Option<Vec<usize>>,
    /// The groups to run.
    pub groups: Groups,
    /// Whether to compute a digest of all events and commands, which takes a third of the time.
    pub digest: bool,
    /// The injected bug.
    #[cfg(feature = "canaries")]
    pub canary: Option<jetwake::canary::Canary>,
}

/// The groups of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Groups {
    /// One plain group.
    Plain,
    /// One stream.
    Stream,
    /// One to four plain groups or streams. Three runs in twenty have a meta group instead, and one
    /// in six has JetStream clients.
    Mixed,
    /// A meta group that creates and removes streams and consumers.
    Meta,
}

impl Groups {
    /// Turns `Mixed` into `Meta` for some seeds.
    fn of_seed(self, seed: u64) -> Self {
        let meta = self == Self::Mixed && Dice::new(seed ^ META).chance(WITH_META);
        if meta { Self::Meta } else { self }
    }

    /// Whether a seed gives a JetStream run with these groups.
    fn has_jetstream(self, seed: u64) -> bool {
        self.of_seed(seed) == Self::Mixed && Dice::new(seed ^ JETSTREAM).chance(WITH_JETSTREAM)
    }
}

impl Options {
    /// Leaves out the faults that only the disk model has, if an engine replaces it.
    fn for_engine(&self, engine: Option<StartEngine>) -> Self {
        let mut options = self.clone();
        let of_model = [Fault::Falsify, Fault::ReadFailures, Fault::SlowStore];
        options.faults.retain(|fault| engine.is_none() || !of_model.contains(fault));
        options
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            machines: 0,
            time: Duration::from_secs(60),
            faults: faults::ALL.to_vec(),
            strikes: None,
            groups: Groups::Mixed,
            digest: false,
            #[cfg(feature = "canaries")]
            canary: None,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The run's seed.
    pub seed: u64,
    /// The number of events that the nodes handled.
    pub events: u64,
    /// The simulated time.
    pub simulated: Duration,
    /// The rules that it has broken.
    pub violations: Vec<Violation>,
    /// The faults and states that it has reached.
    pub coverage: Coverage,
    /// The digest of all events and commands. Requires [`Options::digest`].
    pub trace: u64,
    /// The number of machines.
    pub machines: usize,
    /// The numbers of the injected faults.
    pub strikes: Vec<usize>,
    /// The event log, in the requested detail.
    pub record: Record,
    /// The event log as text, if a rule was violated.
    pub story: String,
}

/// Runs a seed. If it violates a rule, runs it again to record the event log.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let outcome = attempt(seed, options, Detail::None);
    if outcome.violations.is_empty() {
        return outcome;
    }
    attempt(seed, options, Detail::from_environment(Detail::Events))
}

/// Runs a seed once, with an event log of this detail.
pub fn attempt(seed: u64, options: &Options, detail: Detail) -> Outcome {
    attempt_on(seed, options, detail, None)
}

/// Like [`attempt`], with a real storage engine instead of the disk model if one is given.
pub fn attempt_on(
    seed: u64,
    options: &Options,
    detail: Detail,
    engine: Option<StartEngine>,
) -> Outcome {
    if options.groups.has_jetstream(seed) {
        let is_routed = Dice::new(seed ^ ROUTED).chance(WITH_ROUTERS);
        return attempt_with_clients(seed, options, detail, engine, is_routed);
    }
    attempt_with(seed, &options.for_engine(engine), detail, None, engine)
}

/// What a run needs to know of an application.
#[derive(Clone, Copy)]
pub(crate) struct Application<'a> {
    /// Creates its state machines for nodes with these limits.
    pub(crate) new_replicas: &'a dyn Fn(&Limits) -> Box<dyn Replicas>,
}

/// Like [`attempt_on`]. An application replaces the simulator's own state machine and clients.
pub(crate) fn attempt_with(
    seed: u64,
    options: &Options,
    detail: Detail,
    application: Option<Application<'_>>,
    engine: Option<StartEngine>,
) -> Outcome {
    let options = &Options { groups: options.groups.of_seed(seed), ..options.clone() };
    let mut dice = Dice::new(seed);
    let mut setup = draw_setup(options, &mut dice);
    let mut apart = Dice::new(!seed);
    draw_parts(&mut setup, &mut apart);
    draw_losses(&mut setup, &mut apart);
    draw_consumer(&mut setup, options, &mut apart);
    let mut of_bounds = Dice::new(seed ^ BOUNDS);
    bounds::draw(&mut setup, &mut of_bounds);
    let kinds = draw_meta(&mut setup, options);
    draw_comparisons(&mut setup, &mut Dice::new(seed.rotate_left(32)));
    if application.is_some() {
        // An application's bugs show in restarts and snapshots, so its runs have many of both.
        setup.timers = quick_timers();
        setup.limits.log_before_snapshot = ByteCount::new(250 << apart.below(6));
        if setup.machines > 1 && apart.chance(300_000) {
            // The last machine can then be a learner from the start.
            setup.founders = setup.founders.min(setup.machines - 1);
        }
    }
    limit_long_runs(&mut setup, options.time);
    (setup.detail, setup.digest) = (detail, options.digest);
    let of_driver = Dice::new(seed ^ DRIVER);
    let mut driver = match application {
        Some(_) => Driver::of_application(&setup, of_driver),
        None => Driver::draw(&mut setup, engine, of_driver),
    };
    let recovers = driver.recovers();
    let mut plan = FaultPlan::drawn(&kinds, &setup, recovers, &mut dice);
    if plan.leaves_behind(&kinds, &mut Dice::new(seed.rotate_left(16))) {
        // Applying then waits for the slow store after every message.
        setup.limits.store_in_flight = ByteCount::new(1);
    }
    if recovers && favours_damage(seed, engine) {
        plan.favour_damage(&kinds);
    }
    let places = options.groups == Groups::Meta && Dice::new(seed ^ PLACED).chance(WITH_PLACED);
    if places {
        driver.offer_kind(KIND);
    }
    let mut cluster = Cluster::with_driver(dice.bits(), setup, driver);
    if recovers {
        cluster.history_mut(GroupId(0)).administration.use_memory(&mut Dice::new(seed ^ MEMORY));
    }
    cluster.history_mut(GroupId(0)).administration.has_plain = places;
    if let Some(Application { new_replicas, .. }) = application {
        cluster.add_application(new_replicas(&cluster.setup().limits), dice);
    } else {
        add_clients(&mut cluster, !plan.falsifies(), &mut dice, &mut apart, &mut of_bounds);
        let mut of_reads = Dice::new(seed ^ READS);
        if of_reads.chance(WITH_READS) {
            cluster.add_reader(of_reads);
        }
    }
    finish(seed, cluster, plan, options)
}

/// Runs a seed once with JetStream clients, which reach the nodes through a NATS server. It ignores
/// [`Options::groups`].
pub fn attempt_jetstream(seed: u64, options: &Options, detail: Detail) -> Outcome {
    attempt_jetstream_on(seed, options, detail, None)
}

/// Like [`attempt_jetstream`], with a real storage engine instead of the disk model if one is given.
pub fn attempt_jetstream_on(
    seed: u64,
    options: &Options,
    detail: Detail,
    engine: Option<StartEngine>,
) -> Outcome {
    attempt_with_clients(seed, options, detail, engine, false)
}

/// Like [`attempt_jetstream_on`], but the clients connect to the nodes, as with `jetwake serve`.
pub fn attempt_routed_on(
    seed: u64,
    options: &Options,
    detail: Detail,
    engine: Option<StartEngine>,
) -> Outcome {
    attempt_with_clients(seed, options, detail, engine, true)
}

fn attempt_with_clients(
    seed: u64,
    options: &Options,
    detail: Detail,
    engine: Option<StartEngine>,
    is_routed: bool,
) -> Outcome {
    let options = &Options { groups: Groups::Meta, ..options.for_engine(engine) };
    let mut dice = Dice::new(seed);
    let mut setup = draw_setup(options, &mut dice);
    setup.timers = quick_timers();
    if dice.chance(200_000) {
        setup.limits.consumer_steps = 8 << dice.below(3);
    }
    draw_parts(&mut setup, &mut dice);
    draw_losses(&mut setup, &mut dice);
    draw_meta(&mut setup, options);
    draw_comparisons(&mut setup, &mut dice);
    limit_long_runs(&mut setup, options.time);
    (setup.detail, setup.digest) = (detail, options.digest);
    let driver = Driver::draw(&mut setup, engine, Dice::new(seed ^ DRIVER));
    let mut plan = FaultPlan::drawn(&options.faults, &setup, driver.recovers(), &mut dice);
    // It displaces most other faults, so fewer runs have it than elsewhere.
    if options.faults.len() == 1 || dice.chance(300_000) {
        plan.leaves_behind(&options.faults, &mut dice);
    }
    if driver.recovers() && favours_damage(seed, engine) {
        plan.favour_damage(&options.faults);
    }
    finish(seed, Cluster::with_jetstream(setup, driver, is_routed, &mut dice), plan, options)
}

/// Whether a run has much damage. Few runs have an engine, so most of those do.
fn favours_damage(seed: u64, engine: Option<StartEngine>) -> bool {
    Dice::new(seed ^ DAMAGE).chance(if engine.is_some() { 700_000 } else { 150_000 })
}

/// Injects the faults, lets the cluster settle, and collects the result.
fn finish(seed: u64, mut cluster: Cluster, mut plan: FaultPlan, options: &Options) -> Outcome {
    let machines = cluster.setup().machines;
    let mut strikes = Vec::new();
    let played = AssertUnwindSafe(|| play(seed, &mut cluster, &mut plan, options, &mut strikes));
    let died = catch_unwind(played).err();
    cluster.count_checked();
    // Each cached slice would keep its whole buffer alive during the later runs.
    crate::ledger::clear_cache();
    crate::plain::clear_cache();
    let mut violations = cluster.violations().to_vec();
    if let Some(panic) = died {
        let at = cluster.now();
        violations.push(Violation {
            at,
            rule: "nothing panics",
            what: wording::panic(panic.as_ref()),
        });
    }
    Outcome {
        seed,
        events: cluster.events(),
        simulated: cluster.now().since(Time::ZERO),
        coverage: cluster.coverage().clone(),
        trace: cluster.trace_digest(),
        machines,
        strikes,
        story: if violations.is_empty() { String::new() } else { cluster.to_string() },
        record: cluster.record().clone(),
        violations,
    }
}

fn play(
    seed: u64,
    cluster: &mut Cluster,
    plan: &mut FaultPlan,
    options: &Options,
    strikes: &mut Vec<usize>,
) {
    let mut of_restores = Dice::new(seed ^ RESTORES);
    if options.faults.contains(&Fault::Rot)
        && !plan.falsifies()
        && of_restores.chance(WITH_RESTORES)
    {
        cluster.allow_restores(of_restores);
    }
    let mut of_servers = Dice::new(seed ^ SERVERS);
    if options.faults.contains(&Fault::Members)
        && !plan.falsifies()
        && of_servers.chance(WITH_SERVER_CHANGES)
    {
        cluster.allow_server_changes(of_servers);
    }
    while let Some(strike) = plan.next_strike().filter(|strike| strike.at < options.time) {
        if !cluster.advance(Time::ZERO + strike.at) {
            return;
        }
        let chosen = options.strikes.as_ref();
        if chosen.is_none_or(|chosen| chosen.contains(&strike.number)) {
            strikes.push(strike.number);
            strike.strike(cluster);
            cluster.disturb_volumes(strike.lasts);
            cluster.disturb_servers(strike.lasts);
        }
    }
    if cluster.advance(Time::ZERO + options.time) {
        let (mut dice, mut of_volumes) = (Dice::new(seed ^ OUTAGE), Dice::new(seed ^ VOLUMES));
        // A rescue could continue from a falsified replica.
        if options.faults.contains(&Fault::CrashAll)
            && !plan.falsifies()
            && !cluster.is_driven_by_application()
        {
            if dice.chance(WITH_OUTAGE) {
                cluster.play_outage(&mut dice);
            } else if options.faults.contains(&Fault::Partition)
                && dice.chance(WITH_MISTAKEN_RESCUE)
            {
                cluster.play_mistaken_rescue(&mut dice);
            } else if of_volumes.chance(WITH_STALE_SERVER) {
                cluster.play_stale_server(&mut of_volumes);
            }
        }
        cluster.settle();
        cluster.settle_application();
        if options.faults.contains(&Fault::Crash) && dice.chance(WITH_UNRELIABLE_CATCHUP) {
            cluster.check_unreliable_catchup();
        }
        cluster.disturb_sleeping_groups();
        cluster.check_succession();
        cluster.play_missing_volumes(&mut of_volumes);
        cluster.follow_remedies();
        cluster.check_handover();
    }
}

fn draw_setup(options: &Options, dice: &mut Dice) -> Setup {
    // The groups that a meta group assigns are often smaller than the cluster.
    let sizes =
        if options.groups == Groups::Meta { [1, 2, 3, 3, 5, 4, 5] } else { [1, 2, 3, 3, 3, 4, 5] };
    let drawn = sizes[dice.place(7)];
    let machines = if options.machines == 0 { drawn } else { options.machines };
    let groups = match options.groups {
        Groups::Plain => vec![GroupKind::Plain],
        Groups::Stream => vec![draw_stream("S", dice)],
        Groups::Mixed | Groups::Meta => draw_groups(dice),
    };
    let mut setup = Setup::of(machines, groups);
    if dice.chance(200_000) {
        setup.founders = 1 + dice.place(machines);
    }
    if dice.chance(700_000) {
        setup.timers = quick_timers();
    }
    draw_limits(&mut setup.limits, dice);
    #[cfg(feature = "canaries")]
    {
        setup.limits.canary = options.canary;
    }
    setup.network.names_senders = dice.chance(700_000);
    setup.skew = Duration::from_millis(1 << dice.below(13));
    setup.drift = [0, 100, 10_000][dice.place(3)];
    setup.disk.sync.end = Duration::from_millis(1 << dice.below(6));
    setup
}

fn draw_groups(dice: &mut Dice) -> Vec<GroupKind> {
    let count = [1, 1, 2, 4][dice.place(4)];
    let group = |place| {
        if dice.chance(300_000) {
            GroupKind::Plain
        } else {
            draw_stream(&format!("S{place}"), dice)
        }
    };
    (0..count).map(group).collect()
}

fn draw_stream(name: &str, dice: &mut Dice) -> GroupKind {
    let GroupKind::Stream(config) = stream(name) else { unreachable!("a stream is one") };
    GroupKind::Stream(StreamConfig { allow_atomic: dice.chance(700_000), ..config })
}

/// Adds a consumer to some mixed runs.
fn draw_consumer(setup: &mut Setup, options: &Options, dice: &mut Dice) {
    let config = ConsumerConfig {
        durable_name: "d".into(),
        ack_policy: [AckPolicy::Explicit, AckPolicy::Explicit, AckPolicy::None][dice.place(3)],
        max_deliver: [-1, -1, 3][dice.place(3)],
        max_ack_pending: [10, 1_000, 0][dice.place(3)],
        ..ConsumerConfig::default()
    };
    if dice.chance(200_000) && options.groups == Groups::Mixed {
        setup.groups.push(GroupKind::Consumer(config));
    }
}

/// Replaces the groups by a meta group if the options ask for one, and returns the applicable
/// faults. The meta group decides the members itself, and [`Fault::LeftBehind`] needs a configured
/// stream.
fn draw_meta(setup: &mut Setup, options: &Options) -> Vec<Fault> {
    if options.groups != Groups::Meta {
        return options.faults.clone();
    }
    let config = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
    (setup.groups, setup.founders) = (vec![GroupKind::Meta(config)], setup.machines);
    let kinds = options.faults.iter().copied();
    kinds.filter(|kind| !matches!(kind, Fault::Members | Fault::LeftBehind)).collect()
}

/// Draws a client that creates, updates and deletes streams.
fn draw_administrator(
    cluster: &Cluster,
    group: GroupId,
    resizes: bool,
    dice: &mut Dice,
) -> ClientPlan {
    let plan = AdministrationPlan {
        machines: cluster.setup().machines,
        removes: [20_000, 100_000][dice.place(2)],
        consumers: 200_000,
        resizes,
    };
    let interval = Duration::from_millis(200 << dice.below(4));
    ClientPlan { group, interval, window: 2, administers: Some(plan), ..ClientPlan::default() }
}

pub(crate) fn draw_deliveries(dice: &mut Dice) -> DeliveryPlan {
    DeliveryPlan {
        acknowledges: [100_000, 450_000, 490_000, 700_000][dice.place(4)],
        again: [0, 50_000, 400_000][dice.place(3)],
        skips: [0, 20_000][dice.place(2)],
    }
}

/// Makes some networks drop, duplicate and reorder a few messages all the time, so that this also
/// affects long operations and the recovery after a fault.
fn draw_losses(setup: &mut Setup, dice: &mut Dice) {
    let mut up_to = |most| dice.below(most) as PerMillion;
    let (drops, doubles, overtaken) = (up_to(30_000), up_to(10_000), up_to(150_000));
    if dice.chance(250_000) {
        setup.network = NetworkConditions { drops, doubles, overtaken, ..setup.network.clone() };
    }
}

/// Adds one or two clients for each group. Some streams get only batches, so that a batch which one
/// leader left incomplete is directly followed by the next leader's.
fn add_clients(
    cluster: &mut Cluster,
    resizes: bool,
    dice: &mut Dice,
    apart: &mut Dice,
    of_bounds: &mut Dice,
) {
    for group in 0..cluster.setup().groups.len() as u32 {
        let kind = cluster.setup().groups[group as usize].clone();
        let only = OnlyBatches::drawn(apart);
        for _ in 0..=dice.below(2) {
            let mut plan = ClientPlan { group: GroupId(group), ..draw_client(dice) };
            if matches!(&kind, GroupKind::Consumer(_)) {
                plan.deliveries = Some(draw_deliveries(apart));
            }
            if matches!(&kind, GroupKind::Stream(stream) if stream.allow_atomic) {
                plan.batches = draw_batches(dice);
                let limits = &cluster.setup().limits;
                plan = only.and_then(|only| only.client(&plan, limits)).unwrap_or(plan);
            }
            if let GroupKind::Stream(stream) = &kind {
                bounds::draw_client(&mut plan, stream, of_bounds);
            }
            if matches!(&kind, GroupKind::Meta(_)) {
                plan = draw_administrator(cluster, GroupId(group), resizes, of_bounds);
            }
            cluster.add_client(plan);
        }
    }
}

/// The settings of the clients of a stream that gets only batches.
#[derive(Clone, Copy)]
struct OnlyBatches {
    most: u64,
    /// Whether a client waits for each response, and sends the same batch again after a timeout.
    awaits: bool,
}

impl OnlyBatches {
    fn drawn(dice: &mut Dice) -> Option<Self> {
        let (only, most, awaits) = (dice.chance(330_000), 8 << dice.below(4), dice.chance(500_000));
        only.then_some(Self { most, awaits })
    }

    /// Applies the settings to a client, unless its batches would exceed the limits.
    fn client(self, plan: &ClientPlan, limits: &Limits) -> Option<ClientPlan> {
        let batches = BatchPlan { only: true, most: self.most, ..plan.batches };
        let window = if self.awaits { 1 } else { plan.window };
        let plan = ClientPlan { batches, window, ..plan.clone() };
        plan.batches_fit(limits).then_some(plan)
    }
}

/// Some clients publish mostly batches, and some none.
fn draw_batches(dice: &mut Dice) -> BatchPlan {
    BatchPlan {
        begins: [0, 20_000, 100_000, 500_000][dice.place(4)],
        most: 1 << dice.below(7),
        leaves: dice.below(200_000) as PerMillion,
        skips: dice.below(100_000) as PerMillion,
        same_id: [0, 500_000, 1_000_000][dice.place(3)],
        only: false,
    }
}

/// A tenth of the default timers, so that more happens in the same simulated time.
pub fn quick_timers() -> Timers {
    let usual = Timers::default();
    Timers {
        election_min: usual.election_min / 10,
        election_max: usual.election_max / 10,
        heartbeat: usual.heartbeat / 10,
        lost_quorum: usual.lost_quorum / 10,
        log_catchup_stall: usual.log_catchup_stall / 10,
        catchup_start: usual.catchup_start / 10,
        catchup_silence: usual.catchup_silence / 10,
        catchup_retry: usual.catchup_retry / 10,
        ..usual
    }
}

/// Draws small limits, so that runs reach them.
fn draw_limits(limits: &mut Limits, dice: &mut Dice) {
    let mut small = |usual: ByteCount, least: u64| {
        let shift = dice.below(20);
        if dice.chance(500_000) { ByteCount::new((usual.get() >> shift).max(least)) } else { usual }
    };
    limits.append_entry_bytes = small(limits.append_entry_bytes, 1_000);
    limits.log_cache = small(limits.log_cache, 1_000);
    limits.load = small(limits.load, 1_000);
    limits.follower_held = small(limits.follower_held, 1_000);
    limits.follower_unwritten = small(limits.follower_unwritten, 1_000);
    limits.log_catchup_in_flight = small(limits.log_catchup_in_flight, 1_000);
    limits.stream_catchups_in_flight = small(limits.stream_catchups_in_flight, 20_000);
    limits.stream_catchup_bytes = small(limits.stream_catchup_bytes, 20_000);
    limits.proposals_waiting = small(limits.proposals_waiting, 100_000);
    limits.batch_bytes = small(limits.batch_bytes, 2_000);
    limits.store_in_flight = small(limits.store_in_flight, 1_000);
    // A catchup reaches its window only if that is small and takes several reads to fill.
    if dice.chance(200_000) {
        limits.stream_catchup_bytes = ByteCount::new(8_000 << dice.below(4));
        limits.load = ByteCount::new(4_000 << dice.below(3));
    }
    // Runs rarely reach the default. With a low limit, followers need snapshots.
    if dice.chance(600_000) {
        limits.log_before_snapshot = ByteCount::new(1_000 << dice.below(10));
    }
    if dice.chance(500_000) {
        limits.append_entry_entries = 1 << dice.below(8);
        limits.append_entries_in_flight = 1 + dice.place(8);
        limits.stream_catchup_messages = 1 << dice.below(10);
        limits.read_messages = 1 << dice.below(10);
    }
    if dice.chance(300_000) {
        limits.batches = 1 + dice.place(3);
        limits.batch_messages = 1 << dice.below(7);
        limits.batch_time = Duration::from_millis(50 << dice.below(8));
    }
}

/// Makes scrubbing frequent in half of the runs. The default pause is longer than a run.
fn draw_comparisons(setup: &mut Setup, dice: &mut Dice) {
    if dice.chance(500_000) {
        setup.timers.comparison_rest = Duration::from_millis(100 << dice.below(6));
        // A time slot may then fit only one message.
        setup.timers.comparison_turn = Duration::from_millis(1 << dice.below(3));
        setup.limits.comparison = ByteCount::new(100 << dice.below(14));
    }
}

/// The size at which a log is compacted in a run of more than a minute.
const LONG_LOG: ByteCount = ByteCount::new(256 << 10);
/// The minimum size of one read or write of a log, snapshot or stream in such a run.
const LONG_STEP: ByteCount = ByteCount::new(64 << 10);
const LONG_READ: usize = 64;
/// The minimum pause between two scrubbing rounds in such a run.
const LONG_REST: Duration = Duration::from_secs(30);
/// The maximum publishes per second in such a run, for one client of each group together. Retries
/// and the clients of assigned streams are not counted.
const LONG_RATE: u32 = 24;

/// Keeps the cost of a long run linear in its duration. Logs and streams grow, and every restart,
/// snapshot and scrubbing round reads all of one. So a long run publishes more slowly, and reads
/// less often and in larger steps. Short runs cover the small limits.
fn limit_long_runs(setup: &mut Setup, time: Duration) {
    if time <= Duration::from_secs(60) {
        return;
    }
    setup.applied_together = true;
    setup.client_interval = Duration::from_secs(setup.groups.len() as u64) / LONG_RATE;
    setup.timers.comparison_rest = LONG_REST.max(setup.timers.comparison_rest);
    let limits = &mut setup.limits;
    limits.log_before_snapshot = LONG_LOG;
    limits.read_messages = LONG_READ.max(limits.read_messages);
    for step in [&mut limits.load, &mut limits.comparison, &mut limits.snapshot_part] {
        *step = LONG_STEP.max(*step);
    }
    let in_flight = ByteCount::new(limits.snapshot_part.get() * 2);
    limits.snapshot_parts_in_flight = in_flight.max(limits.snapshot_parts_in_flight);
}

/// Draws small parts, so that most snapshots of plain groups have several.
fn draw_parts(setup: &mut Setup, dice: &mut Dice) {
    if dice.chance(800_000) {
        let part = 16 << dice.below(10);
        setup.limits.snapshot_part = ByteCount::new(part);
        setup.limits.snapshot_parts_in_flight = ByteCount::new(part * (2 + dice.below(8)));
    }
    setup.disk.whole_snapshots = 1 << dice.below(18);
    if dice.chance(100_000) {
        setup.disk.part_rot = 10_000;
    }
}

pub(crate) fn draw_client(dice: &mut Dice) -> ClientPlan {
    let rate = 1 << dice.below(8);
    let deletes = [50_000, 50_000, 50_000, 500_000][dice.place(4)];
    ClientPlan {
        interval: Duration::from_secs(1) / rate,
        window: 1 << dice.below(8),
        payload: if dice.chance(100_000) { 1..20_000 } else { 1..300 },
        deletes: dice.below(deletes) as u32,
        delete_run: 1 << dice.below(6),
        takes_back: [0, 0, 300_000, 1_000_000][dice.place(4)],
        purges: dice.below(5_000) as u32,
        reads: dice.below(50_000) as u32,
        repeats: dice.below(50_000) as u32,
        forwards: dice.below(50_000) as u32,
        losses: dice.below(3) as u32 * 20_000,
        ..ClientPlan::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_of_twenty_mixed_runs_have_a_meta_group() {
        let has = |seed: &u64| Groups::Mixed.of_seed(*seed) == Groups::Meta;
        assert!((1400..1600).contains(&(0..10_000).filter(has).count()));
        assert!((0..10_000).all(|seed| Groups::Stream.of_seed(seed) == Groups::Stream));
        assert!([1, 11, 16, 20, 22].iter().all(has));
    }
}
