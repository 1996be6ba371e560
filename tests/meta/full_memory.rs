//! Servers whose data has reached the memory budget.

use jetwake::Event;
use jetwake::ids::ByteCount;
use jetwake::internals::health::Checkup;
use jetwake::ledger::Part;
use jetwake::status::MemoryUse;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::{Servers, nats, ok};

const MIB: u64 = 1 << 20;
/// Three quarters of it are for data.
const BUDGET: u64 = 16 * MIB;
const SECOND: Duration = Duration::from_secs(1);

fn with_budget(count: usize) -> Servers {
    let mut servers = Servers::serving(count);
    for server in &mut servers.servers {
        server.setup.memory_budget = Some(ByteCount::new(BUDGET));
    }
    servers.restart_as_they_are();
    servers
}

/// Lets other data take this much of a server's memory.
fn occupy(servers: &mut Servers, at: usize, bytes: u64) {
    servers.handle(at, Event::Holds(Part::Connections, ByteCount::new(bytes)));
    servers.wait(SECOND * 3);
}

#[track_caller]
fn assert_names_budget(response: &Value) {
    let description = response["error"]["description"].as_str().unwrap_or_default();
    assert!(description.contains("max_memory"), "{response}");
}

fn publish(servers: &mut Servers, subject: &str, fields: &str, size: usize) -> Value {
    let header =
        if fields.is_empty() { String::new() } else { format!("NATS/1.0\r\n{fields}\r\n\r\n") };
    nats::json(&servers.request(subject, &header, &"x".repeat(size)).unwrap())
}

/// Repeats a request until it is refused. Returns the number that have succeeded.
#[track_caller]
fn until_refused(max: u64, mut request: impl FnMut(u64) -> Value) -> u64 {
    for number in 0..max {
        let response = request(number);
        if !response["error"].is_null() {
            assert_names_budget(&response);
            return number;
        }
    }
    panic!("none of {max} requests was refused");
}

#[test]
fn each_kind_of_data_keeps_its_floor_and_is_then_refused_until_there_is_room() {
    type Grow = fn(&mut Servers, u64) -> Value;
    let rows: [(Part, Grow); 5] = [
        (Part::Streams, |servers, number| {
            servers.js(
                &format!("STREAM.CREATE.N{number}"),
                &json!({ "name": format!("N{number}") }).to_string(),
            )
        }),
        (Part::Consumers, |servers, number| {
            let request =
                json!({ "stream_name": "F", "config": { "durable_name": format!("C{number}") } });
            servers.js(&format!("CONSUMER.CREATE.F.C{number}"), &request.to_string())
        }),
        (Part::Messages, |servers, _| publish(servers, "M", "", 10_000)),
        (Part::Subjects, |servers, number| publish(servers, &format!("F.{number:0>2000}"), "", 1)),
        (Part::Schedules, |servers, number| {
            let fields = "Nats-Schedule: @at 2040-01-01T00:00:00Z\r\nNats-Schedule-Target: F.due";
            publish(servers, &format!("F.{number}"), fields, 1)
        }),
    ];
    for (part, grow) in rows {
        let mut servers = with_budget(1);
        servers.js_create(json!({ "name": "F", "subjects": ["F.>"], "allow_msg_schedules": true }));
        servers.js_create(json!({ "name": "M", "storage": "memory" }));
        ok(publish(&mut servers, "F.known", "", 1));
        occupy(&mut servers, 0, BUDGET);
        let count = until_refused(5000, |number| grow(&mut servers, number));
        let held = MemoryUse::of(servers.node(0)).ledger.held()[part];
        assert!(
            (MIB * 9 / 10..MIB * 5 / 4).contains(&held),
            "{part:?}: {held} bytes after {count}"
        );
        assert!(Checkup::without_groups(servers.node(0)).problems[0].contains("max_memory"));
        ok(publish(&mut servers, "F.known", "", 1));
        occupy(&mut servers, 0, 0);
        ok(grow(&mut servers, count));
    }
}

