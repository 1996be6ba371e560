//! Nodes inside a program: state machines and streams through their handles, and the example.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use jetwake::command::Success;
use jetwake::event::Request;
use jetwake::ids::Index;
use jetwake::machine::{RestoreError, StateMachine};
use jetwake::wire::{AckPolicy, ApiError, ConsumerConfig, StreamConfig};
use jetwake_tokio::embed::{
    Builder, ConsumerHandle, GroupHandle, HandleError, JetStreamHandle, MachineHandle,
};
use jetwake_tokio::server::Server;
use jetwake_tokio::settings::{JetStream, RawSettings, ServerConfig};
use tokio::task::JoinHandle;

use crate::settings::write;
use crate::support::{
    PATIENCE, PROGRAM, Ports, Process, assert_contains, eventually, tempdir, wait_for,
};

/// The concatenation of all entries.
#[derive(Default)]
pub(crate) struct Tape {
    pub(crate) bytes: Vec<u8>,
    pub(crate) restored: bool,
}

impl StateMachine for Tape {
    type Output = usize;

    fn apply(&mut self, _: Index, entry: &[u8]) -> usize {
        self.bytes.extend_from_slice(entry);
        self.bytes.len()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.bytes.clone()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        *self = Self { bytes: snapshot.into(), restored: true };
        Ok(())
    }

    /// Returns the byte at a position.
    fn answer_query(&self, position: &[u8]) -> Result<Vec<u8>, RestoreError> {
        Ok(vec![self.bytes[str::from_utf8(position)?.parse::<usize>()?]])
    }
}

/// The settings of server `number` among so many `servers`, with `more` keys of a settings file.
pub(crate) fn settings(
    dir: &Path,
    ports: &Ports,
    number: usize,
    servers: usize,
    more: &str,
) -> ServerConfig {
    let peers: String =
        (0..servers).map(|n| format!("peers.n{n} = '{}'\n", ports.address(n))).collect();
    let (_folder, file) = write(&format!(
        "name = 'n{number}'\nlisten = '{}'\ndir = '{}'\ninsecure_plaintext = true\n{peers}{more}",
        ports.address(number),
        dir.join(format!("n{number}")).display(),
    ));
    ServerConfig::read(&file).unwrap()
}

fn run(server: Server) -> JoinHandle<()> {
    tokio::spawn(async { server.run(std::future::pending()).await.unwrap() })
}

pub(crate) async fn leader<H: std::ops::Deref<Target = GroupHandle>>(handles: &[H]) -> usize {
    eventually("a leader", async || {
        for (place, handle) in handles.iter().enumerate() {
            if handle.watch_leader().await.is_ok_and(|leader| leader.borrow().takes_proposals) {
                return Some(place);
            }
        }
        None
    })
    .await
}

