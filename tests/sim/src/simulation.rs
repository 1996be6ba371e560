//! Runs an application's own state machine under the simulator's faults: any [`DurableMachine`], which
//! includes every `StateMachine` and `Sessions`.
//!
//! Each seed draws a cluster, its limits and its faults, and sends the workload's entries and
//! linearizable reads to leaders, followers and learners. Beside the application's invariants and the
//! simulator's rules for Raft, every run checks the rules [`DETERMINISTIC`], [`RESTORES`], [`REOPENS`],
//! [`REPLIES`] and [`IN_TIME`]. A state that differs is reported with a diff of its `Debug` output.
//! `examples/simulated_kv.rs` shows a complete use.

mod diff;
mod replicas;

use std::fmt;
use std::rc::Rc;

use jetwake::machine::DurableMachine;
use jetwake::time::Duration;

use crate::checkers::Violation;
use crate::coverage::Coverage;
use crate::dice::Dice;
use crate::faults::Fault;
use crate::report::Report;
use crate::shrink;
use crate::story::Detail;
use crate::workload::{self, Groups, Options, Outcome};

/// The rule that every replica has the same state and outputs as one that applied the same entries
/// and never restarted.
pub const DETERMINISTIC: &str = "applying is deterministic";
/// The rule that a restored snapshot gives the state that it was taken of.
pub const RESTORES: &str = "a snapshot restores the whole state";
/// The rule that a reopened state holds exactly the records up to its durable index.
pub const REOPENS: &str = "a state matches its durable index";
/// The rule that a proposer gets the result of its own entry, an entry is committed at most once and
/// never after a refusal, and a read sees every acknowledged entry.
pub const REPLIES: &str = "replies are linearizable";
/// The rule that a routed or relayed request ends within its documented time.
pub const IN_TIME: &str = "no request outlasts its time";

/// Maximum runs that shrinking tries.
const SHRINK_RUNS: usize = 100;

type Workload<M> = Rc<dyn Fn(&mut Dice, &M) -> Vec<u8>>;
type Reopen<M> = Rc<dyn Fn(&mut Dice, M) -> M>;
type Invariant<M> = (&'static str, Rc<dyn Fn(&M) -> bool>);

/// A state machine with its workload and invariants.
pub struct Simulation<M> {
    new_machine: Rc<dyn Fn() -> M>,
    reopen: Option<Reopen<M>>,
    workload: Workload<M>,
    invariants: Vec<Invariant<M>>,
    options: Options,
}

/// The totals of the runs that passed.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    /// The number of seeds.
    pub runs: u64,
    /// The simulated time.
    pub simulated: Duration,
    /// The counts of crashes, snapshots, successful requests and more.
    pub coverage: Coverage,
}

/// The smallest run found that breaks a rule.
#[derive(Clone)]
#[non_exhaustive]
pub struct Failure {
    /// The seed. Running it again gives the same failure.
    pub seed: u64,
    /// The broken rule, and how it was broken.
    pub violation: Violation,
    /// The number of machines after shrinking.
    pub machines: usize,
    /// The number of faults after shrinking.
    pub faults: usize,
    /// The run as text.
    pub story: String,
    /// The run as a self-contained HTML page, with one lane per machine.
    pub html: String,
}

