//! Turns a request to create, update or delete a stream into a meta group proposal or an error.
//!
//! Upstream: `jsClusteredStreamRequest`, `jsClusteredStreamUpdateRequest`,
//! `jsClusteredStreamDeleteRequest` and `createGroupForStream` in `server/jetstream_cluster.go`,
//! with the same order of checks.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use super::origin_check::check_against_origins;
use super::quotas::{check_budgets, over_budget};
use super::stream_check;
use crate::cluster::assignments::StreamKey;
use crate::cluster::consumer_group::group_name;
use crate::cluster::inflight::Foresight;
use crate::cluster::levels::{keep_stream_level, note_stream_level};
use crate::cluster::placement::{Field, OVER_BUDGET, Wanted, preferred, select_peers};
use crate::cluster::servers::Servers;
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::internal::sorted::sort_by_key;
use crate::subject::inboxes::sync_subject_for_stream;
use crate::wire::{
    ApiError, ClientInfo, ConsumerAssignment, GoTime, RaftGroup, StorageType, StreamAssignment,
    StreamConfig,
};

/// A client's request to create or update a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamRequest {
    /// The account and name.
    pub key: StreamKey,
    /// The requested configuration.
    pub config: StreamConfig,
    /// Whether to reject the configuration instead of adjusting it.
    pub pedantic: bool,
    /// The requesting client.
    pub client: Option<ClientInfo>,
    /// The request subject.
    pub subject: String,
}

/// The cluster state and limits on which a decision is based.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grounds<'a> {
    /// The assignments, including proposals in flight.
    pub foresight: Foresight<'a>,
    /// The members of the meta group.
    pub members: &'a [PeerId],
    /// The servers.
    pub servers: &'a Servers,
    /// The default cluster, for clients that do not name one.
    pub cluster: &'a str,
    /// The prefix of a tag in which all replicas must differ; empty disables the rule.
    pub unique_tag: &'a str,
    /// Maximum replicated assets per server; zero means unlimited.
    pub max_ha_assets: u64,
    /// The current time.
    pub now: GoTime,
}

impl<'a> Grounds<'a> {
    pub(super) const fn field(self) -> Field<'a> {
        Field {
            members: self.members,
            servers: self.servers,
            assignments: self.foresight.assignments,
            unique_tag: self.unique_tag,
            max_ha_assets: self.max_ha_assets,
        }
    }
}

/// The configured replica count, at least one.
pub(super) fn count(config: &StreamConfig) -> usize {
    usize::try_from(config.num_replicas).unwrap_or(1).max(1)
}

