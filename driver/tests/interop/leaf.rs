//! A test rig: plain nats-servers, and `jetwake node --jetstream --nats-leaf` processes behind them.
//!
//! ```ignore
//! let Some(mut rig) = Rig::start(3).await else { return };
//! let client = rig.client(0).await;
//! rig.create(&client, json!({"name": "S", "subjects": ["s.>"], "num_replicas": 3})).await;
//! rig.kill(rig.leader(&client, "S").await);
//! ```

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use serde_json::{Value, json};

use super::bed::{self, granted};
use super::raw::Raw;
pub(crate) use crate::support::eventually;
use crate::support::{
    Ports, Processes, Run, assert_contains, deref_to_processes, http_get, jetwake, node_name,
    optimized_jetwake,
};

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

/// The running processes. The methods of [`Processes`] apply to the nodes.
pub(crate) struct Rig {
    /// The settings of the processes that start from now on.
    pub(crate) layout: Layout,
    pub(crate) server_program: &'static Path,
    nodes: Processes,
    pub(crate) servers: Processes,
    server_ports: Ports,
    node_ports: Ports,
}

deref_to_processes!(Rig, nodes);

impl Rig {
    /// Starts one server and so many nodes, and waits until the meta group has a leader. Returns
    /// `None` if Go is missing.
    pub(crate) async fn start(nodes: usize) -> Option<Self> {
        Self::start_with(Layout::of(nodes)).await
    }

    /// Starts one server with its own JetStream and no nodes, and waits until the API responds.
    pub(crate) async fn jetstream() -> Option<Self> {
        let config = "jetstream { store_dir: STORE }".into();
        Self::start_with(Layout { config, ..Layout::of(0) }).await
    }

    /// Like [`start`](Self::start), for any layout whose clients need no credentials or domain.
    pub(crate) async fn start_with(layout: Layout) -> Option<Self> {
        let rig = Self::spawn(layout)?;
        for server in 0..rig.layout.servers {
            granted(&rig.client(server).await, "STREAM.NAMES", &json!({})).await;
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
            nodes: Processes::new(node_name),
            servers: Processes::new(bed::name),
            server_ports: Ports::claim(),
            node_ports: Ports::claim(),
        })
    }

    /// The address at which a server accepts clients.
    pub(crate) fn server_address(&self, server: usize) -> String {
        self.server_ports.address(3 * server)
    }

    /// The address at which a server accepts leaves.
    pub(crate) fn leaf_address(&self, server: usize) -> String {
        self.server_ports.address(3 * server + 1)
    }

    fn route_address(&self, server: usize) -> String {
        self.server_ports.address(3 * server + 2)
    }

    /// The URL at which a server accepts clients.
    pub(crate) fn url(&self, server: usize) -> String {
        format!("nats://{}", self.server_address(server))
    }

    /// The address at which a node accepts peers and the `jetwake` tools.
    pub(crate) fn address(&self, node: usize) -> String {
        self.node_ports.address(2 * node)
    }

    /// The status and body of a node's response to an HTTP request.
    pub(crate) fn http_get(&self, node: usize, path: &str) -> (u16, String) {
        http_get(&self.node_ports.address(2 * node + 1), path)
    }

    /// Runs a client command at some nodes, and returns its output or its error.
    pub(crate) async fn jetwake(&self, words: &[&str], nodes: &[usize]) -> Result<String, String> {
        let nodes: Vec<_> = nodes.iter().map(|node| self.address(*node)).collect();
        let flags = ["--insecure-plaintext", "--node", &nodes.join(",")];
        jetwake(words).args(flags).run_async().await.result()
    }

    /// Starts a server, and waits until it listens.
    pub(crate) fn run_server(&mut self, server: usize) {
        let Layout { servers, nodes, config, leafnodes, .. } = &self.layout;
        let store = format!("{:?}", self.servers.dir(server));
        let mut text = format!(
            "server_name: {}\nlisten: {:?}\nlog_file: {:?}\n{}\nleafnodes {{\nlisten: {:?}\n{leafnodes}\n}}\n",
            bed::name(server),
            self.server_address(server),
            self.servers.file(server, "log"),
            config.replace("STORE", &store),
            self.leaf_address(server),
        );
        if *servers > 1 {
            let routes = (0..*servers).map(|other| format!("nats://{}", self.route_address(other)));
            let (listen, routes) = (self.route_address(server), routes.collect::<Vec<_>>());
            // A cluster without nodes is a reference. On pooled routes, JetStream's response to an
            // update can overtake the change of its subscriptions, and the next request is lost.
            let pool = if *nodes == 0 { ", pool_size: -1" } else { "" };
            text +=
                &format!("cluster {{ name: HUB, listen: {listen:?}, routes: {routes:?}{pool} }}\n");
        }
        let file = self.servers.file(server, "conf");
        std::fs::write(&file, text).expect("a writable directory");
        let line = self.servers.launch(server, Command::new(self.server_program).arg(file)).line();
        assert_contains(line.expect("the server starts"), "release");
    }

    /// Stops a server gracefully.
    pub(crate) fn stop_server(&mut self, server: usize) {
        self.servers.stop(server);
    }

    /// The command that runs a node. A node beyond the layout's number names the others as peers.
    pub(crate) fn command(&self, node: usize) -> Command {
        let Layout { servers, nodes, leaf, url_prefix, flags, .. } = &self.layout;
        let mut command = optimized_jetwake();
        command.args(["node", "--name", &node_name(node), "--listen", &self.address(node)]);
        command.args(["--http", &self.node_ports.address(2 * node + 1)]);
        command.args(["--insecure-plaintext", "--until-stdin-closes", "--dir"]).arg(self.dir(node));
        for peer in (0..*nodes).filter(|peer| *peer != node) {
            command.args(["--peer", &format!("{}={}", node_name(peer), self.address(peer))]);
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
        self.run_with_timers(node, &[]);
    }

    /// Like [`run`](Self::run), with timers that override the rig's.
    pub(crate) fn run_with_timers(&mut self, node: usize, timers: &[&str]) {
        let mut command = self.command(node);
        command.args(timers.iter().flat_map(|timer| ["--timer", timer]));
        self.launch(node, &mut command).listening();
    }

    /// A client of the first server on a bare socket.
    pub(crate) fn raw(&self) -> Raw {
        Raw::connect(&self.server_address(0))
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
}
