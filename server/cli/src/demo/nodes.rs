//! Starts, monitors, kills and stops the three processes of `jetwake serve`.
//!
//! Each node's stdin is a pipe from the demo, and the node exits when the pipe closes. No node
//! therefore outlives the demo, even if the demo is killed.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use jetwake::time::Time;
use jetwake_net::internals::Security;
use jetwake_net::internals::certificates::Authority;
use tokio::time::sleep;

use super::DemoError;
use crate::client::{Access, NodeAddress};
use crate::transport::tls::TlsFiles;

/// The names of the servers.
pub(super) const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// Interval between checks of a process that is expected to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between checks of the running processes.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for a process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of log lines shown when a node exits unexpectedly.
const LOG_LINES: usize = 5;
/// The text in a node's log when its port is in use.
const PORT_TAKEN: &str = "cannot listen on";

/// All three nodes.
#[derive(Debug)]
pub(super) struct Nodes {
    dir: PathBuf,
    program: PathBuf,
    access: Access,
    nodes: [Node; 3],
}

/// One server, running or not.
#[derive(Debug)]
struct Node {
    /// The address of its port for routes.
    address: Cell<SocketAddr>,
    tls: TlsFiles,
    child: RefCell<Option<Child>>,
    /// Whether an exit of the process is an error.
    monitored: Cell<bool>,
    /// Peak resident memory across restarts, in bytes.
    peak: Cell<Option<u64>>,
}

impl Nodes {
    /// Creates the certificates in `dir`. Starts no process.
    pub(super) fn prepare(dir: &Path, program: &Path, now: Time) -> Result<Self, DemoError> {
        let certificates = dir.join("certificates");
        let authority = Authority::open(&certificates, now, 365)?;
        let [n1, n2, n3] = SERVERS.map(|server| authority.certify_server(server, &[]));
        let security = Security::load(&authority.certify_client("client")?)?;
        // A unique cluster name keeps out another demo's nodes, should they reuse a port.
        let cluster = format!("demo-{}", std::process::id());
        let access = Access { name: "demo".into(), cluster, security };
        let unassigned = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let node = |tls| Node {
            address: Cell::new(unassigned),
            tls,
            child: RefCell::new(None),
            monitored: Cell::new(false),
            peak: Cell::new(None),
        };
        let (dir, program) = (dir.to_owned(), program.to_owned());
        Ok(Self { dir, program, access, nodes: [n1?, n2?, n3?].map(node) })
    }

    /// Returns the name and credentials that clients connect with.
    pub(super) const fn access(&self) -> &Access {
        &self.access
    }

    /// Returns the addresses of all nodes.
    pub(super) fn addresses(&self) -> Vec<NodeAddress> {
        (0..SERVERS.len()).map(|node| self.address(node)).collect()
    }

    /// Returns the address of one node.
    pub(super) fn address(&self, node: usize) -> NodeAddress {
        NodeAddress {
            name: Some(SERVERS[node].into()),
            address: self.nodes[node].address.get().to_string(),
        }
    }

    /// Starts all three nodes on free ports. Another process may take a port before the node binds
    /// it: see [`port_taken`](Self::port_taken).
    pub(super) fn start_all(&self) -> Result<(), DemoError> {
        // Bind all three at once, so that the ports differ.
        let reserved = [(); 3].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        for (node, listener) in self.nodes.iter().zip(reserved) {
            let address = listener.and_then(|listener| listener.local_addr());
            node.address.set(address.map_err(|why| file_error(Path::new("127.0.0.1:0"), why))?);
        }
        (0..SERVERS.len()).try_for_each(|node| self.start(node))
    }

    fn log_file(&self, node: usize) -> PathBuf {
        self.dir.join(format!("{}.log", SERVERS[node]))
    }

    /// Returns the command that runs a node. Its timers and limits are the defaults.
    fn command(&self, node: usize) -> Command {
        let (server, TlsFiles { ca, certificate, key }) = (SERVERS[node], &self.nodes[node].tls);
        let routes: Vec<_> = self.addresses().iter().map(ToString::to_string).collect();
        let mut command = Command::new(&self.program);
        command.args(["serve", "--name", server, "--addr", "127.0.0.1", "--port", "-1"]);
        command.args(["--cluster-name", &self.access.cluster, "--routes", &routes.join(",")]);
        command.arg("--dir").arg(self.dir.join(server));
        command.arg("--ca").arg(ca).arg("--certificate").arg(certificate).arg("--key").arg(key);
        command.arg("--until-stdin-closes");
        command
    }

    /// Starts a node with its assigned data directory and port.
    pub(super) fn start(&self, node: usize) -> Result<(), DemoError> {
        let path = self.log_file(node);
        let log = File::options().create(true).append(true).open(&path);
        let log = log.map_err(|why| file_error(&path, why))?;
        let stdout = log.try_clone().map_err(|why| file_error(&path, why))?;
        let mut command = self.command(node);
        command.stdin(Stdio::piped()).stdout(stdout).stderr(log);
        // Keep a Ctrl-C in the terminal from reaching the nodes: the demo stops them itself.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let child = command.spawn().map_err(|why| file_error(&self.program, why))?;
        self.nodes[node].child.replace(Some(child));
        Ok(())
    }

    /// Kills a node with SIGKILL, so that it cannot shut down cleanly.
    pub(super) fn kill(&self, node: usize) {
        self.measure(node);
        self.nodes[node].monitored.set(false);
        if let Some(child) = &mut *self.nodes[node].child.borrow_mut() {
            // This fails only if the process has already exited.
            let _ = child.kill();
        }
    }

