//! The limits of the NATS accounts besides the global one.

use std::collections::BTreeMap;

use jetwake::config::ConfigError;
use jetwake::event::{ClientEvent, Event};
use jetwake::options::{AccountOptions, AccountQuota, Quotas, Tier};

use super::{JetStream, ServerConfig};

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
    #[doc(hidden)]
    pub fn options(&self, name: &str) -> AccountOptions {
        let mut options = AccountOptions::new(name.into());
        (options.max_streams, options.max_consumers) = (self.max_streams, self.max_consumers);
        options.max_bytes = self.max_bytes.unwrap_or(0);
        options
    }

    /// The event that gives the node the tiers of these accounts.
    #[doc(hidden)]
    pub fn tiers_event(accounts: &BTreeMap<String, Self>) -> ClientEvent {
        let tiered = accounts.iter().filter(|(_, account)| !account.tiers.is_empty());
        ClientEvent::Tiers(
            tiered.map(|(name, account)| (name.clone(), account.tiers.clone())).collect(),
        )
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

impl JetStream {
    /// The quotas of this server with these accounts.
    #[doc(hidden)]
    pub fn quotas(&self, accounts: &BTreeMap<String, Account>) -> Quotas {
        let mut quotas = Quotas::default();
        quotas.duplicate_window = self.duplicate_window.map(|it| it.0).unwrap_or_default();
        quotas.default_max_consumers = self.default_max_consumers;
        let all = accounts.iter().map(|(name, account)| (name.clone(), account.quota()));
        quotas.accounts = all.filter(|(_, quota)| *quota != AccountQuota::default()).collect();
        quotas
    }
}

impl ServerConfig {
    fn accounts(&self) -> impl Iterator<Item = (&String, &Account)> {
        self.jetstream.iter().flat_map(|jetstream| &jetstream.accounts)
    }

    /// Checks the number and the names of the accounts.
    pub(crate) fn check_accounts(&self) -> Result<(), ConfigError> {
        for (position, (name, _)) in self.accounts().enumerate() {
            let why = if !AccountOptions::is_valid_name(name) {
                "expected a name of at most 64 letters, digits, '-' and '_'".into()
            } else if position >= AccountOptions::MAX_COUNT {
                format!("expected at most {} accounts", AccountOptions::MAX_COUNT)
            } else {
                continue;
            };
            return Err(ConfigError {
                field: format!("jetstream.accounts.{}", name.escape_debug()),
                why,
            });
        }
        Ok(())
    }

    /// The events that give the node its accounts and quotas, if there are any.
    pub(super) fn accounts_event(&self) -> impl Iterator<Item = Event> {
        let all: Vec<_> = self.accounts().map(|(name, account)| account.options(name)).collect();
        let accounts = (!all.is_empty()).then_some(ClientEvent::ServeAccounts(all));
        let quotas = self.jetstream.as_ref().map(|it| it.quotas(&it.accounts));
        let quotas = quotas.filter(|it| *it != Quotas::default()).map(Box::new);
        accounts.into_iter().chain(quotas.map(ClientEvent::Quotas)).map(Event::Client)
    }
}