/// Validates a create request and returns the assignment to propose. Repeating an identical request
/// succeeds.
///
/// # Errors
/// The error that nats-server returns.
pub(crate) fn create(
    request: StreamRequest,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<StreamAssignment, ApiError> {
    let mut config = request.config;
    note_stream_level(&mut config);
    stream_check::ensure(!config.sealed, "stream configuration for create can not be sealed")?;
    let why = "stream has no mirror but does have mirror direct";
    stream_check::ensure(!config.mirror_direct || config.mirror.is_some(), why)?;
    stream_check::check(&mut config, request.pedantic)?;
    stream_check::check_schedules(&config)?;
    check_against_origins(&request.key, &mut config, request.pedantic, grounds.foresight)?;
    stream_check::check_supported(&config)?;
    let existing = grounds.foresight.stream(&request.key);
    if let Some(existing) = existing {
        keep_stream_level(&mut config, &existing.config);
        config.inherit_metadata(&existing.config);
        if existing.unsupported.is_some() || existing.config != config {
            return Err(ApiError::STREAM_NAME_EXIST);
        }
    }
    if grounds.foresight.overlaps(&request.key, &config.subjects) {
        return Err(ApiError::STREAM_SUBJECT_OVERLAP);
    }
    let (group, sync, created) = match existing {
        Some(same) => (same.group.clone(), same.sync.clone(), same.created),
        None => {
            let group = create_group(&config, request.client.as_ref(), grounds, random)?;
            check_budgets(&request.key, &config, &group.peers, grounds)?;
            (group, String::new(), grounds.now)
        }
    };
    let sync = if sync.is_empty() { sync_subject_for_stream(random).to_string() } else { sync };
    Ok(StreamAssignment {
        client: request.client,
        created,
        config,
        group,
        sync,
        subject: request.subject,
        ..StreamAssignment::default()
    })
}

/// Replaces the error of a failed placement with that of a nats-server without a cluster, if `is_single`.
pub(super) fn placement_error(
    config: &StreamConfig,
    is_single: bool,
) -> impl FnOnce(ApiError) -> ApiError + use<> {
    let (replicas, storage) = (config.num_replicas, config.storage);
    move |error| match storage {
        _ if !is_single || !error.is(&ApiError::CLUSTER_NO_PEERS) => error,
        _ if replicas > 1 => ApiError::STREAM_REPLICAS_NOT_SUPPORTED,
        _ if error.description.contains(OVER_BUDGET) => over_budget(),
        _ if !error.description.contains("insufficient storage") => error,
        StorageType::File => ApiError::STORAGE_RESOURCES_EXCEEDED,
        StorageType::Memory => ApiError::MEMORY_RESOURCES_EXCEEDED,
    }
}

/// Selects servers for a stream: in its configured cluster if it has one, otherwise in the client's
/// cluster or one of the client's alternates.
fn create_group(
    config: &StreamConfig,
    client: Option<&ClientInfo>,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<RaftGroup, ApiError> {
    let own = config.placement.as_ref().map_or("", |placement| &placement.cluster);
    let of_client = client.map_or("", |client| &client.cluster);
    let mut clusters = vec![
        [own, of_client, grounds.cluster]
            .into_iter()
            .find(|name| !name.is_empty())
            .unwrap_or_default(),
    ];
    if own.is_empty() {
        clusters.extend(client.iter().flat_map(|client| &client.alternates).map(String::as_str));
    }
    let (replicas, field) = (count(config), grounds.field());
    let mut refusal = None;
    for cluster in clusters {
        let wanted = Wanted { replicas, cluster, config, existing: &[], replaced: 0, ignored: &[] };
        match select_peers(field, wanted, random) {
            Ok(peers) => {
                return Ok(RaftGroup {
                    name: group_name("S", peers.len(), config.storage, random),
                    preferred: preferred(&peers, grounds.servers, random),
                    peers,
                    storage: config.storage,
                    cluster: cluster.into(),
                    ..RaftGroup::default()
                });
            }
            // Report the first failure: the client's own cluster is the most relevant.
            Err(why) => refusal = refusal.or(Some(why)),
        }
    }
    let why = refusal.unwrap_or_default();
    Err(ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]))
}

