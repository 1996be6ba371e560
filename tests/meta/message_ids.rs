//! A message id is known for its whole duplicate window. A stream without room for one refuses its publish.

use jetwake::ids::{ByteCount, GroupName};
use jetwake::ledger::Part;
use jetwake::status::MemoryUse;
use jetwake::time::Duration;
use jetwake::{Event, Request};
use serde_json::{Value, json};

use crate::rig::{Servers, code, nats, ok};

const HOUR: Duration = Duration::from_hours(1);

fn publish_with(servers: &mut Servers, fields: &str) -> Value {
    nats::json(&servers.request("S", &format!("NATS/1.0\r\n{fields}\r\n\r\n"), "x").unwrap())
}

fn publish(servers: &mut Servers, id: &str) -> Value {
    publish_with(servers, &format!("Nats-Msg-Id: {id}"))
}

fn create(servers: &mut Servers, mut config: Value) {
    (config["name"], config["duplicate_window"]) = ("S".into(), (HOUR.as_nanos() as u64).into());
    config["num_replicas"] = servers.count().into();
    servers.js_create(config);
}

fn snapshot_all(servers: &mut Servers) {
    for at in 0..servers.count() {
        servers.ask(at, servers.group(at, "S").unwrap(), Request::Snapshot);
    }
}

/// Replaces each replica in turn by a copy from the others.
fn replace_each(servers: &mut Servers) {
    for at in 0..3 {
        servers.stop(at);
        servers.lose_disk(at);
        servers.start(at);
        servers.wait(Duration::from_secs(40));
    }
}

fn restart_in_turn(servers: &mut Servers) {
    for at in 0..3 {
        servers.restart_each([at]);
        servers.wait(Duration::from_secs(20));
    }
}

#[test]
fn the_ids_of_removed_messages_survive_restarts_and_catchups() {
    struct Case {
        servers: usize,
        storage: &'static str,
        fault: fn(&mut Servers),
    }
    for (row, Case { servers: count, storage, fault }) in [
        Case { servers: 1, storage: "file", fault: Servers::restart },
        Case { servers: 3, storage: "file", fault: Servers::restart },
        Case { servers: 3, storage: "file", fault: replace_each },
        Case { servers: 3, storage: "memory", fault: restart_in_turn },
    ]
    .into_iter()
    .enumerate()
    {
        let mut servers = Servers::serving(count);
        create(&mut servers, json!({ "storage": storage, "max_msgs": 1 }));
        // One message goes before the snapshot, one after it, and one is only in the log.
        for id in ["before", "across", "after", "kept"] {
            ok(publish(&mut servers, id));
            if id == "across" {
                snapshot_all(&mut servers);
            }
        }
        fault(&mut servers);
        servers.await_stream_leader("S");
        for (id, sequence) in ["before", "across", "after", "kept"].into_iter().zip(1..) {
            let expected = json!({ "stream": "S", "seq": sequence, "duplicate": true });
            assert_eq!(publish(&mut servers, id), expected, "row {row}");
        }
    }
}

#[test]
fn a_start_recalls_no_id_of_a_message_that_the_log_has_but_the_stream_rejected() {
    let mut servers = Servers::serving(3);
    create(&mut servers, json!({ "max_msgs": 1, "allow_atomic": true }));
    ok(publish(&mut servers, "a"));
    let rejected = publish_with(&mut servers, "Nats-Msg-Id: b\r\nNats-Expected-Last-Msg-Id: z");
    assert_eq!(code(&rejected), Some(10070));
    ok(publish_with(&mut servers, "Nats-Msg-Id: c\r\nNats-Expected-Last-Msg-Id: a"));
    let batch = "Nats-Batch-Id: one\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1";
    ok(publish_with(&mut servers, &format!("Nats-Msg-Id: d\r\n{batch}")));
    ok(publish(&mut servers, "e"));
    servers.restart();
    servers.await_stream_leader("S");
    let responses = ["a", "b", "c", "d"].map(|id| publish(&mut servers, id));
    let seen = responses.map(|response| (response["seq"].as_u64(), response["duplicate"] == true));
    assert_eq!(seen, [(Some(1), true), (Some(5), false), (Some(2), true), (Some(3), true)]);
}

