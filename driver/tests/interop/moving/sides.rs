//! An old side of nats-servers and a new one of `jetwake serve`, which a leaf connection joins.

use std::fs;
use std::process::Command;

use async_nats::Client;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::bed::{server_program, upstream};
use crate::support::{Ended, PROGRAM, Ports, Processes, Run, ensure, eventually, jetwake};

/// The API of one domain.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) client: Client,
    domain: &'static str,
}

impl Api {
    /// Returns the response or its error.
    pub(super) async fn ask(&self, operation: &str, body: Value) -> Result<Value, Value> {
        let subject = format!("$JS.{}.API.{operation}", self.domain);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let reply = self.client.request(subject, body.into()).await;
        let reply = reply.map_err(|error| json!(error.to_string()))?;
        let response: Value = serde_json::from_slice(&reply.payload).expect("a JSON response");
        response.get("error").cloned().map_or(Ok(response), Err)
    }

    pub(super) async fn call(&self, operation: &str, body: Value) -> Value {
        self.ask(operation, body).await.unwrap_or_else(|error| panic!("{operation}: {error}"))
    }

    pub(super) async fn create(&self, config: Value) {
        let name = config["name"].as_str().expect("a name");
        self.call(&format!("STREAM.CREATE.{name}"), config.clone()).await;
    }

    /// Creates or updates a durable consumer, as an application does at its start.
    pub(super) async fn declare(&self, stream: &str, name: &str, mut config: Value) -> Value {
        config["durable_name"] = name.into();
        config["ack_policy"] = "explicit".into();
        let request = json!({ "stream_name": stream, "config": config });
        self.call(&format!("CONSUMER.CREATE.{stream}.{name}"), request).await
    }

    pub(super) async fn info(&self, stream: &str) -> Value {
        self.call(&format!("STREAM.INFO.{stream}"), Value::Null).await
    }

    pub(super) async fn has(&self, stream: &str) -> bool {
        let info = self.ask(&format!("STREAM.INFO.{stream}"), Value::Null).await;
        assert!(info.as_ref().err().is_none_or(|error| error["err_code"] == 10059), "{info:?}");
        info.is_ok()
    }

    /// A stream's configuration, without what its servers add.
    pub(super) async fn config(&self, stream: &str) -> Value {
        let mut config = self.info(stream).await["config"].take();
        let metadata = config["metadata"].as_object_mut().expect("the server's metadata");
        metadata.retain(|key, _| !key.starts_with("_nats."));
        config
    }

    /// A stream's last sequence, and its messages with their sequences, times and headers.
    pub(super) async fn contents(&self, stream: &str) -> (u64, Vec<Value>) {
        let last = self.info(stream).await["state"]["last_seq"].as_u64().expect("a sequence");
        let (mut messages, mut next) = (Vec::new(), 1);
        loop {
            let request = json!({ "seq": next, "next_by_subj": ">" });
            match self.ask(&format!("STREAM.MSG.GET.{stream}"), request).await {
                Ok(mut found) => {
                    next = found["message"]["seq"].as_u64().expect("a sequence") + 1;
                    messages.push(found["message"].take());
                }
                Err(error) if error["err_code"] == 10037 => return (last, messages),
                Err(error) => panic!("{stream}: {error}"),
            }
        }
    }

    pub(super) async fn consumer_names(&self, stream: &str) -> Value {
        self.call(&format!("CONSUMER.NAMES.{stream}"), Value::Null).await["consumers"].take()
    }

    /// Creates a consumer that is not durable.
    pub(super) async fn attach(&self, stream: &str, name: &str, mut config: Value) {
        config["name"] = name.into();
        config["inactive_threshold"] = 600_000_000_000_u64.into();
        let request = json!({ "stream_name": stream, "config": config });
        self.call(&format!("CONSUMER.CREATE.{stream}.{name}"), request).await;
    }

    pub(super) async fn await_count(&self, stream: &str, messages: u64) {
        eventually("the number of messages", async || {
            let state = self.info(stream).await["state"].take();
            ensure(state["messages"] == messages, state)
        })
        .await;
    }
}

pub(super) struct Sides {
    pub(super) old: Api,
    pub(super) new: Api,
    /// The old servers, and then as many new ones.
    processes: Processes,
    size: usize,
    ports: Ports,
}

impl Sides {
    /// Starts so many servers on each side. None if there is no Go.
    pub(super) async fn start(size: usize) -> Option<Self> {
        Self::start_with(size, "").await
    }

