//! The `jetstream.accounts` key: further NATS accounts, each with a leaf connection and limits.

use std::collections::BTreeMap;

use jetwake::config::ConfigError;
use jetwake::event::{ClientEvent, Event};
use jetwake::options::{AccountOptions, AccountQuota, Quotas, Tier};
use serde::Deserialize;

use super::{JetStream, ServerConfig};
use crate::transport::nats::NatsAccess;

/// The settings of an account. A limit of zero means unlimited, unless its field says otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Account {
    /// The login of its leaf connection. `servers` and `ca` default to those of `nats_leaf`.
    pub leaf: NatsAccess,
    /// Maximum streams.
    pub max_streams: u64,
    /// Maximum consumers of each stream.
    pub max_consumers: u64,
    /// Maximum bytes of its messages on each server, and maximum sum of its streams' `max_bytes`.
    #[serde(deserialize_with = "super::jetstream::size")]
    pub max_bytes: Option<u64>,
    /// Maximum bytes that the replicas of its streams in memory hold or reserve in the whole cluster.
    /// Zero allows no such stream.
    #[serde(deserialize_with = "super::jetstream::size")]
    pub max_memory: Option<u64>,
    /// The same for streams in files.
    #[serde(deserialize_with = "super::jetstream::size")]
    pub max_file: Option<u64>,
    /// The highest `max_bytes` of a stream in memory.
    #[serde(deserialize_with = "super::jetstream::size")]
    pub memory_max_stream_bytes: Option<u64>,
    /// The highest `max_bytes` of a stream in files.
    #[serde(deserialize_with = "super::jetstream::size")]
    pub disk_max_stream_bytes: Option<u64>,
    /// Whether each stream must have `max_bytes`.
    pub max_bytes_required: bool,
    /// Maximum unacknowledged messages of a consumer.
    pub max_ack_pending: u32,
    /// Limits by the number of replicas, which replace the others. No key of a file sets them.
    #[serde(skip)]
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

    /// The name and the connection of each account, in the order of their numbers.
    pub(crate) fn account_connections(&self) -> Vec<(&str, NatsAccess)> {
        let Some(global) = &self.nats_leaf else { return Vec::new() };
        let complete = |mut access: NatsAccess| {
            if access.servers.is_empty() {
                access.servers = global
                    .servers
                    .iter()
                    .flat_map(|list| list.split(','))
                    .map(without_login)
                    .collect();
            }
            access.ca = access.ca.or_else(|| global.ca.clone());
            NatsAccess { domain: global.domain.clone(), ..access }
        };
        self.accounts()
            .map(|(name, account)| (name.as_str(), complete(account.leaf.clone())))
            .collect()
    }

    /// Checks the accounts' names and, unless a listener in this process serves them, their logins.
    pub(crate) fn check_accounts(&self, has_listener: bool) -> Result<(), ConfigError> {
        for (position, (name, Account { leaf, .. })) in self.accounts().enumerate() {
            let files = [&leaf.credentials, &leaf.nkey, &leaf.certificate];
            let has_login = leaf.user.is_some()
                || files.iter().any(|file| file.is_some())
                || !leaf.servers.is_empty() && leaf.servers.iter().all(|url| url.contains('@'));
            let why = if !AccountOptions::is_valid_name(name) {
                "expected a name of at most 64 letters, digits, '-' and '_'".into()
            } else if position >= AccountOptions::MAX_COUNT {
                format!("expected at most {} accounts", AccountOptions::MAX_COUNT)
            } else if has_listener {
                continue;
            } else if self.nats_leaf.is_none() {
                "needs nats_leaf, the connection of the global account".into()
            } else if leaf.domain.is_some() || leaf.prefix.is_some() {
                "leaf cannot have a domain or a prefix: all accounts use those of nats_leaf".into()
            } else if !has_login {
                "leaf needs a user, credentials, an nkey or a certificate of that account".into()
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

/// Removes the credentials from a URL.
fn without_login(url: &str) -> String {
    let Some((login, host)) = url.rsplit_once('@') else { return url.into() };
    login.split_once("://").map_or_else(|| host.into(), |(scheme, _)| format!("{scheme}://{host}"))
}