/// Validates an update request and returns the assignment to propose.
///
/// # Errors
/// The error that nats-server returns.
pub(crate) fn update(
    request: StreamRequest,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<StreamAssignment, ApiError> {
    let existing = grounds.foresight.stream(&request.key).ok_or(ApiError::STREAM_NOT_FOUND)?;
    if grounds.servers.all_offline(&existing.group.peers) {
        return Err(ApiError::STREAM_OFFLINE);
    }
    let mut config = request.config;
    note_stream_level(&mut config);
    stream_check::check(&mut config, request.pedantic)?;
    stream_check::check_schedules(&config)?;
    check_against_origins(&request.key, &mut config, request.pedantic, grounds.foresight)?;
    config.inherit_metadata(&existing.config);
    stream_check::check_update(&existing.config, &mut config)?;
    if grounds.foresight.overlaps(&request.key, &config.subjects) {
        return Err(ApiError::STREAM_SUBJECT_OVERLAP);
    }
    check_consumers(&request.key, &existing.config, &config, grounds)?;
    let mut group = replace(&config, existing, request.client.as_ref(), grounds, random)?;
    group.updates = group.updates.saturating_add(1);
    Ok(StreamAssignment {
        client: request.client,
        created: existing.created,
        config,
        group,
        sync: existing.sync.clone(),
        subject: request.subject,
        ..StreamAssignment::default()
    })
}

/// Checks that no consumer exceeds the stream's new consumer limits.
///
/// Upstream: `updateWithAdvisory` in `server/stream.go`, which also refuses to remove a limit while
/// any consumer has a positive value for it.
fn check_consumers(
    key: &StreamKey,
    old: &StreamConfig,
    new: &StreamConfig,
    grounds: Grounds<'_>,
) -> Result<(), ApiError> {
    let limits = &new.consumer_limits;
    if *limits == old.consumer_limits {
        return Ok(());
    }
    let exceeds = |has: i64, max: i64| max > 0 && has > max;
    let violates = |consumer: &&ConsumerAssignment| {
        exceeds(consumer.config.max_ack_pending, limits.max_ack_pending)
            || exceeds(consumer.config.inactive_threshold, limits.inactive_threshold)
    };
    let consumers = grounds.foresight.consumers(key).filter(violates);
    let mut names: Vec<&str> = consumers.map(|consumer| consumer.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    names.sort_unstable();
    let why = format!("change to limits violates consumers: {}", names.join(", "));
    Err(ApiError::STREAM_UPDATE.with(&[("err", &why)]))
}

/// Returns the group with the servers that the updated stream needs. No peer is dropped here:
/// outgoing peers are listed first, and leave once the group itself has removed them (see
/// [`RaftGroup::staying`]).
///
/// When scaling down, nats-server drops peers at once, whether or not the remaining ones have
/// caught up.
fn replace(
    config: &StreamConfig,
    existing: &StreamAssignment,
    client: Option<&ClientInfo>,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<RaftGroup, ApiError> {
    let mut group = RaftGroup { scale_up: false, preferred: None, ..existing.group.clone() };
    let scales = config.num_replicas != existing.config.num_replicas;
    let changing = group.peers.len() != count(&existing.config);
    // A move that waits for a server that may never return can be cancelled or redirected.
    let mut stay = group.staying(existing.config.num_replicas).iter();
    let waits = changing && stay.any(|peer| grounds.servers.is_lost(peer));
    let moves = config.placement != existing.config.placement
        && (config.placement.is_some() || waits && !scales);
    // Only the application knows whether the new replica of a plain group will ever apply its state.
    if moves && changing && !waits && ClientInfo::account_of(client) != crate::machine::ACCOUNT {
        let detail = format!("total peers: {}", group.peers.len());
        return Err(ApiError::STREAM_MOVE_IN_PROGRESS.with(&[("msg", &detail)]));
    }
    if moves && scales {
        return Err(ApiError::STREAM_MOVE_AND_SCALE);
    }
    if moves && config.placement.is_none() {
        let (peers, cluster) = cancel_move(config, &group, grounds, random)?;
        group.peers.retain(|peer| !peers.contains(peer));
        group.peers.extend(peers);
        group.cluster = cluster;
    } else if moves {
        let RaftGroup { mut peers, cluster, .. } = create_group(config, client, grounds, random)?;
        // A cancellation takes the first ones for those that join.
        sort_by_key(&mut peers, |peer| group.peers.contains(peer));
        group.peers.retain(|peer| !peers.contains(peer));
        group.peers.extend(peers);
        group.cluster = cluster;
    } else if scales {
        group.peers = scale(config, &group, grounds, random)?;
    } else {
        return Ok(group);
    }
    group.count_resize(&existing.group);
    Ok(group)
}

/// Selects the servers and cluster for a stream whose move waits for a lost server: those that have
/// hosted it longest, plus others from their cluster if they are too few.
fn cancel_move(
    config: &StreamConfig,
    group: &RaftGroup,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<(Vec<PeerId>, String), ApiError> {
    let reachable = group.peers.iter().filter(|peer| !grounds.servers.is_lost(peer));
    let cluster_of = |peer: &PeerId| grounds.servers.get(peer).map(|server| &server.cluster);
    let mut refusal = None;
    let mut tried = Vec::new();
    for cluster in reachable.clone().filter_map(cluster_of) {
        if tried.contains(&cluster) {
            continue;
        }
        tried.push(cluster);
        let in_it = reachable.clone().copied().filter(|peer| cluster_of(peer) == Some(cluster));
        let existing: Vec<_> = in_it.collect();
        let replicas = count(config);
        let wanted =
            Wanted { replicas, cluster, config, existing: &existing, replaced: 0, ignored: &[] };
        match select_peers(grounds.field(), wanted, random) {
            Ok(peers) => return Ok((peers, cluster.clone())),
            // Report the first failure: the stream's original cluster is the most relevant.
            Err(why) => refusal = refusal.or(Some(why)),
        }
    }
    let why = refusal.unwrap_or_default();
    Err(ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]))
}

/// Returns the peers for the new replica count, with outgoing peers first. Fit peers and those
/// that have hosted the stream longer come last, so they stay when the stream scales down.
fn scale(
    config: &StreamConfig,
    group: &RaftGroup,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<Vec<PeerId>, ApiError> {
    let (replicas, mut peers) = (count(config), group.peers.clone());
    if replicas <= peers.len() {
        grounds.servers.sort_to_keep(&mut peers, None);
        return Ok(peers);
    }
    let (cluster, existing) = (group.cluster.as_str(), &group.peers[..]);
    let wanted = Wanted { replicas, cluster, config, existing, replaced: 0, ignored: &[] };
    let chosen = select_peers(grounds.field(), wanted, random)
        .map_err(|why| ApiError::CLUSTER_NO_PEERS.with(&[("err", &why)]))?;
    let (current, new) = chosen.split_at(existing.len());
    Ok([new, current].concat())
}

/// Returns the stream's assignment with another server in place of `peer`, which leaves once the
/// group has removed it.
///
/// # Errors
/// The error that nats-server returns. Upstream: `removePeerFromStream`.
pub(super) fn replace_peer(
    existing: &StreamAssignment,
    peer: PeerId,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<StreamAssignment, ApiError> {
    let (before, config) = (&existing.group, &existing.config);
    if !before.peers.contains(&peer) {
        return Err(ApiError::CLUSTER_PEER_NOT_MEMBER);
    }
    let mut stay = before.staying(config.num_replicas).to_vec();
    let leaves_already = !stay.contains(&peer);
    let mut group = RaftGroup { scale_up: false, preferred: None, ..before.clone() };
    if !leaves_already {
        stay.retain(|other| *other != peer);
        let (replicas, cluster) = (count(config), before.cluster.as_str());
        let wanted =
            Wanted { replicas, cluster, config, existing: &stay, replaced: 0, ignored: &[peer] };
        let mut chosen =
            select_peers(grounds.field(), wanted, random).map_err(|_| ApiError::PEER_REMAP)?;
        // A server that is down could never catch up.
        if chosen.iter().skip(stay.len()).any(|new| grounds.servers.is_lost(new)) {
            return Err(ApiError::PEER_REMAP);
        }
        chosen.rotate_left(stay.len());
        group.peers.retain(|other| !chosen.contains(other));
        group.peers.extend(chosen);
        group.count_resize(before);
    }
    Ok(StreamAssignment { group, reply: String::new(), restore: None, ..existing.clone() })
}

/// Returns the removal to propose for a delete request, even if the stream is unsupported.
///
/// # Errors
/// [`ApiError::STREAM_NOT_FOUND`].
pub(crate) fn remove(
    key: &StreamKey,
    client: Option<ClientInfo>,
    foresight: Foresight<'_>,
) -> Result<StreamAssignment, ApiError> {
    let existing = foresight.stream(key).ok_or(ApiError::STREAM_NOT_FOUND)?;
    let client = client.or_else(|| existing.client.clone());
    Ok(StreamAssignment { client, restore: None, ..existing.clone() })
}
