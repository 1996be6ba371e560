//! Checks a certificate chain up to and including its certificate authority (CA), as Go does.
//!
//! rustls takes only the name and the key of a CA, and checks nothing when a session resumes. So each
//! completed handshake is checked here too. Upstream: `isValid` in Go's `crypto/x509/verify.go`.

use std::cell::Cell;
use std::path::Path;

use jetwake::time::Time;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_parser::prelude::{X509Certificate, X509Version, parse_x509_certificate};

use super::expiry::{Expiry, not_after};
use super::identity::parse;
use super::pem;
use super::policies::has_required_policy;
use super::revocations::Revocations;
use super::tls::TlsError;

/// The cause for a certificate that its CA has revoked.
pub const REVOKED: &str = "the certificate is revoked";
const NO_POLICY: &str = "an issuer requires an explicit policy, and the chain has none in common";
/// The remedy for a certificate with an unsupported algorithm.
pub const KEYS: &str = "keys must be RSA with 2,048 bits or more, P-256, P-384 or Ed25519, and ECDSA must not use SHA-512";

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
    revoked: Revocations,
}

impl Authorities {
    /// Reads a file in PEM.
    ///
    /// # Errors
    /// [`TlsError`] names the file.
    pub fn load(path: &Path) -> Result<Self, TlsError> {
        let certificates = pem::certificates(path)?;
        Ok(Self { revoked: Revocations::load(path, &certificates)?, certificates })
    }