/// Publishes messages with these ids, and without waiting for each.
fn publish_many(servers: &mut Servers, ids: std::ops::Range<u64>) {
    for id in ids {
        servers.client_queue("S", "", &format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"), "x");
        if id % 500 == 499 {
            servers.run();
        }
    }
}

#[test]
fn a_stream_without_room_on_any_replica_refuses_new_ids_and_knows_the_old_ones() {
    let limits: [fn(&mut Servers, usize); 2] = [
        |servers, at| servers.servers[at].config.limits.dedupe_ids = 1000,
        |servers, at| servers.servers[at].setup.memory_budget = Some(ByteCount::new(2 << 20)),
    ];
    for (row, (limit, count)) in limits.iter().flat_map(|it| [(it, 1), (it, 3)]).enumerate() {
        let mut servers = Servers::serving(count);
        let short = count - 1;
        limit(&mut servers, short);
        servers.restart_as_they_are();
        create(&mut servers, json!({ "max_msgs": 1 }));
        if count > 1 && servers.stream_leader("S") == Some(short) {
            ok(servers.js("STREAM.LEADER.STEPDOWN.S", ""));
            servers.wait(Duration::from_secs(5));
        }
        publish_many(&mut servers, 0..40_000);
        assert_eq!(publish(&mut servers, "0")["duplicate"], true, "row {row}");
        let refusal = publish(&mut servers, "new");
        assert!(refusal.to_string().contains("no room for more ids"), "row {row}: {refusal}");
        ok(publish_with(&mut servers, "No-Id: x"));

        // Another stream is not held up.
        servers.js_create(json!({ "name": "T", "num_replicas": count }));
        let other = servers.request("T", "NATS/1.0\r\nNats-Msg-Id: 0\r\n\r\n", "x").unwrap();
        ok(nats::json(&other));

        servers.wait(HOUR + Duration::from_secs(5));
        servers.handle(short, Event::DeadlineReached);
        let held = MemoryUse::of(servers.node(short)).ledger.held()[Part::Ids];
        assert!(held < 2048, "row {row}: {held}");
        assert_eq!(ok(publish(&mut servers, "0"))["duplicate"], Value::Null, "row {row}");
    }
}

#[test]
fn restarts_and_catchups_carry_more_ids_than_fit_into_one_message() {
    type Fault = fn(&mut Servers);
    let faults: [(&str, Fault); 3] =
        [("file", Servers::restart), ("file", replace_each), ("memory", restart_in_turn)];
    for (row, (storage, fault)) in faults.into_iter().enumerate() {
        let mut servers = Servers::serving(3);
        for server in &mut servers.servers {
            server.config.limits.snapshot = ByteCount::new(100_000);
        }
        servers.restart_as_they_are();
        create(&mut servers, json!({ "storage": storage, "max_msgs": 1 }));
        publish_many(&mut servers, 0..20_000);
        snapshot_all(&mut servers);
        fault(&mut servers);
        servers.await_stream_leader("S");
        for id in [0, 9_999, 19_999] {
            let expected = json!({ "stream": "S", "seq": id + 1, "duplicate": true });
            assert_eq!(publish(&mut servers, &id.to_string()), expected, "row {row}");
        }
    }
}

#[test]
fn every_replica_knows_the_id_of_a_message_that_an_interest_stream_has_skipped() {
    let step_down: fn(&mut Servers) = |servers| {
        ok(servers.js("STREAM.LEADER.STEPDOWN.S", ""));
        servers.wait(Duration::from_secs(5));
    };
    for (row, fault) in [step_down, Servers::restart].into_iter().enumerate() {
        let mut servers = Servers::serving(3);
        create(
            &mut servers,
            json!({ "retention": "interest", "max_msgs": 1, "subjects": ["S", "kept"] }),
        );
        servers.js_consumer(
            "S",
            "C",
            json!({ "filter_subject": "kept", "ack_policy": "explicit" }),
        );
        ok(servers.js_publish("kept", "x"));
        assert_eq!(publish(&mut servers, "a")["seq"], 2);
        fault(&mut servers);
        servers.await_stream_leader("S");
        let expected = json!({ "stream": "S", "seq": 2, "duplicate": true });
        assert_eq!(publish(&mut servers, "a"), expected, "row {row}");
    }
}

#[test]
fn a_snapshot_keeps_its_ids_while_a_member_is_down() {
    let mut servers = Servers::serving(3);
    create(&mut servers, json!({ "max_msgs": 1 }));
    servers.stop(2);
    servers.restart_each([0, 1]);
    servers.await_stream_leader("S");
    ["a", "b"].into_iter().for_each(|id| _ = ok(publish(&mut servers, id)));
    for at in 0..2 {
        servers.ask(at, servers.group(at, "S").unwrap(), Request::Snapshot);
    }
    servers.restart_each([0, 1]);
    servers.await_stream_leader("S");
    assert_eq!(publish(&mut servers, "a")["duplicate"], true);

    servers.start(2);
    servers.wait_for("all replicas", |servers| servers.is_replicated("S", 3, 1));
    let name = servers.assigned(2, "S").unwrap().group.name;
    let log = servers.disk(2).log(&GroupName::new(name).unwrap()).unwrap();
    let file = &log.snapshot.as_ref().unwrap().file;
    assert!(file.windows(2).any(|pair| pair == [b'\n', 252]));
}
