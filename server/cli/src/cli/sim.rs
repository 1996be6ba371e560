//! `jetwake sim`: runs one simulated cluster per seed, on all cores.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{IsTerminal, Write};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::{Args, ValueEnum};
use indicatif::{HumanCount, ProgressBar, ProgressDrawTarget, ProgressStyle};
use jetwake::time::Time;
use jetwake_sim::Coverage;
use jetwake_sim::Detail;
use jetwake_sim::Fault;
use jetwake_sim::internals::coverage::STATES;
use jetwake_sim::internals::engine::StartEngine;
use jetwake_sim::internals::faults;
use jetwake_sim::internals::jetstream;
use jetwake_sim::internals::report::Report;
use jetwake_sim::internals::shrink::shrink_with;
use jetwake_sim::internals::workload::{
    Groups, Options, Outcome, attempt_jetstream_on, attempt_on,
};
use jetwake_tokio::internals::Clock;
use tracing::subscriber::NoSubscriber;

use super::signals::stop_signal;
use super::{Failure, print_stderr};

mod engine;

/// With `--disk mixed`, the seeds that are a multiple of this run on the storage engine.
const ENGINE_EVERY: u64 = 5;
/// Interval at which the main thread checks for a signal.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(100);
/// Default number of seeds.
const DEFAULT_SEEDS: u64 = 64;
/// Maximum number of runs spent on shrinking a failing run.
const MAX_SHRINK_ATTEMPTS: usize = 200;
/// Interval between progress lines without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Run deterministic cluster simulations with fault injection and check the safety invariants.
///
/// Each seed is one cluster under client load: the same core that `jetwake serve` runs, with a
/// simulated network, disks and clocks. The seed determines which faults occur, and when. The
/// invariants are checked throughout the run, and again after the faults have ended and the cluster
/// has settled: one leader per term, no acknowledgement before a quorum has the data on disk, no
/// loss of committed data, identical replicas, and so on. A seed gives the same result on every
/// machine.
///
/// Exits with 1 if an invariant is violated, and prints the command that reproduces the failure and
/// the event log of the smallest failing run found. On SIGINT or SIGTERM it abandons the running
/// seeds and prints the results so far.
#[derive(Args)]
pub(super) struct SimArguments {
    /// The first seed [default: 1]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,

    /// Number of seeds to run [default: 64, or 1 with --seed]
    #[arg(long, value_name = "NUMBER")]
    seeds: Option<NonZeroU64>,

    /// Number of nodes in each cluster [default: 1 to 5, chosen by the seed]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=9))]
    nodes: Option<u8>,

    /// Simulated minutes of fault injection per run. In runs longer than one minute, clients
    /// publish less often, and scans of a whole log or stream use larger steps.
    #[arg(long, value_name = "NUMBER", default_value = "10", value_parser = minutes)]
    minutes: Duration,

    /// The kinds of fault to inject: all, or a comma-separated list such as crash,partition.
    #[arg(long, value_name = "LIST", default_value = "all", value_parser = fault_list)]
    faults: FaultList,

    /// The kind of groups in each cluster.
    #[arg(long, value_name = "KIND", default_value = "mixed")]
    groups: Kind,

    /// The disk under each node.
    #[arg(long, value_name = "KIND", default_value = "mixed")]
    disk: Disk,

    /// Inject only the faults with these numbers, to reproduce a shrunk run [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', num_args = 0..)]
    strikes: Option<Vec<usize>>,

    /// Print the event log of the last run, whether it passed or failed.
    #[arg(long)]
    story: bool,

    /// Write an HTML timeline of the first failing run after shrinking it, or of the last run if
    /// all passed.
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,

    /// Print the result on stdout as one JSON object, and everything else on stderr.
    #[arg(long)]
    json: bool,

    /// Inject known bugs one at a time and report how quickly each is found: all of them, or a list
    /// of numbers such as 37,45. Requires a build with the `canaries` feature.
    #[arg(long, value_name = "LIST", value_delimiter = ',', num_args = 0..)]
    canaries: Option<Vec<u8>>,
}

