//! A test rig: plain nats-servers, and `jetwake node --jetstream --nats-leaf` processes behind them.
//!
//! ```ignore
//! let Some(mut rig) = Rig::start(3).await else { return };
//! let client = rig.client(0).await;
//! rig.create(&client, json!({"name": "S", "subjects": ["s.>"], "num_replicas": 3})).await;
//! rig.kill(rig.leader(&client, "S").await);
//! ```
#![allow(dead_code, reason = "each test uses a part of the rig")]

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::bed::{self, PATIENCE, api};
pub(crate) use super::nodes::name;
use super::ports::Ports;

/// The configuration line that lets the JetStream API reach a leaf.
pub(crate) const DEFAULT_DOMAIN: &str = "default_js_domain { \"$G\": \"\" }\n";

const TIMERS: [&str; 5] = [
    "election_min=500ms",
    "election_max=1000ms",
    "heartbeat=100ms",
    "lost_quorum=2s",
    "catchup_retry=400ms",
];

/// The processes of a rig, and their settings.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// The number of nats-servers, up to 5. Several form a cluster. Node `i` connects to server
    /// `i % servers`, and to the next ones if that fails.
    pub(crate) servers: usize,
    /// The number of nodes that start together and name each other as peers, up to 7.
    pub(crate) nodes: usize,
    /// Whether the nodes use `--jetstream --nats-leaf`. Otherwise they use `--nats-clients`.
    pub(crate) leaf: bool,
    /// Lines at the top level of each server's configuration. `STORE` stands for a directory.
    pub(crate) config: String,
    /// Lines inside each server's `leafnodes` block.
    pub(crate) leafnodes: String,
    /// The text before the host in the nodes' URLs.
    pub(crate) url_prefix: String,
    /// Further flags for each node.
    pub(crate) flags: Vec<String>,
}

impl Layout {
    /// One server and so many nodes, as in `docs/jetstream.md`.
    pub(crate) fn of(nodes: usize) -> Self {
        Self {
            servers: 1,
            nodes,
            leaf: true,
            config: DEFAULT_DOMAIN.into(),
            leafnodes: String::new(),
            url_prefix: "nats://".into(),
            flags: Vec::new(),
        }
    }

    /// Adds flags for each node.
    pub(crate) fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }
}

/// The running processes. Dropping the rig kills them, and prints their logs if the test failed.
pub(crate) struct Rig {
    /// The settings of the processes that start from now on.
    pub(crate) layout: Layout,
    dir: tempfile::TempDir,
    server_program: &'static Path,
    servers: [Option<Child>; 5],
    nodes: [Option<Child>; 7],
    server_ports: Ports,
    node_ports: Ports,
}

impl Rig {
    /// Starts one server and so many nodes, and waits until the meta group has a leader. Returns
    /// `None` if Go is missing.
    pub(crate) async fn start(nodes: usize) -> Option<Self> {
        Self::start_with(Layout::of(nodes)).await
    }

    /// Like [`start`](Self::start), for any layout whose clients need no credentials or domain.
    pub(crate) async fn start_with(layout: Layout) -> Option<Self> {
        let rig = Self::spawn(layout)?;
        for server in 0..rig.layout.servers {
            let client = rig.client(server).await;
            let names = async || api(&client, "STREAM.NAMES", &json!({})).await;
            eventually("the API answers", names).await;
        }
        Some(rig)
    }

    /// Starts all processes, and waits only until they listen.
    pub(crate) fn spawn(layout: Layout) -> Option<Self> {
        let mut rig = Self::stopped(layout)?;
        (0..rig.layout.servers).for_each(|server| rig.run_server(server));
        (0..rig.layout.nodes).for_each(|node| rig.run(node));
        Some(rig)
    }

    /// A rig in which nothing runs yet.
    pub(crate) fn stopped(layout: Layout) -> Option<Self> {
        Some(Self {
            layout,
            server_program: bed::server_program()?,
            dir: tempfile::tempdir().expect("a temporary directory"),
            servers: Default::default(),
            nodes: Default::default(),
            server_ports: Ports::claim(),
            node_ports: Ports::claim(),
        })
    }

