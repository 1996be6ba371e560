//! Finds the user that a client's credentials name. Upstream: `auth.go`.

pub(crate) mod leaf_user;
mod leaves;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jetwake::Time;
use jetwake_auth::internals::{ConnectOptions, Verifier};
use jetwake_net::internals::randomness;
use jetwake_router::{Connect, Role, User};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;

use self::leaves::LeafGates;
use crate::callout::terms::{Asker, Terms};
use crate::config::access::{ClientLimits, ConnectionType};
use crate::config::{Config, Credentials, GLOBAL, Login};
use crate::error::ServeError;
use crate::secrets::Claim;
use crate::shared::wall_clock;
use crate::tls::names::Names;
use crate::tls::{NOT_PINNED, Proof, Tls, is_pinned};
use crate::websocket::upgrade::{Upgrade, Upgraded};

/// The settings that decide which clients a listener admits.
pub(crate) struct Gate {
    /// A login has no user if it is not valid at this listener.
    logins: Vec<(Credentials, Option<Arc<User>>)>,
    /// The position of each login by its name or nkey. A token has the empty name.
    positions: BTreeMap<String, usize>,
    has_keys: bool,
    has_passwords: bool,
    /// The logins by their names, if a client's certificate selects its user.
    names: Option<Names>,
    /// The other listener, in the gate of the standard one.
    pub(crate) websocket: Option<Arc<WebSocketGate>>,
    /// The leaf connections, in the gate of the standard listener.
    pub(crate) leaves: LeafGates,
    /// The user of clients without credentials, if they are admitted.
    anonymous: Option<Arc<User>>,
    /// The position of the login that `no_auth_user` names.
    no_auth_user: Option<usize>,
    /// The terms of auth callout, in the gate of the standard listener.
    pub(crate) callout: Option<Arc<Terms>>,
    pub(crate) asker: Asker,
    system_account: String,
    client_limits: BTreeMap<String, ClientLimits>,
    pub(crate) tls: Option<Arc<Tls>>,
    /// The same certificates for the monitoring port, which asks for none of its clients.
    pub(crate) monitor_tls: Option<Arc<Tls>>,
    pub(crate) write_deadline: Duration,
    pub(crate) route_write_deadline: Duration,
    pub(crate) loaded: Time,
}

pub(crate) struct WebSocketGate {
    pub(crate) gate: Gate,
    pub(crate) upgrade: Upgrade,
}

/// The other end of a connection.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Party {
    #[default]
    Client,
    Leaf,
    Hub(Hub),
}

/// A hub that this server has dialled.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Hub {
    /// The local account.
    pub(crate) account: String,
    /// The names under which this server has logged in.
    pub(crate) names: Vec<String>,
    /// The hub's certificate, if the pins of the listener for leaves apply to it.
    pub(crate) certificate: Option<CertificateDer<'static>>,
}

/// What a client has presented in its handshakes.
#[derive(Default)]
pub(crate) struct Evidence {
    pub(crate) party: Party,
    /// Present if it uses TLS.
    pub(crate) proof: Option<Proof>,
    /// Present if it uses WebSocket.
    pub(crate) upgraded: Option<Upgraded>,
}

/// Whether certificates select the users. As in nats-server, a single login outside a list keeps
/// its name and password instead, and a system account alone counts as a list.
pub(crate) fn maps_certificates(config: &Config) -> bool {
    let is_list = config.users_listed.is_some() || config.logins.len() > 1;
    let is_mapped = |login: &Login| match &login.credentials {
        Credentials::Password { password, .. } => is_list || password.is_empty(),
        _ => false,
    };
    let has_only_operators = config.open_application_account
        && config.is_open()
        && (config.system_account.is_some() || !config.logins.is_empty());
    config.tls.as_ref().is_some_and(|tls| tls.verify_and_map)
        && (has_only_operators || config.logins.iter().any(is_mapped))
}

/// A random text for a new connection to sign.
pub(crate) fn nonce() -> String {
    BASE64_URL_SAFE_NO_PAD.encode([(); 2].map(|()| randomness::draw().to_le_bytes()).concat())
}

