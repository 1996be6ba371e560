//! Reads nats-server's configuration file. Every key is applied, refused by name and line, or logged
//! as having no effect. A key that guards something is never among the last.

mod account;
mod callout;
mod cluster;
mod jetstream;
mod leaves;
mod operator;
mod sharing;
mod syntax;
#[cfg(test)]
mod tests;
mod tls;
mod users;
mod values;
mod websocket;

use std::path::{Path, PathBuf};

use jetwake_auth::internals::AllowedAlgorithms;
use jetwake_tokio::internals::resolve_path;

use self::values::{Block, Reading, Setting};
use crate::config::Config;
use crate::config::flags::Flags;
use crate::error::ServeError;

type Result<T> = std::result::Result<T, ServeError>;

/// The keys that only tune nats-server or its diagnostics. `resolver` means nothing without an operator.
const TUNING: &str = "trace_verbose trace_headers max_traced_msg_len disable_sublist_cache no_sublist_cache \
    prof_port prof_block_rate connect_error_reports reconnect_error_reports no_fast_producer_stall \
    max_closed_clients write_timeout server_metadata ocsp_cache resolver";
/// The keys of features that jetwake lacks.
const LACKING: &str = "gateway mqtt http_base_path proxy_protocol no_header_support no_system_account no_system no_sys_acc \
    max_sub_tokens max_subscription_tokens ocsp";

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
    pub(crate) fn read_text(&mut self, path: &Path, text: &str) -> Result<()> {
        self.apply(&syntax::parse(path, text)?)
    }

    fn apply(&mut self, value: &syntax::Value) -> Result<()> {
        let (mut config, reading) = (self.clone(), Reading::new(self.nats_defaults));
        let mut top = Setting { name: String::new(), value, reading: &reading }.block()?;
        // First, because the other keys may make no sense without such a feature.
        top.allow_unused(LACKING);
        let mut is_complete = true;
        for section in [
            addresses,
            limits,
            process,
            algorithms,
            users::read,
            tls::read,
            websocket::read,
            leaves::read,
            node,
        ] {
            is_complete &= reading.attempt(|| section(&mut top, &mut config)).is_some();
        }
        top.ignore(TUNING);
        // A section that has ended early leaves keys that it knows.
        if is_complete {
            top.finish();
        }
        reading.verdict()?;
        config.notes.extend(reading.notes.take());
        *self = config;
        Ok(())
    }
}

/// Reads the keys of JetStream and the cluster.
fn node(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    top.get("jetstream", |it| jetstream::jetstream(it, config))?;
    top.get("cluster", |it| cluster::cluster(it, config))?;
    top.set("store_dir storedir", &mut config.store_dir, path)?;
    if let Some(tags) = top.get("server_tags", tls::texts)? {
        config.jetstream_settings().tags = tags;
    }
    if let Some(mut flags) = top.get("feature_flags", Setting::block)? {
        let is_set = flags.get("js_ack_fc_v2", Setting::boolean)?.unwrap_or(false);
        config.jetstream_settings().js_ack_fc_v2 = is_set;
        // No flag guards anything, and nats-server starts with one that it does not know.
        for (_, flag) in flags.rest() {
            flag.warn("has no effect in jetwake");
        }
    }
    Ok(())
}

/// Reads `allowed_algorithms`, before the operators to which it applies.
fn algorithms(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    top.set("allowed_algorithms", &mut config.algorithms, |list| {
        AllowedAlgorithms::from_names(&tls::texts(list)?).map_err(|why| list.error(why))
    })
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
    let (http, https) =
        (monitor(top, "http", "http_port monitor_port")?, monitor(top, "https", "https_port")?);
    let https = https.filter(|(_, port)| port.is_some());
    if https.is_some() && http.as_ref().is_some_and(|(_, port)| port.is_some()) {
        return Err(ServeError::setting("https", "cannot be used with http"));
    }
    config.http_has_tls |= https.is_some();
    let http = https.or(http);
    if let Some((host, port)) = http {
        (config.http, config.http_host) = (None, Some(host).filter(|it| !it.is_empty()));
        port.into_iter().for_each(|port| config.set_http_port(port));
    }
    Ok(())
}

/// The address for monitoring, from the key `name` or from one of those for its port.
fn monitor(top: &mut Block<'_>, name: &str, ports: &str) -> Result<Option<(String, Option<u16>)>> {
    let mut found = top.get(name, address)?;
    if let Some(setting) = top.take(ports)? {
        let (host, port) = address(&setting)?;
        if found.get_or_insert((host, port)).1 != port {
            return Err(setting.error(format!("expected the same port as in {name}")));
        }
    }
    Ok(found)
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
    let max_connect_line =
        top.get("max_connect_line", |it| it.note(&mut config.places, "max_connect_line").limit())?;
    limits.max_connect_line = max_connect_line.flatten().or(limits.max_connect_line);
    // Zero or less admits no client.
    top.set("max_connections max_conn", &mut limits.max_connections, |it| {
        Ok(it.limit()?.unwrap_or(0))
    })?;
    let pings = top.get("ping_max", Setting::number)?.flatten().filter(|most| *most > 0);
    limits.ping_max = pings.unwrap_or(limits.ping_max);
    let durations = [
        ("ping_interval", &mut limits.ping_interval),
        ("write_deadline", &mut config.write_deadline),
        ("lame_duck_grace_period", &mut config.lame_duck_grace_period),
    ];
    for (name, target) in durations {
        *target = top.get(name, tls::timeout)?.flatten().unwrap_or(*target);
    }
    top.set("lame_duck_duration", &mut config.lame_duck_duration, Setting::duration)
}

fn process(top: &mut Block<'_>, config: &mut Config) -> Result<()> {
    let optional = |it: &Setting<'_>| (!it.text()?.is_empty()).then(|| path(it)).transpose();
    top.set("pid_file pidfile", &mut config.pid_file, optional)?;
    top.set("ports_file_dir", &mut config.ports_file_dir, optional)?;
    top.set("log_file logfile", &mut config.log_file, optional)?;
    for name in ["debug", "trace"] {
        config.debug |= top.get(name, Setting::boolean)?.unwrap_or(false);
    }
    top.set(
        "logfile_size_limit log_size_limit",
        &mut config.log_size_limit,
        Setting::count::<u64>,
    )?;
    top.set("logfile_max_num log_max_num", &mut config.log_max_num, Setting::count::<usize>)?;
    for name in ["syslog", "remote_syslog"] {
        if let Some(setting) = top.take(name)?.filter(|it| it.boolean().unwrap_or(true)) {
            setting.warn("has no effect: jetwake logs to stderr or to log_file");
        }
    }
    // Log lines always have a time, in UTC.
    top.get("logtime_utc", Setting::boolean)?;
    top.get("logtime", Setting::boolean).map(drop)
}
