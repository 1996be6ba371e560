//! A message id is known for its whole duplicate window, or the server says that it is not.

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

#[test]
fn a_window_that_a_limit_shortens_is_reported_once_and_for_as_long_as_it_is_short() {
    type Limit = fn(&mut Servers);
    let limits: [(&str, Limit, Limit); 3] = [
        ("dedupe_ids", |servers| servers.servers[0].config.limits.dedupe_ids = 1000, |_| {}),
        (
            "memory budget",
            |servers| servers.servers[0].setup.memory_budget = Some(ByteCount::new(1 << 20)),
            |_| {},
        ),
        (
            "snapshot",
            |servers| servers.servers[0].config.limits.snapshot = ByteCount::new(100_000),
            |servers| {
                snapshot_all(servers);
                servers.restart();
                servers.await_stream_leader("S");
            },
        ),
    ];
    for (cause, before, after) in limits {
        let mut servers = Servers::serving(1);
        before(&mut servers);
        servers.restart_as_they_are();
        create(&mut servers, json!({ "max_msgs": 1 }));
        for id in 0..40_000 {
            servers.client_queue("S", "", &format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n"), "x");
            if id % 500 == 499 {
                servers.run();
            }
        }
        after(&mut servers);
        assert_eq!(publish(&mut servers, "39999")["duplicate"], true, "{cause}");
        assert_eq!(publish(&mut servers, "0")["seq"], 40_001, "{cause}");
        assert!(
            matches!(&servers.short_windows[..], [only] if only.contains(cause)),
            "{:?}",
            servers.short_windows
        );
        assert_eq!(MemoryUse::of(servers.node(0)).short_windows, 1);

        servers.wait(HOUR + Duration::from_secs(2));
        servers.handle(0, Event::DeadlineReached);
        let idle = MemoryUse::of(servers.node(0));
        assert_eq!((idle.short_windows, idle.ledger.held()[Part::Ids] >> 10), (0, 0), "{cause}");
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
