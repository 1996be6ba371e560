//! Checks the exports, imports and mappings of all accounts together.

use std::collections::BTreeMap;

use jetwake::subject::collide;
use jetwake_router::{Import, Router, Sharing, SharingError, SharingKind};

use super::access::ClientLimits;
use super::{Config, GLOBAL};
use crate::error::ServeError;

/// The system account's part of JetStream's API, which only its own users may use.
const SYSTEM_API: &[u8] = b"$JS.API.>";

/// The key in [`Config::places`] of an item in one of an account's lists.
pub(crate) fn place(account: &str, list: &str, position: usize) -> String {
    format!("accounts.{account}.{list}[{position}]")
}

/// What the configured accounts mean for the router, beyond their names.
pub(crate) struct AccountRules {
    sharing: Sharing,
    client_limits: BTreeMap<String, ClientLimits>,
}

impl AccountRules {
    pub(crate) fn apply(&self, router: &mut Router) {
        router.set_sharing(&self.sharing);
        let limits = || self.client_limits.iter();
        router.limit_connections(
            limits().filter_map(|(name, own)| Some((&**name, own.connections?))),
        );
        router.limit_leaves(limits().filter_map(|(name, own)| Some((&**name, own.leaves?))));
    }
}

impl Config {
    /// Returns `None` in operator mode, where the accounts' JWTs have the rules.
    pub(crate) fn account_rules(&self) -> Result<Option<AccountRules>, ServeError> {
        let rules =
            AccountRules { sharing: self.sharing()?, client_limits: self.client_limits.clone() };
        Ok(self.operator.is_none().then_some(rules))
    }

    pub(super) fn sharing(&self) -> Result<Sharing, ServeError> {
        let system = self.system_account_name();
        let mut accounts = self.subjects.clone();
        let of_logins =
            self.logins.iter().map(|login| &*login.account).filter(|name| !name.is_empty());
        for name in
            of_logins.chain(self.accounts.keys().map(String::as_str)).chain([GLOBAL, system])
        {
            accounts.entry(name.into()).or_default();
        }
        if let Some(callout) = &self.auth_callout {
            accounts.entry(callout.account.clone()).or_default().has_callout = true;
        }
        let is_servers = |import: &Import| {
            import.kind == SharingKind::Service
                && import.account == system
                && collide(SYSTEM_API, import.subject.as_bytes())
        };
        for (name, subjects) in &accounts {
            if let Some(position) = subjects.imports.iter().position(is_servers) {
                let why = "jetwake does not answer the system account's JetStream requests through an import";
                return Err(self.refuse(&place(name, "imports", position), why.into()));
            }
        }
        Sharing::new(&accounts, system).map_err(
            |SharingError { account, list, position, why, .. }| {
                self.refuse(&place(&account, list, position), why)
            },
        )
    }
}
