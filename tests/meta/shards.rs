//! Nodes with several shards. With `JETWAKE_THREADS`, the other tests run on such nodes too.

use jetwake::command::Command;
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::ids::ByteCount;
use jetwake::node::{Executor, Job};
use jetwake::options::{Quotas, Sharding};
use jetwake::time::Duration;
use jetwake::{Node, Setup};
use serde_json::json;

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok};

const SETTLE: Duration = Duration::from_secs(20);
/// With four shards, each has some of these streams.
const STREAMS: usize = 16;
const BEGIN: &str = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\n\r\n";
const COMMIT: &str =
    "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 2\r\nNats-Batch-Commit: 1\r\n\r\n";

fn restart(servers: &mut Servers, shards: &[usize]) {
    servers.servers.iter_mut().zip(shards).for_each(|(server, count)| server.shards = *count);
    servers.restart_as_they_are();
    servers.wait(SETTLE);
}

fn names() -> impl Iterator<Item = String> + Clone {
    (0..STREAMS).map(|at| format!("S{at}"))
}

fn messages(servers: &mut Servers, stream: &str) -> usize {
    ok(servers.js(&format!("STREAM.INFO.{stream}"), ""))["state"]["messages"].as_u64().unwrap()
        as usize
}

fn single() -> Servers {
    let mut servers = Servers::serving(1);
    restart(&mut servers, &[4]);
    names().for_each(|name| _ = servers.js_create(json!({ "name": name, "allow_atomic": true })));
    servers.listen("reply.>", "");
    servers
}

/// Passes a client's message to the node, which is not polled.
fn queue(servers: &mut Servers, subject: &str, header: &str, payload: &str) {
    let [subject, reply, header, payload] =
        [subject, &format!("reply.{subject}"), header, payload].map(|it| it.to_owned().into());
    let (now, message) = (servers.now, ClientMessage { subject, reply, header, payload });
    servers.node_mut(0).handle(now, Event::Client(ClientEvent::Message(message)));
}

fn burst(servers: &mut Servers, header: &str, bytes: usize) {
    names().for_each(|name| queue(servers, &name, header, &"x".repeat(bytes)));
}

/// Polls the node, and returns the number of responses without an error.
fn successes(servers: &mut Servers) -> usize {
    servers.handle(0, Event::DeadlineReached);
    servers.wait(Duration::from_secs(1));
    servers
        .received("reply.>")
        .iter()
        .filter(|it| it.payload.is_empty() || code(&json(it)).is_none())
        .count()
}

#[test]
fn streams_feed_each_other_whatever_the_shards_of_each_node_and_start() {
    for count in [1, 3] {
        let mut servers = Servers::serving(count);
        restart(&mut servers, &[4, 2, 3]);
        for name in names() {
            let republish = json!({ "src": name, "dest": "REPUBLISHED" });
            servers
                .js_create(json!({ "name": name, "num_replicas": count, "republish": republish }));
            servers.js_consumer(
                &name,
                "C",
                json!({ "deliver_subject": "DELIVERED", "ack_policy": "none" }),
            );
        }
        let sources = Vec::from_iter(names().map(|name| json!({ "name": name })));
        servers.js_create(json!({ "name": "SOURCED", "sources": sources }));
        servers.js_create(json!({ "name": "REPUBLISHED" }));
        servers.js_create(json!({ "name": "DELIVERED" }));
        for (round, shards) in (1..).zip([[4, 2, 3], [1, 4, 7], [3, 1, 2]]) {
            restart(&mut servers, &shards);
            names().for_each(|name| assert_eq!(servers.js_publish(&name, "x")["seq"], round));
            servers.wait(SETTLE);
            let copies =
                ["SOURCED", "REPUBLISHED", "DELIVERED"].map(|it| messages(&mut servers, it));
            assert_eq!(copies, [round * STREAMS; 3], "{shards:?}");
        }
        ok(servers.js("ACCOUNT.PURGE.$G", ""));
        servers.wait(SETTLE);
        assert_eq!(servers.js("INFO", "")["storage"], 0);
        assert_eq!(servers.complaints, [""; 0]);
    }
}

/// Runs each job on a thread, and returns them in reverse. It notes the size of the largest round.
struct Reversed(usize);

