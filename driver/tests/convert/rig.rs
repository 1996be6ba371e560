//! Three servers on the directories of `cluster.tar.gz`, and requests to them.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use async_nats::{Client, ConnectOptions, HeaderMap};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use crate::support::{
    Ended, Ports, Processes, Run, deref_to_processes, ensure, eventually, jetwake, node_name, utf8,
};

pub(crate) const ALL: [usize; 3] = [0, 1, 2];
const MESSAGE_NOT_FOUND: u64 = 10037;
const ACCOUNTS: &str = "accounts {
  $G { users: [{ user: ops, password: secret }] }
  SHOP { jetstream: enabled, users: [{ user: shop, password: secret }] }
}";

pub(crate) struct Cluster {
    processes: Processes,
    ports: Ports,
    /// The streams as the old nodes have shown them, in the form of [`describe`].
    pub(crate) expected: Value,
}

deref_to_processes!(Cluster, processes);

pub(crate) fn unpack(archive: &str, to: &Path) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(archive);
    std::fs::create_dir_all(to).unwrap();
    Command::new("tar").args(["-xzf", utf8(&archive), "-C", utf8(to)]).run().succeeds();
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let processes = Processes::new(node_name);
        unpack("convert/cluster.tar.gz", &processes.path(""));
        std::fs::write(processes.path("serve.conf"), ACCOUNTS).unwrap();
        let json = std::fs::read(processes.path("expected.json")).unwrap();
        let mut expected: Value = serde_json::from_slice(&json).unwrap();
        expected.as_object_mut().unwrap().values_mut().for_each(remove_server_metadata);
        Self { processes, ports: Ports::claim(), expected }
    }

    fn key(&self, server: usize) -> Vec<String> {
        let flags = ["--encryption-key-file".into(), utf8(&self.path("key")).into()];
        if server < 2 { flags.into() } else { Vec::new() }
    }

    pub(crate) fn route(&self, server: usize) -> String {
        format!("{}={}", node_name(server), self.ports.address(3 + server))
    }

    /// Runs `jetwake check` on the directory of a stopped server.
    pub(crate) fn check(&self, server: usize, flags: &[&str]) -> Ended {
        jetwake(&["check", utf8(&self.dir(server))]).args(self.key(server)).args(flags).run()
    }

    /// `serve` or `convert`, which take the same flags.
    pub(crate) fn command(&self, server: usize, command: &str) -> Command {
        let routes = ALL.map(|peer| self.route(peer));
        let (address, config) = (self.ports.address(server), self.path("serve.conf"));
        let mut command = jetwake(&[command, "-c", utf8(&config), "--insecure-plaintext"]);
        command.args(["--name", &node_name(server), "--dir", utf8(&self.dir(server))]);
        command.args([
            "--port",
            address.rsplit(':').next().unwrap(),
            "--routes",
            &routes.join(","),
        ]);
        command.args(["--timer", "election_min=1s", "--timer", "election_max=2s"]);
        command.args(["--timer", "heartbeat=200ms"]).args(self.key(server));
        command
    }

    pub(crate) fn start(&mut self, server: usize, command: &str) {
        let mut command = self.command(server, command);
        self.launch(server, &mut command);
    }

    pub(crate) fn kill_all(&mut self) {
        ALL.into_iter().for_each(|server| self.kill(server));
    }

    /// Runs the step on all servers. They must exit with this code, and agree on the returned output.
    pub(crate) fn convert(&mut self, code: i32) -> String {
        ALL.into_iter().for_each(|server| self.start(server, "convert"));
        let outputs = ALL.map(|server| {
            let process = self.process_mut(server);
            assert_eq!(process.exit_code(), Some(code));
            std::iter::from_fn(|| process.line()).map(|line| line + "\n").collect::<String>()
        });
        assert!(outputs.iter().all(|output| *output == outputs[0]), "{outputs:?}");
        outputs[0].clone()
    }

    /// Starts all servers, and returns a client of the global account.
    pub(crate) async fn serve(&mut self) -> Client {
        ALL.into_iter().for_each(|server| self.start(server, "serve"));
        self.client("ops").await
    }

    async fn client(&self, user: &str) -> Client {
        let login = || ConnectOptions::with_user_and_password(user.into(), "secret".into());
        eventually("a connection", async || login().connect(self.ports.address(0)).await).await
    }

    /// Checks the streams of the settings file of which any stopped server has a replica.
    pub(crate) fn assert_old_streams(&self, expected: &[&str]) {
        let mut names = BTreeSet::new();
        for server in ALL {
            let listing = self.check(server, &[]).succeeds();
            let streams = listing.lines().filter_map(|line| line.split_once(" (group S-"));
            let old = streams.filter(|(_, group)| group.find(')') == Some(8));
            names.extend(old.map(|(stream, _)| stream.replace("stream ", "")));
        }
        assert_eq!(Vec::from_iter(names), expected);
    }

    /// Checks all streams and consumers.
    pub(crate) async fn assert_whole(&self, client: &Client) {
        for name in ["ORDERS", "PAIR", "EMPTY", "PURGED", "SEALED"] {
            assert_eq!(describe(client, name).await, self.expected[name], "{name}");
        }
        // The longest log wins, with its last publish and its delete.
        let (latest, old) = (describe(client, "LATEST").await, &self.expected["LATEST"]);
        assert_eq!(payloads(&latest), [(3, "first".into()), (4, "second".into())]);
        assert_eq!(
            (&latest["config"], &latest["messages"][0]),
            (&old["config"], &old["messages"][2])
        );
        self.assert_created(client).await;
        assert!(ALL.iter().all(|server| !self.dir(*server).join("converting").exists()));
    }

    /// Checks the streams that clients have created, and their consumers.
    pub(crate) async fn assert_created(&self, client: &Client) {
        let shop = self.client("shop").await;
        for (client, name, key) in [(client, "JOBS", "JOBS"), (&shop, "CARTS", "SHOP/CARTS")] {
            assert_eq!(describe(client, name).await, self.expected[key], "{key}");
            let info = api(client, &format!("CONSUMER.INFO.{name}.worker"), json!({})).await;
            let sequences = ["delivered", "ack_floor"].map(|field| &info[field]["stream_seq"]);
            assert_eq!(sequences, [3, 2], "{key}");
            assert_eq!([&info["num_ack_pending"], &info["num_pending"]], [1, 2], "{key}");
        }
    }
}

