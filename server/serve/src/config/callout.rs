//! The settings of auth callout, and their checks against the rest of a configuration.

use std::collections::BTreeSet;

use super::{Config, GLOBAL};
use crate::error::ServeError;
use crate::remotes::login_names;

/// The keys in [`Config::places`].
pub(crate) const AUTH_CALLOUT: &str = "authorization.auth_callout";
pub(crate) const ACCOUNT: &str = "authorization.auth_callout.account";
pub(crate) const AUTH_USERS: &str = "authorization.auth_callout.auth_users";
pub(crate) const ALLOWED_ACCOUNTS: &str = "authorization.auth_callout.allowed_accounts";

impl Config {
    /// The accounts into which a callout service may put users. There are none without a callout.
    pub(crate) fn callout_accounts(&self) -> BTreeSet<&str> {
        if self.auth_callout.is_none() {
            return BTreeSet::new();
        }
        let declared = self.subjects.keys().map(String::as_str);
        declared.chain([GLOBAL, self.system_account_name()]).collect()
    }

    pub(super) fn check_callout(&self) -> Result<(), ServeError> {
        let Some(settings) = &self.auth_callout else { return Ok(()) };
        let accounts = self.callout_accounts();
        let allowed = settings.allowed_accounts.iter().map(|name| (ALLOWED_ACCOUNTS, name));
        for (key, name) in [(ACCOUNT, &settings.account)].into_iter().chain(allowed) {
            if !accounts.contains(name.as_str()) {
                return Err(self.refuse(key, format!("there is no account {name:?}")));
            }
        }
        Ok(())
    }

    /// Names the `auth_users` that no login or remote has. That is no fault: the service may use another server.
    pub(super) fn callout_warnings(&self) -> Vec<String> {
        let Some(settings) = &self.auth_callout else { return Vec::new() };
        let of_websocket = self.websocket.iter().flat_map(|websocket| &websocket.credentials);
        let of_leaves = self.leaves.listener.iter().flat_map(|listener| &listener.logins);
        let logins = self.logins.iter().chain(of_leaves).map(|login| &login.credentials);
        let accepted = logins.chain(of_websocket).map(|credentials| credentials.name().to_owned());
        let remotes =
            self.leaves.remotes.iter().filter(|remote| remote.account == settings.account);
        let names: BTreeSet<_> = accepted.chain(remotes.flat_map(login_names)).collect();
        let unknown = settings.auth_users.iter().filter(|name| !names.contains(*name));
        let warn = |name| self.refuse(AUTH_USERS, format!("there is no user {name:?}")).to_string();
        unknown.map(warn).collect()
    }
}
