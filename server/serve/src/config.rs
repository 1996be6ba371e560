//! The configuration of a server, and the checks that keep an open server from being exposed.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod callout;
pub(crate) mod cluster;
pub(crate) mod flags;
pub(crate) mod keys;
pub(crate) mod leaves;
mod node;
pub(crate) mod notes;
pub(crate) mod operator;
pub(crate) mod sharing;
pub(crate) mod websocket;

use std::collections::{BTreeMap, BTreeSet};
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jetwake::limits::Timers;
use jetwake::options::AccountOptions;
use jetwake_auth::internals::{AllowedAlgorithms, CalloutSettings, KeyKind, PublicKey};
use jetwake_router::{AccountSubjects, Limits, Role};
use jetwake_tokio::disk::KeySources;
use jetwake_tokio::internals::{DEFAULT_CLUSTER, MemoryBudget, check_core};
use jetwake_tokio::settings::{JetStream, SettingsError};

pub(crate) use self::access::{ClientTls, Credentials, Login};
use self::account::Account;
use self::cluster::Cluster;
use self::keys::FileKeys;
use self::notes::{Note, OR_NATS_DEFAULTS};
use self::operator::OperatorMode;
use crate::error::ServeError;

/// The highest `max_payload`, as in nats-server.
const MAX_PAYLOAD: usize = i32::MAX as usize;
/// The largest payload that a route takes.
const MAX_ROUTED_PAYLOAD: usize = 64 << 20;
/// The largest message that a stream takes. With its subject and framing, it fits a peer's 64 MiB.
const MAX_STORED_PAYLOAD: usize = (64 << 20) - (128 << 10);
/// The default `max_connect_line` of a server whose clients may send tokens.
const LONG_CONNECT_LINE: usize = 64 * 1024;
/// The highest `max_control_line`.
const MAX_CONTROL_LINE: usize = 1 << 20;
/// The name of the global account.
pub(crate) const GLOBAL: &str = "$G";
/// The rule for the name of an account with JetStream.
pub(crate) const ACCOUNT_NAME: &str = "expected a name of at most 64 letters, digits, '-' and '_'";

