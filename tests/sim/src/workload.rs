//! One run from one seed: a cluster under load, faults, healing, and what was found.

use std::panic::{AssertUnwindSafe, catch_unwind};

use jetwake::config::{GroupKind, MetaConfig};
use jetwake::ids::{ByteCount, GroupId};
use jetwake::limits::{Limits, Timers};
use jetwake::time::{Duration, Time};
use jetwake::wire::{AckPolicy, ConsumerConfig, StreamConfig};

use crate::administration::AdministrationPlan;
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

/// What is drawn for bounds leaves all else that a seed draws as it is.
const BOUNDS: u64 = 0x62_6f_75_6e_64_73;
/// Whether a run has a meta group leaves the others as they are.
const META: u64 = 0x6d_65_74_61;
/// How many of the mixed runs have one.
const WITH_META: PerMillion = 50_000;

/// Separates the choice of JetStream runs from all other random numbers of a seed.
const JETSTREAM: u64 = 0x6a_65_74;
/// The share of the mixed runs without a meta group of their own that serve JetStream clients.
const WITH_JETSTREAM: PerMillion = 200_000;
/// Separates the random numbers of the drivers from all others of a seed.
const DRIVER: u64 = 0x64_72_69_76_65_72;

/// Separates the random numbers of linearizable reads from all others of a seed.
const READS: u64 = 0x72_65_61_64_73;
/// The share of runs with linearizable reads. Their heartbeats would hide bugs that need a quiet group.
const WITH_READS: PerMillion = 250_000;

/// What a run is made of.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many machines; zero to let the seed choose among 1 to 5.
    pub machines: usize,
    /// How long the faults last.
    pub time: Duration,
    /// Which kinds of fault may come.
    pub faults: Vec<Fault>,
    /// Which of the faults happen, by their numbers; all if none.
    pub strikes: Option<Vec<usize>>,
    /// Which groups there are.
    pub groups: Groups,
    /// Whether a digest of every event and command is kept, which takes a third of the time.
    pub digest: bool,
    /// The defect that is planted.
    #[cfg(feature = "canaries")]
    pub canary: Option<jetwake::canary::Canary>,
}

/// Which groups a run has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Groups {
    /// One plain group.
    Plain,
    /// One stream.
    Stream,
    /// One to four, plain ones and streams, as the seed draws them; in one of twenty runs a meta group,
    /// and in one of five JetStream clients.
    Mixed,
    /// A meta group, and streams and consumers that come and go.
    Meta,
}

impl Groups {
    /// Which of the kinds that were asked for a seed has.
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

/// What came of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The seed that it follows from.
    pub seed: u64,
    /// How many events the nodes were handed.
    pub events: u64,
    /// How much time passed in the simulation.
    pub simulated: Duration,
    /// What was broken.
    pub violations: Vec<Violation>,
    /// What happened how often.
    pub coverage: Coverage,
    /// The digest of every event and command, if it was kept.
    pub trace: u64,
    /// How many machines there were.
    pub machines: usize,
    /// The faults that struck, by their numbers.
    pub strikes: Vec<usize>,
    /// What happened, if it was told.
    pub record: Record,
    /// How it went, if something was broken.
    pub story: String,
}

/// Runs a seed; if something is broken, once more to tell the story of it.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let outcome = attempt(seed, options, Detail::None);
    if outcome.violations.is_empty() {
        return outcome;
    }
    attempt(seed, options, Detail::from_environment(Detail::Events))
}

/// Runs a seed once, telling this much.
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
        return attempt_jetstream_on(seed, options, detail, engine);
    }
    attempt_groups(seed, &options.for_engine(engine), detail, None, engine)
}

/// Creates an application's state machines for nodes with these limits.
type NewReplicas<'a> = &'a dyn Fn(&Limits) -> Box<dyn Replicas>;

/// Like [`attempt`]. An application replaces the simulator's own state machine and clients.
pub(crate) fn attempt_with(
    seed: u64,
    options: &Options,
    detail: Detail,
    application: Option<NewReplicas<'_>>,
) -> Outcome {
    attempt_groups(seed, options, detail, application, None)
}

