//! The fields of certificates and revocation lists that a node and its CA read (RFC 5280).
//!
//! Nothing here verifies a signature or a chain: rustls does that.

use num_bigint::BigUint;
use time::OffsetDateTime;
use yasna::models::{ObjectIdentifier, TaggedDerValue};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, BERReaderSeq, Tag};

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
const SUBJECT_KEY_IDENTIFIER: [u64; 4] = [2, 5, 29, 14];
const KEY_USAGE: [u64; 4] = [2, 5, 29, 15];
const SUBJECT_ALTERNATIVE_NAME: [u64; 4] = [2, 5, 29, 17];
const CRL_NUMBER: [u64; 4] = [2, 5, 29, 20];
const EXTENDED_KEY_USAGE: [u64; 4] = [2, 5, 29, 37];
const SERVER_AUTH: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 3, 1];
/// The tag of a DNS name among the alternative names.
const DNS_NAME: u64 = 2;
/// The bit for signing revocation lists, in the first byte of the key usage.
const CRL_SIGN: u8 = 0b10;

/// A distinguished name: sets of attributes, each with a type and a value.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Name(pub(super) Vec<Vec<(ObjectIdentifier, TaggedDerValue)>>);

impl Name {
    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        let attribute = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|it| Ok((it.next().read_oid()?, it.next().read_tagged_der()?)))
        };
        reader.collect_sequence_of(|set| set.collect_set_of(attribute)).map(Self)
    }

    /// The first common name; empty if there is none.
    pub(super) fn common_name(&self) -> &str {
        let mut names = self.0.iter().flatten().filter(|(id, _)| *id.components() == COMMON_NAME);
        names.find_map(|(_, value)| value.as_str()).unwrap_or_default()
    }
}

/// The type and the encoded value of each extension.
#[derive(Default)]
struct Extensions(Vec<(ObjectIdentifier, Vec<u8>)>);

impl Extensions {
    /// Reads the optional field with this tag.
    fn read(fields: &mut BERReaderSeq<'_, '_>, tag: u64) -> ASN1Result<Self> {
        let extension = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|fields| {
                let id = fields.next().read_oid()?;
                let _critical = fields.read_optional(|it| it.read_bool())?;
                Ok((id, fields.next().read_bytes()?))
            })
        };
        let all = fields.read_optional(|field| {
            field.read_tagged(Tag::context(tag), |list| list.collect_sequence_of(extension))
        })?;
        Ok(all.map(Self).unwrap_or_default())
    }

    /// Decodes an extension, which may occur at most once.
    fn get<T>(
        &self,
        id: [u64; 4],
        read: impl FnOnce(BERReader<'_, '_>) -> ASN1Result<T>,
    ) -> ASN1Result<Option<T>> {
        let mut found = self.0.iter().filter(|(other, _)| *other.components() == id);
        match (found.next(), found.next()) {
            (first, None) => first.map(|(_, value)| yasna::parse_ber(value, read)).transpose(),
            _ => Err(ASN1Error::new(ASN1ErrorKind::Invalid)),
        }
    }
}

/// An X.509 certificate.
pub(super) struct Certificate {
    pub(super) serial: BigUint,
    pub(super) issuer: Name,
    pub(super) not_after: OffsetDateTime,
    pub(super) subject: Name,
    pub(super) public_key: Vec<u8>,
    extensions: Extensions,
}

impl Certificate {
    pub(super) fn parse(der: &[u8]) -> ASN1Result<Self> {
        signed(der, |fields| {
            let _version = fields.read_optional(|it| it.read_tagged(Tag::context(0), number))?;
            let serial = number(fields.next())?;
            let _algorithm = fields.next().read_der()?;
            let issuer = Name::read(fields.next())?;
            let not_after = fields.next().read_sequence(|validity| {
                let _not_before = date(validity.next())?;
                date(validity.next())
            })?;
            let subject = Name::read(fields.next())?;
            let public_key = fields.next().read_sequence(|key| {
                let _algorithm = key.next().read_der()?;
                Ok(key.next().read_bitvec_bytes()?.0)
            })?;
            // The obsolete unique identifiers of the issuer and the subject.
            for tag in [1, 2].map(Tag::context) {
                fields.read_optional(|it| it.read_tagged_implicit(tag, |it| it.read_bytes()))?;
            }
            let extensions = Extensions::read(fields, 3)?;
            Ok(Self { serial, issuer, not_after, subject, public_key, extensions })
        })
    }

