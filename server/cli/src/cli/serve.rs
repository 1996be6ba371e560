//! `jetwake serve`: a NATS server with a durable JetStream. It also takes nats-server's flags, so
//! that the program can run under that name.

mod cluster;
mod default_dir;
mod nats_flags;
mod running;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use jetwake_serve::internals::{Flags, NATS_VERSION, data_dir, log_notes};
use jetwake_serve::{ClientTls, Config, Credentials, Server};
use jetwake_tokio::settings::Span;

use self::default_dir::default_dir;
pub(super) use self::nats_flags::normalize;
pub(super) use self::running::run;
use super::flags::{flag_path, timer, timers};
use super::keys::KeyArguments;
use super::log::{self, LogFile};
use super::{Failure, flag_or_variable, name_and_value};

/// Run a NATS server with a durable JetStream.
///
/// Without arguments it listens on 127.0.0.1:4222, and NATS clients and the `nats` tool work at
/// once. A flag overrides the configuration file. It stops on SIGINT and SIGTERM, reloads users,
/// limits and certificates on SIGHUP, reopens its log on SIGUSR1, and enters lame duck mode on SIGUSR2.
///
/// JETWAKE_NATS_DEFAULTS=true selects nats-server's defaults: it listens on 0.0.0.0, also for
/// monitoring, requires neither logins nor TLS between servers, and stores its data in $TMPDIR/nats.
#[derive(Args)]
#[command(after_help = EXAMPLE, args_override_self = true)]
pub(super) struct ServeArguments {
    /// A configuration file in nats-server's format; docs/serve.md lists the keys.
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Check the configuration and exit.
    #[arg(short, long)]
    test: bool,

    /// The name of this server [default: jetwake]
    #[arg(short, long, alias = "server_name")]
    name: Option<String>,

    /// The host to listen on for clients [default: 127.0.0.1]
    #[arg(short, long, alias = "net", value_name = "HOST")]
    addr: Option<String>,

    /// The port for clients; -1 selects a free one [default: 4222]
    #[arg(short, long, allow_negative_numbers = true, value_parser = port)]
    port: Option<Port>,

    /// The port for monitoring over HTTP; -1 selects a free one, and 0 none. It needs no login, so its host
    /// is 127.0.0.1 unless this flag or the file's `http` names another.
    #[arg(short = 'm', long, alias = "http_port", value_name = "[HOST:]PORT", allow_negative_numbers = true, value_parser = monitor)]
    http_port: Option<Monitor>,

    /// The data directory [default: ~/.local/share/jetwake/NAME]
    #[arg(long, aliases = ["sd", "store_dir"], value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Keep all streams in memory, and lose them at the stop.
    #[arg(long, conflicts_with = "dir")]
    in_memory: bool,

    #[command(flatten)]
    cluster_flags: cluster::ClusterArguments,

    /// The user that clients must log in as.
    #[arg(long, requires = "pass", help_heading = "Clients")]
    user: Option<String>,

    /// That user's password, or its bcrypt hash.
    #[arg(long, requires = "user", allow_hyphen_values = true, help_heading = "Clients")]
    pass: Option<String>,

