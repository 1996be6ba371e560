//! Assembles a node from its settings: the core, the disk, the transport and the event loop.
//!
//! A server that can reload its peers and certificates:
//!
//! ```no_run
//! use jetwake_tokio::server::Server;
//! use jetwake_tokio::settings::ServerConfig;
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let path = "n1.toml".as_ref();
//! let server = Server::start_with(&ServerConfig::read(path)?, None).await?;
//! let reloader = server.reloader();
//! // At any time, also from another thread while the server runs:
//! let need_restart = reloader.reload(&ServerConfig::read(path)?)?;
//! server.run(std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```

mod capacity;
pub(crate) mod extension;
mod forming;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jetwake::command::Command;
use jetwake::config::ConfigError;
use jetwake::event::{Event, Opened};
use jetwake::ids::{ByteCount, GroupId, GroupName};
use jetwake::memory::MemoryDisk;
use jetwake::node::{Node, Setup};
use jetwake::trace::Start;
use jetwake::wire::StorageType;
use jetwake_disk::internals::{Owner, ServerDisk};
use jetwake_monitor::internals::{About, Monitor};
use jetwake_net::internals::{Bounds, Compiled, Inbound, Security, Transport, TransportSettings};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};

use self::extension::{Extension, observe, shared_groups};
use crate::client::META_GROUP;
use crate::clock::Clock;
use crate::disk::{Disk, DiskError};
use crate::embed::{Hub, JetStreamHandle, StreamHandle};
use crate::memory_budget::{MemoryBudget, PROCESS_BYTES};
use crate::runtime::backend::Backend;
use crate::runtime::{Runtime, RuntimeError, Storage};
use crate::settings::ServerConfig;
use crate::settings::changes::needing_restart;
use crate::settings::check::check;
use crate::settings::node::transport_settings;
use crate::trace_file::TraceFile;
use crate::transport::tls::TlsError;
use crate::transport::{PeerTransport, TransportError};
use crate::{LOG, open_files, randomness};

/// An error that prevents a node from starting or from reloading its settings.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The core rejected its configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The certificates or the key are unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node cannot listen on its address, or cannot connect to its NATS server.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The process's limit on open files is too low.
    #[error(
        "the system allows {allowed} open files, expected {expected} and one for each client: raise the hard \
         limit (`ulimit -Hn`)"
    )]
    OpenFiles {
        /// The limit.
        allowed: usize,
        /// The number of files that the node needs for its groups and peers, without clients.
        expected: usize,
    },
    /// The trace file cannot be created.
    #[error("trace {}: {why}", .path.display())]
    Trace {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        why: std::io::Error,
    },
}

/// A node that is ready to run.
pub struct Server(StorageServer<Disk>);

/// Like a [`Server`], from [`start_with_storage`](crate::embed::Builder::start_with_storage).
pub struct StorageServer<S> {
    runtime: Runtime<S>,
    inbound: mpsc::Receiver<Inbound>,
    disk: mpsc::UnboundedReceiver<Event>,
    /// Weak, so that the channel closes when the disk's threads exit.
    events: mpsc::WeakUnboundedSender<Event>,
    address: SocketAddr,
    reloader: Reloader,
}

impl Server {
    /// Opens the data directory, starts listening, and passes the stored state to the core. If
    /// `trace` is set, the run is recorded in that file.
    ///
    /// Converting a directory of the previous format can take long. Dropping the future abandons
    /// the start, and the process may then exit. If it does not, the directory stays locked until
    /// the conversion ends.
    ///
    /// # Errors
    /// [`StartError`] names the field, file or address that prevents the start.
    pub async fn start_with(
        config: &ServerConfig,
        trace: Option<&Path>,
    ) -> Result<Self, StartError> {
        let mut config = config.clone().without_own_address();
        check(&config)?;
        config.trace = trace.map(Path::to_owned).or(config.trace);
        Self::compiled(config, Hub::default(), Extension::default()).await
    }

