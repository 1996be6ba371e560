//! The expiry of a node's or client's own certificate and of its CA.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use jetwake::time::Time;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

use super::identity::parse;
use super::tls::{TlsError, TlsFiles};
use crate::LOG;

/// The period before its expiry in which a certificate causes warnings.
pub(super) const WARNING: Duration = Duration::from_hours(30 * 24);

/// The time at which the certificate in a file expires.
#[derive(Clone, Debug)]
pub(super) struct Expiry {
    pub(super) path: PathBuf,
    pub(super) at: Time,
}

impl Expiry {
    /// The expiry of a certificate chain, and of the CA that signed it.
    pub(super) fn of(
        files: &TlsFiles,
        chain: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'_>],
    ) -> Result<[Self; 2], TlsError> {
        let chain = parse_all(&files.certificate, chain)?;
        let mut authorities = parse_all(&files.ca, authorities)?;
        // During a rotation the file also holds CAs that this chain does not depend on.
        let signed = |ca: &X509Certificate<'_>| chain.iter().any(|it| it.issuer() == ca.subject());
        if authorities.iter().any(signed) {
            authorities.retain(signed);
        }
        let expiry = |path: &Path, at: Option<Time>| Self {
            path: path.to_owned(),
            at: at.unwrap_or_default(),
        };
        Ok([
            expiry(&files.certificate, chain.iter().map(not_after).min()),
            expiry(&files.ca, authorities.iter().map(not_after).max()),
        ])
    }

    /// Refuses an expired certificate.
    pub(super) fn check(&self, now: Time) -> Result<(), TlsError> {
        if self.at >= now {
            return Ok(());
        }
        let why = format!("it expired at {}; `jetwake certify` renews it", self.date());
        Err(TlsError::file(&self.path, "a valid certificate", why))
    }

    /// Logs a warning if the certificate expires within 30 days, and an error if it has expired.
    pub(super) fn warn(&self, now: Time) {
        let (path, left) = (self.path.display(), self.at.since(now));
        if self.at < now {
            tracing::error!(target: LOG, "certificate {path} expired at {}", self.date());
        } else if left <= WARNING {
            let days = left.as_secs().div_ceil(24 * 60 * 60);
            tracing::warn!(target: LOG, "certificate {path} expires within {days} days, at {}", self.date());
        }
    }

    fn date(&self) -> humantime::Rfc3339Timestamp {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + self.at.since(Time::ZERO))
    }
}

/// The end of a certificate's validity, limited to the range of [`Time`].
pub(super) fn not_after(certificate: &X509Certificate<'_>) -> Time {
    let seconds = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
    Time::from_nanos(seconds.saturating_mul(1_000_000_000))
}

fn parse_all<'a>(
    path: &Path,
    certificates: &'a [CertificateDer<'_>],
) -> Result<Vec<X509Certificate<'a>>, TlsError> {
    let parsed: Result<_, _> = certificates.iter().map(|der| parse(der)).collect();
    parsed.map_err(|why| TlsError::file(path, "X.509 certificates", why))
}
