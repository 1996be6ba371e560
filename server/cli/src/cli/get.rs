//! `jetwake get`: reads the messages of a stream, and optionally follows it.
//!
//! Replicas serve only committed messages, under the same sequences. A read that moves to another
//! node therefore continues at the next sequence without gaps or duplicates.

use std::os::fd::AsFd;
use std::time::Duration;

use crate::client::{Access, Client, ClientError, NodeAddress};
use anyhow::anyhow;
use clap::Args;
use jetwake::ids::{ByteCount, Sequence};
use jetwake::wire::ApiError;
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::access::{AccessArguments, add_peers};
use super::print::{Format, Printer};
use super::{Failure, block_on, print_stderr};

/// Maximum messages per read.
const BATCH: usize = 1024;
/// Maximum bytes per read.
const BATCH_BYTES: ByteCount = ByteCount::new(1024 * 1024);
/// Initial time limit for one read. It doubles whenever it expires, so a slow link makes progress.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time limit for one read.
const MAX_READ_TIMEOUT: Duration = Duration::from_secs(160);
/// Pause between reads at the end of a followed stream.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time without messages after which the node is checked for contact with a leader.
const IDLE_CHECK: Duration = Duration::from_secs(2);
/// Pause after all nodes have failed, before they are tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Read messages from a stream.
///
/// The command reads from the first node that serves the stream, leader or follower. If that node
/// fails, it continues on the next one. Deleted messages are skipped. Without --follow, it fails if
/// there is no message at or after FIRST.
#[derive(Args)]
pub(super) struct GetArguments {
    /// The stream.
    stream: String,

    /// The first sequence to read.
    #[arg(default_value_t = 1)]
    first: u64,

    /// Maximum number of messages; 0 for no limit [default: 1, or 0 with --follow]
    #[arg(long, short)]
    count: Option<u64>,

    /// Wait at the end of the stream, and print new messages as they arrive.
    #[arg(long, short)]
    follow: bool,

    /// The output format.
    #[arg(long, value_enum, default_value_t = Format::Text)]
    format: Format,

    #[command(flatten)]
    access: AccessArguments,
}

pub(super) fn run(arguments: GetArguments) -> Result<(), Failure> {
    let GetArguments { stream, first, count, follow, format, access } = arguments;
    let (nodes, access) = access.load()?;
    let limit = match count.unwrap_or(u64::from(!follow)) {
        0 => u64::MAX,
        count => count,
    };
    let mut reader = Reader {
        stream,
        access,
        follow,
        next: Sequence::new(first),
        printed: 0,
        limit,
        read_timeout: READ_TIMEOUT,
        connected: false,
        warnings: Vec::new(),
        outage_reported: false,
        out: Printer::new(format),
    };
    block_on(async {
        if !follow {
            return reader.run(&nodes).await;
        }
        let mut interrupt = signal(SignalKind::interrupt())?;
        tokio::select! {
            done = reader.run(&nodes) => done,
            _ = interrupt.recv() => Ok(()),
            Some(()) = stdout_closed() => Ok(()),
        }
    })
}

/// Completes when the reader of a pipe on stdout exits, which no write reveals while the stream is
/// idle. Returns `None` if stdout cannot be watched.
async fn stdout_closed() -> Option<()> {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().ok()?;
    // The unchecked constructor leaves stdout in blocking mode.
    let stdout = pipe::Sender::from_owned_fd_unchecked(stdout).ok()?;
    stdout.ready(Interest::ERROR).await.ok().map(drop)
}

/// The reason why reading from one node stopped early.
enum Interruption {
    /// The command fails without trying other nodes.
    Fatal(Failure),
    Node(NodeFailure),
}

struct NodeFailure {
    kind: FailureKind,
    reason: String,
}

/// Ordered from least to most specific, to select the error when all nodes have failed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FailureKind {
    Unreachable,
    NoStream,
    /// The node is restoring, catching up or overloaded.
    Unavailable,
    /// The node rejects this client, or was removed from the stream.
    Rejected,
}

impl Interruption {
    fn node(kind: FailureKind, reason: impl ToString) -> Self {
        Self::Node(NodeFailure { kind, reason: reason.to_string() })
    }

    fn request(server: &str, error: &ClientError) -> Self {
        let ClientError::Refused(refusal) = error else {
            return Self::node(FailureKind::Unreachable, error);
        };
        let temporary = [ApiError::CLUSTER_NOT_AVAIL, ApiError::INSUFFICIENT_RESOURCES];
        let kind = if refusal.is(&ApiError::STREAM_NOT_FOUND) {
            FailureKind::NoStream
        } else if temporary.iter().any(|known| refusal.is(known)) {
            FailureKind::Unavailable
        } else {
            FailureKind::Rejected
        };
        Self::node(kind, format!("node {}: {error}", server.escape_debug()))
    }
}

struct Reader {
    stream: String,
    access: Access,
    follow: bool,
    /// The first sequence that is not printed yet.
    next: Sequence,
    printed: u64,
    limit: u64,
    read_timeout: Duration,
    /// Whether any node has had the stream so far.
    connected: bool,
    /// Failures since the last successful read, to be reported once the outcome is known.
    warnings: Vec<NodeFailure>,
    outage_reported: bool,
    out: Printer,
}