#[tokio::test]
async fn a_state_machine_returns_results_and_a_new_member_gets_a_snapshot_in_parts() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let limits = "[limits]\nlog_before_snapshot = \"256KiB\"\nsnapshot_part = \"64KiB\"";
    let (mut tapes, mut tasks) = (Vec::<MachineHandle<Tape>>::new(), Vec::new());
    for number in 0..4 {
        let mut builder = Builder::new(settings(dir.path(), &ports, number, 4, limits));
        let tape = builder.machine_with_members("tape", ["n0", "n1", "n2"], Tape::default());
        tapes.push(tape.unwrap());
        let twice = builder.machine("tape", Tape::default()).err().unwrap().to_string();
        assert_eq!(twice, "machine \"tape\": this server already has a group of that name");
        tasks.push(run(builder.start().await.unwrap()));
    }
    let first = leader(&tapes).await;
    let proposals = (0..100_u8).map(|byte| tapes[first].propose(vec![byte; 10_000]));
    let lengths = futures_util::future::try_join_all(proposals).await.unwrap();
    assert_eq!(lengths, (1..=100).map(|n| n * 10_000).collect::<Vec<_>>());

    let follower = &tapes[(first + 1) % 3];
    let mut watched = follower.watch_leader().await.unwrap();
    let name = watched.wait_for(|leader| leader.name.is_some()).await.unwrap().name.clone();
    assert_eq!(name, Some(format!("n{first}")));
    assert_eq!(follower.propose("").await, Ok(1_000_000));
    assert_eq!(follower.read(|tape| tape.bytes.len()).await, Ok(1_000_000));
    assert_eq!(
        follower.step_down(None).await,
        Err(HandleError::NotLeader { leader: name.clone() })
    );

    eventually("the log is compacted", async || {
        let Ok(Success::Done(info)) = tapes[first].request(Request::Info).await else { panic!() };
        let info = String::from_utf8_lossy(&info).into_owned();
        info.contains("\"snapshot\":{").then_some(())
    })
    .await;
    eventually("n3 is added", async || tapes[first].add_member("n3").await.ok()).await;
    let state = |tape: &Tape| (tape.bytes.len() == 1_000_000).then_some(tape.restored);
    assert!(eventually("n3 is current", async || tapes[3].read_local(state).await.unwrap()).await);

    tasks[first].abort();
    assert!((&mut tasks[first]).await.unwrap_err().is_cancelled());
    assert_eq!(tapes[first].propose("x").await, Err(HandleError::Stopped));
    watched.wait_for(|leader| leader.name.is_some() && leader.name != name).await.unwrap();
    let second = &tapes[leader(&tapes).await];
    assert_eq!(second.read(|tape| tape.bytes[999_999]).await, Ok(99));
    let dead = format!("n{first}");
    eventually("the dead server is removed", async || second.remove_member(&dead).await.ok()).await;
    let rest: Vec<_> = (0..4).filter(|n| *n != first).map(|n| format!("n{n}")).collect();
    assert_eq!(second.members().await.unwrap(), rest);
}

#[tokio::test]
async fn a_stream_is_published_to_and_read_in_the_same_process() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let stream = "[[stream]]\nname = \"S\"\nsubjects = [\"s.*\"]";
    let config = settings(dir.path(), &ports, 0, 1, stream);
    let server = Server::start_with(&config, None).await.unwrap();
    let (streams, unknown) = ([server.stream("S")], server.stream("T"));
    let _task = run(server);
    let stream = &streams[leader(&streams).await];

    let header = "NATS/1.0\r\nNats-Msg-Id: 7\r\n\r\n";
    for duplicate in [false, true] {
        let ack = stream.publish_with_header("s.a", header, "one").await.unwrap();
        assert_eq!((ack.sequence.get(), ack.duplicate), (1, duplicate));
    }
    assert_eq!(stream.publish("s.b", "two").await.unwrap().sequence.get(), 2);
    let payloads = |read: Vec<jetwake::command::Message>| -> Vec<_> {
        read.into_iter().map(|message| message.payload).collect()
    };
    assert_eq!(payloads(stream.read(1, 10).await.unwrap()), ["one", "two"]);
    assert_eq!(payloads(stream.read_local(2, 10).await.unwrap()), ["two"]);
    assert_eq!(stream.last("s.a").await.unwrap().unwrap().header, header);
    assert_eq!(stream.last("s.c").await, Ok(None));
    // The limit of a read applies to the uncompressed bytes.
    for _ in 0..3 {
        stream.publish("s.b", vec![0; 400_000]).await.unwrap();
    }
    assert_eq!(stream.read(3, 10).await.unwrap().len(), 2);
    assert!(matches!(stream.publish("other", "").await, Err(HandleError::Refused(_))));
    assert_contains(unknown.publish("s.a", "").await.unwrap_err(), "stream not found");
}

async fn three_with_jetstream(
    dir: &Path,
    ports: &Ports,
) -> (Vec<JetStreamHandle>, Vec<JoinHandle<()>>) {
    let timers = "[timers]\nelection_min = \"1s\"\nelection_max = \"2s\"\nheartbeat = \"100ms\"";
    let (mut metas, mut tasks) = (Vec::new(), Vec::new());
    for number in 0..3 {
        let mut config = settings(dir, ports, number, 3, timers);
        config.jetstream = Some(JetStream::default());
        let server = Server::start_with(&config, None).await.unwrap();
        metas.push(server.jetstream());
        tasks.push(run(server));
    }
    (metas, tasks)
}

