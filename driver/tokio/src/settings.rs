//! A node's settings, from a TOML file or from code.
//!
//! Most applications call [`ServerConfig::read`], which reads and validates every option of a file.
//! To configure a node in code, fill in a [`RawSettings`], which has the basic stream options, and
//! validate it with `Settings::try_from`.
//!
//! Every error names the file, the field, the value found and the value expected.
//! `docs/configuration.md` lists all keys.

mod accounts;
mod capacity;
mod error;
mod file;
mod groups;
mod jetstream;
mod limits;
#[cfg(feature = "nats")]
mod nats_clients;
mod paths;
mod server_config;
mod stream;
mod transport;
mod units;
mod validate;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupId, GroupName, PeerId};
use jetwake::limits::{Limits, Timers};
use jetwake::node::SharedGroup;
use jetwake::subject::Subject;
use serde::{Deserialize, Serialize};

use crate::client::has_port;
use crate::runtime::OWN_REQUEST;
use crate::transport::PeerTransport;
#[cfg(feature = "nats")]
use crate::transport::nats::NatsAccess;
use crate::transport::nats::Service;
use crate::transport::tls::TlsFiles;

pub use accounts::Account;
pub use error::SettingsError;
use error::invalid_field;
use file::SettingsFile;
pub use jetstream::JetStream;
use jetwake_net::internals::{Bounds, Security, TransportSettings, can_be_certified};
#[doc(hidden)]
pub use paths::resolve_path;
pub use server_config::ServerConfig;
pub use stream::RawStream;
use stream::Stream;
pub use transport::RawTransport;
#[doc(hidden)]
pub use validate::read_keys;

/// The default cluster name.
pub const DEFAULT_CLUSTER: &str = "jetwake";

/// Maximum bytes of a name, address or path.
const MAX_TEXT_BYTES: usize = 1024;

/// A node's settings before validation, with one field per TOML key. Convert them with
/// `Settings::try_from`.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RawSettings {
    /// The server's name, unique in the cluster. Required.
    pub name: Option<String>,
    /// The cluster's name. The default is [`DEFAULT_CLUSTER`].
    pub cluster: Option<String>,
    /// The address to listen on, as `HOST:PORT`. Required.
    pub listen: Option<String>,
    /// The data directory. Required.
    pub dir: Option<PathBuf>,
    /// The seed of the node's random choices, for reproducing a run. The default is random.
    pub seed: Option<u64>,
    /// The other servers' addresses, by name. An entry for this server is ignored.
    pub peers: BTreeMap<String, String>,
    /// The cluster's streams, which should be the same on every server.
    #[serde(rename = "stream")]
    pub streams: Vec<RawStream>,
    /// The transport between servers. The default is TCP.
    pub transport: Option<RawTransport>,
    /// The NATS server that carries peer traffic if `transport` is `nats`.
    #[cfg(feature = "nats")]
    pub nats: Option<NatsAccess>,
    /// The NATS server through which NATS clients reach the streams.
    #[cfg(feature = "nats")]
    pub nats_clients: Option<NatsAccess>,
    /// The CA, certificate and key files. Required unless `insecure_plaintext` is set.
    pub tls: Option<TlsFiles>,
    /// Whether to use plain TCP instead of TLS.
    pub insecure_plaintext: bool,
    /// Overrides of the default [`Timers`], by field name.
    pub timers: BTreeMap<String, Span>,
    /// Overrides of the default [`Limits`], by field name.
    pub limits: toml::Table,
}

/// A duration, written as `300ms` or `2m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Span(pub Duration);

impl TryFrom<String> for Span {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl std::str::FromStr for Span {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        humantime::parse_duration(text).map(Self).map_err(|error| {
            format!("found {text:?}, expected a duration such as \"300ms\" or \"2m\": {error}")
        })
    }
}

impl From<Span> for String {
    fn from(span: Span) -> Self {
        humantime::format_duration(span.0).to_string()
    }
}

