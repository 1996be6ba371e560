//! Checks a stream's configuration against the quotas, and against its servers' capacity.
//!
//! Invariant: a total refuses only a change that reserves more, so a stream can always shrink.
//!
//! Upstream: `checkStreamCfg` in `server/stream.go`, and `checkBytesLimits` in `server/jetstream.go`.

use alloc::format;

use super::stream_check::{DEFAULT_DUPLICATE_WINDOW, ensure};
use super::stream_request::{Grounds, StreamRequest};
use crate::cluster::assignments::StreamKey;
use crate::cluster::consumer_group::replicas;
use crate::cluster::headroom::Headroom;
use crate::cluster::inflight::Foresight;
use crate::cluster::placement::OVER_BUDGET;
use crate::ids::PeerId;
use crate::options::{Quotas, Tier};
use crate::stream::costs::reservation;
use crate::stream::duration::of_nanos;
use crate::wire::{ApiError, ConsumerConfig, StorageType, StreamAssignment, StreamConfig};

/// Refuses a duplicate window above the limit, and lowers the default to it.
pub(super) fn limit_window(request: &mut StreamRequest, quotas: &Quotas) -> Result<(), ApiError> {
    let Ok(limit @ 1..) = i64::try_from(quotas.duplicate_window.as_nanos()) else { return Ok(()) };
    let config = &mut request.config;
    let copies = config.mirror.is_some() || !config.sources.is_empty();
    if config.duplicate_window == 0 && !copies && limit < DEFAULT_DUPLICATE_WINDOW {
        if request.pedantic {
            let why = "duplicate window limits are higher than current limits";
            return Err(ApiError::PEDANTIC.with(&[("err", &why)]));
        }
        config.duplicate_window =
            if config.max_age > 0 { config.max_age.min(limit) } else { limit };
    }
    let text = of_nanos(limit.unsigned_abs());
    let why = format!("duplicates window can not be larger then server limit of {text}");
    ensure(config.duplicate_window <= limit, &why)
}

fn max_bytes(config: &StreamConfig) -> u64 {
    config.max_bytes.max(0).unsigned_abs()
}

const fn exhausted(storage: StorageType) -> ApiError {
    match storage {
        StorageType::Memory => ApiError::MEMORY_RESOURCES_EXCEEDED,
        StorageType::File => ApiError::STORAGE_RESOURCES_EXCEEDED,
    }
}

/// Checks a new or updated stream against its tier, or else its account's quota.
pub(super) fn check_account(
    key: &StreamKey,
    config: &StreamConfig,
    quotas: Option<&Quotas>,
    foresight: Foresight<'_>,
) -> Result<(), ApiError> {
    let Some(quotas) = quotas else { return Ok(()) };
    let tier = quotas.tier(&key.account, config.num_replicas)?;
    let quota = tier.map_or(quotas.account(&key.account), |tier| tier.quota_of_all_replicas());
    let counts = |other: &&StreamConfig| tier.is_none_or(|tier| tier.holds(other.num_replicas));
    let before = foresight.stream(key).map(|stream| &stream.config).filter(counts);
    let all = || foresight.streams(&key.account).map(|stream| &stream.config).filter(counts);
    let is_full = tier.is_some_and(|tier| (1..=all().count() as u64).contains(&tier.max_streams));
    if before.is_none() && is_full {
        return Err(ApiError::MAXIMUM_STREAMS_LIMIT);
    }
    let limits = quota.of(config.storage);
    if quota.max_bytes_required && max_bytes(config) == 0 {
        return Err(ApiError::STREAM_MAX_BYTES_REQUIRED);
    }
    if (1..max_bytes(config)).contains(&limits.stream) {
        return Err(ApiError::STREAM_MAX_STREAM_BYTES_EXCEEDED);
    }
    let Some(total) = limits.total else { return Ok(()) };
    let reserved =
        |it: &StreamConfig| max_bytes(it).saturating_mul(it.num_replicas.max(1).unsigned_abs());
    if before.is_some_and(|before| reserved(config) <= reserved(before)) {
        return Ok(());
    }
    let others = all().filter(|it| it.name != config.name && it.storage == config.storage);
    // A stream without a limit needs some room too.
    let sum = others.map(reserved).fold(reserved(config).max(1), u64::saturating_add);
    if sum > total { Err(exhausted(config.storage)) } else { Ok(()) }
}

