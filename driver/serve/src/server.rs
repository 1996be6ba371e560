//! Assembles a server: the router, a thread for the node, and a thread for the connections.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use jetwake_net::randomness;
use jetwake_net::transport::Transport;
use jetwake_net::transport::routes::Routes;
use jetwake_router::{ConnectionId, Identity, Router};
use jetwake_tokio::monitor::{Inspector, Monitor};
use jetwake_tokio::open_files;
use jetwake_tokio::server::{Extension, Reloader};
use jetwake_tokio::settings::ServerConfig;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::LOG;
use crate::config::Config;
use crate::drain::{SHUTDOWN, close_all, drain};
use crate::error::ServeError;
use crate::import::Importer;
use crate::link::Link;
use crate::listeners::{Addresses, Listeners, local_url};
use crate::login::Gate;
use crate::monitoring::Monitoring;
use crate::reload::{
    check_same_identities, check_stays_closed, enabled, needing_restart, node_events, postpone,
};
use crate::routes_only::RoutesOnly;
use crate::shared::Shared;
use crate::socket::serve_route;
use crate::socket_threads::SocketThreads;

/// Maximum time that a single server waits for its streams before it accepts clients.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// A running server. Dropping it stops the server in the background.
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    addresses: Addresses,
    started: Config,
    /// The configuration of the last reload.
    current: Mutex<Config>,
    node: Option<(Reloader, Inspector)>,
    routes_only: Option<RoutesOnly>,
    http: Option<SocketAddr>,
    monitoring: Monitoring,
    /// Dropping the sender stops the server.
    accepts: watch::Sender<bool>,
    /// Gets the node's failure, if any. It closes when all threads have finished their work.
    ended: mpsc::Receiver<ServeError>,
}

/// Runs a future on a new thread. The thread drops `guard` after everything that it has spawned.
pub(crate) fn spawn<F: Future<Output = ()>>(
    name: &str,
    guard: impl Send + 'static,
    future: impl FnOnce() -> F + Send + 'static,
) -> Result<Handle, ServeError> {
    // A busy publisher must not delay the readiness of other sockets for long.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().event_interval(15).build();
    let runtime = runtime.map_err(ServeError::io("start a runtime"))?;
    let handle = runtime.handle().clone();
    let run = move || {
        runtime.block_on(future());
        runtime.shutdown_background();
        drop(guard);
    };
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map(|_| handle)
        .map_err(ServeError::io("start a thread"))
}

/// Maximum sockets of clients, including those that are being refused or closed.
pub(crate) fn most_sockets() -> usize {
    let allowed = open_files::raise_limit();
    allowed - open_files::reserved(allowed).min(allowed / 2)
}

/// Maximum connections of clients. A few sockets remain, to tell further clients of that limit.
pub(crate) fn most_connections() -> usize {
    let sockets = most_sockets();
    sockets - sockets.div_ceil(32)
}

impl Server {
    /// Starts a server. A single server's JetStream is ready when this returns; a cluster's is once
    /// a majority runs.
    ///
    /// With [`Config::nats_defaults`], it first imports a nats-server's store in `store_dir`. That of a
    /// cluster needs all its servers, so start them concurrently.
    ///
    /// # Errors
    /// [`ServeError`] names the setting, file or address that prevents the start.
    pub async fn start(mut config: Config) -> Result<Self, ServeError> {
        let importer = Importer::prepare(&mut config, true)?;
        Self::start_with(config, importer).await
    }

    /// Boxes the future, so that the sockets' tasks are compiled with this crate's optimizations. An
    /// `async fn` and its tasks are compiled in the crate that awaits it.
    pub(crate) fn start_with(
        config: Config,
        importer: Importer,
    ) -> Pin<Box<dyn Future<Output = Result<Self, ServeError>> + Send>> {
        Box::pin(Self::assemble(config, importer))
    }

