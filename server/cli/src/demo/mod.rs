//! The demo: three local servers under load, with crashes, followed by a check of every replica.
//!
//! Each server is a process of `jetwake serve`, with real sockets and files. A client creates two
//! streams. It publishes to the first and keeps a ledger of the acknowledgements, while first a
//! follower and then the leader is killed and restarted. A second client sends atomic batches to
//! the other stream, which has limits. Every replica is then read back and compared with what the
//! two clients expect. Finally, a durable consumer reads a third stream while its leader is killed.
//!
//! `nodes` manages the processes, and `requests` talks to them. `workload` generates the messages,
//! `progress` paces them, `publishing` is the first client, `bounded` the second, and `faults`
//! injects the failures. `readback` and `verify` check the replicas, and `consuming` runs the
//! consumer.

mod bounded;
mod consuming;
mod faults;
mod ledger;
mod nodes;
mod progress;
mod publishing;
mod readback;
mod replica;
mod reporter;
mod requests;
mod run_dir;
mod summary;
mod verify;
mod workload;

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use indicatif::HumanCount;
use jetwake::wire::ApiError;
use jetwake_tokio::internals::Clock;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};

use crate::client::ClientError;
use crate::client::publisher::{Publisher, PublisherSettings};
use crate::transport::tls::TlsError;
use jetwake_net::internals::certificates::CertificateError;

use bounded::{Bounded, ExpectedState};
use faults::{FaultInjector, FaultMetrics};
use ledger::Ledger;
use nodes::{Nodes, SERVERS};
use progress::ProgressGate;
use publishing::{Baseline, Publishing, WINDOW};
use reporter::{Reporter, format_duration};
use requests::{create_stream, ready};
use run_dir::RunDir;
use summary::rounded;
use verify::Verdict;
use workload::{STREAM, SUBJECTS, Workload};

pub(crate) use summary::{BoundedFigures, CatchupFigures, Failover, Publish, Summary};
pub use workload::Source;
pub(crate) use workload::{FEWEST_MESSAGES, LARGEST_PAYLOAD, MOST_MESSAGES};

/// Maximum attempts to start the cluster, each on different ports.
const MAX_STARTS: usize = 5;

/// The settings of a demo run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The messages to publish.
    pub source: Source,
    /// The parent of the demo's directory. Defaults to the system's temporary directory.
    pub dir: Option<PathBuf>,
    /// Whether to keep the demo's directory after a successful run.
    pub keep: bool,
    /// Whether to print progress on stderr instead of stdout.
    pub quiet_stdout: bool,
    /// The path of the `jetwake` binary that runs the nodes.
    pub program: PathBuf,
}

/// The outcome of a demo run.
#[derive(Debug)]
pub struct Ending {
    /// The results, which are partial if the run ended early.
    pub summary: Summary,
    /// The demo's directory, if it was kept.
    pub folder: Option<PathBuf>,
    /// The error that ended the run early, if any.
    pub error: Option<DemoError>,
}

