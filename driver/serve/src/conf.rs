//! Reads nats-server's configuration file. Every key is either applied or refused by name and line.

mod account;
mod cluster;
mod syntax;
#[cfg(test)]
mod tests;
mod tls;
mod users;
mod values;
mod websocket;

use std::path::{Path, PathBuf};

use jetwake_tokio::settings::resolve_path;

use self::values::{Block, Reading, Setting};
use crate::config::{Config, host_and_port};
use crate::error::ServeError;

type Result<T> = std::result::Result<T, ServeError>;

impl Config {
    /// Applies a file in nats-server's format. Relative paths in it start at the working directory,
    /// except those of includes. `docs/serve.md` lists the keys.
    ///
    /// # Errors
    /// [`ServeError`] names the file, line and key. The configuration is then unchanged.
    pub fn read(&mut self, path: &Path) -> Result<()> {
        self.apply(&syntax::read(path)?)
    }

    /// Like [`read`](Self::read), with the text of the file at `path`.
    ///
    /// # Errors
    /// Those of [`read`](Self::read).
    pub fn read_text(&mut self, path: &Path, text: &str) -> Result<()> {
        self.apply(&syntax::parse(path, text)?)
    }

    fn apply(&mut self, value: &syntax::Value) -> Result<()> {
        let mut config = self.clone();
        let reading = Reading { notes: Vec::new().into() };
        let mut top = Setting { name: String::new(), value, reading: &reading }.block()?;
        addresses(&mut top, &mut config)?;
        limits(&mut top, &mut config)?;
        process(&mut top, &mut config)?;
        users::read(&mut top, &mut config)?;
        tls::read(&mut top, &mut config)?;
        websocket::read(&mut top, &mut config)?;
        top.get("jetstream", |it| jetstream(it, &mut config))?;
        top.get("cluster", |it| cluster::cluster(it, &mut config))?;
        top.set("store_dir storedir", &mut config.store_dir, path)?;
        if let Some(tags) = top.take("server_tags")? {
            let tags = tags.items().iter().map(Setting::text).collect::<Result<Vec<_>>>()?;
            config.jetstream.iter_mut().for_each(|jetstream| jetstream.tags.clone_from(&tags));
        }
        if let Some(mut flags) = top.get("feature_flags", Setting::block)? {
            let is_set = flags.get("js_ack_fc_v2", Setting::boolean)?.unwrap_or(false);
            config.jetstream.iter_mut().for_each(|jetstream| jetstream.js_ack_fc_v2 = is_set);
            flags.finish()?;
        }
        config.notes.extend(reading.notes.take());
        top.finish().map(|()| *self = config)
    }
}

fn path(setting: &Setting<'_>) -> Result<PathBuf> {
    resolve_path(&setting.name, Path::new(""), Path::new(&setting.text()?))
        .map_err(|why| setting.value.error(why))
}

/// A port: `None` for zero, which selects the default, and zero for -1, which selects a free one.
fn port(setting: &Setting<'_>) -> Result<Option<u16>> {
    let port = setting.number().map_err(|_| setting.error("expected a port, or -1"))?;
    Ok((port != Some(0)).then(|| port.unwrap_or(0)))
}

/// `HOST:PORT`, `:PORT` or `PORT`, with the result of [`port`]. The host is empty if there is none.
fn address(setting: &Setting<'_>) -> Result<(String, Option<u16>)> {
    let text = setting.text()?;
    let (host, port) = text.rsplit_once(':').unwrap_or(("", &text));
    let port = if port == "-1" {
        Ok(Some(0))
    } else {
        port.parse().map(|it| Some(it).filter(|it| *it > 0))
    };
    let port = port.map_err(|_| setting.error("expected HOST:PORT, or a port"))?;
    Ok((host.trim_matches(['[', ']']).into(), port))
}

