//! The account's usage and limits, for `$JS.API.INFO`.
//!
//! Each node counts its own replicas and requests, and announces the totals when they change.
//!
//! Upstream: `JetStreamUsage` in `server/jetstream.go`.

use alloc::collections::BTreeMap;

use serde_json::json;

use super::{Link, send_notice};
use crate::config::GroupKind;
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::ids::PeerId;
use crate::time::{Duration, Time};
use crate::wire::control::{Notice, Usage};
use crate::wire::go_json::{self, Framing};
use crate::wire::{API_LEVEL, ApiError, ResponseType, StorageType};

/// The delay after which a change in a node's usage is announced.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Accounting {
    /// This node's bytes of messages in memory and on disk.
    bytes: [u64; 2],
    /// The API requests that this node answered, and those with an error among them.
    requests: u64,
    errors: u64,
    others: BTreeMap<PeerId, Usage>,
    announce_at: Option<Time>,
}

impl Accounting {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.announce_at
    }
}

impl Link {
    /// Replaces a replica's bytes in memory and on disk.
    pub(crate) fn change_usage(&mut self, groups: &Groups, before: [u64; 2], after: [u64; 2]) {
        if before != after {
            let bytes = &mut self.accounting.bytes;
            *bytes = [0, 1].map(|index| bytes[index] - before[index] + after[index]);
            self.schedule_usage_announcement(groups);
        }
    }

    pub(super) fn count_api_request(&mut self, groups: &mut Groups, failed: bool) {
        groups.out.clients.counters.api_requests += 1;
        groups.out.clients.counters.api_errors += u64::from(failed);
        self.accounting.requests += 1;
        self.accounting.errors += u64::from(failed);
        self.schedule_usage_announcement(groups);
    }

    pub(crate) fn schedule_usage_announcement(&mut self, groups: &Groups) {
        if self.options.api && !self.takes_whole_api(groups) {
            self.accounting.announce_at.get_or_insert(groups.now + ANNOUNCEMENT_DELAY);
        }
    }

    pub(crate) fn announce_usage_if_due(&mut self, groups: &mut Groups) {
        if self.accounting.announce_at.take_if(|due| *due <= groups.now).is_some() {
            send_notice(groups, Notice::Usage(self.own_usage()));
        }
    }

    const fn own_usage(&self) -> Usage {
        let Accounting { bytes, requests, errors, .. } = self.accounting;
        Usage { bytes, requests, errors }
    }

    pub(crate) fn record_usage(&mut self, groups: &Groups, peer: PeerId, usage: Usage) {
        let others = &mut self.accounting.others;
        others.retain(|peer, _| groups.peers.contains_key(peer));
        others.insert(peer, usage);
    }

    pub(crate) fn serve_account_info(
        &mut self,
        groups: &mut Groups,
        message: &ClientMessage,
    ) -> Result<(), ApiError> {
        let meta = groups.view.meta.as_ref();
        let others = self.accounting.others.iter();
        let others =
            others.filter(|(peer, _)| meta.is_none_or(|meta| meta.presence.members.contains(peer)));
        let all = others.map(|(_, usage)| *usage).chain([self.own_usage()]);
        let sum = |part: fn(Usage) -> u64| all.clone().map(part).fold(0, u64::saturating_add);
        let (mut streams, mut consumers) = (self.configured_streams().len(), 0);
        let mut reserved = [0_i64; 2];
        let assigned = groups.assignments().map(|all| all.of_account(&self.account));
        for (_, stream) in assigned.into_iter().flatten() {
            let config = &stream.assignment.config;
            let reserved = &mut reserved[usize::from(config.storage != StorageType::Memory)];
            *reserved = reserved.saturating_add(config.max_bytes.max(0));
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
                "max_ack_pending": limit(bounds.max_ack_pending),
                "memory_max_stream_bytes": -1,
                "storage_max_stream_bytes": -1,
                "max_bytes_required": false,
            },
            "api": {
                "level": API_LEVEL,
                "total": sum(|usage| usage.requests),
                "errors": sum(|usage| usage.errors),
            },
        });
        if let Some(own) = &self.limits {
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
        if !groups.config.domain.is_empty() {
            info["domain"] = json!(groups.config.domain);
        }
        self.respond(groups, &message.reply, kind, go_json::to_bytes(Framing::Bare, &info));
        Ok(())
    }
}
