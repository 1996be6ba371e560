//! Health checks and Prometheus metrics over HTTP.
//!
//! The server has its own thread, so it still answers while the event loop is stalled or the node
//! is reading its disk. For each HTTP request it sends the loop a `Probe`, and the loop replies
//! with a `Sample` between two iterations. Encoding and the directory walk happen outside the
//! loop.

mod http;
mod inspector;
mod jetstream;
mod latency;
mod metrics;
mod system;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use jetwake::consumer::Backlog;
use jetwake::ids::GroupId;
use jetwake::node::ClientCounters;
use jetwake::raft::{Health, Status};
use jetwake::time::Time;
use tokio::sync::{mpsc, oneshot};

pub use self::inspector::{About, Inspector, Pages};
pub(crate) use self::jetstream::{JetStreamSample, Replica};
pub(crate) use self::latency::{Latencies, SharedLatencies};
use crate::LOG;
use crate::transport::{Counters, Drops, TransportError};

/// A running HTTP server. Dropping it closes the port.
pub struct Monitor {
    inspector: Inspector,
    address: Option<SocketAddr>,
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
    pub(crate) purpose: Purpose,
    pub(crate) reply: oneshot::Sender<Sample>,
}

/// The work that a probe needs beyond the health of the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Health,
    /// Fill in [`GroupSample::info`].
    Metrics,
    /// Fill in [`Sample::jetstream`].
    JetStream {
        consumers: bool,
    },
    /// Hand over the leadership of every group that has another member.
    StepDown,
    /// Make the server unfit until it stops.
    LameDuck,
}

/// The state of a node between two iterations of its event loop.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    /// The configured groups and some of the assigned ones, by ascending ID.
    pub(crate) groups: Vec<GroupSample>,
    /// The backlogs that are not empty, by consumer.
    pub(crate) backlogs: Vec<(String, Backlog)>,
    /// Counts of all groups on the node.
    pub(crate) totals: BTreeMap<Kind, Totals>,
    /// The number of streams that the meta group has assigned to any server.
    pub(crate) assigned_streams: u64,
    pub(crate) assigned_consumers: u64,
    /// The reasons, other than an open group's, why the node is unhealthy.
    pub(crate) problems: Vec<String>,
    /// The reason why new clients should go to another server.
    pub(crate) unready: Option<String>,
    /// The number of groups whose proposals this node takes.
    pub(crate) serving: u64,
    pub(crate) counters: Arc<Counters>,
    pub(crate) drops: Arc<Drops>,
    pub(crate) open_requests: usize,
    pub(crate) catchup_bytes: u64,
    pub(crate) certificate_expires: Option<Time>,
    /// Whether the connection for NATS clients is up; `None` if the node has none.
    pub(crate) nats_connected: Option<bool>,
    pub(crate) nats: ClientCounters,
    pub(crate) nats_backlog: u64,
    pub(crate) jetstream: JetStreamSample,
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
    /// Listens on `address` (`HOST:PORT`), if there is one, and reports the size of the data
    /// directory `dir`. The endpoints answer 503 until a runtime has taken the monitor and runs.
    ///
    /// # Errors
    /// [`TransportError::Listen`].
    pub fn start(address: Option<&str>, dir: &Path, about: About) -> Result<Self, TransportError> {
        let (sender, probes) = mpsc::channel(http::MAX_CONNECTIONS);
        let (inspector, fsyncs) = (Inspector::new(sender, about), Fsyncs::default());
        let mut monitor =
            Self { inspector, address: None, probes, fsyncs, stop: None, thread: None };
        if let Some(address) = address {
            let failed = |why| TransportError::Listen { address: address.to_owned(), why };
            let listener = TcpListener::bind(address).map_err(failed)?;
            let bound = listener.local_addr().map_err(failed)?;
            monitor.address = Some(bound);
            monitor.serve(listener, dir).map_err(failed)?;
            tracing::info!(target: LOG, "serving /healthz and /metrics on http://{bound}");
        }
        Ok(monitor)
    }

    /// The address of the HTTP server, if there is one.
    pub const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// A handle that asks the node what the HTTP server asks it.
    pub fn inspector(&self) -> Inspector {
        self.inspector.clone()
    }

    fn serve(&mut self, listener: TcpListener, dir: &Path) -> io::Result<()> {
        let (stop, stopped) = oneshot::channel();
        let (dir, shared, inspector) = (dir.to_owned(), self.fsyncs.clone(), self.inspector());
        listener.set_nonblocking(true)?;
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let served = runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener)?;
                tokio::select! {
                    () = http::serve(listener, inspector, dir, shared) => {}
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
        (self.stop, self.thread) = (Some(stop), Some(thread));
        Ok(())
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
