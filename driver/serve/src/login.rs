//! Checks a client's credentials. Upstream: `auth.go`.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use jetwake::Time;
use jetwake_net::nkey::public_key;
use jetwake_net::randomness;
use jetwake_router::{Connect, Role, User};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, UnparsedPublicKey};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::config::access::ConnectionType;
use crate::config::{Config, Credentials, Login};
use crate::error::ServeError;
use crate::shared::wall_clock;
use crate::tls::names::Names;
use crate::tls::{Proof, Tls};
use crate::websocket::upgrade::{Cookies, Upgrade};

/// Maximum bcrypt checks at once in this process. Each occupies a processor.
static HASHING: Semaphore = Semaphore::const_new(2);
/// Maximum time that a login waits for its turn. Then the connection is closed without an error, so
/// that the client tries again.
const HASHING_WAIT: Duration = Duration::from_secs(10);

/// The settings that decide which clients a listener admits.
pub(crate) struct Gate {
    /// A login has no user if it is not valid at this listener.
    logins: Vec<(Credentials, Option<Arc<User>>)>,
    /// The logins by their names, if a client's certificate selects its user.
    names: Option<Names>,
    /// The other listener, in the gate of the standard one.
    pub(crate) websocket: Option<Arc<WebSocketGate>>,
    /// The user of clients without credentials, if they are admitted.
    anonymous: Option<Arc<User>>,
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) write_deadline: Duration,
    pub(crate) loaded: Time,
}

pub(crate) struct WebSocketGate {
    pub(crate) gate: Gate,
    pub(crate) upgrade: Upgrade,
}

/// What a client has presented in its handshakes.
#[derive(Default)]
pub(crate) struct Evidence {
    /// Present if it uses TLS.
    pub(crate) proof: Option<Proof>,
    /// Present if it uses WebSocket.
    pub(crate) cookies: Option<Cookies>,
}

/// Whether certificates select the users. As in nats-server, a single login outside a list keeps
/// its name and password instead.
fn maps_certificates(config: &Config) -> bool {
    let is_list = config.users_listed.is_some() || config.logins.len() > 1;
    let is_mapped = |login: &Login| match &login.credentials {
        Credentials::Password { password, .. } => is_list || password.is_empty(),
        _ => false,
    };
    config.tls.as_ref().is_some_and(|tls| tls.verify_and_map) && config.logins.iter().any(is_mapped)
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

/// The digests of the secrets that have matched a bcrypt hash, each taken together with that hash.
/// Further logins and reloads then need not compute it.
#[derive(Default)]
pub(crate) struct Verified(Mutex<BTreeSet<Vec<u8>>>);

impl Gate {
    pub(crate) fn new(config: &Config) -> Result<Self, ServeError> {
        let view = config.for_websocket();
        let mapping =
            view.as_ref().is_some_and(maps_certificates).then_some(ConnectionType::WebSocket);
        let mut gate = Self::for_listener(config, ConnectionType::Standard, mapping)?;
        if let (Some(view), Some(settings)) = (&view, &config.websocket) {
            let refuse = |why: String| config.refuse("websocket", why);
            if settings.credentials.is_some() && config.users_listed.is_some() {
                let why = "authorization: the server has a list of users: add this login to it";
                return Err(refuse(why.into()));
            }
            let mapping = maps_certificates(config).then_some(ConnectionType::Standard);
            let own = view
                .check_clients()
                .and_then(|()| Self::for_listener(view, ConnectionType::WebSocket, mapping));
            gate.websocket = Some(Arc::new(WebSocketGate {
                gate: own.map_err(|why| refuse(why.to_string()))?,
                upgrade: Upgrade::new(settings).map_err(refuse)?,
            }));
        }
        Ok(gate)
    }

    /// `mapping` is the other listener, if certificates select the users there.
    fn for_listener(
        config: &Config,
        kind: ConnectionType,
        mapping: Option<ConnectionType>,
    ) -> Result<Self, ServeError> {
        let maps = maps_certificates(config);
        // The name in a certificate is no secret, so it must not suffice at another listener.
        let needs_certificate = |login: &Login| {
            has_only_a_name(config, login) && mapping.is_some_and(|other| login.allows(other))
        };
        let user = |login: &Login| {
            let mut user = User::default();
            (user.name, user.role) = (login.credentials.name().into(), login.role);
            (user.account, user.permissions) = (login.account.clone(), login.permissions.clone());
            let is_valid = login.allows(kind) && (maps || !needs_certificate(login));
            (login.credentials.clone(), is_valid.then(|| Arc::new(user)))
        };
        let logins: Vec<_> = config.logins.iter().map(user).collect();
        let anonymous = if let Some(name) = &config.no_auth_user {
            let named = logins.iter().find(|(it, _)| it.name() == name && !name.is_empty());
            let unknown = || config.refuse("no_auth_user", format!("there is no user {name:?}"));
            named.ok_or_else(unknown)?.1.clone()
        } else if config.logins.iter().all(|login| login.role == Role::System) {
            // As in nats-server, a system account alone does not close the global one.
            let mut user = User::default();
            user.role = if logins.is_empty() { Role::Unrestricted } else { Role::Application };
            Some(Arc::new(user)).filter(|_| logins.is_empty() || config.open_application_account)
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
        Ok(Self {
            logins,
            names,
            websocket: None,
            anonymous: anonymous.filter(|_| !maps),
            tls,
            write_deadline: config.write_deadline,
            loaded: wall_clock(),
        })
    }

    /// The gates of all listeners.
    fn all(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.websocket.iter().map(|it| &it.gate))
    }

    /// The gate of a client's listener.
    pub(crate) fn of(&self, evidence: &Evidence) -> &Self {
        self.websocket.as_ref().filter(|_| evidence.cookies.is_some()).map_or(self, |it| &it.gate)
    }

    /// The reason why a certificate that was accepted before a reload no longer is, if any.
    pub(crate) fn rejects(&self, evidence: &Evidence) -> Option<&'static str> {
        self.of(evidence).tls.as_ref()?.rejects(evidence.proof.as_ref()?)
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

    pub(crate) const fn admits_anonymous(&self) -> bool {
        self.anonymous.is_some()
    }

    pub(crate) fn reaches_global_account(&self) -> bool {
        let mut users = self
            .all()
            .flat_map(|it| it.logins.iter().flat_map(|(_, user)| user).chain(&it.anonymous));
        users.any(|user| user.role != Role::System && user.account.is_empty())
    }

    /// A random text for a new connection if a user has an nkey, and otherwise an empty one.
    pub(crate) fn nonce(&self) -> String {
        if !self.logins.iter().any(|(it, _)| matches!(it, Credentials::Nkey(_))) {
            return String::new();
        }
        BASE64_URL_SAFE_NO_PAD.encode([(); 2].map(|()| randomness::draw().to_le_bytes()).concat())
    }

    /// Finds the user that the credentials prove, if any. An error is a reason to close the
    /// connection without a verdict.
    pub(crate) async fn check(
        &self,
        connect: &Connect,
        nonce: &str,
        proof: Option<&Proof>,
        verified: &Verified,
    ) -> Result<Option<Arc<User>>, &'static str> {
        let Connect { auth_token, user, pass, nkey, sig, jwt, .. } = connect;
        let [token, name, password, key, signature, jwt] =
            [auth_token, user, pass, nkey, sig, jwt].map(|it| it.as_deref().unwrap_or_default());
        let has_keys = self.logins.iter().any(|(it, _)| matches!(it, Credentials::Nkey(_)));
        if let Some(names) = self.names.as_ref().filter(|_| !has_keys || key.is_empty()) {
            let found = proof.and_then(|proof| names.find(&proof.certificate()?));
            let Some((Credentials::Password { password: secret, .. }, user)) =
                found.map(|position| &self.logins[position])
            else {
                return Ok(None);
            };
            let is_proven = matches_secret(secret, password, verified).await?;
            return Ok(user.clone().filter(|_| is_proven));
        }
        if self.logins.is_empty()
            || [token, name, password, key, jwt].iter().all(|it| it.is_empty())
        {
            return Ok(self.anonymous.clone());
        }
        // As in nats-server, a client that names a user cannot fall back on other credentials.
        let has_users =
            self.logins.iter().any(|(it, _)| matches!(it, Credentials::Password { .. }));
        for (credentials, user) in &self.logins {
            let is_proven = match credentials {
                Credentials::Password { .. } | Credentials::Token(_)
                    if has_keys && !key.is_empty() =>
                {
                    false
                }
                Credentials::Token(_) if has_users && !name.is_empty() => false,
                Credentials::Nkey(public) if public == key => is_signed(public, nonce, signature),
                Credentials::Password { user, password: secret } if user == name => {
                    matches_secret(secret, password, verified).await?
                }
                Credentials::Token(secret) if !token.is_empty() => {
                    matches_secret(secret, token, verified).await?
                }
                _ => false,
            };
            if is_proven {
                return Ok(user.clone());
            }
        }
        Ok(None)
    }
}

