//! Assembles a server: the router, its backend, and a thread for the connections.

mod reloading;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use jetwake_monitor::internals::Monitor;
use jetwake_net::internals::randomness;
use jetwake_router::{Connection, ConnectionId, Identity, Leaf, Router};
use jetwake_tokio::embed::JetStreamHandle;
use jetwake_tokio::internals::open_files;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use crate::LOG;
use crate::backend::{Backend, Reports};
use crate::callout::Services;
use crate::config::Config;
use crate::drain::{SHUTDOWN, close_all, drain};
use crate::error::ServeError;
use crate::import::Importer;
use crate::listeners::{Addresses, Listeners, local_url};
use crate::login::Gate;
use crate::monitoring::Monitoring;
use crate::operator::Authority;
use crate::remotes;
use crate::shared::Shared;
use crate::socket_threads::SocketThreads;

/// A running server. Dropping it stops the server in the background.
pub struct Server {
    pub(crate) shared: Arc<Shared>,
    addresses: Addresses,
    /// The configuration with which the backend has started.
    started: Config,
    /// The configuration of the last reload.
    current: Mutex<Config>,
    backend: Backend,
    http: Option<SocketAddr>,
    monitor: Arc<Monitor>,
    monitoring: Monitoring,
    /// The thread for connections.
    connections: Handle,
    accepts: watch::Sender<bool>,
    /// See [`Reports`]. The server itself does not keep `ended` open.
    drain: mpsc::Sender<()>,
    failed: mpsc::WeakSender<ServeError>,
    /// Gets the node's failure, if any. It closes when all threads have finished their work.
    ended: mpsc::Receiver<ServeError>,
}

type Compiled<'a, T> = jetwake_net::internals::Compiled<'a, Result<T, ServeError>>;

/// Runs a future on a new thread. The thread drops `guard` after everything that it has spawned.
pub(crate) fn spawn<F: Future<Output = ()>>(
    name: &str,
    guard: impl Send + 'static,
    future: impl FnOnce() -> F + Send + 'static,
) -> Result<Handle, ServeError> {
    let runtime = new_runtime()?;
    let handle = runtime.handle().clone();
    let run = move || {
        runtime.block_on(future());
        runtime.shutdown_background();
        drop(guard);
    };
    start_thread(name, run).map(|()| handle)
}

pub(crate) fn new_runtime() -> Result<Runtime, ServeError> {
    // A busy publisher must not delay the readiness of other sockets for long.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().event_interval(15).build();
    runtime.map_err(ServeError::io("start a runtime"))
}