#[tokio::test]
async fn servers_without_a_replica_take_the_calls_of_streams_and_consumers() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let (metas, _tasks) = three_with_jetstream(dir.path(), &ports).await;
    let config = StreamConfig::new("S", ["s".into()]);
    eventually("a stream", async || metas[0].create_stream(&config).await).await;
    let config = ConsumerConfig {
        durable_name: "C".into(),
        ack_policy: AckPolicy::Explicit,
        ..Default::default()
    };
    for (at, sequence) in (0..3).zip(1..) {
        let (stream, other) = (metas[at].stream("S"), metas[(at + 1) % 3].consumer("S", "C"));
        let consumer = metas[at].create_consumer("S", &config).await.unwrap();
        assert_eq!(consumer.fetch(5, Duration::from_millis(50)).await, Ok(Vec::new()));
        // A pull that was dropped takes no message.
        assert!(tokio::time::timeout(Duration::from_millis(50), consumer.next()).await.is_err());
        assert_eq!(stream.publish("s", "x").await.unwrap().sequence.get(), sequence);
        assert_eq!(stream.read(1, 9).await.unwrap().len(), at + 1);
        let delivery = consumer.receive().await.unwrap();
        assert_eq!((delivery.message.sequence.get(), delivery.deliveries), (sequence, 1));
        other.ack(&delivery).await.unwrap();
        assert_contains(metas[at].stream("T").publish("t", "").await.unwrap_err(), "not found");
    }
}

#[tokio::test]
async fn a_durable_consumer_continues_on_another_node_without_a_nats_server() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let (metas, tasks) = three_with_jetstream(dir.path(), &ports).await;
    let config = StreamConfig { num_replicas: 3, ..StreamConfig::new("S", ["s.*".into()]) };
    eventually("a stream", async || metas[leader(&metas).await].create_stream(&config).await.ok())
        .await;
    let streams: Vec<_> = metas.iter().map(|meta| meta.stream("S")).collect();
    for payload in ["1", "2", "3", "4"] {
        streams[leader(&streams).await].publish("s.a", payload).await.unwrap();
    }
    let meta = &metas[leader(&metas).await];
    let mut config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..Default::default() };
    assert_contains(meta.create_consumer("S", &config).await.unwrap_err(), "durable_name");
    (config.durable_name, config.ack_wait, config.max_batch) = ("C".into(), 3_000_000_000, 10);
    meta.create_consumer("S", &config).await.unwrap();

    let mut consumers: Vec<_> = metas.iter().map(|meta| meta.consumer("S", "C")).collect();
    let first = leader(&consumers).await;
    let consumer = consumers.remove(first);
    let one = consumer.receive().await.unwrap();
    assert_eq!((&one.message.subject[..], &one.message.payload[..]), (&b"s.a"[..], &b"1"[..]));
    assert_eq!((one.message.sequence.get(), one.deliveries), (1, 1));
    consumer.ack(&one).await.unwrap();
    let mut rest = Vec::new();
    while rest.len() < 3 {
        rest.extend(consumer.fetch(10, PATIENCE).await.unwrap());
    }
    consumer.in_progress(&rest[0]).await.unwrap();
    consumer.term(&rest[0]).await.unwrap();
    consumer.nak(&rest[1], Duration::from_nanos(1)).await.unwrap();
    let again = consumer.receive().await.unwrap();
    assert_eq!((&again.message, again.deliveries), (&rest[1].message, 2));
    assert_contains(consumer.fetch(11, PATIENCE).await.unwrap_err(), "MaxRequestBatch of 10");
    assert_eq!(consumers[0].ack(&one).await, Ok(()));
    assert!(matches!(meta.consumer("S", "D").ack(&again).await, Err(HandleError::Refused(_))));

    // Both followers wait, and the new leader gets the two unacknowledged messages.
    tasks[first].abort();
    let received = async |consumer: &ConsumerHandle| {
        let mut payloads = BTreeSet::new();
        while payloads.len() < 2 {
            let delivery = consumer.receive().await.unwrap();
            consumer.ack(&delivery).await.unwrap();
            payloads.insert(delivery.message.payload);
        }
        assert_eq!(Vec::from_iter(payloads), ["3", "4"]);
        consumer.clone()
    };
    let next = tokio::select! {
        next = received(&consumers[0]) => next,
        next = received(&consumers[1]) => next,
        () = tokio::time::sleep(PATIENCE) => panic!("nothing was redelivered"),
    };
    assert_eq!(consumer.receive().await, Err(HandleError::Stopped));
    assert_eq!(next.fetch(10, Duration::ZERO).await, Ok(Vec::new()));

    // A fetch that was dropped takes no message.
    assert!(tokio::time::timeout(Duration::from_millis(50), next.receive()).await.is_err());
    streams[leader(&streams).await].publish("s.a", "5").await.unwrap();
    let five = next.receive().await.unwrap();
    assert_eq!((five.message.sequence.get(), five.deliveries), (5, 1));
    next.ack(&five).await.unwrap();
    let meta = &metas[leader(&metas).await];
    let (waiting, deleted) = tokio::join!(next.receive(), meta.delete_consumer("S", "C"));
    assert_eq!(
        (waiting, deleted),
        (Err(HandleError::Refused(ApiError::CONSUMER_NOT_FOUND)), Ok(()))
    );
    meta.delete_stream("S").await.unwrap();
    assert!(matches!(meta.stream("S").publish("s.a", "").await, Err(HandleError::Refused(_))));
}