impl SimArguments {
    fn options(&self) -> Options {
        Options {
            machines: self.nodes.map_or(0, usize::from),
            time: self.minutes,
            faults: self.faults.0.clone(),
            strikes: self.strikes.clone(),
            groups: self.groups.groups(),
            ..Options::default()
        }
    }
}

/// The kind of groups in each cluster.
#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    /// One plain group.
    Plain,
    /// One stream.
    Stream,
    /// One to four plain groups or streams, chosen by the seed; three clusters in twenty have a meta
    /// group, and one in six has JetStream clients.
    Mixed,
    /// A meta group that creates and deletes streams and consumers.
    Meta,
    /// JetStream clients, which create streams and consumers, publish, consume and write keys through
    /// a NATS server.
    Jetstream,
    /// The same clients, connected to the nodes' own routers as with `jetwake serve`.
    Serve,
}

impl Kind {
    /// The kind of a run with these options, which shrinking may have narrowed.
    const fn narrowed(self, options: &Options) -> Self {
        match options.groups {
            _ if matches!(self, Self::Jetstream | Self::Serve) => self,
            Groups::Plain => Self::Plain,
            Groups::Stream => Self::Stream,
            Groups::Mixed => Self::Mixed,
            Groups::Meta => Self::Meta,
        }
    }

    const fn groups(self) -> Groups {
        match self {
            Self::Plain => Groups::Plain,
            Self::Stream => Groups::Stream,
            Self::Mixed => Groups::Mixed,
            Self::Meta | Self::Jetstream | Self::Serve => Groups::Meta,
        }
    }
}

/// The disk under each node.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Disk {
    /// A model in memory.
    Model,
    /// The program's storage engine, on simulated files.
    Engine,
    /// The engine for every fifth seed, and the model for the others.
    Mixed,
}

/// The groups and the disk of each cluster.
#[derive(Clone, Copy)]
struct Shape {
    groups: Kind,
    disk: Disk,
}

impl Shape {
    fn has_engine(self, seed: u64) -> bool {
        self.disk == Disk::Engine || self.disk == Disk::Mixed && seed.is_multiple_of(ENGINE_EVERY)
    }

    fn attempt(self, seed: u64, options: &Options, detail: Detail) -> Outcome {
        let engine = self.has_engine(seed).then_some::<StartEngine>(engine::start);
        // The engine would log every injected fault.
        tracing::subscriber::with_default(NoSubscriber::new(), || match self.groups {
            Kind::Jetstream => attempt_jetstream_on(seed, options, detail, engine),
            Kind::Serve => jetstream::attempt_routed_on(seed, options, detail, engine),
            _ => attempt_on(seed, options, detail, engine),
        })
    }

    /// The states that the summary lists.
    fn states(self) -> Vec<&'static str> {
        let mut states = match self.groups {
            Kind::Jetstream => jetstream::STATES.to_vec(),
            Kind::Serve => {
                let routed =
                    |state| if state == "leaf connections lost" { "routes lost" } else { state };
                let states = jetstream::STATES.iter().copied().map(routed);
                states
                    .chain([
                        "publishes refused by quotas",
                        "groups that may have lost data",
                        "groups checked again after a loss",
                    ])
                    .collect()
            }
            Kind::Mixed => [STATES, jetstream::STATES].concat(),
            _ => STATES.to_vec(),
        };
        if self.disk != Disk::Model {
            states.extend(jetwake_sim::internals::engine::STATES);
        }
        states.sort_unstable();
        states.dedup();
        states
    }
}

/// The kinds of fault to inject.
#[derive(Clone)]
struct FaultList(Vec<Fault>);

fn fault_list(text: &str) -> Result<FaultList, String> {
    if text == "all" {
        return Ok(FaultList(faults::ALL.to_vec()));
    }
    let parsed: Result<Vec<Fault>, _> = text.split(',').map(str::parse).collect();
    parsed.map(FaultList).map_err(|error| error.to_string())
}

