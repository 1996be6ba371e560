//! `jetwake certify`: creates a certificate authority, and issues and revokes certificates.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use jetwake_net::internals::Rights;
use jetwake_net::internals::can_be_certified;
use jetwake_net::internals::certificates::{Authority, CertificateError, Holder, check_name};
use jetwake_tokio::internals::Clock;

use super::Failure;

/// Issue or revoke certificates for servers and clients.
///
/// The certificate authority (CA) is ca.pem and ca.key in the directory, and is created if it is
/// missing. Each server and client gets NAME.pem and NAME.key, which replace earlier files of the
/// same kind. Every node and client needs ca.pem and its own two files. Keep ca.key and ca.issued
/// private: only this command needs them.
#[derive(Args)]
pub(super) struct CertifyArguments {
    /// The directory of the CA and the certificates.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,

    /// The names of servers.
    #[arg(value_name = "SERVER")]
    servers: Vec<String>,

    /// The name of a client with all rights (may be repeated).
    #[arg(long = "client", value_name = "NAME")]
    clients: Vec<String>,

    /// The name of a client that may read and publish (may be repeated).
    #[arg(long = "publisher", value_name = "NAME")]
    publishers: Vec<String>,

    /// The name of a client that may only read (may be repeated).
    #[arg(long, value_name = "NAME")]
    read_only: Vec<String>,

    /// Revoke all certificates issued so far under this name (may be repeated). This changes
    /// ca.pem: copy it to every node, and send each node SIGHUP.
    #[arg(long, value_name = "NAME")]
    revoke: Vec<String>,

    /// A host name or IP address by which clients reach the servers (may be repeated).
    #[arg(long = "host", value_name = "HOST", default_values = ["localhost", "127.0.0.1", "::1"])]
    hosts: Vec<String>,

    /// The number of days for which the certificates are valid.
    #[arg(long, default_value_t = 3650)]
    days: u16,
}

pub(super) fn run(arguments: CertifyArguments) -> Result<(), Failure> {
    let CertifyArguments { dir, servers, clients, publishers, read_only, revoke, hosts, days } =
        arguments;
    let kinds = [
        (servers, Holder::Server),
        (clients, Holder::Client(Rights::Full)),
        (publishers, Holder::Client(Rights::Publisher)),
        (read_only, Holder::Client(Rights::ReadOnly)),
    ];
    let wanted: Vec<(&String, Holder)> =
        kinds.iter().flat_map(|(names, holder)| names.iter().map(|name| (name, *holder))).collect();
    if wanted.is_empty() && revoke.is_empty() {
        let expected = "expected names of servers, --client, --publisher, --read-only or --revoke";
        return Err(Failure::Usage(expected.into()));
    }
    let mut seen = BTreeMap::new();
    for &(name, holder) in &wanted {
        check_name(name).map_err(failure)?;
        let first = *seen.entry(name.to_ascii_lowercase()).or_insert((name, holder));
        if first != (name, holder) {
            let (other, kind) = first;
            let why = format!("the {holder} name {name:?} collides with the {kind} name {other:?}");
            return Err(Failure::Usage(why));
        }
    }
    if let Some(name) = revoke.iter().find(|name| !can_be_certified(name)) {
        return Err(Failure::Usage(format!("--revoke {name:?}: expected a name, not a file")));
    }
    let ca = dir.join("ca.pem");
    if !revoke.is_empty() && !ca.exists() {
        return Err(Failure::Usage(format!("--revoke: there is no {}", ca.display())));
    }

    let mut authority = Authority::open(&dir, Clock::start().now(), days)?;
    // The files are all written before any output, which a closed pipe would cut short.
    let mut report = Vec::new();
    for &(name, holder) in wanted.iter().filter(|(name, _)| !revoke.contains(name)) {
        authority.check_free(name, holder).map_err(failure)?;
    }
    for name in &revoke {
        let (count, ca) = (authority.revoke(name).map_err(failure)?, ca.display());
        let plural = if count == 1 { "" } else { "s" };
        report.push(format!(
            "revoked {count} certificate{plural} of {name}: copy {ca} to every node and send it SIGHUP"
        ));
    }
    for (name, holder) in wanted {
        let files = match holder {
            Holder::Client(rights) => authority.certify_client_with(name, rights),
            _ => authority.certify_server(name, &hosts),
        };
        report.push(files.map_err(failure)?.certificate.display().to_string());
    }
    Ok(writeln!(std::io::stdout(), "{}", report.join("\n"))?)
}

fn failure(error: CertificateError) -> Failure {
    match error {
        CertificateError::Name { .. } => Failure::Usage(error.to_string()),
        other => other.into(),
    }
}
