//! The `tls` blocks. Upstream: `parseTLS` in `opts.go`.

use std::time::Duration;

use data_encoding::HEXLOWER_PERMISSIVE;

use super::values::{Block, Setting};
use super::{Result, path};
use crate::config::access::{CertificateFiles, TlsVersion};
use crate::config::leaves::HubTls;
use crate::config::{ClientTls, Config};

/// The delay of `handshake_first: auto`.
const FALLBACK: Duration = Duration::from_millis(50);
const FILES: &str = "cert_file key_file";
const NO_FILES: &str = "expected a cert_file and a key_file";

/// Reads the keys `tls` and `allow_non_tls`.
pub(super) fn read(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    top.set("allow_non_tls", &mut config.allow_non_tls, Setting::boolean)?;
    let Some(setting) = top.take("tls")? else { return Ok(()) };
    config.has_tls_proxy = config.allow_non_tls && setting.block()?.rest().next().is_none();
    if !config.has_tls_proxy {
        config.tls = Some(client_tls(setting.note(&mut config.places, "tls"), None)?);
    }
    Ok(())
}

/// The block of a cluster. Routes always use TLS 1.3 and verify both certificates. A restriction that
/// they cannot enforce is refused.
pub(super) fn tls(setting: &Setting<'_>, block: Block<'_>) -> Result<ClientTls> {
    let tls = with_certificate(setting, read_keys(setting, block, None)?)?;
    // `cipher_suites` restricts only TLS 1.2.
    let unenforced = [
        ("pinned_certs", !tls.pinned_certs.is_empty()),
        ("connection_rate_limit", tls.connection_rate_limit.is_some()),
        ("certs certificates", !tls.more_certs.is_empty()),
    ];
    for (names, _) in unenforced.iter().filter(|(_, is_set)| *is_set) {
        if let Some(key) = setting.block()?.take(names)? {
            return Err(key.error("routes cannot enforce this key: remove it"));
        }
    }
    Ok(tls)
}

/// The block of a listener, which may have its own default for `timeout`.
pub(super) fn client_tls(setting: &Setting<'_>, timeout: Option<Duration>) -> Result<ClientTls> {
    with_certificate(setting, read_keys(setting, setting.block()?, timeout)?)
}

/// The block of a remote, which needs no certificate.
pub(super) fn hub_tls(setting: &Setting<'_>) -> Result<HubTls> {
    let mut block = setting.block()?;
    let is_insecure = block.get("insecure", Setting::boolean)?.unwrap_or(false);
    Ok(HubTls { settings: read_keys(setting, block, None)?, is_insecure })
}

fn with_certificate(setting: &Setting<'_>, tls: ClientTls) -> Result<ClientTls> {
    if tls.cert_file.as_os_str().is_empty() { Err(setting.error(NO_FILES)) } else { Ok(tls) }
}

/// Leaves the paths of the certificate and its key empty if the block has none.
fn read_keys(
    setting: &Setting<'_>,
    mut block: Block<'_>,
    timeout: Option<Duration>,
) -> Result<ClientTls> {
    let mut tls = ClientTls::new("", "");
    let mut pairs = Vec::from_iter(files(setting, &mut block)?);
    for item in block.take("certs certificates")?.iter().flat_map(Setting::items) {
        let mut pair = item.block()?;
        pairs.push(files(&item, &mut pair)?.ok_or_else(|| pair.lacks(FILES, &item, NO_FILES))?);
        pair.finish();
    }
    block.set("ca_file", &mut tls.ca_file, path)?;
    if let Some(verify) = block.take("verify")? {
        tls.verify_optional = verify.text()?.eq_ignore_ascii_case("optional");
        tls.verify = !tls.verify_optional && verify.boolean()?;
    }
    block.set("verify_and_map", &mut tls.verify_and_map, Setting::boolean)?;
    if let Some(first) = block.take("handshake_first first immediate")? {
        tls.handshake_first = first.boolean().unwrap_or(true);
        tls.handshake_fallback = match &*first.text()?.to_lowercase() {
            _ if first.boolean().is_ok() => None,
            "auto" | "auto_fallback" => Some(FALLBACK),
            _ => Some(
                first
                    .duration()
                    .map_err(|_| first.error("expected true, false, auto or a duration"))?,
            ),
        };
    }
    tls.timeout = block.get("timeout", self::timeout)?.flatten().or(timeout).unwrap_or(tls.timeout);
    block.set("min_version", &mut tls.min_version, |it| match &*it.text()? {
        "1.2" => Ok(TlsVersion::V1_2),
        "1.3" => Ok(TlsVersion::V1_3),
        _ => Err(it.error("expected \"1.2\" or \"1.3\"")),
    })?;
    let names = |it: &Setting<'_>| {
        Some(texts(it)?)
            .filter(|all| !all.is_empty())
            .ok_or_else(|| it.error("found an empty list"))
    };
    block.set("cipher_suites", &mut tls.cipher_suites, names)?;
    block.set("curve_preferences", &mut tls.curve_preferences, names)?;
    for item in block.take("pinned_certs")?.iter().flat_map(Setting::items) {
        let bytes = HEXLOWER_PERMISSIVE.decode(item.text()?.as_bytes()).unwrap_or_default();
        let why = "expected the SHA-256 of a public key, in 64 hexadecimal digits";
        tls.pinned_certs.push(bytes.try_into().map_err(|_| item.error(why))?);
    }
    block.set("connection_rate_limit", &mut tls.connection_rate_limit, Setting::limit)?;
    // These only loosen: the check of a server that is dialled, and the choice of suites.
    block.ignore("insecure allow_insecure_cipher_suites");
    refuse_if_on(&mut block, "ocsp_peer", "add revocation lists to ca_file instead")?;
    refuse_if_on(
        &mut block,
        "verify_cert_and_check_known_urls",
        "use a CA for this purpose alone",
    )?;
    block.finish();
    let mut pairs = pairs.into_iter();
    let Some(CertificateFiles { cert_file, key_file }) = pairs.next() else { return Ok(tls) };
    Ok(ClientTls { cert_file, key_file, more_certs: pairs.collect(), ..tls })
}

fn files(setting: &Setting<'_>, block: &mut Block<'_>) -> Result<Option<CertificateFiles>> {
    match (block.get("cert_file", path)?, block.get("key_file", path)?) {
        (Some(cert_file), Some(key_file)) => Ok(Some(CertificateFiles { cert_file, key_file })),
        (None, None) => Ok(None),
        _ => Err(block.lacks(FILES, setting, NO_FILES)),
    }
}

/// A duration, or `None` for zero, which selects the default.
pub(super) fn timeout(setting: &Setting<'_>) -> Result<Option<Duration>> {
    let is_zero = setting.text()?.trim_end_matches(['n', 'u', 'm', 's', 'h']).parse() == Ok(0.0);
    (!is_zero).then(|| setting.duration()).transpose()
}

pub(super) fn texts(setting: &Setting<'_>) -> Result<Vec<String>> {
    setting.items().iter().map(Setting::text).collect()
}

/// Takes a guard that the server cannot enforce, and that must therefore be `false`.
pub(super) fn refuse_if_on(block: &mut Block<'_>, name: &str, remedy: &str) -> Result<()> {
    let on = block.take(name)?.filter(|it| it.boolean().unwrap_or(true));
    on.map_or(Ok(()), |it| {
        Err(it.error(format!("`jetwake serve` cannot enforce this key: {remedy}")))
    })
}
