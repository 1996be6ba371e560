//! A private certificate authority (CA) that issues server and client certificates.

mod revocation;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use jetwake::time::Time;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use thiserror::Error;
use time::{Duration, OffsetDateTime};
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use super::expiry::{WARNING, not_after};
use super::identity::{AUTHORITY_NAME, Identity, common_name, parse};
use super::pem;
use super::rights::Rights;
use super::security::can_be_certified;
use super::tls::{TlsError, TlsFiles};
use super::trust::REVOCATIONS;
use crate::LOG;

/// Minimum validity of a new CA, so that it outlasts short-lived certificates.
const AUTHORITY_DAYS: u16 = 3650;

/// An error in issuing or revoking a certificate.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CertificateError {
    /// A file that cannot be read or written.
    #[error("{}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        why: std::io::Error,
    },
    /// A name is not valid in a certificate, or the CA cannot sign.
    #[error("{what}: {why}")]
    Made {
        /// The name or file.
        what: String,
        /// The cause.
        why: rcgen::Error,
    },
    /// A name that is invalid, unknown, or taken by another kind of certificate.
    #[error("the name {name:?} cannot be used: {why}")]
    Name {
        /// The name.
        name: String,
        /// The reason.
        why: String,
    },
    /// A PEM file of the CA has unusable contents.
    #[error(transparent)]
    Pem(#[from] TlsError),
}

/// The kind of holder that a certificate is issued to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Holder {
    /// A server of the cluster.
    Server,
    /// A client with these rights.
    Client(Rights),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("server"),
            Self::Client(rights) => rights.fmt(f),
        }
    }
}

/// Checks that a certificate and its files can have this name.
///
/// # Errors
/// [`CertificateError::Name`] gives the reason.
pub fn check_name(name: &str) -> Result<(), CertificateError> {
    let why = if name.eq_ignore_ascii_case("ca") {
        "ca.pem and ca.key are the files of the certificate authority"
    } else if !can_be_certified(name) {
        "it is not valid in a certificate, expected a DNS name"
    } else {
        return Ok(());
    };
    Err(CertificateError::Name { name: name.to_owned(), why: why.into() })
}

/// A CA whose certificate and key are the files `ca.pem` and `ca.key` in a directory.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    /// The certificates in `ca.pem`. During a rotation there are several.
    authorities: Vec<CertificateDer<'static>>,
    /// The index of the one that belongs to `ca.key`.
    own: usize,
    /// The revocation lists in `ca.pem`.
    lists: Vec<CertificateRevocationListDer<'static>>,
    now: OffsetDateTime,
    days: u16,
}

impl Authority {
    /// Opens the CA in `dir`, or creates one there. Issued certificates are valid from one day
    /// before `now`, to allow for clock skew, until `days` days after it. A CA that this function
    /// created is renewed, with the same key, if it expires within 30 days.
    ///
    /// # Errors
    /// [`CertificateError`] names the file.
    pub fn open(dir: &Path, now: Time, days: u16) -> Result<Self, CertificateError> {
        fs::create_dir_all(dir).map_err(|why| file_error(dir, why))?;
        let (ca, key) = (dir.join("ca.pem"), dir.join("ca.key"));
        let failed = |why| rcgen_error(&ca, why);
        let date = OffsetDateTime::UNIX_EPOCH + now.since(Time::ZERO);
        if !ca.exists() && !key.exists() {
            let pair = KeyPair::generate().map_err(failed)?;
            // Verifiers find a CA and its revocation list by name, so each CA gets its own.
            let name = format!("{AUTHORITY_NAME} {:016x}", crate::randomness::draw());
            let certificate = self_signed(&name, &pair, date, days).map_err(failed)?;
            write(&key, &pair.serialize_pem(), PRIVATE)?;
            write(&ca, &pem::encode("CERTIFICATE", &certificate), PUBLIC)?;
        }
        let mut authorities = pem::certificates(&ca)?;
        let lists = pem::sections(&ca, REVOCATIONS)?;
        let pair = KeyPair::try_from(&pem::key(&key)?).map_err(|why| rcgen_error(&key, why))?;
        let own = authorities.iter().enumerate().find_map(|(index, der)| {
            let found = parse(der).ok()?;
            let name = common_name(found.subject()).to_owned();
            let due = name.starts_with(AUTHORITY_NAME) && not_after(&found).since(now) <= WARNING;
            (*found.public_key().subject_public_key.data == *pair.public_key_raw())
                .then_some((index, due.then_some(name)))
        });
        let missing = || TlsError::file(&ca, "the certificate of ca.key", "there is none");
        let (own, to_renew) = own.ok_or_else(missing)?;
        if let Some(name) = &to_renew {
            authorities[own] = self_signed(name, &pair, date, days).map_err(failed)?;
        }
        let issuer = Issuer::from_ca_cert_der(&authorities[own], pair).map_err(failed)?;
        let dir = dir.to_owned();
        let authority = Self { dir, issuer, authorities, own, lists, now: date, days };
        if to_renew.is_some() {
            authority.save()?;
            tracing::warn!(target: LOG, "renewed the CA: copy {} to every node and client", ca.display());
        }
        Ok(authority)
    }

    /// Issues a certificate and key for a server, as `NAME.pem` and `NAME.key`. The certificate
    /// contains the server's name and the hosts (names or IP addresses) by which clients reach it.
    ///
    /// # Errors
    /// [`CertificateError`] names the file or the name.
    pub fn certify_server(
        &self,
        name: &str,
        hosts: &[String],
    ) -> Result<TlsFiles, CertificateError> {
        let purposes = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.certify(name, Holder::Server, &[&[name.to_owned()], hosts].concat(), &purposes)
    }

