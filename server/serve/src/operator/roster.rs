//! Translates the registry of accounts for the router and the node.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use jetwake::Time;
use jetwake::event::ClientEvent;
use jetwake::options::AccountOptions;
use jetwake_auth::internals::{JetStreamLimits, PublicKey, Registry};
use jetwake_router::Sharing;
use jetwake_tokio::settings::JetStream;

use super::Books;
use crate::LOG;
use crate::config::Config;
use crate::config::account::Account;
use crate::monitoring::Monitoring;
use crate::reload::account_events;
use crate::shared::{Shared, State};

/// What the router and the node have been told.
#[derive(Default)]
pub(crate) struct Roster {
    /// `None` while the server has no backend, or replaces it.
    backend: Option<Backend>,
    system_account: String,
    streams: Streams,
    subjects: Subjects,
    notices: Faults,
}

struct Backend {
    jetstream: Option<JetStream>,
    /// Whether this server's clients can reach JetStream, here or on another server.
    reaches_jetstream: bool,
    monitoring: Monitoring,
}

/// The changes to make under the router's lock.
#[derive(Default)]
pub(super) struct Update {
    /// The accounts with JetStream in the order of their numbers, and those without.
    names: Option<(Vec<String>, Vec<String>)>,
    sharing: Option<Sharing>,
    connection_limits: Vec<(String, usize)>,
    leaf_limits: Vec<(String, usize)>,
    for_node: Vec<ClientEvent>,
    /// The accounts whose clients are checked again.
    changed: Vec<String>,
}

/// Faults that last, each of which the log gets once.
#[derive(Default)]
struct Faults(BTreeSet<String>);

impl Faults {
    fn replace(&mut self, faults: BTreeSet<String>) {
        for fault in faults.difference(&self.0) {
            tracing::warn!(target: LOG, "{fault}");
        }
        self.0 = faults;
    }
}

impl Roster {
    /// Follows a configuration. The next update has everything.
    pub(crate) fn configure(&mut self, config: &Config, monitoring: &Monitoring) {
        self.streams.enabled = None;
        self.subjects.due = Some(Time::ZERO);
        self.system_account = config.system_account_name().into();
        self.backend = Some(Backend {
            jetstream: config.jetstream.clone(),
            reaches_jetstream: config.jetstream.is_some() || config.is_clustered(),
            monitoring: monitoring.clone(),
        });
    }

    /// Numbers no account until the next [`configure`](Self::configure), because a new node starts anew.
    /// Exports, imports and limits still follow each change.
    pub(crate) fn pause(&mut self) {
        self.backend = None;
    }

    pub(super) fn prepare(&mut self, shared: &Shared, now: Time, books: &mut Books) -> Update {
        let (changed, registry) = (take(&mut books.changed), &*books.registry);
        let (valid, lapsed): (Vec<_>, Vec<_>) =
            registry.accounts().partition(|account| registry.is_valid(now, account));
        let to_check = changed.iter().copied().chain(lapsed.iter().map(|account| account.key()));
        let mut update =
            Update { changed: to_check.map(|key| key.to_string()).collect(), ..Update::default() };
        update.sharing = self.subjects.follow(now, registry, &changed, &self.system_account);
        let mut notices: BTreeSet<_> = registry
            .operator_faults(now)
            .map(|cause| format!("{cause}, and reload; until then, its accounts admit no client"))
            .collect();
        for account in &valid {
            let key = account.key();
            notices.extend(
                account
                    .ignored_claims()
                    .map(|claim| format!("account {key}: {claim} has no effect in jetwake")),
            );
            update
                .connection_limits
                .extend(account.max_connections().map(|most| (key.to_string(), most)));
            update.leaf_limits.extend(account.max_leaves().map(|most| (key.to_string(), most)));
        }
        self.notices.replace(notices);
        if let Some(backend) = &self.backend {
            let is_application = |account: &&jetwake_auth::internals::Account| {
                account.key().to_string() != self.system_account
            };
            let applications: Vec<_> = valid.into_iter().filter(is_application).collect();
            self.streams.follow(shared, backend, &applications, &mut update);
        }
        update
    }
}

/// The accounts' exports, imports and mappings.
#[derive(Default)]
struct Subjects {
    /// The accounts that have any.
    accounts: BTreeSet<PublicKey>,
    /// The time at which they must be resolved again, even without a change.
    due: Option<Time>,
    faults: Faults,
}