/// The configuration of a [`Server`](crate::Server). Where nats-server has a setting, the field has
/// its name and default.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The server's name, which the data directory remembers. The default is `jetwake`.
    pub server_name: String,
    /// The host to listen on for clients. The default is `127.0.0.1`.
    pub host: String,
    /// The port for clients. Zero selects a free one.
    pub port: u16,
    /// The `HOST:PORT` that a cluster announces for this server, if not the one it listens on.
    pub client_advertise: Option<String>,
    /// The `HOST:PORT` for monitoring over HTTP, if any.
    pub http: Option<String>,
    /// The data directory. Without one, all streams are in memory and end with the server.
    pub store_dir: Option<PathBuf>,
    /// The keys that encrypt the data directory, if any.
    pub encryption: Option<KeySources>,
    /// The settings of JetStream. Without them, the server has only core NATS.
    pub jetstream: Option<JetStream>,
    /// A JetStream domain that clients may name, or empty.
    pub domain: String,
    /// The other servers.
    pub cluster: Cluster,
    /// The users. Without any, every client is admitted. It may then also operate the servers, except
    /// with [`nats_defaults`](Self::nats_defaults) or if TLS verifies its certificate.
    pub logins: Vec<Login>,
    /// The accounts that have JetStream beside the global one, with their limits.
    /// Any other account that a login names has only core NATS.
    pub accounts: BTreeMap<String, Account>,
    /// The exports, imports and subject mappings of the accounts, by name. The global account is `$G`.
    pub subjects: BTreeMap<String, AccountSubjects>,
    /// The user that a client without credentials becomes.
    pub no_auth_user: Option<String>,
    /// Whether clients without credentials may use the global account while only the system
    /// account has users.
    pub open_application_account: bool,
    /// Whether the server may listen beyond loopback although clients need no credentials.
    pub insecure_no_auth: bool,
    /// Whether the server takes nats-server's defaults where its own are stricter.
    pub nats_defaults: bool,
    /// The TLS that clients must use, if any.
    pub tls: Option<ClientTls>,
    /// Whether clients may also connect without that TLS, and so without a certificate.
    pub allow_non_tls: bool,
    /// Whether a file has an empty `tls` block, which announces the TLS of a proxy.
    pub(crate) has_tls_proxy: bool,
    /// The listener for WebSocket clients, if any.
    pub websocket: Option<websocket::WebSocket>,
    /// The limits on clients.
    pub limits: Limits,
    /// The time after which a client that takes no output is disconnected.
    pub write_deadline: Duration,
    /// The time between the start of a lame duck and its first disconnection of a client.
    pub lame_duck_grace_period: Duration,
    /// Maximum duration of a lame duck.
    pub lame_duck_duration: Duration,
    /// The timers of replication, which `docs/limits.md` lists.
    pub timers: Timers,
    /// The internal limits on that page, with those of `jetstream.limits.batch`. While `message` has its
    /// default, it grows with `max_payload`.
    pub node_limits: jetwake::limits::Limits,
    /// The file that records the node's run for `jetwake replay`, if any. It is not encrypted.
    pub trace_file: Option<PathBuf>,
    /// The number of shards for the streams that clients create, each with a thread: 1 to 64. By default,
    /// it is `JETWAKE_THREADS`, or else 1.
    pub threads: Option<usize>,
    /// The memory budget of the process in bytes; zero for none. By default, it is the lower of
    /// `GOMEMLIMIT` and the limit of the process's cgroup.
    pub max_memory: Option<u64>,
    /// For the program: the file for its process ID.
    pub pid_file: Option<PathBuf>,
    /// For the program: the directory for a file with its addresses.
    pub ports_file_dir: Option<PathBuf>,
    /// For the program: the file that its log is appended to.
    pub log_file: Option<PathBuf>,
    /// For the program: the bytes at which it rotates that file; zero means never.
    pub log_size_limit: u64,
    /// For the program: maximum log files, the current one included; zero means unlimited.
    pub log_max_num: usize,
    /// For the program: whether it logs at the debug level.
    pub debug: bool,
    /// Whether a flag has set the limit `message`, even to its default.
    pub(crate) has_message_limit: bool,
    /// The port that [`set_http_port`](flags::Flags::set_http_port) has set.
    pub(crate) http_port: Option<u16>,
    /// The host that a file has named for monitoring.
    pub(crate) http_host: Option<String>,
    /// Whether the monitoring port uses the certificates of `tls`.
    pub(crate) http_has_tls: bool,
    pub(crate) keys: FileKeys,
    /// The settings of JetStream in a file that leaves it off.
    pub(crate) idle_jetstream: Option<JetStream>,
    /// The listener for leaf nodes and the hubs, if a file has any.
    pub(crate) leaves: leaves::Leaves,
    /// The name of the system account, if a file has it among its accounts.
    pub(crate) system_account: Option<String>,
    /// Whether the global account has JetStream only while it has a stream. That holds if a file has other
    /// accounts for applications, and does not list the global one.
    pub(crate) global_needs_stream: bool,
    /// Set in the view of another listener, if the standard one [reserves them](Self::reserves_operations).
    pub(crate) are_operations_reserved: bool,
    /// The limits that a file sets on the clients of accounts, by name.
    pub(crate) client_limits: BTreeMap<String, access::ClientLimits>,
    /// The service to which a file delegates logins, if any.
    pub(crate) auth_callout: Option<CalloutSettings>,
    pub(crate) algorithms: AllowedAlgorithms,
    /// Whether a file has set `authorization.timeout`.
    pub(crate) has_auth_timeout: bool,
    /// The operators of a file, whose JWTs then define all accounts and users.
    pub(crate) operator: Option<OperatorMode>,
    /// The place at which a file has listed users.
    pub(crate) users_listed: Option<String>,
    /// The file, line and full key of the settings that [`check`](Self::check) may refuse. A login is
    /// under its position.
    pub(crate) places: BTreeMap<String, String>,
    /// The lines for the log that the file and the flags have caused.
    pub(crate) notes: Vec<Note>,
}

