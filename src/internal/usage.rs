//! Storage accounting: the message bytes on a node, in total and per account.

pub(crate) mod arrivals;
mod tiers;

use alloc::string::String;
use alloc::vec::Vec;

use self::arrivals::{Arrivals, MARGIN, near_limits};
use self::tiers::Tiers;
use crate::ids::GroupId;
use crate::internal::common::Common;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::limits::Limits;
use crate::options::{AccountQuota, Quotas};
use crate::wire::{StorageType, StreamConfig};

/// Message bytes, as streams count them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The total of all stream replicas on the node.
    pub node: u64,
    /// The total of one account's stream replicas.
    pub account: u64,
}

/// A handle for an account that has had a stream on the node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AccountNumber(usize);

/// The message bytes per account. An account is never removed once it has had a stream here.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    node: u64,
    accounts: Vec<(String, u64)>,
    /// By account, the part of `Limits::account_bytes` that it may not use.
    withheld: SortedMap<usize, u64>,
    /// The accounts that have JetStream, if the driver has named them.
    enabled: Option<SortedSet<AccountNumber>>,
    /// By account, the bytes in memory and in files on this node.
    by_type: Vec<[u64; 2]>,
    quotas: Quotas,
    /// The accounts whose bytes in the whole cluster have a limit.
    metered: SortedMap<AccountNumber, Metered>,
    /// By account, the streams of this shard in memory and in files.
    streams: SortedMap<AccountNumber, [u64; 2]>,
    numbers: SortedMap<String, AccountNumber>,
    /// By account, the bytes that the publishes in flight in other shards will add.
    flying_elsewhere: SortedMap<AccountNumber, [u64; 2]>,
    tiers: Tiers,
    pub(crate) arrivals: Arrivals,
    /// What the other shards have yet to learn, if there are any.
    pub(crate) unshared: Option<SortedMap<AccountNumber, Growth>>,
}

/// The change of an account's bytes in one shard, in memory and in files. The numbers wrap around.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    stored: [u64; 2],
    arriving: [u64; 2],
    in_flight: [u64; 2],
    /// Whether it is a tier's, whose bytes its account counts too.
    is_of_tier: bool,
}

/// Replaces one part of a sum.
pub(crate) fn replace_part(sum: &mut [u64; 2], before: [u64; 2], now: [u64; 2]) {
    *sum = [0, 1].map(|at| sum[at].wrapping_add(now[at]).wrapping_sub(before[at]));
}

#[derive(Debug, Default)]
struct Metered {
    quota: AccountQuota,
    /// The bytes in memory and in files that the other nodes have last announced.
    elsewhere: [u64; 2],
    /// The bytes that the publishes in flight will add to all replicas: by stream, and in all.
    flights: SortedMap<GroupId, [u64; 2]>,
    in_flight: [u64; 2],
}

impl Usage {
    /// Returns the account's handle for constant-time access, adding the account if it is new.
    pub(crate) fn account(&mut self, name: &str) -> AccountNumber {
        let known = self.numbers.get(name).map(|number| number.0);
        AccountNumber(known.unwrap_or_else(|| {
            self.numbers.insert(name.into(), AccountNumber(self.accounts.len()));
            self.accounts.push((name.into(), 0));
            self.by_type.push([0; 2]);
            self.accounts.len() - 1
        }))
    }

    /// Lowers an account's limit by counting so many bytes as used.
    pub(crate) fn withhold(&mut self, account: AccountNumber, bytes: u64) {
        self.withheld.insert(account.0, bytes);
    }

    /// Disables all accounts but these.
    pub(crate) fn enable_only(&mut self, names: &[String]) {
        self.enabled = Some(names.iter().map(|name| self.account(name)).collect());
    }

    pub(crate) fn is_disabled(&self, account: AccountNumber) -> bool {
        self.enabled.as_ref().is_some_and(|enabled| !enabled.contains(&account))
    }

    /// Like [`is_disabled`](Self::is_disabled), for an account that may have no handle yet.
    pub(crate) fn is_named_disabled(&self, name: &str) -> bool {
        self.numbers.get(name).map_or(self.enabled.is_some(), |account| self.is_disabled(*account))
    }

    /// The bytes stored on the node and by one account.
    pub(crate) fn stored(&self, account: AccountNumber) -> Stored {
        let withheld = self.withheld.get(&account.0).copied().unwrap_or(0);
        let account = self.accounts.get(account.0).map_or(0, |(_, bytes)| *bytes);
        Stored { node: self.node, account: account.saturating_add(withheld) }
    }

