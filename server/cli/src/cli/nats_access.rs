//! The flags for connecting and authenticating to a NATS server.

use std::path::PathBuf;

use crate::transport::nats::NatsAccess;
use clap::Args;

use super::Failure;

/// The URLs of a NATS cluster, and the credentials for it.
#[derive(Args)]
pub(super) struct NatsArguments {
    /// The URL of a NATS server, such as nats://127.0.0.1:4222 or tls://HOST:PORT. For more servers
    /// of the same cluster, repeat the flag or separate URLs with commas. USER:PASSWORD@ or TOKEN@
    /// before the host is used to log in.
    #[arg(long = "server", value_name = "URL", help_heading = "NATS server")]
    servers: Vec<String>,

    /// A credentials file, as written by nsc.
    #[arg(long = "creds", value_name = "FILE", help_heading = "NATS server")]
    credentials: Option<PathBuf>,

    /// A file that contains an nkey seed.
    #[arg(long, value_name = "FILE", help_heading = "NATS server")]
    nkey: Option<PathBuf>,

    /// The user name [env: JETWAKE_NATS_USER].
    #[arg(long, help_heading = "NATS server")]
    user: Option<String>,

    /// The user's password. Other users of this machine can see a flag, so prefer the variable
    /// [env: JETWAKE_NATS_PASSWORD].
    #[arg(long, help_heading = "NATS server", allow_hyphen_values = true)]
    password: Option<String>,

    /// CA certificates to trust in addition to the system's, in PEM.
    #[arg(long, value_name = "FILE", help_heading = "NATS server")]
    server_ca: Option<PathBuf>,

    /// The client certificate to present, in PEM.
    #[arg(long, value_name = "FILE", help_heading = "NATS server", requires = "server_key")]
    server_certificate: Option<PathBuf>,

    /// The private key of that certificate, in PEM.
    #[arg(long, value_name = "FILE", help_heading = "NATS server")]
    server_key: Option<PathBuf>,
}

impl NatsArguments {
    /// Returns the connection settings, or `None` without `--server`.
    pub(super) fn access(self) -> Option<NatsAccess> {
        (!self.servers.is_empty()).then(|| NatsAccess {
            servers: self.servers,
            credentials: self.credentials,
            nkey: self.nkey,
            user: self.user,
            password: self.password,
            ca: self.server_ca,
            certificate: self.server_certificate,
            key: self.server_key,
            ..NatsAccess::default()
        })
    }

    /// Returns the connection settings, or a usage error without `--server`.
    pub(super) fn required(self) -> Result<NatsAccess, Failure> {
        self.access().ok_or_else(|| Failure::Usage("--server: missing, expected a URL".into()))
    }
}
