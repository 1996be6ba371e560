//! Checks a certificate chain up to and including its certificate authority (CA), as Go does.
//!
//! rustls takes only the name and the key of a CA, and checks nothing when a session resumes. So each
//! completed handshake is checked here too. Upstream: `isValid` in Go's `crypto/x509/verify.go`.

use std::cell::Cell;
use std::path::Path;

use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use webpki::{
    CertRevocationList, EndEntityCert, KeyUsage, OwnedCertRevocationList, RevocationOptionsBuilder,
    UnknownStatusPolicy, VerifiedPath, anchor_from_trusted_cert,
};
use x509_parser::prelude::{X509Certificate, X509Version, parse_x509_certificate};

use super::pem;
use super::tls::TlsError;
use super::trust::REVOCATIONS;

/// The cause for a certificate that its CA has revoked.
pub const REVOKED: &str = "the certificate is revoked";

/// The side of a connection that a certificate must be valid for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The side that dials.
    Client,
    /// The side that accepts.
    Server,
}

/// The certificates and revocation lists of a CA file.
#[derive(Debug)]
pub struct Authorities {
    /// The trusted certificates.
    pub certificates: Vec<CertificateDer<'static>>,
    lists: Vec<CertRevocationList<'static>>,
}

impl Authorities {
    /// Reads a file in PEM.
    ///
    /// # Errors
    /// [`TlsError`] names the file.
    pub fn load(path: &Path) -> Result<Self, TlsError> {
        let certificates = pem::certificates(path)?;
        let lists: Vec<CertificateRevocationListDer<'_>> = pem::sections(path, REVOCATIONS)?;
        let lists = lists.iter().map(|der| OwnedCertRevocationList::from_der(der).map(Into::into));
        let lists = lists
            .collect::<Result<_, _>>()
            .map_err(|why| TlsError::file(path, REVOCATIONS, why))?;
        Ok(Self { certificates, lists })
    }

    /// Checks a certificate, which its intermediates follow.
    ///
    /// # Errors
    /// The cause of the refusal.
    pub fn check(
        &self,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), String> {
        let [own, intermediates @ ..] = chain else { return Err("there is no certificate".into()) };
        let anchors = self
            .certificates
            .iter()
            .filter_map(|it| Some((it, anchor_from_trusted_cert(it).ok()?)));
        let (roots, anchors): (Vec<_>, Vec<_>) = anchors.unzip();
        let cause = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let below = path.intermediate_certificates().count();
            let mut roots =
                roots.iter().zip(&anchors).filter(|(_, anchor)| *anchor == path.anchor());
            let issues = |der: &[u8], below| {
                check_issuer(der, below, purpose, now).map_err(|why| cause.set(Some(why))).is_ok()
            };
            // A certificate that is itself in the file needs no issuer.
            let holds = path.intermediate_certificates().all(|it| issues(&it.der(), 0))
                && roots.any(|(root, _)| *root == own || issues(root, below));
            holds.then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        let lists: Vec<_> = self.lists.iter().collect();
        // A CA without a list has revoked nothing.
        let revocations = RevocationOptionsBuilder::new(&lists).ok();
        let revocations =
            revocations.map(|it| it.with_status_policy(UnknownStatusPolicy::Allow).build());
        let usage = if purpose == Purpose::Client {
            KeyUsage::client_auth()
        } else {
            KeyUsage::server_auth()
        };
        let algorithms = ring::default_provider().signature_verification_algorithms.all;
        let verified = EndEntityCert::try_from(own).and_then(|own| {
            own.verify_for_usage(
                algorithms,
                &anchors,
                intermediates,
                now,
                usage,
                revocations,
                Some(&check_path),
            )
            .map(drop)
        });
        verified.map_err(|error| match error {
            webpki::Error::CertRevoked => REVOKED.into(),
            webpki::Error::CertExpired { .. } => "the certificate has expired".into(),
            _ => {
                cause.take().unwrap_or_else(|| format!("the certificate is not accepted: {error}"))
            }
        })
    }
}