    pub(crate) const fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub(crate) fn set_quotas(&mut self, quotas: Quotas) {
        for (account, old) in core::mem::take(&mut self.metered) {
            if let Some(growth) = self.growth(account) {
                replace_part(&mut growth.in_flight, old.in_flight, [0; 2]);
            }
        }
        for (name, &quota) in &quotas.accounts {
            if quota.memory.total.or(quota.files.total).is_some() {
                let account = self.account(name);
                self.metered.insert(account, Metered { quota, ..Metered::default() });
            }
        }
        self.meter_tiers(&quotas);
        self.quotas = quotas;
    }

    /// Whether any account has a limit on its bytes in the whole cluster.
    pub(crate) fn is_metering(&self) -> bool {
        !self.metered.is_empty()
    }

    /// Records an account's bytes on the other nodes. Returns whether a quota counts them.
    pub(crate) fn set_elsewhere(&mut self, name: &str, bytes: [u64; 2]) -> bool {
        let account = self.account(name);
        self.metered.get_mut(&account).map(|it| it.elsewhere = bytes).is_some()
    }

    /// Records the bytes of a stream's publishes in flight, which its account's other streams cannot use.
    pub(crate) fn set_in_flight(
        &mut self,
        account: AccountNumber,
        id: GroupId,
        flight: Option<(&StreamConfig, u64)>,
    ) {
        let account = self.tiers.meter_of(id).unwrap_or(account);
        let Some(Metered { flights, in_flight, .. }) = self.metered.get_mut(&account) else {
            return;
        };
        let (before, mut now) = (flights.remove(&id).unwrap_or_default(), [0; 2]);
        if let Some((config, bytes @ 1..)) = flight {
            now[usize::from(config.storage == StorageType::File)] =
                bytes * config.num_replicas.clamp(1, 64).unsigned_abs();
            flights.insert(id, now);
        }
        replace_part(in_flight, before, now);
        if let Some(growth) = self.growth(account) {
            replace_part(&mut growth.in_flight, before, now);
        }
    }

    /// Sets a stream's arriving bytes, `counted`, to `now`, and updates the totals.
    #[inline]
    pub(crate) fn set_arriving(
        &mut self,
        account: AccountNumber,
        counted: &mut [u64; 2],
        now: [u64; 2],
    ) {
        let before = core::mem::replace(counted, now);
        if before != now {
            self.arrivals.replace(account, before, now);
            if let Some(growth) = self.growth(account) {
                replace_part(&mut growth.arriving, before, now);
            }
        }
    }

    fn growth(&mut self, account: AccountNumber) -> Option<&mut Growth> {
        Some(self.unshared.as_mut()?.entry(account).or_default())
    }

    /// Takes one account's name and change, for the other shards.
    pub(crate) fn next_growth(&mut self) -> Option<(String, Growth)> {
        let (account, growth) = self.unshared.as_mut()?.pop_first()?;
        Some((self.accounts.get(account.0)?.0.clone(), growth))
    }

    /// Counts a change in another shard.
    pub(crate) fn grown_elsewhere(&mut self, name: &str, growth: Growth) {
        let account = self.account(name);
        self.arrivals.replace(account, [0; 2], growth.arriving);
        replace_part(self.flying_elsewhere.entry(account).or_default(), [0; 2], growth.in_flight);
        let Some(bytes) = self.by_type.get_mut(account.0) else { return };
        let before = bytes.iter().sum();
        replace_part(bytes, [0; 2], growth.stored);
        let now = bytes.iter().sum();
        if !growth.is_of_tier {
            self.changed(account, (before, now));
        }
    }

    /// Whether a limit or quota of a stream counts publishes in flight of its account.
    pub(crate) fn has_arrivals(&self, account: AccountNumber, stream: GroupId) -> bool {
        let meter = self.tiers.meter_of(stream).unwrap_or(account);
        let own = self.metered.get(&meter).map(|it| &it.in_flight);
        let mut metered = own.into_iter().chain(self.flying_elsewhere.get(&meter));
        self.arrivals.of(account) > 0 || metered.any(|bytes| *bytes != [0; 2])
    }

