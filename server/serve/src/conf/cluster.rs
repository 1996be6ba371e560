//! The key `cluster`.

use jetwake_net::transport::tls::TlsFiles;

use super::tls::{timeout, tls};
use super::values::Setting;
use super::{Result, listen};
use crate::config::{ClientTls, Config, Credentials, host_and_port};

/// Marks a block without a port, because zero selects a free one.
const NO_PORT: u16 = 1;

pub(super) fn cluster(setting: &Setting<'_>, config: &mut Config) -> Result<()> {
    let (mut block, cluster) = (setting.block()?, &mut config.cluster);
    block.set("name", &mut cluster.name, Setting::text)?;
    let (mut host, mut port) = ("0.0.0.0".to_owned(), NO_PORT);
    listen(&mut block, &mut host, &mut port)?;
    if port != NO_PORT {
        cluster.listen = Some(host_and_port(&host, port));
    }
    for route in block.take("routes")?.iter().flat_map(Setting::items) {
        cluster.add_route(&route.text()?).map_err(|why| route.error(why))?;
    }
    block.set("no_advertise", &mut cluster.no_advertise, Setting::boolean)?;
    block.set("insecure_plaintext", &mut cluster.insecure_plaintext, Setting::boolean)?;
    if let Some(setting) = block.take("tls")? {
        let mut keys = setting.block()?;
        if config.nats_defaults {
            keys.set("insecure", &mut cluster.insecure_hosts, Setting::boolean)?;
        }
        let tls = tls(&setting, keys)?;
        (cluster.verify_and_map, cluster.curve_preferences) =
            (tls.verify_and_map, tls.curve_preferences);
        let ClientTls { cert_file: certificate, key_file: key, ca_file, .. } = tls;
        let ca = ca_file.ok_or_else(|| setting.error("expected a ca_file"))?;
        cluster.tls = Some(TlsFiles { ca, certificate, key });
    }
    block.set("advertise cluster_advertise", &mut cluster.advertise, Setting::text)?;
    cluster.authorization = block.get("authorization", authorization)?.flatten();
    if cluster.verify_and_map && cluster.authorization.is_none() {
        setting
            .warn("tls.verify_and_map admits no server without the user of an authorization block");
    }
    block.set("ping_interval", &mut cluster.ping_interval, timeout)?;
    block.set("write_deadline", &mut cluster.write_deadline, timeout)?;
    block.set("ping_max", &mut cluster.ping_max, |it| {
        Ok(it.number::<u32>()?.filter(|most| *most > 0))
    })?;
    block.ignore("connect_retries connect_backoff pool_size accounts compression write_timeout");
    block.finish();
    Ok(())
}

fn authorization(setting: &Setting<'_>) -> Result<Option<Credentials>> {
    let mut block = setting.block()?;
    let user = block.get("user username", Setting::text)?.unwrap_or_default();
    let password = block.get("password pass", Setting::text)?.unwrap_or_default();
    block.ignore("timeout");
    block.finish();
    match (user.is_empty(), password.is_empty()) {
        (true, true) => Ok(None),
        (true, false) => Err(setting.error("found a password without a user")),
        (false, _) => Ok(Some(Credentials::Password { user, password })),
    }
}
