//! Validates `[nats_clients]`, and lists the streams that are served to NATS clients.

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::subject::collide;
use jetwake::wire::StreamConfig;

use super::{Settings, SettingsError, Stream, invalid_field};
use crate::transport::PeerTransport;
use crate::transport::nats::{NatsAccess, ServedStream, Service};

/// Subjects that a stream must not capture: the JetStream API, traffic between servers, and
/// replies.
const RESERVED: [&str; 5] = ["$JS.>", "$JSC.>", "$NRG.>", "$SYS.>", "_INBOX.>"];

/// Builds the service. `all` holds the cluster's streams, including those that this
/// node does not store.
pub(super) fn service(
    access: NatsAccess,
    all: &[Stream],
    settings: &Settings,
) -> Result<Service, SettingsError> {
    if access.servers.is_empty() {
        return invalid_field(
            "nats_clients.servers",
            "missing, expected URLs such as \"nats://127.0.0.1:4222\"",
        );
    }
    if access.prefix.is_some() {
        return invalid_field(
            "nats_clients.prefix",
            "not supported: client subjects have no prefix",
        );
    }
    let peer_subjects = match &settings.way {
        PeerTransport::Nats(peers) => peers.prefix.as_ref().map(|prefix| format!("{prefix}.>")),
        _ => None,
    };
    let mut streams = Vec::new();
    for stream in all {
        let StreamConfig { name, subjects, .. } = stream.unchecked()?;
        let is_it = |group: &GroupConfig| matches!(&group.kind, GroupKind::Stream(stream) if stream.name == name);
        let kept = settings.groups.iter().any(is_it);
        for subject in &subjects {
            let reserved = RESERVED.into_iter().chain(peer_subjects.as_deref());
            let overlap =
                reserved.into_iter().find(|one| collide(one.as_bytes(), subject.as_bytes()));
            if let Some(overlap) = overlap {
                return invalid_field(
                    format!("stream {name}.subjects"),
                    format!("{subject:?} overlaps the reserved subjects {overlap:?}"),
                );
            }
        }
        streams.push(ServedStream { name, subjects, kept });
    }
    // Stream lists are sorted by name, and are the same on every server.
    streams.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Service { access, streams, api: true })
}

#[cfg(test)]
mod tests {
    use super::super::RawSettings;
    use super::*;

    const FILE: &str = "name = 'n1'\nlisten = ':1'\ndir = 'd'\ninsecure_plaintext = true\n\
        peers = { n2 = 'a:1' }\nnats_clients = { servers = ['nats://here'] }\n";

    fn service(streams: &str) -> Result<Service, String> {
        let raw: RawSettings = toml::from_str(&format!("{FILE}stream = [{streams}]\n"))
            .map_err(|error| error.to_string())?;
        let settings = Settings::try_from(raw).map_err(|error| error.to_string())?;
        Ok(settings.nats_clients.expect("clients are served"))
    }

    #[test]
    fn streams_without_a_local_replica_are_served_too() {
        let both = "{ name = 'A', subjects = ['a'], servers = ['n2'] }, \
                    { name = 'B', subjects = ['b.>'] }";
        let streams = service(both).expect("valid").streams;
        let named: Vec<_> = streams.iter().map(|one| (&one.name[..], one.kept)).collect();
        assert_eq!(named, [("A", false), ("B", true)]);
    }

    #[test]
    fn a_stream_cannot_capture_reserved_subjects() {
        for subject in [">", "*.API.>", "$NRG.x", "_INBOX.>"] {
            let error = service(&format!("{{ name = 'A', subjects = ['{subject}'] }}"));
            let error = error.expect_err(subject);
            assert!(error.contains("stream A.subjects: "), "{error}");
        }
        let prefixed = "{ name = 'A', subjects = ['a.>'] }]\ntransport = 'nats'\n\
                        nats = { servers = ['nats://here'], prefix = 'a' }\npeers2 = [";
        let raw = format!("{FILE}stream = [{prefixed}]\n").replace("peers2 = []\n", "");
        let raw: RawSettings = toml::from_str(&raw).expect("valid TOML");
        let error = Settings::try_from(raw).expect_err("its peers are there").to_string();
        assert!(error.contains("overlaps the reserved subjects \"a.>\""), "{error}");
    }

    #[test]
    fn the_domain_of_the_clients_is_that_of_the_streams() {
        let file = FILE.replace("['nats://here']", "['nats://here'], domain = 'hub'");
        let raw = format!("{file}stream = [{{ name = 'A', subjects = ['a'] }}]");
        let raw: RawSettings = toml::from_str(&raw).expect("valid TOML");
        let settings = Settings::try_from(raw).expect("valid");
        assert_eq!(settings.config(1).domain, "hub");
    }

    #[test]
    fn clients_are_served_without_a_prefix() {
        let file = FILE.replace("['nats://here']", "['nats://here'], prefix = 'p'");
        let raw = format!("{file}stream = [{{ name = 'A', subjects = ['a'] }}]");
        let raw: RawSettings = toml::from_str(&raw).expect("valid TOML");
        let error = Settings::try_from(raw).expect_err("a prefix").to_string();
        assert!(error.contains("nats_clients.prefix"), "{error}");
    }
}
