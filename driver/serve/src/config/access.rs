//! The ways in which clients connect and log in.

use std::path::PathBuf;
use std::time::Duration;

use jetwake_router::{Permissions, Role};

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
}

impl From<Credentials> for Login {
    fn from(credentials: Credentials) -> Self {
        Self {
            credentials,
            account: String::new(),
            role: Role::Application,
            permissions: Permissions::default(),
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

/// TLS 1.3 for clients.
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
}

impl ClientTls {
    /// TLS with this certificate and key, and without client certificates.
    pub fn new(cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        let (cert_file, key_file, timeout) =
            (cert_file.into(), key_file.into(), Duration::from_secs(2));
        Self { cert_file, key_file, ca_file: None, verify: false, handshake_first: false, timeout }
    }
}
