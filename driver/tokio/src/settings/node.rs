//! Derives the arguments of the core and of the transport from a server's settings.

use jetwake::Setup;
use jetwake::config::{Config, ConfigError, GroupKind};
use jetwake::event::{ClientEvent, Event};
use jetwake::options::{ClientOptions, Options, Quotas};
use jetwake_net::internals::Security;
use jetwake_net::internals::{Bounds, TransportSettings};

use super::ServerConfig;
use super::capacity::capacity;
use super::jetstream::quotas;

/// Checks what the core checks at its start.
///
/// # Errors
/// [`ConfigError`] names the field.
pub fn check_core(server: &ServerConfig) -> Result<(), ConfigError> {
    server.core(0)?.validate().map_err(|error| server.name_field(error))
}

impl ServerConfig {
    /// Builds the core's configuration. The meta group follows the other groups.
    pub(crate) fn core(&self, seed: u64) -> Result<Config, ConfigError> {
        let mut groups = self.groups.clone();
        if let Some(jetstream) = &self.jetstream {
            groups.push(jetstream.group(self)?);
        }
        Ok(Config {
            name: self.name.clone(),
            domain: self.domain(),
            seed,
            limits: self.limits.clone(),
            timers: self.timers.clone(),
            groups,
        })
    }

    /// The node's setup, and the further events that it must handle before [`Event::Opened`]. The data
    /// directory must exist. `clients` are the options of the transport's connection for NATS clients.
    pub(crate) fn setup(&self, clients: Option<ClientOptions>) -> (Setup, Vec<Event>) {
        let mut setup = Setup::default();
        setup.options = self.options(clients);
        let mut events = Vec::new();
        if !self.accounts.is_empty() {
            events.push(Event::Client(ClientEvent::ServeAccounts(self.accounts.clone())));
        }
        if let Some(jetstream) = &self.jetstream {
            let quotas = quotas(jetstream, self.account_quotas.clone());
            if quotas != Quotas::default() {
                events.push(Event::Client(ClientEvent::Quotas(Box::new(quotas))));
            }
        }
        events.push(Event::ServersNamed(self.peers.keys().cloned().collect()));
        if self.jetstream.as_ref().is_some_and(|jetstream| jetstream.js_ack_fc_v2) {
            events.push(Event::Client(ClientEvent::LongAckSubjects(true)));
        }
        events.extend(crate::runtime::serve_only_handles(&mut setup.options));
        (setup, events)
    }

    fn options(&self, mut clients: Option<ClientOptions>) -> Options {
        let mut options = Options::default();
        options.server = capacity(self);
        // The settings have no creation time, and that of the data directory survives a restart.
        let born = self.dir.metadata().and_then(|metadata| metadata.created()).ok();
        let born = born.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        for stream in clients.iter_mut().flat_map(|clients| &mut clients.configured_streams) {
            stream.created = born.map(|since| jetwake::time::Time::ZERO + since);
        }
        options.clients = clients;
        options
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

/// Builds the transport's settings, with limits derived from the core's.
pub fn transport_settings(
    config: &ServerConfig,
    security: Security,
    seed: u64,
) -> TransportSettings {
    let usable = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let defaults = Bounds::default();
    let catchups = usable(config.limits.stream_catchups_in_flight.get());
    let message = config.limits.message.get().saturating_add(config.limits.header.get());
    let bounds = Bounds {
        peer_message: config.limits.peer_message.get(),
        request: defaults.request.max(message.saturating_mul(2)),
        // The queue must hold everything that the core's flow control windows allow in flight.
        peer_queue: catchups.saturating_add(defaults.peer_queue / 3),
        read: usable(config.limits.load.get()),
        ..defaults
    };
    TransportSettings {
        name: config.name.clone(),
        cluster: config.cluster.clone(),
        listen: config.listen.clone(),
        peers: config.peers.clone(),
        way: config.transport.clone(),
        security,
        bounds,
        seed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::nats::{NatsAccess, Service};

    #[test]
    fn the_domain_of_the_clients_is_that_of_the_streams() {
        let mut config = ServerConfig::new("n1", ":1", "data");
        let access = NatsAccess { domain: Some("hub".into()), ..NatsAccess::default() };
        config.nats_clients = Some(Service { access, streams: Vec::new(), api: true });
        assert_eq!(config.core(1).expect("valid").domain, "hub");
    }
}
