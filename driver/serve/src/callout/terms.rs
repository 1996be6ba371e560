//! The parts of a callout that a reload may change.

use std::collections::BTreeSet;
use std::time::Duration;

use jetwake_auth::{CalloutSettings, ServerDescription};
use jetwake_router::{Role, User};
use ring::digest::{SHA256, digest};

use crate::config::{Config, Credentials, GLOBAL, Login};

/// A digest of the settings on which the service's decisions may depend.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Premises(Box<[u8]>);

pub(crate) struct Terms {
    pub(crate) settings: CalloutSettings,
    /// The time within which the service must respond.
    pub(super) timeout: Duration,
    pub(super) server: ServerDescription,
    pub(super) premises: Premises,
    accounts: BTreeSet<String>,
    system_account: String,
}

impl Terms {
    pub(crate) fn new(config: &Config) -> Option<Self> {
        let callout = config.auth_callout.as_ref()?;
        // Upstream: `getDefaultAuthTimeout`.
        let with_tls = config.tls.as_ref().map(|tls| tls.timeout + Duration::from_secs(1));
        let jetstream = config.jetstream.as_ref().or(config.idle_jetstream.as_ref());
        let has_cluster = config.is_clustered() || config.cluster.name.is_some();
        let server = ServerDescription {
            name: config.server_name.clone(),
            host: config.host.clone(),
            cluster: if has_cluster { config.cluster_name().into() } else { String::new() },
            tags: jetstream.map(|jetstream| jetstream.tags.clone()).unwrap_or_default(),
        };
        Some(Self {
            settings: callout.settings.clone(),
            timeout: callout.timeout.or(with_tls).unwrap_or(config.limits.auth_timeout),
            premises: Premises::of(config, &server.tags),
            server,
            accounts: config.callout_accounts().into_iter().map(String::from).collect(),
            system_account: config.system_account_name().into(),
        })
    }

    /// A user without a name or restrictions, if the account exists.
    pub(super) fn user_of(&self, account: &str) -> Option<User> {
        let mut user = User::default();
        user.role = if account == self.system_account { Role::System } else { Role::Application };
        user.account = if account == GLOBAL { String::new() } else { account.into() };
        self.accounts.contains(account).then_some(user)
    }
}

impl Premises {
    /// Permissions and the order of users do not count. Upstream: `calloutInputsChanged` in `reload.go`.
    fn of(config: &Config, tags: &[String]) -> Self {
        let describe = |Login { credentials, account, allowed_connection_types, .. }: &Login| {
            let secret = match credentials {
                Credentials::Token(secret) | Credentials::Password { password: secret, .. } => {
                    secret
                }
                Credentials::Nkey(key) => key,
            };
            format!("{:?}", (credentials.name(), secret, account, allowed_connection_types))
        };
        let logins: BTreeSet<_> = config.logins.iter().map(describe).collect();
        let tls = config.tls.as_ref().map(|tls| (tls.verifies(), tls.verify_and_map));
        let text = format!("{:?}", (logins, tags, &config.no_auth_user, tls.unwrap_or_default()));
        Self(digest(&SHA256, text.as_bytes()).as_ref().into())
    }
}
