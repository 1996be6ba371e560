//! `jetwake adopt`: stands in for a dead nats-server as a replica of one stream.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Args;
use jetwake::config::GroupKind;
use jetwake_tokio::internals::{Extension, announcer, check, start_extended};
use jetwake_tokio::server::{Reloader, Server};
use jetwake_tokio::settings::{ServerConfig, SettingsError, Span};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::access::TlsArguments;
use super::flags::{flag_path, timer, timers};
use super::nats_access::NatsArguments;
use super::signals::stop_signal;
use super::{Failure, block_on, print_stderr};
use crate::adopt::{self, AdoptTarget, Role};
use crate::nats_client;
use crate::transport::PeerTransport;
use crate::transport::nats::{NatsAccess, ServedStream, Service};

/// Stand in for a dead nats-server as a replica of one stream, until that server returns.
///
/// The node runs under the dead server's name, and replicates, acknowledges and votes in its place.
/// It starts with an empty data directory, and neither votes nor acknowledges until it has
/// recovered from the other replicas. It stops as soon as the server is back. On SIGHUP it reloads
/// its certificates.
#[derive(Args)]
#[command(after_help = AFTER)]
pub(super) struct AdoptArguments {
    /// The stream.
    #[arg(long)]
    stream: String,

    /// The stream's account. Needed only if several accounts have a stream of this name.
    #[arg(long)]
    account: Option<String>,

    /// The name of the dead server.
    #[arg(long = "as", value_name = "SERVER")]
    server: String,

    /// The name of another server that is down; only with --resume.
    #[arg(long = "other", value_name = "SERVER", requires = "resume")]
    others: Vec<String>,

    /// The data directory. It is created if it is missing.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,

    /// Continue with the data directory of an earlier adoption. The dead server must not have run
    /// since then, because the directory would be missing its votes and acknowledgements.
    #[arg(long)]
    resume: bool,

    /// Allow this node to become the leader. As the leader it accepts messages from `jetwake pub`,
    /// and from NATS clients if a user of the stream's account is given. Without such a user, NATS
    /// clients must wait until a nats-server is the leader again.
    #[arg(long)]
    may_lead: bool,

    /// The credentials file of a user in the stream's account that may subscribe to the stream's
    /// subjects.
    #[arg(long, value_name = "FILE", requires = "may_lead")]
    clients_creds: Option<PathBuf>,

    /// The name of such a user, as an alternative to --clients-creds.
    #[arg(long, value_name = "USER", requires_all = ["may_lead", "clients_password"])]
    clients_user: Option<String>,

    /// That user's password.
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "JETWAKE_NATS_CLIENTS_PASSWORD",
        hide_env_values = true
    )]
    clients_password: Option<String>,

    /// The address to listen on for `jetwake get` and `jetwake info`; port 0 selects a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    listen: String,

    /// Serve /healthz and /metrics over plain HTTP at this address.
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,

    /// A timer, as for `jetwake serve`. The defaults match those of nats-server.
    #[arg(long = "timer", value_name = "NAME=DURATION", value_parser = timer)]
    timers: Vec<(String, Span)>,

    #[command(flatten)]
    nats: NatsArguments,

    #[command(flatten)]
    tls: TlsArguments,

    /// Also stop when stdin closes.
    #[arg(long, help_heading = "For tests and tools")]
    until_stdin_closes: bool,
}

const AFTER: &str = "\
At first the node only replicates, because it does not know the dead server's votes and \
acknowledgements. It acknowledges and votes from the group's next election on. To trigger one, run \
`nats stream cluster step-down STREAM`.

The command refuses to start if the server is alive; if the stream does not exist, has no replica \
on that server, or has a configuration that jetwake does not support; or if another replica is \
down, because recovering what the dead server acknowledged requires all other replicas.

Permissions in the system account: publish $SYS.REQ.SERVER.PING, $NRG.>, $JSC.> and _INBOX.>; \
subscribe $SYS.SERVER.*.STATSZ, $NRG.>, $JSC.> and _INBOX.>.

Messages that were acknowledged with this node in the quorum are on its disk, but not on the dead \
server's. Bring that server back while the other replicas are running, and let it catch up before \
you stop any of them.";

