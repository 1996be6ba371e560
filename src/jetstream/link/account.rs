//! The account's usage, for `$JS.API.INFO`.
//!
//! Each node counts its own replicas and requests, and announces the totals when they change.
//!
//! Upstream: `JetStreamUsage` in `server/jetstream.go`.

use alloc::vec::Vec;

use super::{Link, send_notice};
use crate::exchange::ToSibling;
use crate::groups::Groups;
use crate::groups::siblings::{HOME, Recipient};
use crate::ids::PeerId;
use crate::internal::sorted::SortedMap;
use crate::internal::usage::replace_part;
use crate::time::{Duration, Time};
use crate::wire::control::{Notice, TierUsage, Usage};

/// The delay after which a change in a node's usage is announced.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(250);
/// The interval at which a usage that counts towards a quota is repeated, for nodes that have missed it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Accounting {
    own: Usage,
    others: SortedMap<PeerId, Usage>,
    tiers_of_others: SortedMap<PeerId, Vec<TierUsage>>,
    announce_at: Option<Time>,
}

impl Accounting {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.announce_at
    }
}

/// Whether a server's usage counts, which ends with its removal.
fn is_member(groups: &Groups, peer: &PeerId) -> bool {
    groups.view.meta.as_ref().is_none_or(|meta| meta.presence.members.contains(peer))
}

fn add(sum: &mut Usage, usage: Usage) {
    replace_part(&mut sum.bytes, [0; 2], usage.bytes);
    sum.requests += usage.requests;
    sum.errors += usage.errors;
}

impl Link {
    /// Replaces a replica's bytes in memory and on disk.
    pub(crate) fn change_usage(&mut self, groups: &mut Groups, before: [u64; 2], after: [u64; 2]) {
        if before != after {
            let bytes = [0, 1].map(|at| after[at].wrapping_sub(before[at]));
            self.add_usage(groups, Usage { bytes, ..Usage::default() });
        }
    }

    /// Adds to the node's usage, which the home shard keeps.
    pub(crate) fn add_usage(&mut self, groups: &mut Groups, usage: Usage) {
        if groups.siblings.is_home() {
            add(&mut self.accounting.own, usage);
            return self.schedule_usage_announcement(groups);
        }
        let mail = &mut groups.siblings.mail;
        match mail.back_mut() {
            Some((_, ToSibling::Usage { account, added })) if *account == self.number => {
                add(added, usage)
            }
            _ => mail.push_back((
                Recipient::Shard(HOME),
                ToSibling::Usage { account: self.number, added: usage },
            )),
        }
    }

    pub(super) fn count_api_request(&mut self, groups: &mut Groups, failed: bool) {
        groups.out.clients.counters.api_requests += 1;
        groups.out.clients.counters.api_errors += u64::from(failed);
        self.add_usage(groups, Usage { bytes: [0; 2], requests: 1, errors: failed.into() });
    }

    pub(crate) fn schedule_usage_announcement(&mut self, groups: &Groups) {
        if groups.siblings.is_home() && self.options.api {
            let due = groups.now + ANNOUNCEMENT_DELAY;
            self.accounting.announce_at =
                Some(self.accounting.announce_at.map_or(due, |it| it.min(due)));
        }
    }

    pub(crate) fn announce_usage_if_due(&mut self, groups: &mut Groups) {
        if self.accounting.announce_at.take_if(|due| *due <= groups.now).is_some() {
            send_notice(groups, Notice::Usage(self.accounting.own));
            let tiers = groups.usage.tiers_of(&self.account);
            if !tiers.is_empty() {
                send_notice(groups, Notice::TierUsage(tiers));
            }
            self.review_quota(groups);
        }
    }

    /// Counts the other nodes' usage towards the account's quota, if it has one.
    pub(crate) fn review_quota(&mut self, groups: &mut Groups) {
        if !groups.usage.is_metering() {
            return;
        }
        let all = self.bytes_in_cluster(groups);
        let elsewhere = [0, 1].map(|at| all[at] - self.accounting.own.bytes[at]);
        let mut is_metered = groups.usage.set_elsewhere(&self.account, elsewhere);
        for TierUsage { replicas, .. } in groups.usage.tiers_of(&self.account) {
            let elsewhere = self.tier_bytes_elsewhere(groups, replicas);
            is_metered |= groups.usage.set_tier_elsewhere(&self.account, replicas, elsewhere);
        }
        if is_metered && groups.siblings.is_home() {
            self.accounting.announce_at.get_or_insert(groups.now + REPEAT_INTERVAL);
        }
    }

    pub(crate) fn record_usage(&mut self, groups: &mut Groups, peer: PeerId, usage: Usage) {
        let others = &mut self.accounting.others;
        others.retain(|peer, _| groups.peers.contains_key(peer));
        others.insert(peer, usage);
        self.review_quota(groups);
    }

    /// Keeps another server's bytes in the tiers, for the next [review](Self::review_quota).
    pub(crate) fn record_tier_usage(
        &mut self,
        groups: &Groups,
        peer: PeerId,
        tiers: Vec<TierUsage>,
    ) {
        let others = &mut self.accounting.tiers_of_others;
        others.retain(|peer, _| groups.peers.contains_key(peer));
        others.insert(peer, tiers);
    }

    /// The bytes of a tier on the other servers, in memory and in files.
    pub(crate) fn tier_bytes_elsewhere(&self, groups: &Groups, replicas: u8) -> [u64; 2] {
        let others = self.accounting.tiers_of_others.iter();
        let tiers = others.filter(|(peer, _)| is_member(groups, peer)).flat_map(|(_, all)| all);
        let shares = tiers.filter(|tier| tier.replicas == replicas);
        shares.fold([0; 2], |sum, tier| [0, 1].map(|at| sum[at].saturating_add(tier.bytes[at])))
    }

    /// The bytes of all replicas, in memory and in files.
    pub(crate) fn bytes_in_cluster(&self, groups: &Groups) -> [u64; 2] {
        [0, 1].map(|at| self.usages(groups).map(|it| it.bytes[at]).fold(0, u64::saturating_add))
    }

    /// The usage of each server in the cluster.
    pub(crate) fn usages(&self, groups: &Groups) -> impl Iterator<Item = Usage> {
        let others = self.accounting.others.iter().filter(|(peer, _)| is_member(groups, peer));
        others.map(|(_, usage)| *usage).chain([self.accounting.own])
    }
}
