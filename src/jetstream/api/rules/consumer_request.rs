//! Turns a request to create or update a consumer into a meta group proposal or an error.
//!
//! Upstream: `jsClusteredConsumerRequest` in `server/jetstream_cluster.go`, with the same order of
//! checks.

use alloc::string::String;
use alloc::vec::Vec;

use super::consumer_check::{self, ConsumerBounds, filters_collide};
use crate::cluster::assignments::StreamKey;
use crate::cluster::configs::filters;
use crate::cluster::consumer_group::{create_group_for_consumer, replicas, token};
use crate::cluster::headroom::Headroom;
use crate::cluster::inflight::Foresight;
use crate::cluster::levels::{keep_consumer_level, note_consumer_level};
use crate::cluster::placement::preferred;
use crate::cluster::servers::Servers;
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::internal::sorted::sort_by_key;
use crate::wire::{
    AckPolicy, ApiError, ClientInfo, ConsumerAssignment, ConsumerConfig, DeliverPolicy, GoTime,
    RaftGroup, RetentionPolicy, StreamAssignment, StreamConfig,
};

/// Whether a request creates a consumer, updates it, or does either.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Action {
    /// Create the consumer, or update it if it exists.
    #[default]
    CreateOrUpdate,
    /// Create the consumer. Repeating an identical request succeeds.
    Create,
    /// Update an existing consumer.
    Update,
}

/// A client's request to create or update a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRequest {
    /// The stream.
    pub stream: StreamKey,
    /// The requested configuration.
    pub config: ConsumerConfig,
    /// Whether to create or update the consumer.
    pub action: Action,
    /// Whether to reject the configuration instead of adjusting it.
    pub pedantic: bool,
    /// The requesting client.
    pub client: Option<ClientInfo>,
    /// The request subject.
    pub subject: String,
    /// The reply subject.
    pub reply: String,
}

/// The cluster state and limits on which a decision is based.
#[derive(Clone, Copy, Debug)]
pub struct Grounds<'a> {
    /// The assignments, including proposals in flight.
    pub foresight: Foresight<'a>,
    /// The servers.
    pub servers: &'a Servers,
    /// The limits of the server and the account.
    pub bounds: ConsumerBounds,
    /// Maximum replicated assets per server; zero means unlimited.
    pub max_ha_assets: u64,
    /// The leader of the consumer if it exists, and otherwise of its stream; `None` if unknown.
    pub leader: Option<PeerId>,
    /// Whether a client is subscribed to the existing consumer's deliver subject.
    pub bound: bool,
    /// The current time.
    pub now: GoTime,
}

/// Validates a request and returns the assignment to propose.
///
/// Linear in the number of the stream's consumers if that number is limited or the stream is a work
/// queue.
///
/// # Errors
/// The error that nats-server returns.
pub fn decide(
    request: ConsumerRequest,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    decide_within(request, grounds, usize::MAX, random)
}

/// Like [`decide`], for nodes that allow a consumer `max_pending` unacknowledged messages.
pub(super) fn decide_within(
    request: ConsumerRequest,
    grounds: Grounds<'_>,
    max_pending: usize,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    let key = request.stream.clone();
    let stream = grounds.foresight.stream(&key).ok_or(ApiError::STREAM_NOT_FOUND)?;
    let mut config = request.config.clone();
    prepare_sourcing(&mut config, &stream.config, random);
    let limits = grounds.bounds;
    consumer_check::set_defaults(&mut config, &stream.config, limits, request.pedantic)?;
    consumer_check::check(&config, &stream.config, limits)?;
    let named = if config.name.is_empty() { &config.durable_name } else { &config.name }.clone();
    let existing = grounds.foresight.consumer(&key, &named).filter(|_| !named.is_empty());
    let before = existing.map(|existing| &existing.config);
    consumer_check::lower_limits(&mut config, before, max_pending, request.pedantic)?;
    if request.action != Action::Update && existing.is_none() && !config.serves_origin_link() {
        check_count(&key, &stream.config, grounds)?;
    }
    match existing {
        Some(existing) => change(request, config, existing, stream, grounds, random),
        None if request.action == Action::Update => Err(ApiError::CONSUMER_DOES_NOT_EXIST),
        None => create(request, config, named, stream, grounds, random),
    }
}

/// Adjusts the request of a mirror or source, which always uses the same name. A stream that removes
/// consumed messages gets a durable consumer, which keeps them until they are copied.
fn prepare_sourcing(config: &mut ConsumerConfig, stream: &StreamConfig, random: &mut Random) {
    if !(config.direct && config.sourcing()) || config.name.is_empty() {
        return;
    }
    if stream.retention == RetentionPolicy::Limits {
        config.name = alloc::format!("{}-{}", config.name, token(random));
    } else {
        (config.direct, config.ack_policy) = (false, AckPolicy::FlowControl);
        (config.ack_wait, config.max_deliver, config.inactive_threshold) = (0, 0, 0);
        config.durable_name.clone_from(&config.name);
    }
}

