//! The settings of leaf connections: the listener for leaf nodes, and the hubs that the server dials.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use jetwake_auth::internals::{KeyKind, PublicKey};
use jetwake_router::{LeafSettings, Role};

use super::{ClientTls, Config, GLOBAL, Login, host_and_port, is_loopback};
use crate::error::ServeError;
use crate::login::maps_certificates;
use crate::remotes::url::HubUrl;

/// The keys in [`Config::places`].
pub(crate) const LEAFNODES: &str = "leafnodes";
pub(crate) const DEFAULT_DOMAINS: &str = "default_js_domain";

/// The block `leafnodes`, and `default_js_domain`.
#[derive(Clone, Debug)]
pub(crate) struct Leaves {
    pub(crate) listener: Option<LeafListener>,
    pub(crate) remotes: Vec<RemoteSettings>,
    /// The least time between two attempts to reach a hub.
    pub(crate) reconnect: Duration,
    pub(crate) isolates: bool,
    /// These three replace the server's.
    pub(crate) write_deadline: Option<Duration>,
    pub(crate) ping_interval: Option<Duration>,
    pub(crate) ping_max: Option<u32>,
    /// By the names of accounts.
    pub(crate) default_domains: BTreeMap<String, String>,
}

impl Default for Leaves {
    fn default() -> Self {
        Self {
            listener: None,
            remotes: Vec::new(),
            reconnect: Duration::from_secs(1),
            isolates: false,
            write_deadline: None,
            ping_interval: None,
            ping_max: None,
            default_domains: BTreeMap::new(),
        }
    }
}

impl Leaves {
    /// The listener's `pinned_certs`. As in nats-server, they also apply to the hubs of remotes without pins.
    pub(crate) fn pins(&self) -> &[[u8; 32]] {
        let tls = self.listener.as_ref().and_then(|listener| listener.tls.as_ref());
        tls.map_or(&[], |tls| &tls.pinned_certs)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LeafListener {
    pub(crate) host: Option<String>,
    /// Zero selects a free one.
    pub(crate) port: u16,
    pub(crate) advertise: Option<String>,
    pub(crate) no_advertise: bool,
    pub(crate) tls: Option<ClientTls>,
    /// The only logins for leaves. Without any, leaves log in as clients do.
    pub(crate) logins: Vec<Login>,
    /// Whether those are a list, so that a certificate can select one.
    pub(crate) has_list: bool,
    /// The account of a leaf if the server has no logins at all, or empty for the global one.
    pub(crate) account: String,
    pub(crate) auth_timeout: Option<Duration>,
    pub(crate) min_version: Option<[u32; 3]>,
}

/// A key that signs a hub's nonce.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Signer {
    /// A file with a user's JWT and its seed, which each attempt reads.
    Credentials(PathBuf),
    Seed(String),
}

/// Leaves out the secret.
impl std::fmt::Debug for Signer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

/// The block `tls` of a remote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HubTls {
    /// The paths of the certificate and its key are empty if the server presents none.
    pub(crate) settings: ClientTls,
    /// Whether any certificate of the hub is accepted.
    pub(crate) is_insecure: bool,
}

/// One item of `leafnodes.remotes`. A reload keeps the connection of one that stays the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemoteSettings {
    /// At least one.
    pub(crate) urls: Vec<HubUrl>,
    pub(crate) account: String,
    pub(crate) signer: Option<Signer>,
    pub(crate) tls: Option<HubTls>,
    pub(crate) is_hub: bool,
    pub(crate) deny_imports: Vec<String>,
    pub(crate) deny_exports: Vec<String>,
    pub(crate) isolates: bool,
    pub(crate) requests_isolation: bool,
    pub(crate) keeps_order: bool,
    pub(crate) ignores_discovered: bool,
    pub(crate) dial_timeout: Duration,
    pub(crate) first_info_timeout: Duration,
}

/// The key in [`Config::places`] of a remote.
pub(crate) fn remote_place(position: usize) -> String {
    format!("leafnodes.remotes[{position}]")
}

