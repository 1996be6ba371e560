//! Revokes certificates: an index of issued serial numbers, and the CRL inside `ca.pem`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use time::{Duration, OffsetDateTime};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, ParsedExtension, parse_x509_crl};

use super::{Authority, CertificateError, file_error, rcgen_error};
use crate::transport::identity::parse;
use crate::transport::pem;

/// The file with one line for each issued certificate: its name and its serial number in hex.
/// It finds the certificates whose files were replaced or moved away.
const INDEX: &str = "ca.issued";

impl Authority {
    /// Revokes every certificate that was issued under a name, in a revocation list (CRL) inside
    /// `ca.pem`. Returns their number.
    ///
    /// # Errors
    /// [`CertificateError`] names the file, or the name if it has no certificate.
    pub fn revoke(&mut self, name: &str) -> Result<usize, CertificateError> {
        let serials = self.issued(name)?;
        if serials.is_empty() {
            let why = format!("there is no certificate of this name in {}", self.dir.display());
            return Err(CertificateError::Name { name: name.to_owned(), why });
        }
        let (count, mut revoked) = (serials.len(), self.revoked());
        for serial in serials {
            revoked.entry(serial).or_insert(self.now);
        }
        let previous =
            self.lists.iter().filter_map(|der| self.own_list(der)?.crl_number().cloned());
        let number = previous.max().unwrap_or_default() + 1_u8;
        let entry = |(serial, revocation_time): (BigUint, _)| RevokedCertParams {
            serial_number: SerialNumber::from(serial.to_bytes_be()),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: self.now,
            next_update: self.now + Duration::days(super::AUTHORITY_DAYS.into()),
            crl_number: SerialNumber::from(number.to_bytes_be()),
            issuing_distribution_point: None,
            revoked_certs: revoked.into_iter().map(entry).collect(),
            key_identifier_method: self.key_identifier(),
        };
        let list =
            params.signed_by(&self.issuer).map_err(|why| rcgen_error(&self.ca_file(), why))?;
        let others = self.lists.iter().filter(|der| self.own_list(der).is_none());
        self.lists = others.cloned().chain([list.der().clone()]).collect();
        self.save()?;
        Ok(count)
    }

    /// Whether this CA has revoked a certificate.
    pub(super) fn is_revoked(&self, certificate: &[u8]) -> bool {
        self.serial(certificate).is_some_and(|serial| self.revoked().contains_key(&serial))
    }

    /// Adds a new certificate to the index, and the one that it is about to replace.
    pub(super) fn record(&self, name: &str, certificate: &[u8]) -> Result<(), CertificateError> {
        let indexed = self.indexed(name)?;
        let serials = [self.current_serial(name), self.serial(certificate)].into_iter().flatten();
        let new = serials.filter(|serial| !indexed.contains(serial));
        let lines: String = new.map(|serial| format!("{name} {serial:x}\n")).collect();
        let path = self.dir.join(INDEX);
        let file = OpenOptions::new().create(true).append(true).open(&path);
        file.and_then(|mut file| file.write_all(lines.as_bytes()))
            .map_err(|why| file_error(&path, why))
    }

    fn issued(&self, name: &str) -> Result<BTreeSet<BigUint>, CertificateError> {
        Ok(self.indexed(name)?.into_iter().chain(self.current_serial(name)).collect())
    }

    fn indexed(&self, name: &str) -> Result<Vec<BigUint>, CertificateError> {
        let path = self.dir.join(INDEX);
        let index = match pem::read(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => String::new(),
            index => index.map_err(|why| file_error(&path, why))?,
        };
        let serials = index.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let serials = serials.map(|hex| BigUint::parse_bytes(hex.as_bytes(), 16));
        serials.collect::<Option<_>>().ok_or_else(|| {
            let why = format!("a serial number of {name:?} is not hexadecimal");
            file_error(&path, std::io::Error::new(ErrorKind::InvalidData, why))
        })
    }

    fn current_serial(&self, name: &str) -> Option<BigUint> {
        self.serial(&self.current(name)?)
    }

    /// The serial number of a certificate, if this CA issued it.
    fn serial(&self, certificate: &[u8]) -> Option<BigUint> {
        let certificate = parse(certificate).ok()?;
        self.is_subject(certificate.issuer().as_raw()).then(|| certificate.serial.clone())
    }

    /// The serial numbers that this CA has revoked, each with the time of its revocation.
    fn revoked(&self) -> BTreeMap<BigUint, OffsetDateTime> {
        let mut revoked = BTreeMap::new();
        for list in self.lists.iter().filter_map(|der| self.own_list(der)) {
            for entry in list.iter_revoked_certificates() {
                revoked.insert(entry.serial().clone(), entry.revocation_date.to_datetime());
            }
        }
        revoked
    }

    fn own_list<'a>(&self, der: &'a [u8]) -> Option<CertificateRevocationList<'a>> {
        let (_, list) = parse_x509_crl(der).ok()?;
        self.is_subject(list.issuer().as_raw()).then_some(list)
    }

    fn is_subject(&self, name: &[u8]) -> bool {
        parse(&self.authorities[self.own]).is_ok_and(|own| own.subject().as_raw() == name)
    }

    /// The identifier by which other tools find the CA of a revocation list.
    fn key_identifier(&self) -> KeyIdMethod {
        let own = parse(&self.authorities[self.own]).ok();
        let mut extensions = own.iter().flat_map(|own| own.extensions());
        let found = extensions.find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        });
        found.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
    }
}
