//! The address and credentials of a NATS server, and the connection to it.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event};
use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use serde::Deserialize;
use thiserror::Error;
use tokio_rustls::rustls::ClientConfig;

use super::tls;
use super::urls::{Urls, UserInfo};
use crate::LOG;
use crate::transport::pem;
use crate::transport::tls::TlsError;

/// Initial delay before reconnecting to the server. It doubles up to [`RECONNECT_MAX`].
const RECONNECT_MIN: Duration = Duration::from_millis(50);
/// Maximum reconnect delay.
const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// Interval between pings to the server.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum bytes that replication adds to a published message, mostly for its subject.
const REPLICATION_OVERHEAD: u64 = 66 * 1024;
/// Maximum messages queued in one subscription. Further messages are dropped.
pub(super) const SUBSCRIPTION_CAPACITY: usize = 8 * 1024;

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
    /// The server is unreachable, or rejects the connection.
    #[error("NATS server {servers}: {why}{}", hint(.why))]
    Connect {
        /// The server URLs, without credentials.
        servers: String,
        /// The cause.
        why: async_nats::ConnectError,
    },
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
    /// The connection failed during setup.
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

/// Explains a certificate from another CA. async-nats exposes the TLS error only as text.
pub(super) fn hint(error: &dyn fmt::Display) -> &'static str {
    let text = error.to_string();
    if text.contains("UnknownIssuer") || text.contains("BadSignature") {
        ": the server's certificate is from another certificate authority (CA); see --server-ca"
    } else if text.contains("UnknownCA") {
        ": the client certificate is from another certificate authority (CA) than the server trusts"
    } else {
        ""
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
        servers.iter().map(|server| server.as_url_str()).collect::<Vec<_>>().join(", ")
    }

    /// Connects to the server. Until it is dropped, the client reconnects and restores its
    /// subscriptions after a lost connection. It does not receive its own messages. `name` appears
    /// in the server's monitoring, and `on_event` is called for each connection event.
    ///
    /// # Errors
    /// [`NatsError`] if the server is unreachable now, or rejects the connection.
    pub async fn connect(
        &self,
        name: &str,
        on_event: impl Fn(&Event) + Send + Sync + 'static,
    ) -> Result<Client, NatsError> {
        let Urls { servers, user_info } = Urls::parse(&self.servers)?;
        let options = self
            .options(user_info)?
            .name(name)
            .no_echo()
            .ping_interval(PING_INTERVAL)
            .subscription_capacity(SUBSCRIPTION_CAPACITY)
            .reconnect_delay_callback(|attempts| {
                let doublings = u32::try_from(attempts).unwrap_or(u32::MAX).min(16);
                RECONNECT_MIN.saturating_mul(1 << doublings).min(RECONNECT_MAX)
            })
            // The core's subjects are valid, and the server validates a client's reply subject.
            .skip_subject_validation(true)
            .event_callback(move |event| {
                on_event(&event);
                std::future::ready(())
            });
        options
            .connect(servers)
            .await
            .map_err(|why| NatsError::Connect { servers: self.shown_servers(), why })
    }

    /// Lowers the limits on what a leader appends to fit the server's `max_payload`: a record that
    /// cannot reach the followers would block all commits in its group. Messages from peers may
    /// still be larger, because a server forwards whatever another server accepted.
    ///
    /// # Errors
    /// [`NatsError`] if the server is unreachable now, rejects the connection, or has too small a
    /// `max_payload`.
    #[doc(hidden)]
    pub async fn bound(&self, name: &str, limits: Limits) -> Result<Limits, NatsError> {
        let client = self.connect(name, |_| {}).await?;
        let found = client.max_payload() as u64;
        let max = found.saturating_sub(REPLICATION_OVERHEAD);
        if max == 0 {
            return Err(NatsError::SmallMessages { servers: self.shown_servers(), found });
        }
        let max = ByteCount::new(max);
        if limits.message > max {
            tracing::info!(target: LOG, "message size limited to {max} bytes by the NATS server's max_payload");
        }
        Ok(Limits {
            message: limits.message.min(max),
            append_entry_bytes: limits.append_entry_bytes.min(max),
            ..limits
        })
    }

    fn options(&self, in_url: Option<UserInfo>) -> Result<ConnectOptions, NatsError> {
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
        let mut options = ConnectOptions::new();
        if let Some(file) = &self.credentials {
            options = options
                .credentials(&read(file)?)
                .map_err(|why| NatsError::File { path: file.clone(), why })?;
        } else if let Some(file) = &self.nkey {
            options = options.nkey(read(file)?.trim().to_owned());
        } else {
            options = match self.login(in_url) {
                Some(Login::Token(token)) => options.token(token),
                Some(Login::User { name, password }) => options.user_and_password(name, password),
                None => options,
            };
        }
        if let Some(config) = self.custom_tls()? {
            options = options.tls_client_config(config);
        }
        Ok(options.require_tls(self.ca.is_some()))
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

    /// The user and password, or the token: from the fields, else the URL, else the environment.
    pub(super) fn login(&self, in_url: Option<UserInfo>) -> Option<Login> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let in_environment = variable("JETWAKE_NATS_USER")
            .map(|name| UserInfo { name, password: variable("JETWAKE_NATS_PASSWORD") });
        let in_fields = self.user.clone().map(|name| UserInfo { name, password: None });
        let may_be_token = in_fields.is_none() && in_url.is_some();
        // A password without a user in the environment is for any user.
        let for_any = variable("JETWAKE_NATS_PASSWORD").filter(|_| in_environment.is_none());
        let sources: Vec<_> = [in_fields, in_url, in_environment].into_iter().flatten().collect();
        let Some(UserInfo { name, .. }) = sources.first() else {
            if self.password.is_some() {
                tracing::warn!(target: LOG, "the NATS password is not used, because there is no user");
            }
            return None;
        };
        // One user's password is never sent for another.
        let mut own = sources.iter().filter(|source| source.name == *name);
        let password = self.password.clone().or_else(|| own.find_map(|it| it.password.clone()));
        Some(match password.or(for_any) {
            None if may_be_token => Login::Token(name.clone()),
            password => Login::User { name: name.clone(), password: password.unwrap_or_default() },
        })
    }
}

/// Credentials that are not a file.
#[derive(Clone)]
pub(super) enum Login {
    Token(String),
    User { name: String, password: String },
}

pub(super) fn read(file: &Path) -> Result<String, NatsError> {
    pem::read(file).map_err(|why| NatsError::File { path: file.to_owned(), why })
}