pub(crate) fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether a text may be a JetStream domain. The empty one is none.
pub(crate) fn is_domain(text: &str) -> bool {
    !text.contains(|letter: char| {
        letter.is_whitespace() || letter.is_control() || ".*>".contains(letter)
    })
}

impl Config {
    const DEFAULT_NAME: &str = "jetwake";

    /// A single server on a free loopback port, which keeps nothing after it stops.
    pub fn in_memory() -> Self {
        Self {
            server_name: Self::DEFAULT_NAME.into(),
            host: "127.0.0.1".into(),
            port: 0,
            client_advertise: None,
            http: None,
            store_dir: None,
            encryption: None,
            jetstream: Some(JetStream::default()),
            domain: String::new(),
            cluster: Cluster::default(),
            logins: Vec::new(),
            accounts: BTreeMap::new(),
            subjects: BTreeMap::new(),
            no_auth_user: None,
            open_application_account: false,
            insecure_no_auth: false,
            nats_defaults: false,
            tls: None,
            allow_non_tls: false,
            has_tls_proxy: false,
            websocket: None,
            limits: Limits::default(),
            write_deadline: Duration::from_secs(10),
            lame_duck_grace_period: Duration::from_secs(10),
            lame_duck_duration: Duration::from_mins(2),
            timers: Timers::default(),
            node_limits: jetwake::limits::Limits::default(),
            trace_file: None,
            threads: None,
            max_memory: None,
            pid_file: None,
            ports_file_dir: None,
            log_file: None,
            log_size_limit: 0,
            log_max_num: 0,
            debug: false,
            has_message_limit: false,
            http_port: None,
            http_host: None,
            http_has_tls: false,
            keys: FileKeys::default(),
            idle_jetstream: None,
            leaves: leaves::Leaves::default(),
            system_account: None,
            global_needs_stream: false,
            are_operations_reserved: false,
            client_limits: BTreeMap::new(),
            auth_callout: None,
            algorithms: AllowedAlgorithms::default(),
            has_auth_timeout: false,
            operator: None,
            users_listed: None,
            places: BTreeMap::new(),
            notes: Vec::new(),
        }
    }

    /// A single, durable server on a free loopback port. The directory is created if it is missing.
    pub fn in_directory(dir: impl Into<PathBuf>) -> Self {
        Self { store_dir: Some(dir.into()), ..Self::in_memory() }
    }

    /// The settings of JetStream, whether it is on or off.
    pub(crate) fn jetstream_settings(&mut self) -> &mut JetStream {
        self.jetstream.as_mut().unwrap_or_else(|| self.idle_jetstream.get_or_insert_default())
    }

    /// Whether a callout service or an operator admits users.
    pub(crate) const fn has_unlisted_users(&self) -> bool {
        self.auth_callout.is_some() || self.operator.is_some()
    }

    pub(crate) const fn has_logins(&self) -> bool {
        !self.logins.is_empty() || self.has_unlisted_users()
    }

    /// Whether clients need no credentials, although no `no_auth_user` says so.
    pub(crate) fn is_open(&self) -> bool {
        let has_only_operators = self.logins.iter().all(|login| login.role == Role::System);
        !self.has_unlisted_users()
            && (self.logins.is_empty() || self.open_application_account && has_only_operators)
    }

    /// Whether only the users of the system account may operate the servers, even if there are no users.
    pub(crate) fn reserves_operations(&self) -> bool {
        self.nats_defaults
            || self.are_operations_reserved
            || self.tls.as_ref().is_some_and(ClientTls::verifies)
    }

