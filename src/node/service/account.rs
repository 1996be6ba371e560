//! The account's usage and limits, for `$JS.API.INFO`.
//!
//! Each node counts its own replicas and requests, and announces the totals when they change.
//!
//! Upstream: `JetStreamUsage` in `server/jetstream.go`.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::notices::Notice;
use crate::event::ClientMessage;
use crate::ids::PeerId;
use crate::node::Node;
use crate::time::{Duration, Time};
use crate::wire::go_json::{self, Framing};
use crate::wire::{API_LEVEL, ApiError, ClientInfo, ResponseType, StorageType};

/// The delay after which a change in a node's usage is announced.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(250);

/// One node's share of the account's usage.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    /// Bytes of messages in memory and on disk.
    bytes: [u64; 2],
    requests: u64,
    errors: u64,
}

#[derive(Debug, Default)]
pub(super) struct Accounting {
    /// This node's bytes of messages in memory and on disk.
    bytes: [u64; 2],
    others: BTreeMap<PeerId, Usage>,
    announce_at: Option<Time>,
}

impl Accounting {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.announce_at
    }
}

impl Node {
    /// Replaces a replica's bytes in memory and on disk.
    pub(super) fn change_usage(&mut self, before: [u64; 2], after: [u64; 2]) {
        if before != after {
            let bytes = &mut self.service.accounting.bytes;
            *bytes = [0, 1].map(|index| bytes[index] - before[index] + after[index]);
            self.schedule_usage_announcement();
        }
    }

    pub(super) fn count_api_request(&mut self) {
        self.out.clients.counters.api_requests += 1;
        self.schedule_usage_announcement();
    }

    pub(super) fn schedule_usage_announcement(&mut self) {
        if self.service.options.api && !self.takes_whole_api() {
            self.service.accounting.announce_at.get_or_insert(self.now + ANNOUNCEMENT_DELAY);
        }
    }

    pub(super) fn announce_usage_if_due(&mut self) {
        if self.service.accounting.announce_at.take_if(|due| *due <= self.now).is_some() {
            self.send_notice(Notice::Usage(self.own_usage()));
        }
    }

    fn own_usage(&self) -> Usage {
        let counters = self.client_counters();
        let (requests, errors) = (counters.api_requests, counters.api_errors);
        Usage { bytes: self.service.accounting.bytes, requests, errors }
    }

    pub(super) fn record_usage(&mut self, peer: PeerId, usage: Usage) {
        let others = &mut self.service.accounting.others;
        others.retain(|peer, _| self.peers.contains_key(peer));
        others.insert(peer, usage);
    }

    pub(super) fn serve_account_info(&mut self, message: &ClientMessage) -> Result<(), ApiError> {
        let meta = self.meta.and_then(|meta| self.group_at(meta));
        let others = self.service.accounting.others.iter();
        let others = others.filter(|(peer, _)| meta.is_none_or(|meta| meta.has(**peer)));
        let all = others.map(|(_, usage)| *usage).chain([self.own_usage()]);
        let sum = |part: fn(Usage) -> u64| all.clone().map(part).fold(0, u64::saturating_add);
        let (mut streams, mut consumers) = (self.service.configured_streams().len(), 0);
        let mut reserved = [0_i64; 2];
        let assigned = self.assignments().map(|all| all.of_account(ClientInfo::GLOBAL_ACCOUNT));
        for (_, stream) in assigned.into_iter().flatten() {
            let config = &stream.assignment.config;
            let reserved = &mut reserved[usize::from(config.storage != StorageType::Memory)];
            *reserved = reserved.saturating_add(config.max_bytes.max(0));
            streams += 1;
            consumers += stream.consumers().len();
        }
        let bounds = meta.and_then(|meta| meta.meta()).map(|meta| meta.config().consumers);
        let bounds = bounds.unwrap_or_default();
        let limit = |limit: i64| if (1..i64::MAX).contains(&limit) { limit } else { -1 };
        let bytes = limit(i64::try_from(self.config.limits.account_bytes.get()).unwrap_or(-1));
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
        if !self.config.domain.is_empty() {
            info["domain"] = json!(self.config.domain);
        }
        self.respond(&message.reply, kind, go_json::to_bytes(Framing::Bare, &info));
        Ok(())
    }
}
