//! `jetwake serve` as NATS clients and operators use it, with real processes and sockets.

mod access;
mod accounts;
mod browser;
mod budget;
mod callout;
mod cluster;
mod deployment;
mod guests;
mod leaf_callouts;
mod operator_mode;
mod operators;
mod pulls;
mod sharing;
mod single;
#[path = "../support/mod.rs"]
mod support;
mod tls;
mod websocket;

use async_nats::jetstream::{self, stream};
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use support::{PATIENCE, Ports, Processes, deref_to_processes, eventually, jetwake, utf8};

const REFUSED: &str = "-ERR 'Authorization Violation'";

/// Up to three servers. Each has a port for clients, for monitoring and for routes.
struct Servers {
    processes: Processes,
    ports: Ports,
}

deref_to_processes!(Servers, processes);

impl Servers {
    fn new() -> Self {
        Self { processes: Processes::new(|index| format!("n{index}")), ports: Ports::claim() }
    }

    fn address(&self, index: usize) -> String {
        self.ports.address(index)
    }

    fn configure(&self, index: usize, text: &str) {
        let (listen, http) = (self.address(index), self.ports.address(3 + index));
        let text = format!("server_name: n{index}\nlisten: {listen}\nhttp: {http}\n{text}");
        std::fs::write(self.file(index, "conf"), text).unwrap();
    }

    /// Starts a server with this configuration, and waits until it is ready.
    async fn start(&mut self, index: usize, text: &str, flags: &[&str]) {
        self.configure(index, text);
        let (conf, dir) = (self.file(index, "conf"), self.dir(index));
        let starts = |this: &Self| this.log(index).matches("Server is ready").count();
        let before = starts(self);
        let mut command =
            jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "-sd", utf8(&dir)]);
        self.launch(index, command.args(flags));
        eventually("the server to start", async || starts(self) > before).await;
    }

    /// The status and the JSON of a monitoring page.
    async fn get(&self, index: usize, target: &str) -> (u16, Value) {
        let response = http_get(&self.ports.address(3 + index), target).await;
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), serde_json::from_str(body).expect(body))
    }

    async fn client(&self, index: usize) -> async_nats::Client {
        async_nats::connect(self.address(index)).await.unwrap()
    }

    /// Gives the first server a new configuration, and waits until its log has `outcome` once more.
    async fn reload(&self, text: &str, outcome: &str) {
        let count = || self.log(0).matches(outcome).count();
        let before = count();
        self.configure(0, text);
        self.process(0).signal(Signal::HUP);
        eventually(outcome, async || count() > before).await;
    }
}

/// The whole response to a request.
async fn http_get(address: &str, target: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(format!("GET {target} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// A client that speaks the protocol by hand.
struct Raw(BufReader<TcpStream>);

impl Raw {
    /// Sends `CONNECT` with these fields, then `rest`, with `|` for a line end.
    async fn connect(address: &str, fields: &str, rest: &str) -> Self {
        let mut raw = Self(BufReader::new(TcpStream::connect(address).await.unwrap()));
        assert!(raw.line().await.starts_with("INFO "));
        raw.send(&format!("CONNECT {{{fields}\"verbose\":false}}|{rest}")).await;
        raw
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.replace('|', "\r\n").as_bytes()).await.unwrap();
    }

    /// The next line; empty at the end.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(PATIENCE, self.0.read_line(&mut line)).await.unwrap().unwrap();
        line.trim_end().into()
    }
}

async fn create_orders(client: &async_nats::Client, num_replicas: usize) -> stream::Stream {
    let subjects = vec!["orders.>".into()];
    let config =
        stream::Config { name: "ORDERS".into(), subjects, num_replicas, ..Default::default() };
    let context = jetstream::new(client.clone());
    eventually("a stream", async || context.create_stream(config.clone()).await).await
}