    pub(crate) fn compiled(
        server: ServerConfig,
        hub: Hub,
        extension: Extension<'_>,
    ) -> Compiled<'_, Result<Self, StartError>> {
        Box::pin(
            async move { StorageServer::assemble(&server, hub, extension, None).await.map(Self) },
        )
    }

    /// The address that the node listens on.
    pub const fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// Returns a handle that publishes to and reads a stream while the server
    /// runs. The stream may be one that a client creates later.
    pub fn stream(&self, name: &str) -> StreamHandle {
        self.0.stream(name)
    }

    /// Returns a handle that creates streams and consumers while the server runs. It needs
    /// [`ServerConfig::jetstream`], but no NATS server.
    pub fn jetstream(&self) -> JetStreamHandle {
        self.0.jetstream()
    }

    /// Returns a handle that applies new settings while the server runs.
    pub fn reloader(&self) -> Reloader {
        self.0.reloader.clone()
    }

    /// Runs the node until `stop` completes, and then transfers the leadership of the groups that it
    /// leads. Dropping the future instead stops the node abruptly, like a crash.
    ///
    /// # Errors
    /// [`RuntimeError`] if the storage or the transport has stopped, or the settings conflict with
    /// a created stream.
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), RuntimeError> {
        let (stopping, stopped) = oneshot::channel();
        let mut running = self.run_until(stopped);
        tokio::select! {
            biased;
            () = stop => drop(stopping),
            ended = &mut running => return ended,
        }
        running.await
    }

    fn run_until(self, stop: oneshot::Receiver<()>) -> Compiled<'static, Result<(), RuntimeError>> {
        Box::pin(self.0.run(async { stop.await.unwrap_or(()) }))
    }
}

impl<S: Storage> StorageServer<S> {
    /// Assembles every kind of server. `own` is an application's storage, with its events.
    pub(crate) async fn assemble(
        server: &ServerConfig,
        hub: Hub,
        Extension { attach, monitor, in_memory, domain, catchups, observes }: Extension<'_>,
        own: Option<(S, mpsc::UnboundedReceiver<Event>)>,
    ) -> Result<Self, StartError> {
        let seed = server.seed.unwrap_or_else(randomness::draw);
        let security = load_security(server)?.unwrap_or(Security::Plaintext);
        if let Err(error) = check_certificate(server, &security) {
            tracing::error!(target: LOG, "the peers will refuse this node: {error}");
        }
        let shards = crate::runtime::threads::shard_count(server.threads)?;
        let budget = MemoryBudget::find(server.max_memory)?;
        let mut config = server.core(seed)?;
        config.domain = domain.unwrap_or(config.domain);
        if let PeerTransport::Nats(access) = &server.transport {
            let limits =
                jetwake_net::internals::nats::fit_limits(access, &server.name, config.limits).await;
            config.limits = limits.map_err(TransportError::from)?;
        }
        // The node starts last, but invalid settings must leave the disk untouched.
        config.validate().map_err(|error| server.name_field(error))?;
        let create =
            |path: PathBuf| TraceFile::create(&path).map_err(|why| StartError::Trace { path, why });
        let mut observer = server.trace.clone().map(create).transpose()?;
        let names: Vec<GroupName> = config.groups.iter().map(|group| group.name.clone()).collect();
        let mut transport = transport_settings(server, security, seed);
        fit_queues(&mut transport.bounds, budget);
        if own.is_none() {
            transport.bounds.clients = max_clients(&transport, names.len())?;
        }
        let (events, mut disk_events) = mpsc::unbounded_channel();
        let weak = events.downgrade();
        // Before the disk is opened, so that health checks get a 503 while the node reads it.
        let is_monitored = server.http.is_some() || server.nats_system.is_some();
        let start_monitor = || Monitor::start(server.http.as_deref(), &server.dir, about(server));
        let monitor = monitor.map(Ok).or_else(|| is_monitored.then(start_monitor)).transpose()?;
        let (mut disk, mut opened) = if let Some((storage, results)) = own {
            disk_events = results;
            (Backend::Own(storage), Vec::new())
        } else if in_memory {
            let mut disk = Box::new(MemoryDisk::new());
            let opened =
                (0..).map(GroupId).zip(&names).map(|(id, name)| disk.open(id, name)).collect();
            (Backend::Memory(disk, events), opened)
        } else {
            // Sending fails only after the loop has ended, when events no longer matter.
            let (mut disk, opened) =
                open_disk(server, names, move |it| drop(events.send(it))).await?;
            disk.separate_memory()?;
            monitor.iter().for_each(|monitor| monitor.observe(&mut disk));
            (Backend::Disk(Box::new(disk)), opened)
        };
        let discovery = forming::start(server, &mut opened)?;
        let (mut transport, inbound) = Transport::start_with(transport, discovery).await?;
        if let Some(service) = &server.nats_clients {
            transport.connect_nats_clients(service.clone()).await?;
        }
        let has_listener = attach.is_some();
        attach.into_iter().for_each(|attach| attach(&mut transport));
        if let Some((access, monitor)) = server.nats_system.clone().zip(monitor.as_ref()) {
            let connected = monitor.inspector().serve_system_account(&mut transport, access).await;
            connected
                .inspect_err(|_| tracing::error!(target: LOG, "nats_system cannot connect"))?;
        }
        let address = transport.address();
        let ((mut setup, mut events), clock) =
            (server.setup(transport.client_options()), Clock::start());
        setup.shared = shared_groups(&server.groups, &catchups);
        if observes {
            events.extend(observe(&server.groups));
        }
        let offered = setup.options.server.as_ref().filter(|_| matches!(disk, Backend::Disk(_)));
        let capacity = offered.map(|it| capacity::CapacityWatch::start(server, it, weak.clone()));
        let reloader = Reloader {
            started: Arc::new(server.clone()),
            transport: transport.reloader(),
            capacity: capacity.filter(|_| has_listener),
        };
        if let Some(MemoryBudget { bytes, source }) = budget {
            tracing::info!(target: LOG, "the memory budget is {} MiB, from {source}", bytes >> 20);
            apply_budget(&mut setup, budget);
        }
        setup.sharding.count = shards;
        if shards > 1 && server.jetstream.is_some() {
            tracing::info!(target: LOG, "streams run in {shards} shards");
        }
        if let Some(resident) = resident_messages() {
            setup.options.resident_messages = resident;
        }
        setup.disk = disk.features();
        if let Backend::Disk(disk) = &disk {
            events.insert(0, Event::Generations(disk.generations()));
        }
        if let Backend::Own(own) = &mut disk {
            for (group, name) in
                (0..).map(GroupId).zip(config.groups.iter().map(|it| it.name.clone()))
            {
                own.perform(Command::OpenGroup { group, name, storage: StorageType::File });
            }
        }
        let now = clock.now();
        if let Some(observer) = &mut observer {
            observer.start(Start { now, config: config.clone(), setup: setup.clone() });
        }
        let node = Node::start(now, config, &setup)?;
        let mut runtime =
            Runtime::new(node, clock, transport, disk, (events, opened), observer, hub);
        runtime.monitor = monitor;
        Ok(Self { runtime, inbound, disk: disk_events, events: weak, address, reloader })
    }

