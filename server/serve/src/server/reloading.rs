//! Applies a new configuration to a running server.

use std::sync::Arc;

use jetwake_router::{Identity, Limits};

use super::{Compiled, Server, publish_accounts};
use crate::LOG;
use crate::backend::{Backend, Reports};
use crate::config::Config;
use crate::error::ServeError;
use crate::import::Importer;
use crate::login::Gate;
use crate::reload::{
    account_events, check_same_identities, check_stays_closed, needing_restart, node_events,
    preventing_switch,
};
use crate::shared::State;

impl Server {
    /// The names of the settings that differ from those at the start, and that
    /// [`reload`](Self::reload) cannot apply.
    ///
    /// # Errors
    /// [`ServeError`] names an invalid setting.
    fn needing_restart(&self, config: &Config) -> Result<Vec<String>, ServeError> {
        needing_restart(&self.started, config)
    }

    /// Applies new accounts, imports, mappings, users, permissions, certificates, limits, peers and the cluster's name. Clients
    /// that may no longer log in are disconnected, and subscriptions that are no longer allowed end. Blocks
    /// while it reads the certificates.
    ///
    /// Returns the names of the other settings that have changed, which need a restart. Turning JetStream
    /// on or off needs [`reconfigure`](Self::reconfigure).
    ///
    /// # Errors
    /// [`ServeError`] names the setting or file. Nothing has changed. A server that requires credentials
    /// stops doing so only if the same reload turns [`Config::insecure_no_auth`] on. As in nats-server,
    /// [`Config::no_auth_user`] can only be removed together with its user, and the system account
    /// and the auth callout stay.
    pub fn reload(&self, config: &Config) -> Result<Vec<String>, ServeError> {
        let mut current = self.current();
        let admitted = self.admit(&current, config)?;
        let (pending, config) = (self.needing_restart(config)?, &admitted);
        let (gate, rules) = (Gate::new(config)?, config.account_rules()?);
        // No push may come between this reading of the accounts and its effect.
        let mut office =
            self.shared.authority.as_ref().map(|authority| (authority, authority.office()));
        let books = match office.as_ref().zip(config.operator.as_ref()) {
            Some(((_, office), mode)) => Some(office.books.reload(mode)?),
            None => None,
        };
        let identity = self.shared.with(|state| state.router.identity().clone());
        let (mut identity, limits) = self.addresses.describe(config, &gate, identity)?;
        // Other servers may still publish to a removed account, so it keeps its limits.
        let accounts =
            current.accounts.clone().into_iter().chain(config.accounts.clone()).collect();
        let next = Config { accounts, ..config.clone() };
        let mut events = Vec::new();
        self.backend.routes_only.iter().try_for_each(|routes| routes.reload(config))?;
        if let (Some((reloader, _)), Some(node)) = (&self.backend.node, config.node_config()?) {
            if self.started.is_clustered() == config.is_clustered() {
                reloader.reload(&node)?;
            }
            events = node_events(&current, &next, &node, &identity);
            if let Some(jetstream) = next.jetstream.as_ref().filter(|_| office.is_none()) {
                let enabled = config.account_names().0;
                events.extend(account_events(
                    jetstream,
                    &identity.accounts,
                    &next.accounts,
                    enabled,
                ));
            }
        }
        let removed = next.accounts.keys().filter(|name| !config.accounts.contains_key(*name));
        for name in removed.filter(|_| office.is_none()) {
            tracing::warn!(target: LOG, "account {name} has no JetStream any more: the mirrors, sources and schedules that this server leads for it wait");
        }
        if config.is_clustered() && current.cluster.tls.is_none() && config.cluster.tls.is_some() {
            tracing::warn!(target: LOG, "new routes use TLS; the open ones stay without it until one of their servers restarts");
        }
        *current = next;
        // The clients are checked again below, and must then meet the new accounts.
        if let Some(((authority, office), books)) = office.as_mut().zip(books) {
            office.books = books;
            office.roster.configure(config, &self.monitoring);
            authority.publish(&self.shared, office);
            let published = self.shared.with(|state| state.router.identity().clone());
            identity.accounts = published.accounts;
            identity.accounts_without_jetstream = published.accounts_without_jetstream;
        }
        // The old users are freed after the router's lock.
        let _replaced = self.shared.with(|state| {
            state.settings.extend(events);
            let replaced = self.replace_gate(state, gate, identity, limits);
            if let Some(rules) = &rules {
                rules.apply(&mut state.router);
            }
            replaced
        });
        self.monitoring.configure(config);
        Ok(pending)
    }