    /// The address at which a server accepts clients.
    pub(crate) fn server_address(&self, server: usize) -> String {
        format!("127.0.0.1:{}", self.server_ports.port(3 * server))
    }

    /// The address at which a server accepts leaves.
    pub(crate) fn leaf_address(&self, server: usize) -> String {
        format!("127.0.0.1:{}", self.server_ports.port(3 * server + 1))
    }

    fn route_address(&self, server: usize) -> String {
        format!("127.0.0.1:{}", self.server_ports.port(3 * server + 2))
    }

    /// The URL at which a server accepts clients.
    pub(crate) fn url(&self, server: usize) -> String {
        format!("nats://{}", self.server_address(server))
    }

    /// The address at which a node accepts peers and the `jetwake` tools.
    pub(crate) fn address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.node_ports.port(2 * node))
    }

    /// The address of a node's `/healthz` and `/metrics`.
    pub(crate) fn http_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.node_ports.port(2 * node + 1))
    }

    /// A node's data directory.
    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(name(node))
    }

    /// Everything that a node has logged, in all its runs.
    pub(crate) fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.dir(node).with_extension("log")).unwrap_or_default()
    }

    /// Everything that a server has logged, in all its runs.
    pub(crate) fn server_log(&self, server: usize) -> String {
        std::fs::read_to_string(self.server_file(server, "log")).unwrap_or_default()
    }

    fn server_file(&self, server: usize, extension: &str) -> PathBuf {
        self.dir.path().join(bed::name(server)).with_extension(extension)
    }

    /// The process ID of a node that runs.
    pub(crate) fn process(&self, node: usize) -> u32 {
        self.nodes[node].as_ref().expect("the node runs").id()
    }

    /// The process ID of a server that runs.
    pub(crate) fn server_process(&self, server: usize) -> u32 {
        self.servers[server].as_ref().expect("the server runs").id()
    }

    /// Starts a server, and waits until it listens.
    pub(crate) fn run_server(&mut self, server: usize) {
        let Layout { servers, config, leafnodes, .. } = &self.layout;
        let store = format!("{:?}", self.server_file(server, "store"));
        let mut text = format!(
            "server_name: {}\nlisten: {:?}\nlog_file: {:?}\n{}\nleafnodes {{\nlisten: {:?}\n{leafnodes}\n}}\n",
            bed::name(server),
            self.server_address(server),
            self.server_file(server, "log"),
            config.replace("STORE", &store),
            self.leaf_address(server),
        );
        if *servers > 1 {
            let routes = (0..*servers).map(|other| format!("nats://{}", self.route_address(other)));
            let (listen, routes) = (self.route_address(server), routes.collect::<Vec<_>>());
            text += &format!("cluster {{ name: HUB, listen: {listen:?}, routes: {routes:?} }}\n");
        }
        let file = self.server_file(server, "conf");
        std::fs::write(&file, text).expect("a writable directory");
        let (child, line) = first_line(Command::new(self.server_program).arg(file));
        self.servers[server] = Some(child);
        assert!(line.contains("release"), "the server does not start");
    }

    /// Kills a server.
    pub(crate) fn kill_server(&mut self, server: usize) {
        kill(&mut self.servers[server]);
    }

    /// Stops a server gracefully.
    pub(crate) fn stop_server(&mut self, server: usize) {
        let mut child = self.servers[server].take().expect("the server runs");
        drop(child.stdin.take());
        assert!(child.wait().expect("the server ends").success());
    }

    /// The command that runs a node. A node beyond the layout's number names the others as peers.
    pub(crate) fn command(&self, node: usize) -> Command {
        let Layout { servers, nodes, leaf, url_prefix, flags, .. } = &self.layout;
        // Long runs are faster with an optimized program.
        let program = std::env::var_os("JETWAKE_PROGRAM");
        let mut command =
            Command::new(program.unwrap_or_else(|| env!("CARGO_BIN_EXE_jetwake").into()));
        command.args(["node", "--name", &name(node), "--listen", &self.address(node)]);
        command.args(["--http", &self.http_address(node)]);
        command.args(["--insecure-plaintext", "--until-stdin-closes", "--dir"]).arg(self.dir(node));
        for peer in (0..*nodes).filter(|peer| *peer != node) {
            command.args(["--peer", &format!("{}={}", name(peer), self.address(peer))]);
        }
        command.args(TIMERS.into_iter().flat_map(|timer| ["--timer", timer]));
        command.arg(if *leaf { "--jetstream" } else { "--nats-clients" });
        for server in (node..node + servers).map(|server| server % servers) {
            let (flag, address) = match leaf {
                true => ("--nats-leaf", self.leaf_address(server)),
                false => ("--server", self.server_address(server)),
            };
            command.args([flag, &format!("{url_prefix}{address}")]);
        }
        command.args(flags);
        command
    }

    /// Starts a node, and waits until it listens.
    pub(crate) fn run(&mut self, node: usize) {
        self.run_command(node, self.command(node));
    }

    /// Like [`run`](Self::run), with a [`command`](Self::command) that the test has changed.
    pub(crate) fn run_command(&mut self, node: usize, mut command: Command) {
        let path = self.dir(node).with_extension("log");
        let log = File::options().create(true).append(true).open(path).expect("a log file");
        let (child, line) = first_line(command.stderr(log));
        self.nodes[node] = Some(child);
        assert!(line.starts_with("listening on "), "{} does not start: {line}", name(node));
    }

    /// Kills a node.
    pub(crate) fn kill(&mut self, node: usize) {
        kill(&mut self.nodes[node]);
    }

    /// Stops a node gracefully.
    pub(crate) fn stop(&mut self, node: usize) {
        let mut child = self.nodes[node].take().expect("the node runs");
        drop(child.stdin.take());
        assert!(child.wait().expect("the node ends").success());
    }

    /// A client of one server. It reconnects, also to the other servers of a cluster.
    pub(crate) async fn client(&self, server: usize) -> Client {
        let options = ConnectOptions::new().request_timeout(Some(Duration::from_secs(2)));
        options.connect(self.url(server)).await.expect("the server accepts clients")
    }

    /// Creates a stream, and waits until it has a leader. Returns the leader.
    pub(crate) async fn create(&self, client: &Client, config: Value) -> usize {
        bed::create(client, &config).await;
        self.leader(client, config["name"].as_str().expect("a stream has a name")).await
    }

    /// Waits until a running node leads a stream, and returns it.
    pub(crate) async fn leader(&self, client: &Client, stream: &str) -> usize {
        eventually("the stream has a leader", async || {
            let info = api(client, &format!("STREAM.INFO.{stream}"), &json!({})).await?;
            let leads = |node: &usize| info["cluster"]["leader"] == name(*node);
            let mut running = (0..self.nodes.len()).filter(|node| self.nodes[*node].is_some());
            running.find(leads).ok_or(info)
        })
        .await
    }

    /// Waits until a node's log contains a text.
    pub(crate) async fn logs(&self, node: usize, text: &str) {
        eventually(text, async || self.log(node).contains(text).then_some(()).ok_or("")).await;
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.nodes.iter_mut().chain(&mut self.servers).for_each(kill);
        if std::thread::panicking() {
            let nodes = (0..self.nodes.len()).map(|node| (name(node), self.log(node)));
            let servers = (0..self.servers.len()).map(|at| (bed::name(at), self.server_log(at)));
            for (name, log) in servers.chain(nodes).filter(|(_, log)| !log.is_empty()) {
                eprintln!("-- log of {name}\n{log}");
            }
        }
    }
}

/// Repeats an attempt until it succeeds. Panics with its last error after [`PATIENCE`].
pub(crate) async fn eventually<T, E: std::fmt::Debug>(
    expected: &str,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let start = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < PATIENCE, "expected: {expected}: {error:?}"),
        }
        sleep(Duration::from_millis(25)).await;
    }
}

/// Starts a process that ends when its standard input closes, and reads its first line of output.
fn first_line(command: &mut Command) -> (Child, String) {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("the program runs");
    let mut line = String::new();
    let stdout = child.stdout.as_mut().expect("stdout is piped");
    BufReader::new(stdout).read_line(&mut line).expect("a line of text");
    (child, line)
}

fn kill(child: &mut Option<Child>) {
    if let Some(mut child) = child.take() {
        let _ = child.kill();
        let _ = child.wait();
    }
}
