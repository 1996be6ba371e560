//! Serves `$JS.API.INFO`: the account's usage and limits.

use alloc::format;
use alloc::string::String;

use serde_json::{Map, Value, json};

use crate::cluster::consumer_group::replicas;
use crate::config::GroupKind;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::jetstream::link::Link;
use crate::options::{AccountQuota, Tier};
use crate::wire::control::Usage;
use crate::wire::go_json::{self, Framing};
use crate::wire::{API_LEVEL, ApiError, ResponseType, StorageType};

pub(super) fn serve_account_info(
    groups: &mut Groups,
    link: &mut Link,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let sum = |part: fn(Usage) -> u64| link.usages(groups).map(part).fold(0, u64::saturating_add);
    let kind = ResponseType::AccountInfo;
    let mut info = usage(groups, link, None, link.bytes_in_cluster(groups));
    info["type"] = json!(kind);
    info["api"] = json!({
        "level": API_LEVEL,
        "total": sum(|usage| usage.requests),
        "errors": sum(|usage| usage.errors),
    });
    match groups.usage.quotas().tiers.get(&link.account) {
        Some(tiers) => {
            let describe =
                |tier: &Tier| (format!("R{}", tier.replicas), of_tier(groups, link, tier));
            info["tiers"] = tiers.iter().map(describe).collect::<Map<String, Value>>().into();
            info["limits"] = json!({
                "max_memory": 0, "max_storage": 0, "max_streams": 0, "max_consumers": 0,
                "max_ack_pending": 0, "memory_max_stream_bytes": 0, "storage_max_stream_bytes": 0,
                "max_bytes_required": false,
            });
        }
        None => {
            let quota = groups.usage.quotas().account(&link.account);
            let own = link.limits.as_ref();
            let (streams, consumers) =
                own.map_or((0, 0), |own| (own.max_streams, own.max_consumers));
            info["limits"] = limits(groups, link, &quota, streams, consumers);
        }
    }
    if !groups.config.domain.is_empty() {
        info["domain"] = json!(groups.config.domain);
    }
    link.respond(groups, &message.reply, kind, go_json::to_bytes(Framing::Bare, &info));
    Ok(())
}

fn of_tier(groups: &Groups, link: &Link, tier: &Tier) -> Value {
    let mut bytes = link.tier_bytes_elsewhere(groups, tier.replicas);
    let here = groups.usage.tiers_of(&link.account);
    if let Some(here) = here.iter().find(|usage| usage.replicas == tier.replicas) {
        bytes = [0, 1].map(|at| bytes[at].saturating_add(here.bytes[at]));
    }
    let mut info = usage(groups, link, Some(tier), bytes);
    info["limits"] = limits(groups, link, &tier.quota, tier.max_streams, tier.max_consumers);
    info
}

/// The usage of one tier, or of the whole account.
fn usage(groups: &Groups, link: &Link, tier: Option<&Tier>, [memory, storage]: [u64; 2]) -> Value {
    let counts = |replicas: i64| tier.is_none_or(|tier| tier.holds(replicas));
    let mut streams = if tier.is_none() { link.configured_streams().len() } else { 0 };
    let (mut consumers, mut reserved) = (0, [0_i64; 2]);
    let assigned = groups.assignments().map(|all| all.of_account(&link.account));
    for (_, stream) in assigned.into_iter().flatten() {
        let config = &stream.assignment.config;
        let of_stream = stream.consumers();
        consumers += match tier {
            Some(_) => {
                of_stream.filter(|one| counts(replicas(&one.assignment.config, config))).count()
            }
            None => of_stream.len(),
        };
        if counts(config.num_replicas) {
            // A tier's limit already allows for its replicas.
            let copies = if tier.is_some() { 1 } else { config.num_replicas.max(1) };
            let reserved = &mut reserved[usize::from(config.storage != StorageType::Memory)];
            *reserved = reserved.saturating_add(config.max_bytes.max(0).saturating_mul(copies));
            streams += 1;
        }
    }
    json!({
        "memory": memory, "storage": storage,
        "reserved_memory": reserved[0], "reserved_storage": reserved[1],
        "streams": streams, "consumers": consumers,
    })
}

/// The first of these limits that is set, or -1.
fn first_limit(limits: &[u64]) -> i64 {
    let mut set = limits.iter().filter(|limit| **limit > 0);
    set.next().and_then(|limit| i64::try_from(*limit).ok()).filter(|n| *n < i64::MAX).unwrap_or(-1)
}

fn limits(
    groups: &Groups,
    link: &Link,
    quota: &AccountQuota,
    max_streams: u64,
    max_consumers: u64,
) -> Value {
    let bounds = groups.config.groups.iter().find_map(|group| match &group.kind {
        GroupKind::Meta(meta) => Some(meta.consumers),
        _ => None,
    });
    let bounds = bounds.unwrap_or_default();
    let of_account = link.limits.as_ref().map_or(0, |own| own.max_bytes);
    let on_each_node = first_limit(&[of_account, groups.config.limits.account_bytes.get()]);
    let total = |total: Option<u64>| total.map_or(json!(on_each_node), |total| json!(total));
    let ack_pending = quota.ack_pending_within(bounds.max_ack_pending);
    json!({
        "max_memory": total(quota.memory.total),
        "max_storage": total(quota.files.total),
        "max_streams": first_limit(&[max_streams]),
        "max_consumers": first_limit(&[max_consumers, bounds.max_consumers.max(0).unsigned_abs()]),
        "max_ack_pending": first_limit(&[ack_pending.unsigned_abs()]),
        "memory_max_stream_bytes": first_limit(&[quota.memory.stream]),
        "storage_max_stream_bytes": first_limit(&[quota.files.stream]),
        "max_bytes_required": quota.max_bytes_required,
    })
}
