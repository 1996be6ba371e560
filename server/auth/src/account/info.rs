//! The description and the URL of an account or an export. Upstream: `Info` in `types.go`, and Go's `url.Parse`.
//!
//! The crate `url` follows the rules of browsers, which accept and refuse other texts than Go does.

use std::net::Ipv6Addr;

use crate::json::Fields;
use crate::refusal::{Refusal, require};

/// Maximum bytes of a description, and of a URL.
const MAX_INFO: usize = 8192;
/// The signs that each part may have beside letters and digits.
const IN_SCHEME: &str = "+-.";
const IN_USER: &str = "-._:~!$&'()*+,;=%@";
const IN_HOST: &str = "-._:~!$&'()*+,;=%]<>\"";

/// Checks `description` and `info_url`.
pub(super) fn check_info(fields: Fields<'_>) -> Result<(), Refusal> {
    require(fields.text("description")?.len() <= MAX_INFO, "description: it is longer than 8 KiB")?;
    let url = fields.text("info_url")?;
    require(url.len() <= MAX_INFO, "info_url: it is longer than 8 KiB")?;
    require(url.is_empty() || is_url_with_host(url), "info_url: expected a URL with a host")
}

fn is_url_with_host(url: &str) -> bool {
    let (url, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (resource, _query) = url.split_once('?').unwrap_or((url, ""));
    let Some((scheme, rest)) = resource.split_once("://") else { return false };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|letter| is_among(letter, IN_SCHEME));
    is_scheme
        && !url.contains(|letter: char| letter.is_ascii_control())
        && user.chars().all(|letter| is_among(letter, IN_USER))
        && is_address(scheme, address)
        && [user, path, fragment].into_iter().all(|part| escapes(part).all(|byte| byte.is_some()))
}

/// Whether a text is a host, with an optional port.
fn is_address(scheme: &str, address: &str) -> bool {
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if let Some(bracketed) = address.strip_prefix('[') {
        let Some((host, rest)) = bracketed.rsplit_once(']') else { return false };
        let (host, _zone) = host.split_once("%25").unwrap_or((host, ""));
        let has_valid_end = rest.is_empty() || rest.strip_prefix(':').is_some_and(is_port);
        return host.parse::<Ipv6Addr>().is_ok() && has_valid_end;
    }
    // Other schemes may list several hosts with their ports.
    let is_http = ["http", "https"].iter().any(|name| scheme.eq_ignore_ascii_case(name));
    let parts = if is_http { address.split_once(':') } else { address.rsplit_once(':') };
    let (host, port) = parts.unwrap_or((address, ""));
    !host.is_empty()
        && is_port(port)
        && host.chars().all(|letter| !letter.is_ascii() || is_among(letter, IN_HOST))
        && escapes(host).all(|byte| byte.is_some_and(|byte| !byte.is_ascii() || byte == b'%'))
}

fn is_among(letter: char, signs: &str) -> bool {
    letter.is_ascii_alphanumeric() || signs.contains(letter)
}

/// The byte that each `%` stands for, if two hexadecimal digits follow it.
fn escapes(text: &str) -> impl Iterator<Item = Option<u8>> {
    text.split('%').skip(1).map(|rest| {
        let digits = rest.get(..2).filter(|digits| !digits.starts_with('+'))?;
        u8::from_str_radix(digits, 16).ok()
    })
}