#[test]
fn a_server_that_starts_above_its_budget_serves_and_takes_all_that_frees_memory() {
    let mut servers = Servers::serving(1);
    let config = json!({ "name": "K", "subjects": ["K.>"], "max_msgs_per_subject": 1, "allow_rollup_hdrs": true });
    servers.js_create(config);
    let key = |number: u64| format!("K.{number:0>2000}");
    (0..1000).for_each(|number| _ = ok(publish(&mut servers, &key(number), "", 1)));
    servers.servers[0].setup.memory_budget = Some(ByteCount::new(MIB));
    servers.restart_as_they_are();
    servers.await_stream_leader("K");

    assert_names_budget(&publish(&mut servers, "K.new", "", 1));
    ok(publish(&mut servers, &key(1), "", 1));
    ok(publish(&mut servers, &key(2), "Nats-Rollup: sub", 0));
    servers.js_consumer("K", "C", json!({}));
    let delivery = servers.request("$JS.API.CONSUMER.MSG.NEXT.K.C", "", "1").unwrap();
    servers.request(str::from_utf8(&delivery.reply).unwrap(), "", "+ACK").unwrap();
    ok(servers.js("STREAM.MSG.DELETE.K", r#"{"seq":5}"#));
    assert_eq!(ok(servers.js("STREAM.PURGE.K", ""))["purged"], 999);
    ok(publish(&mut servers, "K.new", "", 1));
}

#[test]
fn a_consumer_pauses_while_its_pending_acks_have_no_room() {
    let mut servers = with_budget(1);
    servers.js_create(json!({ "name": "S" }));
    (0..20_000).for_each(|_| _ = servers.client_queue("S", "", "", "x"));
    servers.js_consumer("S", "C", json!({ "ack_policy": "all", "max_ack_pending": -1 }));
    occupy(&mut servers, 0, BUDGET);
    servers.listen("in", "");
    servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "in", "", "20000");
    servers.wait(SECOND);
    let first = servers.received("in");
    assert!((5000..19_000).contains(&first.len()), "{}", first.len());
    servers.client_send(str::from_utf8(&first.last().unwrap().reply).unwrap(), "", "", "+ACK");
    servers.wait(SECOND);
    assert_eq!(first.len() + servers.received("in").len(), 20_000);
}

#[test]
fn a_stream_that_discards_old_messages_is_created_only_if_it_can_reach_its_size() {
    let ring = |name: &str, max_bytes: u64| json!({ "name": name, "storage": "memory", "max_bytes": max_bytes });
    let mut servers = with_budget(1);
    assert_names_budget(&servers.js("STREAM.CREATE.R", &ring("R", 6 * MIB).to_string()));
    servers.js_create(ring("R", 4 * MIB));
    assert_names_budget(&servers.js("STREAM.UPDATE.R", &ring("R", 6 * MIB).to_string()));
    assert_names_budget(&servers.js("STREAM.CREATE.T", &ring("T", 2 * MIB).to_string()));
    ok(servers.js("STREAM.DELETE.R", ""));

    // Creations that the server has not yet reported count too, beside its other data.
    occupy(&mut servers, 0, 5 * MIB);
    servers.listen("created", "");
    for name in ["A", "B"] {
        servers.client_queue(
            &format!("$JS.API.STREAM.CREATE.{name}"),
            "created",
            "",
            &ring(name, 2 * MIB).to_string(),
        );
    }
    servers.wait(SECOND);
    let created =
        servers.received("created").iter().filter(|it| nats::json(it)["error"].is_null()).count();
    assert_eq!(created, 1);
    ok(servers.js("STREAM.DELETE.A", ""));
    occupy(&mut servers, 0, 0);
    servers.js_create(ring("R", 4 * MIB));

    // Another stream cannot take what is reserved.
    servers.js_create(json!({ "name": "M", "storage": "memory" }));
    let others = until_refused(1000, |_| publish(&mut servers, "M", "", 100_000));
    assert!((30..40).contains(&others), "{others}");
    let payload = "x".repeat(100);
    for _ in 0..50 {
        (0..999).for_each(|_| _ = servers.client_queue("R", "", "", &payload));
        ok(publish(&mut servers, "R", "", 100));
    }
    let state = ok(servers.js("STREAM.INFO.R", ""))["state"].take();
    assert_eq!((&state["messages"], &state["last_seq"]), (&json!(4 * MIB / 117), &json!(50_000)));
}

#[test]
fn a_reservation_from_a_larger_budget_neither_blocks_others_nor_exceeds_the_budget() {
    let mut servers = Servers::serving(1);
    servers.js_create(json!({ "name": "R", "storage": "memory", "max_bytes": 100 * MIB }));
    servers.js_create(json!({ "name": "M", "storage": "memory" }));
    servers.servers[0].setup.memory_budget = Some(ByteCount::new(BUDGET));
    servers.restart_as_they_are();
    ["R", "M"].into_iter().for_each(|name| _ = servers.await_stream_leader(name));
    (0..50).for_each(|_| _ = ok(publish(&mut servers, "M", "", 100_000)));
    let stored = until_refused(200, |_| publish(&mut servers, "R", "", 100_000));
    assert!((70..80).contains(&stored), "{stored}");
}

#[test]
fn a_full_follower_falls_behind_and_the_leader_refuses_once_no_quorum_has_room() {
    for full in [1, 2] {
        let mut servers = with_budget(3);
        servers.js_create(json!({ "name": "M", "storage": "memory", "num_replicas": 3 }));
        let (leader, _) = servers.await_stream_leader("M");
        let followers = servers.others(leader);
        followers[..full].iter().for_each(|at| occupy(&mut servers, *at, 10 * MIB));
        let stored = until_refused(200, |_| publish(&mut servers, "M", "", 100_000));
        servers.wait(SECOND * 10);
        let (node, group) = (servers.node(followers[0]), servers.group(followers[0], "M").unwrap());
        assert!(MemoryUse::of(node).streams.get() < 5 * MIB, "{:?}", MemoryUse::of(node));
        assert_eq!(node.reached_storage_limit(), Some("max_memory"));
        let is_current = node.health(group, servers.now).unwrap().is_healthy();
        assert_eq!((stored > 100, is_current), (full == 1, full == 2), "{stored}");

        ok(servers.js("STREAM.PURGE.M", ""));
        servers.wait(SECOND * 30);
        ok(publish(&mut servers, "M", "", 100_000));
        servers.wait_for("all replicas", |servers| servers.is_replicated("M", 3, 1));
    }
}

#[test]
fn a_purge_commits_with_a_follower_that_is_full_and_far_behind() {
    let mut servers = with_budget(3);
    servers.js_create(json!({ "name": "M", "storage": "memory", "num_replicas": 3 }));
    let (leader, _) = servers.await_stream_leader("M");
    let [full, other] = servers.others(leader)[..] else { panic!("two followers") };
    occupy(&mut servers, full, BUDGET);
    (0..20).for_each(|_| _ = ok(publish(&mut servers, "M", "", 100_000)));
    servers.stop(other);
    servers.client_send("$JS.API.STREAM.PURGE.M", "purged", "", "");
    servers.wait_for("the purge", |servers| servers.stored(leader, "M") == Some(0));
}

#[test]
fn a_full_bucket_with_a_history_takes_the_deletion_of_a_key() {
    let mut servers = with_budget(1);
    servers.js_create(
        json!({ "name": "K", "subjects": ["K.>"], "storage": "memory", "max_msgs_per_subject": 5 }),
    );
    until_refused(200, |number| publish(&mut servers, &format!("K.{number}"), "", 100_000));
    ok(publish(&mut servers, "K.0", "KV-Operation: DEL", 0));
    assert_names_budget(&publish(&mut servers, "K.0", "KV-Operation: DEL", 100_000));
}

#[test]
fn a_follower_without_room_stops_new_subjects_and_schedules_until_it_has_room_or_is_down() {
    for fields in ["", "Nats-TTL: 1h"] {
        let mut servers = with_budget(3);
        servers.js_create(
            json!({ "name": "S", "subjects": ["s.>"], "num_replicas": 3, "allow_msg_ttl": true }),
        );
        let follower = servers.follower("S");
        let grow = |servers: &mut Servers, number: u64| match fields {
            "" => publish(servers, &format!("s.{number}.{}", "x".repeat(900)), "", 1),
            _ => publish(servers, "s.known", fields, 1),
        };
        ok(publish(&mut servers, "s.known", "", 1));
        occupy(&mut servers, follower, BUDGET);
        let count = until_refused(100_000, |number| grow(&mut servers, number));
        ok(publish(&mut servers, "s.known", "", 1));
        servers.wait(SECOND * 60);
        assert_names_budget(&grow(&mut servers, count));

        occupy(&mut servers, follower, 0);
        ok(grow(&mut servers, count));
        occupy(&mut servers, follower, BUDGET);
        until_refused(3, |number| grow(&mut servers, count + 1 + number));
        servers.stop(follower);
        servers.wait(SECOND * 10);
        ok(grow(&mut servers, count + 10));
    }
}

#[test]
fn a_catchup_waits_while_its_subjects_have_no_room() {
    let mut servers = with_budget(3);
    servers.js_create(json!({ "name": "S", "subjects": ["s.>"], "num_replicas": 3 }));
    servers.js_create(json!({ "name": "T", "num_replicas": 3 }));
    let small = servers.follower("S");
    servers.stop(small);
    for stream in ["S", "T"] {
        servers.await_stream_leader(stream);
    }
    (0..3000)
        .for_each(|number| _ = ok(publish(&mut servers, &format!("s.{number:0>2000}"), "", 1)));
    ok(publish(&mut servers, "T", "", 1));
    for stream in ["S", "T"] {
        servers.ask_stream(stream, jetwake::event::Request::Snapshot);
    }
    servers.servers[small].setup.memory_budget = Some(ByteCount::new(MIB));
    servers.start(small);
    servers.wait(SECOND * 30);
    let node = servers.node(small);
    let held = MemoryUse::of(node).ledger.held()[Part::Subjects];
    assert!(held < 4 * MIB, "{held}");
    let health = node.health(servers.group(small, "S").unwrap(), servers.now).unwrap();
    assert!(health.to_string().contains("max_memory"), "{health}");
    assert!(servers.is_replicated("T", 3, 1), "a stream with few subjects goes on");

    ok(servers.js("STREAM.PURGE.S", ""));
    servers.wait(SECOND * 30);
    ok(publish(&mut servers, "s.new", "", 1));
    servers.wait_for("all replicas", |servers| servers.is_replicated("S", 3, 1));
}

#[test]
fn a_full_stream_still_answers_a_repetition() {
    let mut servers = with_budget(1);
    servers.js_create(json!({ "name": "S", "storage": "memory" }));
    ok(publish(&mut servers, "S", "Nats-Msg-Id: a", 1));
    until_refused(1000, |_| publish(&mut servers, "S", "", 100_000));
    assert_eq!(publish(&mut servers, "S", "Nats-Msg-Id: a", 100_000)["duplicate"], true);
}