    /// The token that clients must log in with, or its bcrypt hash.
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true, help_heading = "Clients")]
    auth: Option<String>,

    /// Listen beyond loopback although clients need no credentials.
    #[arg(long, env = "JETWAKE_INSECURE_NO_AUTH", help_heading = "Clients")]
    insecure_no_auth: bool,

    /// Require TLS from clients, with this certificate in PEM.
    #[arg(long, value_name = "FILE", requires = "tlskey", help_heading = "Clients")]
    tlscert: Option<PathBuf>,

    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tlscert", help_heading = "Clients")]
    tlskey: Option<PathBuf>,

    /// Require a certificate from clients.
    #[arg(long, help_heading = "Clients")]
    tlsverify: bool,

    /// The certificate authorities of those certificates.
    #[arg(long, value_name = "FILE", help_heading = "Clients")]
    tlscacert: Option<PathBuf>,

    #[command(flatten)]
    keys: KeyArguments,

    /// A timer, such as heartbeat=50ms (may be repeated). The timers and their defaults are
    /// election_min (4s), election_max (9s), heartbeat (1s), lost_quorum (10s), log_catchup_stall
    /// (2s), catchup_start (5s), catchup_silence (30s), catchup_retry (2s), comparison_rest (10m;
    /// 0s disables scrubbing) and comparison_turn (1s).
    #[arg(long = "timer", value_name = "NAME=DURATION", value_parser = timer)]
    timers: Vec<(String, Span)>,

    /// A limit, such as message=64KiB, stored_bytes=-1 (unlimited) or batch_time=5s (may be
    /// repeated). K, M and G are powers of 1000; KB, MB and GB, like KiB, MiB and GiB, are powers
    /// of 1024. docs/limits.md lists all limits.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = name_and_value)]
    limits: Vec<(String, String)>,

    /// Append the log to a file instead of stderr.
    #[arg(short, long, value_name = "FILE")]
    log_file: Option<PathBuf>,

    /// Rotate that file when it reaches this size.
    #[arg(long, alias = "log_size_limit", value_name = "BYTES")]
    log_size_limit: Option<u64>,

    /// The number of threads that run the streams which clients create, from 1 to 64 [default:
    /// JETWAKE_THREADS, or else 1].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: Option<u8>,

    /// The memory budget of the process, such as 512MiB, or 0 for none [default: the lower of
    /// GOMEMLIMIT and the cgroup's limit].
    #[arg(long, value_name = "SIZE", value_parser = super::flags::size)]
    max_memory: Option<u64>,

    /// Record every event of JetStream in a file, unencrypted, for `jetwake replay`.
    #[arg(long, value_name = "FILE")]
    trace_file: Option<PathBuf>,

    /// Write the process ID to a file.
    #[arg(short = 'P', long, value_name = "FILE")]
    pid: Option<PathBuf>,

    /// Signal a running server and exit: quit, term, stop, reload, reopen or ldm. Without a PID or PID
    /// file, it signals the only server that runs under this program's name.
    #[arg(long, alias = "sl", value_name = "SIGNAL[=PID]")]
    signal: Option<String>,

    /// Also stop when stdin closes, so that the server does not outlive its parent process.
    #[arg(long)]
    until_stdin_closes: bool,

    // The remaining flags exist only for scripts that were written for nats-server.
    #[arg(long, alias = "js", hide = true)]
    jetstream: bool,
    #[arg(long, hide = true)]
    tls: bool,
    #[arg(short = 'D', long, short_alias = 'V', aliases = ["trace", "DV", "VV", "DVV"], hide = true, action = clap::ArgAction::Count)]
    debug: u8,
    #[command(flatten)]
    unused: nats_flags::UnusedArguments,
    #[arg(long = "ports_file_dir", hide = true)]
    ports_file_dir: Option<PathBuf>,
    #[arg(short, long, hide = true)]
    version: bool,
    /// Set if the program's name is nats-server. JetStream is then off unless it is asked for.
    #[arg(long, hide = true)]
    as_nats_server: bool,
}

const EXAMPLE: &str = "\
Three servers on one machine:
  ROUTES=n1=127.0.0.1:6221,n2=127.0.0.1:6222,n3=127.0.0.1:6223
  jetwake serve --name n1 --port 4222 --routes $ROUTES
  jetwake serve --name n2 --port 4223 --routes $ROUTES
  jetwake serve --name n3 --port 4224 --routes $ROUTES
  nats stream add ORDERS --subjects 'orders.>' --replicas 3 --defaults

The flags under \"Security\" are for the connections between the servers.";

const DEFAULT_PORT: u16 = 4222;

#[derive(Clone, Copy)]
enum Port {
    Free,
    Number(u16),
}

impl Port {
    const fn to_bind(self) -> u16 {
        if let Self::Number(number) = self { number } else { 0 }
    }
}

fn port(text: &str) -> Result<Port, String> {
    if text == "-1" {
        Ok(Port::Free)
    } else {
        text.parse().map(Port::Number).map_err(|_| "expected a port, or -1".into())
    }
}

/// The address for monitoring.
#[derive(Clone)]
struct Monitor {
    host: Option<String>,
    port: Port,
}

fn monitor(text: &str) -> Result<Monitor, String> {
    let (host, number) = text.rsplit_once(':').unwrap_or(("", text));
    Ok(Monitor { host: (!host.is_empty()).then(|| host.into()), port: port(number)? })
}

const NOT_TOML: &str = "the file needs the format of nats.conf, not TOML: docs/procedures/from-node.md \
has the keys for a node's settings";

