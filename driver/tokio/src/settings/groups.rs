//! Derives a node's Raft groups from the cluster's streams.

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::ids::{GroupName, PeerId};
use jetwake::subject::{collide, is_valid_filter};
use jetwake::wire::StreamConfig;

use super::stream::Stream;
use super::{ServerConfig, SettingsError};

/// The groups of the streams that this node stores or waits to join.
pub(super) fn groups(
    streams: &[Stream],
    settings: &ServerConfig,
) -> Result<Vec<GroupConfig>, SettingsError> {
    check_distinct(streams)?;
    let mut servers: Vec<String> = settings.peers.keys().chain([&settings.name]).cloned().collect();
    servers.sort();
    let mut groups = Vec::new();
    for stream in streams {
        let members = members(stream, &servers)?;
        let is_member = members.contains(&settings.name);
        if is_member && stream.joins {
            let why = "this server is already an initial member of the stream";
            return Err(stream.error("joins", why));
        }
        if is_member || stream.joins {
            let config = stream.config(members.len())?;
            let name = group_name(&config.name).map_err(|why| stream.error("name", why))?;
            groups.push(GroupConfig { name, members, kind: GroupKind::Stream(config) });
        }
    }
    Ok(groups)
}

/// The initial members of a stream's group.
fn members(stream: &Stream, servers: &[String]) -> Result<Vec<String>, SettingsError> {
    let mut members = Vec::new();
    for entry in &stream.servers {
        // Without TLS, a server's own name may contain a comma.
        let names = if servers.contains(entry) { vec![entry.clone()] } else { split_list(entry) };
        if names.is_empty() || names.iter().any(|name| !servers.contains(name)) {
            let unknown = names.iter().find(|name| !servers.contains(name)).unwrap_or(entry);
            return Err(stream.error("servers", format!("{unknown:?} is not among the peers")));
        }
        members.extend(names);
    }
    Ok(if members.is_empty() { servers.to_vec() } else { members })
}

/// Splits a comma-separated list.
pub(super) fn split_list(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Checks that streams have distinct names and subjects. A NATS client's message would otherwise be
/// stored once for each matching subject.
fn check_distinct(streams: &[Stream]) -> Result<(), SettingsError> {
    let configs: Vec<_> = streams.iter().map(Stream::unchecked).collect::<Result<_, _>>()?;
    let mut taken: Vec<(&str, &str)> = Vec::new();
    for (place, StreamConfig { name, subjects, .. }) in configs.iter().enumerate() {
        let stream = &streams[place];
        if configs[..place].iter().any(|before| before.name == *name) {
            return Err(stream.error("name", format!("{name:?} is defined twice")));
        }
        for subject in subjects {
            if !is_valid_filter(subject.as_bytes()) {
                return Err(stream.error("subjects", format!("{subject:?} is not a valid subject")));
            }
            let overlaps =
                |(_, other): &&(&str, &str)| collide(subject.as_bytes(), other.as_bytes());
            if let Some((owner, other)) = taken.iter().find(overlaps) {
                let why = format!(
                    "{subject:?} overlaps {other:?} of stream {owner:?}, expected disjoint subjects"
                );
                return Err(stream.error("subjects", why));
            }
            taken.push((name, subject));
        }
    }
    Ok(())
}

/// Derives a group's name from its stream's name alone, so that all servers agree on it. Unlike
/// nats-server's names it omits the number of replicas, which may change at any restart.
fn group_name(stream: &str) -> Result<GroupName, String> {
    let checked = GroupName::new(stream).map_err(|error| error.to_string())?;
    let digits = PeerId::from_name(checked.as_str());
    GroupName::new(format!("S-{digits}")).map_err(|error| error.to_string())
}