fn attempt_groups(
    seed: u64,
    options: &Options,
    detail: Detail,
    application: Option<NewReplicas<'_>>,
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
    }
    spare_long_runs(&mut setup, options.time);
    (setup.detail, setup.digest) = (detail, options.digest);
    let mut plan = FaultPlan::drawn(&kinds, &setup, &mut dice);
    if plan.leaves_behind(&kinds, &mut Dice::new(seed.rotate_left(16))) {
        // What is applied waits for each message that a slow store takes.
        setup.limits.store_in_flight = ByteCount::new(1);
    }
    // An application has a driver of its own, which need not send any of the optional events.
    let mut cluster = if application.is_some() {
        Cluster::new(dice.bits(), setup)
    } else {
        let driver = Driver::draw(&mut setup, engine, Dice::new(seed ^ DRIVER));
        Cluster::with_driver(dice.bits(), setup, driver)
    };
    if let Some(new_replicas) = application {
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
    spare_long_runs(&mut setup, options.time);
    (setup.detail, setup.digest) = (detail, options.digest);
    let mut plan = FaultPlan::drawn(&options.faults, &setup, &mut dice);
    // It displaces most other faults, so fewer runs have it than elsewhere.
    if options.faults.len() == 1 || dice.chance(300_000) {
        plan.leaves_behind(&options.faults, &mut dice);
    }
    let driver = Driver::draw(&mut setup, engine, Dice::new(seed ^ DRIVER));
    finish(seed, Cluster::with_jetstream(setup, driver, &mut dice), plan, options)
}