impl Config {
    /// The configuration as leaves see it: their listener's settings replace those for clients, so that the
    /// same checks apply to both.
    pub(crate) fn for_leaves(&self) -> Option<Self> {
        let own = self.leaves.listener.clone()?;
        let mut view = self.clone();
        let host = if self.nats_defaults { "0.0.0.0" } else { &self.host };
        view.host = own.host.unwrap_or_else(|| host.into());
        view.port = own.port;
        view.client_advertise = own.advertise;
        view.tls = own.tls;
        view.allow_non_tls = false;
        view.places.remove("tls");
        if !own.logins.is_empty() {
            view.logins = own.logins.into_iter().map(|login| self.with_role(login)).collect();
            view.users_listed = own.has_list.then(String::new);
            view.places.retain(|key, _| key.parse::<usize>().is_err());
            (view.no_auth_user, view.auth_callout, view.operator) = (None, None, None);
            view.open_application_account = false;
        }
        Some(view)
    }

    /// The same for leaves that come through the listener for WebSocket. Its `tls` is that of the listener
    /// which decides what a certificate must prove.
    pub(crate) fn for_websocket_leaves(&self) -> Option<Self> {
        let (mut view, websocket) = self.for_leaves().zip(self.for_websocket())?;
        view.host = websocket.host;
        if !self.has_leaf_logins() && self.users_listed.is_some() {
            view.no_auth_user = websocket.no_auth_user;
        }
        // Otherwise a client could avoid the only login of that listener by connecting as a leaf.
        if !view.has_logins() {
            let account = &self.leaves.listener.as_ref()?.account;
            let with_account = |login| self.with_role(Login { account: account.clone(), ..login });
            view.logins = websocket.logins.into_iter().map(with_account).collect();
            view.open_application_account = false;
        }
        if !maps_certificates(&view) && !view.relies_on_certificates() {
            let without_mapping =
                |tls: ClientTls| ClientTls { verify: tls.verifies(), verify_and_map: false, ..tls };
            view.tls = websocket.tls.map(without_mapping);
        }
        Some(view)
    }

    /// Gives a leaf's login the role of its account.
    fn with_role(&self, login: Login) -> Login {
        match login.account == self.system_account_name() {
            true => Login { role: Role::System, ..login },
            false => login,
        }
    }

    /// Whether leaves have logins of their own, and so none of the clients'.
    pub(crate) fn has_leaf_logins(&self) -> bool {
        self.leaves.listener.as_ref().is_some_and(|listener| !listener.logins.is_empty())
    }

    /// The accounts that the settings for leaves name, each with the key of its place.
    pub(super) fn leaf_accounts(&self) -> impl Iterator<Item = (&str, String)> {
        let of_listener = self.leaves.listener.iter().flat_map(|listener| {
            listener.logins.iter().map(|login| &*login.account).chain([&*listener.account])
        });
        let remotes = self.leaves.remotes.iter().enumerate();
        let of_remotes =
            remotes.map(|(position, remote)| (&*remote.account, remote_place(position)));
        let of_domains =
            self.leaves.default_domains.keys().map(|name| (&**name, DEFAULT_DOMAINS.into()));
        of_listener.map(|name| (name, LEAFNODES.into())).chain(of_remotes).chain(of_domains)
    }

