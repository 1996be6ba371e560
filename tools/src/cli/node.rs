//! `jetwake node`: runs one server.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::server::{Reloader, Server};
use crate::settings::{
    RawSettings, RawStream, RawTransport, ServerConfig, SettingsError, Sources, Span, resolve_path,
};
#[cfg(feature = "nats")]
use crate::transport::nats::NatsAccess;
use anyhow::Context;
use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use super::access::TlsArguments;
use super::keys::KeyArguments;
#[cfg(feature = "nats")]
use super::nats_access::NatsArguments;
use super::{Failure, block_on, name_and_value};

/// Run a server that takes no NATS clients itself. New clusters use `serve`.
///
/// Settings come from a file, from flags, or from both; a flag overrides the file. When the node is
/// ready, it prints "listening on ADDRESS", which is its only output on stdout. It stops on SIGINT
/// and SIGTERM. On SIGHUP it reloads its settings and applies changes to peers and certificates.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct NodeArguments {
    /// A settings file in TOML (an example is below), or one stream in JSON as for --stream.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The name of this server. It must match the certificate and the other servers' peer lists.
    #[arg(long)]
    name: Option<String>,

    /// The cluster's name; servers and clients of another cluster are refused [default: jetwake]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,

    /// The address to listen on for servers and clients; port 0 selects a free port.
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,

    /// Serve /healthz and /metrics over plain HTTP at this address; with port 0, the log shows the
    /// port.
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,

    /// The other servers; repeat the flag or separate them with commas. An entry for this server is
    /// ignored, so all servers can share one list. With --transport nats, the name alone is enough.
    #[arg(long = "peer", value_name = "NAME[=HOST:PORT]", value_parser = peer, value_delimiter = ',')]
    peers: Vec<(String, String)>,

    /// Transport between the servers: tcp, or nats to go through a NATS server [default: tcp]
    #[arg(long, value_name = "TRANSPORT")]
    transport: Option<RawTransport>,

    /// Run the meta group with the peers, or alone, so that clients can create streams and consumers
    /// at run time.
    #[arg(long, help_heading = "JetStream")]
    jetstream: bool,

    /// Serve the clients of a NATS server over a leaf connection to this URL, such as
    /// nats://127.0.0.1:7422 (may be repeated, for servers of one cluster). The flags under "NATS
    /// server", other than --server, give the credentials.
    #[cfg(feature = "nats")]
    #[arg(long, value_name = "URL", conflicts_with = "nats_clients", help_heading = "JetStream")]
    nats_leaf: Vec<String>,

    /// The JetStream domain in which NATS clients find the streams. With a domain, the NATS server
    /// can run a JetStream of its own.
    #[cfg(feature = "nats")]
    #[arg(long, value_name = "NAME", help_heading = "JetStream")]
    domain: Option<String>,

    /// A tag of this server, such as az:1, which a stream's placement can require (may be repeated).
    #[arg(long = "tag", value_name = "TAG", help_heading = "JetStream")]
    tags: Vec<String>,

    /// Wait to be added to the running meta group of the peers, by `jetwake peer add --meta`.
    #[arg(long, help_heading = "JetStream")]
    joins: bool,

    #[cfg(feature = "nats")]
    #[command(flatten)]
    nats: NatsArguments,

    /// Let clients of the NATS server publish to the streams and query them through the JetStream
    /// API. JetStream must be disabled for the account.
    #[cfg(feature = "nats")]
    #[arg(long, requires = "servers", help_heading = "NATS server")]
    nats_clients: bool,

    /// The data directory. It is created if it is missing, and locked while the node runs.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// A stream and its subjects, or a JSON file as written by `nats stream add --output` (may be
    /// repeated). It must be the same on every server. Each server stores a replica, regardless of
    /// the file's num_replicas.
    #[arg(long = "stream", value_name = "NAME=SUBJECT[,SUBJECT...]|FILE", value_parser = stream)]
    streams: Vec<StreamFlag>,

    /// A timer, such as heartbeat=50ms (may be repeated). The timers and their defaults are
    /// election_min (4s), election_max (9s), heartbeat (1s), lost_quorum (10s), log_catchup_stall
    /// (2s), catchup_start (5s), catchup_silence (30s), catchup_retry (2s), comparison_rest (10m;
    /// 0s disables scrubbing) and comparison_turn (1s).
    #[arg(long = "timer", value_name = "NAME=DURATION", value_parser = timer)]
    timers: Vec<(String, Span)>,

    /// A limit, such as message=64KiB, stored_bytes=-1 (unlimited) or batch_time=5s (may be
    /// repeated). K, M and G are powers of 1000; KB, MB and GB, like KiB, MiB and GiB, are powers
    /// of 1024. docs/limits.md lists all limits.
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = limit)]
    limits: Vec<(String, toml::Value)>,

    /// The number of threads that run the streams which clients create, from 1 to 64 [default:
    /// JETWAKE_THREADS, or else 1].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: Option<u8>,

    /// The memory budget of the process, such as 512MiB, or 0 for none [default: the lower of
    /// GOMEMLIMIT and the cgroup's limit].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_memory: Option<u64>,

    #[command(flatten)]
    tls: TlsArguments,

    #[command(flatten)]
    keys: KeyArguments,

    /// Record every event in a file, for `jetwake replay`.
    #[arg(long, value_name = "FILE", help_heading = "For tests and tools")]
    trace: Option<PathBuf>,

    /// Also stop when stdin closes, so that the node does not outlive its parent process.
    #[arg(long, help_heading = "For tests and tools")]
    until_stdin_closes: bool,

    /// The seed of the node's random number generator [default: random]
    #[arg(long, value_name = "NUMBER", help_heading = "For tests and tools")]
    seed: Option<u64>,
}