/// Reads `listen`, `host` and `port`, and leaves what the block does not set.
fn listen(block: &mut Block<'_>, host: &mut String, number: &mut u16) -> Result<()> {
    if let Some((named, port)) = block.get("listen", address)? {
        *number = port.unwrap_or(*number);
        if !named.is_empty() {
            *host = named;
        }
    }
    block.set("host net", host, Setting::text)?;
    *number = block.get("port", port)?.flatten().unwrap_or(*number);
    Ok(())
}

fn addresses(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    if let Some(name) = top.get("server_name", Setting::text)?.filter(|it| !it.is_empty()) {
        config.server_name = name;
    }
    listen(top, &mut config.host, &mut config.port)?;
    top.set("client_advertise", &mut config.client_advertise, Setting::text)?;
    top.set("insecure_no_auth", &mut config.insecure_no_auth, Setting::boolean)?;
    match top.get("http http_port monitor_port", address)? {
        Some((host, Some(port))) if host.is_empty() => config.set_http_port(port),
        Some((host, port)) => config.http = port.map(|port| host_and_port(&host, port)),
        None => {}
    }
    Ok(())
}

fn limits(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let limits = &mut config.limits;
    let numbers = [
        ("max_payload", &mut limits.max_payload),
        ("max_control_line", &mut limits.max_control_line),
        ("max_subscriptions max_subs", &mut limits.max_subscriptions),
        ("max_pending", &mut limits.max_pending),
        ("max_client_memory", &mut limits.max_client_memory),
    ];
    for (names, target) in numbers {
        *target = top
            .get(names, |it| it.note(&mut config.places, names).limit())?
            .flatten()
            .unwrap_or(*target);
    }
    // Zero or less admits no client.
    top.set("max_connections max_conn", &mut limits.max_connections, |it| {
        Ok(it.limit()?.unwrap_or(0))
    })?;
    let pings = top.get("ping_max", Setting::number)?.flatten().filter(|most| *most > 0);
    limits.ping_max = pings.unwrap_or(limits.ping_max);
    top.set("ping_interval", &mut limits.ping_interval, Setting::duration)?;
    top.set("write_deadline", &mut config.write_deadline, Setting::duration)?;
    top.set("lame_duck_duration", &mut config.lame_duck_duration, Setting::duration)?;
    top.set("lame_duck_grace_period", &mut config.lame_duck_grace_period, Setting::duration)
}

fn process(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    top.set("pid_file pidfile", &mut config.pid_file, path)?;
    top.set("ports_file_dir", &mut config.ports_file_dir, path)?;
    top.set("log_file logfile", &mut config.log_file, path)?;
    for name in ["debug", "trace"] {
        config.debug |= top.get(name, Setting::boolean)?.unwrap_or(false);
    }
    // Log lines always have a time.
    top.get("logtime", Setting::boolean).map(drop)
}

fn jetstream(setting: &Setting<'_>, config: &mut Config) -> Result<()> {
    let mut jetstream = config.jetstream.take().unwrap_or_default();
    if !setting.is_block() {
        config.jetstream = setting.boolean()?.then_some(jetstream);
        return Ok(());
    }
    let mut block = setting.block()?;
    block.set("store_dir store storedir", &mut config.store_dir, path)?;
    block.set(
        "max_memory_store max_mem_store max_mem",
        &mut jetstream.max_memory_store,
        Setting::number::<u64>,
    )?;
    block.set("max_file_store max_file", &mut jetstream.max_file_store, Setting::number::<u64>)?;
    block.set("domain", &mut config.domain, |it| it.note(&mut config.places, "domain").text())?;
    block.set("unique_tag", &mut jetstream.unique_tag, Setting::text)?;
    if let Some(key) = block.take("key ek encryption_key")? {
        return Err(key.error("pass --encryption-key-file or --encryption-key-env instead"));
    }
    // Every acknowledged write is fsynced, which satisfies any interval.
    block.ignore("sync_interval sync");
    config.jetstream =
        block.get("enabled enable", Setting::boolean)?.unwrap_or(true).then_some(jetstream);
    block.finish()
}
