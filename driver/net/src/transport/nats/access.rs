//! The address and credentials of a NATS server, and the errors of a connection to it.

use std::fmt;
use std::path::PathBuf;

use serde::Deserialize;
use thiserror::Error;
use tokio_rustls::rustls::ClientConfig;

use super::login::Login;
use super::tls;
use super::urls::Urls;
use crate::transport::tls::TlsError;

/// Maximum bytes that replication adds to a published message, mostly for its subject.
pub(super) const REPLICATION_OVERHEAD: u64 = 66 * 1024;

/// The address and credentials of a NATS server. Only one kind of credentials is used: the first
/// that is given, in the order of the fields, then the credentials in a URL, then the environment
/// variables `JETWAKE_NATS_USER` and `JETWAKE_NATS_PASSWORD`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NatsAccess {
    /// URLs of one server or of several of one cluster, such as `nats://127.0.0.1:4222`. `tls://`
    /// requires TLS. An entry may be a comma-separated list, and a URL may contain
    /// `user:password@` or `token@`.
    pub servers: Vec<String>,
    /// A credentials file, as written by `nsc`.
    pub credentials: Option<PathBuf>,
    /// A file with the seed of an nkey.
    pub nkey: Option<PathBuf>,
    /// The user name.
    pub user: Option<String>,
    /// The user's password; `JETWAKE_NATS_PASSWORD` if there is none.
    pub password: Option<String>,
    /// A file of CA certificates to trust in addition to the system's.
    pub ca: Option<PathBuf>,
    /// A prefix for every subject between peers, such as `jetwake.site7`. From version 2.12,
    /// nats-server forbids publishing on `$NRG.>` outside the system account, so nodes in another
    /// account need a prefix, the same on all of them. Without one, nodes use nats-server's own
    /// subjects and can have nats-servers as peers.
    pub prefix: Option<String>,
    /// The JetStream domain of this cluster's streams. NATS clients reach the API at
    /// `$JS.DOMAIN.API`, or at `$JS.API` without a domain. Used only for serving clients.
    pub domain: Option<String>,
    /// The client certificate, for servers that require one.
    pub certificate: Option<PathBuf>,
    /// The client certificate's private key.
    pub key: Option<PathBuf>,
}

/// Omits credentials, so that they never reach a log.
impl fmt::Debug for NatsAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsAccess").field("servers", &self.shown_servers()).finish_non_exhaustive()
    }
}

/// An error in connecting to a NATS server or in using it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NatsError {
    /// A credentials or nkey file cannot be read.
    #[error("{}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// The settings are invalid or contradict each other.
    #[error("nats: {0}")]
    Settings(&'static str),
    /// A nats-server would also answer the clients' JetStream API requests.
    #[error(
        "NATS server {servers}: the account has JetStream, which answers at {api} ({found}): serve \
         clients in an account without it, or in a domain"
    )]
    HasJetStream {
        /// The server URLs, without credentials.
        servers: String,
        /// The API's subjects.
        api: String,
        /// A summary of the server's response to the probe.
        found: String,
    },
    /// The server's `max_payload` is too small to replicate any message.
    #[error(
        "NATS server {servers}: max_payload is {found} bytes, expected more than {}",
        REPLICATION_OVERHEAD
    )]
    SmallMessages {
        /// The server URLs, without credentials.
        servers: String,
        /// The server's `max_payload`, in bytes.
        found: u64,
    },
    /// The server is unreachable, or rejects the connection.
    #[error("NATS server {servers}: {why}")]
    Ended {
        /// The server URLs, without credentials.
        servers: String,
        /// The cause.
        why: String,
    },
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Explains a certificate from another CA, given the text of a TLS error.
pub fn hint(error: &dyn fmt::Display) -> &'static str {
    let text = error.to_string();
    if text.contains("UnknownIssuer") || text.contains("BadSignature") {
        ": the server's certificate is from another certificate authority (CA); see --server-ca"
    } else if text.contains("UnknownCA") {
        ": the client certificate is from another certificate authority (CA) than the server trusts"
    } else {
        ""
    }
}

/// What another library needs to connect with a [`NatsAccess`].
pub struct Endpoints {
    /// The URLs, without credentials.
    pub urls: Vec<String>,
    /// The credentials.
    pub login: Login,
    /// The TLS configuration, if the settings have a CA or a client certificate.
    pub tls: Option<ClientConfig>,
}

impl Endpoints {
    /// Validates the settings and their files.
    pub fn new(access: &NatsAccess) -> Result<Self, NatsError> {
        let Urls { servers, user_info } = Urls::parse(&access.servers)?;
        access.check_prefix()?;
        let login = Login::new(access, user_info);
        login.prove(b"")?;
        let urls = servers.iter().map(ToString::to_string).collect();
        Ok(Self { urls, login, tls: access.custom_tls()? })
    }
}

impl NatsAccess {
    /// The file paths in these settings, so that the caller can resolve relative ones.
    pub fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { credentials, nkey, ca, certificate, key, .. } = self;
        [credentials, nkey, ca, certificate, key].into_iter().flatten()
    }

    /// The servers' URLs without credentials, for errors and logs.
    pub(super) fn shown_servers(&self) -> String {
        let Ok(Urls { servers, .. }) = Urls::parse(&self.servers) else {
            return "(invalid)".into();
        };
        servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }

    pub(super) fn check_prefix(&self) -> Result<(), NatsError> {
        let is_prefix = |text: &str| {
            text.split('.').all(|token| {
                !token.is_empty()
                    && token
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            })
        };
        if self.prefix.as_deref().is_some_and(|prefix| !is_prefix(prefix)) {
            return Err(NatsError::Settings(
                "prefix: expected tokens of letters, digits, '-' and '_', with dots between them",
            ));
        }
        Ok(())
    }

    /// The TLS configuration, if these settings have a CA or a client certificate.
    pub(super) fn custom_tls(&self) -> Result<Option<ClientConfig>, NatsError> {
        let own = match (self.certificate.clone(), self.key.clone()) {
            (Some(certificate), Some(key)) => Some(tls::Files { certificate, key }),
            (None, None) => None,
            _ => return Err(NatsError::Settings("certificate and key: expected both, or neither")),
        };
        let is_custom = self.ca.is_some() || own.is_some();
        Ok(is_custom.then(|| tls::config(self.ca.as_deref(), own)).transpose()?)
    }
}
