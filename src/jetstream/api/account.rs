//! Serves `$JS.API.INFO`: the account's usage and limits.

use serde_json::json;

use crate::config::GroupKind;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::jetstream::link::Link;
use crate::wire::control::Usage;
use crate::wire::go_json::{self, Framing};
use crate::wire::{API_LEVEL, ApiError, ResponseType, StorageType};

pub(super) fn serve_account_info(
    groups: &mut Groups,
    link: &mut Link,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let sum = |part: fn(Usage) -> u64| link.usages(groups).map(part).fold(0, u64::saturating_add);
    let (mut streams, mut consumers) = (link.configured_streams().len(), 0);
    let mut reserved = [0_i64; 2];
    let assigned = groups.assignments().map(|all| all.of_account(&link.account));
    for (_, stream) in assigned.into_iter().flatten() {
        let config = &stream.assignment.config;
        let reserved = &mut reserved[usize::from(config.storage != StorageType::Memory)];
        let of_all_replicas = config.max_bytes.max(0).saturating_mul(config.num_replicas.max(1));
        *reserved = reserved.saturating_add(of_all_replicas);
        streams += 1;
        consumers += stream.consumers().len();
    }
    let bounds = groups.config.groups.iter().find_map(|group| match &group.kind {
        GroupKind::Meta(meta) => Some(meta.consumers),
        _ => None,
    });
    let bounds = bounds.unwrap_or_default();
    let limit = |limit: i64| if (1..i64::MAX).contains(&limit) { limit } else { -1 };
    let bytes = limit(i64::try_from(groups.config.limits.account_bytes.get()).unwrap_or(-1));
    let quota = groups.usage.quotas().account(&link.account);
    let of_stream = |bytes: u64| limit(i64::try_from(bytes).unwrap_or(-1));
    let kind = ResponseType::AccountInfo;
    let mut info = json!({
        "type": kind,
        "memory": sum(|usage| usage.bytes[0]),
        "storage": sum(|usage| usage.bytes[1]),
        "reserved_memory": reserved[0],
        "reserved_storage": reserved[1],
        "streams": streams,
        "consumers": consumers,
        "limits": {
            "max_memory": bytes,
            "max_storage": bytes,
            "max_streams": -1,
            "max_consumers": limit(bounds.max_consumers),
            "max_ack_pending": limit(quota.ack_pending_within(bounds.max_ack_pending)),
            "memory_max_stream_bytes": of_stream(quota.memory.stream),
            "storage_max_stream_bytes": of_stream(quota.files.stream),
            "max_bytes_required": quota.max_bytes_required,
        },
        "api": {
            "level": API_LEVEL,
            "total": sum(|usage| usage.requests),
            "errors": sum(|usage| usage.errors),
        },
    });
    if let Some(own) = &link.limits {
        let limits = [
            ("max_memory", own.max_bytes),
            ("max_storage", own.max_bytes),
            ("max_streams", own.max_streams),
            ("max_consumers", own.max_consumers),
        ];
        for (name, limit) in limits.into_iter().filter(|(_, limit)| *limit > 0) {
            info["limits"][name] = json!(limit);
        }
    }
    for (name, total) in [("max_memory", quota.memory.total), ("max_storage", quota.files.total)] {
        if let Some(total) = total {
            info["limits"][name] = json!(total);
        }
    }
    if !groups.config.domain.is_empty() {
        info["domain"] = json!(groups.config.domain);
    }
    link.respond(groups, &message.reply, kind, go_json::to_bytes(Framing::Bare, &info));
    Ok(())
}
