//! The TLS configuration for a NATS server.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::ResolvesClientCert;
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ClientConfig, SignatureScheme};

use crate::LOG;
use crate::transport::pem;
use crate::transport::tls::TlsError;
use crate::transport::trust::AUTHORITY;
use crate::transport::verifier::system_roots;

/// Trusts the system's roots and those in `ca`, and presents the client certificate if any.
pub(super) fn config(ca: Option<&Path>, own: Option<Files>) -> Result<ClientConfig, TlsError> {
    let mut roots = system_roots();
    if let Some(ca) = ca {
        for root in pem::certificates(ca)? {
            roots.add(root).map_err(|why| TlsError::file(ca, AUTHORITY, why))?;
        }
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(crate::crypto::provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default protocol versions")
        .with_root_certificates(roots);
    let Some(own) = own else { return Ok(builder.with_no_client_auth()) };
    own.load()?;
    Ok(builder.with_client_cert_resolver(Arc::new(own)))
}

/// A client certificate and its key. Every handshake reads them, so a reconnect uses renewed files.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

impl Files {
    fn load(&self) -> Result<CertifiedKey, TlsError> {
        let Self { certificate, key } = self;
        let (chain, private) = (pem::certificates(certificate)?, pem::key(key)?);
        CertifiedKey::from_der(chain, private, &crate::crypto::provider()).map_err(|why| {
            TlsError::Pair { certificate: certificate.clone(), key: key.clone(), why }
        })
    }
}

impl ResolvesClientCert for Files {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.load().inspect_err(|why| tracing::error!(target: LOG, "{why}")).ok().map(Arc::new)
    }

    fn has_certs(&self) -> bool {
        true
    }
}
