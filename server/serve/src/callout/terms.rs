//! The parts of a callout that a reload may change.

use std::collections::BTreeSet;
use std::time::Duration;

use jetwake_auth::internals::{AllowedAlgorithms, CalloutSettings, ServerDescription};
use ring::digest::{SHA256, digest};

use crate::config::{Config, Credentials, Login};

/// A digest of the settings on which the service's decisions may depend.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Premises(Box<[u8]>);

/// This server's part in the requests of any callout.
pub(crate) struct Asker {
    /// The time within which a service must respond.
    pub(super) timeout: Duration,
    pub(super) server: ServerDescription,
}

/// The callout of a configuration.
pub(crate) struct Terms {
    pub(crate) settings: CalloutSettings,
    pub(crate) algorithms: AllowedAlgorithms,
    pub(crate) premises: Premises,
    /// The accounts in which its service may place users.
    pub(crate) accounts: BTreeSet<String>,
}

fn tags(config: &Config) -> &[String] {
    let jetstream = config.jetstream.as_ref().or(config.idle_jetstream.as_ref());
    jetstream.map_or(&[], |jetstream| &jetstream.tags)
}

impl Asker {
    pub(crate) fn new(config: &Config) -> Self {
        // Upstream: `getDefaultAuthTimeout`.
        let with_tls = config.tls.as_ref().map(|tls| tls.timeout + Duration::from_secs(1));
        let timeout = with_tls.filter(|_| !config.has_auth_timeout);
        let has_cluster = config.is_clustered() || config.cluster.name.is_some();
        let server = ServerDescription {
            name: config.server_name.clone(),
            host: config.host.clone(),
            cluster: if has_cluster { config.cluster_name().into() } else { String::new() },
            tags: tags(config).into(),
        };
        Self { timeout: timeout.unwrap_or(config.limits.auth_timeout), server }
    }
}

impl Terms {
    pub(crate) fn new(config: &Config) -> Option<Self> {
        Some(Self {
            settings: config.auth_callout.clone()?,
            algorithms: config.algorithms,
            premises: Premises::of(config),
            accounts: config.callout_accounts().into_iter().map(String::from).collect(),
        })
    }
}

impl Premises {
    /// Permissions and the order of users do not count. Upstream: `calloutInputsChanged` in `reload.go`.
    fn of(config: &Config) -> Self {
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
        let text = format!(
            "{:?}",
            (
                logins,
                tags(config),
                &config.no_auth_user,
                tls.unwrap_or_default(),
                config.algorithms
            )
        );
        Self(digest(&SHA256, text.as_bytes()).as_ref().into())
    }
}
