//! Reads PEM files as editors and configuration tools save them.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::tls::TlsError;
use crate::text::read_file;

/// Reads a file without its byte order mark, CRLF, indentation and blank lines.
pub(super) fn read(path: &Path) -> std::io::Result<String> {
    let text = read_file(path)?;
    let lines = text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty());
    Ok(lines.flat_map(|line| [line, "\n"]).collect())
}

/// All sections of one kind in a file. `expected` describes them in an error.
pub(super) fn sections<T: PemObject>(
    path: &Path,
    expected: &'static str,
) -> Result<Vec<T>, TlsError> {
    let text = read(path).map_err(|why| TlsError::file(path, expected, why))?;
    // The parser's own message can quote a line, which may be part of a private key.
    let malformed = "a section has no matching BEGIN and END lines, or is not base64";
    let sections = T::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>();
    sections.map_err(|_| TlsError::file(path, expected, malformed))
}

/// The certificates in a file: at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let expected = "certificates in PEM";
    let found = sections(path, expected)?;
    if found.is_empty() { Err(TlsError::file(path, expected, "there is none")) } else { Ok(found) }
}

/// The first private key in a file.
pub fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let expected = "a private key in PEM";
    let first = sections(path, expected)?.into_iter().next();
    first.ok_or_else(|| TlsError::file(path, expected, "there is none, or it is encrypted"))
}

/// Encodes one section.
pub(super) fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
