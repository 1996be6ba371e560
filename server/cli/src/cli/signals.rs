//! The signals that stop a server.

use std::io::Read;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::Failure;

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