/// Enforces the consumer limit. Updates skip this check, and consumers that serve mirrors and
/// sources are not counted.
fn check_count(
    key: &StreamKey,
    stream: &StreamConfig,
    grounds: Grounds<'_>,
) -> Result<(), ApiError> {
    // A stream keeps its consumers when its limit is lowered, so a backup may have more.
    let of_stream = if stream.restore_id().is_some() { 0 } else { stream.max_consumers };
    let of_account = grounds.bounds.max_consumers;
    let max = match of_stream <= 0 || (1..of_stream).contains(&of_account) {
        true => of_account,
        false => of_stream,
    };
    let counts =
        |one: &&ConsumerAssignment| one.unsupported.is_none() && !one.config.serves_origin_link();
    let count = || grounds.foresight.consumers(key).filter(counts).count();
    match usize::try_from(max) {
        Ok(max @ 1..) if count() >= max => Err(ApiError::MAXIMUM_CONSUMERS_LIMIT),
        _ => Ok(()),
    }
}

fn create(
    request: ConsumerRequest,
    config: ConsumerConfig,
    named: String,
    stream: &StreamAssignment,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    let key = request.stream.clone();
    let new = place(request, config, named, stream, grounds, random)?;
    check_assets(&new.group, grounds)?;
    check_work_queue(&key, &new.name, &new.config, &stream.config, grounds)?;
    Ok(new)
}

/// Selects the servers of a new consumer, and its name if it has none.
pub(super) fn place(
    request: ConsumerRequest,
    mut config: ConsumerConfig,
    named: String,
    stream: &StreamAssignment,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    // For an unnamed consumer nats-server keeps the client's API level, and may then be unable to
    // run it.
    note_consumer_level(&mut config);
    let mut group =
        create_group_for_consumer(&config, &stream.config, &stream.group, grounds.servers, random)
            .ok_or(ApiError::INSUFFICIENT_RESOURCES)?;
    // The stream's leader is the first to have each message.
    let of_stream = stream.group.staying(stream.config.num_replicas);
    let leader = grounds
        .leader
        .filter(|leader| of_stream.contains(leader) && grounds.servers.is_fit(leader));
    if let (Some(leader), [only]) = (leader, &mut group.peers[..]) {
        *only = leader;
    }
    let leader = leader.filter(|leader| group.peers.contains(leader));
    let group = RaftGroup {
        preferred: leader.or_else(|| preferred(&group.peers, grounds.servers, random)),
        cluster: stream.group.cluster.clone(),
        ..group
    };
    let name = match named.is_empty() {
        false => named,
        true => unused_name(&request.stream, grounds, random),
    };
    Ok(ConsumerAssignment {
        client: request.client,
        created: grounds.now,
        name,
        stream: request.stream.name,
        config,
        group,
        subject: request.subject,
        reply: request.reply,
        ..ConsumerAssignment::default()
    })
}

/// Generates an unused name for an ephemeral consumer.
fn unused_name(key: &StreamKey, grounds: Grounds<'_>, random: &mut Random) -> String {
    loop {
        let name = token(random);
        if grounds.foresight.consumer(key, &name).is_none() {
            return name;
        }
    }
}

fn check_assets(group: &RaftGroup, grounds: Grounds<'_>) -> Result<(), ApiError> {
    let mut rooms =
        group.peers.iter().filter_map(|peer| Headroom::reported_by(grounds.servers.get(peer)?));
    if rooms.any(|room| !room.takes_consumers) {
        return Err(super::quotas::over_budget());
    }
    let max = grounds.max_ha_assets;
    let full = |peer: &PeerId| {
        let resources = grounds.servers.get(peer).and_then(|server| server.resources);
        resources.is_some_and(|resources| resources.replicated_assets > max)
    };
    match max > 0 && group.peers.len() > 1 && group.peers.iter().any(full) {
        true => Err(ApiError::INSUFFICIENT_RESOURCES),
        false => Ok(()),
    }
}