/// A process of `examples/kv.rs`, which `cargo test --workspace` builds unless a target is named.
fn example(dir: &Path, ports: &Ports, number: usize) -> Process {
    let mut command = Command::new(Path::new(PROGRAM).with_file_name("examples/kv"));
    command.arg(number.to_string()).arg(dir).args((0..3).map(|n| ports.address(n)));
    Process::spawn(command.stderr(Stdio::null()))
}

#[test]
fn the_key_value_example_survives_kills() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let start = |number| (number, example(dir.path(), &ports, number));
    let mut nodes: BTreeMap<_, _> = (1..=3).map(start).collect();
    let ask = |nodes: &mut BTreeMap<usize, Process>, command: &str| {
        wait_for(command, || {
            nodes.iter_mut().find_map(|(number, node)| {
                node.send(command);
                let answer = node.line().expect("the example runs");
                (!answer.starts_with("error")).then_some((*number, answer))
            })
        })
    };
    let (leader, _) = ask(&mut nodes, "put a 1");
    nodes.remove(&leader);
    assert_eq!(ask(&mut nodes, "get a").1, "Some(\"1\")");
    assert_eq!(ask(&mut nodes, "put a 2").1, "stored, was Some(\"1\")");
    nodes.clear();
    nodes.extend((1..=3).map(start));
    assert_eq!(ask(&mut nodes, "get a").1, "Some(\"2\")");
    assert!(include_str!("../../tokio/examples/kv.rs").lines().count() <= 120);
}

/// Starts one server with the meta group and the state machine `tape`.
async fn alone(dir: &Path, ports: &Ports) -> (MachineHandle<Tape>, JetStreamHandle) {
    let mut config = settings(dir, ports, 0, 1, "");
    config.jetstream = Some(JetStream::default());
    let mut builder = Builder::new(config);
    let tape = builder.machine("tape", Tape::default()).unwrap();
    let server = builder.start().await.unwrap();
    let jetstream = server.jetstream();
    run(server);
    leader(std::slice::from_ref(&tape)).await;
    leader(std::slice::from_ref(&jetstream)).await;
    (tape, jetstream)
}