    /// Waits until a killed or stopped node has exited.
    pub(super) async fn wait_for_exit(&self, node: usize) -> Result<(), DemoError> {
        let mut waited = Duration::ZERO;
        while !self.reap(node)? {
            if waited >= EXIT_TIMEOUT {
                let server = SERVERS[node];
                return Err(DemoError::Hung {
                    step: format!("stopping {server}"),
                    patience: EXIT_TIMEOUT,
                    how: "the process has not exited".into(),
                });
            }
            sleep(EXIT_POLL_INTERVAL).await;
            waited += EXIT_POLL_INTERVAL;
        }
        Ok(())
    }

    /// Releases the process if it has exited. Returns whether the node is now stopped.
    fn reap(&self, node: usize) -> Result<bool, DemoError> {
        let ended = self.exit_status(node)?;
        if ended.is_some() {
            self.nodes[node].child.replace(None);
        }
        Ok(self.nodes[node].child.borrow().is_none())
    }

    fn exit_status(&self, node: usize) -> Result<Option<ExitStatus>, DemoError> {
        match &mut *self.nodes[node].child.borrow_mut() {
            Some(child) => child.try_wait().map_err(|why| file_error(&self.program, why)),
            None => Ok(None),
        }
    }

    /// Shuts all nodes down cleanly by closing their stdin, and waits until they have exited.
    pub(super) async fn stop_all(&self) -> Result<(), DemoError> {
        for node in 0..SERVERS.len() {
            self.measure(node);
            self.nodes[node].monitored.set(false);
            if let Some(child) = &mut *self.nodes[node].child.borrow_mut() {
                drop(child.stdin.take());
            }
        }
        for node in 0..SERVERS.len() {
            self.wait_for_exit(node).await?;
        }
        Ok(())
    }

    /// Makes [`watch`](Self::watch) treat an exit of this node as an error.
    pub(super) fn monitor(&self, node: usize) {
        self.nodes[node].monitored.set(true);
    }

    /// Runs a step, which fails as soon as a monitored node exits.
    pub(super) async fn watch<T>(
        &self,
        step: impl Future<Output = Result<T, DemoError>>,
    ) -> Result<T, DemoError> {
        let exit = async {
            loop {
                for node in (0..SERVERS.len()).filter(|node| self.nodes[*node].monitored.get()) {
                    self.check(node)?;
                    self.measure(node);
                }
                sleep(WATCH_INTERVAL).await;
            }
        };
        tokio::select! {
            result = step => result,
            error = exit => error,
        }
    }

    /// Returns an error if the process has exited.
    pub(super) fn check(&self, node: usize) -> Result<(), DemoError> {
        match self.exit_status(node)? {
            Some(status) => {
                let log = self.log_tail(node);
                Err(DemoError::Ended { server: SERVERS[node], status, log })
            }
            None => Ok(()),
        }
    }

    /// Whether the error comes from a node whose port was taken by another process.
    pub(super) fn port_taken(error: &DemoError) -> bool {
        matches!(error, DemoError::Ended { log, .. } if log.contains(PORT_TAKEN))
    }

    /// Kills all nodes, and removes their data and logs.
    pub(super) fn clear(&self) -> Result<(), DemoError> {
        for (node, server) in SERVERS.iter().enumerate() {
            self.nodes[node].terminate();
            for path in [self.dir.join(server), self.log_file(node)] {
                let removed =
                    if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
                if let Err(why) = removed
                    && why.kind() != io::ErrorKind::NotFound
                {
                    return Err(file_error(&path, why));
                }
            }
        }
        Ok(())
    }

    fn log_tail(&self, node: usize) -> String {
        let text = fs::read(self.log_file(node)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }

    /// Updates a node's peak memory from its running process.
    fn measure(&self, node: usize) {
        let node = &self.nodes[node];
        if let Some(child) = &*node.child.borrow() {
            node.peak.set(node.peak.get().max(peak_bytes(child.id())));
        }
    }

    /// Returns each node's peak resident memory in bytes, if the system reports it.
    pub(super) fn peaks(&self) -> [Option<u64>; 3] {
        [0, 1, 2].map(|node: usize| self.nodes[node].peak.get())
    }
}

impl Node {
    /// Kills the process and waits for it to exit.
    fn terminate(&self) {
        self.monitored.set(false);
        if let Some(mut child) = self.child.take() {
            // Both calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.terminate();
    }
}

/// Returns the peak resident memory of a process in bytes: `VmHWM` on Linux.
fn peak_bytes(process: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

fn file_error(path: &Path, why: io::Error) -> DemoError {
    DemoError::File { path: path.to_owned(), why }
}

#[cfg(test)]
mod tests {
    use jetwake_tokio::internals::Clock;

    use super::*;

    #[test]
    fn a_missing_program_is_named_and_the_ports_differ() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let now = Clock::start().now();
        let nodes = Nodes::prepare(dir.path(), Path::new("/none"), now).expect("certificates");
        let error = nodes.start_all().expect_err("no such program").to_string();
        assert!(error.starts_with("/none: "), "{error}");
        let addresses = nodes.addresses().into_iter().map(|node| node.address);
        assert_eq!(addresses.collect::<std::collections::BTreeSet<_>>().len(), 3);
    }

    #[test]
    fn a_taken_port_is_distinguished_from_other_exits() {
        let ended = |log: &str| DemoError::Ended {
            server: "n1",
            status: ExitStatus::default(),
            log: log.into(),
        };
        let taken = "error: cannot listen on 127.0.0.1:1: Address already in use (os error 98)";
        assert!(Nodes::port_taken(&ended(taken)));
        assert!(!Nodes::port_taken(&ended("error: disk: no space")));
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_memory_of_a_process_is_known() {
        assert!(peak_bytes(std::process::id()).is_some_and(|bytes| bytes > 1 << 20));
        assert_eq!(peak_bytes(u32::MAX), None);
    }
}
