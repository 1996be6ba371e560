//! Nodes that the example `server` runs from settings files. They reach each other over TCP.

use std::path::Path;
use std::process::Command;

use super::rig::TIMERS;
use crate::support::{Ports, Processes, deref_to_processes, example, http_get, node_name};

/// The command that runs the server of a settings file.
pub(crate) fn server(settings: &Path) -> Command {
    let mut command = Command::new(example("server"));
    command.arg(settings);
    command
}

pub(crate) struct Embedded {
    count: usize,
    nodes: Processes,
    ports: Ports,
}

deref_to_processes!(Embedded, nodes);

impl Embedded {
    /// So many nodes, none of which runs yet.
    pub(crate) fn stopped(count: usize) -> Self {
        Self { count, nodes: Processes::new(node_name), ports: Ports::claim() }
    }

    /// The address at which a node accepts its peers and native clients.
    pub(crate) fn address(&self, node: usize) -> String {
        self.ports.address(2 * node)
    }

    fn http_address(&self, node: usize) -> String {
        self.ports.address(2 * node + 1)
    }

    /// The status and body of a node's `/healthz`.
    pub(crate) fn health(&self, node: usize) -> (u16, String) {
        http_get(&self.http_address(node), "/healthz")
    }

    /// Starts a node with further settings, and waits until it listens.
    pub(crate) fn run(&mut self, node: usize, settings: &str) {
        self.run_with_timers(node, settings, &TIMERS);
    }

    /// The same with other timers, each as `NAME=DURATION`.
    pub(crate) fn run_with_timers(&mut self, node: usize, settings: &str, timers: &[&str]) {
        let (name, listen, http) = (node_name(node), self.address(node), self.http_address(node));
        let mut text = format!(
            "name = '{name}'\ndir = '{name}'\nlisten = '{listen}'\nhttp = '{http}'\n\
             insecure_plaintext = true\n{settings}\n[peers]\n"
        );
        for peer in (0..self.count).filter(|peer| *peer != node) {
            text += &format!("{} = '{}'\n", node_name(peer), self.address(peer));
        }
        text += "[timers]\n";
        text.extend(timers.iter().map(|timer| timer.replace('=', " = '") + "'\n"));
        let file = self.file(node, "toml");
        std::fs::write(&file, text).expect("a writable directory");
        self.launch(node, &mut server(&file)).listening();
    }
}
