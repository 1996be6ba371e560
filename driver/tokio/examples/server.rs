//! Runs the server of a settings file, with its streams.
//!
//! ```sh
//! cargo run --example server n1.toml
//! ```
//!
//! It reloads its peers and certificates on SIGHUP, and stops on SIGTERM or when its input ends.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use jetwake_tokio::server::{Reloader, Server};
use jetwake_tokio::settings::ServerConfig;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let Some(file) = std::env::args_os().nth(1) else {
        eprintln!("usage: server FILE");
        return ExitCode::from(2);
    };
    match run(file.into()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(file: PathBuf) -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let hangup = signal(SignalKind::hangup())?;
    let server = Server::start_with(&ServerConfig::read(&file)?, None).await?;
    tokio::spawn(reload_on(hangup, server.reloader(), file));
    println!("listening on {}", server.address());
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = end_of_input() => {}
        }
    };
    Ok(server.run(stop).await?)
}

async fn reload_on(mut hangup: Signal, reloader: Reloader, file: PathBuf) {
    while hangup.recv().await.is_some() {
        let (reloader, file) = (reloader.clone(), file.clone());
        // A slow file system must not delay the heartbeats.
        tokio::task::spawn_blocking(move || match reload(&reloader, &file) {
            Ok(pending) if pending.is_empty() => tracing::info!("settings reloaded"),
            Ok(pending) => tracing::warn!("these settings need a restart: {}", pending.join(", ")),
            Err(error) => tracing::error!("reload failed, nothing changed: {error}"),
        });
    }
}

fn reload(reloader: &Reloader, file: &Path) -> Result<Vec<String>, Box<dyn Error>> {
    Ok(reloader.reload(&ServerConfig::read(file)?)?)
}

/// Closes when the standard input does.
fn end_of_input() -> oneshot::Receiver<()> {
    let (open, closed) = oneshot::channel();
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).for_each(drop);
        drop(open);
    });
    closed
}
