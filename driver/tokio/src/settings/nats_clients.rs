//! Validates `[nats_clients]`, and lists the streams that are served to NATS clients.

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::subject::collide;
use jetwake::wire::StreamConfig;

use super::stream::Stream;
use super::{ServerConfig, SettingsError, invalid_field};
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
    settings: &ServerConfig,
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
    let peer_subjects = match &settings.transport {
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