impl ServeArguments {
    /// Combines the configuration file with the flags.
    pub(super) fn load(&self) -> Result<Config, Failure> {
        let mut config = Config::in_memory();
        config.port = DEFAULT_PORT;
        config.nats_defaults = nats_defaults()?;
        if config.nats_defaults {
            config.set_host("0.0.0.0");
        }
        if self.as_nats_server {
            config.jetstream = None;
        }
        if let Some(file) = &self.config {
            let is_toml = file.extension().is_some_and(|extension| extension == "toml");
            config.read(&flag_path("config", file)?).map_err(|error| match is_toml {
                true => anyhow::anyhow!("{error}; {NOT_TOML}").into(),
                false => Failure::from(error),
            })?;
        }
        self.addr.iter().for_each(|host| config.set_host(host));
        config.port = match self.port {
            Some(Port::Number(0)) if self.as_nats_server => DEFAULT_PORT,
            Some(port) => port.to_bind(),
            None => config.port,
        };
        config.server_name =
            self.name.clone().filter(|it| !it.is_empty()).unwrap_or(config.server_name);
        match &self.http_port {
            Some(Monitor { port: Port::Number(0), .. }) => config.http = None,
            Some(Monitor { host: Some(host), port }) => {
                config.http = Some(format!("{host}:{}", port.to_bind()));
            }
            Some(Monitor { host: None, port }) => config.set_http_port(port.to_bind()),
            None => {}
        }
        if self.jetstream {
            config.enable_jetstream();
        }
        self.cluster_flags.apply(&mut config)?;
        // Routes can turn it on too.
        if config.jetstream.is_some() {
            config.enable_jetstream();
        }
        self.add_security(&mut config)?;
        self.unused.apply(&mut config)?;
        config.store_dir = match (&self.dir, config.store_dir.take()) {
            _ if self.in_memory || config.jetstream.is_none() => None,
            (Some(dir), _) => Some(flag_path("dir", dir)?),
            (None, Some(dir)) => Some(dir),
            (None, None) => Some(default_dir(&mut config)?),
        };
        config.encryption = self.keys.sources();
        config.timers = timers(&self.timers)?;
        for (name, value) in &self.limits {
            config.set_limit(name, value)?;
        }
        config.log_size_limit = self.log_size_limit.unwrap_or(config.log_size_limit);
        config.threads = self.threads.map(usize::from);
        config.max_memory = self.max_memory;
        config.trace_file =
            self.trace_file.as_ref().map(|it| flag_path("trace-file", it)).transpose()?;
        config.pid_file = self.pid.clone().or(config.pid_file);
        config.log_file = self.log_file.clone().or(config.log_file);
        config.ports_file_dir = self.ports_file_dir.clone().or(config.ports_file_dir);
        config.debug |= self.debug > 0;
        Ok(config)
    }

    fn add_security(&self, config: &mut Config) -> Result<(), Failure> {
        let user = self.user.clone().zip(self.pass.clone());
        let user = user.map(|(user, password)| Credentials::Password { user, password });
        let mut logins =
            Vec::from_iter(user.into_iter().chain(self.auth.clone().map(Credentials::Token)));
        // A script passes empty values for variables that are not set.
        let empty = [
            Credentials::Password { user: String::new(), password: String::new() },
            Credentials::Token(String::new()),
        ];
        if logins.extract_if(.., |it| empty.contains(it)).count() > 0 && !config.nats_defaults {
            return Err(Failure::Usage("--user or --auth is empty: give it a value, or have that mean no login with JETWAKE_NATS_DEFAULTS=true".into()));
        }
        if logins.len() > 1 {
            return Err(Failure::Usage("--user cannot be used with --auth".into()));
        }
        if let Some(credentials) = logins.pop() {
            config.set_login(credentials)?;
        }
        config.insecure_no_auth |= self.insecure_no_auth;
        if let Some((certificate, key)) = self.tlscert.clone().zip(self.tlskey.clone()) {
            let tls = config.tls.get_or_insert_with(|| ClientTls::new("", ""));
            (tls.cert_file, tls.key_file) = (certificate, key);
        }
        if let Some(tls) = &mut config.tls {
            tls.verify |= self.tlsverify;
            tls.ca_file = self.tlscacert.clone().or(tls.ca_file.take());
        } else if self.tls || self.tlsverify || self.tlscacert.is_some() {
            return Err(Failure::Usage("TLS needs --tlscert and --tlskey".into()));
        }
        Ok(())
    }