    pub(crate) fn system_account_name(&self) -> &str {
        self.system_account.as_deref().unwrap_or("$SYS")
    }

    /// Whether other machines can connect without credentials.
    fn is_exposed(&self) -> bool {
        let verifies = self.requires_certificates();
        self.is_open() && !verifies && !is_loopback((&*self.host, 0))
    }

    /// The directory of jetwake's own files: the `store_dir`, or `jetstream/$G/_jetwake` in it. Existing
    /// data is found in either. New data goes to the second with [`nats_defaults`](Self::nats_defaults),
    /// because a container's volume may cover only `jetstream`, and beside nats-server's store or the log.
    pub(crate) fn data_dir(&self) -> Option<PathBuf> {
        let store = self.store_dir.clone()?;
        let log = self.log_file.as_ref().and_then(|it| it.canonicalize().ok());
        let has_log =
            log.zip(store.canonicalize().ok()).is_some_and(|(log, dir)| log.starts_with(dir));
        let is_shared = self.nats_defaults || has_log || store.join("jetstream").is_dir();
        Some(if is_shared && !has_data(&store) {
            store.join("jetstream/$G/_jetwake")
        } else {
            store
        })
    }

    /// Whether a server has already used the [data directory](Self::data_dir).
    pub(crate) fn has_data(&self) -> bool {
        self.data_dir().is_some_and(|dir| has_data(&dir))
    }

    /// The `max_payload` in effect.
    pub(crate) fn max_payload(&self) -> usize {
        let most = if self.is_clustered() { MAX_ROUTED_PAYLOAD } else { MAX_PAYLOAD };
        self.limits.max_payload.min(most)
    }

    /// The `max_connect_line` in effect, if `CONNECT` has a limit of its own. Upstream: `setBaselineOptions`.
    pub(crate) fn max_connect_line(&self) -> Option<usize> {
        let expects_tokens = self.has_unlisted_users() || self.algorithms.names_post_quantum();
        // A lowered `max_control_line` also applies to `CONNECT`.
        let raisable = Limits::default().max_control_line..LONG_CONNECT_LINE;
        let is_raised = expects_tokens && raisable.contains(&self.limits.max_control_line);
        self.limits.max_connect_line.or(is_raised.then_some(LONG_CONNECT_LINE))
    }

    /// The names of the accounts with JetStream, and of those without.
    pub(crate) fn account_names(&self) -> (Vec<String>, Vec<String>) {
        // The clients of a server without JetStream use that of the others.
        let is_reachable = self.jetstream.is_some() || self.is_clustered();
        let with: Vec<_> = self.accounts.keys().filter(|_| is_reachable).cloned().collect();
        let named = self.logins.iter().filter(|it| it.role != Role::System).map(|it| &it.account);
        let of_leaves =
            self.leaf_accounts().map(|(name, _)| name).filter(|_| self.operator.is_none());
        let unlisted = self.callout_accounts().into_iter().chain(of_leaves).map(String::from);
        let unlisted = unlisted.filter(|name| name != GLOBAL && name != self.system_account_name());
        let without: BTreeSet<_> = named
            .cloned()
            .chain(unlisted)
            .filter(|name| !name.is_empty() && !with.contains(name))
            .collect();
        (with, without.into_iter().collect())
    }

    /// Whether the server takes the place of a single nats-server, to which names and placements mean nothing.
    pub(crate) fn is_standalone(&self) -> bool {
        self.nats_defaults && !self.is_clustered()
    }

    pub(crate) fn cluster_name(&self) -> &str {
        self.cluster.name.as_deref().unwrap_or(DEFAULT_CLUSTER)
    }

    /// Checks the settings and reads the certificates for clients, without starting anything.
    ///
    /// # Errors
    /// [`ServeError`] names the setting.
    pub fn check(&self) -> Result<(), ServeError> {
        self.check_clients()?;
        crate::login::Gate::new(self)?;
        if let Some(node) = self.node_config()? {
            check_core(&node).map_err(SettingsError::from)?;
        }
        if let Some(mode) = &self.operator {
            self.check_operators(None)?;
            crate::operator::Books::check(mode)?;
        }
        if self.is_clustered() {
            crate::routes_only::security(self)?;
        }
        Ok(())
    }

