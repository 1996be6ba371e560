//! NATS clients with load, odd input and lost connections, on `jetwake serve` and on embedded nodes
//! with `nats_clients`.

use std::collections::BTreeMap;

use jetwake::ids::{ByteCount, Sequence};
use jetwake::internals::Random;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::bed::{api, create, granted, publish, store};
use super::embedded::Embedded;
use super::raw::header;
use super::rig::{Layout, Rig};
use crate::support::{Processes, connect_to_node, ensure, env_number, eventually, memory, noise};

test_cases!(bytes_and_order_are_kept: serve = super::Steady::served(), embedded = super::Steady::embedded());
test_cases!(bursts_are_stored_and_floods_are_answered: serve = super::Steady::served(), embedded = super::Steady::embedded());

fn stream() -> Value {
    json!({"name": "S", "subjects": ["s.>", "t.*"], "allow_atomic": true, "num_replicas": 3})
}

/// The settings of a node that has the same stream, and serves the clients of these servers.
fn settings(servers: &[String]) -> String {
    format!(
        "stream = [{{ name = 'S', subjects = ['s.>', 't.*'], allow_atomic = true }}]\n\
         nats_clients = {{ servers = {servers:?} }}"
    )
}

/// Three nodes with the stream, whose leader keeps its place under load.
struct Steady {
    /// The servers to which clients connect.
    rig: Rig,
    /// The nodes, unless they are those servers.
    embedded: Option<Embedded>,
}

impl Steady {
    /// Only the first node ever starts an election.
    fn timers(node: usize) -> Vec<&'static str> {
        let election = match node {
            0 => ["election_min=500ms", "election_max=1s"],
            _ => ["election_min=10m", "election_max=11m"],
        };
        [&election[..], &["heartbeat=100ms", "lost_quorum=20m", "catchup_retry=400ms"]].concat()
    }

    async fn served() -> Option<Self> {
        let mut rig = Rig::stopped(Layout::jetwake(3))?;
        for node in 0..3 {
            rig.layout.timers = Self::timers(node);
            rig.run(node);
        }
        let client = rig.client(0).await;
        create(&client, &stream()).await;
        store(&client, "s.a", "x").await;
        Some(Self { rig, embedded: None })
    }

    async fn embedded() -> Option<Self> {
        let (rig, mut nodes) = (Rig::spawn(Layout::plain(1))?, Embedded::stopped(3));
        for node in 0..3 {
            nodes.run_with_timers(node, &settings(&[rig.url(0)]), &Self::timers(node));
        }
        store(&rig.client(0).await, "s.a", "x").await;
        Some(Self { rig, embedded: Some(nodes) })
    }

    fn nodes(&self) -> &Processes {
        self.embedded.as_deref().unwrap_or(&self.rig)
    }

    /// The address at which the stream's leader accepts native clients.
    async fn leader_address(&self) -> String {
        let leader = self.nodes().leader(&self.rig.client(0).await, "S").await;
        let embedded = self.embedded.as_ref().map(|nodes| nodes.address(leader));
        embedded.unwrap_or_else(|| self.rig.route_address(leader))
    }
}

fn sequences(answers: &[Value]) -> Vec<u64> {
    answers.iter().map(|ack| ack["seq"].as_u64().unwrap_or_else(|| panic!("{ack}"))).collect()
}

fn is_consecutive(answers: &[Value]) -> bool {
    sequences(answers).windows(2).all(|pair| pair[0] + 1 == pair[1])
}

async fn bytes_and_order_are_kept(start: impl Future<Output = Option<Steady>>) {
    let Some(steady) = start.await else { return };
    let mut client = steady.rig.raw();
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
    let leader = steady.leader_address().await;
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

async fn bursts_are_stored_and_floods_are_answered(start: impl Future<Output = Option<Steady>>) {
    const BURST: u64 = 12_000;
    let Some(steady) = start.await else { return };
    let mut client = steady.rig.raw();
    let first = sequences(&[client.ask(b"s.a", b"", b"")])[0];
    (0..BURST).for_each(|_| client.publish(b"s.a", b"", &[0; 32]));
    (0..BURST).for_each(|_| client.request(b"s.a", b"", &[0; 32]));
    let answers = client.answers();
    assert!(is_consecutive(&answers));
    assert_eq!(answers[0]["seq"], first + BURST + 1);

    // The default pauses the input. A full test of memory is 1500, with an optimized program.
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
        let peak = memory(steady.nodes().process(node).child.id(), "VmHWM") >> 20;
        println!("peak of node {node}: {peak} MiB");
        assert!(peak < 400);
    }
}