    /// Like [`start`](Self::start), with more settings for the old servers.
    pub(super) async fn start_with(size: usize, old_settings: &str) -> Option<Self> {
        server_program()?;
        let (mut processes, ports) = (Processes::new(|index| format!("s{index}")), Ports::claim());
        fs::write(processes.path("moved.conf"), "").expect("a file");
        for index in 0..2 * size {
            let file = processes.file(index, "conf");
            let more = if index < size { old_settings } else { "" };
            fs::write(&file, settings(&processes, &ports, size, index) + more).expect("a file");
            launch(&mut processes, size, index);
        }
        let connect = async || async_nats::connect(ports.address(0)).await;
        let client = eventually("a connection", connect).await;
        let [old, new] = ["old", "new"].map(|domain| Api { client: client.clone(), domain });
        for api in [&old, &new] {
            let probe = json!({ "name": "PROBE", "num_replicas": size });
            let create = async || api.ask("STREAM.CREATE.PROBE", probe.clone()).await;
            eventually("all servers of a side", create).await;
            api.call("STREAM.DELETE.PROBE", Value::Null).await;
        }
        Some(Self { old, new, processes, size, ports })
    }

    /// A client of the last old server.
    pub(super) async fn old_client(&self) -> Client {
        async_nats::connect(self.ports.address(self.size - 1)).await.expect("a connection")
    }

    /// A client of the first new server.
    pub(super) async fn new_client(&self) -> Client {
        async_nats::connect(self.ports.address(self.size)).await.expect("a connection")
    }

    /// `jetwake move` with these words.
    pub(super) fn command(&self, words: &str) -> Command {
        self.command_through(&self.ports.address(0), words)
    }

    pub(super) fn command_through(&self, address: &str, words: &str) -> Command {
        let url = format!("nats://{address}");
        let mut command = jetwake(&["move", "--server", &url, "--from", "old", "--to", "new"]);
        command.args(words.split(' '));
        command
    }

    pub(super) fn address(&self) -> String {
        self.ports.address(0)
    }

    pub(super) async fn run(&self, words: &str) -> Ended {
        self.command(words).run_async().await
    }

    pub(super) fn new_address(&self) -> String {
        self.ports.address(self.size)
    }

    /// Lets the old servers load the mappings that the command prints.
    pub(super) async fn forward(&self) {
        let mappings = self.run("mappings").await.succeeds();
        fs::write(self.processes.path("moved.conf"), mappings).expect("a file");
        for index in 0..self.size {
            let reloads =
                || self.processes.log(index).matches("Reloaded server configuration").count();
            let before = reloads();
            self.processes.process(index).signal(Signal::HUP);
            eventually("a reload", async || reloads() > before).await;
        }
    }

    /// Kills the first new server, and starts it again.
    pub(super) async fn restart_new(&mut self) {
        self.processes.kill(self.size);
        self.start_new().await;
    }

    /// Starts the first new server, which was killed.
    pub(super) async fn start_new(&mut self) {
        launch(&mut self.processes, self.size, self.size);
        eventually("the new side", async || self.new.ask("STREAM.NAMES", Value::Null).await).await;
    }

    pub(super) fn kill(&mut self, index: usize) {
        self.processes.kill(index);
    }

    pub(super) fn signal_new(&self, signal: Signal) {
        (self.size..2 * self.size).for_each(|index| self.processes.process(index).signal(signal));
    }
}

fn launch(processes: &mut Processes, size: usize, index: usize) {
    let mut command = Command::new(if index < size { upstream() } else { PROGRAM.as_ref() });
    command.args((index >= size).then_some("serve"));
    processes.launch(index, command.arg("-c").arg(processes.file(index, "conf")));
}

/// Each server has a port for clients and one for routes, and the old ones a third for leaves.
fn settings(processes: &Processes, ports: &Ports, size: usize, index: usize) -> String {
    let is_old = index < size;
    let (domain, members) = if is_old { ("old", 0..size) } else { ("new", size..2 * size) };
    let (route, leaf) = (|index| ports.address(6 + index), |index| ports.address(12 + index));
    let mut text = format!(
        "server_name: s{index}\nlisten: {:?}\njetstream {{ store_dir: {:?}, domain: {domain} }}\n",
        ports.address(index),
        processes.dir(index),
    );
    if size > 1 {
        let routes = Vec::from_iter(members.map(|member| format!("nats://{}", route(member))));
        text += &format!(
            "cluster {{ name: {domain}, listen: {:?}, routes: {routes:?} }}\n",
            route(index)
        );
    }
    if is_old {
        text += &format!("server_tags: [s{index}]\n");
        text += "mappings {\n  legacy: orders.new\n  include moved.conf\n}\n";
        text + &format!("leafnodes {{ listen: {:?} }}\n", leaf(index))
    } else {
        let url = format!("nats://{}", leaf(index - size));
        text + &format!("leafnodes {{ remotes: [{{ url: {url:?} }}] }}\n")
    }
}
