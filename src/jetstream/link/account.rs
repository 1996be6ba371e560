//! The account's usage, for `$JS.API.INFO`.
//!
//! Each node counts its own replicas and requests, and announces the totals when they change.
//!
//! Upstream: `JetStreamUsage` in `server/jetstream.go`.

use alloc::collections::BTreeMap;

use super::{Link, send_notice};
use crate::groups::Groups;
use crate::ids::PeerId;
use crate::time::{Duration, Time};
use crate::wire::control::{Notice, Usage};

/// The delay after which a change in a node's usage is announced.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a usage that counts towards a quota is repeated, for nodes that have missed it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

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
            let due = groups.now + ANNOUNCEMENT_DELAY;
            self.accounting.announce_at =
                Some(self.accounting.announce_at.map_or(due, |it| it.min(due)));
        }
    }

    pub(crate) fn announce_usage_if_due(&mut self, groups: &mut Groups) {
        if self.accounting.announce_at.take_if(|due| *due <= groups.now).is_some() {
            send_notice(groups, Notice::Usage(self.own_usage()));
            self.review_quota(groups);
        }
    }

    /// Counts the other nodes' usage towards the account's quota, if it has one.
    pub(crate) fn review_quota(&mut self, groups: &mut Groups) {
        if !groups.usage.is_metering() {
            return;
        }
        let all = self.bytes_in_cluster(groups);
        let elsewhere = [0, 1].map(|at| all[at] - self.accounting.bytes[at]);
        if groups.usage.set_elsewhere(&self.account, elsewhere) {
            self.accounting.announce_at.get_or_insert(groups.now + REPEAT_INTERVAL);
        }
    }

    const fn own_usage(&self) -> Usage {
        let Accounting { bytes, requests, errors, .. } = self.accounting;
        Usage { bytes, requests, errors }
    }

    pub(crate) fn record_usage(&mut self, groups: &mut Groups, peer: PeerId, usage: Usage) {
        let others = &mut self.accounting.others;
        others.retain(|peer, _| groups.peers.contains_key(peer));
        others.insert(peer, usage);
        self.review_quota(groups);
    }

    /// The bytes of all replicas, in memory and in files.
    pub(crate) fn bytes_in_cluster(&self, groups: &Groups) -> [u64; 2] {
        [0, 1].map(|at| self.usages(groups).map(|it| it.bytes[at]).fold(0, u64::saturating_add))
    }

    /// The usage of each server in the cluster.
    pub(crate) fn usages(&self, groups: &Groups) -> impl Iterator<Item = Usage> {
        let members = groups.view.meta.as_ref().map(|meta| &meta.presence.members);
        let others = self
            .accounting
            .others
            .iter()
            .filter(move |it| members.is_none_or(|all| all.contains(it.0)));
        others.map(|(_, usage)| *usage).chain([self.own_usage()])
    }
}