fn account_of(user: &User) -> &str {
    if user.account.is_empty() { GLOBAL } else { &user.account }
}

fn is_given(field: &Option<String>) -> bool {
    field.as_ref().is_some_and(|text| !text.is_empty())
}

/// Whether a user has no password, although it is not the one for clients without credentials.
fn has_only_a_name(config: &Config, login: &Login) -> bool {
    matches!(&login.credentials, Credentials::Password { user, password }
        if password.is_empty() && config.no_auth_user.as_ref() != Some(user))
}

/// Refuses a reload after which the name in a certificate would be a login, as a truncated file could cause.
pub(crate) fn check_stays_mapped(old: &Config, new: &Config) -> Result<(), ServeError> {
    if maps_certificates(old)
        && !maps_certificates(new)
        && new.logins.iter().any(|it| has_only_a_name(new, it))
    {
        let why = "users without a password would no longer need a certificate; if that is intended, restart the server";
        return Err(ServeError::setting("tls.verify_and_map", why));
    }
    Ok(())
}

impl Gate {
    pub(crate) fn new(config: &Config) -> Result<Self, ServeError> {
        let view = config.for_websocket();
        let of_leaves = config.for_leaves().filter(|_| !config.has_leaf_logins());
        let websocket_tls = view.as_ref().and_then(|view| view.tls.as_ref());
        let asks_certificates =
            websocket_tls.is_some_and(|tls| tls.verifies() || tls.verify_optional);
        let listeners = [
            (ConnectionType::Standard, Some(config)),
            (ConnectionType::WebSocket, view.as_ref()),
            (ConnectionType::Leaf, of_leaves.as_ref()),
            (ConnectionType::WebSocketLeaf, of_leaves.as_ref().filter(|_| asks_certificates)),
        ];
        let mapping = listeners.into_iter().filter(|(_, view)| view.is_some_and(maps_certificates));
        let mapping: &Vec<_> = &mapping.map(|(kind, _)| kind).collect();
        let mut gate = Self::for_listener(config, ConnectionType::Standard, mapping)?;
        gate.callout = Terms::new(config).map(Arc::new);
        if config.http_has_tls {
            let refuse = |why: String| config.refuse("https", why);
            let mut tls = config.tls.clone().ok_or_else(|| refuse("needs a tls block".into()))?;
            (tls.verify, tls.verify_and_map, tls.verify_optional, tls.pinned_certs) =
                Default::default();
            gate.monitor_tls = Some(Arc::new(Tls::load(&tls, false).map_err(refuse)?));
        }
        if let (Some(view), Some(settings)) = (&view, &config.websocket) {
            let refuse = |why: String| config.refuse("websocket", why);
            if settings.credentials.is_some() && config.users_listed.is_some() {
                let why = "authorization: the server has a list of users: add this login to it";
                return Err(refuse(why.into()));
            }
            let own = view
                .check_clients()
                .and_then(|()| Self::for_listener(view, ConnectionType::WebSocket, mapping));
            gate.websocket = Some(Arc::new(WebSocketGate {
                gate: own.map_err(|why| refuse(why.to_string()))?,
                upgrade: Upgrade::new(settings).map_err(refuse)?,
            }));
        }
        let websocket_tls = gate.websocket.as_ref().and_then(|listener| listener.gate.tls.clone());
        gate.leaves = LeafGates::new(config, mapping, websocket_tls)?;
        Ok(gate)
    }