    /// Like [`reload`](Self::reload), but it also turns JetStream on or off, and it applies all of a
    /// configuration or nothing. If it returns names of settings, those need a restart.
    ///
    /// Clients and routes stay connected when JetStream is turned on or off. Streams
    /// in files stay on the disk while it is off. Do not cancel the future, unless the server stops next.
    ///
    /// # Errors
    /// Those of [`reload`](Self::reload), or the reason why JetStream cannot start.
    pub async fn reconfigure(&mut self, config: &Config) -> Result<Vec<String>, ServeError> {
        let switches = self.started.jetstream.is_some() != config.jetstream.is_some();
        let pending = match switches {
            true => preventing_switch(&self.started, config),
            false => self.needing_restart(config)?,
        };
        match (pending.is_empty(), switches) {
            (false, _) => Ok(pending),
            (true, false) => self.reload(config),
            (true, true) => self.switch(config.clone()).await.map(|()| pending),
        }
    }

    /// Checks that a configuration may replace the current one, and returns the part that can.
    fn admit(&self, current: &Config, config: &Config) -> Result<Config, ServeError> {
        // The check for an open server must see the address that is in use.
        Config { host: self.started.host.clone(), ..config.clone() }.check_clients()?;
        check_stays_closed(current, config)?;
        check_same_identities(current, config)?;
        config.check_operators(current.operator.as_ref())?;
        self.addresses.reloadable(current, config)
    }

    /// Replaces the backend. If the new one does not start, the server goes on as before.
    fn switch(&mut self, config: Config) -> Compiled<'_, ()> {
        Box::pin(async move {
            let previous = self.current().clone();
            config.check()?;
            let config = self.admit(&previous, &config)?;
            let result = self.replace_backend(config).await;
            if result.is_err()
                && let Err(error) = self.replace_backend(previous).await
            {
                self.reports()?.fail(error);
            }
            result
        })
    }

    async fn replace_backend(&mut self, mut config: Config) -> Result<(), ServeError> {
        let (importer, gate) = (Importer::prepare(&mut config, true)?, Gate::new(&config)?);
        let rules = config.account_rules()?;
        if let Some((authority, mode)) =
            self.shared.authority.as_ref().zip(config.operator.as_ref())
        {
            let mut office = authority.office();
            office.books = office.books.reload(mode)?;
            office.roster.pause();
            // The old backend may take seconds to stop, and a revocation must not wait for that.
            authority.publish(&self.shared, &mut office);
        }
        let served = self.shared.with(|state| state.router.identity().accounts.clone());
        self.backend.stop(&self.shared).await;
        let mut identity = self.shared.with(|state| state.router.identity().clone());
        // An operator's accounts keep their clients until they are published again.
        identity.accounts_without_jetstream.extend(served);
        (identity.jetstream, identity.domain) = (config.jetstream.is_some(), config.domain.clone());
        let (identity, limits) = self.addresses.describe(&config, &gate, identity)?;
        let _replaced = self.shared.with(|state| {
            let replaced = self.replace_gate(state, gate, identity, limits);
            if let Some(rules) = &rules {
                rules.apply(&mut state.router);
            }
            replaced
        });
        self.monitoring.switch(&config);
        importer.attach(&self.shared);
        publish_accounts(&self.shared, &config, &self.monitoring);
        let new = Backend::start(&self.shared, &config, &self.monitor, self.reports()?).await?;
        let previous = std::mem::replace(&mut self.backend, new);
        self.backend.open_routes(&self.shared, &self.connections, Some(previous));
        *self.current() = config.clone();
        self.started = config;
        importer.run(self).await
    }

    /// Gives the logins and the router their new settings together. Returns the old gate.
    fn replace_gate(
        &self,
        state: &mut State,
        gate: Gate,
        identity: Identity,
        limits: Limits,
    ) -> Arc<Gate> {
        let new = Arc::new(gate);
        let old = self.shared.gate.send_replace(Arc::clone(&new));
        state.router.reconfigure(identity, limits, |account, user| new.keeps(&old, account, user));
        old
    }

    fn reports(&self) -> Result<Reports, ServeError> {
        let failed = self.failed.upgrade().ok_or_else(super::threads_ended)?;
        Ok(Reports { failed, drain: self.drain.clone() })
    }
}