    /// The DNS names among the subject's alternative names.
    pub(super) fn dns_names(&self) -> ASN1Result<Vec<String>> {
        let names = self.extensions.get(SUBJECT_ALTERNATIVE_NAME, |names| {
            names.collect_sequence_of(|name| name.read_tagged_der())
        })?;
        let names = names.iter().flatten().filter(|name| name.tag() == Tag::context(DNS_NAME));
        Ok(names.map(|name| String::from_utf8_lossy(name.value()).into_owned()).collect())
    }

    /// Whether the certificate is valid for a server. One without an extended key usage is valid for
    /// any purpose (RFC 5280, 4.2.1.12).
    pub(super) fn is_for_servers(&self) -> ASN1Result<bool> {
        let usages = self.extensions.get(EXTENDED_KEY_USAGE, |usages| {
            usages.collect_sequence_of(|usage| usage.read_oid())
        })?;
        Ok(usages.is_none_or(|usages| usages.iter().any(|it| *it.components() == SERVER_AUTH)))
    }

    /// Whether the key may sign revocation lists.
    pub(super) fn signs_revocations(&self) -> ASN1Result<bool> {
        let usage = self.extensions.get(KEY_USAGE, |bits| bits.read_bitvec_bytes())?;
        Ok(usage.is_none_or(|(bits, _)| bits.first().is_none_or(|first| first & CRL_SIGN != 0)))
    }

    /// The identifier by which other tools find this certificate as an issuer.
    pub(super) fn key_identifier(&self) -> ASN1Result<Option<Vec<u8>>> {
        self.extensions.get(SUBJECT_KEY_IDENTIFIER, |id| id.read_bytes())
    }
}

/// A certificate revocation list (CRL).
pub(super) struct RevocationList {
    pub(super) issuer: Name,
    pub(super) number: Option<BigUint>,
    /// The serial number of each revoked certificate, and the time of its revocation.
    pub(super) revoked: Vec<(BigUint, OffsetDateTime)>,
}

impl RevocationList {
    pub(super) fn parse(der: &[u8]) -> ASN1Result<Self> {
        let entry = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|fields| {
                let entry = (number(fields.next())?, date(fields.next())?);
                let _extensions = fields.read_optional(|it| it.read_der())?;
                Ok(entry)
            })
        };
        signed(der, |fields| {
            let _version = fields.read_optional(number)?;
            let _algorithm = fields.next().read_der()?;
            let issuer = Name::read(fields.next())?;
            let _updates = (date(fields.next())?, fields.read_optional(date)?);
            let revoked = fields.read_optional(|list| list.collect_sequence_of(entry))?;
            let number = Extensions::read(fields, 0)?.get(CRL_NUMBER, number)?;
            Ok(Self { issuer, number, revoked: revoked.unwrap_or_default() })
        })
    }
}

/// Reads the fields of a structure's signed part, and skips its signature.
fn signed<T>(
    der: &[u8],
    read: impl FnOnce(&mut BERReaderSeq<'_, '_>) -> ASN1Result<T>,
) -> ASN1Result<T> {
    yasna::parse_ber(der, |all| {
        all.read_sequence(|parts| {
            let value = parts.next().read_sequence(read)?;
            let (_algorithm, _signature) = (parts.next().read_der()?, parts.next().read_der()?);
            Ok(value)
        })
    })
}

/// Reads an integer as unsigned: some CAs omit the leading zero of a serial number.
fn number(reader: BERReader<'_, '_>) -> ASN1Result<BigUint> {
    let bytes = reader.read_tagged_implicit(yasna::tags::TAG_INTEGER, |it| it.read_bytes())?;
    Ok(BigUint::from_bytes_be(&bytes))
}

