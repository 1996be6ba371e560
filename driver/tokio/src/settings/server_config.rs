//! The settings of a server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jetwake::config::GroupConfig;
use jetwake::limits::{Limits, Timers};
use jetwake::options::{AccountOptions, AccountQuota};
use jetwake_net::internals::discovery::Routing;

use super::paths::resolve_path;
use super::{JetStream, SettingsError, file};
use crate::disk::Encryption;
use crate::transport::PeerTransport;
use crate::transport::nats::{NatsAccess, Service};
use crate::transport::tls::TlsFiles;

/// The default cluster name.
pub const DEFAULT_CLUSTER: &str = "jetwake";

/// The settings of a server. A field has the name of its key in `docs/configuration.md`.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The server's name, unique in the cluster.
    pub name: String,
    /// The cluster's name. The default is `jetwake`.
    pub cluster: String,
    /// The address to listen on, as `HOST:PORT`.
    pub listen: String,
    /// The `HOST:PORT` on which to serve `/healthz` and `/metrics`, if any.
    pub http: Option<String>,
    /// The data directory.
    pub dir: PathBuf,
    /// The other servers' addresses, by name. An entry for this server is ignored.
    pub peers: BTreeMap<String, String>,
    /// The transport between servers. The default is TCP.
    pub transport: PeerTransport,
    /// The Raft groups of the file's streams that this server stores or joins.
    pub groups: Vec<GroupConfig>,
    /// The node's membership in the meta group, if clients may create streams at run time.
    pub jetstream: Option<JetStream>,
    /// The CA, certificate and key files. Required unless `insecure_plaintext` is set.
    pub tls: Option<TlsFiles>,
    /// Whether to use plain TCP without authentication.
    pub insecure_plaintext: bool,
    /// The keys of the data directory, if it is encrypted.
    pub encryption: Option<Encryption>,
    /// A login in the system account of a NATS server, in which the node answers monitoring requests.
    pub nats_system: Option<NatsAccess>,
    /// The service for the clients of a NATS server, if any.
    pub nats_clients: Option<Service>,
    /// The core's timers.
    pub timers: Timers,
    /// The core's limits.
    pub limits: Limits,
    /// The seed of the node's random choices, for reproducing a run. The default is random.
    pub seed: Option<u64>,
    /// The file that records the run for `jetwake replay`, if any. It is not encrypted.
    pub trace: Option<PathBuf>,
    /// The number of shards for the streams that clients create, each with a thread: 1 to 64. By default,
    /// it is `JETWAKE_THREADS`, or else 1.
    pub threads: Option<usize>,
    /// The memory budget of the process in bytes; zero for none. By default, it is the lower of
    /// `GOMEMLIMIT` and the limit of the process's cgroup.
    pub max_memory: Option<u64>,
    /// The routes from which `jetwake-serve` finds its peers and the members of its meta group.
    pub(crate) routing: Option<Routing>,
    /// The accounts that `jetwake-serve` has besides the global one.
    pub(crate) accounts: Vec<AccountOptions>,
    /// The further limits of those accounts, by name.
    pub(crate) account_quotas: BTreeMap<String, AccountQuota>,
}

impl ServerConfig {
    /// A server without peers or streams. It starts only once [`tls`](Self::tls) or
    /// [`insecure_plaintext`](Self::insecure_plaintext) is set.
    pub fn new(
        name: impl Into<String>,
        listen: impl Into<String>,
        dir: impl Into<PathBuf>,
    ) -> Self {
        Self {
            name: name.into(),
            cluster: DEFAULT_CLUSTER.into(),
            listen: listen.into(),
            http: None,
            dir: dir.into(),
            peers: BTreeMap::new(),
            transport: PeerTransport::Direct,
            groups: Vec::new(),
            jetstream: None,
            tls: None,
            insecure_plaintext: false,
            encryption: None,
            nats_system: None,
            nats_clients: None,
            timers: Timers::default(),
            limits: Limits::default(),
            seed: None,
            trace: None,
            threads: None,
            max_memory: None,
            routing: None,
            accounts: Vec::new(),
            account_quotas: BTreeMap::new(),
        }
    }

    /// Reads and validates a settings file. Relative paths in it start at its directory. It
    /// needs no stream, because the application may add state machines.
    ///
    /// # Errors
    /// [`SettingsError`] names the file, and the line or the field.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let path = resolve_path("config", Path::new(""), path)?;
        file::read(&path).map_err(|error| error.in_file(&path))
    }

    /// Removes this server from its peers. All servers may share one list, which then includes each.
    pub(crate) fn without_own_address(mut self) -> Self {
        self.peers.remove(&self.name);
        self
    }

    /// The JetStream domain of the NATS clients, or empty.
    pub(crate) fn domain(&self) -> String {
        self.nats_clients
            .as_ref()
            .and_then(|service| service.access.domain.clone())
            .unwrap_or_default()
    }
}

/// Makes a server find its peers and the members of its meta group through routes.
pub fn set_routing(config: &mut ServerConfig, routing: Routing) {
    config.routing = Some(routing);
}

/// Gives a server accounts besides the global one. The caller has checked their names and number.
pub fn set_accounts(
    config: &mut ServerConfig,
    accounts: Vec<AccountOptions>,
    quotas: BTreeMap<String, AccountQuota>,
) {
    config.accounts = accounts;
    config.account_quotas = quotas;
}