    /// See [`Server::stream`].
    pub fn stream(&self, name: &str) -> StreamHandle {
        self.runtime.hub.stream(name)
    }

    /// See [`Server::jetstream`].
    pub fn jetstream(&self) -> JetStreamHandle {
        JetStreamHandle(self.runtime.hub.handle(META_GROUP))
    }

    /// Runs the node until `stop` completes.
    ///
    /// # Errors
    /// Those of [`Server::run`].
    pub async fn run(self, stop: impl Future<Output = ()>) -> Result<(), RuntimeError> {
        self.runtime.run(self.inbound, self.disk, stop).await
    }
}

/// Fits the queues for each peer and client, and that of the event loop, to the memory budget.
fn fit_queues(bounds: &mut Bounds, budget: Option<MemoryBudget>) {
    /// A batch takes up to two read buffers, and the node may hold it for a further turn.
    const BATCH_BYTES: u64 = 4 * (256 << 10);
    for bytes in [&mut bounds.peer_queue, &mut bounds.client_bytes] {
        *bytes = MemoryBudget::fit_queue(budget, *bytes as u64) as usize;
    }
    let bytes =
        MemoryBudget::fit_queue(budget, (bounds.batches as u64).saturating_mul(BATCH_BYTES));
    bounds.batches = (bytes / BATCH_BYTES).max(4) as usize;
}

/// Passes the memory budget to the node, and fits its backlog to that.
fn apply_budget(setup: &mut Setup, budget: Option<MemoryBudget>) {
    setup.memory_budget = budget.map(|it| ByteCount::new(it.bytes));
    setup.process_memory = ByteCount::new(PROCESS_BYTES);
    if let Some(clients) = &mut setup.options.clients {
        clients.backlog = ByteCount::new(MemoryBudget::fit_queue(budget, clients.backlog.get()));
    }
}

/// Describes a server without a listener for NATS clients.
fn about(server: &ServerConfig) -> About {
    let host = server.listen.rsplit_once(':').map_or("", |(host, _)| host).into();
    let domain = server.domain();
    let tags = server.jetstream.iter().flat_map(|it| it.tags.clone()).collect();
    let (name, cluster) = (server.name.clone(), server.cluster.clone());
    let store_dir = server.dir.display().to_string();
    About { id: name.clone(), name, cluster, host, domain, tags, store_dir, ..About::default() }
}

/// The number of messages whose index each stream keeps in memory, if the environment sets it.
fn resident_messages() -> Option<u64> {
    const NAME: &str = "JETWAKE_RESIDENT_MESSAGES";
    std::env::var_os(NAME).filter(|text| !text.is_empty()).and_then(|text| {
        let number = text.to_str().and_then(|text| text.parse().ok());
        if number.is_none() {
            tracing::warn!(target: LOG, "{NAME} is {text:?}, and is ignored: expected a number");
        }
        number
    })
}