/// A node's complete and validated settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The server's name.
    pub name: String,
    /// The cluster's name.
    pub cluster: String,
    /// The address to listen on, as `HOST:PORT`.
    pub listen: String,
    /// The data directory.
    pub dir: PathBuf,
    /// The seed of the node's random choices. If `None`, the server picks one at startup.
    pub seed: Option<u64>,
    /// The other servers' addresses, by name.
    pub peers: BTreeMap<String, String>,
    /// The Raft groups of the streams that this server stores or joins.
    pub groups: Vec<GroupConfig>,
    /// The subject for stream catchup requests, for each group that a nats-server cluster created.
    pub catchups: BTreeMap<GroupName, Subject>,
    /// Whether the node is an observer in every group, and so never starts an election.
    pub observes: bool,
    /// The transport between servers.
    pub way: PeerTransport,
    /// The service for NATS clients, if enabled.
    #[cfg(feature = "nats")]
    pub nats_clients: Option<Service>,
    /// The TLS files, or `None` for plain TCP.
    pub tls: Option<TlsFiles>,
    /// The core's limits.
    pub limits: Limits,
    /// The core's timers.
    pub timers: Timers,
}

impl TryFrom<RawSettings> for Settings {
    type Error = SettingsError;

    fn try_from(mut raw: RawSettings) -> Result<Self, SettingsError> {
        let streams = Stream::take_all(&mut raw);
        let is_idle = streams.is_empty();
        let settings = raw.with_streams(&streams)?;
        if is_idle {
            return invalid_field("stream", "missing, expected at least one stream");
        }
        Ok(settings)
    }
}

impl RawSettings {
    /// Validates everything except the streams and `nats_clients`. The result has no groups: the
    /// caller adds them.
    ///
    /// # Errors
    /// [`SettingsError`] names the field.
    pub fn without_streams(self) -> Result<Settings, SettingsError> {
        let missing = |field: &str, what: &str| {
            SettingsError::field(field, format!("missing, expected {what}"))
        };
        let way = transport::select(&self);
        let name = self.name.ok_or_else(|| missing("name", "the name of this server"))?;
        let listen =
            self.listen.ok_or_else(|| missing("listen", "an address such as 127.0.0.1:4101"))?;
        let dir = self.dir.ok_or_else(|| missing("dir", "the data directory"))?;
        let mut peers = self.peers;
        // All servers may share one peer list, which then includes this server.
        peers.remove(&name);
        let servers: Vec<String> = std::iter::once(&name).chain(peers.keys()).cloned().collect();
        let tls = security(self.tls, self.insecure_plaintext, &servers)?;
        let way = way?;
        for (peer, address) in &peers {
            check_text("peers", peer)?;
            check_address(&format!("peers.{peer}"), address)?;
        }
        if way == PeerTransport::Direct {
            check_dialable(&peers)?;
        }
        check_distinct(&servers)?;
        let cluster = self.cluster.unwrap_or_else(|| DEFAULT_CLUSTER.into());
        check_text("name", &name)?;
        check_text("cluster", &cluster)?;
        check_address("listen", &listen)?;
        Ok(Settings {
            cluster,
            seed: self.seed,
            limits: limits::limits(self.limits)?,
            timers: limits::timers(&self.timers)?,
            name,
            listen,
            dir,
            peers,
            groups: Vec::new(),
            catchups: BTreeMap::new(),
            observes: false,
            way,
            #[cfg(feature = "nats")]
            nats_clients: None,
            tls,
        })
    }
}

impl Settings {
    /// The service on a client connection, which only the `nats` feature can configure.
    pub(crate) fn client_service(&self) -> Option<&Service> {
        #[cfg(feature = "nats")]
        return self.nats_clients.as_ref();
        #[cfg(not(feature = "nats"))]
        None
    }

