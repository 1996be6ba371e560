//! The part of a server behind its router: the node, or without JetStream only the routes' transport.
//!
//! A reload that turns JetStream on or off replaces it. The router stays, with its clients and routes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jetwake::event::ClientEvent;
use jetwake_monitor::internals::{Inspector, Monitor};
use jetwake_net::internals::Transport;
use jetwake_net::internals::routes::{Handover, Routes};
use jetwake_tokio::embed::JetStreamHandle;
use jetwake_tokio::internals::{Extension, commit_with, start_extended};
use jetwake_tokio::server::Reloader;
use jetwake_tokio::settings::ServerConfig;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use crate::config::Config;
use crate::error::ServeError;
use crate::link::Link;
use crate::node_threads::{self, Errands};
use crate::reload::{enabled, system_account};
use crate::routes_only::RoutesOnly;
use crate::server::spawn;
use crate::shared::Shared;
use crate::socket::serve_route;

/// Maximum time that a single server waits for its streams before it accepts clients.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// A running backend. Dropping it stops its thread in the background.
#[derive(Default)]
pub(crate) struct Backend {
    pub(crate) node: Option<(Reloader, Inspector)>,
    pub(crate) jetstream: Option<JetStreamHandle>,
    pub(crate) routes_only: Option<RoutesOnly>,
    /// The source of the routes, until a task serves them.
    routes: Option<Routes>,
    handover: Option<Handover>,
    /// The address that the other servers dial.
    pub(crate) route_address: Option<SocketAddr>,
    thread: Option<Thread>,
}

/// The channels through which a backend's thread reports to its server.
#[derive(Clone)]
pub(crate) struct Reports {
    /// Takes a failure. It also shows that the thread runs.
    pub(crate) failed: mpsc::Sender<ServeError>,
    /// The server drains its connections when this gets a message, or has no sender left.
    pub(crate) drain: mpsc::Sender<()>,
}

impl Reports {
    pub(crate) fn fail(&self, error: ServeError) {
        let _ = self.failed.try_send(error);
        let _ = self.drain.try_send(());
    }
}

impl Drop for Reports {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = self.drain.try_send(());
        }
    }
}

/// A backend's thread. It stops when this is dropped.
struct Thread {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Thread {
    /// Calls `spawn`, and waits until its thread has sent the outcome of its start.
    async fn start<T>(
        name: &'static str,
        reports: Reports,
        spawn: impl FnOnce(Guard, Started<T>, oneshot::Receiver<()>) -> Result<(), ServeError>,
    ) -> Result<(Self, T), ServeError> {
        let ((stop, stopped), (runs, ended)) = (oneshot::channel(), oneshot::channel::<()>());
        let (started, start) = oneshot::channel();
        spawn((reports, runs), started, stopped)?;
        let thread = Self { stop, ended };
        match start.await.unwrap_or_else(|_| Err(ServeError::setting(name, "its thread ended"))) {
            Ok(parts) => Ok((thread, parts)),
            Err(error) => {
                thread.stop().await;
                Err(error)
            }
        }
    }

    async fn stop(self) {
        drop(self.stop);
        let _ = self.ended.await;
    }
}

/// A thread drops this at its end.
type Guard = (Reports, oneshot::Sender<()>);
type Started<T> = oneshot::Sender<Result<T, ServeError>>;

impl Backend {
    /// Starts the backend of a configuration. The router must have that configuration, and no node.
    pub(crate) async fn start(
        shared: &Arc<Shared>,
        config: &Config,
        monitor: &Monitor,
        reports: Reports,
    ) -> Result<Self, ServeError> {
        if let Some(node) = config.node_config()? {
            let parts = NodeParts {
                link: Link::new(Arc::clone(shared), config.cluster_name(), config.memory_budget()?),
                monitor: monitor.for_node(&node.dir),
                config: node,
                is_alone: !config.is_clustered(),
                in_memory: config.store_dir.is_none(),
                domain: config.domain.clone(),
            };
            Self::start_node(shared, parts, config, reports).await
        } else if config.is_clustered() {
            let config = config.clone();
            let run = move |guard, started, stop| {
                spawn("peers", guard, move || RoutesOnly::run(config, started, stop)).map(drop)
            };
            let (thread, (routes_only, routes)) = Thread::start("peers", reports, run).await?;
            let (routes_only, routes) = (Some(routes_only), Some(routes));
            Ok(Self { routes_only, routes, thread: Some(thread), ..Self::default() })
        } else {
            Ok(Self::default())
        }
    }

