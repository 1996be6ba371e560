//! `jetwake serve` as a hub and as a leaf node, beside nats-servers and beside itself.

mod domains;
mod hub_tls;
mod links;
mod listeners;
mod logins;
mod mqtt;
mod rights;

use std::process::Command;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::bed;
use crate::listener::System;
use crate::support::{Ports, Processes, deref_to_processes, eventually, jetwake};

/// The systems of a hub and its leaf.
type Pair = [System; 2];

const JETWAKE_HUB: Pair = [System::Jetwake, System::Nats];
const JETWAKE_LEAF: Pair = [System::Nats, System::Jetwake];
const JETWAKE_ONLY: Pair = [System::Jetwake, System::Jetwake];

/// The ports that each server may have.
#[derive(Clone, Copy)]
enum Port {
    Clients,
    Monitoring,
    Leaves,
    Routes,
    /// For WebSocket or MQTT.
    Other,
}

/// Up to six servers of either system.
struct Sites {
    processes: Processes,
    ports: [Ports; 2],
    systems: [System; 6],
}

deref_to_processes!(Sites, processes);

impl Sites {
    /// Returns `None` without nats-server. The first servers have these systems, and the others the last.
    fn new(systems: &[System]) -> Option<Self> {
        bed::server_program()?;
        Some(Self {
            processes: Processes::new(|at| format!("n{at}")),
            ports: [Ports::claim(), Ports::claim()],
            systems: std::array::from_fn(|at| systems[at.min(systems.len() - 1)]),
        })
    }

    fn address(&self, at: usize, port: Port) -> String {
        self.ports[at / 3].address(at % 3 * 5 + port as usize)
    }

    /// The block of a server that accepts leaves, with further keys.
    fn accepting(&self, at: usize, keys: &str) -> String {
        format!("leafnodes {{ listen: {}\n{keys}\n}}\n", self.address(at, Port::Leaves))
    }

    /// The block of a server that dials another, with further keys of the remote.
    fn dialling(&self, hub: usize, keys: &str) -> String {
        remote(&format!("nats://{}", self.address(hub, Port::Leaves)), keys)
    }

    fn jetstream(&self, at: usize, domain: &str) -> String {
        format!("jetstream {{ store_dir: {:?}, domain: {domain} }}\n", self.dir(at))
    }

    /// The block of a server in a cluster of three.
    fn cluster(&self, at: usize, name: &str) -> String {
        let first = at / 3 * 3;
        let routes =
            [0, 1, 2].map(|other| format!("nats://{}", self.address(first + other, Port::Routes)));
        format!(
            "cluster {{ name: {name}, listen: {}, routes: {routes:?} }}\n",
            self.address(at, Port::Routes)
        )
    }

    fn configure(&self, at: usize, text: &str) {
        let [clients, http] = [Port::Clients, Port::Monitoring].map(|port| self.address(at, port));
        let jetstream = if text.contains("store_dir") { "" } else { "jetstream: off\n" };
        let text =
            format!("server_name: n{at}\nlisten: {clients}\nhttp: {http}\n{jetstream}{text}");
        std::fs::write(self.file(at, "conf"), text).unwrap();
    }

    /// Starts a server with its last configuration, and an empty log.
    async fn run(&mut self, at: usize) {
        let mut command = match self.systems[at] {
            System::Nats => Command::new(bed::upstream()),
            System::Jetwake => jetwake(&["serve", "--until-stdin-closes"]),
        };
        command.arg("-c").arg(self.file(at, "conf"));
        std::fs::write(self.file(at, "log"), "").unwrap();
        self.launch(at, &mut command);
        self.logs(at, "Server is ready").await;
    }

    async fn start(&mut self, at: usize, text: &str) {
        self.kill(at);
        self.configure(at, text);
        self.run(at).await;
    }

    async fn reload(&self, at: usize, text: &str) {
        let count = || self.log(at).matches("Reloaded server").count();
        let before = count();
        self.configure(at, text);
        self.process(at).signal(Signal::HUP);
        eventually("a reload", async || count() > before).await;
    }

    async fn client(&self, at: usize) -> Client {
        let options = ConnectOptions::new().request_timeout(Some(Duration::from_secs(2)));
        options.connect(self.address(at, Port::Clients)).await.unwrap()
    }

    async fn page(&self, at: usize, path: &str) -> Value {
        let mut stream = TcpStream::connect(self.address(at, Port::Monitoring)).await.unwrap();
        stream.write_all(format!("GET /{path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    async fn leaves(&self, at: usize) -> Vec<Value> {
        self.page(at, "leafz?subs=1").await["leafs"].as_array().cloned().unwrap_or_default()
    }

    async fn await_leaves(&self, at: usize, count: usize) {
        eventually("leaf connections", async || self.leaves(at).await.len() == count).await;
    }
}

/// The block of a server that dials a URL, with further keys of the remote.
fn remote(url: &str, keys: &str) -> String {
    format!("leafnodes {{ reconnect: 100ms, remotes: [{{ url: {url:?}\n{keys}\n}}] }}\n")
}

/// Waits until a request of one client reaches the other, and its response returns.
async fn assert_reaches(from: &Client, to: &Client) {
    let mut requests = to.subscribe("probe").await.unwrap();
    let respond = async {
        while let Some(request) = requests.next().await {
            to.publish(request.reply.unwrap(), request.payload).await.unwrap();
        }
    };
    tokio::select! {
        () = respond => panic!("the responder's connection has ended"),
        response = eventually("a response", async || from.request("probe", "hi".into()).await) => {
            assert_eq!(response.payload, "hi");
        }
    }
}