/// The response to a request of the JetStream API, once the groups have leaders.
pub(crate) async fn api(client: &Client, call: &str, body: Value) -> Value {
    eventually(call, async || {
        let response = client.request(format!("$JS.API.{call}"), body.to_string().into()).await;
        let response = response.map_err(|error| json!(error.to_string()))?;
        let response: Value = serde_json::from_slice(&response.payload).unwrap();
        let is_led = response.get("cluster").is_none_or(|cluster| cluster["leader"].is_string());
        let error = response.get("error").filter(|error| error["err_code"] != MESSAGE_NOT_FOUND);
        ensure(is_led && error.is_none(), response.clone()).map(|()| response)
    })
    .await
}

/// Publishes a message whose payload is also its id, and returns the acknowledgement.
pub(crate) async fn publish(client: &Client, subject: &'static str, id: &'static str) -> Value {
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", id);
    let send = async || client.request_with_headers(subject, headers.clone(), id.into()).await;
    serde_json::from_slice(&eventually("an acknowledgement", send).await.payload).unwrap()
}

/// A stream's configuration, state and messages.
pub(crate) async fn describe(client: &Client, name: &str) -> Value {
    let info = api(client, &format!("STREAM.INFO.{name}"), json!({})).await;
    let [count, bytes, first, last] = ["messages", "bytes", "first_seq", "last_seq"]
        .map(|field| info["state"][field].as_u64().unwrap());
    let mut messages = Vec::new();
    for sequence in first.max(1)..=last {
        let response =
            api(client, &format!("STREAM.MSG.GET.{name}"), json!({"seq": sequence})).await;
        messages.extend(response.get("message").cloned());
    }
    let state = json!({"messages": count, "bytes": bytes, "first_seq": first, "last_seq": last});
    let mut stream = json!({"config": info["config"], "state": state, "messages": messages});
    remove_server_metadata(&mut stream);
    stream
}

/// Removes the keys with which a server describes itself.
fn remove_server_metadata(stream: &mut Value) {
    let metadata = stream["config"]["metadata"].as_object_mut().unwrap();
    metadata.retain(|key, _| !key.starts_with("_nats."));
}

/// The sequence and the payload of each message in a result of [`describe`].
pub(crate) fn payloads(stream: &Value) -> Vec<(u64, String)> {
    let decode = |message: &Value| {
        let payload = BASE64_STANDARD.decode(message["data"].as_str().unwrap()).unwrap();
        (message["seq"].as_u64().unwrap(), String::from_utf8(payload).unwrap())
    };
    stream["messages"].as_array().unwrap().iter().map(decode).collect()
}
