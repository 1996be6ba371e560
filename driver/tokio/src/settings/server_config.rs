//! The complete configuration of a server, and the differences between two of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jetwake::Setup;
use jetwake::config::{Config, ConfigError, GroupKind};
use jetwake::event::{ClientEvent, Event};
use jetwake::options::{ClientOptions, Options};
use serde_json::{Value, json};

use super::{JetStream, Settings, SettingsError, SettingsFile};
use crate::transport::nats::NatsAccess;

/// The validated configuration of a server: [`Settings`], and the options that it has no field for.
///
/// `docs/configuration.md` describes the file.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The node, its peers and its streams.
    pub settings: Settings,
    /// The host and port on which to serve `/healthz` and `/metrics`, if any.
    pub http: Option<String>,
    /// The node's membership in the meta group, if clients may create streams at run time.
    pub jetstream: Option<JetStream>,
    /// A login in the system account of a NATS server, in which the node answers monitoring requests.
    pub nats_system: Option<NatsAccess>,
    /// The keys of the data directory, if it is encrypted.
    pub encryption: Option<crate::disk::Encryption>,
    /// The file that records the run for `jetwake replay`, if any. It is not encrypted.
    pub trace: Option<PathBuf>,
    /// The number of shards for the streams that clients create, each with a thread: 1 to 64. By default,
    /// it is `JETWAKE_THREADS`, or else 1.
    pub threads: Option<usize>,
    /// The memory budget of the process in bytes; zero for none. By default, it is the lower of
    /// `GOMEMLIMIT` and the limit of the process's cgroup.
    pub max_memory: Option<u64>,
    /// The routes from which `jetwake serve` finds its peers and the members of its meta group.
    #[doc(hidden)]
    pub routing: Option<jetwake_net::internals::discovery::Routing>,
}

impl From<Settings> for ServerConfig {
    fn from(settings: Settings) -> Self {
        Self {
            settings,
            http: None,
            jetstream: None,
            nats_system: None,
            encryption: None,
            trace: None,
            threads: None,
            max_memory: None,
            routing: None,
        }
    }
}

impl ServerConfig {
    /// Reads and validates a settings file. Relative paths in it start at its directory. It
    /// needs no stream, because the application may add state machines.
    ///
    /// # Errors
    /// [`SettingsError`] names the file and line, or the field.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        SettingsFile::read(&super::resolve_path("config", Path::new(""), path)?)?.validate()
    }

    /// Builds the core's configuration. The meta group follows the groups of the streams.
    pub(crate) fn core(&self, seed: u64) -> Result<Config, ConfigError> {
        let mut config = self.settings.config(seed);
        if let Some(jetstream) = &self.jetstream {
            config.groups.push(jetstream.group(&self.settings, self.routing.is_some())?);
        }
        Ok(config)
    }

    /// The node's setup, and the further events that it must handle before [`Event::Opened`]. The data
    /// directory must exist. `clients` are the options of the transport's connection for NATS clients.
    pub(crate) fn setup(&self, clients: Option<ClientOptions>) -> (Setup, Vec<Event>) {
        let mut setup = Setup::default();
        setup.options = self.options(clients);
        setup.shared = self.settings.shared_groups();
        let mut events = Vec::from_iter(self.accounts_event());
        events.extend(self.settings.first_events());
        let has_long_acks = self.jetstream.as_ref().is_some_and(|it| it.js_ack_fc_v2);
        events.extend(has_long_acks.then_some(Event::Client(ClientEvent::LongAckSubjects(true))));
        events.extend(crate::runtime::serve_only_handles(&mut setup.options));
        (setup, events)
    }

    fn options(&self, mut clients: Option<ClientOptions>) -> Options {
        let mut options = Options::default();
        options.server = self.capacity();
        // The settings have no creation time, and that of the data directory survives a restart.
        let born = self.settings.dir.metadata().and_then(|metadata| metadata.created()).ok();
        let born = born.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        for stream in clients.iter_mut().flat_map(|clients| &mut clients.configured_streams) {
            stream.created = born.map(|since| jetwake::time::Time::ZERO + since);
        }
        options.clients = clients;
        options
    }

    /// Names the settings that differ in `new` and that a running server cannot change.
    #[doc(hidden)]
    pub fn needing_restart(&self, new: &Self) -> Vec<String> {
        let (old_server, new_server) = (self, new);
        let (old, new) = (&self.settings, &new.settings);
        let same_way = std::mem::discriminant(&old.way) == std::mem::discriminant(&new.way);
        let clients = |settings: &Settings| Some(settings.client_service()?.access.clone());
        let differences = [
            ("cluster", old.cluster != new.cluster),
            ("listen", old.listen != new.listen),
            ("http", old_server.http != new_server.http),
            ("jetstream", old_server.meta_options() != new_server.meta_options()),
            ("nats_system", old_server.nats_system != new_server.nats_system),
            ("encryption", old_server.encryption != new_server.encryption),
            ("dir", old.dir != new.dir),
            ("seed", old.seed != new.seed),
            ("insecure_plaintext", old.tls.is_some() != new.tls.is_some()),
            ("transport", !same_way),
            ("nats", same_way && old.way != new.way),
            ("nats_clients", clients(old) != clients(new)),
        ];
        let differing = differences.into_iter().filter(|(_, differs)| *differs);
        let mut names: Vec<String> = differing.map(|(name, _)| name.into()).collect();
        names.extend(differing_keys("timers", &json!(old.timers), &json!(new.timers)));
        names.extend(differing_keys("limits", &json!(old.limits), &json!(new.limits)));
        let (old, new) = (old.stream_options(), new.stream_options());
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let stream = format!("stream {name}");
            match (old.get(name), new.get(name)) {
                (Some(old), Some(new)) => names.extend(differing_keys(&stream, old, new)),
                _ => names.push(stream),
            }
        }
        names
    }

    /// The options of the meta group, without its initial members: the log overrides those.
    fn meta_options(&self) -> Option<JetStream> {
        self.jetstream.clone().map(|all| JetStream { servers: Vec::new(), joins: false, ..all })
    }
}

impl Settings {
    /// The options of each stream, by its name. The number of replicas is left out: it follows the
    /// peers if `servers` is omitted, but a group that exists takes its members from its log.
    fn stream_options(&self) -> BTreeMap<&str, Value> {
        let streams = self.groups.iter().filter_map(|group| match &group.kind {
            GroupKind::Stream(config) => {
                let mut options = json!(config);
                options["num_replicas"].take();
                Some((config.name.as_str(), options))
            }
            _ => None,
        });
        streams.collect()
    }

    /// Renames the field of an error from the core to its name in a settings file.
    pub(crate) fn name_field(&self, mut error: ConfigError) -> ConfigError {
        let renamed = || {
            let (place, field) = error.field.strip_prefix("groups[")?.split_once(']')?;
            let key = if field == ".members" { ".servers" } else { field };
            let Some(group) = self.groups.get(place.parse::<usize>().ok()?) else {
                let is_cluster = field == ".kind.cluster";
                return Some(if is_cluster { "cluster".into() } else { format!("jetstream{key}") });
            };
            let GroupKind::Stream(stream) = &group.kind else { return None };
            Some(format!("stream {}{}", stream.name, key.trim_start_matches(".kind")))
        };
        if let Some(field) = renamed() {
            error.field = field;
        }
        error
    }
}

fn differing_keys(section: &str, old: &Value, new: &Value) -> BTreeSet<String> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(|one| one.keys());
    keys.filter(|key| old[key] != new[key]).map(|key| format!("{section}.{key}")).collect()
}