#[tokio::test]
async fn a_stream_never_reaches_a_state_machine_of_the_same_name() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let (tape, jetstream) = alone(dir.path(), &ports).await;
    let created = jetstream.create_stream(&StreamConfig::new("tape", ["in".into()])).await;
    assert_contains(created.unwrap_err(), "name already in use");
    assert_contains(jetstream.stream("tape").publish("in", "x").await.unwrap_err(), "not found");
    let (client, subject) = (r#"{"acc":"$GROUPS"}"#.into(), "$JS.API.STREAM.CREATE.s".into());
    let create = Request::Api { client, subject, payload: r#"{"name":"s"}"#.into() };
    assert_contains(jetstream.request(create).await.unwrap_err(), "is reserved");
    assert_eq!(tape.read(|tape| tape.bytes.len()).await, Ok(0));
}

#[tokio::test]
async fn a_state_machine_takes_a_snapshot_on_request() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let (tape, _) = alone(dir.path(), &ports).await;
    tape.propose("x").await.unwrap();
    // The second request finds nothing new.
    for _ in 0..2 {
        let done = tape.request(Request::Snapshot).await;
        assert_eq!(done, Ok(Success::Done(r#"{"compacted":2}"#.into())));
    }
}

#[tokio::test]
async fn a_panic_in_a_read_reaches_only_its_caller() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let (tape, _) = alone(dir.path(), &ports).await;
    let (one, two) = (tape.clone(), tape.clone());
    let read = tokio::spawn(async move { one.read(|tape| tape.bytes[7]).await });
    assert!(read.await.unwrap_err().is_panic());
    let local = tokio::spawn(async move { two.read_local(|tape| tape.bytes[7]).await });
    assert!(local.await.unwrap_err().is_panic());
    assert_contains(tape.query("7").await.unwrap_err(), "panic: index out of bounds");
    assert_contains(tape.query("?").await.unwrap_err(), "invalid digit");
    assert_eq!(tape.propose("x").await, Ok(1));
    assert_eq!(tape.query("0").await, Ok("x".into()));
}

#[test]
fn the_initial_members_of_a_state_machine_must_be_known_servers() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let mut builder = Builder::new(settings(dir.path(), &ports, 0, 2, ""));
    for (members, why) in [(&[][..], "found no members"), (&["n0", "n7"], "\"n7\" is not among")] {
        let added = builder.machine_with_members("tape", members.iter().copied(), Tape::default());
        assert_contains(added.err().expect("it is refused"), why);
    }
}

#[test]
fn a_settings_file_of_an_application_needs_no_stream() {
    let dir = tempdir();
    let file = dir.path().join("n1.toml");
    let text = "name = 'n1'\nlisten = '127.0.0.1:0'\nhttp = '127.0.0.1:0'\ndir = 'data'\n";
    std::fs::write(&file, format!("{text}insecure_plaintext = true")).unwrap();
    let config = ServerConfig::read(&file).unwrap();
    assert_eq!(config.http.as_deref(), Some("127.0.0.1:0"));
    assert_eq!(config.dir, dir.path().join("data"));
}

#[tokio::test]
async fn settings_from_code_are_checked_before_the_disk_is_touched() {
    let dir = tempdir();
    let mut config = ServerConfig::new("n1", "127.0.0.1:0", dir.path().join("data"));
    let refusal = async |config: &ServerConfig| {
        Server::start_with(config, None).await.err().expect("it is refused")
    };
    assert_contains(refusal(&config).await, "tls: missing");
    assert_contains(Builder::new(config.clone()).start().await.err().unwrap(), "tls: missing");
    config.insecure_plaintext = true;
    config.timers.heartbeat = config.timers.election_min;
    assert_contains(refusal(&config).await, "timers: found heartbeat");
    assert!(!config.dir.exists());
}

#[tokio::test]
async fn a_server_in_its_own_list_of_peers_is_one_member() {
    let (dir, ports) = (tempdir(), Ports::claim());
    let mut config = ServerConfig::new("n1", ports.address(0), dir.path());
    config.insecure_plaintext = true;
    config.peers.insert("n1".into(), ports.address(0));
    let mut builder = Builder::new(config);
    let tape = builder.machine("tape", Tape::default()).unwrap();
    let _task = run(builder.start().await.unwrap());
    assert_eq!(tape.propose("abc").await, Ok(3));
    assert_eq!(tape.members().await.unwrap(), ["n1"]);
}

#[test]
fn a_struct_literal_gives_the_required_settings() {
    let raw = RawSettings {
        name: Some("n1".into()),
        listen: Some("127.0.0.1:1".into()),
        dir: Some("data".into()),
        peers: [("n1".into(), "127.0.0.1:1".into()), ("n2".into(), "127.0.0.1:2".into())].into(),
        insecure_plaintext: true,
        ..RawSettings::default()
    };
    let config = raw.clone().without_streams().unwrap();
    assert_eq!(
        (&*config.name, &*config.listen, &*config.dir),
        ("n1", "127.0.0.1:1", Path::new("data"))
    );
    assert_eq!(Vec::from_iter(config.peers.keys()), ["n2"]);
    let refusal = |raw: RawSettings| raw.without_streams().unwrap_err();
    assert_contains(refusal(RawSettings { dir: None, ..raw.clone() }), "dir: missing");
    assert_contains(refusal(RawSettings { insecure_plaintext: false, ..raw }), "tls: missing");
}
