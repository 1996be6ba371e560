//! Three real nodes under TLS, run and asked as a user would.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::ports::Ports;

pub(crate) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// A server that joins them.
pub(crate) const JOINER: &str = "n4";

pub(crate) fn jetwake() -> Command {
    Command::new(env!("CARGO_BIN_EXE_jetwake"))
}

/// Nodes that end with the test, whatever becomes of that.
pub(crate) struct Cluster {
    dir: tempfile::TempDir,
    names: Vec<&'static str>,
    pub(crate) addresses: Vec<String>,
    pub(crate) ports: Ports,
    pub(crate) nodes: Vec<Option<Child>>,
    /// The program that nodes are started with, if it is not this build.
    pub(crate) program: Option<std::ffi::OsString>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in 0..self.nodes.len() {
            self.kill(node);
        }
    }
}

impl Cluster {
    pub(crate) fn start() -> Self {
        let mut cluster = Self::stopped();
        (0..NAMES.len()).for_each(|node| cluster.run(node));
        cluster
    }

    /// Three servers with certificates and settings files, none of which runs yet.
    pub(crate) fn stopped() -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let ports = Ports::claim();
        let (names, addresses, nodes) = (Vec::new(), Vec::new(), Vec::new());
        let mut cluster = Self { dir, names, addresses, ports, nodes, program: None };
        NAMES.into_iter().for_each(|name| cluster.name(name));
        for node in 0..NAMES.len() {
            cluster.write_settings(node, "");
        }
        cluster
    }

    /// Gives a server an address and a certificate; it is among the peers in all settings that are written from now on.
    pub(crate) fn name(&mut self, name: &'static str) {
        self.addresses.push(format!("127.0.0.1:{}", self.ports.port(self.names.len())));
        self.names.push(name);
        self.nodes.push(None);
        let mut certify = jetwake();
        certify.args(["certify", "--client", "me", "--dir"]).arg(self.path("certs")).arg(name);
        assert!(certify.output().expect("the program runs").status.success());
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes the settings of a node, with more on its stream.
    pub(crate) fn write_settings(&self, node: usize, of_stream: &str) {
        let (name, address) = (self.names[node], &self.addresses[node]);
        let servers = self.names.iter().zip(&self.addresses);
        let peers: String =
            servers.map(|(name, address)| format!("{name} = '{address}'\n")).collect();
        let settings = format!(
            "name = '{name}'\nlisten = '{address}'\ndir = 'data-{name}'\n[peers]\n{peers}\
             [[stream]]\nname = 'ORDERS'\nsubjects = ['orders.>']\n{of_stream}\n\
             [tls]\nca = 'certs/ca.pem'\ncertificate = 'certs/{name}.pem'\nkey = 'certs/{name}.key'\n\
             [timers]\nelection_min = '500ms'\nelection_max = '1s'\nheartbeat = '50ms'\n\
             [limits]\nlog_before_snapshot = 4194304\n"
        );
        std::fs::write(self.path(&format!("{name}.toml")), settings).expect("a file in the folder");
    }

    /// Starts a node and waits until it is ready.
    pub(crate) fn run(&mut self, node: usize) {
        self.run_telling(node, "warn", Stdio::inherit());
    }

    /// Starts a node with more flags, and appends its log to the file that [`Self::log`] reads.
    pub(crate) fn run_logged(&mut self, node: usize, flags: &[&str]) {
        let path = self.path(&format!("{}.log", self.names[node]));
        let log = std::fs::File::options().create(true).append(true).open(path).expect("a log");
        self.spawn(node, "info", flags, log.into());
    }

    pub(crate) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.path(&format!("{}.log", self.names[node]))).expect("a log")
    }

    pub(crate) fn sighup(&self, node: usize) {
        let pid = rustix::process::Pid::from_child(self.nodes[node].as_ref().expect("it runs"));
        rustix::process::kill_process(pid, rustix::process::Signal::HUP).expect("a signal");
    }

    /// The same, with what it tells at a level.
    pub(crate) fn run_telling(&mut self, node: usize, level: &str, to: Stdio) {
        self.spawn(node, level, &[], to);
    }

    fn spawn(&mut self, node: usize, level: &str, flags: &[&str], to: Stdio) {
        let mut child = self
            .program
            .as_ref()
            .map_or_else(jetwake, Command::new)
            .args(["node", "--until-stdin-closes", "--log", level, "--config"])
            .arg(self.path(&format!("{}.toml", self.names[node])))
            .args(flags)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(to)
            .spawn()
            .expect("the program starts");
        let mut line = String::new();
        let stdout = child.stdout.as_mut().expect("stdout is piped");
        BufReader::new(stdout).read_line(&mut line).expect("a line");
        assert_eq!(line, format!("listening on {}\n", self.addresses[node]));
        self.nodes[node] = Some(child);
    }

    pub(crate) fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.nodes[node].take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Asks a node to end, and waits until it has.
    pub(crate) fn stop(&mut self, node: usize) {
        let mut node = self.nodes[node].take().expect("it runs");
        drop(node.stdin.take());
        assert!(node.wait().expect("it ends").success());
    }

    /// A command that asks all nodes, or one.
    pub(crate) fn client(&self, arguments: &[&str], node: Option<usize>) -> Command {
        let mut command = jetwake();
        command.args(arguments);
        let file = |name: &str| self.path("certs").join(name);
        command.arg("--ca").arg(file("ca.pem"));
        command.arg("--certificate").arg(file("me.pem")).arg("--key").arg(file("me.key"));
        for (at, (name, address)) in self.names.iter().zip(&self.addresses).enumerate() {
            if node.is_none_or(|node| node == at) {
                command.args(["--node", &format!("{name}={address}")]);
            }
        }
        command
    }

    pub(crate) fn output(&self, arguments: &[&str], node: Option<usize>) -> Result<String, String> {
        let output = self.client(arguments, node).output().expect("the program runs");
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    /// The leader as one of the nodes names it.
    pub(crate) fn leader(&self) -> Option<usize> {
        let told = (0..NAMES.len())
            .filter(|node| self.nodes[*node].is_some())
            .find_map(|node| self.output(&["info", "ORDERS"], Some(node)).ok())?;
        let name = told.lines().nth(1)?.split_whitespace().nth(1)?.to_owned();
        NAMES.iter().position(|known| *known == name)
    }

    pub(crate) fn payloads(&self, node: usize) -> Vec<String> {
        let all = ["get", "ORDERS", "1", "--count", "0", "--format", "payload"];
        let payloads = self.output(&all, Some(node)).unwrap_or_default();
        payloads.lines().map(str::to_owned).collect()
    }
}

/// Waits until something is there.
pub(crate) fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    for _ in 0..600 {
        if let Some(found) = look() {
            return found;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    panic!("{what} did not come about within a minute");
}
