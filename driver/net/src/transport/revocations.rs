//! The revocation lists of a CA file.
//!
//! webpki applies only the first list with an issuer's name, and none to a certificate in the file.

use std::collections::BTreeMap;
use std::path::Path;

use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{X509Certificate, X509Error, parse_x509_certificate, parse_x509_crl};

use super::pem;
use super::tls::TlsError;
use super::trust::REVOCATIONS;

/// An issuer's name and a serial number.
type Serial = (Vec<u8>, Vec<u8>);

/// The revoked certificates.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// For each serial, the positions in `signers` of the lists that name it.
    serials: BTreeMap<Serial, Vec<usize>>,
    /// The certificate that has signed each list, if it is in the file.
    signers: Vec<Option<CertificateDer<'static>>>,
    /// The certificates in the file whose issuers there are all revoked.
    orphans: Vec<CertificateDer<'static>>,
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// A signature that cannot be checked counts as valid, so that a revocation applies.
fn may_have_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    issuer.subject() == certificate.issuer()
        && certificate.verify_signature(Some(issuer.public_key()))
            != Err(X509Error::SignatureVerificationError)
}

impl Revocations {
    /// Reads the lists of the file that has these certificates.
    pub(super) fn load(path: &Path, trusted: &[CertificateDer<'static>]) -> Result<Self, TlsError> {
        let trusted: Vec<_> = trusted.iter().filter_map(|der| Some((der, parse(der)?))).collect();
        let lists: Vec<CertificateRevocationListDer<'_>> = pem::sections(path, REVOCATIONS)?;
        let mut this = Self::default();
        for (position, der) in lists.iter().enumerate() {
            let (_, list) =
                parse_x509_crl(der).map_err(|why| TlsError::file(path, REVOCATIONS, why))?;
            let signer = trusted.iter().find(|(_, it)| {
                it.subject() == list.issuer() && list.verify_signature(it.public_key()).is_ok()
            });
            this.signers.push(signer.map(|(der, _)| (*der).clone()));
            for entry in list.iter_revoked_certificates() {
                let serial = (list.issuer().as_raw().into(), entry.serial().to_bytes_be());
                this.serials.entry(serial).or_default().push(position);
            }
        }
        while let Some((orphan, _)) = trusted.iter().find(|(der, own)| {
            let mut issuers = trusted.iter().filter(|(_, it)| may_have_issued(it, own)).peekable();
            !lists.is_empty()
                && !this.contains(der)
                && issuers.peek().is_some()
                && issuers.all(|(der, _)| this.contains(der))
        }) {
            this.orphans.push((*orphan).clone());
        }
        Ok(this)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.serials.is_empty()
    }

    /// Whether a certificate is revoked. The list of another CA with its issuer's name does not count.
    pub(super) fn contains(&self, der: &[u8]) -> bool {
        let Some(own) = parse(der) else { return !self.serials.is_empty() };
        let serial = (own.issuer().as_raw().into(), own.serial.to_bytes_be());
        let applies = |list: &usize| {
            let signer = self.signers[*list].as_deref().and_then(parse);
            signer.is_none_or(|signer| may_have_issued(&signer, &own))
        };
        self.orphans.iter().any(|it| **it == *der)
            || self.serials.get(&serial).is_some_and(|lists| lists.iter().any(applies))
    }
}