    pub(super) fn check_leaves(&self) -> Result<(), ServeError> {
        let system = self.system_account_name();
        for (name, place) in self.leaf_accounts() {
            let why = match &self.operator {
                None if ["", GLOBAL, system].contains(&name) => continue,
                None if self.subjects.contains_key(name) || self.accounts.contains_key(name) => {
                    continue;
                }
                None => format!("there is no account {name:?}"),
                Some(_) if name.is_empty() && place == LEAFNODES => continue,
                Some(_) if PublicKey::parse(KeyKind::Account, name).is_some() => continue,
                Some(_) => {
                    format!("account: found {name:?}, expected the public key of an account")
                }
            };
            return Err(self.refuse(&place, why));
        }
        if self.operator.is_some() && self.leaves.listener.as_ref().is_some_and(|own| own.has_list)
        {
            return Err(self.refuse(LEAFNODES, "authorization: an operator allows no users".into()));
        }
        for (name, domain) in &self.leaves.default_domains {
            let has_jetstream =
                self.jetstream.is_some() && (name == GLOBAL || self.accounts.contains_key(name));
            let why = match name {
                _ if name == system => "the system account cannot have one".into(),
                _ if has_jetstream && !domain.is_empty() => {
                    format!(
                        "the account {name:?} has JetStream on this server: to use the domain instead, set `jetstream: off`"
                    )
                }
                _ => continue,
            };
            return Err(self.refuse(DEFAULT_DOMAINS, why));
        }
        let mut seen = BTreeSet::new();
        for (position, remote) in self.leaves.remotes.iter().enumerate() {
            let creds = if let Some(Signer::Credentials(file)) = &remote.signer {
                Some(file)
            } else {
                None
            };
            if !seen.insert((&remote.urls, &remote.account, creds)) {
                return Err(
                    self.refuse(&remote_place(position), "found the same remote twice".into())
                );
            }
        }
        Ok(())
    }

    /// Whether the server has a name that no other has by default.
    fn has_own_name(&self) -> bool {
        self.server_name != Self::DEFAULT_NAME
    }

    /// The router's settings, given the address on which the server listens for leaves.
    pub(crate) fn leaf_settings(&self, address: Option<SocketAddr>) -> LeafSettings {
        let mut settings = LeafSettings::default();
        if self.has_own_name() {
            settings.server_name.clone_from(&self.server_name);
        }
        // As in nats-server, a single server that dials is a cluster of its own name.
        settings.cluster = match self.is_clustered() || self.cluster.name.is_some() {
            true => self.cluster_name().into(),
            false if self.leaves.remotes.is_empty() => String::new(),
            false => settings.server_name.clone(),
        };
        settings.cluster = settings.cluster.replace(' ', "_");
        settings.ping_interval = self.leaves.ping_interval.unwrap_or(self.limits.ping_interval);
        settings.ping_max = self.leaves.ping_max.unwrap_or(self.limits.ping_max);
        settings.isolates = self.leaves.isolates;
        settings.default_domains.clone_from(&self.leaves.default_domains);
        let Some((own, address)) = self.leaves.listener.as_ref().zip(address) else {
            return settings;
        };
        settings.host = address.ip().to_string();
        settings.port = address.port();
        settings.advertise = self.advertised_to_leaves(own, address.ip(), address.port());
        settings.tls_required = own.tls.is_some();
        settings.tls_verify = own.tls.as_ref().is_some_and(ClientTls::verifies);
        settings.auth_timeout = own.auth_timeout.unwrap_or(self.limits.auth_timeout)
            + own.tls.as_ref().map_or(Duration::ZERO, ClientTls::delay);
        settings.min_version = own.min_version;
        settings
    }

    fn advertised_to_leaves(&self, own: &LeafListener, ip: IpAddr, port: u16) -> String {
        match &own.advertise {
            _ if own.no_advertise => String::new(),
            Some(address) if jetwake_net::internals::client::has_port(address) => address.clone(),
            Some(host) => host_and_port(host, port),
            None => self.reachable_address(ip, port),
        }
    }

    pub(super) fn leaf_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(view) = self.for_leaves() {
            if view.is_exposed() {
                warnings.push(format!(
                    "leaf nodes need no credentials on {}: configure users",
                    view.host
                ));
            } else if view.tls.is_none() && !is_loopback((&*view.host, 0)) {
                warnings.push(format!("leaf nodes use no TLS on {}", view.host));
            }
        }
        for (position, remote) in self.leaves.remotes.iter().enumerate() {
            if remote.tls.as_ref().is_some_and(|tls| tls.is_insecure) {
                let why = "tls.insecure: any server can pose as the hub".into();
                warnings.push(self.refuse(&remote_place(position), why).to_string());
            }
        }
        let has_leaves = self.leaves.listener.is_some() || !self.leaves.remotes.is_empty();
        if has_leaves && self.is_clustered() && self.cluster.name.is_none() {
            warnings.push(
                "leaf connections tell clusters apart by their names: set cluster.name".into(),
            );
        }
        warnings
    }
}
