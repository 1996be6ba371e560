//! Spreads the clients' sockets and their TLS over several threads, on a machine with enough cores.
//!
//! A connection leaves its thread only as a [guest](crate::guests). All threads share the router, so only routing takes turns.

use std::sync::atomic::{AtomicUsize, Ordering};

use jetwake_net::internals::has_network_threads;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::LOG;
use crate::error::ServeError;
use crate::server::spawn;

/// The most threads for clients. The router's lock would leave further ones idle.
const MAX_THREADS: usize = 8;

/// The threads besides the one that accepts clients. They end when this is dropped.
pub(crate) struct SocketThreads {
    others: Vec<Handle>,
    accepted: AtomicUsize,
    _running: watch::Sender<()>,
}

impl SocketThreads {
    /// Each thread keeps a clone of `guard` until it has closed its sockets.
    pub(crate) fn start(guard: &(impl Clone + Send + 'static)) -> Result<Self, ServeError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let count = if has_network_threads() { (cores / 2).clamp(2, MAX_THREADS) } else { 1 };
        let running = watch::Sender::new(());
        let start = |number| {
            let mut running = running.subscribe();
            let work = move || async move { drop(running.changed().await) };
            spawn(&format!("clients-{number}"), guard.clone(), work)
        };
        let others = (1..count).map(start).collect::<Result<_, _>>()?;
        Ok(Self { others, accepted: AtomicUsize::new(0), _running: running })
    }

    /// Serves a new connection on the next thread in turn, of which the caller's is the first.
    pub(crate) fn serve<F: Future<Output = ()> + Send + 'static>(
        &self,
        stream: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) {
        let turn = self.accepted.fetch_add(1, Ordering::Relaxed) % (self.others.len() + 1);
        let Some(other) = turn.checked_sub(1) else { return drop(tokio::spawn(serve(stream))) };
        // A socket belongs to the runtime that has registered it.
        let stream = stream.into_std();
        self.others[other].spawn(async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => serve(stream).await,
                Err(error) => tracing::warn!(target: LOG, "cannot accept a client: {error}"),
            }
        });
    }
}