    /// Builds the core's configuration.
    pub fn config(&self, seed: u64) -> Config {
        let domain = self.client_service().and_then(|service| service.access.domain.clone());
        Config {
            name: self.name.clone(),
            domain: domain.unwrap_or_default(),
            seed,
            limits: self.limits.clone(),
            timers: self.timers.clone(),
            groups: self.groups.clone(),
        }
    }

    /// The groups that may have nats-servers as members.
    pub(crate) fn shared_groups(&self) -> Vec<SharedGroup> {
        let shared = |(group, config): (GroupId, &GroupConfig)| {
            let sync = self.catchups.get(&config.name).cloned();
            let has_settings = matches!(config.kind, GroupKind::Stream(_) | GroupKind::Plain);
            (sync.is_some() || !has_settings).then_some(SharedGroup { group, sync })
        };
        (0..).map(GroupId).zip(&self.groups).filter_map(shared).collect()
    }

    /// The events that the node must handle before [`Event::Opened`].
    pub(crate) fn first_events(&self) -> Vec<Event> {
        let observe = |(group, _)| {
            let request = Request::Observe { observer: true };
            Event::Request { id: OWN_REQUEST, group, request }
        };
        let observed = (0..).map(GroupId).zip(&self.groups).filter(|_| self.observes);
        let names = Event::ServersNamed(self.peers.keys().cloned().collect());
        [names].into_iter().chain(observed.map(observe)).collect()
    }

    /// Builds the transport's settings, with limits derived from the core's.
    pub fn transport(&self, security: Security, seed: u64) -> TransportSettings {
        let usable = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let defaults = Bounds::default();
        let catchups = usable(self.limits.stream_catchups_in_flight.get());
        let message = self.limits.message.get().saturating_add(self.limits.header.get());
        let bounds = Bounds {
            peer_message: self.limits.peer_message.get(),
            request: defaults.request.max(message.saturating_mul(2)),
            // The queue must hold everything that the core's flow control windows allow in flight.
            peer_queue: catchups.saturating_add(defaults.peer_queue / 3),
            read: usable(self.limits.load.get()),
            ..defaults
        };
        TransportSettings {
            name: self.name.clone(),
            cluster: self.cluster.clone(),
            listen: self.listen.clone(),
            peers: self.peers.clone(),
            way: self.way.clone(),
            security,
            bounds,
            seed,
        }
    }
}

/// Chooses between TLS and plain TCP. Plain TCP must be requested explicitly.
fn security(
    tls: Option<TlsFiles>,
    plaintext: bool,
    servers: &[String],
) -> Result<Option<TlsFiles>, SettingsError> {
    match (tls, plaintext) {
        (Some(_), true) => invalid_field("insecure_plaintext", "cannot be combined with tls"),
        (None, true) => Ok(None),
        (None, false) => invalid_field(
            "tls",
            "missing, expected ca, certificate and key (`jetwake certify` creates them), or \
             insecure_plaintext = true outside of all sections",
        ),
        (Some(files), false) => match servers.iter().find(|name| !can_be_certified(name)) {
            Some(name) => {
                invalid_field("name", format!("{name:?} is not a valid name for a certificate"))
            }
            None => Ok(Some(files)),
        },
    }
}

/// Checks that every peer has a `HOST:PORT` address.
fn check_dialable(peers: &BTreeMap<String, String>) -> Result<(), SettingsError> {
    match peers.iter().find(|(_, address)| !has_port(address)) {
        Some((peer, address)) if address.is_empty() => {
            invalid_field("peers", format!("found no address for {peer:?}, expected HOST:PORT"))
        }
        Some((peer, address)) => {
            invalid_field(format!("peers.{peer}"), format!("found {address:?}, expected HOST:PORT"))
        }
        None => Ok(()),
    }
}

/// Checks that every server has a name and a distinct peer ID.
fn check_distinct(servers: &[String]) -> Result<(), SettingsError> {
    let mut ids = BTreeMap::new();
    for name in servers {
        if name.is_empty() {
            return invalid_field("peers", "found a server without a name");
        }
        if let Some(other) = ids.insert(PeerId::from_name(name), name) {
            return invalid_field("peers", format!("{name:?} and {other:?} have the same peer id"));
        }
    }
    Ok(())
}

