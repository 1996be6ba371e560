//! Selects the servers for a stream's replicas.
//!
//! Only servers that meet the stream's requirements are candidates. Fit servers rank first, then
//! those with the fewest replicated streams, then those with the most available storage. Ties are
//! broken randomly, from the node's seed.
//!
//! Upstream: `selectPeerGroup` and `setPreferred` in `server/jetstream_cluster.go`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;

use super::assignments::Assignments;
use super::headroom::Headroom;
use super::servers::{Rank, Server, Servers};
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::internal::sorted::{SortedSet, sort_by_key};
use crate::stream::costs::reservation;
use crate::wire::{StorageType, StreamConfig};

/// The tag that excludes a server from placement.
const EXCLUDED: &str = "!jetstream";

/// The servers to choose from, and the cluster's placement rules.
#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    /// The members of the meta group.
    pub members: &'a [PeerId],
    /// The state of those servers.
    pub servers: &'a Servers,
    /// The existing assignments.
    pub assignments: &'a Assignments,
    /// The prefix of a tag in which all replicas must differ; empty disables the rule.
    pub unique_tag: &'a str,
    /// Maximum replicated assets per server; zero means unlimited.
    pub max_ha_assets: u64,
}

/// A placement request.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// The number of replicas.
    pub replicas: usize,
    /// The target cluster.
    pub cluster: &'a str,
    /// The stream's configuration.
    pub config: &'a StreamConfig,
    /// Servers to keep; they come first in the result.
    pub existing: &'a [PeerId],
    /// The number of leading `existing` servers to ignore for the unique tag, because they leave
    /// once the others have caught up.
    pub replaced: usize,
    /// Servers that must not be chosen.
    pub ignored: &'a [PeerId],
}

/// The tags of a server whose capacity for a storage type is zero, and not only reserved.
pub(crate) const NO_MEMORY: &str = "!memory";
pub(crate) const NO_FILES: &str = "!files";

/// The reason why a server with too little room in its ledger takes no replica.
pub(crate) const OVER_BUDGET: &str = "the memory budget (max_memory) has no room";

/// The reasons why placement failed. Displays as nats-server's error text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoPlace {
    offline: bool,
    excluded: bool,
    no_storage: bool,
    over_budget: bool,
    not_unique: bool,
    other: bool,
    no_members: bool,
    tags_missing: SortedSet<String>,
    tags_excluded: SortedSet<String>,
}

impl fmt::Display for NoPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no suitable peers for placement")?;
        for (applies, reason) in [
            (self.offline, "peer offline"),
            (self.excluded, "exclude tag set"),
            (self.no_storage, "insufficient storage"),
            (self.over_budget, OVER_BUDGET),
            (self.not_unique, "server tag not unique"),
            (self.other, "miscellaneous issue"),
            (self.no_members, "jetstream not enabled in cluster"),
        ] {
            if applies {
                write!(f, ", {reason}")?;
            }
        }
        for (label, tags) in
            [("tags not matched", &self.tags_missing), ("tags excluded", &self.tags_excluded)]
        {
            if !tags.is_empty() {
                let tags: Vec<_> = tags.iter().map(|tag| format!("'{tag}'")).collect();
                write!(f, ", {label} [{}]", tags.join(", "))?;
            }
        }
        Ok(())
    }
}

/// A server that could take a replica.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    peer: PeerId,
    rank: Rank,
    available: u64,
    replicated: u64,
    streams: u64,
}

/// Selects servers for a stream's replicas, with the existing ones first.
///
/// # Errors
/// [`NoPlace`] if too few servers qualify, or too few of them are online for a quorum.
pub fn select_peers(
    field: Field<'_>,
    wanted: Wanted<'_>,
    random: &mut Random,
) -> Result<Vec<PeerId>, NoPlace> {
    if wanted.cluster.is_empty() {
        return Err(NoPlace { other: true, ..NoPlace::default() });
    }
    if wanted.existing.len() >= wanted.replicas && !wanted.existing.is_empty() {
        return Ok(wanted.existing.iter().copied().take(wanted.replicas).collect());
    }
    let mut why = NoPlace::default();
    let mut candidates = candidates(field, wanted, random, &mut why);
    let missing = wanted.replicas - wanted.existing.len();
    let online = candidates.iter().filter(|one| !field.servers.is_lost(&one.peer)).count();
    let quorum = wanted.replicas / 2 + 1;
    let too_few = candidates.len() < missing;
    if too_few || online + wanted.existing.len() < quorum {
        why.no_members = field.members.is_empty();
        why.offline |= !why.no_members && !too_few;
        return Err(why);
    }
    sort_by_key(&mut candidates, |one| (one.rank, Reverse(one.available), one.streams));
    if wanted.config.num_replicas > 1 {
        sort_by_key(&mut candidates, |one| (one.rank, one.replicated));
    }
    let chosen = candidates.iter().take(missing).map(|one| one.peer);
    Ok(wanted.existing.iter().copied().chain(chosen).collect())
}

