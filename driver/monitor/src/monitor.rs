//! The HTTP server's thread, and its connection to a node's event loop.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;

use jetwake_disk::internals::ServerDisk;
use jetwake_net::internals::Connection;
use jetwake_net::transport::TransportError;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};

use crate::commits::Commits;
use crate::inspector::{About, Inspector};
use crate::latency::Fsyncs;
use crate::probe::Probe;
use crate::{LOG, http};

/// Performs the server's side of a TLS handshake. It returns `None` if that fails.
pub type Handshake = Arc<
    dyn Fn(TcpStream) -> Pin<Box<dyn Future<Output = Option<Box<dyn Connection>>> + Send>>
        + Send
        + Sync,
>;

/// A running HTTP server. Dropping it closes the port.
pub struct Monitor {
    inspector: Inspector,
    address: Option<SocketAddr>,
    /// The requests that the event loop must answer.
    pub probes: mpsc::Receiver<Probe>,
    /// The statistics that the event loop keeps.
    pub commits: Commits,
    fsyncs: Fsyncs,
    /// The data directory.
    dir: watch::Sender<PathBuf>,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Monitor {
    /// Listens on `address` (`HOST:PORT`), if there is one, and reports the size of the data
    /// directory `dir`. The endpoints answer 503 until a runtime has taken the monitor and runs.
    ///
    /// # Errors
    /// [`TransportError::Listen`].
    pub fn start(address: Option<&str>, dir: &Path, about: About) -> Result<Self, TransportError> {
        let (sender, probes) = mpsc::channel(http::MAX_CONNECTIONS);
        let mut monitor = Self::without_server(Inspector::new(sender, about), probes);
        if let Some(address) = address {
            let failed = |why| TransportError::Listen { address: address.to_owned(), why };
            let listener = TcpListener::bind(address).map_err(failed)?;
            let bound = listener.local_addr().map_err(failed)?;
            monitor.serve(listener, bound, dir).map_err(failed)?;
        }
        Ok(monitor)
    }

    fn without_server(inspector: Inspector, probes: mpsc::Receiver<Probe>) -> Self {
        let (address, commits, fsyncs, dir, stop, thread) = Default::default();
        Self { inspector, address, probes, commits, fsyncs, dir, stop, thread }
    }

    /// Returns the monitor for a new node with the data directory `dir`. This one's HTTP server and
    /// inspectors ask that node from now on, and outlive it.
    #[must_use]
    pub fn for_node(&self, dir: &Path) -> Self {
        let (sender, probes) = mpsc::channel(http::MAX_CONNECTIONS);
        self.inspector.probes.send_replace(sender);
        self.dir.send_replace(dir.to_owned());
        let mut monitor = Self::without_server(self.inspector(), probes);
        monitor.fsyncs = self.fsyncs.clone();
        monitor
    }

    /// The address of the HTTP server, if there is one.
    pub const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The bytes of the answers that are being built or sent.
    pub fn answer_bytes(&self) -> u64 {
        self.inspector.answers.bytes()
    }

    /// A handle that asks the node what the HTTP server asks it.
    pub fn inspector(&self) -> Inspector {
        self.inspector.clone()
    }

    /// Serves HTTP on a socket that listens on `address`, after a start without an address.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn serve(
        &mut self,
        listener: TcpListener,
        address: SocketAddr,
        dir: &Path,
    ) -> io::Result<()> {
        self.serve_with(listener, address, dir, None)
    }

    /// Like [`serve`](Self::serve), and over TLS if there is a handshake.
    ///
    /// # Errors
    /// The thread cannot start.
    pub fn serve_with(
        &mut self,
        listener: TcpListener,
        address: SocketAddr,
        dir: &Path,
        tls: Option<Handshake>,
    ) -> io::Result<()> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        self.inspector.http.get_or_init(|| address);
        let (stop, stopped) = oneshot::channel();
        self.dir.send_replace(dir.to_owned());
        let (dir, shared, inspector) =
            (self.dir.subscribe(), self.fsyncs.clone(), self.inspector());
        listener.set_nonblocking(true)?;
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let served = runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener)?;
                tokio::select! {
                    () = http::serve(listener, inspector, dir, shared, tls) => {}
                    _ = stopped => {}
                }
                Ok::<_, io::Error>(())
            });
            // A directory walk on a hung disk must not keep the node from stopping.
            runtime.shutdown_background();
            served
        };
        let thread = std::thread::Builder::new().name("monitor".into()).spawn(move || {
            if let Err(error) = run() {
                tracing::error!(target: LOG, "cannot serve /healthz and /metrics: {error}");
            }
        })?;
        (self.stop, self.thread) = (Some(stop), Some(thread));
        self.address = Some(address);
        tracing::info!(target: LOG, "serving /healthz and /metrics on {scheme}://{address}");
        Ok(())
    }

    /// Makes a disk report the duration of its fsyncs.
    pub fn observe(&self, disk: &mut jetwake_disk::Disk) {
        let observer = |at: usize, all: Fsyncs| move |took| all.lock()[at].observe(took);
        disk.observe_fsyncs(observer(0, self.fsyncs.clone()), observer(1, self.fsyncs.clone()));
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}
