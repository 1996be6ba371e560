//! The `tls` blocks.

use super::values::Setting;
use super::{Result, path};
use crate::config::ClientTls;

pub(super) fn tls(setting: &Setting<'_>) -> Result<ClientTls> {
    let mut block = setting.block()?;
    let files = block.get("cert_file", path)?.zip(block.get("key_file", path)?);
    let mut tls = files
        .clone()
        .map_or_else(|| ClientTls::new("", ""), |(cert, key)| ClientTls::new(cert, key));
    block.set("ca_file", &mut tls.ca_file, path)?;
    block.set("verify", &mut tls.verify, Setting::boolean)?;
    block.set("handshake_first first immediate", &mut tls.handshake_first, Setting::boolean)?;
    block.set("timeout", &mut tls.timeout, Setting::duration)?;
    block.finish()?;
    files.map(|_| tls).ok_or_else(|| setting.error("expected a cert_file and a key_file"))
}