fn date(reader: BERReader<'_, '_>) -> ASN1Result<OffsetDateTime> {
    if reader.lookahead_tag()? == TAG_UTCTIME {
        return Ok(*reader.read_utctime()?.datetime());
    }
    Ok(*reader.read_generalized_time()?.datetime())
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

    use super::*;

    /// A CA and its revocation list, as OpenSSL writes them.
    const FOREIGN: &[u8] = b"
-----BEGIN CERTIFICATE-----
MIIBZDCCARagAwIBAgIDAIABMAUGAytlcDAiMQswCQYDVQQGEwJERTETMBEGA1UE
AwwKRXhhbXBsZSBDQTAgFw0yNjEyMjgwOTEwNTBaGA8yMDgxMDkzMDA5MTA1MFow
IjELMAkGA1UEBhMCREUxEzARBgNVBAMMCkV4YW1wbGUgQ0EwKjAFBgMrZXADIQA4
5ZhNpc0QuBN7lCIZVn70HuiOpXSZFIze4I8eXc7NqaNtMGswJQYDVR0RBB4wHIIJ
YS5leGFtcGxlhwR/AAABggliLmV4YW1wbGUwDgYDVR0PAQH/BAQDAgEGMBMGA1Ud
JQQMMAoGCCsGAQUFBwMCMAwGA1UdDgQFBAMBAgMwDwYDVR0TAQH/BAUwAwEB/zAF
BgMrZXADQQDPXzhRGAHAwYEgJl7jNWAdHZ4anELkyNaK1qOAyFw8HcVPQRWZUVbq
ApWWzX6yETRBWbb9PPQJSuLfR/gIR9cO
-----END CERTIFICATE-----
-----BEGIN X509 CRL-----
MIHOMIGBAgEBMAUGAytlcDAiMQswCQYDVQQGEwJERTETMBEGA1UEAwwKRXhhbXBs
ZSBDQRcNMjYxMjI4MDkxMDUwWhcNMjcwMTI3MDkxMDUwWjAjMCECAgCrFw0yMDAx
MDEwMDAwMDBaMAwwCgYDVR0VBAMKAQGgDjAMMAoGA1UdFAQDAgEHMAUGAytlcANB
AN6r39KfV2/ZM/wjDAkBjPIuW4wUNCrTUkDORF2xLI8eCIvMjMXWAxOoXVN7JHBt
iDh93ptrvY82AqnEd2hxVQc=
-----END X509 CRL-----
";

    #[test]
    fn the_fields_of_another_ca_are_read() {
        let ca = Certificate::parse(&CertificateDer::from_pem_slice(FOREIGN).unwrap()).unwrap();
        assert_eq!((ca.subject.common_name(), &ca.issuer), ("Example CA", &ca.subject));
        assert_eq!((ca.serial.to_bytes_be(), ca.public_key.len()), (vec![0x80, 0x01], 32));
        assert_eq!(ca.not_after.year(), 2081);
        assert_eq!(ca.dns_names().unwrap(), ["a.example", "b.example"]);
        assert_eq!((ca.is_for_servers(), ca.signs_revocations()), (Ok(false), Ok(true)));
        assert_eq!(ca.key_identifier(), Ok(Some(vec![1, 2, 3])));
        let list = CertificateRevocationListDer::from_pem_slice(FOREIGN).unwrap();
        let list = RevocationList::parse(&list).unwrap();
        assert_eq!((list.issuer, list.number), (ca.subject, Some(7_u8.into())));
        let revoked = OffsetDateTime::from_unix_timestamp(1_577_836_800).unwrap();
        assert_eq!(list.revoked, [(0xab_u8.into(), revoked)]);
    }

    #[test]
    fn truncated_input_is_an_error_and_corrupt_input_causes_no_panic() {
        let parses = |der: &[u8]| {
            let read = |it: Certificate| {
                (it.dns_names(), it.is_for_servers(), it.signs_revocations(), it.key_identifier())
            };
            Certificate::parse(der).map(read).is_ok() || RevocationList::parse(der).is_ok()
        };
        let certificate = CertificateDer::from_pem_slice(FOREIGN).unwrap();
        let list = CertificateRevocationListDer::from_pem_slice(FOREIGN).unwrap();
        for der in [&certificate[..], &list[..]] {
            assert!(parses(der));
            for at in 0..der.len() {
                assert!(!parses(&der[..at]), "{at}");
                for byte in [0, 1, b'0', b'9', b'+', 0x7f, 0x80, 0x88, 0xff] {
                    parses(&[&der[..at], &[byte], &der[at + 1..]].concat());
                }
            }
        }
    }
}