/// The tier whose limits apply to a consumer: the one for its own replicas, or else its stream's.
pub(super) fn tier_of_consumer(
    quotas: &Quotas,
    account: &str,
    consumer: &ConsumerConfig,
    stream: &StreamConfig,
) -> Result<Option<Tier>, ApiError> {
    let own = quotas.tier(account, replicas(consumer, stream));
    own.or_else(|_| quotas.tier(account, stream.num_replicas))
}

/// Checks that a new consumer's tier has room for it in its stream. As for the other limits on consumers,
/// those that serve mirrors and sources do not count.
pub(super) fn check_consumers_of_tier(
    quotas: &Quotas,
    key: &StreamKey,
    consumer: &ConsumerConfig,
    foresight: Foresight<'_>,
) -> Result<(), ApiError> {
    let Some(stream) = foresight.stream(key) else { return Ok(()) };
    let tier_of = |config: &ConsumerConfig| {
        let tier = tier_of_consumer(quotas, &key.account, config, &stream.config);
        tier.ok().flatten().filter(|_| !config.serves_origin_link())
    };
    let Some(tier) = tier_of(consumer) else { return Ok(()) };
    let others = foresight.consumers(key).filter(|other| tier_of(&other.config) == Some(tier));
    match (1..=others.count() as u64).contains(&tier.max_consumers) {
        true => Err(ApiError::MAXIMUM_CONSUMERS_LIMIT),
        false => Ok(()),
    }
}

/// Checks that the servers of an updated stream can reserve its `max_bytes`.
pub(super) fn check_servers(
    key: &StreamKey,
    updated: &StreamAssignment,
    grounds @ Grounds { foresight, servers, .. }: Grounds<'_>,
) -> Result<(), ApiError> {
    let (config, storage) = (&updated.config, updated.config.storage);
    check_budgets(key, config, updated.group.staying(config.num_replicas), grounds)?;
    if foresight.stream(key).is_none_or(|before| max_bytes(config) <= max_bytes(&before.config)) {
        return Ok(());
    }
    for peer in updated.group.staying(config.num_replicas) {
        let Some(capacity) = servers.capacity(peer, storage) else { continue };
        let keys = foresight.assignments.streams().map(|(other, _)| other).filter(|it| *it != key);
        let reserved = keys
            .filter_map(|other| foresight.stream(other))
            .filter(|it| it.config.storage == storage && it.group.peers.contains(peer))
            .fold(max_bytes(config), |sum, it| sum.saturating_add(max_bytes(&it.config)));
        if reserved > capacity {
            return Err(exhausted(storage));
        }
    }
    Ok(())
}

/// The error for a stream or consumer that a server's memory budget has no room for.
pub(super) fn over_budget() -> ApiError {
    let error = ApiError::MEMORY_RESOURCES_EXCEEDED;
    ApiError { description: alloc::format!("{}: {OVER_BUDGET}", error.description).into(), ..error }
}

/// Checks that the memory budgets of a stream's servers can reserve what it needs beyond today. The
/// servers' reports do not yet show the streams that are being created.
pub(super) fn check_budgets(
    key: &StreamKey,
    config: &StreamConfig,
    peers: &[PeerId],
    Grounds { foresight, servers, .. }: Grounds<'_>,
) -> Result<(), ApiError> {
    let before = foresight.stream(key).map_or(0, |stream| reservation(&stream.config));
    let needed = reservation(config).saturating_sub(before);
    for peer in peers.iter().filter(|_| needed > 0) {
        let Some(room) = servers.get(peer).and_then(Headroom::reported_by) else { continue };
        let committed =
            foresight.assignments.streams().filter(|(other, _)| other.account != key.account);
        let streams =
            foresight.streams(&key.account).chain(committed.map(|(_, other)| &other.assignment));
        if !room.can_reserve(needed, peer, streams) {
            return Err(over_budget());
        }
    }
    Ok(())
}