#[tokio::test]
async fn a_flood_causes_no_election_with_the_default_timers() {
    let Some(rig) = Rig::start(Layout { timers: Vec::new(), ..Layout::jetwake(3) }).await else {
        return;
    };
    let observer = rig.client(0).await;
    create(&observer, &stream()).await;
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

#[tokio::test]
async fn a_leader_without_its_server_hands_over() {
    let Some(rig) = Rig::spawn(Layout::plain(1)) else { return };
    let (mut nodes, mut relays) = (Embedded::stopped(3), Vec::new());
    for node in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let relayed = listener.local_addr().expect("an address").to_string();
        relays.push(tokio::spawn(relay(listener, rig.address(0))));
        // The relay must run while the node starts.
        let run = move || {
            nodes.run(node, &settings(&[relayed]));
            nodes
        };
        nodes = tokio::task::spawn_blocking(run).await.expect("the node starts");
    }
    let client = rig.client(0).await;
    store(&client, "s.a", "x").await;
    let leader = nodes.leader(&client, "S").await;
    relays[leader].abort();
    nodes.logs(leader, "disconnected from the NATS server").await;
    store(&client, "s.a", "x").await;
    assert_ne!(nodes.leader(&client, "S").await, leader);
    let (status, health) = nodes.health(leader);
    assert!(status == 503 && health.contains("NATS server"), "{status}: {health}");
}

#[tokio::test]
async fn nodes_wait_for_their_server_and_follow_its_cluster() {
    let Some(mut rig) = Rig::stopped(Layout::plain(3)) else { return };
    let mut nodes = Embedded::stopped(3);
    for node in 0..3 {
        nodes.run(node, &settings(&[0, 1, 2].map(|next| rig.url((node + next) % 3))));
    }
    nodes.logs(0, "waiting for NATS server").await;
    rig.run_all();
    let mut last = 0;
    for down in 0..3 {
        rig.kill(down);
        for server in (0..3).filter(|server| *server != down) {
            let client = rig.client(server).await;
            let sequence = store(&client, "s.a", "x").await;
            assert!(sequence > last);
            last = sequence;
            assert_eq!(granted(&client, "STREAM.INFO.S", &json!({})).await["config"]["name"], "S");
        }
        rig.run(down);
    }
}

#[tokio::test]
async fn subscriptions_that_the_server_has_refused_are_reported_and_repeated() {
    const PROBLEM: &str = "raise max_subscriptions";
    let Some(rig) = Rig::spawn(Layout::plain(1).with("max_subscriptions: 40")) else { return };
    let mut nodes = Embedded::stopped(1);
    nodes.run(0, &format!("jetstream = true\nnats_clients = {{ servers = ['{}'] }}", rig.url(0)));
    let client = rig.client(0).await;
    let subjects: Vec<_> = (0..40).map(|number| format!("many.{number}")).collect();
    create(&client, &json!({"name": "MANY", "subjects": subjects})).await;
    create(&client, &json!({"name": "LAST"})).await;
    eventually(PROBLEM, async || {
        let (status, body) = nodes.health(0);
        ensure(status == 503 && body.contains(PROBLEM), body)
    })
    .await;
    nodes.logs(0, PROBLEM).await;
    api(&client, "STREAM.DELETE.MANY", &json!({})).await.expect("the stream is deleted");
    store(&client, "LAST", "x").await;
}

#[tokio::test]
async fn a_leaf_in_a_domain_runs_beside_a_real_jetstream_and_prints_no_password() {
    let leafnodes = Some("authorization { user: leaf, password: s3cret }");
    let Some(rig) = Rig::spawn(Layout { leafnodes, ..Layout::nats(1) }) else { return };
    let layout = Layout { flags: &["--log", "trace"], ..Layout::jetwake(1) };
    let Some(leaf) = Rig::spawn(layout.leaf_of(&rig, "leaf:s3cret@")) else { return };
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
    assert!(!leaf.log(0).contains("s3cret"));
}