impl Reader {
    /// Reads from the nodes in turn, until it is done or all of them have failed in a row.
    async fn run(&mut self, nodes: &[NodeAddress]) -> Result<(), Failure> {
        let (named, mut nodes) = (nodes.len(), nodes.to_vec());
        let mut place = 0;
        loop {
            match self.read_from(&nodes[place], nodes.len() > 1).await {
                Ok(()) => break,
                Err(Interruption::Fatal(failure)) => return Err(failure),
                Err(Interruption::Node(failure)) => self.warnings.push(failure),
            }
            let has_no_stream = |failure: &NodeFailure| failure.kind == FailureKind::NoStream;
            if nodes.len() == named
                && self.warnings.len() == named
                && self.warnings.iter().any(has_no_stream)
            {
                add_peers(&mut nodes, &self.access).await;
                place = if nodes.len() > named { named - 1 } else { place };
            }
            place = (place + 1) % nodes.len();
            if self.warnings.len() < nodes.len() {
                continue;
            }
            let any = |kind| self.warnings.iter().any(|failure| failure.kind == kind);
            let may_recover =
                any(FailureKind::Unavailable) || (self.connected && any(FailureKind::Unreachable));
            if !(self.follow && may_recover) {
                return Err(self.give_up());
            }
            self.warn();
            if !std::mem::replace(&mut self.outage_reported, true) {
                print_stderr("warning: no node serves the stream now; retrying");
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Returns the most specific failure as the error, and reports the others as warnings.
    fn give_up(&mut self) -> Failure {
        self.warnings.sort_by_key(|failure| failure.kind);
        let specific = self.warnings.pop_if(|failure| failure.kind != FailureKind::Unreachable);
        self.outage_reported = false;
        self.warn();
        let reason = specific.map(|failure| failure.reason);
        anyhow!(reason.unwrap_or_else(|| "no node could be reached".into())).into()
    }

    /// Reports failed nodes once per outage. A node that does not keep the stream has not failed.
    fn warn(&mut self) {
        for NodeFailure { kind, reason } in self.warnings.drain(..) {
            if !self.outage_reported && kind != FailureKind::NoStream {
                print_stderr(&format!("warning: {reason}"));
            }
        }
    }

    async fn read_from(&mut self, node: &NodeAddress, others: bool) -> Result<(), Interruption> {
        let mut client = Client::connect(node, &self.access).await.map_err(|error| {
            let rejected = error.is_rejected_handshake();
            let kind = if rejected { FailureKind::Rejected } else { FailureKind::Unreachable };
            Interruption::node(kind, error)
        })?;
        let server = client.server().to_owned();
        let mut idle_since = Instant::now();
        loop {
            let before = self.next;
            let more = self.read_batch(&mut client).await?;
            if self.printed == self.limit {
                return Ok(());
            }
            if self.next > before {
                idle_since = Instant::now();
            }
            if more {
                continue;
            }
            if !self.follow {
                let Self { stream, next, printed: 0, .. } = self else { return Ok(()) };
                let server = server.escape_debug();
                let error = anyhow!(
                    "stream {stream:?} on {server} has no message at or after sequence {next}"
                );
                return Err(Interruption::Fatal(error.into()));
            }
            // A node that is cut off from its group answers reads, but receives no new messages.
            if others && idle_since.elapsed() >= IDLE_CHECK {
                let leader = client.leader(&self.stream).await;
                if leader.map_err(|error| Interruption::request(&server, &error))?.is_empty() {
                    let reason = format!("node {node}: no contact with a leader");
                    return Err(Interruption::node(FailureKind::Unavailable, reason));
                }
                idle_since = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Prints the next batch, and returns whether the node has more messages.
    async fn read_batch(&mut self, client: &mut Client) -> Result<bool, Interruption> {
        let (first, limit) = (self.next, self.read_timeout);
        let max = usize::try_from(self.limit - self.printed).map_or(BATCH, |left| left.min(BATCH));
        let Ok(read) = timeout(limit, client.read(&self.stream, first, max, BATCH_BYTES)).await
        else {
            self.read_timeout = (2 * limit).min(MAX_READ_TIMEOUT);
            let server = client.server().escape_debug();
            let reason = format!("node {server}: no response within {limit:?}");
            return Err(Interruption::node(FailureKind::Unreachable, reason));
        };
        let (messages, next) =
            read.map_err(|error| Interruption::request(client.server(), &error))?;
        self.warn();
        (self.connected, self.outage_reported) = (true, false);
        let output = |error: std::io::Error| Interruption::Fatal(error.into());
        for message in messages.iter().take(max) {
            self.out.print(message).map_err(output)?;
            self.printed += 1;
            self.next = message.sequence.next();
        }
        self.out.flush().map_err(output)?;
        // An answer that makes no progress must not be requested again in a tight loop.
        let next = next.filter(|next| *next > first);
        self.next = self.next.max(next.unwrap_or(first));
        Ok(next.is_some())
    }
}
