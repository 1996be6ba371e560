//! One server or a cluster of `jetwake serve`, or of the nats-servers to which it is compared.
//!
//! ```ignore
//! let Some(mut rig) = Rig::start(Layout::jetwake(3)).await else { return };
//! let client = rig.client(0).await;
//! let leader = rig.create(&client, json!({"name": "S", "num_replicas": 3})).await;
//! rig.kill(leader);
//! ```

use std::process::Command;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use serde_json::{Value, json};

use super::bed::{self, Release, granted};
use super::listener::System;
use super::raw::Raw;
use crate::support::{
    Ports, Processes, Run, assert_contains, deref_to_processes, eventually, http_get, jetwake,
    node_name, optimized_jetwake,
};

/// Timers that are shorter than jetwake's defaults.
pub(crate) const TIMERS: [&str; 5] = [
    "election_min=500ms",
    "election_max=1000ms",
    "heartbeat=100ms",
    "lost_quorum=2s",
    "catchup_retry=400ms",
];

/// The servers of a rig, and their settings.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) system: System,
    /// The release of a nats-server.
    pub(crate) release: Release,
    /// The number of servers, up to 5. Several form a cluster.
    pub(crate) servers: usize,
    /// Further keys of the block `jetstream`, unless JetStream is off.
    pub(crate) jetstream: Option<&'static str>,
    /// Further keys of the block `leafnodes`, if the servers accept leaves.
    pub(crate) leafnodes: Option<&'static str>,
    /// Lines at the top level of each server's configuration.
    pub(crate) config: String,
    /// jetwake's timers. A later one overrides an earlier one.
    pub(crate) timers: Vec<&'static str>,
    /// jetwake's further flags.
    pub(crate) flags: &'static [&'static str],
}

impl Layout {
    /// So many servers of `jetwake serve`.
    pub(crate) fn jetwake(servers: usize) -> Self {
        Self {
            system: System::Jetwake,
            release: Release::Newest,
            servers,
            jetstream: Some(""),
            leafnodes: None,
            config: String::new(),
            timers: TIMERS.into(),
            flags: &[],
        }
    }

    /// So many nats-servers with JetStream.
    pub(crate) fn nats(servers: usize) -> Self {
        Self { system: System::Nats, ..Self::jetwake(servers) }
    }

    /// So many nats-servers without JetStream.
    pub(crate) fn plain(servers: usize) -> Self {
        Self { jetstream: None, ..Self::nats(servers) }
    }

    /// Adds lines to the configuration.
    pub(crate) fn with(mut self, lines: &str) -> Self {
        self.config += &format!("{lines}\n");
        self
    }

    /// Makes the servers leaves of a hub, in the domain `edge`. `login` precedes the host in its URL.
    pub(crate) fn leaf_of(self, hub: &Rig, login: &str) -> Self {
        let url = format!("nats://{login}{}", hub.leaf_address(0));
        let remote = format!("leafnodes {{ reconnect: 100ms, remotes: [{{ url: {url:?} }}] }}");
        Self { jetstream: Some("domain: edge"), ..self }.with(&remote)
    }
}

/// The running servers.
pub(crate) struct Rig {
    /// The settings of the servers that start from now on.
    pub(crate) layout: Layout,
    servers: Processes,
    ports: [Ports; 2],
}

deref_to_processes!(Rig, servers);

impl Rig {
    /// Starts all servers, and waits until the API responds at each. Clients must need no login.
    /// Returns `None` if Go is missing.
    pub(crate) async fn start(layout: Layout) -> Option<Self> {
        let rig = Self::spawn(layout)?;
        for server in 0..rig.layout.servers {
            granted(&rig.client(server).await, "STREAM.NAMES", &json!({})).await;
        }
        Some(rig)
    }

    /// Starts all servers, and waits only until they listen.
    pub(crate) fn spawn(layout: Layout) -> Option<Self> {
        let mut rig = Self::stopped(layout)?;
        rig.run_all();
        Some(rig)
    }

    /// A rig in which nothing runs yet.
    pub(crate) fn stopped(layout: Layout) -> Option<Self> {
        bed::server_program()?;
        let ports = [Ports::claim(), Ports::claim()];
        Some(Self { layout, servers: Processes::new(node_name), ports })
    }

    /// The address at which a server accepts clients.
    pub(crate) fn address(&self, server: usize) -> String {
        self.ports[0].address(2 * server)
    }

    /// The address at which a server accepts the others. jetwake also accepts its own tools there.
    pub(crate) fn route_address(&self, server: usize) -> String {
        self.ports[0].address(2 * server + 1)
    }

    /// The address at which a server accepts leaves, if its layout has `leafnodes`.
    pub(crate) fn leaf_address(&self, server: usize) -> String {
        self.ports[1].address(2 * server)
    }

    fn http_address(&self, server: usize) -> String {
        self.ports[1].address(2 * server + 1)
    }

    /// The URL at which a server accepts clients.
    pub(crate) fn url(&self, server: usize) -> String {
        format!("nats://{}", self.address(server))
    }

    /// The status and body of a server's response to an HTTP request.
    pub(crate) fn http_get(&self, server: usize, path: &str) -> (u16, String) {
        http_get(&self.http_address(server), path)
    }

