//! Administrative requests that change the servers of one stream or consumer.
//!
//! Invariant: no proposal drops a peer. Outgoing peers are listed first, and leave once the group
//! itself has removed them.
//!
//! Upstream: `jsLeaderServerStreamMoveRequest`, `jsStreamCancelMoveRequest` and
//! `jsConsumerRemapPeerRequest` in `server/jetstream_api.go`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::stream_request::{Grounds, replace_peer};
use crate::cluster::consumer_group::wanted_peers;
use crate::cluster::placement::has_tag;
use crate::cluster::servers::Servers;
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::wire::{ApiError, ConsumerAssignment, Placement, RaftGroup, StreamAssignment};

/// The member of a group with this id, or else the server with this name.
pub(super) fn peer_named(text: &str, group: &RaftGroup) -> PeerId {
    let by_id = text.as_bytes().try_into().ok().and_then(PeerId::from_wire);
    by_id.filter(|peer| group.peers.contains(peer)).unwrap_or_else(|| PeerId::from_name(text))
}

/// The group with these target members, after those of its peers that leave.
fn retarget(before: &RaftGroup, target: Vec<PeerId>) -> RaftGroup {
    let mut group = RaftGroup { scale_up: false, preferred: None, ..before.clone() };
    group.peers.retain(|peer| !target.contains(peer));
    group.peers.extend(target);
    group.count_resize(before);
    group
}

/// Moves the replica on `server`, or any if that is empty, to a server that also has `tags`.
pub(super) fn move_stream(
    existing: &StreamAssignment,
    (server, tags): (&str, Vec<String>),
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<StreamAssignment, ApiError> {
    let peer = match existing.group.staying(existing.config.num_replicas).first() {
        Some(first) if server.is_empty() => *first,
        _ => peer_named(server, &existing.group),
    };
    if !server.is_empty() && !grounds.members.contains(&peer) {
        return Err(ApiError::CLUSTER_SERVER_NOT_MEMBER);
    }
    let mut wanted = existing.clone();
    wanted.config.placement.get_or_insert_default().tags.extend(tags);
    let moved = replace_peer(&wanted, peer, grounds, random)?;
    Ok(StreamAssignment { config: existing.config.clone(), ..moved })
}

/// Returns a moving stream to the servers that it is leaving. Its placement is removed if they do
/// not satisfy it.
pub(super) fn cancel_move(
    existing: &StreamAssignment,
    servers: &Servers,
) -> Result<StreamAssignment, ApiError> {
    let (before, mut config) = (&existing.group, existing.config.clone());
    let staying = before.staying(config.num_replicas);
    let leaving = &before.peers[..before.peers.len() - staying.len()];
    // The joining servers are the first of those that stay.
    let kept = staying.get(leaving.len()..).filter(|_| !leaving.is_empty());
    let target = [leaving, kept.ok_or(ApiError::STREAM_MOVE_NOT_IN_PROGRESS)?].concat();
    let mut group = retarget(before, target);
    for server in leaving.iter().filter_map(|peer| servers.get(peer)) {
        let fits = |Placement { cluster, tags, .. }: &Placement| {
            (cluster.is_empty() || *cluster == server.cluster)
                && tags.iter().all(|tag| has_tag(server, tag))
        };
        config.placement = config.placement.filter(fits);
        group.cluster.clone_from(&server.cluster);
    }
    group.updates = group.updates.saturating_add(1);
    Ok(StreamAssignment { config, group, restore: None, ..existing.clone() })
}

/// Where a plain group was before its current move or shrinking, however often that was redirected.
#[derive(Serialize, Deserialize)]
pub(super) struct Origin {
    peers: Vec<String>,
    placement: Option<Placement>,
    /// The group's count of changes. One that did not record an origin, such as an evacuation, voids it.
    resizes: u64,
}

impl Origin {
    /// The field of the assignment's group, which earlier releases keep without reading it.
    const FIELD: &str = "jetwake_origin";

    fn of(StreamAssignment { group, config, .. }: &StreamAssignment) -> Option<Self> {
        if group.staying(config.num_replicas) == group.peers {
            let peers = group.peers.iter().map(ToString::to_string).collect();
            return Some(Self {
                peers,
                placement: config.placement.clone(),
                resizes: group.resizes,
            });
        }
        let (_, json) = group.newer.iter().find(|(name, _)| *name == Self::FIELD)?;
        serde_json::from_slice(json.as_bytes()).ok().filter(|it: &Self| it.resizes == group.resizes)
    }

    /// Passes the origin on to the assignment that replaces `before`.
    pub(super) fn record(before: &StreamAssignment, after: &mut StreamAssignment) {
        if let Some(origin) = Self::of(before) {
            after.group.newer.set(Self::FIELD, &Self { resizes: after.group.resizes, ..origin });
        }
    }

    /// Returns a plain group to its origin. A repetition has the same target.
    pub(super) fn restore(existing: &StreamAssignment) -> Result<StreamAssignment, ApiError> {
        let (before, mut config) = (&existing.group, existing.config.clone());
        let origin =
            Self::of(existing).filter(|_| before.staying(config.num_replicas) != before.peers);
        let Self { peers, placement, .. } = origin.ok_or(ApiError::STREAM_MOVE_NOT_IN_PROGRESS)?;
        (config.num_replicas, config.placement) = (peers.len() as i64, placement);
        let mut group = retarget(before, peers.iter().map(|it| peer_named(it, before)).collect());
        group.updates = group.updates.saturating_add(1);
        Ok(StreamAssignment { config, group, ..existing.clone() })
    }
}

/// Moves a consumer's replica on `peer` to another server of its stream.
pub(super) fn replace_consumer_peer(
    existing: &ConsumerAssignment,
    stream: &StreamAssignment,
    peer: &str,
    servers: &Servers,
) -> Result<ConsumerAssignment, ApiError> {
    let peer = peer_named(peer, &existing.group);
    if !existing.group.peers.contains(&peer) {
        return Err(ApiError::CLUSTER_PEER_NOT_MEMBER);
    }
    let mut target = wanted_peers(existing, &stream.config).to_vec();
    if !target.contains(&peer) {
        return Ok(existing.clone());
    }
    let free = stream.group.staying(stream.config.num_replicas).iter();
    let free = free.filter(|other| !target.contains(other) && !servers.is_lost(other));
    let free = free.min_by_key(|other| servers.rank(other));
    target.insert(0, *free.ok_or(ApiError::PEER_REMAP)?);
    target.retain(|other| *other != peer);
    Ok(ConsumerAssignment { group: retarget(&existing.group, target), ..existing.clone() })
}