pub(crate) fn is_bcrypt(secret: &str) -> bool {
    ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|prefix| secret.starts_with(prefix))
}

async fn matches_secret(
    secret: &str,
    given: &str,
    verified: &Verified,
) -> Result<bool, &'static str> {
    if !is_bcrypt(secret) {
        // The time that a comparison of digests takes reveals nothing about the secret.
        let [secret, given] = [secret, given].map(|text| digest(&SHA256, text.as_bytes()));
        return Ok(secret.as_ref() == given.as_ref());
    }
    // bcrypt ignores the rest, so that each hash has only a few digests.
    let given = given.as_bytes()[..given.len().min(72)].to_vec();
    let pair = digest(&SHA256, &[secret.as_bytes(), b" ", &given].concat()).as_ref().to_vec();
    let known = || verified.0.lock().unwrap_or_else(PoisonError::into_inner);
    if known().contains(&pair) {
        return Ok(true);
    }
    let _turn = timeout(HASHING_WAIT, HASHING.acquire()).await.map_err(|_| "Too Many Logins")?;
    let (is_known, hash) = (known().contains(&pair), secret.to_owned());
    let check = || tokio::task::spawn_blocking(move || bcrypt::verify(given, &hash));
    let matches = is_known || matches!(check().await, Ok(Ok(true)));
    known().extend(matches.then_some(pair));
    Ok(matches)
}

fn is_signed(nkey: &str, nonce: &str, signature: &str) -> bool {
    let signature =
        BASE64_URL_SAFE_NO_PAD.decode(signature).or_else(|_| BASE64_STANDARD.decode(signature));
    let (Some(key), Ok(signature)) = (public_key(nkey), signature) else { return false };
    // A signature of an empty nonce could be replayed.
    !nonce.is_empty()
        && UnparsedPublicKey::new(&ED25519, key).verify(nonce.as_bytes(), &signature).is_ok()
}