    /// Runs a `jetwake` command at some servers of a cluster, and returns its output or its error.
    pub(crate) async fn jetwake(&self, words: &[&str], at: &[usize]) -> Result<String, String> {
        let nodes: Vec<_> = at.iter().map(|server| self.route_address(*server)).collect();
        let flags = ["--insecure-plaintext", "--node", &nodes.join(",")];
        jetwake(words).args(flags).run_async().await.result()
    }

    /// Writes a server's configuration.
    pub(crate) fn configure(&self, server: usize) {
        let Layout { system, servers, jetstream, leafnodes, config, .. } = &self.layout;
        let name = if *system == System::Nats { bed::name(server) } else { node_name(server) };
        let (listen, http) = (self.address(server), self.http_address(server));
        let mut text = format!("server_name: {name}\nlisten: {listen}\nhttp: {http}\n{config}\n");
        if let Some(keys) = jetstream {
            text += &format!("jetstream {{ store_dir: {:?}\n{keys}\n}}\n", self.dir(server));
        }
        if let Some(keys) = leafnodes {
            text += &format!("leafnodes {{ listen: {}\n{keys}\n}}\n", self.leaf_address(server));
        }
        if *system == System::Nats {
            text += &format!("log_file: {:?}\n", self.file(server, "log"));
        }
        if *servers > 1 {
            let routes = (0..*servers).map(|other| format!("nats://{}", self.route_address(other)));
            let (listen, routes) = (self.route_address(server), routes.collect::<Vec<_>>());
            // On pooled routes, nats-server's response to an update can overtake the change of its
            // subscriptions, and the next request is lost.
            let own = match system {
                System::Nats => "name: nats, pool_size: -1",
                System::Jetwake => "name: jetwake",
            };
            text += &format!("cluster {{ {own}, listen: {listen}, routes: {routes:?} }}\n");
        }
        std::fs::write(self.file(server, "conf"), text).expect("a writable directory");
    }

    /// The command that runs a server.
    pub(crate) fn command(&self, server: usize) -> Command {
        let Layout { system, release, timers, flags, .. } = &self.layout;
        let file = self.file(server, "conf");
        if *system == System::Nats {
            let mut command = Command::new(release.program());
            command.arg(file);
            return command;
        }
        let mut command = optimized_jetwake();
        command.args(["serve", "--insecure-plaintext", "--until-stdin-closes", "-c"]).arg(file);
        command.args(timers.iter().flat_map(|timer| ["--timer", timer])).args(*flags);
        command
    }

    /// Starts a server, and waits until it listens.
    pub(crate) fn run(&mut self, server: usize) {
        self.run_command(server, &mut self.command(server));
    }

    pub(crate) fn run_all(&mut self) {
        (0..self.layout.servers).for_each(|server| self.run(server));
    }

    /// Like [`run`](Self::run), with an extended [`command`](Self::command).
    pub(crate) fn run_command(&mut self, server: usize, command: &mut Command) {
        self.configure(server);
        match self.layout.system {
            System::Nats => {
                let hello = self.launch(server, command).line();
                assert_contains(hello.expect("the server starts"), "release");
            }
            System::Jetwake => self.launch_server(server, command),
        }
    }

    /// A client of the first server on a bare socket.
    pub(crate) fn raw(&self) -> Raw {
        Raw::connect(&self.address(0))
    }

    /// A client of one server. It reconnects, also to the other servers of a cluster.
    pub(crate) async fn client(&self, server: usize) -> Client {
        self.connect(server, ConnectOptions::new()).await
    }

    /// The same, of a user whose password is its name.
    pub(crate) async fn login(&self, server: usize, user: &str) -> Client {
        self.connect(server, ConnectOptions::with_user_and_password(user.into(), user.into())).await
    }

    async fn connect(&self, server: usize, options: ConnectOptions) -> Client {
        let servers = self.layout.servers;
        let urls: Vec<_> = (server..server + servers).map(|at| self.url(at % servers)).collect();
        let options = options.request_timeout(Some(Duration::from_secs(2))).retain_servers_order();
        options.connect(urls).await.expect("the server accepts clients")
    }

    /// Creates a stream, and waits until it has a leader. Returns the leader.
    pub(crate) async fn create(&self, client: &Client, config: Value) -> usize {
        bed::create(client, &config).await;
        self.leader(client, config["name"].as_str().expect("a stream has a name")).await
    }
}

impl Processes {
    /// Waits until the API names a running node as the leader of a stream, and returns it.
    pub(crate) async fn leader(&self, client: &Client, stream: &str) -> usize {
        self.leader_in(client, &format!("STREAM.INFO.{stream}")).await
    }

    /// The same, for the subject of any info request.
    pub(crate) async fn leader_in(&self, client: &Client, subject: &str) -> usize {
        eventually(&format!("a leader in {subject}"), async || {
            let info = bed::api(client, subject, &json!({})).await?;
            let leads = |node: &usize| info["cluster"]["leader"] == node_name(*node);
            self.running().into_iter().find(leads).ok_or(info)
        })
        .await
    }
}
