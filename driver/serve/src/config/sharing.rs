//! Checks the exports, imports and mappings of all accounts together.

use jetwake::subject::collide;
use jetwake_router::{Import, Sharing, SharingError, SharingKind};

use super::{Config, GLOBAL};
use crate::error::ServeError;

/// The requests that the server itself answers in the system account.
const SYSTEM_SERVICES: [&str; 2] = ["$SYS.REQ.>", "$JS.API.>"];

/// The key in [`Config::places`] of an item in one of an account's lists.
pub(crate) fn place(account: &str, list: &str, position: usize) -> String {
    format!("accounts.{account}.{list}[{position}]")
}

impl Config {
    pub(crate) fn sharing(&self) -> Result<Sharing, ServeError> {
        let system = self.system_account_name();
        let mut accounts = self.subjects.clone();
        let of_logins =
            self.logins.iter().map(|login| &*login.account).filter(|name| !name.is_empty());
        for name in
            of_logins.chain(self.accounts.keys().map(String::as_str)).chain([GLOBAL, system])
        {
            accounts.entry(name.into()).or_default();
        }
        let is_servers = |import: &Import| {
            let collides = |filter: &&str| collide(filter.as_bytes(), import.subject.as_bytes());
            import.kind == SharingKind::Service
                && import.account == system
                && SYSTEM_SERVICES.iter().any(collides)
        };
        for (name, subjects) in &accounts {
            if let Some(position) = subjects.imports.iter().position(is_servers) {
                let why = "jetwake does not answer the system account's requests through an import";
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