fn minutes(text: &str) -> Result<Duration, String> {
    let invalid = || format!("found {text:?}, expected minutes, such as 10 or 0.5");
    let number: f64 = text.parse().map_err(|_| invalid())?;
    let millis = (number * 60_000.0).round();
    // One week is longer than any practical run, and far from overflowing the time arithmetic.
    if (1.0..=7.0 * 86_400_000.0).contains(&millis) {
        Ok(Duration::from_millis(millis as u64))
    } else {
        Err(invalid())
    }
}

/// The combined results of all runs.
#[derive(Default)]
struct Total {
    states: Vec<&'static str>,
    seeds: u64,
    violations: usize,
    simulated: Duration,
    events: u64,
    coverage: Coverage,
    /// The runs that violated an invariant, sorted by seed.
    failing: Vec<Outcome>,
}

impl Total {
    fn add(&mut self, outcome: Outcome) {
        self.seeds += 1;
        self.violations += outcome.violations.len();
        self.simulated += outcome.simulated;
        self.events += outcome.events;
        self.coverage.merge(&outcome.coverage);
        if !outcome.violations.is_empty() {
            self.failing.push(outcome);
            self.failing.sort_by_key(|outcome| outcome.seed);
        }
    }

    /// The states that no run has reached.
    fn missing(&self) -> Vec<&'static str> {
        self.states.iter().copied().filter(|state| self.coverage.get(state) == 0).collect()
    }

    /// Rounded down, so that 1 means all.
    fn checked_share(&self) -> f64 {
        (self.coverage.checked_share() * 1e3).floor() / 1e3
    }

    fn json(&self) -> serde_json::Value {
        let hours = (self.simulated.as_secs_f64() / 3.6).round() / 1e3;
        let failing: Vec<_> = self.failing.iter().map(|outcome| outcome.seed).collect();
        serde_json::json!({
            "seeds": self.seeds,
            "violations": self.violations,
            "simulated_hours": hours,
            "events": self.events,
            "failing_seeds": failing,
            "checked_share": self.checked_share(),
            "exemptions": self.coverage.exemptions().collect::<BTreeMap<_, _>>(),
            "missing_pairs": self.coverage.pairs().missing(),
        })
    }
}

/// Runs the command.
pub(super) fn run(arguments: SimArguments) -> Result<(), Failure> {
    let SimArguments { seed, seeds, json, groups, disk, .. } = arguments;
    let shape = Shape { groups, disk };
    let options = arguments.options();
    let first = seed.unwrap_or(1);
    if let Some(numbers) = &arguments.canaries {
        return canaries::run(numbers, (first, seeds.map(NonZeroU64::get)), &options, json);
    }
    let default_count = if seed.is_some() { 1 } else { DEFAULT_SEEDS };
    let count = seeds.map_or(default_count, NonZeroU64::get);
    if let Some(file) = &arguments.report {
        // Fail now if the file is not writable, not after hours of simulation.
        let opened = File::options().create(true).append(true).open(file);
        opened.with_context(|| format!("--report {}", file.display()))?;
    }
    let interrupt = Interrupt::watch()?;
    let clock = Clock::start();
    let started = clock.now();
    let total = quietly(|| run_seeds(first, count, (shape, &options), clock, &interrupt));
    print(&total, clock.now().since(started), json)?;
    // The results are printed, so a signal may now end the process at once.
    let stopped = interrupt.0.swap(true, Ordering::Relaxed);
    let last = first.saturating_add(count - 1);
    if arguments.story && !stopped {
        let detail = Detail::from_environment(Detail::Events);
        print_text(json, &shape.attempt(last, &options, detail).record)?;
    }
    let (report_seed, report_options) = match total.failing.first().filter(|_| !stopped) {
        Some(outcome) => (outcome.seed, explain(outcome, shape, &options, json)?),
        None => (last, options),
    };
    if let Some(file) = &arguments.report
        && !stopped
    {
        write_report(report_seed, shape, &report_options, file)?;
    }
    if json {
        writeln!(std::io::stdout(), "{}", total.json())?;
    }
    match total.failing.len() {
        0 if total.seeds < count => {
            Err(anyhow!("stopped by a signal after {} of {count} seeds", total.seeds).into())
        }
        0 => Ok(()),
        failed => Err(anyhow!("{failed} of {} seeds violated an invariant", total.seeds).into()),
    }
}