/// Injects the faults, lets the cluster settle, and collects the result.
fn finish(seed: u64, mut cluster: Cluster, mut plan: FaultPlan, options: &Options) -> Outcome {
    let machines = cluster.setup().machines;
    let mut strikes = Vec::new();
    let played = AssertUnwindSafe(|| play(&mut cluster, &mut plan, options, &mut strikes));
    let died = catch_unwind(played).err();
    let mut violations = cluster.violations().to_vec();
    if let Some(panic) = died {
        let at = cluster.now();
        violations.push(Violation { at, rule: "nothing panics", what: words(panic.as_ref()) });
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

fn play(cluster: &mut Cluster, plan: &mut FaultPlan, options: &Options, strikes: &mut Vec<usize>) {
    while let Some(strike) = plan.next_strike().filter(|strike| strike.at < options.time) {
        if !cluster.advance(Time::ZERO + strike.at) {
            return;
        }
        let chosen = options.strikes.as_ref();
        if chosen.is_none_or(|chosen| chosen.contains(&strike.number)) {
            strikes.push(strike.number);
            strike.strike(cluster);
        }
    }
    if cluster.advance(Time::ZERO + options.time) {
        cluster.settle();
        cluster.settle_application();
    }
}

fn words(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_string()
}

fn draw_setup(options: &Options, dice: &mut Dice) -> Setup {
    let drawn = [1, 2, 3, 3, 3, 4, 5][dice.place(7)];
    let machines = if options.machines == 0 { drawn } else { options.machines };
    let groups = match options.groups {
        Groups::Plain => vec![GroupKind::Plain],
        Groups::Stream => vec![draw_stream("S", dice)],
        Groups::Mixed | Groups::Meta => draw_groups(dice),
    };
    let mut setup = Setup::of(machines, groups);
    // Some machines may wait to be added.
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
    let group = |place| match dice.chance(300_000) {
        true => GroupKind::Plain,
        false => draw_stream(&format!("S{place}"), dice),
    };
    (0..count).map(group).collect()
}

fn draw_stream(name: &str, dice: &mut Dice) -> GroupKind {
    let GroupKind::Stream(config) = stream(name) else { unreachable!("a stream is one") };
    GroupKind::Stream(StreamConfig { allow_atomic: dice.chance(700_000), ..config })
}

/// Some runs have a consumer, too.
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

/// Runs of a meta group have nothing else; which faults may come then. Whoever is to be a member is the
/// meta group's affair, and only members of streams that are there from the start are left behind.
fn draw_meta(setup: &mut Setup, options: &Options) -> Vec<Fault> {
    if options.groups != Groups::Meta {
        return options.faults.clone();
    }
    let config = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
    (setup.groups, setup.founders) = (vec![GroupKind::Meta(config)], setup.machines);
    let kinds = options.faults.iter().copied();
    kinds.filter(|kind| !matches!(kind, Fault::Members | Fault::LeftBehind)).collect()
}

/// Whoever creates, changes and removes streams.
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

/// Some networks lose and mix up a few messages all the time, not only while the weather is bad: what
/// takes long, or comes when a fault is over, meets that too.
fn draw_losses(setup: &mut Setup, dice: &mut Dice) {
    let mut up_to = |most| dice.below(most) as PerMillion;
    let (drops, doubles, overtaken) = (up_to(30_000), up_to(10_000), up_to(150_000));
    if dice.chance(250_000) {
        setup.network = NetworkConditions { drops, doubles, overtaken, ..setup.network.clone() };
    }
}

/// One or two clients for each group. Some streams are written to by batches alone, so that nothing
/// parts what one leader left half done from what the next one begins with.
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

/// How all clients of a stream publish that is written to by batches alone.
#[derive(Clone, Copy)]
struct OnlyBatches {
    most: u64,
    /// Whether they await an answer before they send anything else; who is not answered sends the same
    /// batch again.
    awaits: bool,
}

impl OnlyBatches {
    fn drawn(dice: &mut Dice) -> Option<Self> {
        let (only, most, awaits) = (dice.chance(330_000), 8 << dice.below(4), dice.chance(500_000));
        only.then_some(Self { most, awaits })
    }

    /// A client that does as they do, if a leader takes such batches.
    fn client(self, plan: &ClientPlan, limits: &Limits) -> Option<ClientPlan> {
        let batches = BatchPlan { only: true, most: self.most, ..plan.batches };
        let window = if self.awaits { 1 } else { plan.window };
        let plan = ClientPlan { batches, window, ..plan.clone() };
        plan.batches_fit(limits).then_some(plan)
    }
}

/// Some clients publish little else than batches, some none.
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

/// Timers a tenth of the default ones: more happens in the same simulated time.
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

/// Small limits are reached, and what happens at them is seen.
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
    // A share is reached only by who lacks more, in more than one read.
    if dice.chance(200_000) {
        limits.stream_catchup_bytes = ByteCount::new(8_000 << dice.below(4));
        limits.load = ByteCount::new(4_000 << dice.below(3));
    }
    // The usual bound is hardly ever reached; with a low one followers need snapshots.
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

/// Replicas are compared while a run lasts in some runs alone: the usual rest is longer than that.
fn draw_comparisons(setup: &mut Setup, dice: &mut Dice) {
    if dice.chance(500_000) {
        setup.timers.comparison_rest = Duration::from_millis(100 << dice.below(6));
        // A turn may have room for one message alone.
        setup.timers.comparison_turn = Duration::from_millis(1 << dice.below(3));
        setup.limits.comparison = ByteCount::new(100 << dice.below(14));
    }
}

/// What a log keeps in a run of more than a minute before it is compacted.
const LONG_LOG: ByteCount = ByteCount::new(256 << 10);
/// How much of a log, a state or a stream is read or written at a time there at least.
const LONG_STEP: ByteCount = ByteCount::new(64 << 10);
const LONG_READ: usize = 64;
/// How long a stream there is not compared at least.
const LONG_REST: Duration = Duration::from_secs(30);
/// How many new messages a second one client of each group publishes there at most, together. Who is not answered
/// sends again besides, and streams that a meta group creates have clients of their own.
const LONG_RATE: u32 = 24;

/// Logs, states and streams grow with a run, and every restart, snapshot and comparison goes through all of one. So
/// that a run of ten minutes costs ten times what one of a minute does, it grows more slowly, and goes through them
/// less often and in larger steps. What happens at small limits is for short runs to find.
fn spare_long_runs(setup: &mut Setup, time: Duration) {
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

/// Snapshots of plain groups are larger than one part, most of the time.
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
    fn one_of_twenty_mixed_runs_has_a_meta_group() {
        let has = |seed: &u64| Groups::Mixed.of_seed(*seed) == Groups::Meta;
        assert!((450..550).contains(&(0..10_000).filter(has).count()));
        assert!((0..10_000).all(|seed| Groups::Stream.of_seed(seed) == Groups::Stream));
        assert_eq!((1..30).filter(has).collect::<Vec<_>>(), [1, 11, 16, 20, 22]);
    }
}
