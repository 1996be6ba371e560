//! Counts the bytes of each tier of an account.
//!
//! A tier has a *meter*: an entry of [`Usage`] like that of an account, under a name that no account can
//! have. Quotas, publishes in flight and shards then treat it as they treat an account.

use alloc::format;
use alloc::vec::Vec;

use super::{AccountNumber, Metered, Usage, replace_part};
use crate::ids::GroupId;
use crate::internal::sorted::SortedMap;
use crate::options::{AccountQuota, Quotas, StorageQuota, Tier};
use crate::wire::control::TierUsage;
use crate::wire::{StorageType, StreamConfig};

/// The number of the meter for the streams whose tier the account lacks.
const NO_TIER: u8 = 0;

#[derive(Debug, Default)]
pub(super) struct Tiers {
    /// The meters of the accounts with tiers, by the number of replicas.
    meters: SortedMap<(AccountNumber, u8), AccountNumber>,
    /// The streams of those accounts.
    shares: SortedMap<GroupId, Share>,
}

/// What a meter has counted for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Share {
    meter: AccountNumber,
    storage: StorageType,
    bytes: [u64; 2],
}

impl Tiers {
    pub(super) fn meter_of(&self, stream: GroupId) -> Option<AccountNumber> {
        self.shares.get(&stream).map(|share| share.meter)
    }

    /// The meter for a stream with this configuration, if its account has tiers.
    pub(super) fn meter_for(
        &self,
        account: AccountNumber,
        config: &StreamConfig,
    ) -> Option<AccountNumber> {
        let own = self.meters.get(&(account, Tier::number(config.num_replicas)));
        own.or_else(|| self.meters.get(&(account, NO_TIER))).copied()
    }
}

impl Usage {
    /// Gives each tier a meter. The caller must then [count](Self::count_in_tier) all streams again.
    pub(super) fn meter_tiers(&mut self, quotas: &Quotas) {
        let nothing = StorageQuota { total: Some(0), stream: 0 };
        let closed = AccountQuota { memory: nothing, files: nothing, ..AccountQuota::default() };
        self.tiers.meters.clear();
        for (name, tiers) in &quotas.tiers {
            let account = self.account(name);
            let limits = tiers.iter().map(|tier| (tier.replicas, tier.quota_of_all_replicas()));
            for (replicas, quota) in limits.chain([(NO_TIER, closed)]) {
                let meter = self.account(&format!("{name} R{replicas}"));
                self.tiers.meters.insert((account, replicas), meter);
                self.metered.insert(meter, Metered { quota, ..Metered::default() });
            }
        }
    }

    /// Counts a stream's bytes in its present tier. `None` removes them.
    pub(crate) fn count_in_tier(
        &mut self,
        account: AccountNumber,
        id: GroupId,
        stream: Option<(&StreamConfig, [u64; 2])>,
    ) {
        let before = self.tiers.shares.get(&id).copied();
        let now = stream.and_then(|(config, bytes)| {
            let meter = self.tiers.meter_for(account, config)?;
            Some(Share { meter, storage: config.storage, bytes })
        });
        if before == now {
            return;
        }
        if before.map(|share| share.meter) != now.map(|share| share.meter) {
            self.set_in_flight(account, id, None);
        }
        if let Some(share) = before {
            self.count_stream(share.meter, share.storage, -1);
            self.change_meter(share.meter, share.bytes, [0; 2]);
        }
        let Some(share) = now else {
            self.tiers.shares.remove(&id);
            return;
        };
        self.count_stream(share.meter, share.storage, 1);
        self.change_meter(share.meter, [0; 2], share.bytes);
        self.tiers.shares.insert(id, share);
    }

    fn change_meter(&mut self, meter: AccountNumber, before: [u64; 2], now: [u64; 2]) {
        if let Some(bytes) = self.by_type.get_mut(meter.0) {
            replace_part(bytes, before, now);
        }
        if let Some(growth) = self.growth(meter) {
            growth.is_of_tier = true;
            replace_part(&mut growth.stored, before, now);
        }
    }

    /// This node's bytes in each tier of an account.
    pub(crate) fn tiers_of(&self, name: &str) -> Vec<TierUsage> {
        let Some(&account) = self.numbers.get(name) else { return Vec::new() };
        let meters = self.tiers.meters.range((account, NO_TIER + 1)..=(account, u8::MAX));
        let usage = |(&(_, replicas), meter): (&(AccountNumber, u8), &AccountNumber)| TierUsage {
            replicas,
            bytes: self.by_type.get(meter.0).copied().unwrap_or_default(),
        };
        meters.map(usage).collect()
    }

    /// Records a tier's bytes on the other nodes. Returns whether there is such a tier.
    pub(crate) fn set_tier_elsewhere(&mut self, name: &str, replicas: u8, bytes: [u64; 2]) -> bool {
        let account = self.account(name);
        let meter = self.tiers.meters.get(&(account, replicas));
        let metered = meter.and_then(|meter| self.metered.get_mut(meter));
        metered.map(|metered| metered.elsewhere = bytes).is_some()
    }
}
