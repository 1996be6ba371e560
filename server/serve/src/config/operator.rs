//! The settings of operator mode.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jetwake_auth::internals::Trust;

use super::Config;
use crate::error::ServeError;
use crate::shared::wall_clock;

/// The keys in [`Config::places`](super::Config::places).
pub(crate) const OPERATOR: &str = "operator";
pub(crate) const RESOLVER: &str = "resolver";

#[derive(Clone)]
pub(crate) struct OperatorMode {
    pub(crate) trust: Trust,
    /// The settings of the resolver `full`; `None` for `MEMORY`.
    pub(crate) full: Option<FullResolver>,
    pub(crate) preload: Arc<[Preload]>,
    /// The JWT of the clients that send none.
    pub(crate) default_sentinel: Option<Arc<str>>,
}

impl Config {
    /// Refuses an operator whose JWT has expired or is not yet valid. A reload may keep one that the `running` server
    /// has, so that its expiry blocks no other change.
    pub(crate) fn check_operators(&self, running: Option<&OperatorMode>) -> Result<(), ServeError> {
        let known = running.map_or(&[][..], |mode| &mode.trust.operators);
        let listed = self.operator.iter().flat_map(|mode| &mode.trust.operators);
        for operator in listed.filter(|operator| !known.contains(operator)) {
            operator
                .check_time(wall_clock())
                .map_err(|why| self.refuse(OPERATOR, why.to_string()))?;
        }
        Ok(())
    }
}

/// An account's JWT in the configuration.
pub(crate) struct Preload {
    /// The file, line and key.
    pub(crate) place: String,
    pub(crate) jwt: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FullResolver {
    pub(crate) dir: PathBuf,
    pub(crate) allow_delete: bool,
    /// Whether a deletion removes the account's JWT, instead of renaming it.
    pub(crate) hard_delete: bool,
    /// The time between two comparisons with the other servers.
    pub(crate) interval: Duration,
    /// The time within which they must respond.
    pub(crate) timeout: Duration,
    /// Maximum accounts.
    pub(crate) limit: usize,
}

impl FullResolver {
    /// The most accounts that a router can learn from the others, less a margin for deleted ones.
    pub(crate) const MAX_ACCOUNTS: usize = 60_000;

    /// A resolver with nats-server's defaults.
    pub(crate) const fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            allow_delete: false,
            hard_delete: false,
            interval: Duration::from_mins(1),
            timeout: Duration::from_millis(1900),
            limit: Self::MAX_ACCOUNTS,
        }
    }
}

/// Leaves out the sentinel, which is a secret.
impl std::fmt::Debug for OperatorMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { trust, full, .. } = self;
        f.debug_struct("OperatorMode")
            .field("trust", trust)
            .field("full", full)
            .finish_non_exhaustive()
    }
}