    async fn assemble(config: Config, importer: Importer) -> Result<Self, ServeError> {
        config.check_clients()?;
        let (gate, node) = (Gate::new(&config)?, config.node_config()?);
        let listeners = Listeners::bind(&config)?;
        let addresses = listeners.addresses;
        let mut identity = Identity::default();
        let id = [(); 5].map(|()| randomness::draw().to_le_bytes()).concat();
        identity.id = format!("N{}", &BASE32_NOPAD.encode(&id)[..55]);
        (identity.name, identity.domain) = (config.server_name.clone(), config.domain.clone());
        (identity.host, identity.port) = (config.host.clone(), addresses.standard.port());
        identity.cluster = if config.is_clustered() || config.cluster.name.is_some() {
            config.cluster_name().into()
        } else {
            String::new()
        };
        identity.jetstream = node.is_some();
        let (identity, limits) = addresses.describe(&config, &gate, identity)?;
        if limits.max_connections < config.limits.max_connections {
            tracing::info!(target: LOG, "the limit on open files lowers max_connections to {}", limits.max_connections);
        }
        let mut router = Router::new(identity, limits, randomness::draw());
        if node.is_none() {
            router.run_without_node();
        }
        let shared = Arc::new(Shared::new(router, gate));
        importer.attach(&shared);

        let (monitor, monitoring) = Monitoring::start(&shared, &config)?;
        let (inspector, http) = (monitor.inspector(), monitor.address());
        let ((accepts, phases), (failed, ended)) = (watch::channel(true), mpsc::channel(1));
        let (node_runs, node_ended) = oneshot::channel::<()>();
        let (mut routes, mut handles, mut routes_only) = (None, None, None);
        // Without a node, nothing else keeps the monitor's port open.
        let mut idle_monitor = None;
        if let Some(node) = node {
            let domain = config.domain.clone();
            let link =
                Link::new(Arc::clone(&shared), config.cluster_name(), config.memory_budget()?);
            let (in_memory, (started, start)) = (config.store_dir.is_none(), oneshot::channel());
            let (stop, failure) = (stopped(phases.clone()), failed.clone());
            let for_node = Arc::clone(&shared);
            spawn("node", (failed.clone(), node_runs), move || async move {
                let parts = NodeParts { config: node, link, monitor, in_memory, domain };
                if let Err(error) = for_node.guests.admit_during(parts.run(started, stop)).await {
                    let _ = failure.try_send(error);
                }
            })?;
            let Ok((reloader, found)) = start.await else {
                return Err(start_failure(failed, ended).await);
            };
            let limit = Instant::now() + READY_TIMEOUT;
            while found.is_none() && !inspector.is_ready().await && Instant::now() < limit {
                sleep(Duration::from_millis(1)).await;
            }
            (routes, handles) = (found, Some((reloader, inspector)));
        } else {
            idle_monitor = Some((monitor, node_runs));
            if config.is_clustered() {
                let ((started, start), failure) = (oneshot::channel(), failed.clone());
                let run = RoutesOnly::run(config.clone(), started, stopped(phases.clone()));
                spawn("peers", failed.clone(), move || async move {
                    let _ = run.await.map_err(|error| failure.try_send(error).is_ok());
                })?;
                let Ok(parts) = start.await else { return Err(start_failure(failed, ended).await) };
                (routes_only, routes) = Some(parts).unzip();
            }
        }
        let (for_clients, node_ended) =
            (Arc::clone(&shared), handles.is_some().then_some(node_ended));
        let for_requests = monitoring.clone();
        let sockets = (listeners, SocketThreads::start(&failed)?);
        spawn("clients", (failed, idle_monitor), move || {
            run_clients(for_clients, phases, for_requests, sockets, routes, node_ended)
        })?;
        let current = Mutex::new(config.clone());
        let server = Self {
            shared,
            addresses,
            current,
            started: config,
            node: handles,
            routes_only,
            http,
            monitoring,
            accepts,
            ended,
        };
        importer.run(server).await
    }

    /// The address that the server listens on for clients.
    pub const fn address(&self) -> SocketAddr {
        self.addresses.standard
    }

    /// The address for monitoring over HTTP, if there is one.
    pub const fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// The URL at which a client on this machine connects.
    pub fn url(&self) -> String {
        local_url(if self.shared.gate().tls.is_some() { "tls" } else { "nats" }, self.address())
    }

    /// The URL at which a WebSocket client on this machine connects, if there is a listener for it.
    pub fn websocket_url(&self) -> Option<String> {
        let has_tls = self.shared.gate().websocket.as_ref()?.gate.tls.is_some();
        Some(local_url(if has_tls { "wss" } else { "ws" }, self.addresses.websocket?))
    }