const EXAMPLE: &str = r#"A settings file (docs/configuration.md has every key). Paths are relative to its directory,
and ~/ is the home directory:

name = "n1"
listen = "127.0.0.1:4101"
dir = "data/n1"
# http = "127.0.0.1:8222"       # /healthz and /metrics
# jetstream = true              # clients create streams; [[stream]] is then optional
# nats_leaf = "nats://127.0.0.1:7422"
# insecure_plaintext = true     # instead of [tls]; must come before the first [section]

[peers]
n2 = "127.0.0.1:4102"
n3 = "127.0.0.1:4103"

[[stream]]
name = "ORDERS"
subjects = ["orders.>"]
# max_age = "7d"                # option names are those of the JetStream API
# max_bytes = "1GB"             # -1 for no limit; also max_msgs, max_msg_size
# discard = "new"
# allow_atomic = true           # also allow_msg_ttl, allow_rollup_hdrs, deny_purge, ...
# file = "orders.json"          # as for --stream; other keys override it
# subject_transform = { src = "orders.*", dest = "orders.{{partition(8,1)}}.$1" }
# servers = ["n1", "n2", "n3"]  # the initial members, if not all servers
# joins = true                  # this server waits for `jetwake peer add`

[tls]
ca = "certs/ca.pem"
certificate = "certs/n1.pem"
key = "certs/n1.key"

# [timers]                      # as for --timer
# election_min = "4s"

# [limits]                      # as for --limit
# message = "1MiB"

# [jetstream]                   # instead of jetstream = true
# tags = ["az:1"]               # also joins, unique_tag, max_file_store, max_memory_store, ...

# [nats_leaf]                   # instead of the URL above; as [nats], with domain instead of prefix
# servers = ["nats://127.0.0.1:7422"]

# [nats]                        # needs transport = "nats" above [peers]
# servers = ["nats://127.0.0.1:4222"]   # also credentials, nkey, user, password, ca,
#                               # certificate, key, prefix

# [nats_clients]                # serve NATS clients; as [nats], with domain instead of prefix
# servers = ["nats://127.0.0.1:4222"]"#;

/// The value of `--stream`.
#[derive(Clone)]
enum StreamFlag {
    Inline(Box<RawStream>),
    File(PathBuf),
}

fn peer(text: &str) -> Result<(String, String), String> {
    let text = text.trim();
    if text.contains('=') { name_and_value(text) } else { Ok((text.to_owned(), String::new())) }
}