/// Checks that each message of a work queue goes to only one consumer.
fn check_work_queue(
    key: &StreamKey,
    name: &str,
    config: &ConsumerConfig,
    stream: &StreamConfig,
    grounds: Grounds<'_>,
) -> Result<(), ApiError> {
    if stream.retention != RetentionPolicy::WorkQueue || config.serves_origin_link() {
        return Ok(());
    }
    if !matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::FlowControl) {
        return Err(ApiError::CONSUMER_WQ_REQUIRES_EXPLICIT_ACK);
    }
    if config.deliver_policy != DeliverPolicy::All {
        return Err(ApiError::CONSUMER_WQ_CONSUMER_NOT_DELIVER_ALL);
    }
    let unfiltered = |config| filters(config).next().is_none();
    for other in grounds.foresight.consumers(key) {
        if other.name == name || other.config.serves_origin_link() {
            continue;
        }
        if unfiltered(config) {
            return Err(ApiError::CONSUMER_WQ_MULTIPLE_UNFILTERED);
        }
        if unfiltered(&other.config) || filters_collide(config, &other.config) {
            return Err(ApiError::CONSUMER_WQ_CONSUMER_NOT_UNIQUE);
        }
    }
    Ok(())
}

fn change(
    request: ConsumerRequest,
    mut config: ConsumerConfig,
    existing: &ConsumerAssignment,
    stream: &StreamAssignment,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<ConsumerAssignment, ApiError> {
    keep_consumer_level(&mut config, &existing.config);
    if config.sourcing() && !config.durable_name.is_empty() {
        // It resumes at its ack floor, whatever the mirror or source asks for.
        let ConsumerConfig { deliver_policy, opt_start_seq, opt_start_time, .. } = existing.config;
        config = ConsumerConfig { deliver_policy, opt_start_seq, opt_start_time, ..config };
    }
    // An info shows the default, and a client may send that back.
    if config.effective_inactive_threshold() == existing.config.effective_inactive_threshold() {
        config.inactive_threshold = existing.config.inactive_threshold;
    }
    if request.action == Action::Create && config != existing.config {
        return Err(ApiError::CONSUMER_ALREADY_EXISTS);
    }
    if config != existing.config {
        // A link's new leader takes its consumer over, but another reader of the same name must not.
        let is_same_link = config.sourcing() && config.description == existing.config.description;
        let bound = grounds.bound && !is_same_link;
        consumer_check::check_update(&existing.config, &config, bound)?;
        check_work_queue(&request.stream, &existing.name, &config, &stream.config, grounds)?;
    }
    if grounds.servers.all_offline(&existing.group.peers) {
        return Err(ApiError::CONSUMER_OFFLINE);
    }
    if request.action != Action::Create {
        note_consumer_level(&mut config);
    }
    // A pause is changed by a request of its own.
    config.pause_until = existing.config.pause_until;
    let group = scaled(&config, existing, stream, grounds, random)?;
    Ok(ConsumerAssignment {
        client: request.client,
        config,
        group,
        subject: request.subject,
        reply: request.reply,
        ..existing.clone()
    })
}

/// Returns the group scaled to the configured replica count. No peer is dropped here: outgoing
/// peers are listed first, and leave once the group itself has removed them (see
/// [`wanted_peers`](crate::cluster::consumer_group::wanted_peers)). Peers that no longer host the stream
/// leave first, then offline peers; the leader leaves last.
///
/// nats-server drops peers at once, whether or not the remaining ones have caught up. It also
/// renames a group that scales from or to one replica, because its single replicas keep no log.
fn scaled(
    config: &ConsumerConfig,
    existing: &ConsumerAssignment,
    stream: &StreamAssignment,
    grounds: Grounds<'_>,
    random: &mut Random,
) -> Result<RaftGroup, ApiError> {
    let count = |config| usize::try_from(replicas(config, &stream.config)).unwrap_or(0);
    let (before, after) = (count(&existing.config), count(config));
    let mut group = RaftGroup { scale_up: false, ..existing.group.clone() };
    if before == after {
        return Ok(group);
    }
    let of_stream = stream.group.staying(stream.config.num_replicas);
    if before < after && of_stream.len() < after {
        return Err(ApiError::CONSUMER_REPLICAS_EXCEEDS_STREAM);
    }
    let (mut stay, leaving): (Vec<PeerId>, Vec<PeerId>) =
        group.peers.iter().partition(|peer| of_stream.contains(peer));
    let missing = after.saturating_sub(stay.len());
    if missing > 0 {
        let mut more = of_stream.to_vec();
        more.retain(|peer| !stay.contains(peer));
        random.shuffle(&mut more);
        sort_by_key(&mut more, |peer| grounds.servers.rank(peer));
        stay.extend(more.into_iter().take(missing));
        group.scale_up = true;
    } else {
        grounds.servers.sort_to_keep(&mut stay, grounds.leader);
    }
    group.peers = [leaving, stay].concat();
    group.preferred = grounds.leader;
    group.count_resize(&existing.group);
    Ok(group)
}
