//! How one gets into a NATS server: where it is, and what proves who we are.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_nats::{Client, ConnectOptions, Event};
use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use serde::Deserialize;
use thiserror::Error;

use super::tls;
use super::urls::{Urls, UserInfo};
use crate::LOG;
use crate::transport::pem;
use crate::transport::tls::TlsError;

/// The first pause before a lost server is tried again; it doubles up to the largest.
const RECONNECT_MIN: Duration = Duration::from_millis(50);
/// The largest such pause.
const RECONNECT_MAX: Duration = Duration::from_secs(1);
/// How often the server must show that it is alive.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Bytes around a published message when its leader sends it to the others, at most: mostly its subject.
const REPLICATION_OVERHEAD: u64 = 66 * 1024;
/// Messages that may wait in one subscription; at the bound further ones are dropped.
pub(super) const SUBSCRIPTION_CAPACITY: usize = 8 * 1024;

/// Where a NATS server is, and what proves who we are. At most one kind of proof is used: the
/// first that is given, in the order of the fields, then the credentials in a URL, then the
/// environment variables `JETWAKE_NATS_USER` and `JETWAKE_NATS_PASSWORD`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NatsAccess {
    /// URLs of one server or of several of one cluster, such as `nats://127.0.0.1:4222`. `tls://`
    /// asks for TLS. An entry may be a comma-separated list, and a URL may contain
    /// `user:password@` or `token@`.
    pub servers: Vec<String>,
    /// A file of credentials, as `nsc` writes them.
    pub credentials: Option<PathBuf>,
    /// A file with the seed of an nkey.
    pub nkey: Option<PathBuf>,
    /// A user's name.
    pub user: Option<String>,
    /// The user's password; `JETWAKE_NATS_PASSWORD` if there is none.
    pub password: Option<String>,
    /// Certificates of authorities that are trusted beside those of the system.
    pub ca: Option<PathBuf>,
    /// Tokens that stand before every subject between peers, such as `jetwake.site7`. nats-servers
    /// from 2.12 on let nobody publish on `$NRG.>` outside the system account: nodes that meet in
    /// another account need a prefix, the same for all of them. Without one the subjects are those
    /// of nats-servers, and so are the peers.
    pub prefix: Option<String>,
    /// The JetStream domain by which NATS clients find the API of our streams, `$JS.DOMAIN.API`; without
    /// one it is `$JS.API`. Only where clients are served.
    pub domain: Option<String>,
    /// Our certificate, for servers that ask for one.
    pub certificate: Option<PathBuf>,
    /// The key of our certificate.
    pub key: Option<PathBuf>,
}

/// Passwords are not for logs.
impl fmt::Debug for NatsAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsAccess").field("servers", &self.shown_servers()).finish_non_exhaustive()
    }
}

/// A NATS server that cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NatsError {
    /// A file of the proof cannot be read.
    #[error("{}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the operating system said.
        why: std::io::Error,
    },
    /// The settings contradict each other.
    #[error("nats: {0}")]
    Settings(&'static str),
    /// The server is not there, or does not let us in.
    #[error("NATS server {servers}: {why}{}", hint(.why))]
    Connect {
        /// Where it should be.
        servers: String,
        /// What happened.
        why: async_nats::ConnectError,
    },
    /// The clients' requests to JetStream's API would be answered by a nats-server as well.
    #[error(
        "NATS server {servers}: the account has JetStream, which answers at {api} ({found}): serve \
         clients in an account without it, or in a domain"
    )]
    HasJetStream {
        /// Where the server is.
        servers: String,
        /// The API's subjects.
        api: String,
        /// What it answered.
        found: String,
    },
    /// What a leader appends would not get to its peers.
    #[error(
        "NATS server {servers}: takes messages of {found} bytes at most (max_payload), expected more \
         than {}",
        REPLICATION_OVERHEAD
    )]
    SmallMessages {
        /// Where the server is.
        servers: String,
        /// The bytes.
        found: u64,
    },
    /// The connection ended before all was set up.
    #[error("NATS server {servers}: {why}")]
    Ended {
        /// Where it should be.
        servers: String,
        /// What happened.
        why: String,
    },
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Explains a certificate from another CA. async-nats exposes the TLS error only as text.
fn hint(error: &async_nats::ConnectError) -> &'static str {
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
    /// The paths in it, for who has to complete them.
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

    /// Connects, and stays connected: a connection that is lost is made again, with all
    /// subscriptions, until the client is dropped. What the client publishes itself does not come
    /// back to it. `name` is shown by the server's monitoring; `happened` hears of what becomes of
    /// the connection.
    ///
    /// # Errors
    /// [`NatsError`] if the server is not there now, or does not let us in.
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
            // The core's subjects are sound, and a client's reply is checked by the server.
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

    /// Bounds what a leader appends by what the server takes: what is in the log and does not get to the
    /// peers keeps their group from committing anything. What peers send may be larger still, as servers
    /// pass on whatever another one lets in.
    ///
    /// # Errors
    /// [`NatsError`] if the server is not there now, does not let us in, or takes next to nothing.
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
            tracing::info!(target: LOG, "messages may have {max} bytes, by the max_payload of the server");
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
            options = self.log_in(options, in_url);
        }
        let own = match (self.certificate.clone(), self.key.clone()) {
            (Some(certificate), Some(key)) => Some(tls::Files { certificate, key }),
            (None, None) => None,
            _ => return Err(NatsError::Settings("certificate and key: expected both, or neither")),
        };
        if self.ca.is_some() || own.is_some() {
            options = options.tls_client_config(tls::config(self.ca.as_deref(), own)?);
        }
        Ok(options.require_tls(self.ca.is_some()))
    }

    /// Adds a user and password, or a token: from the fields, else the URL, else the environment.
    fn log_in(&self, options: ConnectOptions, in_url: Option<UserInfo>) -> ConnectOptions {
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
            return options;
        };
        // One user's password is never sent for another.
        let mut own = sources.iter().filter(|source| source.name == *name);
        let password = self.password.clone().or_else(|| own.find_map(|it| it.password.clone()));
        match password.or(for_any) {
            None if may_be_token => options.token(name.clone()),
            password => options.user_and_password(name.clone(), password.unwrap_or_default()),
        }
    }
}

fn read(file: &Path) -> Result<String, NatsError> {
    pem::read(file).map_err(|why| NatsError::File { path: file.to_owned(), why })
}