fn stream(text: &str) -> Result<StreamFlag, String> {
    // A missing file is reported as such if the text looks like a path.
    if Path::new(text).is_file() || (!text.contains('=') && text.contains(['.', '/'])) {
        return Ok(StreamFlag::File(text.into()));
    }
    let (name, subjects) =
        name_and_value(text).map_err(|error| format!("{error}, or a JSON file"))?;
    let subjects = subjects.split(',').map(str::to_owned).collect();
    Ok(StreamFlag::Inline(Box::new(RawStream { name, subjects, ..RawStream::default() })))
}

pub(super) fn timer(text: &str) -> Result<(String, Span), String> {
    let (name, value) = name_and_value(text)?;
    Ok((name, value.parse()?))
}

pub(super) fn limit(text: &str) -> Result<(String, toml::Value), String> {
    let (name, value) = name_and_value(text)?;
    Ok((name, value.parse::<i64>().map_or_else(|_| value.into(), Into::into)))
}

pub(super) fn size(text: &str) -> Result<u64, String> {
    let bytes = crate::text::number(text, true).and_then(|it| it.try_into().ok());
    bytes.ok_or_else(|| "expected a number of bytes, such as 512MiB or 2GB".into())
}

pub(super) fn run(mut arguments: NodeArguments) -> Result<(), Failure> {
    let trace = arguments.trace.take().map(|path| flag_path("trace", &path)).transpose()?;
    let until_stdin_closes = arguments.until_stdin_closes;
    let (threads, max_memory) = (arguments.threads.map(usize::from), arguments.max_memory);
    let sources = sources(arguments)?;
    let mut config = sources.load().map_err(|error| failure(&sources, error))?;
    (config.threads, config.max_memory) = (threads, max_memory);
    super::heap::fit_to_budget(max_memory);
    block_on(async {
        let (stop, hangup) = (stop_signal(until_stdin_closes)?, signal(SignalKind::hangup())?);
        let Some(server) = start(&config, trace.as_deref()).await? else { return Ok(()) };
        tokio::spawn(reload_on(hangup, server.reloader(), move || sources.load()));
        let settings = &config.settings;
        tracing::info!(name = settings.name, dir = %settings.dir.display(), "ready");
        announce(&server)?;
        server.run(stop).await?;
        Ok(())
    })
}

/// Starts a server. Returns `None` if SIGINT or SIGTERM arrives first.
pub(super) async fn start(
    config: &ServerConfig,
    trace: Option<&Path>,
) -> Result<Option<Server>, Failure> {
    let interrupted = stop_signal(false)?;
    tokio::select! {
        server = Server::start_with(config, trace) => Ok(Some(server?)),
        () = interrupted => Ok(None),
    }
}

/// Expands a leading `~` that the shell left in a flag, as in `--dir=~/data`.
pub(super) fn flag_path(flag: &str, path: &Path) -> Result<PathBuf, SettingsError> {
    resolve_path(flag, Path::new(""), path)
}

/// Prints the only line on stdout.
pub(super) fn announce(server: &Server) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    match writeln!(out, "listening on {}", server.address()).and_then(|()| out.flush()) {
        // The output may go to a file beside the data.
        Err(error) if jetwake_disk::is_full(&error) => Ok(()),
        printed => printed.context("stdout"),
    }
}

/// Loads and applies the settings at each signal.
pub(super) async fn reload_on(
    mut hangup: Signal,
    reloader: Reloader,
    load: impl Fn() -> Result<ServerConfig, SettingsError> + Send + Sync + 'static,
) {
    let reload = Arc::new(move || anyhow::Ok(reloader.reload(&load()?)?));
    while hangup.recv().await.is_some() {
        // A slow file system must not delay heartbeats.
        let reload = Arc::clone(&reload);
        match tokio::task::spawn_blocking(move || reload()).await.unwrap_or_else(|e| Err(e.into()))
        {
            Ok(pending) => {
                if !pending.is_empty() {
                    let pending = pending.join(", ");
                    tracing::warn!("SIGHUP: these changed settings need a restart: {pending}");
                }
                tracing::info!("SIGHUP: settings reloaded");
            }
            Err(error) => tracing::error!("SIGHUP: reload failed, nothing changed: {error:#}"),
        }
    }
}

