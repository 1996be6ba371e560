//! The life of a StatefulSet, with the configuration, the probes and the hook of NATS's Helm chart.

use std::os::unix::process::CommandExt;
use std::process::Command;

use async_nats::{Client, ConnectOptions, jetstream};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::{Ports, Processes, Run, ensure, eventually, jetwake, utf8};
use crate::{create_orders, http_get};

const STARTUP: &str = "/healthz";
const READINESS: &str = "/healthz?js-server-only=true";
const LIVENESS: &str = "/healthz?js-enabled-only=true";
const TIMERS: [&str; 4] =
    ["election_min=1s", "election_max=2s", "heartbeat=100ms", "lost_quorum=3s"];

struct Pods {
    processes: Processes,
    ports: Ports,
    /// The `replicas` of the StatefulSet.
    size: usize,
    published: u64,
}

fn nats_server(arguments: &[&str]) -> Command {
    let mut command = jetwake(arguments);
    command.arg0("nats-server").env("JETWAKE_NATS_DEFAULTS", "true");
    command
}

impl Pods {
    fn new(size: usize) -> Self {
        let processes = Processes::new(|pod| format!("nats-{pod}"));
        Self { processes, ports: Ports::claim(), size, published: 0 }
    }

    fn configure(&self, pod: usize) {
        let [listen, http, route] = [0, 1, 2].map(|kind| self.ports.address(3 * pod + kind));
        let routes =
            (0..self.size).map(|other| format!("nats://{}", self.ports.address(3 * other + 2)));
        let (dir, routes) = (self.processes.dir(pod), Vec::from_iter(routes));
        let config = json!({
            "server_name": format!("nats-{pod}"), "listen": listen, "http": http,
            "cluster": {"name": "nats", "no_advertise": true, "listen": route, "routes": routes},
            "jetstream": {"store_dir": dir, "max_file_store": "1M", "max_memory_store": 0},
            "lame_duck_duration": "30s", "lame_duck_grace_period": "100ms",
            "pid_file": self.processes.file(pod, "pid"),
            "accounts": {"$SYS": {"users": [{"user": "sys", "password": "sys"}]}},
        });
        std::fs::write(self.processes.file(pod, "conf"), format!("{config:#}")).unwrap();
    }

    fn start(&mut self, pod: usize) {
        self.configure(pod);
        let conf = self.processes.file(pod, "conf");
        let mut command = nats_server(&["--until-stdin-closes", "--config", utf8(&conf)]);
        self.processes
            .launch(pod, command.args(TIMERS.iter().flat_map(|timer| ["--timer", timer])));
    }

    async fn passes(&self, pod: usize, probe: &str) {
        let address = self.ports.address(3 * pod + 1);
        eventually("the port", async || tokio::net::TcpStream::connect(&address).await).await;
        let passes = async || {
            let response = http_get(&address, probe).await;
            ensure(response.starts_with("HTTP/1.1 200"), (pod, response))
        };
        eventually(probe, passes).await;
    }

    async fn is_up(&self, pod: usize) {
        for probe in [STARTUP, READINESS, LIVENESS] {
            self.passes(pod, probe).await;
        }
    }

    /// Runs the hook, and then sends the signal that follows it.
    fn terminate(&mut self, pod: usize) {
        let hook = format!("-sl=ldm={}", utf8(&self.processes.file(pod, "pid")));
        nats_server(&[&hook]).run().succeeds();
        self.processes.stop(pod);
    }

    /// Changes the number of pods. The sidecar reloads the others.
    async fn scale(&mut self, size: usize) {
        for pod in (size..self.size).rev() {
            self.retire(pod).await;
        }
        let before = std::mem::replace(&mut self.size, size);
        for pod in 0..before.min(size) {
            self.configure(pod);
            self.processes.process(pod).signal(Signal::HUP);
        }
        (before..size).for_each(|pod| self.start(pod));
        (size..before).for_each(|pod| self.terminate(pod));
        self.has_members(size).await;
        for pod in 0..size {
            self.is_up(pod).await;
        }
    }

