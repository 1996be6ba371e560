//! The flags that clients use to find nodes and authenticate to them.
//!
//! Only [`AccessArguments`] reads the environment. Servers use [`TlsArguments`] alone,
//! so a client's variables never reach a server's settings.

use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use jetwake_net::internals::Security;
use jetwake_tokio::internals::DEFAULT_CLUSTER;

use super::{Failure, flag_or_variable};
use crate::client::{Access, NodeAddress};
use crate::transport::tls::TlsFiles;

/// The TLS files, or the choice of plain TCP.
#[derive(Args, Clone)]
pub(super) struct TlsArguments {
    /// The cluster's CA certificate, in PEM (`jetwake certify` creates one).
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    ca: Option<PathBuf>,

    /// The certificate to present, in PEM, signed by that CA.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    certificate: Option<PathBuf>,

    /// The private key of that certificate, in PEM.
    #[arg(long, value_name = "FILE", help_heading = "Security")]
    key: Option<PathBuf>,

    /// Use plain TCP instead of TLS, with no encryption or authentication: anyone who can reach the
    /// port can claim any identity.
    #[arg(long, help_heading = "Security", conflicts_with_all = ["ca", "certificate", "key"])]
    pub(super) insecure_plaintext: bool,
}

impl TlsArguments {
    /// The three files, if any of them was given.
    pub(super) fn files(self) -> Result<Option<TlsFiles>, Failure> {
        match (self.ca, self.certificate, self.key) {
            (None, None, None) => Ok(None),
            (Some(ca), Some(certificate), Some(key)) => Ok(Some(TlsFiles {
                ca: expand_home(ca)?,
                certificate: expand_home(certificate)?,
                key: expand_home(key)?,
            })),
            _ => Err(Failure::Usage("expected --ca, --certificate and --key together".into())),
        }
    }

    /// Fills in missing flags from the environment. A flag that selects TLS or plain TCP overrides
    /// the variables that select the other.
    fn or_environment(self) -> Result<Self, Failure> {
        if self.insecure_plaintext {
            return Ok(self);
        }
        let tls_by_flag = self.has_file().then_some(false);
        let plaintext = flag_or_variable(tls_by_flag, "JETWAKE_INSECURE_PLAINTEXT", boolean)?;
        let merged = Self {
            ca: flag_or_variable(self.ca, "JETWAKE_CA", PathBuf::from_str)?,
            certificate: flag_or_variable(
                self.certificate,
                "JETWAKE_CERTIFICATE",
                PathBuf::from_str,
            )?,
            key: flag_or_variable(self.key, "JETWAKE_KEY", PathBuf::from_str)?,
            insecure_plaintext: plaintext.unwrap_or(false),
        };
        if merged.insecure_plaintext && merged.has_file() {
            let why = "JETWAKE_INSECURE_PLAINTEXT conflicts with JETWAKE_CA, JETWAKE_CERTIFICATE and \
                       JETWAKE_KEY: unset one side, or choose with a flag";
            return Err(Failure::Usage(why.into()));
        }
        Ok(merged)
    }

    const fn has_file(&self) -> bool {
        self.ca.is_some() || self.certificate.is_some() || self.key.is_some()
    }
}

/// Replaces a leading `~/`, which a shell leaves alone inside quotes and after `--ca=`.
fn expand_home(path: PathBuf) -> Result<PathBuf, Failure> {
    let Ok(rest) = path.strip_prefix("~") else { return Ok(path) };
    let unknown = || Failure::Usage(format!("{}: the home directory is unknown", path.display()));
    Ok(std::env::home_dir().ok_or_else(unknown)?.join(rest))
}

fn boolean(text: &str) -> Result<bool, &'static str> {
    match &*text.to_ascii_lowercase() {
        "1" | "true" | "yes" | "on" => Ok(true),
        "0" | "false" | "no" | "off" => Ok(false),
        _ => Err("expected true or false"),
    }
}

/// Nodes separated by commas.
#[derive(Clone)]
struct NodeList(Vec<NodeAddress>);

impl FromStr for NodeList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let nodes = text.split(',').map(str::trim).filter(|node| !node.is_empty());
        nodes.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

/// The addresses of a cluster's nodes, and the settings for connecting to them.
#[derive(Args)]
#[command(after_help = ENVIRONMENT)]
pub(super) struct AccessArguments {
    /// A node, as HOST:PORT or NAME=HOST:PORT; repeat the flag or separate nodes with commas. The
    /// node's certificate must contain the name, or the host if no name is given.
    #[arg(long = "node", short, value_name = "[NAME=]HOST:PORT")]
    nodes: Vec<NodeList>,

    /// The cluster's name [default: jetwake]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    #[command(flatten)]
    tls: TlsArguments,
}

const ENVIRONMENT: &str = "\
JETWAKE_NODES, JETWAKE_CLUSTER, JETWAKE_CA, JETWAKE_CERTIFICATE, JETWAKE_KEY and \
JETWAKE_INSECURE_PLAINTEXT supply the flags that are not given. JETWAKE_ROUTE_LOGIN has the USER:PASSWORD of \
the routes, if they need one.";

impl AccessArguments {
    /// Completes the flags from the environment, and reads the certificates.
    pub(super) fn load(self) -> Result<(Vec<NodeAddress>, Access), Failure> {
        let given = !self.nodes.is_empty();
        let flags = NodeList(self.nodes.into_iter().flat_map(|list| list.0).collect());
        let nodes = flag_or_variable(given.then_some(flags), "JETWAKE_NODES", NodeList::from_str)?;
        let Some(NodeList(nodes)) = nodes.filter(|list| !list.0.is_empty()) else {
            return Err(Failure::Usage(
                "expected --node [NAME=]HOST:PORT, or JETWAKE_NODES".into(),
            ));
        };
        let cluster = flag_or_variable(self.cluster, "JETWAKE_CLUSTER", String::from_str)?;
        let cluster = cluster.unwrap_or_else(|| DEFAULT_CLUSTER.into());
        let tls = self.tls.or_environment()?;
        let plaintext = tls.insecure_plaintext;
        let security = match tls.files()? {
            Some(files) => Security::load(&files)?,
            None if plaintext => Security::Plaintext,
            None => {
                let expected = "expected --ca, --certificate and --key, or --insecure-plaintext";
                return Err(Failure::Usage(expected.into()));
            }
        };
        let name = format!("jetwake-{}", std::process::id());
        Ok((nodes, Access { name, cluster, security }))
    }
}

/// Adds the peers of the first node that answers. A meta group may have placed a stream on any.
pub(super) async fn add_peers(nodes: &mut Vec<NodeAddress>, access: &Access) {
    for node in nodes.clone() {
        if let Ok(mut client) = crate::client::Client::connect(&node, access).await {
            return client.add_peers(nodes).await;
        }
    }
}
