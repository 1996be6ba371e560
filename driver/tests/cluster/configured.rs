//! Servers that an application runs from a settings file, with the streams that the file lists.
//! The example `server` is that application.

mod members;
mod reloads;
mod starts;
mod streams;

use std::path::Path;
use std::process::Command;

use crate::rig::{Cluster, NAMES};
use crate::support::{example, node_name, wait_for};

/// The command that runs the server of a settings file until its input ends.
fn server(file: &Path) -> Command {
    let mut command = Command::new(example("server"));
    command.arg(file);
    command
}

impl Cluster {
    /// Three running servers whose settings list ORDERS.
    fn start_configured() -> Self {
        let mut cluster = Self::configured();
        (0..3).for_each(|node| cluster.run_configured(node));
        cluster
    }

    /// Three servers with settings files, none of which runs yet.
    fn configured() -> Self {
        let cluster = Self::stopped();
        (0..3).for_each(|node| cluster.write_settings(node, ""));
        cluster
    }

    /// Writes a node's settings, with further lines after its stream.
    fn write_settings(&self, node: usize, more: &str) {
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

    /// Adds a stream that only this node keeps to its settings.
    fn add_local_stream(&self, node: usize) {
        let name = NAMES[node];
        let local =
            format!("[[stream]]\nname = 'LOCAL'\nsubjects = ['local']\nservers = ['{name}']");
        self.write_settings(node, &local);
    }

    /// Starts a node from its settings, and waits until it is ready.
    fn run_configured(&mut self, node: usize) {
        let mut command = server(&self.file(node, "toml"));
        let address = self.launch(node, &mut command).listening();
        assert_eq!(address, self.address(node));
    }

    /// Sends SIGHUP, and returns what the node logs until the reload has ended.
    fn reload_settings(&self, node: usize) -> String {
        const OUTCOMES: [&str; 3] = ["settings reloaded", "need a restart", "nothing changed"];
        let before = self.log(node).len();
        self.sighup(node);
        wait_for("a reload", || {
            let log = self.log(node).split_off(before);
            OUTCOMES.iter().any(|outcome| log.contains(outcome)).then_some(log)
        })
    }
}