    /// The names of the settings that differ from those at the start, and that
    /// [`reload`](Self::reload) cannot apply.
    ///
    /// # Errors
    /// [`ServeError`] names an invalid setting.
    pub fn needing_restart(&self, config: &Config) -> Result<Vec<String>, ServeError> {
        needing_restart(&self.started, config)
    }

    /// Resets the changes that nats-server applies at a reload, and this server only at its next start.
    /// Returns their names.
    #[doc(hidden)]
    pub fn postpone(&self, config: &mut Config) -> Vec<&'static str> {
        postpone(&self.current.lock().unwrap_or_else(PoisonError::into_inner), config)
    }

    /// Applies new accounts, users, permissions, certificates, limits and peers. Clients that may no longer log
    /// in are disconnected, and subscriptions that are no longer allowed end. Blocks while it reads
    /// the certificates.
    ///
    /// Returns the names of the other settings that have changed, which need a restart.
    ///
    /// # Errors
    /// [`ServeError`] names the setting or file. Nothing has changed. A server that requires credentials
    /// stops doing so only if the same reload turns [`Config::insecure_no_auth`] on. As in nats-server,
    /// [`Config::no_auth_user`] can only be removed together with its user, and the system account stays.
    pub fn reload(&self, config: &Config) -> Result<Vec<String>, ServeError> {
        let old = &self.started;
        // The check for an open server must see the address that is in use.
        Config { host: old.host.clone(), ..config.clone() }.check_clients()?;
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        check_stays_closed(&current, config)?;
        check_same_identities(&current, config)?;
        let pending = self.needing_restart(config)?;
        let config = &self.addresses.reloadable(&current, config)?;
        let gate = Gate::new(config)?;
        let identity = self.shared.with(|state| state.router.identity().clone());
        let (identity, limits) = self.addresses.describe(config, &gate, identity)?;
        // Other servers may still publish to a removed account, so it keeps its limits.
        let accounts =
            current.accounts.clone().into_iter().chain(config.accounts.clone()).collect();
        let next = Config { accounts, ..config.clone() };
        let mut events = Vec::new();
        self.routes_only.iter().try_for_each(|routes| routes.reload(old, config))?;
        if let (Some((reloader, _)), Some(node)) = (&self.node, config.node_config()?) {
            if old.is_clustered() == config.is_clustered() {
                reloader.reload(&node)?;
            }
            events = node_events(&current, &next, &node, &identity);
            events.push(enabled(config.account_names().0));
        }
        for name in next.accounts.keys().filter(|it| !config.accounts.contains_key(*it)) {
            tracing::warn!(target: LOG, "account {name} has no JetStream any more: the mirrors, sources and schedules that this server leads for it wait");
        }
        *current = next;
        self.monitoring.configure(config);
        // The old users are freed after the router's lock.
        let _replaced = self.shared.with(|state| {
            state.settings.extend(events);
            let replaced = self.shared.gate.send_replace(Arc::new(gate));
            state.router.reconfigure(identity, limits);
            replaced
        });
        Ok(pending)
    }

    /// Moves the clients to other servers: stops accepting, hands over the leadership of its groups,
    /// and after the grace period disconnects the clients one by one. Returns when none is left.
    pub async fn lame_duck(&self) {
        self.accepts.send_replace(false);
        if let Some((_, inspector)) = &self.node {
            inspector.lame_duck().await;
        }
        self.shared.with(|state| state.router.enter_lame_duck());
        self.shared.route(|router| router.report_server("LAMEDUCK"));
        let Config { lame_duck_grace_period: grace, lame_duck_duration: duration, .. } =
            *self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let disconnect = async {
            sleep(grace.min(duration)).await;
            let clients = client_ids(&self.shared);
            let pause = duration.saturating_sub(grace)
                / u32::try_from(clients.len()).unwrap_or(u32::MAX).max(1);
            let start = Instant::now();
            for (id, turn) in clients.into_iter().zip(0..) {
                tokio::time::sleep_until(start + pause.min(Duration::from_secs(1)) * turn).await;
                close_client(&self.shared, id);
            }
        };
        tokio::select! {
            () = disconnect => {}
            () = no_clients(&self.shared) => {}
        }
    }

    /// Waits until the server fails, for example because its disk does. Cancel safe.
    pub async fn failure(&mut self) -> ServeError {
        let failure = self.ended.recv().await;
        failure.unwrap_or_else(|| ServeError::setting("server", "its threads have ended"))
    }

    /// Stops the server, and waits until it has released its ports and its data directory.
    ///
    /// The server first hands over its groups, responds to the requests that it has received, and writes
    /// its last messages to its clients and routes. That takes at most 15 s, and usually milliseconds.
    ///
    /// # Errors
    /// The failure that had ended the server already, if [`failure`](Self::failure) has not
    /// returned it.
    pub async fn stop(self) -> Result<(), ServeError> {
        self.shared.route(|router| router.report_server("SHUTDOWN"));
        let Self { accepts, mut ended, .. } = self;
        drop(accepts);
        let mut result = Ok(());
        while let Some(failure) = ended.recv().await {
            result = Err(failure);
        }
        result
    }
}

