//! Three servers of `jetwake serve` with TLS on their routes, operated as a user would.

use std::error::Error;
use std::ffi::OsString;
use std::process::Command;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{
    Ended, PROGRAM, Ports, Processes, Run, block_on, certify, deref_to_processes, ensure,
    eventually, jetwake, json_lines, node_name, wait_for,
};

pub(crate) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// A server that joins them.
pub(crate) const JOINER: &str = "n4";

const SHORT_TIMERS: &[&str] =
    &["election_min=1s", "election_max=2s", "heartbeat=100ms", "lost_quorum=3s"];

pub(crate) struct Cluster {
    nodes: Processes,
    /// The number of servers that have a certificate.
    pub(crate) size: usize,
    ports: Ports,
    /// The program that servers are started with.
    pub(crate) program: OsString,
    /// The values of `--timer` that servers are started with.
    pub(crate) timers: &'static [&'static str],
}

deref_to_processes!(Cluster, nodes);

impl Cluster {
    /// Three running servers, each with a replica of ORDERS.
    pub(crate) fn start() -> Self {
        let mut cluster = Self::stopped();
        cluster.run_all();
        cluster.create_orders();
        cluster
    }

    /// Three servers with certificates and configuration files, none of which runs yet.
    pub(crate) fn stopped() -> Self {
        let (nodes, ports) = (Processes::new(node_name), Ports::claim());
        let mut cluster =
            Self { nodes, size: 0, ports, program: PROGRAM.into(), timers: SHORT_TIMERS };
        (0..3).for_each(|_| cluster.add_server());
        cluster
    }

    /// Gives the next server a certificate and a configuration file. All servers that start from
    /// now on have a route to it.
    pub(crate) fn add_server(&mut self) {
        self.certify(&format!("--client me {}", node_name(self.size))).succeeds();
        self.configure(self.size, "");
        self.size += 1;
    }

    pub(crate) fn certify(&self, words: &str) -> Ended {
        certify(&self.path("certs"), words)
    }

    /// The address for the other servers and for jetwake's own commands.
    pub(crate) fn address(&self, node: usize) -> String {
        self.ports.address(node)
    }

    pub(crate) fn nats_address(&self, node: usize) -> String {
        self.ports.address(4 + node)
    }

    pub(crate) fn http_address(&self, node: usize) -> String {
        self.ports.address(8 + node)
    }

    /// Writes a server's configuration file, with further lines. Its name is also its tag.
    pub(crate) fn configure(&self, node: usize, more: &str) {
        let (name, listen, http) =
            (node_name(node), self.nats_address(node), self.http_address(node));
        let text = format!(
            "server_name: {name}\nserver_tags: [{name}]\nlisten: {listen}\nhttp: {http}\n{more}"
        );
        std::fs::write(self.file(node, "conf"), text).expect("a writable directory");
    }

