//! Nodes that serve NATS clients under load, odd input and lost connections, as clients of the
//! server and as its leaves.

use std::collections::BTreeMap;

use jetwake::ids::{ByteCount, Sequence};
use jetwake::random::Random;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::bed::{granted, publish, store};
use super::leaf::{Layout, Rig};
use super::raw::{Raw, header};
use crate::support::{connect_to_node, env_number, eventually, memory, noise};

test_cases!(bytes_and_order_are_kept: leaf = true, clients = false);
test_cases!(bursts_are_stored_and_floods_are_answered: leaf = true, clients = false);
test_cases!(a_leader_without_its_server_hands_over: leaf = true, clients = false);
test_cases!(nodes_wait_for_their_server_and_follow_its_cluster: leaf = true, clients = false);

/// A rig whose nodes have the stream S, and in which nothing runs yet.
fn stopped(leaf: bool, servers: usize) -> Option<Rig> {
    let mut rig = Rig::stopped(Layout { leaf, servers, ..Layout::of(3) })?;
    let file = rig.path("stream.json");
    let stream =
        json!({"name": "S", "subjects": ["s.>", "t.*"], "allow_atomic": true, "num_replicas": 3});
    std::fs::write(&file, stream.to_string()).expect("a writable directory");
    rig.layout.flags = vec!["--stream".into(), file.display().to_string()];
    Some(rig)
}

/// Starts a rig whose leader keeps its place under load, and stores a first message.
async fn steady(leaf: bool) -> Option<(Rig, Raw)> {
    let mut rig = stopped(leaf, 1)?;
    rig.run_server(0);
    // Only the first node ever starts an election.
    rig.run_with_timers(0, &["lost_quorum=20m"]);
    for node in 1..3 {
        rig.run_with_timers(node, &["lost_quorum=20m", "election_min=10m", "election_max=11m"]);
    }
    store(&rig.client(0).await, "s.a", "x").await;
    let client = rig.raw();
    Some((rig, client))
}

fn sequences(answers: &[Value]) -> Vec<u64> {
    answers.iter().map(|ack| ack["seq"].as_u64().unwrap_or_else(|| panic!("{ack}"))).collect()
}

fn is_consecutive(answers: &[Value]) -> bool {
    sequences(answers).windows(2).all(|pair| pair[0] + 1 == pair[1])
}

async fn bytes_and_order_are_kept(leaf: bool) {
    let Some((rig, mut client)) = steady(leaf).await else { return };
    let mut odd: [(&[u8], Vec<u8>); 10] = [
        (b"s.a", header("My Key: v")),
        (b"t.a", header("Größe: 1")),
        (b"s.a", header(b"Name: caf\xe9")),
        (b"s.caf\xe9", Vec::new()),
        (b"t.a", header("Z:b  \r\nA: folded\r\n line")),
        (b"s.a", b"NATS/1.0 200 OK\r\n\r\n".into()),
        (b"s.a", header("Nats-Msg-Id: k")),
        (b"s.a", header("Nats-Msg-Id: k ")),
        (b"s.a", header("Nats-Msg-Id: k\u{a0}")),
        (b"t.a", Vec::new()),
    ];
    odd.iter().for_each(|(subject, header)| client.request(subject, header, b"x"));
    let answers = client.answers();
    assert!(is_consecutive(&answers), "{answers:?}");
    let leader = rig.address(rig.leader(&rig.client(0).await, "S").await);
    let (mut reader, first) =
        (connect_to_node(&leader).await, Sequence::new(sequences(&answers)[0]));
    let (stored, _) =
        reader.read("S", first, 100, ByteCount::new(1 << 20)).await.expect("messages");
    let stored: Vec<_> = stored.iter().map(|it| (&it.subject[..], it.header.to_vec())).collect();
    // Only a status is not stored.
    odd[5].1.clear();
    assert_eq!(stored, odd);

    // A batch keeps its order across subscriptions. The largest one may end with a marker.
    for (id, last, commit, count) in [("a", 10, "1", 10), ("b", 1001, "eob", 1000)] {
        let part = |number| format!("Nats-Batch-Id: {id}\r\nNats-Batch-Sequence: {number}");
        for number in 1..last {
            client.publish([b"s.a", b"t.a"][number % 2], &header(part(number)), b"x");
        }
        let end = header(format!("{}\r\nNats-Batch-Commit: {commit}", part(last)));
        let ack = client.ask(b"s.a", &end, b"");
        assert_eq!(ack["count"], count, "{ack}");
    }
}

async fn bursts_are_stored_and_floods_are_answered(leaf: bool) {
    const BURST: u64 = 12_000;
    let Some((rig, mut client)) = steady(leaf).await else { return };
    let first = sequences(&[client.ask(b"s.a", b"", b"")])[0];
    (0..BURST).for_each(|_| client.publish(b"s.a", b"", &[0; 32]));
    (0..BURST).for_each(|_| client.request(b"s.a", b"", &[0; 32]));
    let answers = client.answers();
    assert!(is_consecutive(&answers));
    assert_eq!(answers[0]["seq"], first + BURST + 1);

    // The default pauses a leaf. A full test of memory is 1500, with an optimized program.
    let count = env_number("JETWAKE_FLOOD", 24);
    let payload = noise(&mut Random::new(1), 900_000);
    (0..count).for_each(|_| client.request(b"s.a", b"", &payload));
    let mut outcomes = BTreeMap::<_, usize>::new();
    for answer in client.answers() {
        let outcome = answer["error"]["code"].as_u64();
        assert!(outcome == Some(429) || answer["seq"].as_u64() > Some(0), "{answer}");
        *outcomes.entry(outcome).or_default() += 1;
    }
    println!("answers by error code: {outcomes:?}");
    for node in (0..3).filter(|_| cfg!(target_os = "linux")) {
        let peak = memory(rig.process(node).child.id(), "VmHWM") >> 20;
        println!("peak of node {node}: {peak} MiB");
        assert!(peak < 400);
    }
}