    /// Whether a certificate is itself in the file, and valid. As in Go, it then needs no issuer, and
    /// may be marked as a CA.
    pub fn lists(&self, own: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> bool {
        self.certificates.contains(own)
            && !self.revoked.contains(own)
            && parse(own).is_ok_and(|it| fault(&it, None, purpose, now).is_ok())
    }

    /// Whether [`check`](Self::check) might find a chain revoked. This verifies no signature in the usual case.
    pub fn may_revoke(&self, chain: &[CertificateDer<'_>]) -> bool {
        !self.revoked.is_empty()
            && chain.iter().chain(&self.certificates).any(|it| self.revoked.contains(it))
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
        self.verified_path(chain, purpose, now).map(drop)
    }

    /// Like [`check`](Self::check), but returns the certificates from the first up to its CA, in DER.
    /// Any others in the chain prove nothing, and are left out.
    ///
    /// # Errors
    /// The cause of the refusal.
    pub fn verified_path(
        &self,
        chain: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<Vec<u8>>, String> {
        let [own, intermediates @ ..] = chain else { return Err("there is no certificate".into()) };
        if self.lists(own, purpose, now) {
            return Ok(vec![own.to_vec()]);
        }
        let anchors = self
            .certificates
            .iter()
            .filter_map(|it| Some((it, anchor_from_trusted_cert(it).ok()?)));
        let (roots, anchors): (Vec<_>, Vec<_>) = anchors.unzip();
        let (cause, accepted_root) = (Cell::new(None), Cell::new(None));
        let check_path = |path: &VerifiedPath<'_>| {
            let below = path.intermediate_certificates().count();
            let mut roots =
                roots.iter().zip(&anchors).filter(|(_, anchor)| *anchor == path.anchor());
            let note =
                |result: Result<(), String>| result.map_err(|why| cause.set(Some(why))).is_ok();
            let stands = |der: &[u8]| !self.revoked.contains(der) || note(Err(REVOKED.into()));
            let issues =
                |der: &[u8], below| stands(der) && note(check_issuer(der, below, purpose, now));
            let mut below_root: Vec<_> =
                path.intermediate_certificates().map(|it| it.der()).collect();
            below_root.reverse();
            let parsed = below_root
                .iter()
                .map(|it| &it[..])
                .chain([&own[..]])
                .filter_map(|der| parse_x509_certificate(der).ok());
            let parsed: Vec<_> = parsed.map(|(_, certificate)| certificate).collect();
            // A self-signed certificate that is itself in the file need not be a CA.
            let holds = stands(own)
                && path.intermediate_certificates().all(|it| issues(&it.der(), 0))
                && (has_required_policy(&parsed) || note(Err(NO_POLICY.into())))
                && roots.any(|(root, _)| {
                    accepted_root.set(Some(*root));
                    *root == own || issues(root, below)
                });
            holds.then_some(()).ok_or(webpki::Error::UnknownIssuer)
        };
        let usage = if purpose == Purpose::Client {
            KeyUsage::client_auth()
        } else {
            KeyUsage::server_auth()
        };
        let algorithms = crate::crypto::provider().signature_verification_algorithms.all;
        let verified = EndEntityCert::try_from(own).and_then(|entity| {
            let path = entity.verify_for_usage(
                algorithms,
                &anchors,
                intermediates,
                now,
                usage,
                None,
                Some(&check_path),
            )?;
            let issuers = path.intermediate_certificates().map(|issuer| issuer.der().to_vec());
            let root = accepted_root.get().filter(|root| *root != own).map(|root| root.to_vec());
            Ok([own.to_vec()].into_iter().chain(issuers).chain(root).collect())
        });
        verified.map_err(|error| match error {
            webpki::Error::CertExpired { .. } => "the certificate has expired".into(),
            _ => {
                cause.take().unwrap_or_else(|| format!("the certificate is not accepted: {error}"))
            }
        })
    }
}

/// Names the first certificates of a chain, with their expiry, for the log.
pub fn describe(chain: &[&CertificateDer<'_>]) -> String {
    let names = chain.iter().take(4).filter_map(|der| parse(der).ok()).map(|it| {
        let name: String = it.subject().to_string().chars().take(100).collect();
        format!("{name:?} until {}", it.validity().not_after)
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Logs each certificate of a file that has expired, or will within 30 days.
pub fn warn_of_expiry(path: &Path, certificates: &[CertificateDer<'_>], now: Time) {
    for certificate in certificates.iter().filter_map(|der| parse(der).ok()) {
        Expiry { path: path.into(), at: not_after(&certificate) }.warn(now);
    }
}

/// Checks a certificate that has issued another, with so many intermediates `below` it.
fn check_issuer(der: &[u8], below: usize, purpose: Purpose, now: UnixTime) -> Result<(), String> {
    let (_, issuer) =
        parse_x509_certificate(der).map_err(|why| format!("an issuer is malformed: {why}"))?;
    let fault = fault(&issuer, Some(below), purpose, now);
    fault.map_err(|fault| {
        format!("the certificate's issuer {:?} {fault}", issuer.subject().to_string())
    })
}

/// Checks an issuer, or without `below` a certificate that stands for itself.
fn fault(
    issuer: &X509Certificate<'_>,
    below: Option<usize>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), &'static str> {
    let (now, issues) = (now.as_secs().cast_signed(), below.is_some());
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
            issues && constraints.map_or(issuer.version() == X509Version::V3, |it| !it.ca),
            "is no certificate authority",
        ),
        (issues && usage.is_some_and(|it| !it.value.key_cert_sign()), "may not sign certificates"),
        (depth.is_some_and(|most| below > Some(most as usize)), "allows fewer intermediates"),
        (!serves, "is not for this role, server or client"),
        (is_unknown, "has an unknown critical extension"),
    ];
    faults.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, fault)| Err(fault))
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
        CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair,
        KeyUsagePurpose, RevokedCertParams, date_time_ymd,
    };

    use super::*;

    type Change = fn(&mut CertificateParams);

    /// Checks a chain of a root, an intermediate and a client, after a change to one of them.
    fn check(changed: usize, change: Change) -> Result<(), String> {
        check_levels(|level, params| {
            if level == changed {
                change(params);
            }
        })
    }

    fn check_levels(change: impl Fn(usize, &mut CertificateParams)) -> Result<(), String> {
        let [root, middle, own] = [0, 1, 2].map(|level| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, level.to_string());
            params.is_ca =
                if level < 2 { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
            change(level, &mut params);
            params
        });
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(root, key()).unwrap();
        let middle = CertifiedIssuer::signed_by(middle, key(), &root).unwrap();
        let chain = [own.signed_by(&key(), &middle).unwrap().der().clone(), middle.der().clone()];
        let authorities =
            Authorities { certificates: vec![root.der().clone()], revoked: Revocations::default() };
        authorities.check(&chain, Purpose::Client, UnixTime::now())
    }