/// The reason why a thread has ended during the start.
async fn start_failure(
    failed: mpsc::Sender<ServeError>,
    mut ended: mpsc::Receiver<ServeError>,
) -> ServeError {
    drop(failed);
    ended.recv().await.unwrap_or_else(|| ServeError::setting("node", "its thread ended"))
}

/// Completes when the [`Server`] is stopped or dropped.
async fn stopped(mut phases: watch::Receiver<bool>) {
    while phases.changed().await.is_ok() {}
}

fn client_ids(shared: &Shared) -> Vec<ConnectionId> {
    shared.with(|state| {
        state
            .router
            .connections()
            .filter(|(_, it)| it.client().is_some())
            .map(|(id, _)| id)
            .collect()
    })
}

pub(crate) fn close_clients(shared: &Shared) {
    close_all(shared, |it| it.client().is_some());
}

fn close_client(shared: &Shared, id: ConnectionId) {
    shared.with(|state| {
        // A route may have the ID by now.
        if state.router.connection(id).is_some_and(|it| it.client().is_some()) {
            state.router.close(id, SHUTDOWN);
        }
    });
}

async fn no_clients(shared: &Shared) {
    loop {
        let emptied = shared.emptied.notified();
        if client_ids(shared).is_empty() {
            return;
        }
        emptied.await;
    }
}

struct NodeParts {
    config: ServerConfig,
    link: Link,
    monitor: Monitor,
    in_memory: bool,
    domain: String,
}

impl NodeParts {
    async fn run(
        self,
        started: oneshot::Sender<(Reloader, Option<Routes>)>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ServeError> {
        let Self { config, link, monitor, in_memory, domain } = self;
        let (is_alone, mut routes) = (config.routing.is_none(), None);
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
        };
        let mut stop = std::pin::pin!(stop);
        let server = tokio::select! {
            server = jetwake_tokio::server::Server::start_extended(&config, extension) => server?,
            () = &mut stop => return Ok(()),
        };
        let _ = started.send((server.reloader(), routes));
        Ok(server.run(stop).await?)
    }
}

/// The work of the thread for connections.
async fn run_clients(
    shared: Arc<Shared>,
    mut phases: watch::Receiver<bool>,
    monitoring: Monitoring,
    (listeners, threads): (Listeners, SocketThreads),
    routes: Option<Routes>,
    node: Option<oneshot::Receiver<()>>,
) {
    let (for_timers, for_routes) = (Arc::clone(&shared), Arc::clone(&shared));
    tokio::spawn(async move { for_timers.keep_time().await });
    if node.is_some() {
        tokio::spawn(monitoring.check_global_account());
    }
    tokio::spawn(Gate::watch_expiry(shared.gate.subscribe()));
    tokio::spawn(monitoring.answer_requests());
    if let Some(routes) = routes {
        tokio::spawn(routes.run(move |route| serve_route(Arc::clone(&for_routes), route)));
    }
    let stop = stopped(phases.clone());
    // The threads outlive the listeners, which a lame duck closes.
    let threads = Arc::new(threads);
    let (accepting, in_turn) = (Arc::clone(&shared), Arc::clone(&threads));
    tokio::spawn(async move {
        tokio::select! {
            () = listeners.accept(accepting, &in_turn) => {}
            _ = phases.wait_for(|accepts| !accepts) => {}
        }
    });
    // A stopping node still has messages for its clients.
    match node {
        Some(ended) => drop(ended.await),
        None => stop.await,
    }
    drain(&shared).await;
}
