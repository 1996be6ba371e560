//! Health checks and Prometheus metrics over HTTP.
//!
//! The server has its own thread, so it still answers while the event loop is stalled or the node
//! is reading its disk. For each HTTP request it sends the loop a [`Probe`], and the loop replies
//! with a [`Sample`] between two iterations. Encoding and the directory walk happen outside the
//! loop.

mod http;
mod latency;
mod metrics;

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use jetwake::ids::GroupId;
use jetwake::node::ClientCounters;
use jetwake::raft::{Health, Status};
use jetwake::time::Time;
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::latency::{Latencies, SharedLatencies};
use crate::LOG;
use crate::transport::{Counters, Drops, TransportError};

/// A running HTTP server. Dropping it closes the port.
pub(crate) struct Monitor {
    probes: mpsc::Receiver<Probe>,
    fsyncs: Fsyncs,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// The fsync latencies of a node's two databases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fsyncs {
    pub(crate) log: SharedLatencies,
    pub(crate) store: SharedLatencies,
}

/// A request from the HTTP server to the event loop.
pub(crate) struct Probe {
    /// Whether the sample must include [`GroupSample::info`].
    pub(crate) with_info: bool,
    pub(crate) reply: oneshot::Sender<Sample>,
}

/// The state of a node between two iterations of its event loop.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    /// The configured groups and some of the assigned ones, by ascending ID.
    pub(crate) groups: Vec<GroupSample>,
    /// Counts of all groups on the node.
    pub(crate) totals: BTreeMap<Kind, Totals>,
    /// The number of streams that the meta group has assigned to any server.
    pub(crate) assigned_streams: u64,
    pub(crate) assigned_consumers: u64,
    /// The reasons, other than an open group's, why the node is unhealthy.
    pub(crate) problems: Vec<String>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) open_requests: usize,
    pub(crate) catchup_bytes: u64,
    pub(crate) certificate_expires: Option<Time>,
    /// Whether the connection for NATS clients is up; `None` if the node has none.
    pub(crate) nats_connected: Option<bool>,
    pub(crate) nats: ClientCounters,
    pub(crate) nats_backlog: u64,
}

/// What a group replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Stream,
    Consumer,
    Meta,
    Other,
}

/// Counts of a node's groups of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) replicas: u64,
    pub(crate) led: u64,
    /// Excludes groups that only have committed records to apply.
    pub(crate) unhealthy: u64,
}

/// The state of one group.
#[derive(Debug)]
pub(crate) struct GroupSample {
    pub(crate) id: GroupId,
    /// The name by which clients address the group.
    pub(crate) name: String,
    /// Whether the group has metrics of its own. If not, it is sampled because it is unhealthy.
    pub(crate) has_metrics: bool,
    pub(crate) status: Status,
    pub(crate) health: Health,
    /// The health in words, unless the group is healthy.
    pub(crate) problem: Option<String>,
    /// The answer to `Request::Info`, or empty.
    pub(crate) info: Bytes,
    pub(crate) commits: Latencies,
}

impl Monitor {
    /// Listens on `address` (`HOST:PORT`) and reports the size of the data directory `dir`. Both
    /// endpoints answer 503 until a runtime has taken the monitor and runs.
    pub(crate) fn start(address: &str, dir: &Path) -> Result<Self, TransportError> {
        let failed = |why| TransportError::Listen { address: address.to_owned(), why };
        let listener = TcpListener::bind(address).map_err(failed)?;
        let bound = listener.local_addr().map_err(failed)?;
        let monitor = Self::serve(listener, dir).map_err(failed)?;
        tracing::info!(target: LOG, "serving /healthz and /metrics on http://{bound}");
        Ok(monitor)
    }

    fn serve(listener: TcpListener, dir: &Path) -> io::Result<Self> {
        let (sender, probes) = mpsc::channel(http::MAX_CONNECTIONS);
        let (stop, stopped) = oneshot::channel();
        let fsyncs = Fsyncs::default();
        let (dir, shared) = (dir.to_owned(), fsyncs.clone());
        listener.set_nonblocking(true)?;
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let served = runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener)?;
                tokio::select! {
                    () = http::serve(listener, sender, dir, shared) => {}
                    _ = stopped => {}
                }
                Ok::<_, io::Error>(())
            });
            // A directory walk on a hung disk must not keep the node from stopping.
            runtime.shutdown_background();
            served
        };
        let thread = std::thread::Builder::new().name("monitor".into()).spawn(move || {
            if let Err(error) = run() {
                tracing::error!(target: LOG, "cannot serve /healthz and /metrics: {error}");
            }
        })?;
        Ok(Self { probes, fsyncs, stop: Some(stop), thread: Some(thread) })
    }

    pub(crate) const fn fsyncs(&self) -> &Fsyncs {
        &self.fsyncs
    }

    pub(crate) const fn probes(&mut self) -> &mut mpsc::Receiver<Probe> {
        &mut self.probes
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}
