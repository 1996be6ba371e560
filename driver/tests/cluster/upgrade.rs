//! A cluster is upgraded one node at a time while a client publishes.
//!
//! `JETWAKE_PREVIOUS` names the program of the previous release. Without it, the nodes start with
//! this build too, which tests a rolling restart.

use std::ffi::OsStr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, stream};
use futures_util::StreamExt;

use crate::rig::Cluster;
use crate::support::{
    PROGRAM, Ports, Process, Processes, Run, ensure, eventually, node_name, wait_for,
};

fn line(number: usize) -> String {
    format!("{number:08} {}", "x".repeat(number % 2000))
}

/// Sets the flag when the test ends or panics.
struct Done<'a>(&'a AtomicBool);

impl Drop for Done<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn a_rolling_upgrade_under_load_loses_no_message() {
    let mut cluster = Cluster::stopped();
    cluster.program = std::env::var_os("JETWAKE_PREVIOUS");
    (0..3).for_each(|node| cluster.run(node));
    cluster.program = None;
    let mut publisher = cluster.client(&["pub", "ORDERS", "orders.new", "--ids"], None);
    let mut publisher = Process::spawn(&mut publisher);
    let (sent, done) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _done = Done(&done);
        scope.spawn(|| {
            while !done.load(SeqCst) {
                let number = sent.fetch_add(1, SeqCst);
                publisher.send(format!("{number}\t{}", line(number)));
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        let await_more = |cluster: &Cluster, node: usize| {
            let wanted = (sent.load(SeqCst) + 200).to_string();
            let has = || cluster.output(&["get", "ORDERS", &wanted], Some(node)).ok();
            wait_for("new messages", || has().filter(|found| !found.is_empty()));
        };
        for node in 0..3 {
            await_more(&cluster, node);
            if node == 1 {
                cluster.kill(node)
            } else {
                cluster.stop(node)
            }
            // The other two commit, whichever releases they run.
            await_more(&cluster, (node + 1) % 3);
            cluster.run(node);
            await_more(&cluster, node);
            let format = std::fs::read_to_string(cluster.dir(node).join("format")).unwrap();
            assert_eq!(format, "jetwake disk 7\n");
        }
    });
    publisher.finish();
    cluster.assert_replicated((0..sent.into_inner()).map(line).collect());

    // The previous release would halt at entries that it does not know, so it must not start.
    cluster.program = std::env::var_os("JETWAKE_PREVIOUS");
    if cluster.program.is_some() {
        cluster.stop(0);
        cluster.node(0).run().fails(1, "jetwake disk 7");
    }
}

fn serve(servers: &mut Processes, ports: &Ports, node: usize, program: &OsStr) {
    let (name, conf) = (node_name(node), servers.file(node, "conf"));
    std::fs::write(&conf, format!("server_name: {name}\nlisten: {}", ports.address(node))).unwrap();
    let routes = [0, 1, 2].map(|at| format!("{}={}", node_name(at), ports.address(3 + at)));
    let mut command = Command::new(program);
    command.args(["serve", "--until-stdin-closes", "--insecure-plaintext", "-c"]).arg(conf);
    command.args(["--routes", &routes.join(","), "-sd"]).arg(servers.dir(node));
    for timer in ["election_min=1s", "election_max=2s", "heartbeat=100ms", "lost_quorum=3s"] {
        command.args(["--timer", timer]);
    }
    servers.launch(node, &mut command);
}

/// Creates a stream and its consumer if `sequence` is 1. Then publishes that message, consumes it,
/// and waits until all replicas of both are current.
async fn pass_message(context: &jetstream::Context, name: &str, replicas: usize, sequence: u64) {
    if sequence == 1 {
        let config =
            stream::Config { name: name.into(), num_replicas: replicas, ..Default::default() };
        let stream =
            eventually("a stream", async || context.create_stream(config.clone()).await).await;
        let (durable_name, ack_wait) = (Some("C".into()), Duration::from_secs(2));
        let config = pull::Config { durable_name, ack_wait, ..Default::default() };
        eventually("a consumer", async || stream.create_consumer(config.clone()).await).await;
    }
    let publish = async || {
        let message = PublishMessage::build().message_id(sequence.to_string());
        context.send_publish(name.to_owned(), message).await?.await
    };
    assert_eq!(eventually("an acknowledgement", publish).await.sequence, sequence, "{name}");
    let find = async || context.get_consumer_from_stream("C", name).await;
    let mut consumer: PullConsumer = eventually("the consumer", find).await;
    let fetch = async || consumer.fetch().max_messages(1).messages().await.ok()?.next().await?.ok();
    let message = eventually("a delivery", fetch).await;
    assert_eq!(message.info().unwrap().stream_sequence, sequence, "{name}");
    eventually("a confirmed ack", async || message.double_ack().await).await;
    eventually("current replicas", async || {
        let stream = context.get_stream(name).await.map_err(|it| it.to_string())?;
        let consumer = consumer.info().await.map_err(|it| it.to_string())?;
        let groups = stream.cached_info().cluster.iter().chain(&consumer.cluster);
        let current = groups.flat_map(|it| &it.replicas).filter(|it| it.current).count();
        let found =
            (current, stream.cached_info().state.messages, consumer.ack_floor.stream_sequence);
        ensure(found == (2 * (replicas - 1), sequence, sequence), format!("{name}: {found:?}"))
    })
    .await;
}

#[tokio::test]
async fn streams_and_consumers_are_created_and_served_with_every_mix_of_releases() {
    let (mut servers, ports) = (Processes::new(node_name), Ports::claim());
    let previous = std::env::var_os("JETWAKE_PREVIOUS").unwrap_or(PROGRAM.into());
    (0..3).for_each(|node| serve(&mut servers, &ports, node, &previous));
    for upgraded in 0..=3 {
        // With mixed releases, the client is first on an old server and then on a new one.
        let address = ports.address(1);
        let client = eventually("a connection", async || async_nats::connect(&address).await).await;
        let context = jetstream::new(client);
        for (created, replicas) in (0..=upgraded).flat_map(|created| [(created, 3), (created, 1)]) {
            let sequence = 1 + (upgraded - created) as u64;
            pass_message(&context, &format!("S{created}R{replicas}"), replicas, sequence).await;
        }
        match upgraded {
            3 => break,
            1 => servers.kill(upgraded),
            _ => servers.stop(upgraded),
        }
        serve(&mut servers, &ports, upgraded, PROGRAM.as_ref());
    }
}