    /// An account's bytes of one type on this node, and those that its publishes in flight will add.
    fn taken(&self, account: AccountNumber, at: usize) -> u64 {
        let own = self.metered.get(&account).map(|it| &it.in_flight);
        let parts = [self.by_type.get(account.0), own, self.flying_elsewhere.get(&account)];
        parts.into_iter().flatten().map(|bytes| bytes[at]).sum()
    }

    /// Counts a stream that was opened or closed.
    pub(crate) fn count_stream(
        &mut self,
        account: AccountNumber,
        storage: StorageType,
        change: i64,
    ) {
        let count = &mut self.streams.entry(account).or_default()
            [usize::from(storage == StorageType::File)];
        *count = count.saturating_add_signed(change);
    }

    /// Whether a storage limit or a quota is near for one of this shard's streams.
    pub(crate) fn is_near_limit(&self, limits: &Limits, common: &Common) -> bool {
        self.is_near_quota()
            || self.streams.iter().any(|(account, streams)| {
                let near = near_limits(self.stored(*account), limits, common);
                near.into_iter().zip(streams).any(|(is_near, count)| is_near && *count > 0)
            })
    }

    fn is_near_quota(&self) -> bool {
        self.metered.iter().any(|(account, Metered { quota, elsewhere, .. })| {
            let Some(streams) = self.streams.get(account) else { return false };
            [quota.memory.total, quota.files.total].into_iter().enumerate().any(|(at, total)| {
                let needed = || elsewhere[at].saturating_add(self.taken(*account, at) + MARGIN);
                streams[at] > 0 && total.is_some_and(|total| total < needed())
            })
        })
    }

    /// The streams whose publishes in flight count towards a quota.
    pub(crate) fn publishing(&self) -> impl Iterator<Item = GroupId> {
        self.metered.values().flat_map(|it| it.flights.keys().copied())
    }

    /// Like [`stored`](Self::stored), for a stream that holds `own` bytes. The account's bytes leave
    /// only as much of `limit` as the account's quota lets each replica add.
    pub(crate) fn stored_for(
        &self,
        account: AccountNumber,
        config: &StreamConfig,
        own: u64,
        limit: u64,
    ) -> Stored {
        let mut stored = self.stored(account);
        let meter = self.tiers.meter_for(account, config).unwrap_or(account);
        if let Some(Metered { quota, elsewhere, .. }) = self.metered.get(&meter)
            && let Some(total) = quota.of(config.storage).total
        {
            let at = usize::from(config.storage == StorageType::File);
            let replicas = config.num_replicas.max(1).unsigned_abs();
            // The announcements lag, but the other replicas are about to hold as much as this one.
            let elsewhere = elsewhere[at].max(own.saturating_mul(replicas - 1));
            let here = self.taken(meter, at);
            let room = total.saturating_sub(here).saturating_sub(elsewhere) / replicas;
            stored.account = stored.account.max(limit.saturating_sub(room));
        }
        stored
    }

    /// Like [`changed`](Self::changed), with the bytes in memory and in files.
    pub(crate) fn changed_by_type(
        &mut self,
        account: AccountNumber,
        before: [u64; 2],
        now: [u64; 2],
    ) {
        if before != now
            && let Some(bytes) = self.by_type.get_mut(account.0)
        {
            *bytes = [0, 1].map(|at| (bytes[at] + now[at]).saturating_sub(before[at]));
            self.changed(account, (before.iter().sum(), now.iter().sum()));
            if let Some(growth) = self.growth(account) {
                replace_part(&mut growth.stored, before, now);
            }
        }
    }

    /// Records that one of the account's streams changed in size from `before` to `now` bytes.
    pub(crate) fn changed(&mut self, account: AccountNumber, (before, now): (u64, u64)) {
        if before == now {
            return;
        }
        let change = |bytes: u64| (bytes + now).saturating_sub(before);
        self.node = change(self.node);
        if let Some((_, bytes)) = self.accounts.get_mut(account.0) {
            *bytes = change(*bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_counts_for_itself_and_for_the_node() {
        let mut usage = Usage::default();
        let [one, two] = ["one", "two"].map(|name| usage.account(name));
        assert_eq!(usage.account("one"), one);
        usage.changed(one, (0, 10));
        usage.changed(two, (0, 5));
        usage.changed(one, (10, 4));
        assert_eq!(usage.stored(one), Stored { node: 9, account: 4 });
        assert_eq!(usage.stored(two), Stored { node: 9, account: 5 });
    }
}
