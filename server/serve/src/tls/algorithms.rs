//! Selects cipher suites and curves by the names that Go gives them. A list only ever restricts.

use tokio_rustls::rustls::crypto::ring::kx_group;
use tokio_rustls::rustls::crypto::{CryptoProvider, SupportedKxGroup};
use tokio_rustls::rustls::{SupportedProtocolVersion, version};

use crate::LOG;
use crate::config::ClientTls;
use crate::config::access::TlsVersion;

/// As in Go, these suites of TLS 1.3 are always on.
const ALWAYS: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
/// Parts of the names of the suites that Go has and rustls does not.
const OBSOLETE: [&str; 3] = ["TLS_RSA_WITH_", "_CBC_SHA", "_RC4_128_SHA"];

pub(crate) fn versions(tls: &ClientTls) -> &'static [&'static SupportedProtocolVersion] {
    static ALL: [&SupportedProtocolVersion; 2] = [&version::TLS13, &version::TLS12];
    match tls.min_version {
        TlsVersion::V1_2 => &ALL,
        TlsVersion::V1_3 => &ALL[..1],
    }
}

pub(crate) fn provider(tls: &ClientTls) -> Result<CryptoProvider, String> {
    let (mut provider, mut missing) = (jetwake_net::internals::crypto::provider(), Vec::new());
    let all = provider.cipher_suites.clone();
    provider.cipher_suites.retain(|it| tls.cipher_suites.is_empty() || it.tls13().is_some());
    for name in &tls.cipher_suites {
        // nats-server 2.10 leaves the hash out of these names.
        let full = if name.ends_with("POLY1305") { &format!("{name}_SHA256") } else { name };
        match all.iter().find(|it| it.suite().as_str() == Some(full)) {
            Some(suite) => provider.cipher_suites.push(*suite),
            None if ALWAYS.contains(&&**name) => {}
            None if OBSOLETE.iter().any(|part| name.contains(part)) => missing.push(name),
            None => return Err(format!("cipher_suites: found the unknown suite {name:?}")),
        }
    }
    warn_of(&missing);
    provider.kx_groups = curves(&tls.curve_preferences)?.unwrap_or(provider.kx_groups);
    Ok(provider)
}

/// The groups for the key exchange, unless the list allows all.
pub(crate) fn curves(
    names: &[String],
) -> Result<Option<Vec<&'static dyn SupportedKxGroup>>, String> {
    let (mut groups, mut missing) = (Vec::new(), Vec::new());
    for name in names {
        match &**name {
            "X25519" => groups.push(kx_group::X25519),
            "CurveP256" => groups.push(kx_group::SECP256R1),
            "CurveP384" => groups.push(kx_group::SECP384R1),
            "CurveP521" | "X25519MLKEM768" | "SecP256r1MLKEM768" | "SecP384r1MLKEM1024" => {
                missing.push(name)
            }
            _ => return Err(format!("curve_preferences: found the unknown curve {name:?}")),
        }
    }
    if groups.is_empty() && !names.is_empty() {
        return Err("curve_preferences: expected X25519, CurveP256 or CurveP384 among them".into());
    }
    warn_of(&missing);
    Ok(Some(groups).filter(|it| !it.is_empty()))
}

fn warn_of(missing: &[&String]) {
    if !missing.is_empty() {
        tracing::warn!(target: LOG, "tls: the server does not have {missing:?}, and offers the rest");
    }
}