impl Subjects {
    /// Resolves them again, unless that is not due and only accounts without any have changed.
    fn follow(
        &mut self,
        now: Time,
        registry: &Registry,
        changed: &[PublicKey],
        system_account: &str,
    ) -> Option<Sharing> {
        let matters = |key: &PublicKey| {
            self.accounts.contains(key)
                || registry.account(*key).is_some_and(|account| account.has_subjects())
                || key.to_string() == system_account
        };
        if !changed.iter().any(matters) && self.due.is_none_or(|due| now < due) {
            return None;
        }
        self.accounts = registry
            .accounts()
            .filter(|account| account.has_subjects())
            .map(|account| account.key())
            .collect();
        self.due = registry.next_change(now);
        let (subjects, refusals) = registry.subjects(now);
        let (sharing, errors) = Sharing::of_usable(&subjects, system_account);
        let causes =
            refusals.iter().map(ToString::to_string).chain(errors.iter().map(ToString::to_string));
        self.faults.replace(causes.map(|cause| format!("{cause}; it is left out")).collect());
        Some(sharing)
    }
}

/// The accounts' JetStream.
#[derive(Default)]
struct Streams {
    /// The limits of all accounts that have had it. Other servers may still publish to a removed one.
    limits: BTreeMap<String, Account>,
    /// Those that have it now, unless the node must be told again.
    enabled: Option<Vec<String>>,
    faults: Faults,
}

impl Streams {
    fn follow(
        &mut self,
        shared: &Shared,
        backend: &Backend,
        applications: &[&jetwake_auth::internals::Account],
        update: &mut Update,
    ) {
        let mut numbered = shared.with(|state| state.router.identity().accounts.clone());
        let has_number: BTreeSet<_> = numbered.iter().cloned().collect();
        // An import needs JetStream for all accounts in nats-server's store.
        let is_importing = *shared.importing.borrow();
        let (mut enabled, mut without, mut faults) = (Vec::new(), Vec::new(), BTreeSet::new());
        let mut has_new_limits = false;
        for account in applications {
            let name = account.key().to_string();
            let mut limits = account.jetstream().filter(|_| backend.reaches_jetstream);
            if limits.is_some() && !has_number.contains(&name) {
                if numbered.len() < AccountOptions::MAX_COUNT {
                    numbered.push(name.clone());
                } else {
                    faults.insert(format!(
                        "account {name} gets no JetStream: {} accounts have had it since the start",
                        numbered.len()
                    ));
                    limits = None;
                }
            }
            if let Some(limits) = limits.map(settings_of) {
                has_new_limits |= self.limits.insert(name.clone(), limits.clone()) != Some(limits);
                enabled.push(name);
            } else if !(is_importing && has_number.contains(&name)) {
                without.push(name);
            }
        }
        if is_importing {
            enabled.clone_from(&numbered);
        }
        if has_new_limits || self.enabled.as_ref() != Some(&enabled) {
            if let Some(jetstream) = &backend.jetstream {
                update.for_node =
                    account_events(jetstream, &numbered, &self.limits, enabled.clone());
                update.for_node.push(Account::tiers_event(&self.limits));
            }
            backend.monitoring.describe_accounts(&self.limits);
            self.enabled = Some(enabled);
        }
        update.names = Some((numbered, without));
        self.faults.replace(faults);
    }
}

impl Update {
    /// `is_unchanged` tells of an account whether its users have the same rights as before.
    pub(super) fn apply(self, state: &mut State, is_unchanged: impl Fn(&str) -> bool) {
        let router = &mut state.router;
        if let Some((with, without)) = self.names {
            router.set_accounts(with, without);
        }
        let limits = self.connection_limits.iter().map(|(name, most)| (&**name, *most));
        router.limit_connections(limits);
        router.limit_leaves(self.leaf_limits.iter().map(|(name, most)| (&**name, *most)));
        if let Some(sharing) = self.sharing {
            router.set_sharing(&sharing);
        }
        state.settings.extend(self.for_node);
        router.recheck(&self.changed, |account, _| is_unchanged(account));
    }
}

fn settings_of(limits: &JetStreamLimits) -> Account {
    let mut account = Account::default();
    match limits {
        JetStreamLimits::Tiered(tiers) => account.tiers.clone_from(tiers),
        JetStreamLimits::Flat(flat) => {
            let positive = |bytes: u64| Some(bytes).filter(|bytes| *bytes > 0);
            account.max_streams = flat.max_streams;
            account.max_consumers = flat.max_consumers;
            account.max_memory = flat.quota.memory.total;
            account.max_file = flat.quota.files.total;
            account.memory_max_stream_bytes = positive(flat.quota.memory.stream);
            account.disk_max_stream_bytes = positive(flat.quota.files.stream);
            account.max_bytes_required = flat.quota.max_bytes_required;
            account.max_ack_pending = flat.quota.max_ack_pending;
        }
    }
    account
}