fn candidates(
    field: Field<'_>,
    wanted: Wanted<'_>,
    random: &mut Random,
    why: &mut NoPlace,
) -> Vec<Candidate> {
    let tags = wanted.config.placement.as_ref().map_or(&[][..], |placement| &placement.tags);
    // A placement that names the unique tag explicitly overrides the uniqueness rule.
    let named = |tag: &String| tag.trim_start_matches('!').starts_with(field.unique_tag);
    let unique = if tags.iter().any(named) { "" } else { field.unique_tag };
    let mut taken: SortedSet<&str> = wanted
        .existing
        .iter()
        .skip(wanted.replaced)
        .filter_map(|peer| unique_tag(field.servers.get(peer)?, unique))
        .collect();
    // A group follows its servers if their cluster has a new name, unless its placement names the old one.
    let is_renamed = field.servers.iter().all(|(_, server)| server.cluster != wanted.cluster)
        && wanted.config.placement.as_ref().is_none_or(|placement| placement.cluster.is_empty());
    let host =
        wanted.existing.iter().chain(wanted.ignored).find_map(|peer| field.servers.get(peer));
    let cluster = host.filter(|_| is_renamed).map_or(wanted.cluster, |server| &server.cluster);
    let mut members = field.members.to_vec();
    random.shuffle(&mut members);
    // The first server with a unique tag takes it.
    sort_by_key(&mut members, |peer| field.servers.rank(peer));
    let mut found = Vec::new();
    for peer in members {
        let Some(server) = field.servers.get(&peer) else {
            why.other = true;
            continue;
        };
        if server.cluster != cluster {
            continue;
        }
        let Some(resources) = server.resources else {
            why.offline = true;
            continue;
        };
        if wanted.ignored.contains(&peer) || wanted.existing.contains(&peer) {
            continue;
        }
        if !allows(server, tags, why) {
            continue;
        }
        let (available, lack) = match wanted.config.storage {
            StorageType::Memory => (resources.memory.get(), NO_MEMORY),
            StorageType::File => (resources.disk.get(), NO_FILES),
        };
        if u64::try_from(wanted.config.max_bytes).is_ok_and(|max| max > available)
            || server.tags.iter().any(|tag| tag == lack)
        {
            why.no_storage = true;
            continue;
        }
        let fits = |room: Headroom| {
            let streams = field.assignments.streams().map(|(_, stream)| &stream.assignment);
            room.takes_streams && room.can_reserve(reservation(wanted.config), &peer, streams)
        };
        if !Headroom::reported_by(server).is_none_or(fits) {
            why.over_budget = true;
            continue;
        }
        let max = field.max_ha_assets;
        if max > 0 && resources.replicated_assets > max {
            why.other = true;
            continue;
        }
        if !unique.is_empty() && !unique_tag(server, unique).is_some_and(|tag| taken.insert(tag)) {
            why.not_unique = true;
            continue;
        }
        let (streams, replicated) = field.assignments.load(&peer);
        found.push(Candidate {
            peer,
            rank: field.servers.rank(&peer),
            available,
            replicated,
            streams,
        });
    }
    found
}

/// Whether a server has every required tag and no excluded one.
fn allows(server: &Server, tags: &[String], why: &mut NoPlace) -> bool {
    if has_tag(server, EXCLUDED) {
        why.excluded = true;
        return false;
    }
    for tag in tags {
        let (excludes, name) = match tag.strip_prefix('!') {
            Some(name) => (true, name),
            None => (false, tag.as_str()),
        };
        if has_tag(server, name) == excludes {
            let list = if excludes { &mut why.tags_excluded } else { &mut why.tags_missing };
            list.insert(name.to_string());
            return false;
        }
    }
    true
}

/// Compares tags case-insensitively, as nats-server does.
pub(crate) fn has_tag(server: &Server, tag: &str) -> bool {
    server.tags.iter().any(|one| one.eq_ignore_ascii_case(tag))
}

fn unique_tag<'a>(server: &'a Server, prefix: &str) -> Option<&'a str> {
    if prefix.is_empty() {
        return None;
    }
    server.tags.iter().map(String::as_str).find(|tag| tag.starts_with(prefix))
}

/// Picks the preferred first leader: a random one of the fittest peers.
pub fn preferred(peers: &[PeerId], servers: &Servers, random: &mut Random) -> Option<PeerId> {
    let best = peers.iter().map(|peer| servers.rank(peer)).min()?;
    let fittest: Vec<_> = peers.iter().filter(|peer| servers.rank(peer) == best).collect();
    match peers {
        [only] => Some(*only),
        _ => fittest.get(random.below(fittest.len())).map(|peer| **peer),
    }
}