    /// The command that runs a server until its input ends.
    pub(crate) fn serve(&self, node: usize) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["serve", "--until-stdin-closes", "--config"]).arg(self.file(node, "conf"));
        command.arg("--dir").arg(self.dir(node));
        let routes = Vec::from_iter((0..self.size).map(|peer| self.route(peer)));
        command.args(["--routes", &routes.join(",")]);
        self.add_certificate(&mut command, &node_name(node));
        command.args(self.timers.iter().flat_map(|timer| ["--timer", timer]));
        command.args(["--limit", "log_before_snapshot=4MiB"]);
        command
    }

    fn route(&self, node: usize) -> String {
        format!("{}={}", node_name(node), self.address(node))
    }

    fn add_certificate(&self, command: &mut Command, name: &str) {
        let certs = self.path("certs");
        command.arg("--ca").arg(certs.join("ca.pem"));
        command.arg("--certificate").arg(certs.join(format!("{name}.pem")));
        command.arg("--key").arg(certs.join(format!("{name}.key")));
    }

    /// Starts a server and waits until it is ready.
    pub(crate) fn run(&mut self, node: usize) {
        self.run_with(node, &[]);
    }

    pub(crate) fn run_with(&mut self, node: usize, flags: &[&str]) {
        let mut command = self.serve(node);
        self.launch_server(node, command.args(flags));
    }

    pub(crate) fn run_all(&mut self) {
        (0..self.size).for_each(|node| self.run(node));
    }

    pub(crate) fn sighup(&self, node: usize) {
        self.process(node).signal(Signal::HUP);
    }

    /// Replaces the CA, the client's certificate and that of n1 with those of a new CA.
    pub(crate) fn replace_authority(&self) {
        certify(&self.path("renewed"), "--client me n1").succeeds();
        for file in ["ca.pem", "n1.pem", "n1.key", "me.pem", "me.key"] {
            let [from, to] = ["renewed", "certs"].map(|dir| self.path(dir).join(file));
            std::fs::copy(from, to).expect("a copy");
        }
    }

    /// Repeats a request to the JetStream API as a NATS client, until it is granted.
    pub(crate) fn api(&self, subject: &str, body: &Value) -> Value {
        let address = self.nats_address(self.running()[0]);
        let request = async || -> Result<Value, Box<dyn Error>> {
            let context = async_nats::jetstream::new(async_nats::connect(&address).await?);
            let response: Value = context.request(subject.to_owned(), body).await?;
            ensure(response["error"].is_null(), response.to_string())?;
            Ok(response)
        };
        block_on(eventually(subject, request))
    }

    /// Creates a stream with one replica on the named server, or else with three replicas. Waits
    /// until they are healthy.
    pub(crate) fn create(&self, name: &str, subject: &str, server: Option<&str>) {
        self.api(&format!("STREAM.CREATE.{name}"), &stream_config(name, subject, server));
        for node in self.running() {
            self.insist(&["info", name, "--check"], Some(node));
        }
    }

    pub(crate) fn create_orders(&self) {
        self.create("ORDERS", "orders.>", None);
    }

    /// A client command for one node, or for all.
    pub(crate) fn client(&self, arguments: &[&str], node: Option<usize>) -> Command {
        let mut command = jetwake(arguments);
        self.add_certificate(&mut command, "me");
        for at in (0..self.size).filter(|at| node.is_none_or(|node| node == *at)) {
            command.args(["--node", &self.route(at)]);
        }
        command
    }

    pub(crate) fn output(&self, arguments: &[&str], node: Option<usize>) -> Result<String, String> {
        self.client(arguments, node).run().result()
    }

    /// Repeats a client command until it succeeds, and returns its output.
    #[track_caller]
    pub(crate) fn insist(&self, arguments: &[&str], node: Option<usize>) -> String {
        wait_for(&arguments.join(" "), || self.output(arguments, node))
    }

    /// Publishes a message to ORDERS, and checks that it is acknowledged.
    #[track_caller]
    pub(crate) fn store(&self, payload: &str) {
        self.output(&["pub", "ORDERS", "orders.new", payload], None).expect("an acknowledgement");
    }

    /// Waits for a node's own info on a group.
    pub(crate) fn info(&self, group: &str, node: usize) -> Value {
        wait_for(&format!("a replica of {group}"), || {
            let printed = self.output(&["info", group, "--json"], Some(node))?;
            json_lines(&printed).pop().ok_or(printed)
        })
    }

    /// Waits for `info --check`, and returns the stream, node and health of each line.
    pub(crate) fn checked(&self, flags: &[&str], node: Option<usize>) -> Vec<String> {
        let table = self.insist(&[&["info", "--check"], flags].concat(), node);
        let rows = table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>());
        // The remarks below a replica's line have no number of members.
        let rows = rows.filter(|row| row.len() > 9 && row[3].len() == 1);
        rows.map(|row| [&row[..2], &row[9..]].concat().join(" ")).collect()
    }

    /// Waits until a running node names a leader of ORDERS other than `former`.
    pub(crate) fn leader_after(&self, former: Option<usize>) -> usize {
        wait_for("a leader", || {
            let info = |node| self.output(&["info", "ORDERS"], Some(node)).ok();
            let table = self.running().into_iter().find_map(info)?;
            let name = table.lines().nth(1)?.split_whitespace().nth(1)?;
            NAMES.iter().position(|known| *known == name).filter(|it| Some(*it) != former)
        })
    }

    pub(crate) fn leader(&self) -> usize {
        self.leader_after(None)
    }

    pub(crate) fn payloads(&self, node: usize) -> Vec<String> {
        let all = ["get", "ORDERS", "1", "--count", "0", "--format", "payload"];
        let payloads = self.output(&all, Some(node)).unwrap_or_default();
        payloads.lines().map(str::to_owned).collect()
    }

    /// Waits until a node's replica of ORDERS has exactly these payloads.
    #[track_caller]
    pub(crate) fn holds(&self, node: usize, expected: &[impl AsRef<str>]) {
        wait_for(&format!("{} messages on node {node}", expected.len()), || {
            let found = self.payloads(node);
            ensure(found.iter().eq(expected.iter().map(AsRef::as_ref)), found.len())
        });
    }

    /// Checks that all replicas receive these payloads once each, in the same order.
    pub(crate) fn assert_replicated(&self, mut expected: Vec<String>) {
        let [mut first, second, third] = wait_for("three complete replicas", || {
            let replicas = [0, 1, 2].map(|node| self.payloads(node));
            replicas.iter().all(|replica| replica.len() >= expected.len()).then_some(replicas)
        });
        assert!(first == second && first == third, "the replicas differ");
        first.sort();
        expected.sort();
        assert!(first == expected, "{} stored, {} published", first.len(), expected.len());
    }
}

/// The configuration of a stream with one replica on the named server, or else with three replicas.
pub(crate) fn stream_config(name: &str, subject: &str, server: Option<&str>) -> Value {
    let mut config = json!({ "name": name, "subjects": [subject], "num_replicas": 3 });
    if let Some(tag) = server {
        (config["num_replicas"], config["placement"]) = (1.into(), json!({ "tags": [tag] }));
    }
    config
}

/// Checks that the output of `jetwake pub` reports so many messages. After an election, some of
/// them are sent again.
pub(crate) fn assert_acknowledged(output: &str, count: usize) {
    let starts = |form: String| output.starts_with(&format!("{form} at sequence "));
    let reported = starts(format!("stored {count}")) || starts(format!("{count} acknowledged"));
    assert!(reported, "{output}");
}