    /// `mapping` has the listeners at which certificates select the users.
    fn for_listener(
        config: &Config,
        kind: ConnectionType,
        mapping: &[ConnectionType],
    ) -> Result<Self, ServeError> {
        let maps = maps_certificates(config);
        // The name in a certificate is no secret, so it must not suffice at another listener.
        let needs_certificate = |login: &Login| {
            has_only_a_name(config, login) && mapping.iter().any(|other| login.allows(*other))
        };
        let user = |login: &Login| {
            let mut user = User::default();
            (user.name, user.role) = (login.credentials.name().into(), login.role);
            (user.account, user.permissions) = (login.account.clone(), login.permissions.clone());
            if let Some(callout) = &config.auth_callout {
                let account = account_of(&user).to_owned();
                callout.deny_requests(&account, &mut user.permissions);
                user.is_auth_user = callout.is_served_by(&user.name, &account);
            }
            if let Some(limits) = config.client_limits.get(account_of(&user)) {
                limits.impose(&mut user);
            }
            let is_valid = login.allows(kind) && (maps || !needs_certificate(login));
            (login.credentials.clone(), is_valid.then(|| Arc::new(user)))
        };
        let logins: Vec<_> = config.logins.iter().map(user).collect();
        let no_auth_user = config.no_auth_user.as_ref().filter(|name| !name.is_empty());
        let no_auth_user = no_auth_user
            .and_then(|name| logins.iter().position(|(credentials, _)| credentials.name() == name));
        let anonymous = if let Some(name) = &config.no_auth_user {
            let unknown = || config.refuse("no_auth_user", format!("there is no user {name:?}"));
            logins[no_auth_user.ok_or_else(unknown)?].1.clone()
        } else if !config.has_unlisted_users()
            && config.logins.iter().all(|login| login.role == Role::System)
        {
            // As in nats-server, a system account alone does not close the global one.
            let mut user = User::default();
            let is_leaf = matches!(kind, ConnectionType::Leaf | ConnectionType::WebSocketLeaf);
            let operates = logins.is_empty() && !config.reserves_operations() && !is_leaf;
            user.role = if operates { Role::Unrestricted } else { Role::Application };
            if let Some(listener) =
                config.leaves.listener.as_ref().filter(|_| is_leaf && logins.is_empty())
            {
                user.account.clone_from(&listener.account);
                if listener.account == config.system_account_name() {
                    user.role = Role::System;
                }
                if let Some(limits) = config.client_limits.get(account_of(&user)) {
                    limits.impose(&mut user);
                }
            }
            (logins.is_empty() || config.open_application_account).then(|| Arc::new(user))
        } else {
            None
        };
        let mut names = maps.then(Names::default);
        for (position, login) in logins.iter().enumerate() {
            if let (Some(names), (Credentials::Password { user, .. }, Some(_))) =
                (&mut names, login)
            {
                names.add(user, position);
            }
        }
        let tls = config.tls.as_ref().map(|tls| Tls::load(tls, !config.requires_tls()));
        let tls = tls.transpose().map_err(|why| config.refuse("tls", why))?.map(Arc::new);
        let credentials = || logins.iter().map(|(credentials, _)| credentials);
        Ok(Self {
            positions: credentials().map(|it| it.name().into()).zip(0..).collect(),
            has_keys: config.operator.is_some()
                || credentials().any(|it| matches!(it, Credentials::Nkey(_))),
            has_passwords: credentials().any(|it| matches!(it, Credentials::Password { .. })),
            logins,
            names,
            websocket: None,
            leaves: LeafGates::default(),
            anonymous: anonymous.filter(|_| !maps),
            no_auth_user,
            callout: None,
            asker: Asker::new(config),
            client_limits: config.client_limits.clone(),
            system_account: config.system_account_name().into(),
            tls,
            monitor_tls: None,
            write_deadline: config.write_deadline,
            route_write_deadline: config.cluster.write_deadline.unwrap_or(config.write_deadline),
            loaded: wall_clock(),
        })
    }

    /// The gates of all listeners.
    fn all(&self) -> impl Iterator<Item = &Self> {
        [self]
            .into_iter()
            .chain(self.websocket.iter().map(|it| &it.gate))
            .chain(self.leaves.standard.as_deref())
    }

    /// Whether these settings give a user the same login and the same rights as the earlier ones.
    pub(crate) fn keeps(&self, earlier: &Self, account: &str, name: &str) -> bool {
        let [new, old] = [self, earlier].map(|gate| {
            let of_leaves = gate.leaves.websocket.iter().filter_map(|it| it.as_deref().ok());
            let listed = gate.all().chain(of_leaves).map(|listener| {
                let login =
                    listener.positions.get(name).map(|position| &listener.logins[*position]);
                (login, listener.anonymous.as_ref().filter(|user| user.name == name))
            });
            let callout =
                gate.callout.as_ref().map(|it| (&it.premises, it.accounts.contains(account)));
            // A connection to a hub has a user without a name.
            let remotes = name.is_empty().then_some(&gate.leaves.settings.remotes);
            (Vec::from_iter(listed), callout, remotes)
        });
        new == old
    }