    /// Issues a certificate and key for a client with all rights, as `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    /// [`CertificateError`] names the file or the name.
    pub fn certify_client(&self, name: &str) -> Result<TlsFiles, CertificateError> {
        self.certify_client_with(name, Rights::Full)
    }

    /// Issues a certificate and key for a client with these rights, as `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    /// [`CertificateError`] names the file or the name.
    pub fn certify_client_with(
        &self,
        name: &str,
        rights: Rights,
    ) -> Result<TlsFiles, CertificateError> {
        // `Trust::verify_client_cert` explains the usage of a restricted certificate.
        let (dns_name, purpose) = match rights.marker() {
            None => (name, ExtendedKeyUsagePurpose::ClientAuth),
            Some(marker) => (marker, ExtendedKeyUsagePurpose::ServerAuth),
        };
        self.certify(name, Holder::Client(rights), &[dns_name.to_owned()], &[purpose])
    }

    /// Checks that no unrevoked certificate has this name for another kind of holder, or in
    /// another letter case.
    ///
    /// # Errors
    /// [`CertificateError::Name`] names the conflicting certificate.
    pub fn check_free(&self, name: &str, holder: Holder) -> Result<(), CertificateError> {
        let mut conflict = None;
        for entry in fs::read_dir(&self.dir).map_err(|why| file_error(&self.dir, why))?.flatten() {
            let file = entry.file_name();
            let other = file.to_str().and_then(|file| file.strip_suffix(".pem"));
            if let Some(other) = other.filter(|other| other.eq_ignore_ascii_case(name))
                && let Some(certificate) = self.current(other).filter(|it| !self.is_revoked(it))
                && let Ok(Identity { is_server, rights, .. }) = Identity::of(&certificate)
            {
                let kind = if is_server { Holder::Server } else { Holder::Client(rights) };
                if (other, kind) == (name, holder) {
                    return Ok(());
                }
                let path = entry.path();
                conflict = Some(format!(
                    "{} is a {kind} certificate; choose another name, or add --revoke {other}",
                    path.display()
                ));
            }
        }
        conflict.map_or(Ok(()), |why| Err(CertificateError::Name { name: name.to_owned(), why }))
    }

    fn certify(
        &self,
        name: &str,
        holder: Holder,
        hosts: &[String],
        purposes: &[ExtendedKeyUsagePurpose],
    ) -> Result<TlsFiles, CertificateError> {
        check_name(name)?;
        self.check_free(name, holder)?;
        let failed = |why| CertificateError::Made { what: name.to_owned(), why };
        let mut params = CertificateParams::new(hosts).map_err(failed)?;
        params.distinguished_name = named(name);
        params.extended_key_usages = purposes.to_vec();
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = validity(self.now, self.days);
        let pair = KeyPair::generate().map_err(failed)?;
        let signed = params.signed_by(&pair, &self.issuer).map_err(failed)?;
        let files = TlsFiles {
            ca: self.ca_file(),
            certificate: self.dir.join(format!("{name}.pem")),
            key: self.dir.join(format!("{name}.key")),
        };
        self.record(name, signed.der())?;
        write(&files.certificate, &signed.pem(), PUBLIC)?;
        write(&files.key, &pair.serialize_pem(), PRIVATE)?;
        Ok(files)
    }

    fn ca_file(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// The certificate in `NAME.pem`, if there is a readable one.
    fn current(&self, name: &str) -> Option<CertificateDer<'static>> {
        check_name(name).ok()?;
        pem::certificates(&self.dir.join(format!("{name}.pem"))).ok()?.into_iter().next()
    }

    /// Writes `ca.pem`.
    fn save(&self) -> Result<(), CertificateError> {
        let certificates = self.authorities.iter().map(|der| pem::encode("CERTIFICATE", der));
        let lists = self.lists.iter().map(|der| pem::encode("X509 CRL", der));
        write(&self.ca_file(), &certificates.chain(lists).collect::<String>(), PUBLIC)
    }
}

fn validity(now: OffsetDateTime, days: u16) -> (OffsetDateTime, OffsetDateTime) {
    (now - Duration::days(1), now + Duration::days(days.into()))
}

fn self_signed(
    name: &str,
    pair: &KeyPair,
    now: OffsetDateTime,
    days: u16,
) -> Result<CertificateDer<'static>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params.not_before, params.not_after) = validity(now, days.max(AUTHORITY_DAYS));
    Ok(params.self_signed(pair)?.into())
}

fn named(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn file_error(path: &Path, why: std::io::Error) -> CertificateError {
    CertificateError::File { path: path.to_owned(), why }
}

fn rcgen_error(path: &Path, why: rcgen::Error) -> CertificateError {
    CertificateError::Made { what: path.display().to_string(), why }
}

/// File modes of certificates and of keys.
const PUBLIC: u32 = 0o644;
const PRIVATE: u32 = 0o600;

/// Replaces a file atomically, so that a node that reloads never reads a part of it.
fn write(path: &Path, pem: &str, mode: u32) -> Result<(), CertificateError> {
    let written = || {
        let mut builder = tempfile::Builder::new();
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
        let mut file = builder.tempfile_in(path.parent().unwrap_or(Path::new(".")))?;
        file.write_all(pem.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path).map(drop).map_err(|failed| failed.error)
    };
    written().map_err(|why| file_error(path, why))
}