    #[test]
    fn a_verified_path_has_only_the_certificates_that_lead_to_the_ca() {
        let params = |name: &str, is_ca| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = is_ca;
            params
        };
        let ca = |name| params(name, IsCa::Ca(BasicConstraints::Unconstrained));
        let key = || KeyPair::generate().unwrap();
        let [other, root] =
            ["other", "root"].map(|name| CertifiedIssuer::self_signed(ca(name), key()).unwrap());
        let middle = CertifiedIssuer::signed_by(ca("middle"), key(), &root).unwrap();
        let own = params("own", IsCa::NoCa).signed_by(&key(), &middle).unwrap();
        let certificates = vec![other.der().clone(), root.der().clone()];
        let authorities = Authorities { certificates, revoked: Revocations::default() };
        let presented = [own.der(), other.der(), middle.der()].map(Clone::clone);
        let path = authorities.verified_path(&presented, Purpose::Client, UnixTime::now());
        assert_eq!(path.unwrap(), [own.der(), middle.der(), root.der()].map(|der| der.to_vec()));
    }

    #[test]
    fn every_list_of_a_ca_applies_to_all_that_it_has_issued_and_to_nothing_else() {
        let params = |level: u64| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, level.to_string());
            params.serial_number = Some(level.into());
            params.is_ca =
                if level < 4 { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
            params
        };
        let key = || KeyPair::generate().unwrap();
        let [root, namesake] =
            [1, 1].map(|it| CertifiedIssuer::self_signed(params(it), key()).unwrap());
        let upper = CertifiedIssuer::signed_by(params(2), key(), &root).unwrap();
        let lower = CertifiedIssuer::signed_by(params(3), key(), &upper).unwrap();
        let own = params(4).signed_by(&key(), &lower).unwrap();
        let chain = [own.der(), lower.der(), upper.der()].map(Clone::clone);
        let list = |issuer: &CertifiedIssuer<'_, KeyPair>, serial: u64| {
            let time = date_time_ymd(2020, 1, 1);
            let params = CertificateRevocationListParams {
                this_update: time,
                next_update: date_time_ymd(4000, 1, 1),
                crl_number: 1.into(),
                issuing_distribution_point: None,
                revoked_certs: vec![RevokedCertParams {
                    serial_number: serial.into(),
                    revocation_time: time,
                    reason_code: None,
                    invalidity_date: None,
                }],
                key_identifier_method: KeyIdMethod::Sha256,
            };
            params.signed_by(issuer).unwrap().pem().unwrap()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let results = [
            list(&lower, 9) + &list(&lower, 4),
            upper.pem() + &list(&root, 2),
            upper.pem() + &lower.pem() + &list(&root, 2),
            namesake.pem() + &list(&namesake, 2),
            list(&root, 4),
        ]
        .map(|rest| {
            std::fs::write(&file, root.pem() + &rest).unwrap();
            Authorities::load(file.path()).unwrap().check(&chain, Purpose::Client, UnixTime::now())
        });
        assert_eq!(
            results,
            [0, 1, 2, 3, 4].map(|it| if it < 3 { Err(REVOKED.into()) } else { Ok(()) })
        );
    }

    #[test]
    fn a_certificate_in_the_file_stands_for_itself_while_it_is_valid() {
        let cases: [(Change, bool); 4] = [
            (|_| {}, true),
            (|it| it.not_after = date_time_ymd(2020, 1, 1), false),
            (|it| it.not_before = date_time_ymd(4000, 1, 1), false),
            (|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], false),
        ];
        for (change, is_valid) in cases {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(&mut params);
            let both = [(); 2]
                .map(|()| params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone());
            let file = Authorities { certificates: both[..1].into(), revoked: Default::default() };
            let found = both.map(|it| file.check(&[it], Purpose::Client, UnixTime::now()).is_ok());
            assert_eq!(found, [is_valid, false]);
        }
    }

    fn requires_policy() -> CustomExtension {
        CustomExtension::from_oid_content(&[2, 5, 29, 36], vec![0x30, 3, 0x80, 1, 0])
    }

    /// The policies 1.2.N for each of these numbers; zero stands for any policy.
    fn policies(numbers: &[u8]) -> CustomExtension {
        let one = |number: &u8| match number {
            0 => vec![0x30, 6, 6, 4, 0x55, 0x1d, 0x20, 0],
            _ => vec![0x30, 4, 6, 2, 0x2a, *number],
        };
        let all: Vec<u8> = numbers.iter().flat_map(one).collect();
        CustomExtension::from_oid_content(
            &[2, 5, 29, 32],
            [vec![0x30, all.len() as u8], all].concat(),
        )
    }

    #[test]
    fn a_required_policy_must_be_common_to_the_chain() {
        let cases: [(&[u8], &[u8], bool); 4] =
            [(&[1, 2], &[2], true), (&[0], &[2], true), (&[1], &[0], true), (&[1], &[2], false)];
        for (of_issuer, own, is_valid) in cases {
            let found = check_levels(|level, params| match level {
                1 => params.custom_extensions = vec![requires_policy(), policies(of_issuer)],
                2 => params.custom_extensions = vec![policies(own)],
                _ => {}
            });
            assert_eq!(found.is_ok(), is_valid, "{of_issuer:?} {own:?}: {found:?}");
        }
    }

    #[test]
    fn every_issuer_must_be_valid_and_entitled() {
        assert_eq!(check(0, |_| {}), Ok(()));
        let cases: [(usize, Change, &str); 10] = [
            (1, |it| it.custom_extensions = vec![requires_policy()], "explicit policy"),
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