    /// Removes a running server, and waits until its replicas have moved.
    async fn retire(&self, pod: usize) {
        let login = ConnectOptions::with_user_and_password("sys".into(), "sys".into());
        let operator = jetstream::new(login.connect(self.ports.address(0)).await.unwrap());
        let request = json!({"peer": format!("nats-{pod}")});
        let remove = async || {
            let response: Value =
                operator.request("SERVER.REMOVE", &request).await.unwrap_or_default();
            ensure(response["success"] == true, response)
        };
        eventually("the removal", remove).await;
        self.has_members(pod).await;
        let is_empty = async || {
            let page = http_get(&self.ports.address(3 * pod + 1), "/jsz").await;
            ensure(page.contains("\"streams\":0"), page)
        };
        eventually("the end of its replicas", is_empty).await;
    }

    async fn has_members(&self, count: usize) {
        let counts = async || {
            let page = http_get(&self.ports.address(1), "/jsz").await;
            ensure(page.contains(&format!("\"cluster_size\":{count}")), page)
        };
        eventually("the members", counts).await;
    }

    async fn client(&self, pod: usize) -> Client {
        async_nats::connect(self.ports.address(3 * pod)).await.unwrap()
    }

    /// Checks through a pod that the stream has all earlier messages, and takes another.
    async fn publish(&mut self, pod: usize) {
        self.published += 1;
        let context = jetstream::new(self.client(pod).await);
        let message =
            jetstream::message::PublishMessage::build().message_id(self.published.to_string());
        let publish = async || context.send_publish("orders.new", message.clone()).await?.await;
        assert_eq!(eventually("an ack", publish).await.sequence, self.published);
    }
}

#[tokio::test]
async fn pods_start_in_order_restart_scale_under_the_same_names_and_lose_a_volume() {
    let mut pods = Pods::new(3);
    for pod in 0..3 {
        pods.start(pod);
        pods.passes(pod, READINESS).await;
    }
    pods.is_up(0).await;
    create_orders(&pods.client(0).await, 3).await;
    for pod in (0..3).rev() {
        pods.terminate(pod);
        pods.publish((pod + 1) % 3).await;
        pods.start(pod);
        pods.is_up(pod).await;
    }
    pods.scale(5).await;
    pods.publish(4).await;
    // These go to the emptiest servers, so some have a majority on the two pods that leave.
    let (context, names) = (jetstream::new(pods.client(0).await), ["A", "B", "C"]);
    for name in names {
        let config =
            jetstream::stream::Config { name: name.into(), num_replicas: 3, ..Default::default() };
        eventually(name, async || context.create_stream(config.clone()).await).await;
        eventually("an ack", async || context.publish(name, "".into()).await?.await).await;
    }
    pods.scale(3).await;
    pods.publish(2).await;
    for name in names {
        let ack = eventually("an ack", async || context.publish(name, "".into()).await?.await);
        assert!(ack.await.sequence > 1, "{name}");
    }
    // Kubernetes keeps the volume of a pod that it has scaled away, unless someone deletes it.
    std::fs::remove_dir_all(pods.processes.dir(4)).unwrap();
    pods.scale(5).await;
    let (context, name) = (jetstream::new(pods.client(3).await), "WIDE".into());
    let wide = jetstream::stream::Config { name, num_replicas: 5, ..Default::default() };
    eventually("five replicas", async || context.create_stream(wide.clone()).await).await;

    pods.processes.kill(1);
    std::fs::remove_dir_all(pods.processes.dir(1)).unwrap();
    pods.start(1);
    pods.is_up(1).await;
    pods.publish(1).await;
}

#[tokio::test]
async fn pods_with_a_full_store_start_together_and_admit_the_client_that_empties_it() {
    let mut pods = Pods::new(3);
    (0..3).for_each(|pod| pods.start(pod));
    pods.is_up(0).await;
    let client = pods.client(0).await;
    create_orders(&client, 3).await;
    let context = jetstream::new(client);
    let is_full = async || {
        let ack = context.publish("orders.new", vec![0; 300_000].into()).await.unwrap().await;
        ack.is_err() && http_get(&pods.ports.address(1), STARTUP).await.contains("max_file_store")
    };
    eventually("a full store", is_full).await;
    (0..3).for_each(|pod| pods.processes.kill(pod));
    (0..3).for_each(|pod| pods.start(pod));
    for pod in 0..3 {
        pods.is_up(pod).await;
    }
    let context = jetstream::new(pods.client(2).await);
    pods.published = context.get_stream("ORDERS").await.unwrap().purge().await.unwrap().purged;
    pods.publish(2).await;
}