impl Executor for Reversed {
    fn run(&mut self, jobs: &mut Vec<Job>) {
        self.0 = self.0.max(jobs.len());
        jobs.reverse();
        std::thread::scope(|scope| jobs.iter_mut().for_each(|job| _ = scope.spawn(|| job.run())));
    }
}

#[test]
fn threads_change_no_command() {
    let (mut plain, mut threaded, mut executor) = (single(), single(), Reversed(0));
    [&mut plain, &mut threaded].into_iter().for_each(|servers| burst(servers, "", 1000));
    let expected = Vec::from_iter(std::iter::from_fn(|| plain.node_mut(0).poll()));
    assert!(expected.iter().filter(|it| matches!(it, Command::Write { .. })).count() >= STREAMS);
    let found =
        Vec::from_iter(std::iter::from_fn(|| threaded.node_mut(0).poll_with(&mut executor)));
    assert!(found == expected);
    assert_eq!(executor.0, 4);
}

#[test]
fn the_shards_of_one_round_do_not_each_use_the_rest_of_a_quota() {
    for is_batch in [false, true] {
        let (mut servers, mut quotas) = (single(), Quotas::default());
        quotas.accounts.entry("$G".into()).or_default().files.total = Some(500_000);
        servers.handle(0, Event::Client(ClientEvent::Quotas(quotas.into())));
        burst(&mut servers, if is_batch { BEGIN } else { "" }, 100_000);
        if is_batch {
            assert_eq!(successes(&mut servers), STREAMS);
            burst(&mut servers, COMMIT, 0);
        }
        assert_eq!(successes(&mut servers), 4);
    }
}

#[test]
fn the_open_batches_and_the_backlog_of_all_shards_add_up() {
    let mut servers = single();
    servers.servers[0].config.limits.node_batches = 5;
    restart(&mut servers, &[4]);
    burst(&mut servers, BEGIN, 0);
    assert_eq!(successes(&mut servers), 5);
    burst(&mut servers, "", 10_000);
    while servers.node_mut(0).poll().is_some() {}
    assert!(servers.node(0).client_backlog() > 10_000 * STREAMS as u64);
}

#[test]
fn changes_of_streams_in_different_shards_keep_their_order() {
    let mut servers = single();
    for name in names() {
        let config = json!({ "name": format!("NEW{name}"), "subjects": [name] });
        queue(&mut servers, &format!("$JS.API.STREAM.DELETE.{name}"), "", "");
        queue(&mut servers, &format!("$JS.API.STREAM.CREATE.NEW{name}"), "", &config.to_string());
    }
    assert_eq!(successes(&mut servers), 2 * STREAMS);
}

const STORAGE_LIMITS: [&str; 3] = ["stored_bytes", "max_file_store", "account_bytes"];

/// A server on which one of the storage limits is 5,000 bytes.
fn limited(limit: &str, shards: usize) -> Servers {
    let mut servers = single();
    let (server, bytes) = (&mut servers.servers[0], ByteCount::new(5000));
    match limit {
        "stored_bytes" => server.config.limits.stored_bytes = bytes,
        "account_bytes" => server.config.limits.account_bytes = bytes,
        _ => server.setup.options.server.get_or_insert_default().disk = bytes,
    }
    restart(&mut servers, &[shards]);
    servers
}

#[test]
fn a_storage_limit_counts_the_streams_of_all_shards() {
    for limit in ["stored_bytes", "max_file_store"] {
        let mut servers = limited(limit, 4);
        let codes = names().map(|name| code(&servers.js_publish(&name, &"x".repeat(1000))));
        assert_eq!(codes.filter(Option::is_none).count(), 5, "{limit}");
        assert_eq!(servers.node(0).reached_storage_limit(), Some(limit));
    }
}

#[test]
fn a_storage_limit_counts_the_publishes_in_flight() {
    for (shards, streams) in [(1, 1), (1, STREAMS), (4, STREAMS)] {
        let stored = STORAGE_LIMITS.map(|limit| {
            let mut servers = limited(limit, shards);
            [(); 2].map(|()| {
                names().for_each(|name| _ = ok(servers.js(&format!("STREAM.PURGE.{name}"), "")));
                for name in names().take(streams).cycle().take(STREAMS) {
                    queue(&mut servers, &name, "", &"x".repeat(1000));
                }
                successes(&mut servers)
            })
        });
        // The last message may cross a server's limit, but not an account's.
        assert_eq!(stored, [[5; 2], [5; 2], [4; 2]], "{shards} shards, {streams} streams");
    }
}