    async fn start_node(
        shared: &Arc<Shared>,
        parts: NodeParts,
        config: &Config,
        reports: Reports,
    ) -> Result<Self, ServeError> {
        let is_standalone = config.is_standalone();
        shared.with(|state| {
            let identity = state.router.identity();
            let first = [
                system_account(identity),
                enabled(identity.accounts.clone()),
                ClientEvent::CanHold,
                ClientEvent::DeferCommits,
                ClientEvent::TrafficAccount(config.system_account_name().into()),
                ClientEvent::GlobalNeedsStream(config.global_needs_stream),
            ];
            state.settings.splice(
                ..0,
                first.into_iter().chain(is_standalone.then_some(ClientEvent::Standalone)),
            );
            state.router.admit_node();
        });
        let (inspector, shared, own) =
            (parts.monitor.inspector(), Arc::clone(shared), reports.clone());
        let run = move |guard, started, stop| {
            node_threads::spawn("node", guard, move |errands| async move {
                let node = parts.run(errands, started, stop);
                shared.guests.admit_during(node).await.unwrap_or_else(|error| own.fail(error));
            })
        };
        let (thread, StartedNode { reloader, jetstream, routes }) =
            Thread::start("node", reports, run).await?;
        let limit = Instant::now() + READY_TIMEOUT;
        while routes.is_none() && !inspector.is_ready().await && Instant::now() < limit {
            sleep(Duration::from_millis(1)).await;
        }
        let node = Some((reloader, inspector));
        Ok(Self {
            node,
            jetstream: Some(jetstream),
            routes,
            thread: Some(thread),
            ..Self::default()
        })
    }

    /// Keeps a route to each other server, on the thread for connections. It takes over those of a predecessor.
    pub(crate) fn open_routes(
        &mut self,
        shared: &Arc<Shared>,
        connections: &Handle,
        predecessor: Option<Self>,
    ) {
        let Some(routes) = self.routes.take() else { return };
        self.route_address = Some(routes.address());
        self.handover = predecessor.and_then(|it| it.handover);
        if let Some(handover) = &self.handover {
            return handover.pass_to(routes);
        }
        let shared = Arc::clone(shared);
        self.handover = Some(routes.handover());
        connections.spawn(routes.run(move |route| serve_route(Arc::clone(&shared), route)));
    }

    /// Hands over the node's groups, and waits until its port and directory are free. The open routes stay.
    pub(crate) async fn stop(&mut self, shared: &Shared) {
        (self.node, self.jetstream, self.routes_only) = (None, None, None);
        if let Some(thread) = self.thread.take() {
            thread.stop().await;
        }
        shared.with(|state| {
            (state.node, state.settings) = (None, Vec::new());
            state.router.forget_node();
        });
    }
}

/// What a node's thread sends once the node has started.
struct StartedNode {
    reloader: Reloader,
    jetstream: JetStreamHandle,
    routes: Option<Routes>,
}

struct NodeParts {
    config: ServerConfig,
    link: Link,
    monitor: Monitor,
    is_alone: bool,
    in_memory: bool,
    domain: String,
}

impl NodeParts {
    /// Runs the node until `stop` completes. Returns a failure after its start.
    async fn run(
        self,
        errands: Option<Errands>,
        started: Started<StartedNode>,
        mut stop: oneshot::Receiver<()>,
    ) -> Result<(), ServeError> {
        let Self { config, link, monitor, is_alone, in_memory, domain } = self;
        let mut routes = None;
        let attach = Box::new(|transport: &mut Transport| {
            transport.serve_local(Box::new(link));
            // The port would let any local process past the NATS clients' login.
            if is_alone { transport.close_port() } else { routes = Some(transport.routes()) }
        });
        let extension = Extension {
            attach: Some(attach),
            monitor: Some(monitor),
            in_memory,
            domain: Some(domain),
            ..Extension::default()
        };
        let server = tokio::select! {
            server = start_extended(&config, extension) => server,
            _ = &mut stop => return Ok(()),
        };
        match server {
            Ok(mut server) => {
                if let Some(errands) = errands {
                    commit_with(&mut server, move |commit| errands.commit(commit));
                }
                let (reloader, jetstream) = (server.reloader(), server.jetstream());
                let _ = started.send(Ok(StartedNode { reloader, jetstream, routes }));
                server.run(async { _ = stop.await }).await?;
            }
            Err(error) => _ = started.send(Err(error.into())),
        }
        Ok(())
    }
}
