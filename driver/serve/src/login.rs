//! Checks a client's credentials, and loads the certificates for its TLS. Upstream: `auth.go`.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use crc::{CRC_16_XMODEM, Crc};
use data_encoding::BASE32_NOPAD;
use jetwake::Time;
use jetwake_net::randomness;
use jetwake_net::transport::pem;
use jetwake_router::{Connect, Role, User};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, UnparsedPublicKey};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig, crypto};

use crate::config::{ClientTls, Config, Credentials, Login};
use crate::error::ServeError;
use crate::shared::wall_clock;

/// Maximum bcrypt checks at once in this process. Each occupies a processor.
static HASHING: Semaphore = Semaphore::const_new(2);
/// Maximum time that a login waits for its turn. Then the connection is closed without an error, so
/// that the client tries again.
const HASHING_WAIT: Duration = Duration::from_secs(10);
/// The first byte of a user's public nkey: `U` in base32.
const USER_PREFIX: u8 = 20 << 3;

/// The settings that decide which clients are admitted.
pub(crate) struct Gate {
    logins: Vec<(Credentials, Arc<User>)>,
    /// The user of clients without credentials, if they are admitted.
    anonymous: Option<Arc<User>>,
    /// The acceptor, whether the handshake precedes `INFO`, and its timeout.
    pub(crate) tls: Option<(TlsAcceptor, bool, Duration)>,
    pub(crate) write_deadline: Duration,
    pub(crate) loaded: Time,
}

/// The bcrypt hash that a connection's secret has matched, so that a reload need not compute it.
#[derive(Default)]
pub(crate) struct Verified(String);

impl Gate {
    pub(crate) fn new(config: &Config) -> Result<Self, ServeError> {
        let user = |login: &Login| {
            let mut user = User::default();
            (user.name, user.role) = (login.credentials.name().into(), login.role);
            (user.account, user.permissions) = (login.account.clone(), login.permissions.clone());
            (login.credentials.clone(), Arc::new(user))
        };
        let logins: Vec<_> = config.logins.iter().map(user).collect();
        let anonymous = if let Some(name) = &config.no_auth_user {
            let named = logins.iter().find(|(_, user)| user.name == *name && !name.is_empty());
            let unknown =
                || ServeError::setting("no_auth_user", format!("there is no user {name:?}"));
            Some(Arc::clone(&named.ok_or_else(unknown)?.1))
        } else if logins.iter().all(|(_, user)| user.role == Role::System) {
            // As in nats-server, a system account alone does not close the global one.
            let mut user = User::default();
            user.role = if logins.is_empty() { Role::Unrestricted } else { Role::Application };
            Some(Arc::new(user)).filter(|_| logins.is_empty() || config.open_application_account)
        } else {
            None
        };
        let tls = |tls: &ClientTls| acceptor(tls).map(|it| (it, tls.handshake_first, tls.timeout));
        let tls = config.tls.as_ref().map(tls).transpose()?;
        Ok(Self {
            logins,
            anonymous,
            tls,
            write_deadline: config.write_deadline,
            loaded: wall_clock(),
        })
    }

    pub(crate) const fn admits_anonymous(&self) -> bool {
        self.anonymous.is_some()
    }

    pub(crate) fn reaches_global_account(&self) -> bool {
        let mut users = self.logins.iter().map(|(_, user)| user).chain(&self.anonymous);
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
        verified: &mut Verified,
    ) -> Result<Option<Arc<User>>, &'static str> {
        let Connect { auth_token, user, pass, nkey, sig, jwt, .. } = connect;
        let [token, name, password, key, signature, jwt] =
            [auth_token, user, pass, nkey, sig, jwt].map(|it| it.as_deref().unwrap_or_default());
        if self.logins.is_empty()
            || [token, name, password, key, jwt].iter().all(|it| it.is_empty())
        {
            return Ok(self.anonymous.clone());
        }
        for (credentials, user) in &self.logins {
            let is_proven = match credentials {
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
                return Ok(Some(Arc::clone(user)));
            }
        }
        Ok(None)
    }
}

async fn matches_secret(
    secret: &str,
    given: &str,
    verified: &mut Verified,
) -> Result<bool, &'static str> {
    if !["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|prefix| secret.starts_with(prefix)) {
        // The time that a comparison of digests takes reveals nothing about the secret.
        let [secret, given] = [secret, given].map(|text| digest(&SHA256, text.as_bytes()));
        return Ok(secret.as_ref() == given.as_ref());
    }
    if verified.0 != secret {
        let turn = timeout(HASHING_WAIT, HASHING.acquire()).await.map_err(|_| "Too Many Logins")?;
        let (hash, given) = (secret.to_owned(), given.to_owned());
        let check = tokio::task::spawn_blocking(move || (bcrypt::verify(given, &hash), turn).0);
        if matches!(check.await, Ok(Ok(true))) {
            verified.0 = secret.into();
        }
    }
    Ok(verified.0 == secret)
}

/// Decodes a user's public nkey. Upstream: `strkey.go` in `nats-io/nkeys`.
pub(crate) fn public_key(nkey: &str) -> Option<[u8; 32]> {
    let bytes = BASE32_NOPAD.decode(nkey.as_bytes()).ok()?;
    let (body, checksum) = bytes.split_last_chunk()?;
    let is_intact = Crc::<u16>::new(&CRC_16_XMODEM).checksum(body).to_le_bytes() == *checksum;
    body.strip_prefix(&[USER_PREFIX]).filter(|_| is_intact)?.try_into().ok()
}

fn is_signed(nkey: &str, nonce: &str, signature: &str) -> bool {
    let signature =
        BASE64_URL_SAFE_NO_PAD.decode(signature).or_else(|_| BASE64_STANDARD.decode(signature));
    let (Some(key), Ok(signature)) = (public_key(nkey), signature) else { return false };
    // A signature of an empty nonce could be replayed.
    !nonce.is_empty()
        && UnparsedPublicKey::new(&ED25519, key).verify(nonce.as_bytes(), &signature).is_ok()
}

fn acceptor(tls: &ClientTls) -> Result<TlsAcceptor, ServeError> {
    let invalid = |why: &dyn std::fmt::Display| ServeError::setting("tls", why);
    let provider = Arc::new(crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder.with_safe_default_protocol_versions().map_err(|why| invalid(&why))?;
    let builder = match (&tls.ca_file, tls.verify) {
        (_, false) => builder.with_no_client_auth(),
        (None, true) => return Err(invalid(&"verify needs a ca_file")),
        (Some(file), true) => {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(pem::certificates(file).map_err(|why| invalid(&why))?);
            let verifier =
                WebPkiClientVerifier::builder_with_provider(roots.into(), provider).build();
            let file = file.display();
            builder.with_client_cert_verifier(
                verifier.map_err(|why| invalid(&format!("{file}: {why}")))?,
            )
        }
    };
    let chain = pem::certificates(&tls.cert_file).map_err(|why| invalid(&why))?;
    let key = pem::key(&tls.key_file).map_err(|why| invalid(&why))?;
    let config = builder.with_single_cert(chain, key).map_err(|why| {
        invalid(&format!("{} and {}: {why}", tls.cert_file.display(), tls.key_file.display()))
    })?;
    Ok(Arc::new(config).into())
}