    /// The gate of a client's listener.
    pub(crate) fn of(&self, evidence: &Evidence) -> &Self {
        let of_leaves = self.leaves.websocket.as_ref().and_then(|gate| gate.as_deref().ok());
        let own = match (&evidence.party, evidence.upgraded.is_some()) {
            (Party::Leaf, true) => of_leaves,
            (Party::Leaf, false) => self.leaves.standard.as_deref(),
            (_, true) => self.websocket.as_ref().map(|listener| &listener.gate),
            (_, false) => None,
        };
        own.unwrap_or(self)
    }

    /// Whether only the configuration decides about a login, and neither an operator nor a callout.
    pub(crate) fn decides_alone(&self, evidence: &Evidence) -> bool {
        evidence.party == Party::Leaf && self.leaves.has_own_logins
    }

    /// The reason why these settings do not accept a connection's handshakes, if any. Those may have
    /// happened before a reload, or for a leaf at the listener for WebSocket.
    pub(crate) fn rejects(&self, evidence: &Evidence) -> Option<&'static str> {
        if let Party::Hub(Hub { certificate, .. }) = &evidence.party {
            let pins = self.leaves.settings.pins();
            return (!is_pinned(pins, Some(certificate.as_ref()?))).then_some(NOT_PINNED);
        }
        let proof = evidence.proof.as_ref();
        if let Some(upgraded) = &evidence.upgraded {
            if !self.websocket.as_ref()?.upgrade.allows(upgraded) {
                return Some("Origin Not Allowed");
            }
            if evidence.party == Party::Leaf
                && let Some(reason) = self.leaves.rejects_over_websocket(proof)
            {
                return Some(reason);
            }
        }
        self.of(evidence).tls.as_ref()?.rejects(proof)
    }

    /// The same once the connection has named its credentials.
    pub(crate) fn rejects_login(
        &self,
        evidence: &Evidence,
        connect: &Connect,
    ) -> Option<&'static str> {
        let own = self.of(evidence);
        let is_guest = own.no_auth_user.is_some() && own.is_anonymous(connect);
        self.rejects(evidence).or_else(|| match (&evidence.party, &evidence.upgraded) {
            (Party::Leaf, Some(_)) if is_guest => {
                self.leaves.rejects_guest_over_websocket(evidence.proof.as_ref())
            }
            _ => None,
        })
    }

    /// Logs the certificates that expire soon: now, after each reload, and daily.
    pub(crate) async fn watch_expiry(mut gates: watch::Receiver<Arc<Self>>) {
        loop {
            gates
                .borrow_and_update()
                .all()
                .flat_map(|it| &it.tls)
                .for_each(|tls| tls.warn_of_expiry(wall_clock()));
            if let Ok(Err(_)) = timeout(Duration::from_hours(24), gates.changed()).await {
                return;
            }
        }
    }

    /// A user of an account, without a name or restrictions.
    pub(crate) fn user_of(&self, account: &str) -> User {
        let mut user = User::default();
        user.role = if account == self.system_account { Role::System } else { Role::Application };
        user.account = if account == GLOBAL { String::new() } else { account.into() };
        user
    }

    /// A user that the configuration does not list, with the limits of its account.
    pub(crate) fn within_account(&self, mut user: Arc<User>) -> Arc<User> {
        if let Some(limits) = self.client_limits.get(account_of(&user)) {
            limits.impose(Arc::make_mut(&mut user));
        }
        user
    }

    pub(crate) const fn admits_anonymous(&self) -> bool {
        self.anonymous.is_some()
    }

    pub(crate) fn reaches_global_account(&self) -> bool {
        let mut users = self
            .all()
            .flat_map(|it| it.logins.iter().flat_map(|(_, user)| user).chain(&it.anonymous));
        self.callout.is_some()
            || self.leaves.settings.remotes.iter().any(|remote| remote.account == GLOBAL)
            || users.any(|user| user.role != Role::System && user.account.is_empty())
    }

    /// A random text for a new connection if a user may have an nkey, and otherwise an empty one.
    pub(crate) fn nonce(&self) -> String {
        if self.has_keys { nonce() } else { String::new() }
    }

    fn has_key(&self, connect: &Connect) -> bool {
        self.has_keys && is_given(&connect.nkey)
    }

    fn is_anonymous(&self, connect: &Connect) -> bool {
        let Connect { auth_token, user, pass, nkey, jwt, .. } = connect;
        let has_credentials = [auth_token, user, pass, nkey, jwt].into_iter().any(is_given);
        self.names.is_none() && (self.logins.is_empty() || !has_credentials)
    }

    /// The login that a client names. As in nats-server, it cannot fall back on other credentials.
    fn named(
        &self,
        connect: &Connect,
        proof: Option<&Proof>,
    ) -> Option<&(Credentials, Option<Arc<User>>)> {
        let name = connect.user.as_deref().filter(|_| self.has_passwords).unwrap_or_default();
        let position = match &self.names {
            _ if self.has_key(connect) => *self.positions.get(connect.nkey.as_deref()?)?,
            Some(names) => names.find(&proof?.certificate()?)?,
            None if self.is_anonymous(connect) => self.no_auth_user?,
            None => *self.positions.get(name)?,
        };
        self.logins.get(position)
    }

    /// The party that decides about a client of either listener. With a callout, this removes the
    /// client's JWT, as nats-server does outside operator mode.
    pub(crate) fn verifier(&self, evidence: &Evidence, connect: &mut Connect) -> Verifier {
        let Some(terms) = self.callout.as_ref().filter(|_| !self.decides_alone(evidence)) else {
            return Verifier::Server;
        };
        connect.jwt = None;
        match self.of(evidence).named(connect, evidence.proof.as_ref()) {
            Some((credentials, user)) => {
                let account = user.as_deref().map_or(GLOBAL, account_of);
                // As in nats-server, `allowed_accounts` exempts no leaf.
                let account = if evidence.party == Party::Leaf { GLOBAL } else { account };
                terms.settings.verifier(credentials.name(), account)
            }
            None => Verifier::Service,
        }
    }

    /// Adds the user that a certificate or `no_auth_user` implies, which nats-server shows a callout
    /// service as if the client had sent it.
    pub(crate) fn add_implied_user(
        &self,
        connect: &Connect,
        proof: Option<&Proof>,
        options: &mut ConnectOptions,
    ) {
        match self.named(connect, proof) {
            Some((Credentials::Password { user, password }, _)) => {
                options.user.clone_from(user);
                if self.is_anonymous(connect) {
                    options.pass.clone_from(password);
                }
            }
            Some((Credentials::Nkey(key), _)) if self.is_anonymous(connect) => {
                options.nkey.clone_from(key);
            }
            _ => {}
        }
    }

    /// Finds the user that the credentials name, if any, and what the client must prove to become it.
    pub(crate) fn find(
        &self,
        connect: &Connect,
        nonce: &str,
        proof: Option<&Proof>,
    ) -> Option<(Arc<User>, Claim)> {
        if self.is_anonymous(connect) {
            return Some((self.anonymous.clone()?, Claim::Nothing));
        }
        let Connect { auth_token, pass, sig, .. } = connect;
        let [token, password, signature] =
            [auth_token, pass, sig].map(|field| field.as_deref().unwrap_or_default());
        let ((credentials, user), has_key) = (self.named(connect, proof)?, self.has_key(connect));
        let claim = match credentials {
            Credentials::Nkey(key) if has_key => Claim::Signature {
                key: key.clone(),
                nonce: nonce.into(),
                signature: signature.into(),
            },
            Credentials::Password { password: secret, .. } if !has_key => {
                Claim::Secret { secret: secret.clone(), given: password.into() }
            }
            Credentials::Token(secret) if !token.is_empty() => {
                Claim::Secret { secret: secret.clone(), given: token.into() }
            }
            _ => return None,
        };
        Some((user.clone()?, claim))
    }
}