impl<M> Simulation<M>
where
    M: DurableMachine<Output: PartialEq + fmt::Debug> + PartialEq + fmt::Debug + 'static,
{
    /// Creates a simulation of three machines with 10 simulated seconds of all kinds of fault.
    ///
    /// `new_machine` creates an empty state machine. `workload` draws the next entry to propose; it
    /// sees the state of the replica that gets the proposal, which may be stale. Both must be
    /// deterministic, or a failure cannot be repeated.
    pub fn new(
        new_machine: impl Fn() -> M + 'static,
        workload: impl Fn(&mut Dice, &M) -> Vec<u8> + 'static,
    ) -> Self {
        let (time, groups) = (Duration::from_secs(10), Groups::Plain);
        Self {
            new_machine: Rc::new(new_machine),
            reopen: None,
            workload: Rc::new(workload),
            invariants: Vec::new(),
            options: Options { machines: 3, time, groups, ..Options::default() },
        }
    }

    /// Keeps the state across restarts. `reopen` takes the state machine of a crashed process, and
    /// returns that of the next one, which may have lost its newest records.
    #[must_use]
    pub fn reopen(mut self, reopen: impl Fn(&mut Dice, M) -> M + 'static) -> Self {
        self.reopen = Some(Rc::new(reopen));
        self
    }

    /// Adds a rule that must hold for the state after every entry.
    #[must_use]
    pub fn invariant(mut self, rule: &'static str, holds: impl Fn(&M) -> bool + 'static) -> Self {
        self.invariants.push((rule, Rc::new(holds)));
        self
    }

    /// Sets the number of machines, up to 64. With zero, each seed draws one to five.
    #[must_use]
    pub fn machines(mut self, machines: usize) -> Self {
        self.options.machines = machines;
        self
    }

    /// Sets the simulated time for which the workload and the faults last.
    #[must_use]
    pub fn time(mut self, time: Duration) -> Self {
        self.options.time = time;
        self
    }

    /// Sets the kinds of fault that seeds draw from.
    #[must_use]
    pub fn faults(mut self, faults: &[Fault]) -> Self {
        self.options.faults = faults.to_vec();
        self
    }

    /// States that the nodes start with [`Setup::default`](jetwake::Setup::default), as the handles do. Every
    /// simulation does that. No fault destroys a committed entry.
    #[must_use]
    pub const fn default_setup(self) -> Self {
        self
    }

    /// Runs the seeds in order.
    ///
    /// # Errors
    /// The first run that breaks a rule or panics, shrunk to fewer machines, fewer faults and a
    /// shorter time.
    ///
    /// # Panics
    /// If there are more than 64 machines.
    pub fn run(&self, seeds: impl IntoIterator<Item = u64>) -> Result<Summary, Box<Failure>> {
        let mut summary = Summary::default();
        for seed in seeds {
            let attempt = |options: &Options, detail| {
                let replicas = |limits: &_| replicas::Checked::boxed(self, limits);
                let application = workload::Application { new_replicas: &replicas };
                workload::attempt_with(seed, options, detail, Some(application), None)
            };
            let outcome = attempt(&self.options, Detail::None);
            if !outcome.violations.is_empty() {
                return Err(failure(outcome, &self.options, &attempt));
            }
            summary.runs += 1;
            summary.simulated += outcome.simulated;
            summary.coverage.merge(&outcome.coverage);
        }
        Ok(summary)
    }
}

fn failure(
    found: Outcome,
    options: &Options,
    attempt: &dyn Fn(&Options, Detail) -> Outcome,
) -> Box<Failure> {
    let shrunk = shrink::shrink_with(&found, options, SHRINK_RUNS, attempt);
    let detailed = attempt(&shrunk.options, Detail::Messages);
    // A state machine that is not deterministic may not fail again.
    let outcome = if shrunk.outcome.violations.is_empty() { found } else { shrunk.outcome };
    let (seed, violation) = (outcome.seed, outcome.violations[0].clone());
    let title = format!("seed {seed}: {}", violation.rule);
    let html = Report { title: &title, command: "", record: &detailed.record }.to_html();
    let (machines, faults) = (outcome.machines, outcome.strikes.len());
    Box::new(Failure { seed, violation, machines, faults, story: outcome.story, html })
}

impl<M> fmt::Debug for Simulation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Simulation").field("options", &self.options).finish_non_exhaustive()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, violation: Violation { at, rule, what }, machines, faults, .. } = self;
        write!(
            f,
            "seed {seed} breaks \"{rule}\" at {at} (machines: {machines}, faults: {faults}): {what}"
        )
    }
}

/// The story and the violation, because `unwrap` and `?` in a test print this form.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{self}", self.story)
    }
}

impl std::error::Error for Failure {}