#[test]
fn publishes_in_flight_that_evict_others_take_no_room() {
    const ROLLUP: &str = "NATS/1.0\r\nNats-Rollup: sub\r\n\r\n";
    for (key, value, header) in [
        ("max_bytes", json!(2000), ""),
        ("max_msgs", json!(10), ""),
        ("max_msgs_per_subject", json!(1), ""),
        ("allow_rollup_hdrs", json!(true), ROLLUP),
        ("retention", json!("interest"), ""),
    ] {
        for (limit, shards) in STORAGE_LIMITS.into_iter().flat_map(|it| [(it, 1), (it, 4)]) {
            let mut servers = limited(limit, shards);
            servers.js_create(json!({ "name": "K", "subjects": ["K.*"], key: value }));
            for round in 1..=2 {
                for (at, neighbour) in names().enumerate() {
                    for key in 0..10 {
                        queue(&mut servers, &format!("K.{key}"), header, &format!("{at:200}"));
                    }
                    queue(&mut servers, &neighbour, "", "");
                }
                assert_eq!(successes(&mut servers), 11 * STREAMS, "{key}, {limit}, round {round}");
            }
        }
    }
}

#[test]
fn small_publishes_in_flight_do_not_hide_large_ones() {
    for (key, value) in [("max_msgs", STREAMS), ("max_msgs_per_subject", 1)] {
        let stored = STORAGE_LIMITS.map(|limit| {
            let mut servers = limited(limit, 1);
            servers.js_create(json!({ "name": "K", "subjects": ["K.*"], key: value }));
            (0..500).for_each(|_| queue(&mut servers, "K.small", "", ""));
            names().for_each(|it| queue(&mut servers, &format!("K.{it}"), "", &"x".repeat(1000)));
            successes(&mut servers) - 500
        });
        assert!(stored.iter().all(|it| (4..=5).contains(it)), "{key}: {stored:?}");
    }
}

#[test]
fn streams_that_evict_small_messages_do_not_each_take_the_same_room() {
    for key in ["max_msgs", "max_msgs_per_subject"] {
        for (limit, is_applied) in
            STORAGE_LIMITS.into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let (mut servers, streams) = (limited(limit, 1), names().take(6));
            for name in streams.clone() {
                ok(servers.js_configure("UPDATE", &json!({ "name": name, key: 4 })));
            }
            let send = |servers: &mut Servers, sizes: [usize; 4]| {
                for size in sizes {
                    streams.clone().for_each(|name| queue(servers, &name, "", &"x".repeat(size)));
                }
            };
            send(&mut servers, [if is_applied { 400 } else { 0 }, 0, 0, 0]);
            if is_applied {
                successes(&mut servers);
            }
            send(&mut servers, [400; 4]);
            successes(&mut servers);
            let bytes = servers.js("INFO", "")["storage"].as_u64().unwrap();
            assert!((4500..5500).contains(&bytes), "{key}, {limit}, {is_applied}: {bytes}");
        }
    }
}

/// Queues an atomic batch whose messages take turns on so many subjects of `K`.
fn queue_batch(servers: &mut Servers, subjects: usize, sizes: &[usize]) {
    for (number, size) in (1..).zip(sizes) {
        let (header, old) = if number == sizes.len() { (COMMIT, ": 2") } else { (BEGIN, ": 1") };
        let header = header.replace(old, &format!(": {number}"));
        queue(servers, &format!("K.{}", number % subjects), &header, &"x".repeat(*size));
    }
}

#[test]
fn an_atomic_batch_needs_room_only_for_what_stays() {
    let batch = |servers: &mut Servers, sizes: &[usize]| {
        queue_batch(servers, 10, sizes);
        successes(servers) == sizes.len()
    };
    for (key, value) in [("max_msgs", 10), ("max_msgs_per_subject", 1)] {
        for limit in STORAGE_LIMITS {
            let mut servers = limited(limit, 1);
            servers.js_create(
                json!({ "name": "K", "subjects": ["K.*"], "allow_atomic": true, key: value }),
            );
            let skewed = [&[0; 200][..], &[1000; 10]].concat();
            let stored = [&skewed[..], &[300; 10], &[300; 30]].map(|it| batch(&mut servers, it));
            assert_eq!(stored, [false, true, true], "{key}, {limit}");
        }
    }
}