/// Runs simulations without printing panics. A panic in a node counts as a violation, and is
/// reported with the others.
fn quietly<T>(simulate: impl FnOnce() -> T) -> T {
    std::panic::set_hook(Box::new(|_| {}));
    let result = simulate();
    let _ = std::panic::take_hook();
    result
}

/// Calls `work` with 0, 1, 2 and so on, on all cores, until it returns `None`. Passes each result to
/// `take` on this thread. After an interrupt it does not wait for the running calls.
fn on_all_cores<T: Send + 'static>(
    work: impl Fn(u64) -> Option<T> + Send + Sync + 'static,
    mut take: impl FnMut(T),
    interrupt: &Interrupt,
) {
    let (next, (sender, results)) = (AtomicU64::new(0), mpsc::channel());
    let work = Arc::new(move || work(next.fetch_add(1, Ordering::Relaxed)));
    let spawn = |sender: mpsc::Sender<T>| {
        let work = Arc::clone(&work);
        thread::spawn(move || std::iter::from_fn(&*work).try_for_each(|result| sender.send(result)))
    };
    let senders = vec![sender; thread::available_parallelism().map_or(1, usize::from)];
    let workers: Vec<_> = senders.into_iter().map(spawn).collect();
    loop {
        match results.recv_timeout(SIGNAL_INTERVAL) {
            Ok(result) => take(result),
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
        }
        if interrupt.is_set() {
            return;
        }
    }
    if let Some(panic) = workers.into_iter().find_map(|worker| worker.join().err()) {
        std::panic::resume_unwind(panic);
    }
}

/// Repeats a run with every message recorded, and writes its HTML report.
fn write_report(seed: u64, shape: Shape, options: &Options, file: &Path) -> Result<(), Failure> {
    let outcome = quietly(|| shape.attempt(seed, options, Detail::Messages));
    let rerun = command(seed, outcome.machines, shape, options);
    let title = format!("jetwake sim, seed {seed}");
    let report = Report { title: &title, command: &rerun, record: &outcome.record };
    std::fs::write(file, report.to_html()).with_context(|| file.display().to_string())?;
    print_stderr(&format!("report written to {}", file.display()));
    Ok(())
}