/// Opens the disk on a thread that nothing waits for, unlike those of `spawn_blocking`. The disk
/// survives an exit at any point.
async fn open_disk(
    server: &ServerConfig,
    names: Vec<GroupName>,
    report: impl Fn(Event) + Send + Sync + 'static,
) -> Result<(Disk, Vec<Opened>), DiskError> {
    let encryption = server.encryption.clone();
    let ((done, opened), dir) = (oneshot::channel(), &server.dir);
    let (path, name) = (dir.clone(), server.name.clone());
    // Servers that were added at run time are not in the settings.
    let may_have_grown = server.routing.is_some()
        || names.iter().any(|name| name.as_str() == crate::embed::DIRECTORY_GROUP);
    let alone =
        server.transport == PeerTransport::Direct && server.peers.is_empty() && !may_have_grown;
    let open = move || {
        let owner = Owner { name: &name, alone };
        drop(done.send(Disk::open_with(&path, Some(owner), encryption.as_ref(), &names, report)));
    };
    let failed = |error| DiskError::Io { file: dir.to_owned(), error };
    std::thread::Builder::new().name("disk-open".into()).spawn(open).map_err(failed)?;
    opened.await.map_err(|_| failed(std::io::Error::other("a disk thread exited unexpectedly")))?
}

/// Applies new peers and certificates to a running [`Server`].
#[derive(Clone)]
pub struct Reloader {
    started: Arc<ServerConfig>,
    transport: jetwake_net::internals::Reloader,
    /// Only a server with its own listener reloads its capacity.
    capacity: Option<capacity::CapacityWatch>,
}

impl Reloader {
    /// Applies the peers of `config`, and reads its certificate files again. Leadership and the
    /// members of groups do not change. Blocks while it reads the files.
    ///
    /// Returns the names of the other settings that differ from those at the start, such as
    /// `listen` or `timers.heartbeat`. They take effect only at a restart.
    ///
    /// # Errors
    /// The certificates cannot be used, or `config` is another server's. Nothing has changed.
    pub fn reload(&self, config: &ServerConfig) -> Result<Vec<String>, StartError> {
        let old = &*self.started;
        let new = &config.clone().without_own_address();
        if new.name != old.name {
            let why = format!("found {:?}, but this server runs as {:?}", new.name, old.name);
            return Err(ConfigError { field: "name".into(), why }.into());
        }
        let security = load_security(new)?;
        security.iter().try_for_each(|security| check_certificate(new, security))?;
        // Only a server with routes turns TLS on or off while it runs.
        if new.routing.is_some() || old.tls.is_some() && security.is_some() {
            self.transport.set_security(security.unwrap_or(Security::Plaintext));
        }
        if let Some(routing) = new.routing.clone() {
            self.transport.set_cluster(&new.cluster);
            self.transport.set_routing(routing);
        } else if std::mem::discriminant(&old.transport) == std::mem::discriminant(&new.transport) {
            // Peers behind a NATS server have no addresses to dial.
            self.transport.set_peers(new.peers.clone());
        }
        self.capacity.iter().for_each(|capacity| capacity.reload(new));
        Ok(needing_restart(old, new))
    }
}

fn load_security(server: &ServerConfig) -> Result<Option<Security>, TlsError> {
    let files = server.tls.as_ref();
    files.map(|files| Security::load_for(files, server.routing.as_ref())).transpose()
}

/// Checks that the certificate is this server's, if there are peers that verify it.
fn check_certificate(server: &ServerConfig, security: &Security) -> Result<(), TlsError> {
    let peers: Vec<String> = server.peers.keys().cloned().collect();
    let is_unchecked = server.routing.as_ref().map_or(peers.is_empty(), |it| it.certifies_hosts);
    if server.transport != PeerTransport::Direct || is_unchecked {
        return Ok(());
    }
    security.check_server(&server.name, &peers)
}

/// The configured maximum number of clients, reduced to fit the limit on open files.
fn max_clients(settings: &TransportSettings, groups: usize) -> Result<usize, StartError> {
    let (allowed, wanted) = (open_files::raise_limit(), settings.bounds.clients);
    let expected = open_files::without_clients(allowed, groups, settings.peers.len());
    let capacity = allowed.saturating_sub(expected);
    if capacity == 0 {
        return Err(StartError::OpenFiles { allowed, expected });
    }
    if capacity < wanted {
        tracing::warn!(
            target: LOG, "the system allows {allowed} open files: the cluster port accepts at most {capacity} clients instead of {wanted}"
        );
    }
    Ok(wanted.min(capacity))
}
