//! nats-server's JetStream limits, as far as the other options do not have them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::time::Duration;
use crate::wire::{ApiError, StorageType};

/// Limits on the streams of all accounts, and of single ones. Every node of a cluster needs the same.
/// Lowering one removes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quotas {
    /// Maximum `duplicate_window` of a stream; zero means unlimited.
    pub duplicate_window: Duration,
    /// Maximum consumers of a stream if no other limit applies; zero means unlimited.
    pub default_max_consumers: u32,
    /// The limits of accounts, by name.
    pub accounts: BTreeMap<String, AccountQuota>,
    /// The accounts with tiers, which have [an event of their own](crate::event::ClientEvent::Tiers).
    #[serde(skip)]
    pub(crate) tiers: BTreeMap<String, Vec<Tier>>,
}

/// An account's limits for its streams with one number of replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tier {
    /// The number of replicas. nats-server calls the tier `R` with this number.
    pub replicas: u8,
    /// The limits. Their totals count each message once, whatever the number of replicas.
    pub quota: AccountQuota,
    /// Maximum streams; zero means unlimited.
    pub max_streams: u64,
    /// Maximum consumers with this number of replicas, on each stream; zero means unlimited.
    pub max_consumers: u64,
}

/// An account's limits beside those of its [`AccountOptions`](super::AccountOptions).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccountQuota {
    /// The limits on streams in memory.
    pub memory: StorageQuota,
    /// The limits on streams in files.
    pub files: StorageQuota,
    /// Whether each stream must have `max_bytes`.
    pub max_bytes_required: bool,
    /// Maximum unacknowledged messages of a consumer; zero means unlimited.
    pub max_ack_pending: u32,
}

/// An account's limits for one type of storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StorageQuota {
    /// Maximum bytes of messages in the cluster, and maximum sum of the streams' `max_bytes`. Both
    /// count every replica. Zero allows no stream.
    pub total: Option<u64>,
    /// The highest `max_bytes` of a stream; zero means unlimited.
    pub stream: u64,
}

/// Those of nats-server's `jetstream.limits` with which a node starts from its configuration. See
/// [`ClientEvent::Limits`](crate::event::ClientEvent::Limits).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerLimits {
    /// Maximum unacknowledged messages of a consumer; zero means unlimited.
    pub max_ack_pending: u32,
    /// Maximum messages of a pull request; zero means unlimited.
    pub max_request_batch: u32,
    /// Maximum replicated streams and consumers on a server; zero means unlimited.
    pub max_ha_assets: u64,
    /// See [`Limits::batches`](crate::limits::Limits::batches).
    pub batches: usize,
    /// See [`Limits::node_batches`](crate::limits::Limits::node_batches).
    pub node_batches: usize,
    /// See [`Limits::batch_messages`](crate::limits::Limits::batch_messages).
    pub batch_messages: usize,
    /// See [`Limits::batch_time`](crate::limits::Limits::batch_time).
    pub batch_time: Duration,
}

impl Quotas {
    pub(crate) fn account(&self, name: &str) -> AccountQuota {
        self.accounts.get(name).copied().unwrap_or_default()
    }

    /// The tier for a number of replicas, or `None` if the account has no tiers.
    pub(crate) fn tier(&self, account: &str, replicas: i64) -> Result<Option<Tier>, ApiError> {
        let Some(tiers) = self.tiers.get(account) else { return Ok(None) };
        let tier = tiers.iter().find(|tier| tier.holds(replicas));
        tier.copied().map(Some).ok_or(ApiError::NO_LIMITS)
    }
}

impl Tier {
    /// A tier without limits.
    pub fn new(replicas: u8) -> Self {
        Self { replicas, quota: AccountQuota::default(), max_streams: 0, max_consumers: 0 }
    }

    /// The number of the tier for a configuration's `num_replicas`, in which zero means one.
    pub(crate) fn number(replicas: i64) -> u8 {
        replicas.max(1).try_into().unwrap_or(u8::MAX)
    }

    pub(crate) fn holds(&self, replicas: i64) -> bool {
        self.replicas == Self::number(replicas)
    }

    /// The limits with totals that count every replica, as those of an account without tiers do.
    pub(crate) fn quota_of_all_replicas(&self) -> AccountQuota {
        let mut quota = self.quota;
        for total in [&mut quota.memory.total, &mut quota.files.total].into_iter().flatten() {
            *total = total.saturating_mul(self.replicas.into());
        }
        quota
    }
}

impl AccountQuota {
    pub(crate) const fn of(&self, storage: StorageType) -> StorageQuota {
        match storage {
            StorageType::Memory => self.memory,
            StorageType::File => self.files,
        }
    }

    /// The stricter of the account's and the server's limit; zero or less means unlimited.
    pub(crate) fn ack_pending_within(&self, of_server: i64) -> i64 {
        [self.max_ack_pending.into(), of_server].into_iter().filter(|it| *it > 0).min().unwrap_or(0)
    }
}
