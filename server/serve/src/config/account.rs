//! The JetStream limits of an account besides the global one.

use std::collections::BTreeMap;

use jetwake::event::ClientEvent;
use jetwake::options::{AccountOptions, AccountQuota, Tier};

/// The settings of an account. A limit of zero means unlimited, unless its field says otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Account {
    /// Maximum streams.
    pub max_streams: u64,
    /// Maximum consumers of each stream.
    pub max_consumers: u64,
    /// Maximum bytes of its messages on each server, and maximum sum of its streams' `max_bytes`.
    pub max_bytes: Option<u64>,
    /// Maximum bytes that the replicas of its streams in memory hold or reserve in the whole cluster.
    /// Zero allows no such stream.
    pub max_memory: Option<u64>,
    /// The same for streams in files.
    pub max_file: Option<u64>,
    /// The highest `max_bytes` of a stream in memory.
    pub memory_max_stream_bytes: Option<u64>,
    /// The highest `max_bytes` of a stream in files.
    pub disk_max_stream_bytes: Option<u64>,
    /// Whether each stream must have `max_bytes`.
    pub max_bytes_required: bool,
    /// Maximum unacknowledged messages of a consumer.
    pub max_ack_pending: u32,
    /// Limits by the number of replicas, which replace the others.
    pub tiers: Vec<Tier>,
}

impl Account {
    /// The account as the core knows it.
    pub(crate) fn options(&self, name: &str) -> AccountOptions {
        let mut options = AccountOptions::new(name.into());
        (options.max_streams, options.max_consumers) = (self.max_streams, self.max_consumers);
        options.max_bytes = self.max_bytes.unwrap_or(0);
        options
    }

    /// The event that gives the node the tiers of these accounts.
    pub(crate) fn tiers_event(accounts: &BTreeMap<String, Self>) -> ClientEvent {
        let tiered = accounts.iter().filter(|(_, account)| !account.tiers.is_empty());
        ClientEvent::Tiers(
            tiered.map(|(name, account)| (name.clone(), account.tiers.clone())).collect(),
        )
    }

    /// The quotas of those accounts that have any, by name.
    pub(crate) fn quotas(accounts: &BTreeMap<String, Self>) -> BTreeMap<String, AccountQuota> {
        let all = accounts.iter().map(|(name, account)| (name.clone(), account.quota()));
        all.filter(|(_, quota)| *quota != AccountQuota::default()).collect()
    }

    fn quota(&self) -> AccountQuota {
        let mut quota = AccountQuota::default();
        (quota.memory.total, quota.files.total) = (self.max_memory, self.max_file);
        quota.memory.stream = self.memory_max_stream_bytes.unwrap_or(0);
        quota.files.stream = self.disk_max_stream_bytes.unwrap_or(0);
        quota.max_bytes_required = self.max_bytes_required;
        quota.max_ack_pending = self.max_ack_pending;
        quota
    }
}