    /// An error about a setting, with its place if it comes from a file.
    pub(crate) fn refuse(&self, name: &str, why: String) -> ServeError {
        ServeError::setting(self.places.get(name).map_or(name, String::as_str), why)
    }

    pub(crate) fn check_clients(&self) -> Result<(), ServeError> {
        self.memory_budget()?;
        let Limits { max_payload, max_control_line, max_pending, .. } = self.limits;
        let ranges = [
            ("max_payload", max_payload, MAX_PAYLOAD),
            ("max_control_line", max_control_line, MAX_CONTROL_LINE),
            ("max_connect_line", self.limits.max_connect_line.unwrap_or(1), MAX_CONTROL_LINE),
        ];
        if let Some((name, found, most)) =
            ranges.iter().find(|(_, it, most)| !(1..=*most).contains(it))
        {
            return Err(self.refuse(name, format!("found {found}, expected 1 to {most}")));
        }
        if max_pending < max_payload {
            let why = format!("found {max_pending}, expected at least max_payload, {max_payload}");
            return Err(self.refuse("max_pending", why));
        }
        if !is_domain(&self.domain) {
            let why = format!("found {:?}, expected one token of a subject", self.domain);
            return Err(self.refuse("domain", why));
        }
        if let Some(name) = self.accounts.keys().find(|it| !AccountOptions::is_valid_name(it)) {
            let why = format!("found {name:?}, {ACCOUNT_NAME}");
            return Err(ServeError::setting("accounts", why));
        }
        if self.accounts.len() > AccountOptions::MAX_COUNT {
            let why = format!("expected at most {} with JetStream", AccountOptions::MAX_COUNT);
            return Err(ServeError::setting("accounts", why));
        }
        self.sharing()?;
        self.check_callout()?;
        self.check_leaves()?;
        self.check_logins()
    }

    /// Checks the logins of a listener, and that it is not open by mistake.
    pub(crate) fn check_logins(&self) -> Result<(), ServeError> {
        let mut names = BTreeSet::new();
        for (position, Login { credentials, .. }) in self.logins.iter().enumerate() {
            let why = match credentials {
                Credentials::Token(token) if token.is_empty() => "found an empty token".into(),
                Credentials::Password { user, .. } if user.is_empty() => {
                    "found a user without a name".into()
                }
                Credentials::Nkey(key) if PublicKey::parse(KeyKind::User, key).is_none() => {
                    "found an nkey that is not a user's public key, which begins with U and is no placeholder".into()
                }
                _ if !names.insert(credentials.name()) => {
                    format!("found {:?} twice", credentials.name())
                }
                _ => continue,
            };
            let place = self.places.get(&position.to_string());
            return Err(ServeError::setting(place.map_or("authorization", String::as_str), why));
        }
        if !self.insecure_no_auth && !self.nats_defaults && self.is_exposed() {
            let why = format!(
                "{:?} is not a loopback address, and clients need no credentials: configure users, \
                 pass --insecure-no-auth, {OR_NATS_DEFAULTS}",
                self.host
            );
            return Err(ServeError::setting("host", why));
        }
        Ok(())
    }

    pub(crate) fn memory_budget(&self) -> Result<Option<MemoryBudget>, ServeError> {
        MemoryBudget::find(self.max_memory).map_err(|error| self.refuse("max_memory", error.why))
    }
}

fn has_data(dir: &Path) -> bool {
    ["format", "format.backup", "segments"].iter().any(|it| dir.join(it).exists())
}

fn is_loopback(address: impl ToSocketAddrs) -> bool {
    address.to_socket_addrs().is_ok_and(|mut all| all.all(|address| address.ip().is_loopback()))
}