/// Checks a certificate that has issued another, with so many intermediates `below` it.
fn check_issuer(der: &[u8], below: usize, purpose: Purpose, now: UnixTime) -> Result<(), String> {
    let (_, issuer) =
        parse_x509_certificate(der).map_err(|why| format!("an issuer is malformed: {why}"))?;
    let fault = fault(&issuer, below, purpose, now.as_secs().cast_signed());
    fault.map_err(|fault| {
        format!("the certificate's issuer {:?} {fault}", issuer.subject().to_string())
    })
}

fn fault(
    issuer: &X509Certificate<'_>,
    below: usize,
    purpose: Purpose,
    now: i64,
) -> Result<(), &'static str> {
    let malformed = |_| "has a malformed extension";
    let constraints = issuer.basic_constraints().map_err(malformed)?.map(|it| it.value);
    let usage = issuer.key_usage().map_err(malformed)?;
    let serves = issuer.extended_key_usage().map_err(malformed)?.is_none_or(|it| {
        it.value.any
            || if purpose == Purpose::Client { it.value.client_auth } else { it.value.server_auth }
    });
    let is_unknown =
        issuer.extensions().iter().any(|it| it.critical && it.parsed_extension().unsupported());
    let depth = constraints.and_then(|it| it.path_len_constraint);
    let faults = [
        (now < issuer.validity().not_before.timestamp(), "is not valid yet"),
        (now > issuer.validity().not_after.timestamp(), "has expired"),
        (
            constraints.map_or(issuer.version() == X509Version::V3, |it| !it.ca),
            "is no certificate authority",
        ),
        (usage.is_some_and(|it| !it.value.key_cert_sign()), "may not sign certificates"),
        (depth.is_some_and(|most| below > most as usize), "allows fewer intermediates"),
        (!serves, "is not for this role, server or client"),
        (is_unknown, "has an unknown critical extension"),
    ];
    faults.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, fault)| Err(fault))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
        IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
    };

    use super::*;

    type Change = fn(&mut CertificateParams);

    /// Checks a chain of a root, an intermediate and a client, after a change to one of them.
    fn check(changed: usize, change: Change) -> Result<(), String> {
        let [root, middle, own] = [0, 1, 2].map(|level| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, level.to_string());
            params.is_ca =
                if level < 2 { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
            if level == changed {
                change(&mut params);
            }
            params
        });
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(root, key()).unwrap();
        let middle = CertifiedIssuer::signed_by(middle, key(), &root).unwrap();
        let chain = [own.signed_by(&key(), &middle).unwrap().der().clone(), middle.der().clone()];
        let authorities = Authorities { certificates: vec![root.der().clone()], lists: Vec::new() };
        authorities.check(&chain, Purpose::Client, UnixTime::now())
    }

    #[test]
    fn every_issuer_must_be_valid_and_entitled() {
        assert_eq!(check(0, |_| {}), Ok(()));
        let cases: [(usize, Change, &str); 9] = [
            (0, |it| it.not_after = date_time_ymd(2020, 1, 1), "\"CN=0\" has expired"),
            (0, |it| it.not_before = date_time_ymd(4000, 1, 1), "is not valid yet"),
            (0, |it| it.is_ca = IsCa::NoCa, "is no certificate authority"),
            (0, |it| it.is_ca = IsCa::ExplicitNoCa, "is no certificate authority"),
            (0, |it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), "fewer intermediates"),
            (
                0,
                |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
                "this role",
            ),
            (0, |it| it.key_usages = vec![KeyUsagePurpose::CrlSign], "may not sign"),
            (1, |it| it.key_usages = vec![KeyUsagePurpose::CrlSign], "\"CN=1\" may not sign"),
            (2, |it| it.not_after = date_time_ymd(2020, 1, 1), "the certificate has expired"),
        ];
        for (level, change, cause) in cases {
            let found = check(level, change).expect_err(cause);
            assert!(found.contains(cause), "{found}");
        }
    }
}
