//! Three real nodes under TLS, operated as a user would.

use std::process::Command;

use rustix::process::Signal;

use crate::support::{
    Ended, PROGRAM, Ports, Processes, Run, certify, deref_to_processes, ensure, jetwake, node_name,
    wait_for,
};

pub(crate) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// A server that joins them.
pub(crate) const JOINER: &str = "n4";

pub(crate) struct Cluster {
    nodes: Processes,
    /// The number of servers that have a certificate.
    pub(crate) size: usize,
    ports: Ports,
    /// The program that nodes are started with, if it is not this build.
    pub(crate) program: Option<std::ffi::OsString>,
}

deref_to_processes!(Cluster, nodes);

impl Cluster {
    pub(crate) fn start() -> Self {
        let mut cluster = Self::stopped();
        (0..3).for_each(|node| cluster.run(node));
        cluster
    }

    /// Three servers with certificates and settings files, none of which runs yet.
    pub(crate) fn stopped() -> Self {
        let (nodes, ports) = (Processes::new(node_name), Ports::claim());
        let mut cluster = Self { nodes, size: 0, ports, program: None };
        (0..3).for_each(|_| cluster.add_server());
        (0..3).for_each(|node| cluster.write_settings(node, ""));
        cluster
    }

    /// Gives the next server a certificate. It is a peer in all settings written from now on.
    pub(crate) fn add_server(&mut self) {
        self.certify(&format!("--client me {}", node_name(self.size))).succeeds();
        self.size += 1;
    }

    pub(crate) fn certify(&self, words: &str) -> Ended {
        certify(&self.path("certs"), words)
    }

    pub(crate) fn address(&self, node: usize) -> String {
        self.ports.address(node)
    }

    pub(crate) fn http_address(&self, node: usize) -> String {
        self.ports.address(8 + node)
    }

    /// Writes a node's settings, with further lines after its stream.
    pub(crate) fn write_settings(&self, node: usize, more: &str) {
        let (name, address) = (node_name(node), self.address(node));
        let peer = |peer| format!("{} = '{}'\n", node_name(peer), self.address(peer));
        let peers: String = (0..self.size).map(peer).collect();
        let settings = format!(
            "name = '{name}'\nlisten = '{address}'\ndir = '{name}'\n[peers]\n{peers}\
             [[stream]]\nname = 'ORDERS'\nsubjects = ['orders.>']\n{more}\n\
             [tls]\nca = 'certs/ca.pem'\ncertificate = 'certs/{name}.pem'\nkey = 'certs/{name}.key'\n\
             [timers]\nelection_min = '500ms'\nelection_max = '1s'\nheartbeat = '50ms'\n\
             [limits]\nlog_before_snapshot = 4194304\n"
        );
        std::fs::write(self.file(node, "toml"), settings).expect("a writable directory");
    }

    /// Appends lines to a node's settings, whose last table is `[limits]`.
    pub(crate) fn append_settings(&self, node: usize, lines: &str) {
        let file = self.file(node, "toml");
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + lines).unwrap();
    }

    /// The command that runs a node until its input ends.
    pub(crate) fn node(&self, node: usize) -> Command {
        let mut command = Command::new(self.program.as_deref().unwrap_or(PROGRAM.as_ref()));
        command.args(["node", "--until-stdin-closes", "--config"]).arg(self.file(node, "toml"));
        command
    }

    /// Starts a node and waits until it is ready.
    pub(crate) fn run(&mut self, node: usize) {
        self.run_with(node, &[]);
    }

    pub(crate) fn run_with(&mut self, node: usize, flags: &[&str]) {
        let mut command = self.node(node);
        let address = self.launch(node, command.args(["--log", "info"]).args(flags)).listening();
        assert_eq!(address, self.address(node));
    }

    pub(crate) fn sighup(&self, node: usize) {
        self.process(node).signal(Signal::HUP);
    }

    /// A client command for one node, or for all.
    pub(crate) fn client(&self, arguments: &[&str], node: Option<usize>) -> Command {
        let mut command = jetwake(arguments);
        let file = |name: &str| self.path("certs").join(name);
        command.arg("--ca").arg(file("ca.pem"));
        command.arg("--certificate").arg(file("me.pem")).arg("--key").arg(file("me.key"));
        for at in (0..self.size).filter(|at| node.is_none_or(|node| node == *at)) {
            command.args(["--node", &format!("{}={}", node_name(at), self.address(at))]);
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

/// Checks that the output of `jetwake pub` reports so many messages. After an election, some of
/// them are sent again.
pub(crate) fn assert_acknowledged(output: &str, count: usize) {
    let starts = |form: String| output.starts_with(&format!("{form} at sequence "));
    let reported = starts(format!("stored {count}")) || starts(format!("{count} acknowledged"));
    assert!(reported, "{output}");
}
