//! The key `cluster`.

use jetwake_net::transport::tls::TlsFiles;

use super::tls::tls;
use super::values::Setting;
use super::{Result, listen};
use crate::config::{ClientTls, Config, host_and_port};

pub(super) fn cluster(setting: &Setting<'_>, config: &mut Config) -> Result<()> {
    let (mut block, cluster) = (setting.block()?, &mut config.cluster);
    block.set("name", &mut cluster.name, Setting::text)?;
    let (mut host, mut port) = ("0.0.0.0".to_owned(), 0);
    listen(&mut block, &mut host, &mut port)?;
    if port != 0 {
        cluster.listen = Some(host_and_port(&host, port));
    }
    for route in block.take("routes")?.iter().flat_map(Setting::items) {
        cluster.add_route(&route.text()?).map_err(|why| route.error(why))?;
    }
    block.set("no_advertise", &mut cluster.no_advertise, Setting::boolean)?;
    block.set("insecure_plaintext", &mut cluster.insecure_plaintext, Setting::boolean)?;
    if let Some(setting) = block.take("tls")? {
        let ClientTls { cert_file: certificate, key_file: key, ca_file, .. } = tls(&setting)?;
        let ca = ca_file.ok_or_else(|| setting.error("expected a ca_file"))?;
        cluster.tls = Some(TlsFiles { ca, certificate, key });
    }
    // The Docker image has this block without routes, and a server without routes opens no port.
    if let Some(authorization) = block.take("authorization")? {
        cluster.refusal = Some(
            authorization
                .error("servers authenticate with certificates: use cluster.tls instead")
                .to_string(),
        );
    }
    block.finish()
}
