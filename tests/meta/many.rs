//! Many consumers of one stream: the cost of one does not depend on the others. Costs are counted
//! in allocations, as each visited consumer is copied.

use allocation_counter::measure;
use bytes::Bytes;
use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::ClientEvent;
use jetwake::ids::{Index, PeerId};
use jetwake::internals::Random;
use jetwake::internals::cluster::Meta;
use jetwake::limits::{Limits, Timers};
use jetwake::time::{Duration, Time};
use jetwake::wire::{ConsumerAssignment, ConsumerChange, RaftGroup, StorageType, StreamAssignment};
use jetwake::{Event, Request};
use serde_json::json;

use crate::cluster::Cluster;
use crate::rig::{META, Servers, api, ok};

/// Fails if each consumer that comes or goes lets all others of its stream be looked at.
#[test]
fn a_consumer_comes_and_goes_whatever_others_there_are() {
    let mut servers = Servers::led(1);
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    let mut create = |name: &str| assert_eq!(servers.create_consumer("S", name, "")["name"], name);
    let alone = measure(|| create("first")).count_total;
    (0..300).for_each(|number| create(&format!("c{number}")));
    let last = measure(|| create("last")).count_total;
    assert!(last < alone + 300, "{last} allocations, and {alone} for the first one");
    let gone = measure(|| drop(servers.api("CONSUMER.DELETE.S.last", ""))).count_total;
    assert!(gone < alone + 300, "{gone} allocations for a removal, and {alone} for the first one");
}

/// A group on servers of these numbers.
fn on(name: &str, servers: std::ops::RangeInclusive<usize>, resizes: u64) -> RaftGroup {
    let peers = servers.map(|number| PeerId::from_name(&format!("n{number}"))).collect();
    RaftGroup { name: name.into(), peers, resizes, ..RaftGroup::default() }
}

/// The cost to the meta leader of moving this many consumers with their stream.
fn cost_of_following(consumers: usize) -> u64 {
    let (limits, mut random, mut index) = (Limits::default(), Random::new(1), Index::ZERO);
    let mut meta = Meta::new(PeerId::from_name("n1"), MetaConfig::default());
    let mut apply = |meta: &mut Meta, entry: Bytes, own: bool| {
        index = index.next();
        meta.apply(index, [entry].into_iter(), own, &limits).expect("it can be applied");
    };
    let stream = |group| {
        let mut stream = StreamAssignment { group, ..crate::stream("S", StorageType::File) };
        stream.config.num_replicas = 3;
        stream
    };
    apply(&mut meta, stream(on("S", 1..=3, 0)).encode_assign(), false);
    for number in 0..consumers {
        let name = format!("c{number}");
        let mut consumer =
            ConsumerAssignment { group: on(&name, 1..=3, 0), ..crate::consumer("S", &name) };
        consumer.config.durable_name = name;
        apply(&mut meta, consumer.encode_assign(), false);
    }
    meta.leadership_gained(Time::ZERO);
    assert_eq!(meta.next_to_follow(&mut random), None);
    apply(&mut meta, stream(on("S", 1..=6, 1)).encode_update(), false);
    let mut followed = 0;
    let cost = measure(|| {
        loop {
            let mut proposed = Vec::new();
            while let Some(decided) = meta.next_to_follow(&mut random) {
                proposed.push(decided.to_bytes());
                meta.follows(decided);
            }
            assert!(proposed.len() <= 256, "clients would wait behind all of them");
            followed += proposed.len();
            if proposed.is_empty() {
                break;
            }
            proposed.into_iter().for_each(|entry| apply(&mut meta, entry, true));
        }
        for number in 0..consumers {
            let name = format!("c{number}");
            let there =
                ConsumerAssignment { group: on(&name, 4..=6, 1), ..crate::consumer("S", &name) };
            apply(&mut meta, there.to_bytes(ConsumerChange::Resized), false);
            assert_eq!(meta.next_to_follow(&mut random), None);
        }
    });
    assert_eq!(followed, consumers);
    cost.count_total
}

/// Fails if all consumers are looked at for each that is proposed, or that has its servers.
#[test]
fn consumers_follow_their_stream_at_a_cost_of_their_number() {
    let (few, many) = (cost_of_following(50), cost_of_following(400));
    assert!(many < 12 * few, "{many} allocations for 400, and {few} for 50");
}