/// Set by SIGINT or SIGTERM, which ends the runs. Once it is set, a signal exits immediately.
#[derive(Clone, Default)]
struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    fn watch() -> Result<Self, Failure> {
        let interrupt = Self::default();
        let flag = interrupt.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let mut next = {
            let _entered = runtime.enter();
            stop_signal(false)
        };
        thread::Builder::new().name("signals".into()).spawn(move || {
            runtime.block_on(async {
                while let Ok(stop) = next {
                    stop.await;
                    next = stop_signal(false);
                    if flag.0.swap(true, Ordering::Relaxed) {
                        std::process::exit(130);
                    }
                }
            });
        })?;
        Ok(interrupt)
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Runs the seeds on all cores.
fn run_seeds(
    first: u64,
    count: u64,
    (shape, options): (Shape, &Options),
    clock: Clock,
    interrupt: &Interrupt,
) -> Total {
    let mut total = Total { states: shape.states(), ..Total::default() };
    let mut progress = Progress::new(count, clock);
    progress.show(&total);
    let own = options.clone();
    let (begin, begun) = mpsc::channel();
    let mut running = BTreeSet::new();
    let attempt = move |offset| {
        let seed = first.checked_add(offset).filter(|_| offset < count)?;
        begin.send(seed).ok()?;
        Some(shape.attempt(seed, &own, Detail::None))
    };
    let take = |outcome: Outcome| {
        if let Some(violation) = outcome.violations.first() {
            let command = command(outcome.seed, outcome.machines, shape, options);
            progress.println(&format!(
                "seed {} violates an invariant: {violation}\n  reproduce: {command}",
                outcome.seed
            ));
        }
        running.extend(begun.try_iter());
        running.remove(&outcome.seed);
        total.add(outcome);
        progress.show(&total);
    };
    on_all_cores(attempt, take, interrupt);
    progress.end();
    running.extend(begun.try_iter());
    running.iter().for_each(|seed| print_stderr(&format!("abandoned seed {seed}")));
    total
}

/// The progress display on stderr.
struct Progress {
    clock: Clock,
    started: Time,
    count: u64,
    bar: Option<ProgressBar>,
    next_line: Time,
}

impl Progress {
    fn new(count: u64, clock: Clock) -> Self {
        let bar = std::io::stderr().is_terminal().then(|| {
            let target = ProgressDrawTarget::stderr_with_hz(10);
            let bar = ProgressBar::with_draw_target(Some(count), target);
            // The template is a constant. If it were invalid, the default style would do.
            let style = ProgressStyle::with_template("  [{bar:30}] {msg}")
                .unwrap_or_else(|_| ProgressStyle::default_bar());
            bar.set_style(style.progress_chars("=> "));
            bar.set_message(format!("running {count} seeds"));
            bar.tick();
            bar
        });
        let started = clock.now();
        Self { clock, started, count, bar, next_line: started }
    }

    fn show(&mut self, total: &Total) {
        let line = progress_line(total, self.count, self.clock.now().since(self.started));
        match &self.bar {
            Some(bar) => {
                bar.set_message(line);
                bar.set_position(total.seeds);
            }
            None if self.clock.now() >= self.next_line => {
                self.next_line = self.clock.now() + LINE_INTERVAL;
                print_stderr(&line);
            }
            None => {}
        }
    }

    fn println(&self, line: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| print_stderr(line)),
            None => print_stderr(line),
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

fn progress_line(total: &Total, count: u64, elapsed: Duration) -> String {
    let injected = total.coverage.faults().filter(|(_, times)| *times > 0).count();
    let reached = total.states.len() - total.missing().len();
    format!(
        "{} of {count} seeds, {} simulated seconds per second, {injected} of {} kinds of fault, \
         {reached} of {} states, {} violations",
        total.seeds,
        HumanCount(rate(total, elapsed)),
        faults::ALL.len(),
        total.states.len(),
        total.violations,
    )
}

fn rate(total: &Total, elapsed: Duration) -> u64 {
    (total.simulated.as_secs_f64() / elapsed.as_secs_f64().max(1e-3)) as u64
}

/// Prints on stdout, or on stderr if stdout is reserved for the JSON result.
fn print_text(json: bool, what: &dyn std::fmt::Display) -> std::io::Result<()> {
    if json { write!(std::io::stderr(), "{what}") } else { write!(std::io::stdout(), "{what}") }
}

fn print(total: &Total, elapsed: Duration, json: bool) -> std::io::Result<()> {
    let mut text = String::new();
    let hours = total.simulated.as_secs_f64() / 3600.0;
    let seconds = elapsed.as_secs_f64();
    // Writing to a string does not fail.
    let _ = writeln!(
        text,
        "{} seeds, {hours:.1} simulated hours, {} events in {seconds:.1} s: {} simulated seconds \
         per second",
        HumanCount(total.seeds),
        HumanCount(total.events),
        HumanCount(rate(total, elapsed)),
    );
    let faults = total.coverage.faults().map(|(fault, times)| (fault.name(), times));
    let _ = writeln!(text, "\nfaults injected:\n{}", columns(faults.collect()));
    let states = total.states.iter().map(|state| (*state, total.coverage.get(state)));
    let _ = writeln!(text, "states reached:\n{}", columns(states.collect()));
    let _ = writeln!(
        text,
        "faults by the shape of the group that they hit:\n{}",
        total.coverage.pairs()
    );
    let _ = writeln!(
        text,
        "acknowledged messages, and the share to which every rule applied (checked_share): {}\n{}",
        total.checked_share(),
        columns(total.coverage.acknowledged().collect()),
    );
    let exemptions = columns(total.coverage.exemptions().collect());
    let _ = writeln!(text, "exemptions from the rules:\n{exemptions}");
    let missing = total.missing();
    if !missing.is_empty() {
        let _ = writeln!(text, "states not reached (untested): {}", missing.join(", "));
    }
    let _ = match total.failing.len() {
        0 => writeln!(text, "no invariant was violated"),
        failed => writeln!(text, "{failed} seeds violated an invariant"),
    };
    print_text(json, &text)
}

/// Formats names and counts in two columns.
fn columns(counts: Vec<(&str, u64)>) -> String {
    let cell =
        |(name, times): &(&str, u64)| format!("{:>12}  {name:<38}", HumanCount(*times).to_string());
    let line = |pair: &[(&str, u64)]| pair.iter().map(cell).collect::<String>();
    counts.chunks(2).map(|pair| format!("{}\n", line(pair).trim_end())).collect()
}

/// Returns the command that reproduces a run.
fn command(seed: u64, machines: usize, shape: Shape, options: &Options) -> String {
    let mut command = format!("jetwake sim --seed {seed} --nodes {machines}");
    let minutes = options.time.as_secs_f64() / 60.0;
    let groups = shape.groups.narrowed(options).to_possible_value().unwrap_or_default();
    let _ = write!(command, " --minutes {minutes} --groups {}", groups.get_name());
    if shape.disk != Disk::Mixed {
        command += if shape.has_engine(seed) { " --disk engine" } else { " --disk model" };
    }
    if options.faults.len() < faults::ALL.len() {
        let names: Vec<_> = options.faults.iter().map(|fault| fault.name()).collect();
        let _ = write!(command, " --faults {}", names.join(","));
    }
    if let Some(strikes) = &options.strikes {
        let numbers: Vec<_> = strikes.iter().map(usize::to_string).collect();
        let _ = write!(command, " --strikes {}", numbers.join(","));
    }
    command
}

/// Shrinks a failing run and prints its event log. Returns the options of the shrunk run.
fn explain(
    outcome: &Outcome,
    shape: Shape,
    options: &Options,
    json: bool,
) -> std::io::Result<Options> {
    // A run with --strikes has been shrunk already.
    let tries = if options.strikes.is_some() { 0 } else { MAX_SHRINK_ATTEMPTS };
    if tries > 0 {
        print_stderr(&format!("shrinking seed {} in up to {tries} runs", outcome.seed));
    }
    let attempt = |options: &Options, detail| shape.attempt(outcome.seed, options, detail);
    let shrunk = quietly(|| shrink_with(outcome, options, tries, &attempt));
    let (seed, tries, story) = (outcome.seed, shrunk.tries, &shrunk.outcome.story);
    let rerun = command(seed, shrunk.options.machines, shape, &shrunk.options);
    let original = command(seed, outcome.machines, shape, options);
    let text = format!(
        "\nevent log of seed {seed}, after {tries} shrinking attempts:\n\n{story}\n\
         shrunk run:   {rerun}\noriginal run: {original}\n"
    );
    print_text(json, &text)?;
    Ok(shrunk.options)
}

/// The fallback for builds without the `canaries` feature.
#[cfg(not(feature = "canaries"))]
mod canaries {
    use jetwake_sim::internals::workload::Options;

    use super::Failure;

    pub(super) fn run(
        _: &[u8],
        _: (u64, Option<u64>),
        _: &Options,
        _: bool,
    ) -> Result<(), Failure> {
        let why = "--canaries: this binary was built without the canaries feature; use \
                   `cargo run --release --features canaries -- sim --canaries`";
        Err(Failure::Usage(why.into()))
    }
}

#[cfg(feature = "canaries")]
mod canaries;