pub(super) fn run(mut arguments: AdoptArguments) -> Result<(), Failure> {
    arguments.dir = flag_path("dir", &arguments.dir)?;
    let (may_lead, until_stdin_closes) = (arguments.may_lead, arguments.until_stdin_closes);
    let mut target = AdoptTarget {
        stream: arguments.stream,
        account: arguments.account,
        server: arguments.server,
        others: arguments.others,
        resumes: arguments.resume,
    };
    let used = is_used(&arguments.dir)?;
    if used && !target.resumes {
        let why = "expected an empty directory: its data may predate the server's latest votes and \
                   acknowledgements; use --resume if the server has not run since the last \
                   adoption";
        return Err(anyhow!("{}: {why}", arguments.dir.display()).into());
    }
    target.resumes &= used;
    let access = arguments.nats.access();
    let mut access = access.ok_or_else(|| Failure::Usage("expected --server URL".into()))?;
    for path in access.paths().chain(&mut arguments.clients_creds) {
        *path = flag_path("nats", path)?;
    }
    let clients =
        (arguments.clients_creds.is_some() || arguments.clients_user.is_some()).then(|| {
            NatsAccess {
                credentials: arguments.clients_creds,
                nkey: None,
                password: arguments.clients_password.filter(|_| arguments.clients_user.is_some()),
                user: arguments.clients_user,
                ..access.clone()
            }
        });
    let mut config = ServerConfig::new(&target.server, arguments.listen, arguments.dir);
    config.http = arguments.http;
    config.insecure_plaintext = arguments.tls.insecure_plaintext;
    config.tls = arguments.tls.files()?;
    config.timers = timers(&arguments.timers)?;
    block_on(async {
        let hangup = signal(SignalKind::hangup())?;
        let client = nats_client::connect(&access, "jetwake adopt", |_| {}).await?;
        let role = adopt::role(&client, &target).await?;
        let members = role.group.members.join(", ");
        print_stderr(&format!(
            "{}: group {} with members {members}, in place of {}",
            target.stream, role.group.name, target.server
        ));
        // The other members are nats-servers, whose names need not suit a certificate.
        check(&config).map_err(SettingsError::from)?;
        let others = role.group.members.iter().filter(|member| **member != config.name);
        config.peers = others.map(|member| (member.clone(), String::new())).collect();
        config.transport = PeerTransport::Nats(Box::new(access));
        config.nats_clients = clients.map(|access| service(access, &role));
        let catchups = [(role.group.name.clone(), role.sync)].into();
        config.groups = vec![role.group];
        let extension = Extension { catchups, observes: !may_lead, ..Extension::default() };
        let stop = stop_signal(until_stdin_closes)?;
        let Some(server) = start(&config, extension).await? else { return Ok(()) };
        tokio::spawn(reload_on(hangup, server.reloader(), config));
        announce(&server)?;
        let (mut returned, reads_binary) = (Ok(()), announcer(&server));
        let ended = async {
            tokio::select! {
                () = stop => {}
                result = adopt::returned(&client, &target.server, reads_binary) => {
                    returned = result;
                    print_stderr(&format!("{} is back: stopping", target.server));
                }
            }
        };
        server.run(ended).await?;
        Ok(returned?)
    })
}

/// Starts the node. Returns `None` if SIGINT or SIGTERM arrives first.
async fn start(config: &ServerConfig, extension: Extension<'_>) -> Result<Option<Server>, Failure> {
    let interrupted = stop_signal(false)?;
    tokio::select! {
        server = start_extended(config, extension) => Ok(Some(server?)),
        () = interrupted => Ok(None),
    }
}

/// Prints the only line on stdout.
fn announce(server: &Server) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    match writeln!(out, "listening on {}", server.address()).and_then(|()| out.flush()) {
        // The output may go to a file beside the data.
        Err(error) if jetwake_disk::internals::is_full(&error) => Ok(()),
        printed => printed.context("stdout"),
    }
}

/// Reads the certificates again at each signal.
async fn reload_on(mut hangup: Signal, reloader: Reloader, config: ServerConfig) {
    while hangup.recv().await.is_some() {
        let (reloader, config) = (reloader.clone(), config.clone());
        // A slow file system must not delay heartbeats.
        tokio::task::spawn_blocking(move || match reloader.reload(&config) {
            Ok(_) => tracing::info!("SIGHUP: settings reloaded"),
            Err(error) => tracing::error!("SIGHUP: reload failed, nothing changed: {error}"),
        });
    }
}

/// Whether the directory exists and is not empty.
fn is_used(dir: &Path) -> std::io::Result<bool> {
    match std::fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Serves publishes to this stream only. The nats-servers answer JetStream API requests.
fn service(access: NatsAccess, role: &Role) -> Service {
    let stream = match &role.group.kind {
        GroupKind::Stream(stream) => stream,
        other => unreachable!("expected a stream group, found {other:?}"),
    };
    let (name, subjects) = (stream.name.clone(), stream.subjects.clone());
    let streams = vec![ServedStream { name, subjects, kept: true }];
    Service { access, streams, api: false }
}