/// An error that ends a demo run early.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DemoError {
    /// The messages to publish are invalid or unreadable.
    #[error("{0}")]
    Input(String),
    /// A file, directory or executable cannot be used.
    #[error("{}: {why}", .path.display())]
    File {
        /// The path.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// The certificates cannot be created.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// The certificates cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A node exited unexpectedly.
    #[error("server {server} exited unexpectedly, {status}; its log ends with:\n{log}")]
    Ended {
        /// The node's name.
        server: &'static str,
        /// Its exit status.
        status: ExitStatus,
        /// The last lines of its log.
        log: String,
    },
    /// A connection or request to a node failed.
    #[error("{step}: {why}")]
    Client {
        /// The step that failed.
        step: String,
        /// The client's error.
        why: ClientError,
    },
    /// A node refused a request that should have succeeded.
    #[error("{what} was refused: {why}")]
    Refused {
        /// A description of the request.
        what: String,
        /// The node's error.
        why: ApiError,
    },
    /// A step made no progress.
    #[error("{step}: no progress for {patience:?}: {how}")]
    Hung {
        /// The step.
        step: String,
        /// The time limit that expired.
        patience: Duration,
        /// A description of the node that stalled, and of its state.
        how: String,
    },
    /// The demo received the named signal.
    #[error("interrupted by {0}")]
    Interrupted(&'static str),
}

/// Runs the demo. All nodes have stopped when it returns. The demo's directory is removed, unless
/// [`Options::keep`] is set or the run failed for a reason other than a signal or invalid input.
///
/// Must be called inside a tokio runtime with I/O and time enabled, preferably a single-threaded
/// one.
pub async fn run(options: Options, clock: Clock) -> Ending {
    let mut summary = Summary::default();
    let reporter = Reporter::new(clock, options.quiet_stdout);
    let dir = match RunDir::create(options.dir.as_deref()) {
        Ok(dir) => dir,
        Err(error) => return Ending { summary, folder: None, error: Some(error) },
    };
    let demo = Demo { clock, reporter: &reporter, options: &options, dir: &dir };
    let result = tokio::select! {
        result = demo.run(&mut summary) => result,
        error = interrupted() => Err(error),
    };
    let (verified, mut error) = match result {
        Ok(verdict) => (verdict.is_verified() && summary.consumer.is_verified(), None),
        Err(error) => (false, Some(error)),
    };
    summary.verified = verified;
    let interrupted = matches!(error, Some(DemoError::Interrupted(_) | DemoError::Input(_)));
    if options.keep || !verified && !interrupted {
        return Ending { summary, folder: Some(dir.keep()), error };
    }
    if let Err(why) = dir.remove() {
        summary.verified = false;
        error = error.or(Some(why));
    }
    Ending { summary, folder: None, error }
}

/// Completes on SIGINT, SIGTERM or SIGHUP.
async fn interrupted() -> DemoError {
    let wait = async |kind| match signal(kind) {
        Ok(mut signal) => drop(signal.recv().await),
        // Without a handler the signal terminates the process, and the nodes exit with it.
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = wait(SignalKind::interrupt()) => DemoError::Interrupted("SIGINT"),
        () = wait(SignalKind::terminate()) => DemoError::Interrupted("SIGTERM"),
        () = wait(SignalKind::hangup()) => DemoError::Interrupted("SIGHUP"),
    }
}

/// The context that all phases of a run share.
#[derive(Clone, Copy)]
struct Demo<'a> {
    clock: Clock,
    reporter: &'a Reporter,
    options: &'a Options,
    dir: &'a RunDir,
}