/// Refuses a name, address or path that later errors and log lines could not print safely.
fn check_text(field: &str, text: &str) -> Result<(), SettingsError> {
    if text.len() > MAX_TEXT_BYTES {
        invalid_field(
            field,
            format!("found {} bytes, expected at most {MAX_TEXT_BYTES}", text.len()),
        )
    } else if text.contains(char::is_control) {
        invalid_field(field, format!("found {text:?}, expected no control characters"))
    } else {
        Ok(())
    }
}

/// Like [`check_text`], and refuses a URL with credentials.
fn check_address(field: &str, address: &str) -> Result<(), SettingsError> {
    if address.contains('@') {
        return invalid_field(field, "found a URL with credentials, expected HOST:PORT");
    }
    check_text(field, address)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const FILE: &str = r#"
        name = "n1"
        listen = "127.0.0.1:4101"
        dir = "data"

        [peers]
        n2 = "127.0.0.1:4102"
        n3 = "127.0.0.1:4103"

        [tls]
        ca = "certs/ca.pem"
        certificate = "/etc/n1.pem"
        key = "certs/n1.key"

        [[stream]]
        name = "ORDERS"
        subjects = ["orders.>"]
        duplicate_window = "3s"
        max_msgs = 1000
        max_msgs_per_subject = 7
        allow_atomic = true
        subject_transform = { src = "orders.*", dest = "orders.{{partition(8,1)}}.$1" }

        [timers]
        election_min = "300ms"
        election_max = "600ms"
        heartbeat = "50ms"

        [limits]
        message = 2048
        batch_time = "5s"
    "#;

    fn read(text: &str) -> Result<Settings, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("node.toml");
        std::fs::write(&path, text).expect("a file in it");
        let settings = ServerConfig::read(&path).map(|config| config.settings);
        let folder = format!("{}/", dir.path().display());
        settings
            .map(|mut settings| {
                let inside = |path: &Path| path.strip_prefix(&folder).unwrap_or(path).to_owned();
                settings.dir = inside(&settings.dir);
                if let Some(tls) = &mut settings.tls {
                    tls.ca = inside(&tls.ca);
                }
                settings
            })
            .map_err(|error| error.to_string().replace(&folder, ""))
    }

    #[test]
    fn a_file_becomes_settings() {
        let settings = read(FILE).expect("a valid file");
        assert_eq!(settings.peers.keys().collect::<Vec<_>>(), ["n2", "n3"]);
        assert_eq!(settings.dir, Path::new("data"));
        let tls = settings.tls.expect("files of TLS");
        assert_eq!(
            (&*tls.ca, &*tls.certificate),
            ("certs/ca.pem".as_ref(), "/etc/n1.pem".as_ref())
        );
        assert_eq!(settings.timers.heartbeat, Duration::from_millis(50));
        assert_eq!(settings.timers.lost_quorum, Timers::default().lost_quorum);
        assert_eq!(settings.limits.message.get(), 2048);
        assert_eq!(settings.limits.batch_time, Duration::from_secs(5));
        assert_eq!(settings.limits.header, Limits::default().header);
        let [group] = &settings.groups[..] else { panic!("expected one group") };
        assert_eq!(group.members, ["n1", "n2", "n3"]);
        let GroupKind::Stream(stream) = &group.kind else { panic!("expected a stream") };
        assert_eq!((stream.num_replicas, stream.duplicate_window), (3, 3_000_000_000));
        let bounds = (stream.max_msgs, stream.max_bytes, stream.max_msgs_per_subject);
        assert_eq!((bounds, stream.allow_atomic), ((1000, -1, 7), true));
        let transform = stream.subject_transform.as_ref().expect("one is given");
        assert_eq!(transform.dest, "orders.{{partition(8,1)}}.$1");
    }

    #[test]
    fn all_servers_form_the_same_groups() {
        let one = read(FILE).expect("a valid file").groups;
        let text = FILE.replace("\"n1\"", "\"n2\"").replace("n2 =", "n1 =");
        assert_eq!(read(&text).expect("a valid file").groups, one);
    }

    /// Otherwise a change of `servers` would start a new group, without the stored data.
    #[test]
    fn a_groups_name_does_not_depend_on_its_members() {
        let name = |text: &str| read(text).expect("a valid file").groups[0].name.clone();
        let fewer = FILE.replace("[[stream]]", "[[stream]]\nservers = ['n1', 'n2']");
        assert_eq!(name(&fewer), name(FILE));
        assert_ne!(name(&FILE.replace("ORDERS", "OTHERS")), name(FILE));
    }

    #[test]
    fn a_server_joins_the_group_that_the_others_form() {
        let with = |more: &str| read(&FILE.replace("[[stream]]", &format!("[[stream]]\n{more}")));
        let founders = "servers = ['n2', 'n3']";
        assert_eq!(with(founders).expect("a valid file").groups, []);
        let joins = with(&format!("{founders}\njoins = true")).expect("a valid file").groups;
        assert_eq!((joins.len(), &joins[0].members[..]), (1, &["n2".into(), "n3".into()][..]));
    }

    #[test]
    fn errors_name_the_field_and_what_was_expected() {
        let cases = [
            ("name = \"n1\"", "", "name: missing"),
            ("listen", "lisen", "unknown field `lisen`"),
            ("\"300ms\"", "\"fast\"", "found \"fast\", expected a duration"),
            ("\"300ms\"", "\"700ms\"", "timers: found heartbeat 50ms, election_min 700ms"),
            ("heartbeat", "hartbeat", "timers.hartbeat: unknown, expected election_min"),
            (
                "message = 2048",
                "mesage = 2048",
                "limits.mesage: unknown, expected one of account_bytes, append",
            ),
            ("message = 2048", "message = -1", "limits.message: found -1, expected 0 or more"),
            ("message = 2048", "message = '2x'", "limits.message: found \"2x\", expected a whole"),
            ("\"5s\"", "5", "limits.batch_time: found 5, expected a duration"),
            ("127.0.0.1:4103", "there", "peers.n3: found \"there\", expected HOST:PORT"),
            ("partition(8,1)", "shard(8,1)", "stream[0].subject_transform: "),
            ("\"ORDERS\"", "\"OR.DERS\"", "stream[0].name: group name \"OR.DERS\""),
            ("[peers]", "nats_leaf = 'nats://a'\n[peers]", "nats_leaf: the leaf mode was removed"),
            (
                "[tls]",
                "[jetstream.accounts.A]\n[tls]",
                "jetstream.accounts: the leaf mode was removed",
            ),
            ("[tls]", "[tls]\nextra = 1", "config file node.toml: "),
            ("n2 =", "\"n 2\" =", "name: \"n 2\" is not a valid name for a certificate"),
            ("[[stream]]", "[[stream]]\nservers = [\"n9\"]", "stream[0].servers: \"n9\" is not"),
            ("[[stream]]", "[[stream]]\njoins = true", "stream[0].joins: this server is already"),
            (
                "\"orders.>\"",
                "'orders.*', 'orders.new'",
                "stream[0].subjects: \"orders.new\" overlaps",
            ),
            (
                "[[stream]]",
                "[[stream]]\nname = 'ALL'\nsubjects = ['*.new']\n[[stream]]",
                "stream[1].subjects: \"orders.>\" overlaps \"*.new\" of stream \"ALL\"",
            ),
        ];
        for (found, replaced, expected) in cases {
            let error = read(&FILE.replacen(found, replaced, 1)).expect_err(replaced);
            assert!(error.contains(expected), "{replaced:?} gave {error:?}");
        }
    }
}