#[tokio::test]
async fn a_flood_causes_no_election_with_the_default_timers() {
    let Some(mut rig) = stopped(true, 1) else { return };
    let timers = ["election_min=4s", "election_max=9s", "heartbeat=1s", "lost_quorum=10s"];
    rig.run_server(0);
    (0..3).for_each(|node| rig.run_with_timers(node, &timers));
    let observer = rig.client(0).await;
    store(&observer, "s.a", "x").await;
    let leader = async || {
        let info = granted(&observer, "STREAM.INFO.S", &json!({})).await;
        info["cluster"]["leader"].as_str().expect("a leader").to_owned()
    };
    let before = leader().await;
    let mut client = rig.raw();
    let payload = noise(&mut Random::new(1), 900_000);
    (0..12_000).for_each(|_| client.request(b"s.a", b"", &[0; 32]));
    (0..24).for_each(|_| client.request(b"s.a", b"", &payload));
    assert!(client.answers().iter().all(|it| it["seq"].is_u64() || it["error"]["code"] == 429));
    assert_eq!(leader().await, before);
}

/// Relays connections to an address until it is aborted.
async fn relay(listener: TcpListener, to: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = listener.accept().await {
        let mut far = TcpStream::connect(&to).await.expect("the server runs");
        connections.spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    }
}

async fn a_leader_without_its_server_hands_over(leaf: bool) {
    let Some(mut rig) = stopped(leaf, 1) else { return };
    rig.run_server(0);
    let server = if leaf { rig.leaf_address(0) } else { rig.server_address(0) };
    let mut relays = Vec::new();
    for node in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let relayed = listener.local_addr().expect("an address").to_string();
        relays.push(tokio::spawn(relay(listener, server.clone())));
        let direct = rig.command(node);
        let mut command = std::process::Command::new(direct.get_program());
        command.args(direct.get_args().map(|it| it.to_string_lossy().replace(&server, &relayed)));
        // The relay must run while the node starts.
        let run = move || {
            rig.launch(node, &mut command).listening();
            rig
        };
        rig = tokio::task::spawn_blocking(run).await.expect("the node starts");
    }
    let client = rig.client(0).await;
    store(&client, "s.a", "x").await;
    let leader = rig.leader(&client, "S").await;
    relays[leader].abort();
    rig.logs(leader, "disconnected from the NATS server").await;
    store(&client, "s.a", "x").await;
    assert_ne!(rig.leader(&client, "S").await, leader);
    let (status, health) = rig.http_get(leader, "/healthz");
    assert!(status == 503 && health.contains("NATS server"), "{status}: {health}");
}

async fn nodes_wait_for_their_server_and_follow_its_cluster(leaf: bool) {
    let Some(mut rig) = stopped(leaf, 3) else { return };
    (0..3).for_each(|node| rig.run(node));
    rig.logs(0, "waiting for NATS server").await;
    (0..3).for_each(|server| rig.run_server(server));
    let mut last = 0;
    for down in 0..3 {
        rig.servers.kill(down);
        for server in (0..3).filter(|server| *server != down) {
            let client = rig.client(server).await;
            let sequence = store(&client, "s.a", "x").await;
            assert!(sequence > last);
            last = sequence;
            assert_eq!(granted(&client, "STREAM.INFO.S", &json!({})).await["config"]["name"], "S");
        }
        rig.run_server(down);
    }
}

#[tokio::test]
async fn leaves_in_a_domain_run_beside_a_real_jetstream_and_print_no_password() {
    let config = "jetstream { store_dir: STORE }".into();
    let leafnodes = "authorization { user: leaf, password: s3cret }".into();
    let url_prefix = "nats://leaf:s3cret@".into();
    let layout = Layout { config, leafnodes, url_prefix, ..Layout::of(1) };
    let flags = ["--domain", "edge", "--log", "trace"];
    let Some(rig) = Rig::spawn(layout.flags(&flags)) else { return };
    let client = rig.client(0).await;
    let edge = async_nats::jetstream::with_domain(client.clone(), "edge");
    let real = async_nats::jetstream::new(client.clone());
    for (jetstream, subject, domain) in [(&edge, "a", "edge"), (&real, "b", "")] {
        let config = async_nats::jetstream::stream::Config {
            name: "S".into(),
            subjects: vec![subject.into()],
            ..Default::default()
        };
        eventually("a stream", async || jetstream.create_stream(config.clone()).await).await;
        let ack = eventually("an ack", async || publish(&client, subject, "x").await).await;
        assert_eq!((&ack["seq"], ack["domain"].as_str().unwrap_or_default()), (&json!(1), domain));
    }
    assert!(!rig.log(0).contains("s3cret"));
}
