//! Runs connections on threads of their own, which takes their system calls, TLS, checksums and
//! framing off the node's thread.

use std::io;

use tokio::sync::oneshot;

/// With fewer cores, passing messages between threads costs more than the node's thread gains.
const MIN_CORES: usize = 4;

/// Whether connections get their own threads. `JETWAKE_NETWORK_THREADS` overrides the default.
pub fn is_wanted() -> bool {
    match std::env::var("JETWAKE_NETWORK_THREADS").as_deref() {
        Ok("on") => true,
        Ok("off") => false,
        setting => {
            if let Ok(other) = setting {
                tracing::warn!(target: crate::LOG, "JETWAKE_NETWORK_THREADS is {other:?}, and is ignored: expected on or off");
            }
            std::thread::available_parallelism().is_ok_and(|cores| cores.get() >= MIN_CORES)
        }
    }
}

/// Starts a thread that runs `work`. The returned future completes when the thread ends, and
/// dropping it ends the thread.
pub(super) fn spawn(
    name: &str,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<impl Future<Output = ()> + Send + 'static> {
    let (mut ended, end) = oneshot::channel::<()>();
    let (started, start) = std::sync::mpsc::channel();
    std::thread::Builder::new().name(name.into()).spawn(move || {
        // A runtime must not be dropped inside another one, so this thread also builds it.
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Err(error) => drop(started.send(error)),
            Ok(runtime) => {
                drop(started);
                runtime.block_on(async {
                    tokio::select! {
                        () = work => {}
                        () = ended.closed() => {}
                    }
                });
            }
        }
    })?;
    start.recv().map_or(Ok(async { drop(end.await) }), Err)
}
