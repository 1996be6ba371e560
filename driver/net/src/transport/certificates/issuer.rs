//! Describes an existing CA to rcgen, so that what it signs names the CA as its certificate does.

use rcgen::string::{BmpString, UniversalString};
use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyIdMethod, KeyUsagePurpose};
use yasna::models::TaggedDerValue;
use yasna::tags;

use crate::transport::x509::Certificate;

/// The CA's name, key identifier and key usage; `None` if rcgen cannot express them.
pub(super) fn parameters(ca: &Certificate) -> Option<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for attributes in &ca.subject.0 {
        let [(kind, value)] = &attributes[..] else { return None };
        params.distinguished_name.push(DnType::from_oid(kind.components()), text(value)?);
    }
    params.key_identifier_method = key_identifier(ca);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.key_usages.extend(ca.signs_revocations().ok()?.then_some(KeyUsagePurpose::CrlSign));
    Some(params)
}

/// The identifier by which other tools find the CA of a certificate or a revocation list.
pub(super) fn key_identifier(ca: &Certificate) -> KeyIdMethod {
    ca.key_identifier().ok().flatten().map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified)
}

/// Keeps the type of a string, because verifiers compare names byte for byte.
fn text(value: &TaggedDerValue) -> Option<DnValue> {
    let (bytes, text) = (value.value().to_vec(), str::from_utf8(value.value()).ok());
    Some(match value.tag() {
        tags::TAG_UTF8STRING => DnValue::Utf8String(text?.into()),
        tags::TAG_PRINTABLESTRING => DnValue::PrintableString(text?.try_into().ok()?),
        tags::TAG_IA5STRING => DnValue::Ia5String(text?.try_into().ok()?),
        tags::TAG_TELETEXSTRING => DnValue::TeletexString(text?.try_into().ok()?),
        tags::TAG_BMPSTRING => DnValue::BmpString(BmpString::from_utf16be(bytes).ok()?),
        tags::TAG_UNIVERSALSTRING => {
            DnValue::UniversalString(UniversalString::from_utf32be(bytes).ok()?)
        }
        _ => return None,
    })
}