pub(crate) fn start_thread(
    name: &str,
    run: impl FnOnce() + Send + 'static,
) -> Result<(), ServeError> {
    let started = std::thread::Builder::new().name(name.into()).spawn(run);
    started.map(drop).map_err(ServeError::io("start a thread"))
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

    pub(crate) fn start_with(config: Config, importer: Importer) -> Compiled<'static, Self> {
        Box::pin(Self::assemble(config, importer))
    }

    async fn assemble(config: Config, importer: Importer) -> Result<Self, ServeError> {
        config.check_clients()?;
        let gate = Gate::new(&config)?;
        config.node_config()?;
        let listeners = Listeners::bind(&config)?;
        let addresses = listeners.addresses;
        let mut identity = Identity::default();
        let id = [(); 5].map(|()| randomness::draw().to_le_bytes()).concat();
        let (callouts, authority) = (Services::new(&config)?, Authority::open(&config)?);
        identity.id = match &callouts {
            Some(services) => services.server_id(),
            None => format!("N{}", &BASE32_NOPAD.encode(&id)[..55]),
        };
        (identity.name, identity.domain) = (config.server_name.clone(), config.domain.clone());
        (identity.host, identity.port) = (config.host.clone(), addresses.standard.port());
        identity.jetstream = config.jetstream.is_some();
        let (identity, limits) = addresses.describe(&config, &gate, identity)?;
        if limits.max_connections < config.limits.max_connections {
            tracing::info!(target: LOG, "the limit on open files lowers max_connections to {}", limits.max_connections);
        }
        let mut router = Router::new(identity, limits, randomness::draw());
        router.run_without_node();
        let shared = Arc::new(Shared::new(router, gate, callouts, authority));
        importer.attach(&shared);

        let (monitor, monitoring) = Monitoring::start(&shared, &config)?;
        if let Some(rules) = config.account_rules()? {
            shared.route(|router| rules.apply(router));
        }
        publish_accounts(&shared, &config, &monitoring);
        let ((accepts, accepting), monitor) = (watch::channel(true), Arc::new(monitor));
        let ((failed, ended), (drain, drained)) = (mpsc::channel(1), mpsc::channel(1));
        let reports = Reports { failed: failed.clone(), drain: drain.clone() };
        let mut backend = Backend::start(&shared, &config, &monitor, reports).await?;
        let (for_clients, for_requests) = (Arc::clone(&shared), monitoring.clone());
        let sockets = (listeners, SocketThreads::start(&failed)?);
        let connections = spawn("clients", (Arc::clone(&monitor), failed.clone()), move || {
            run_clients(for_clients, accepting, for_requests, sockets, drained)
        })?;
        if let Some(authority) = shared.authority.clone() {
            connections.spawn(authority.run(Arc::clone(&shared)));
        }
        backend.open_routes(&shared, &connections, None);
        if backend.node.is_some() {
            connections.spawn(monitoring.check_global_account());
        }
        let mut server = Self {
            shared,
            addresses,
            current: Mutex::new(config.clone()),
            started: config,
            backend,
            http: monitor.address(),
            monitor,
            monitoring,
            connections,
            accepts,
            drain,
            failed: failed.downgrade(),
            ended,
        };
        drop(failed);
        match importer.run(&mut server).await {
            Ok(()) => Ok(server),
            Err(failure) => server.stop().await.and(Err(failure)),
        }
    }

    fn current(&self) -> MutexGuard<'_, Config> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The address that the server listens on for clients.
    pub const fn address(&self) -> SocketAddr {
        self.addresses.standard
    }

    /// The address for monitoring over HTTP, if there is one.
    pub const fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// The URL of the monitoring pages, if there are any.
    pub fn http_url(&self) -> Option<String> {
        let scheme = if self.started.http_has_tls { "https" } else { "http" };
        Some(format!("{scheme}://{}", self.http?))
    }

    /// The URL at which a server on this machine reaches this one, if it is in a cluster.
    pub fn route_url(&self) -> Option<String> {
        Some(local_url("nats", self.backend.route_address?))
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

    /// The URL at which a leaf node on this machine connects, if there is a listener for it.
    pub fn leaf_url(&self) -> Option<String> {
        let has_tls = self.shared.gate().leaves.standard.as_ref()?.tls.is_some();
        Some(local_url(if has_tls { "tls" } else { "nats" }, self.addresses.leaves?))
    }

    /// The handle that creates, publishes to and consumes the streams of the global account, without a
    /// connection or a login. It shares the streams and consumers with that account's NATS clients.
    ///
    /// Returns `None` while JetStream is off. A handle ends when the server stops or turns JetStream off.
    ///
    /// ```
    /// use jetwake::wire::{AckPolicy, ConsumerConfig, StreamConfig};
    /// use jetwake_serve::{Config, Server};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// let server = Server::start(Config::in_memory()).await?;
    /// let jetstream = server.jetstream().ok_or("JetStream is off")?;
    /// jetstream.create_stream(&StreamConfig::new("JOBS", ["jobs.>".into()])).await?;
    /// let config = ConsumerConfig {
    ///     durable_name: "worker".into(),
    ///     ack_policy: AckPolicy::Explicit,
    ///     ..ConsumerConfig::default()
    /// };
    /// let worker = jetstream.create_consumer("JOBS", &config).await?;
    ///
    /// let client = async_nats::connect(server.url()).await?;
    /// client.request("jobs.resize", "cat.png".into()).await?;
    /// let delivery = worker.receive().await?;
    /// assert_eq!(delivery.message.payload, "cat.png");
    /// worker.ack(&delivery).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn jetstream(&self) -> Option<JetStreamHandle> {
        self.backend.jetstream.clone()
    }

    /// Moves the clients to other servers: stops accepting, hands over the leadership of its groups,
    /// and after the grace period disconnects the clients one by one. Returns when none is left.
    pub async fn lame_duck(&self) {
        self.accepts.send_replace(false);
        if let Some((_, inspector)) = &self.backend.node {
            inspector.lame_duck().await;
        }
        self.shared.with(|state| state.router.enter_lame_duck());
        self.shared.route(|router| router.report_server("LAMEDUCK"));
        let Config { lame_duck_grace_period: grace, lame_duck_duration: duration, .. } =
            *self.current();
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
        self.ended.recv().await.unwrap_or_else(threads_ended)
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
        let Self { accepts, backend, drain, monitor, mut ended, .. } = self;
        drop((accepts, backend, drain, monitor));
        let mut result = Ok(());
        while let Some(failure) = ended.recv().await {
            result = Err(failure);
        }
        result
    }
}

/// In operator mode, gives the accounts to a router whose backend is about to start.
fn publish_accounts(shared: &Shared, config: &Config, monitoring: &Monitoring) {
    if let Some(authority) = &shared.authority {
        let mut office = authority.office();
        office.roster.configure(config, monitoring);
        authority.publish(shared, &mut office);
    }
}

fn threads_ended() -> ServeError {
    ServeError::setting("server", "its threads have ended")
}

/// Whether a connection is that of a client or a leaf node. One to a hub stays for as long as those do.
fn is_outside_client(connection: &Connection) -> bool {
    connection.client().is_some_and(|client| !client.is_internal())
        && !connection.leaf().is_some_and(Leaf::is_dialled)
}

fn client_ids(shared: &Shared) -> Vec<ConnectionId> {
    shared.with(|state| {
        state
            .router
            .connections()
            .filter(|(_, connection)| is_outside_client(connection))
            .map(|(id, _)| id)
            .collect()
    })
}

pub(crate) fn close_clients(shared: &Shared) {
    close_all(shared, is_outside_client);
}

fn close_client(shared: &Shared, id: ConnectionId) {
    shared.with(|state| {
        // A route may have the ID by now.
        if state.router.connection(id).is_some_and(is_outside_client) {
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

/// The work of the thread for connections.
async fn run_clients(
    shared: Arc<Shared>,
    mut accepts: watch::Receiver<bool>,
    monitoring: Monitoring,
    (listeners, threads): (Listeners, SocketThreads),
    mut drained: mpsc::Receiver<()>,
) {
    let for_timers = Arc::clone(&shared);
    tokio::spawn(async move { for_timers.keep_time().await });
    tokio::spawn(Gate::watch_expiry(shared.gate.subscribe()));
    tokio::spawn(monitoring.answer_requests());
    tokio::spawn(remotes::supervise(Arc::clone(&shared), accepts.clone()));
    // The threads outlive the listeners, which a lame duck closes.
    let threads = Arc::new(threads);
    let (accepting, in_turn) = (Arc::clone(&shared), Arc::clone(&threads));
    tokio::spawn(async move {
        tokio::select! {
            () = listeners.accept(accepting, &in_turn) => {}
            _ = accepts.wait_for(|accepts| !accepts) => {}
        }
    });
    // A stopping node still has messages for its clients.
    drained.recv().await;
    drain(&shared).await;
}