impl Demo<'_> {
    async fn run(self, summary: &mut Summary) -> Result<Verdict, DemoError> {
        let workload = Workload::new(self.options.source.clone())?;
        let nodes = Nodes::prepare(self.dir.path(), &self.options.program, self.clock.now())?;
        self.start(&nodes).await?;
        nodes.watch(self.create_streams(&nodes)).await?;
        let ledger = RefCell::new(Ledger::new(workload.messages()));
        let expected = nodes.watch(self.publish(&nodes, &workload, &ledger, summary)).await?;
        let ledger = ledger.into_inner();
        let verdict = nodes.watch(self.compare(&nodes, &ledger, &expected)).await?;
        summary.lost = verdict.lost;
        summary.duplicates = verdict.duplicates;
        summary.replicas_identical = verdict.identical;
        summary.consumer = nodes.watch(consuming::run(&nodes, self.reporter)).await?;
        nodes.stop_all().await?;
        summary.memory.peak_bytes_per_node = nodes.peaks().to_vec();
        Ok(verdict)
    }

    /// Starts the nodes and waits until they accept connections.
    async fn start(&self, nodes: &Nodes) -> Result<(), DemoError> {
        let mut starts = 1;
        loop {
            nodes.start_all()?;
            let mut ready_all = Ok(());
            for node in 0..SERVERS.len() {
                ready_all = ready_all.and(ready(nodes, node).await.map(drop));
            }
            match ready_all {
                Ok(()) => break,
                Err(error) if starts < MAX_STARTS && Nodes::port_taken(&error) => nodes.clear()?,
                Err(error) => return Err(error),
            }
            starts += 1;
        }
        let addresses: Vec<_> = nodes.addresses().iter().map(ToString::to_string).collect();
        let dir = self.dir.path().display();
        let addresses = addresses.join(", ");
        self.reporter.line(&format!("started `jetwake serve` as {addresses}; data in {dir}"));
        Ok(())
    }

    /// Creates the two streams that are published to during the faults.
    async fn create_streams(&self, nodes: &Nodes) -> Result<(), DemoError> {
        for (stream, config) in
            [(STREAM, workload::stream_config()), (bounded::STREAM, bounded::stream_config())]
        {
            let leader = create_stream(nodes, stream, config).await?;
            self.reporter.line(&format!("created stream {stream}, which {leader} leads"));
        }
        Ok(())
    }

    /// Publishes to both streams while the faults are injected.
    async fn publish(
        &self,
        nodes: &Nodes,
        workload: &Workload,
        ledger: &RefCell<Ledger>,
        summary: &mut Summary,
    ) -> Result<ExpectedState, DemoError> {
        let (what, window) = (workload.describe(), HumanCount(WINDOW as u64));
        self.reporter.line(&format!(
            "publishing {what} to {SUBJECTS} subjects, with up to {window} in flight"
        ));
        let settings = PublisherSettings { window: WINDOW, ..PublisherSettings::default() };
        let publisher = Publisher::new(nodes.addresses(), nodes.access().clone(), STREAM, settings);
        let (clock, reporter) = (self.clock, self.reporter);
        let gate = &ProgressGate::new(workload.messages());
        let baseline = &RefCell::new(None);
        let messages = workload.begin()?;
        let publishing =
            Publishing { clock, gate, ledger, baseline, publisher, messages, reporter };
        let injector = FaultInjector { clock, reporter, nodes, gate, ledger };
        let bar = reporter.bar("published", workload.messages());
        let bounded = Bounded { reporter, nodes, gate };
        let result = tokio::try_join!(publishing.run(bar), injector.run(), bounded.run());
        let ledger = ledger.borrow();
        (summary.published, summary.acked) = (ledger.sent_count(), ledger.acked());
        if let Some(baseline) = &*baseline.borrow() {
            summary.publish = publish_figures(baseline);
        }
        let ((), FaultMetrics { catchup, failover }, expected) = result?;
        summary.bounded = bounded_figures(&expected);
        summary.catchup = CatchupFigures {
            messages: catchup.done,
            bytes: catchup.bytes,
            seconds: catchup.milliseconds as f64 / 1e3,
        };
        summary.failover = Failover { milliseconds: rounded(failover.as_secs_f64() * 1e3) };
        let (acked, repeated) = (HumanCount(ledger.acked()), HumanCount(ledger.repeated()));
        reporter.line(&format!(
            "all {acked} messages acknowledged; {repeated} were resent and deduplicated"
        ));
        bounded.report(&expected);
        Ok(expected)
    }

    /// Reads every replica and compares it with the expected contents.
    async fn compare(
        &self,
        nodes: &Nodes,
        ledger: &Ledger,
        expected: &ExpectedState,
    ) -> Result<Verdict, DemoError> {
        let started = self.clock.now();
        for (stream, last) in
            [(STREAM, ledger.highest_sequence()), (bounded::STREAM, expected.last())]
        {
            readback::settle(self.clock, self.reporter, nodes, stream, last).await?;
        }
        let mut replicas = Vec::new();
        for (node, server) in SERVERS.into_iter().enumerate() {
            let mut check = verify::ReplicaCheck::new(ledger);
            let take = |message| check.take(&message);
            let view = readback::read_all(self.reporter, nodes, node, STREAM, take).await?;
            replicas.push(check.finish(server, view));
        }
        let mut verdict = verify::compare(ledger, &replicas);
        let mut bounded = Vec::new();
        for node in 0..SERVERS.len() {
            let mut messages = Vec::new();
            let take = |message| messages.push(message);
            let view =
                readback::read_all(self.reporter, nodes, node, bounded::STREAM, take).await?;
            bounded.push((view, messages));
        }
        verdict.failures.append(&mut expected.compare(&bounded));
        let took = format_duration(self.clock.now().since(started));
        self.reporter
            .line(&format!("read and compared all three replicas of both streams in {took}"));
        for failure in &verdict.failures {
            self.reporter.line(&format!("FAILED: {failure}"));
        }
        Ok(verdict)
    }
}

fn bounded_figures(expected: &ExpectedState) -> BoundedFigures {
    BoundedFigures {
        batches_committed: expected.committed,
        batches_abandoned: expected.abandoned,
        batches_refused: expected.refused,
        evicted: expected.evicted,
        purged: expected.purged,
        messages: expected.count(),
    }
}

fn publish_figures(baseline: &Baseline) -> Publish {
    Publish {
        messages_per_second: baseline.messages_per_second().round(),
        p50_milliseconds: rounded(baseline.p50_milliseconds),
        p99_milliseconds: rounded(baseline.p99_milliseconds),
    }
}
