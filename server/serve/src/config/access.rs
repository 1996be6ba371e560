//! The ways in which clients connect and log in.

use std::path::PathBuf;
use std::time::Duration;

use jetwake_router::{Permissions, Role, User};

use super::Config;

/// One way to log in, and the rights that it gives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Login {
    /// The proof that a client must give.
    pub credentials: Credentials,
    /// The user's account, or empty for the global one. [`Role::System`] overrides it.
    pub account: String,
    /// The user's privileges.
    pub role: Role,
    /// The subjects that the user may use.
    pub permissions: Permissions,
    /// The listeners at which the user may log in, or `None` for all.
    pub allowed_connection_types: Option<Vec<ConnectionType>>,
}

impl Login {
    pub(crate) fn allows(&self, kind: ConnectionType) -> bool {
        self.allowed_connection_types.as_ref().is_none_or(|all| all.contains(&kind))
    }
}

/// The limits on the clients of a configured account.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientLimits {
    /// These two apply to the whole cluster.
    pub(crate) connections: Option<usize>,
    pub(crate) leaves: Option<usize>,
    /// These two apply to each connection.
    pub(crate) subscriptions: Option<usize>,
    pub(crate) payload: Option<usize>,
}

impl ClientLimits {
    /// Lowers a user's limits to these.
    pub(crate) fn impose(self, user: &mut User) {
        user.max_subscriptions = user.max_subscriptions.into_iter().chain(self.subscriptions).min();
        user.max_payload = user.max_payload.into_iter().chain(self.payload).min();
    }
}

/// A way to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionType {
    /// NATS over TCP, with or without TLS.
    Standard,
    /// NATS over WebSocket.
    WebSocket,
    /// A leaf node over TCP, with or without TLS.
    Leaf,
    /// A leaf node over WebSocket.
    WebSocketLeaf,
}

impl From<Credentials> for Login {
    fn from(credentials: Credentials) -> Self {
        Self {
            credentials,
            account: String::new(),
            role: Role::Application,
            permissions: Permissions::default(),
            allowed_connection_types: None,
        }
    }
}

/// The proof of a login. A token or password may be a bcrypt hash.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Credentials {
    /// A token.
    Token(String),
    /// A user and a password.
    Password {
        /// The user's name.
        user: String,
        /// The password.
        password: String,
    },
    /// A signature by the user with this public nkey.
    Nkey(String),
}

impl Credentials {
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Token(text) | Self::Nkey(text) => text.is_empty(),
            Self::Password { user, password } => user.is_empty() && password.is_empty(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Token(_) => "",
            Self::Password { user: name, .. } | Self::Nkey(name) => name,
        }
    }
}

/// Leaves out the secrets.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Credentials").field(&self.name()).finish()
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2.
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// A certificate of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The chain, in PEM.
    pub cert_file: PathBuf,
    /// Its private key.
    pub key_file: PathBuf,
}

/// TLS for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientTls {
    /// The server's certificate chain, in PEM.
    pub cert_file: PathBuf,
    /// The certificate's private key.
    pub key_file: PathBuf,
    /// The certificate authorities for `verify`.
    pub ca_file: Option<PathBuf>,
    /// Whether clients must present a certificate from one of those authorities.
    pub verify: bool,
    /// Whether the handshake comes before the server's `INFO`.
    pub handshake_first: bool,
    /// Maximum duration of a handshake.
    pub timeout: Duration,
    /// Whether a client may present a certificate, which must then be from one of the authorities.
    pub verify_optional: bool,
    /// Like `verify`, and the certificate names the user.
    pub verify_and_map: bool,
    /// With `handshake_first`, the time after which a silent client gets the `INFO` first.
    pub handshake_fallback: Option<Duration>,
    /// The oldest version that clients may use.
    pub min_version: TlsVersion,
    /// The IANA names of the suites for TLS 1.2. Empty allows all.
    pub cipher_suites: Vec<String>,
    /// The curves for the key exchange: `X25519`, `CurveP256` or `CurveP384`. Empty allows all.
    pub curve_preferences: Vec<String>,
    /// The SHA-256 of the `SubjectPublicKeyInfo` of each client that may connect. Empty allows all.
    pub pinned_certs: Vec<[u8; 32]>,
    /// Further certificates. A client gets the first that has the name for which it asks.
    pub more_certs: Vec<CertificateFiles>,
    /// Maximum handshakes in a second. Further clients are disconnected.
    pub connection_rate_limit: Option<usize>,
}

impl ClientTls {
    /// TLS with this certificate and key, and without client certificates.
    pub fn new(cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self {
            cert_file: cert_file.into(),
            key_file: key_file.into(),
            ca_file: None,
            verify: false,
            handshake_first: false,
            timeout: Duration::from_secs(2),
            verify_optional: false,
            verify_and_map: false,
            handshake_fallback: None,
            min_version: TlsVersion::V1_2,
            cipher_suites: Vec::new(),
            curve_preferences: Vec::new(),
            pinned_certs: Vec::new(),
            more_certs: Vec::new(),
            connection_rate_limit: None,
        }
    }

    pub(crate) const fn verifies(&self) -> bool {
        self.verify || self.verify_and_map
    }

    /// Maximum time from the start of a connection to the end of its handshake.
    pub(crate) fn delay(&self) -> Duration {
        self.timeout + self.handshake_fallback.unwrap_or_default()
    }
}

impl Config {
    pub(crate) fn requires_tls(&self) -> bool {
        let is_always_first =
            |tls: &ClientTls| tls.handshake_first && tls.handshake_fallback.is_none();
        self.tls.as_ref().is_some_and(|tls| !self.allow_non_tls || is_always_first(tls))
    }

    /// Whether no client connects without a certificate.
    pub(crate) fn requires_certificates(&self) -> bool {
        self.requires_tls() && self.tls.as_ref().is_some_and(ClientTls::verifies)
    }

    /// Whether a certificate is all that a client needs.
    pub(crate) fn relies_on_certificates(&self) -> bool {
        self.is_open() && self.requires_certificates()
    }
}
