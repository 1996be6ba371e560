//! Runs a server until it stops, acts on its signals, and sends them to another.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use jetwake_serve::{Config, ServeError, Server};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::{RunFile, RunFiles, ServeArguments, announce, try_reload, write_run_files};
use crate::cli::signals::stop_signal;
use crate::cli::{Failure, block_on, log};

const NO_FILES: &str = "there is nothing to reload: the server was started without --config";

/// Reloads, and logs the outcome. `cause` names the signal or request.
async fn reload(
    server: &mut Server,
    arguments: &ServeArguments,
    files: &mut RunFiles,
    cause: &str,
) -> Result<(), String> {
    let why = match try_reload(server, arguments, files).await {
        Ok(()) => {
            tracing::info!("Reloaded server configuration");
            return Ok(());
        }
        Err(Failure::Usage(why)) => why,
        Err(Failure::Other(why)) => format!("{why:#}"),
    };
    tracing::error!("{cause}: reload failed, nothing changed: {why}");
    Err(why)
}

/// The PID file of a server that is starting. If the start fails, the file gets its previous contents
/// back, because another server may be running with the same configuration.
struct EarlyPidFile {
    file: Option<RunFile>,
    previous: Option<Vec<u8>>,
}

impl EarlyPidFile {
    fn write(config: &Config) -> Self {
        let path = config.pid_file.clone();
        let previous =
            path.as_ref().filter(|it| it.is_file()).and_then(|it| std::fs::read(it).ok());
        let file = path.map(|path| RunFile::write(path, &std::process::id().to_string()));
        // The start may yet create the file's directory.
        Self { file: file.and_then(Result::ok), previous }
    }

    fn keep(mut self) -> Option<RunFile> {
        self.file.take()
    }
}

impl Drop for EarlyPidFile {
    fn drop(&mut self) {
        // Dropping the file removes it.
        let path = self.file.take().map(|file| file.0.clone());
        if let Some((path, previous)) = path.zip(self.previous.take()) {
            let _ = std::fs::write(path, previous);
        }
    }
}

pub(in crate::cli) fn run(arguments: &ServeArguments, config: &Config) -> Result<(), Failure> {
    tracing::info!("Starting jetwake {}", env!("CARGO_PKG_VERSION"));
    block_on(async {
        let mut stop = std::pin::pin!(stop_signal(arguments.until_stdin_closes)?);
        let (mut hangup, mut lame_duck) =
            (signal(SignalKind::hangup())?, signal(SignalKind::user_defined2())?);
        let mut reopen = signal(SignalKind::user_defined1())?;
        let mut files = RunFiles::default();
        // A hook must find this process during a long start, and not that of the last run.
        let early = EarlyPidFile::write(config);
        let mut server = tokio::select! {
            server = Server::start(config.clone()) => server?,
            () = &mut stop => return Ok(()),
            // No client has connected yet.
            _ = lame_duck.recv() => return Ok(()),
        };
        files[0] = early.keep();
        let has_files =
            arguments.config.is_some() || config.tls.is_some() || config.cluster.tls.is_some();
        let mut reloads = server.reload_requests();
        write_run_files(&server, config, arguments, &mut files)?;
        announce(&server, config);
        let failure: Option<ServeError> = loop {
            // The outcome of a reload goes to the operator who has requested it.
            let requester = tokio::select! {
                           () = &mut stop => break None,
                           failure = server.failure() => break Some(failure),
                           _ = hangup.recv() => None,
                           Some(requester) = reloads.recv() => Some(requester),
                           _ = reopen.recv() => {
            log::reopen();
            continue;
            }
                           _ = lame_duck.recv() => {
                               tracing::info!("Entering lame duck mode, stop accepting new clients");
                               drop(reloads);
                               // Kubernetes sends SIGTERM right after the hook that began the lame duck.
                               let mut interrupt = signal(SignalKind::interrupt())?;
                               tokio::select! {
                                   () = server.lame_duck() => break None,
                                   _ = interrupt.recv() => break None,
                               }
                           }
                       };
            let cause = if requester.is_some() { "RELOAD" } else { "SIGHUP" };
            let outcome = match has_files || requester.is_none() {
                false => Err(NO_FILES.into()),
                // Turning JetStream on may take long.
                true => tokio::select! {
                    outcome = reload(&mut server, arguments, &mut files, cause) => outcome,
                    () = &mut stop => break None,
                },
            };
            requester.map(|requester| requester.send(outcome));
        };
        server.stop().await?;
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    })
}

pub(super) fn send_signal(text: &str, as_nats_server: bool) -> Result<(), Failure> {
    let (name, target) = text.split_once('=').unwrap_or((text, ""));
    let signal = match name {
        // A script's variable may be empty.
        _ if target.is_empty() && text != name => None,
        "quit" => Some(Signal::INT),
        "term" => Some(Signal::TERM),
        "stop" => Some(Signal::KILL),
        "reload" => Some(Signal::HUP),
        "reopen" => Some(Signal::USR1),
        "ldm" => Some(Signal::USR2),
        _ => None,
    };
    let expected = "--signal: expected quit, term, stop, reload, reopen or ldm, then optionally = and a PID or a PID file";
    let signal = signal.ok_or_else(|| Failure::Usage(expected.into()))?;
    let pid = match target.parse::<u32>() {
        Ok(pid) => Some(pid),
        Err(_) if target.is_empty() => Some(only_server(as_nats_server)?),
        Err(_) => {
            std::fs::read_to_string(target).with_context(|| target.to_owned())?.trim().parse().ok()
        }
    };
    let pid = pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
    let pid = pid.with_context(|| format!("{target}: expected a process ID"))?;
    Ok(kill_process(pid, signal)
        .with_context(|| format!("cannot signal process {}", pid.as_raw_nonzero()))?)
}

/// The ID of the only other process that runs a server under this program's name.
fn only_server(as_nats_server: bool) -> anyhow::Result<u32> {
    let own = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let is_server = |pid: &u32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut words = line.split(|byte| *byte == 0).map(OsStr::from_bytes);
        let program = words.next().map(Path::new).and_then(Path::file_name);
        *pid != std::process::id()
            && program.is_some_and(|it| own.ends_with(it))
            && (as_nats_server || words.any(|it| it == "serve"))
    };
    let all = std::fs::read_dir("/proc").context("--signal needs a PID without /proc")?;
    let all = all.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
    match &all.filter(is_server).collect::<Vec<u32>>()[..] {
        [] => bail!("--signal: found no server that runs under this program's name"),
        [only] => Ok(*only),
        several => bail!("--signal: found several servers: add = and one of the PIDs {several:?}"),
    }
}
