//! TLS to a hub. Each handshake reads the files, so that a reconnect uses renewed ones.

use std::sync::Arc;

use jetwake_net::internals::authorities::{Authorities, Purpose};
use jetwake_net::internals::pem;
use jetwake_net::internals::verifier::{ServerPolicy, Verifier, system_roots};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, Error};

use crate::aside;
use crate::config::ClientTls;
use crate::config::leaves::HubTls;
use crate::tls::{algorithms, is_pinned};

/// The issuers that a hub's certificate may have.
#[derive(Debug)]
enum Issuers {
    Any,
    System(Arc<WebPkiServerVerifier>),
    File(Authorities),
}

/// What a hub's certificate must satisfy.
#[derive(Debug)]
struct HubPolicy {
    issuers: Issuers,
    pins: Vec<[u8; 32]>,
}

impl ServerPolicy for HubPolicy {
    fn check_server(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        match &self.issuers {
            Issuers::Any => {}
            Issuers::System(roots) => {
                roots.verify_server_cert(own, intermediates, name, &[], now)?;
            }
            Issuers::File(authorities) => {
                let chain: Vec<_> = [own].into_iter().chain(intermediates).cloned().collect();
                authorities.check(&chain, Purpose::Server, now).map_err(Error::General)?;
                verify_server_name(&own.try_into()?, name)?;
            }
        }
        match is_pinned(&self.pins, Some(own)) {
            true => Ok(()),
            false => Err(Error::General("the hub's key is not in pinned_certs".into())),
        }
    }
}

impl Default for HubTls {
    /// That of a remote without a block: the system's issuers, and no certificate of its own.
    fn default() -> Self {
        Self { settings: ClientTls::new("", ""), is_insecure: false }
    }
}

/// Reads the files. The system's issuers are left out unless they are `needed`.
pub(super) fn load(
    HubTls { settings, is_insecure }: &HubTls,
    is_needed: bool,
) -> Result<ClientConfig, String> {
    let provider = Arc::new(algorithms::provider(settings)?);
    let issuers = match &settings.ca_file {
        Some(file) if !is_insecure => {
            Issuers::File(Authorities::load(file).map_err(|why| why.to_string())?)
        }
        None if !is_insecure && is_needed => {
            let verifier = WebPkiServerVerifier::builder_with_provider(
                system_roots().into(),
                Arc::clone(&provider),
            );
            Issuers::System(verifier.build().map_err(|_| "the system has no issuers: set ca_file")?)
        }
        _ => Issuers::Any,
    };
    let verifier =
        Verifier::new(HubPolicy { issuers, pins: settings.pinned_certs.clone() }, &provider);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(algorithms::versions(settings))
        .map_err(|why| why.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let ClientTls { cert_file, key_file, .. } = settings;
    if cert_file.as_os_str().is_empty() {
        return Ok(builder.with_no_client_auth());
    }
    let chain = pem::certificates(cert_file).map_err(|why| why.to_string())?;
    let key = pem::key(key_file).map_err(|why| why.to_string())?;
    let paired = builder.with_client_auth_cert(chain, key);
    paired.map_err(|why| format!("{} and {}: {why}", cert_file.display(), key_file.display()))
}

/// Performs the handshake.
pub(super) async fn connect(
    tls: HubTls,
    name: &str,
    stream: TcpStream,
) -> Result<TlsStream<TcpStream>, String> {
    let limit = tls.settings.timeout;
    let config =
        aside::compute(move || load(&tls, true)).await.map_err(|why| why.to_string())??;
    let name = ServerName::try_from(name.to_owned()).map_err(|why| format!("TLS: {why}"))?;
    match timeout(limit, TlsConnector::from(Arc::new(config)).connect(name, stream)).await {
        Ok(secured) => secured.map_err(|why| format!("TLS: {why}")),
        Err(_) => Err("TLS: the handshake has timed out".into()),
    }
}
