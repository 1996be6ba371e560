//! Runs a server until it stops, and acts on its signals.

use jetwake_serve::{Config, ServeError, Server};
use tokio::signal::unix::{SignalKind, signal};

use super::{ServeArguments, announce, try_reload};
use crate::cli::node::stop_signal;
use crate::cli::{Failure, block_on, log};

/// Reloads, and logs the outcome. `cause` names the signal or request.
fn reload(server: &Server, arguments: &ServeArguments, cause: &str) -> Result<(), String> {
    let why = match try_reload(server, arguments) {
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

pub(in crate::cli) fn run(arguments: &ServeArguments, config: &Config) -> Result<(), Failure> {
    block_on(async {
        let mut stop = std::pin::pin!(stop_signal(arguments.until_stdin_closes)?);
        let (mut hangup, mut lame_duck) =
            (signal(SignalKind::hangup())?, signal(SignalKind::user_defined2())?);
        let mut reopen = signal(SignalKind::user_defined1())?;
        let mut server = tokio::select! {
            server = Server::start(config.clone()) => server?,
            () = &mut stop => return Ok(()),
        };
        let mut reloads = server.reload_requests();
        let _files = announce(
            &server,
            config,
            if arguments.as_nats_server { "nats-server" } else { "jetwake" },
        )?;
        let failure: Option<ServeError> = loop {
            tokio::select! {
                () = &mut stop => break None,
                failure = server.failure() => break Some(failure),
                _ = hangup.recv() => drop(reload(&server, arguments, "SIGHUP")),
                Some(outcome) = reloads.recv() => drop(outcome.send(reload(&server, arguments, "RELOAD"))),
                _ = reopen.recv() => log::reopen(),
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
            }
        };
        server.stop().await?;
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    })
}
