//! The differences between the settings of a running server and new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

use jetwake::config::GroupKind;
use serde_json::{Value, json};

use super::{JetStream, ServerConfig};

/// Names the settings that differ in `new` and that a running server cannot change.
pub fn needing_restart(old: &ServerConfig, new: &ServerConfig) -> Vec<String> {
    let same_transport = discriminant(&old.transport) == discriminant(&new.transport);
    let clients = |config: &ServerConfig| Some(config.nats_clients.as_ref()?.access.clone());
    let differences = [
        ("cluster", old.cluster != new.cluster),
        ("listen", old.listen != new.listen),
        ("http", old.http != new.http),
        ("jetstream", meta_options(old) != meta_options(new)),
        ("nats_system", old.nats_system != new.nats_system),
        ("encryption", old.encryption != new.encryption),
        ("dir", old.dir != new.dir),
        ("seed", old.seed != new.seed),
        ("insecure_plaintext", old.tls.is_some() != new.tls.is_some()),
        ("transport", !same_transport),
        ("nats", same_transport && old.transport != new.transport),
        ("nats_clients", clients(old) != clients(new)),
    ];
    let differing = differences.into_iter().filter(|(_, differs)| *differs);
    let mut names: Vec<String> = differing.map(|(name, _)| name.into()).collect();
    names.extend(differing_keys("timers", &json!(old.timers), &json!(new.timers)));
    names.extend(differing_keys("limits", &json!(old.limits), &json!(new.limits)));
    let (old, new) = (stream_options(old), stream_options(new));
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
fn meta_options(config: &ServerConfig) -> Option<JetStream> {
    config.jetstream.clone().map(|all| JetStream { servers: Vec::new(), joins: false, ..all })
}

/// The options of each stream, by its name. The number of replicas is left out: it follows the
/// peers if `servers` is omitted, but a group that exists takes its members from its log.
fn stream_options(config: &ServerConfig) -> BTreeMap<&str, Value> {
    let streams = config.groups.iter().filter_map(|group| match &group.kind {
        GroupKind::Stream(config) => {
            let mut options = json!(config);
            options["num_replicas"].take();
            Some((config.name.as_str(), options))
        }
        _ => None,
    });
    streams.collect()
}

fn differing_keys(section: &str, old: &Value, new: &Value) -> BTreeSet<String> {
    let keys = [old, new].into_iter().filter_map(Value::as_object).flat_map(|one| one.keys());
    keys.filter(|key| old[key] != new[key]).map(|key| format!("{section}.{key}")).collect()
}