/// A nats-server leaves a stream on fewer servers than it is to have, where one was removed and no other is there.
///
/// Fails if its consumers are proposed again and again.
#[test]
fn a_consumer_that_cannot_follow_is_left_where_it_is() {
    let (limits, mut random) = (Limits::default(), Random::new(1));
    let mut meta = Meta::new(PeerId::from_name("n1"), MetaConfig::default());
    let mut stream =
        StreamAssignment { group: on("S", 1..=2, 0), ..crate::stream("S", StorageType::File) };
    stream.config.num_replicas = 3;
    let mut consumer = ConsumerAssignment { group: on("C", 0..=2, 0), ..crate::consumer("S", "d") };
    consumer.config.durable_name = "d".into();
    let entries = [stream.encode_assign(), consumer.encode_assign()];
    meta.apply(Index::new(1), entries.into_iter(), false, &limits).expect("it can be applied");
    meta.leadership_gained(Time::ZERO);
    assert_eq!(meta.next_to_follow(&mut random), None);
}

/// Fails if consumers that follow their stream use up what the meta group has for clients.
#[test]
fn clients_have_room_while_many_consumers_follow_their_stream() {
    let mut servers = Servers::led(2);
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    for number in 0..12 {
        servers.create_consumer("S", &format!("c{number}"), "");
    }
    servers.restart_within(&Limits { meta_requests: 4, ..Limits::default() });
    let leader = servers.meta_leader();
    servers.delay_meta(1 - leader);
    let grown =
        servers.ask(leader, META, api("STREAM.UPDATE.S", r#"{"name":"S","num_replicas":2}"#));
    let response = loop {
        servers.let_one_of_meta_arrive();
        if let Some(response) = servers.answer(grown) {
            break response;
        }
    };
    assert_eq!(response["config"]["num_replicas"], 2, "{response}");
    // The consumers are on their way to the other server now.
    let mut remove =
        |name| servers.ask(leader, META, api(&format!("CONSUMER.DELETE.S.{name}"), ""));
    let requests = ["c1", "c2", "c3", "c4"].map(&mut remove);
    let more = remove("c5");
    assert_eq!(requests.map(|request| servers.answer(request)), [const { None }; 4]);
    assert_eq!(servers.answer(more).expect("it is refused")["error"]["err_code"], 10023);
    servers.let_meta_arrive();
    assert!(
        requests.iter().all(|request| servers.answer(*request).expect("done")["success"] == true)
    );
}

/// Passes a request to the meta group of a single node, which must grant it without a delay.
fn call(cluster: &mut Cluster<()>, request: Request) {
    let id = cluster.ask(0, META, request);
    cluster.wait(Duration::ZERO);
    let answer = format!("{:?}", cluster.answers.remove(&id).expect("an answer"));
    assert!(!answer.contains("error") && cluster.answers.is_empty(), "{answer}");
}

/// Clients create and delete ordered consumers all the time, and each one is a group.
#[test]
fn deleted_streams_and_consumers_leave_no_memory_behind() {
    let kind = GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() });
    let mut cluster = Cluster::<()>::stopped(1, [("_meta_".into(), kind)]);
    let options = &mut cluster.servers[0].setup.options;
    (options.server, options.clients) = (Some(Default::default()), Some(Default::default()));
    cluster.now = Time::from_nanos(1 << 60);
    cluster.create_node(0);
    cluster.open_disk(0);
    cluster.handle(0, Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }));
    call(&mut cluster, Request::Observe { observer: false });
    let mut churn = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            let (stream, durable) = (format!("S{number}"), r#""config":{"durable_name":"c"}"#);
            for (subject, body) in [
                (format!("STREAM.CREATE.{stream}"), format!(r#"{{"name":"{stream}"}}"#)),
                (
                    format!("CONSUMER.CREATE.{stream}.c"),
                    format!(r#"{{"stream_name":"{stream}",{durable}}}"#),
                ),
                (format!("STREAM.DELETE.{stream}"), String::new()),
            ] {
                call(&mut cluster, api(&subject, &body));
            }
            cluster.now = cluster.now + Duration::from_secs(1);
        }
        call(&mut cluster, Request::Snapshot);
    };
    churn(1000..1150);
    let kept = measure(|| churn(1150..1300)).bytes_current;
    // Removals can make each shard's table of subscriptions grow once.
    assert!(kept < 1000 * cluster.servers[0].shards as i64, "300 groups left {kept} bytes");
    assert_eq!(cluster.node(0).groups().collect::<Vec<_>>(), [META]);
}

/// Three servers whose streams sleep. Each stream has a message, and this many consumers.
fn asleep(streams: usize, consumers: usize) -> Servers {
    let mut servers = Servers::serving_with(3, |config, _| config.timers = Timers::default());
    for stream in (0..streams).map(|number| format!("S{number}")) {
        servers.js_create(json!({"name": stream, "num_replicas": 3}));
        servers.wait(Duration::from_millis(1));
        ok(servers.publish(&stream, &stream, "x"));
        (0..consumers).for_each(|n| _ = servers.js_consumer(&stream, &format!("c{n}"), json!({})));
    }
    servers.wait(Duration::from_secs(10));
    servers
}

/// Fails if a part of the node does periodic work for each idle stream or consumer.
#[test]
fn idle_streams_and_consumers_cost_no_work() {
    let [few, many] = [asleep(1, 1), asleep(10, 3)]
        .map(|mut servers| measure(|| servers.wait(Duration::from_secs(60))).count_total);
    assert!(many < few + 40, "{many} allocations with 40 groups, and {few} with 2");
}

/// With a heartbeat of 1 ms, 50 streams exceed the node's rate of heartbeats four times.
#[test]
fn the_timers_of_very_many_streams_are_slower_and_a_failure_is_still_noticed() {
    let ms = Duration::from_millis;
    for (streams, beat) in [(1, 1), (50, 4)] {
        let mut servers = Servers::serving_with(3, |config, _| {
            let (election_min, election_max, lost_quorum) = (ms(40), ms(90), ms(100));
            config.timers = Timers {
                heartbeat: ms(1),
                election_min,
                election_max,
                lost_quorum,
                ..Timers::default()
            };
        });
        for stream in (0..streams).map(|number| format!("S{number}")) {
            servers.js_create(json!({"name": stream, "num_replicas": 3}));
        }
        servers.wait(ms(100));
        ok(servers.publish("S0", "S0", "x"));
        let leader = servers.stream_leader("S0").expect("a leader");
        let is_asleep = |_: &u32| {
            servers.wait(ms(1));
            servers.stream_info(leader, "S0")["jetwake"]["asleep"] == true
        };
        let awake = (1..100).find(is_asleep).expect("the stream falls asleep");
        assert!((3 * beat..=4 * beat).contains(&awake), "{awake} ms with {streams} streams");
        servers.stop(leader);
        servers.wait(ms(150));
        ok(servers.publish("S0", "S0", "x"));
    }
}

/// The mean heap of the nodes, once they share no bytes with a disk.
fn heap(mut servers: Servers) -> i64 {
    let nodes: Vec<_> = servers.servers.iter_mut().map(|server| server.node.take()).collect();
    drop(servers);
    -measure(|| drop(nodes)).bytes_current / 3
}

/// Fails if a sleeping stream keeps the records or the queues of its last burst.
#[test]
fn a_stream_frees_its_buffers_when_it_falls_asleep() {
    let [small, large] = [1, 10_000].map(|bytes| {
        let mut servers = asleep(1, 0);
        (0..20).for_each(|_| _ = ok(servers.publish("S0", "S0", &"x".repeat(bytes))));
        servers.wait(Duration::from_secs(10));
        heap(servers)
    });
    assert!(large < small + 20_000, "{large} bytes after large messages, and {small} after small");
}

/// The figures include the assignment in the meta group, and its record in that group's log.
#[test]
fn an_idle_stream_or_consumer_takes_little_memory() {
    const COUNT: usize = 50;
    let servers = asleep(1, 0);
    // Each worker has its own index of the assignments.
    let workers = match servers.servers[0].shards {
        1 => 0,
        count => count as i64,
    };
    let base = heap(servers);
    let each = |servers| (heap(servers) - base) / COUNT as i64;
    let (stream, consumer) = (each(asleep(1 + COUNT, 0)), each(asleep(1, COUNT)));
    println!("{stream} bytes for a stream, and {consumer} for a consumer");
    assert!(stream <= (16 + workers) * 1024 && consumer <= (12 + workers) * 1024);
}