/// Adds the place of a wrong setting to its error.
fn failure(sources: &Sources, error: SettingsError) -> Failure {
    match (&error, &sources.file) {
        (SettingsError::Field { .. }, None) => {
            Failure::Usage(format!("{error} (set it with a flag or in the --config file)"))
        }
        (SettingsError::Field { .. }, Some(file)) => {
            let file = format!("config file {}, with flags", file.display());
            Failure::Other(anyhow::Error::new(error).context(file))
        }
        _ => error.into(),
    }
}

fn sources(arguments: NodeArguments) -> Result<Sources, Failure> {
    let (mut streams, mut stream_files) = (Vec::new(), Vec::new());
    for stream in arguments.streams {
        match stream {
            StreamFlag::Inline(stream) => streams.push(*stream),
            StreamFlag::File(path) => stream_files.push(path),
        }
    }
    let insecure_plaintext = arguments.tls.insecure_plaintext;
    let mut sources = Sources::default();
    sources.encryption = arguments.keys.sources();
    #[cfg(feature = "nats")]
    {
        sources.nats_leaf = arguments.nats.with_servers(arguments.nats_leaf);
        sources.domain = arguments.domain;
        if sources.nats_leaf.is_none() && !arguments.nats.has_servers() {
            sources.nats_login = arguments.nats.login();
        }
    }
    #[cfg(feature = "nats")]
    let (nats, nats_clients) =
        nats_flags(arguments.transport, arguments.nats, arguments.nats_clients);
    sources.overrides = RawSettings {
        name: arguments.name,
        cluster: arguments.cluster,
        listen: arguments.listen,
        dir: arguments.dir,
        seed: arguments.seed,
        peers: arguments.peers.into_iter().filter(|(name, _)| !name.is_empty()).collect(),
        streams,
        transport: arguments.transport,
        #[cfg(feature = "nats")]
        nats,
        #[cfg(feature = "nats")]
        nats_clients,
        tls: arguments.tls.files()?,
        insecure_plaintext,
        timers: arguments.timers.into_iter().collect::<BTreeMap<_, _>>(),
        limits: arguments.limits.into_iter().collect(),
    };
    (sources.file, sources.stream_files) = (arguments.config, stream_files);
    (sources.http, sources.tags) = (arguments.http, arguments.tags);
    (sources.jetstream, sources.joins) = (arguments.jetstream, arguments.joins);
    Ok(sources)
}

/// Returns the NATS access for peer traffic and for client traffic. Flags configure the same
/// servers for both.
#[cfg(feature = "nats")]
fn nats_flags(
    transport: Option<RawTransport>,
    arguments: NatsArguments,
    clients: bool,
) -> (Option<NatsAccess>, Option<NatsAccess>) {
    let access = arguments.access();
    let clients = access.clone().filter(|_| clients);
    // Peers that connect over TCP need no NATS server.
    let peers = access.filter(|_| clients.is_none() || transport == Some(RawTransport::Nats));
    (peers, clients)
}

/// Returns a future that completes on SIGINT, SIGTERM or, optionally, the end of stdin.
pub(super) fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()>, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stdin = until_stdin_closes.then(stdin_closes).transpose()?;
    let stdin = async {
        match stdin {
            Some(closed) => drop(closed.await),
            None => std::future::pending().await,
        }
    };
    Ok(async move {
        let why = tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            () = stdin => "stdin closed",
        };
        tracing::info!("stopping: {why}");
    })
}

/// Returns a receiver that completes when stdin closes.
fn stdin_closes() -> std::io::Result<oneshot::Receiver<()>> {
    let (closed, receiver) = oneshot::channel();
    std::thread::Builder::new().name("stdin".into()).spawn(move || {
        let mut ignored = [0; 1024];
        while matches!(std::io::stdin().read(&mut ignored), Ok(1..)) {}
        // The receiver is dropped only if the node has already stopped.
        let _ = closed.send(());
    })?;
    Ok(receiver)
}