#[test]
fn an_atomic_batch_gains_the_room_of_exactly_the_messages_that_it_evicts() {
    let large_first = [&[2000][..], &[0; 9]].concat();
    let small_first = [&[0][..], &[350; 9]].concat();
    for keys in
        [&["max_msgs_per_subject"][..], &["max_msgs"], &["max_msgs", "max_msgs_per_subject"]]
    {
        for (old, is_applied, size, fits) in [
            (&large_first[..], true, 1000, false),
            (&small_first, true, 300, true),
            (&[0; 10], false, 1000, false),
        ] {
            for limit in STORAGE_LIMITS {
                let mut servers = limited(limit, 1);
                let mut config = json!({ "name": "K", "subjects": ["K.*"], "allow_atomic": true });
                keys.iter().for_each(|key| config[key] = json!(10));
                servers.js_create(config);
                old.iter().for_each(|size| queue(&mut servers, "K.0", "", &"x".repeat(*size)));
                let applied = if is_applied { successes(&mut servers) } else { 0 };
                queue_batch(&mut servers, 1, &[size; 10]);
                let all = applied + successes(&mut servers);
                assert_eq!(all, 19 + usize::from(fits), "{keys:?}, {old:?}, {limit}");
            }
        }
    }
}

#[test]
fn small_copies_in_flight_do_not_hide_large_ones() {
    let origin = json!({ "name": "O" });
    for (key, value) in [("mirror", origin.clone()), ("sources", json!([origin]))] {
        let mut servers = limited("max_file_store", 1);
        servers.js_create(json!({ "name": "O", "storage": "memory" }));
        for size in [[0; 20], [1000; 20]].concat() {
            ok(servers.js_publish("O", &"x".repeat(size)));
        }
        servers.js_create(json!({ "name": "K", "max_msgs": 20, key: value }));
        servers.wait(SETTLE);
        let bytes = servers.js("STREAM.INFO.K", "")["state"]["bytes"].as_u64().unwrap();
        assert!((5000..6200).contains(&bytes), "{key}: {bytes}");
        servers.js_configure("UPDATE", &json!({ "name": "K", "max_msgs": 2, key: value }));
        servers.wait(SETTLE);
        assert_eq!(servers.js("STREAM.INFO.K", "")["state"]["last_seq"], 40, "{key}");
    }
}

#[test]
fn few_publishes_wait_for_another_stream_and_only_for_a_second() {
    let mut servers = limited("max_file_store", 1);
    servers.servers[0].config.limits.publishes_in_flight = 8;
    restart(&mut servers, &[1]);
    servers.with_slow_disk(0, |servers| {
        queue(servers, "S0", "", &"x".repeat(5000));
        (0..10).for_each(|_| queue(servers, "S1", "", ""));
        servers.handle(0, Event::DeadlineReached);
        for (millis, refused) in [(900, 2), (200, 8)] {
            servers.wait(Duration::from_millis(millis));
            let codes =
                Vec::from_iter(servers.received("reply.>").iter().map(|it| code(&json(it))));
            assert_eq!(codes, vec![Some(10023); refused]);
        }
    });
    assert_eq!(successes(&mut servers), 1);
}

#[test]
fn overwrites_in_flight_leave_all_room_to_other_streams() {
    for limit in STORAGE_LIMITS {
        let mut servers = limited(limit, 1);
        servers.js_create(json!({ "name": "K", "max_msgs_per_subject": 1 }));
        (0..50).for_each(|_| queue(&mut servers, "K", "", &"x".repeat(200)));
        queue(&mut servers, "S0", BEGIN, &"x".repeat(4000));
        queue(&mut servers, "S0", COMMIT, "");
        queue(&mut servers, "K", "", &"x".repeat(100));
        assert_eq!(successes(&mut servers), 53, "{limit}");
    }
}

#[test]
fn an_invalid_division_is_refused() {
    let servers = single();
    let (now, mut setup) = (servers.now, Setup::default());
    for count in [0, Sharding::MAX + 1] {
        setup.sharding.count = count;
        let error = Node::start(now, servers.servers[0].config.clone(), &setup).unwrap_err();
        assert_eq!(error.field, "sharding.count");
    }
}
