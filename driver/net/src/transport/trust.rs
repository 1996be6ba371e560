//! Verifies certificates against the CA file: its certificates and its revocation lists.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::client::{
    VerifierBuilderError, WebPkiServerVerifier, verify_server_name,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, DistinguishedName, Error, RootCertStore,
};

use super::authorities::{Authorities, Purpose};
use super::identity::Identity;
use super::pem;
use super::tls::TlsError;
use super::verifier::{ClientPolicy, ServerPolicy};

pub(super) const AUTHORITY: &str = "a CA certificate in PEM";
/// Stands for the name of a server that has yet to give it. No host can have it (RFC 2606).
pub(super) const ANY_SERVER: &str = "any.jetwake.invalid";
pub(super) const REVOCATIONS: &str = "valid revocation lists in PEM";

/// The policy for both sides of a connection within a cluster.
#[derive(Debug)]
pub(super) struct Trust {
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
    authorities: Arc<Authorities>,
}

impl Trust {
    /// Trusts `authorities`, which were read from `ca`, and applies that file's revocation lists.
    pub(super) fn new(ca: &Path, authorities: Arc<Authorities>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in &authorities.certificates {
            roots.add(root.clone()).map_err(|why| TlsError::file(ca, AUTHORITY, why))?;
        }
        let (roots, provider) = (Arc::new(roots), Arc::new(crate::crypto::provider()));
        let lists = pem::sections(ca, REVOCATIONS)?;
        let failed = |why: VerifierBuilderError| TlsError::file(ca, REVOCATIONS, why);
        // A CA without a list has revoked nothing.
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .with_crls(lists.clone())
            .allow_unknown_revocation_status();
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider)
            .with_crls(lists)
            .allow_unknown_revocation_status();
        Ok(Self {
            clients: clients.build().map_err(failed)?,
            servers: servers.build().map_err(failed)?,
            authorities,
        })
    }
}

impl ServerPolicy for Trust {
    fn check_server(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        // rustls checks the name last, after the chain and the revocation lists.
        let mut verified =
            self.servers.verify_server_cert(own, intermediates, name, &[], now).map(drop);
        if verified.is_err() && self.authorities.lists(own, Purpose::Server, now) {
            verified = verify_server_name(&own.try_into()?, name);
        }
        match verified {
            Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                if name.to_str() == ANY_SERVER =>
            {
                Ok(())
            }
            result => result,
        }
    }
}

impl ClientPolicy for Trust {
    fn check_client(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.authorities.lists(own, Purpose::Client, now) {
            return Ok(());
        }
        let as_client = self.clients.verify_client_cert(own, intermediates, now).map(drop);
        if !as_client.as_ref().is_err_and(is_wrong_purpose) {
            return as_client;
        }
        // A restricted certificate has the usage serverAuth instead of clientAuth. Version 0.1.0
        // does not know rights, and so rejects it instead of allowing it everything.
        let marker = Identity::of(own).ok().and_then(|holder| holder.rights.marker());
        let Some(Ok(marker)) = marker.map(ServerName::try_from) else { return as_client };
        self.servers.verify_server_cert(own, intermediates, &marker, &[], now).map(drop)
    }

    fn issuers(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn requires_certificate(&self) -> bool {
        true
    }
}

fn is_wrong_purpose(error: &Error) -> bool {
    use CertificateError::{InvalidPurpose, InvalidPurposeContext};
    matches!(error, Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }))
}

/// Explains a TLS error in which either side rejected the other's certificate.
pub(super) fn explain(error: &Error) -> Option<String> {
    use {AlertDescription as Alert, CertificateError as Bad};
    const FOREIGN: &str = "is from another certificate authority (CA)";
    let (remote, local) = ("the other side's certificate", "this side's certificate");
    // Two CAs with the same name cause a bad signature, not an unknown issuer.
    let (whose, fault) = match error {
        Error::InvalidCertificate(Bad::UnknownIssuer | Bad::BadSignature) => (remote, FOREIGN),
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => (local, FOREIGN),
        Error::InvalidCertificate(Bad::Revoked) => (remote, "is revoked"),
        Error::AlertReceived(Alert::CertificateRevoked) => (local, "is revoked"),
        Error::AlertReceived(Alert::CertificateExpired) => (local, "is expired or not yet valid"),
        Error::AlertReceived(Alert::UnsupportedCertificate) => {
            (local, "is of a kind that the other side does not accept")
        }
        _ if is_wrong_purpose(error) => (remote, "is not for this role, server or client"),
        Error::InvalidCertificate(_) => (remote, "is not accepted"),
        _ => return None,
    };
    Some(format!("{whose} {fault}: {error}"))
}