    /// Performs what the flags ask for instead of running a server. Returns whether they do.
    pub(super) fn run_instead(&self) -> Result<bool, Failure> {
        if self.version {
            println!("nats-server: v{NATS_VERSION}");
        } else if let Some(signal) = &self.signal {
            running::send_signal(signal, self.as_nats_server)?;
        } else if self.test {
            let config = self.load()?;
            let lines = tracing_subscriber::fmt()
                .with_writer(std::io::stderr)
                .with_ansi(false)
                .with_target(false);
            tracing::subscriber::with_default(lines.without_time().finish(), || {
                config.check().map(|()| log_notes(&config))
            })?;
            println!("the configuration is valid");
        }
        Ok(self.version || self.signal.is_some() || self.test)
    }
}

fn nats_defaults() -> Result<bool, Failure> {
    let parse = |text: &str| match &*text.to_lowercase() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("expected true or false"),
    };
    Ok(flag_or_variable(None, "JETWAKE_NATS_DEFAULTS", parse)?.unwrap_or(false))
}

/// A file that exists while the server runs.
struct RunFile(PathBuf);

impl RunFile {
    fn write(path: PathBuf, contents: &str) -> anyhow::Result<Self> {
        match std::fs::write(&path, contents) {
            Err(error) if jetwake_disk::internals::is_full(&error) => {
                tracing::warn!("{}: {error}; the server runs without this file", path.display());
            }
            written => written.with_context(|| path.display().to_string())?,
        }
        // A sidecar that reloads the server may run as another user. The file may not be ours to change.
        if path.is_file() {
            let _ = std::fs::set_permissions(&path, Permissions::from_mode(0o644));
        }
        Ok(Self(path))
    }
}

impl Drop for RunFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// The files that tell scripts of the server. Dropping one removes it.
type RunFiles = [Option<RunFile>; 2];

/// Writes the files that a configuration names and that are not among the `current` ones, and
/// removes the others of those. After an error, the `current` ones are unchanged.
fn write_run_files(
    server: &Server,
    config: &Config,
    arguments: &ServeArguments,
    current: &mut RunFiles,
) -> anyhow::Result<()> {
    let program = if arguments.as_nats_server { "nats-server" } else { "jetwake" };
    let pid = std::process::id();
    let mut ports = serde_json::json!({ "nats": [server.url()], "monitoring": Vec::from_iter(server.http_url()) });
    if let Some(url) = server.route_url() {
        ports["cluster"] = vec![url].into();
    }
    if let Some(url) = server.websocket_url() {
        ports["websocket"] = vec![url].into();
    }
    let ports = ports.to_string();
    let ports_dir = config.ports_file_dir.as_ref().filter(|dir| dir.is_dir());
    if let (Some(dir), None) = (&config.ports_file_dir, ports_dir) {
        tracing::warn!("ports_file_dir {} is no directory: writing no ports file", dir.display());
    }
    let ports_file = ports_dir.map(|dir| dir.join(format!("{program}_{pid}.ports")));
    let wanted = [(config.pid_file.clone(), pid.to_string()), (ports_file, ports)];
    let mut changes = Vec::new();
    for (file, (path, text)) in current.iter_mut().zip(wanted) {
        if file.as_ref().map(|it| &it.0) != path.as_ref() {
            changes.push((file, path.map(|path| RunFile::write(path, &text)).transpose()?));
        }
    }
    changes.into_iter().for_each(|(file, new)| *file = new);
    Ok(())
}

/// Writes the log lines that scripts wait for.
fn announce(server: &Server, config: &Config) {
    log::set_rotation(config);
    log_notes(config);
    match data_dir(config) {
        Some(dir) => tracing::info!("JetStream stores its data in {}", dir.display()),
        None if config.jetstream.is_some() => {
            tracing::warn!("JetStream is in memory: nothing survives a stop")
        }
        None => {}
    }
    tracing::info!("Listening for client connections on {}", server.address());
    tracing::info!("Server is ready");
}

/// Applies the whole configuration, or nothing of it.
async fn try_reload(
    server: &mut Server,
    arguments: &ServeArguments,
    files: &mut RunFiles,
) -> Result<(), Failure> {
    let mut config = arguments.load()?;
    let file = config.log_file.as_deref().map(LogFile::open).transpose()?;
    let fixed = server.reconfigure(&config).await?;
    if !fixed.is_empty() {
        return Err(Failure::Usage(format!(
            "these changed settings need a restart: {}",
            fixed.join(", ")
        )));
    }
    // As in nats-server, a file that cannot be written does not undo the reload.
    if let Err(why) = write_run_files(server, &config, arguments, files) {
        config.warn(format!("{why:#}"));
    }
    log::reconfigure(file, config.debug);
    log::set_rotation(&config);
    log_notes(&config);
    Ok(())
}
