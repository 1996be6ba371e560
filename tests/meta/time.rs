//! Expiry and schedules, at scale and across restarts.

use jetwake::event::{Event, Request};
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, code, server_name};

fn stream(replicas: usize, mut config: Value) -> Servers {
    let mut servers = Servers::serving(replicas);
    (config["name"], config["num_replicas"]) = ("S".into(), replicas.into());
    config["subjects"] = json!(["s.>"]);
    for flag in ["allow_msg_schedules", "allow_msg_ttl", "allow_direct", "allow_atomic"] {
        config[flag] = true.into();
    }
    servers.js_create(config);
    servers
}

fn publish(servers: &mut Servers, subjects: std::ops::Range<u64>, fields: &str) {
    let header = format!("NATS/1.0\r\n{}\r\n\r\n", fields.replace('|', "\r\n"));
    subjects.for_each(|it| _ = servers.client_queue(&format!("s.{it}"), "", &header, "x"));
    servers.wait(Duration::from_millis(50));
}

fn state(servers: &mut Servers, field: &str) -> u64 {
    servers.js("STREAM.INFO.S", "")["state"][field].as_u64().expect("the stream responds")
}

#[test]
fn no_fixed_rate_limits_expiry_or_firing() {
    for (config, fields, left) in [
        (json!({ "max_age": 2_000_000_000 }), "Key: value", 0),
        (json!({}), "Nats-TTL: 2s", 0),
        (json!({}), "Nats-Schedule: @every 2s|Nats-Schedule-Target: s.out", 60_000),
    ] {
        let mut servers = stream(1, config);
        publish(&mut servers, 0..30_000, fields);
        assert_eq!(state(&mut servers, "messages"), 30_000);
        servers.wait(Duration::from_secs(3));
        assert_eq!(state(&mut servers, "messages"), left, "{fields}");
    }
}

#[test]
fn an_expired_message_is_not_served_while_its_removal_cannot_commit() {
    for (config, fields) in
        [(json!({ "max_age": 2_000_000_000 }), "Key: value"), (json!({}), "Nats-TTL: 2s")]
    {
        let mut servers = stream(3, config);
        servers.js_consumer("S", "C", json!({ "num_replicas": 1 }));
        publish(&mut servers, 1..2, fields);
        publish(&mut servers, 2..3, "Nats-TTL: never");
        let others = servers.others(servers.consumer_hosts("S", "C")[0]);
        servers.stop_each(others.clone());
        servers.wait(Duration::from_secs(3));
        servers.listen("in", "");
        servers.listen("pull", "");
        // The message is neither served nor reported as gone.
        for request in [
            r#"{"seq":1}"#,
            r#"{"last_by_subj":"s.1"}"#,
            r#"{"next_by_subj":"s.*"}"#,
            r#"{"seq":1,"batch":1}"#,
            r#"{"multi_last":["s.*"]}"#,
        ] {
            servers.client_send("$JS.API.DIRECT.GET.S", "in", "", request);
        }
        servers.client_send("$JS.API.DIRECT.GET.S", "in", "", r#"{"seq":2}"#);
        assert_eq!(Vec::from_iter(servers.received("in").into_iter().map(|it| it.payload)), ["x"]);
        servers.wait(Duration::from_secs(10));
        let are_refused =
            servers.received("in").into_iter().map(|it| it.header.starts_with(b"NATS/1.0 503"));
        assert_eq!(Vec::from_iter(are_refused), [true; 5]);
        servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "pull", "", "1");
        servers.start_each(others);
        servers.wait(Duration::from_secs(20));
        assert_eq!(servers.received("pull")[0].subject, "s.2");
    }
}

#[test]
fn all_observers_agree_whether_a_lock_has_expired() {
    const BATCH: &str =
        "\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1\r\n";
    let expecting =
        |last| format!("NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: {last}\r\n\r\n");
    for (config, fields) in
        [(json!({ "max_age": 2_000_000_000 }), "Key: value"), (json!({}), "Nats-TTL: 2s")]
    {
        for (replicas, millis, restarts) in
            [(1, 1900, false), (1, 1960, false), (3, 1960, false), (1, 3000, true)]
        {
            for first in 0..4 {
                let mut servers = stream(replicas, config.clone());
                // These expire just before the lock, so that their removals use up the leader's pace.
                (1..7).for_each(|at| publish(&mut servers, at..at + 1, fields));
                publish(&mut servers, 0..1, fields);
                if restarts {
                    servers.stop(0);
                }
                servers.wait(Duration::from_millis(millis));
                if restarts {
                    servers.start(0);
                    servers.await_stream_leader("S");
                }
                let (is_gone, mut is_done) = (millis > 1950, |subject, header: &str, payload| {
                    code(&json(&servers.request(subject, header, payload).expect("a leader")))
                        .is_none()
                });
                let finds_it_gone = match first {
                    0 => !is_done("$JS.API.STREAM.MSG.GET.S", "", r#"{"last_by_subj":"s.0"}"#),
                    1 => is_done("s.0", &expecting(0), "taken"),
                    2 => is_done("s.0", &expecting(0).replacen("\r\n", BATCH, 1), "taken"),
                    _ => !is_done("s.0", &expecting(7), "renewed"),
                };
                assert_eq!(
                    finds_it_gone, is_gone,
                    "{fields}, {replicas}, {millis}, observer {first}"
                );
            }
        }
    }
}

#[test]
fn schedules_that_are_due_together_fire_in_the_order_of_their_publishes() {
    let mut servers = stream(1, json!({}));
    let header = "NATS/1.0\r\nNats-Schedule: @at 2026-01-01T00:01:00Z\r\nNats-Schedule-Target: s.out\r\n\r\n";
    let names = ["c", "a", "d", "b"];
    names.iter().for_each(|name| _ = servers.request(&format!("s.{name}"), header, name));
    servers.restart_as_they_are();
    servers.wait(Duration::from_secs(70));
    let fired = [5, 6, 7, 8].map(|sequence| {
        let request = json!({ "seq": sequence }).to_string();
        servers.request("$JS.API.DIRECT.GET.S", "", &request).expect("a replica").payload
    });
    assert_eq!(fired, names);
}

#[test]
fn a_schedule_fires_once_although_its_new_leader_has_none_of_the_messages_that_it_sent() {
    // The schedule has fired, or was refused and is overdue. A later message hides the difference.
    for is_refused in [false, true] {
        for way in ["log", "store", "snapshot"] {
            let mut servers = stream(3, json!({}));
            let every = "Nats-Schedule: @every 100s|Nats-Schedule-Target: s.out";
            publish(&mut servers, 1..2, &format!("{every}|Nats-Schedule-TTL: 1s"));
            servers.wait(Duration::from_secs(90));
            // The store writes the schedules now, and not again for a minute.
            publish(&mut servers, 2..3, &every.replace("100s", "100h"));
            let (next, mut config) =
                (servers.follower("S"), servers.js("STREAM.INFO.S", "")["config"].take());
            let mut limit = |servers: &mut Servers, bytes: i64| {
                config["max_msg_size"] = bytes.into();
                servers.js_configure("UPDATE", &config);
            };
            limit(&mut servers, if is_refused { 50 } else { -1 });
            if way == "snapshot" {
                servers.stop(next);
            }
            servers.wait(Duration::from_secs(25));
            publish(&mut servers, 3..4, "Key: value");
            servers.wait(Duration::from_secs(2));
            match way {
                "snapshot" => servers.compact("S"),
                "store" => {
                    let group = servers.group(next, "S").expect("a replica");
                    servers.call((next, group), Request::Snapshot);
                    servers.stop(next);
                }
                _ => servers.stop(next),
            }
            servers.start(next);
            servers.wait_for("the catchup", Servers::all_healthy);
            servers.wait(Duration::from_secs(3));
            let placement = json!({ "placement": { "preferred": server_name(next) } });
            servers.js("STREAM.LEADER.STEPDOWN.S", &placement.to_string());
            servers.wait_for("the new leader", |it| it.stream_leader("S") == Some(next));
            limit(&mut servers, -1);
            servers.wait(Duration::from_secs(10));
            assert_eq!(state(&mut servers, "last_seq"), 4, "{way}, refused: {is_refused}");
        }
    }
}

#[test]
fn a_leader_makes_up_for_the_firings_that_a_slow_commit_has_delayed() {
    let mut servers = stream(1, json!({}));
    publish(&mut servers, 1..2, "Nats-Schedule: * * * * * *|Nats-Schedule-Target: s.out");
    servers.wait(Duration::from_secs(2));
    let before = state(&mut servers, "messages");
    servers.with_slow_disk(0, |it| it.wait(Duration::from_secs(5)));
    servers.wait(Duration::from_secs(5));
    assert_eq!(state(&mut servers, "messages"), before + 10);
}

#[test]
fn no_reader_gets_a_message_between_its_expiry_and_the_next_removal() {
    let mut servers = stream(1, json!({ "max_age": 2_000_000_000 }));
    servers.js_consumer("S", "C", json!({}));
    // The removal of the first starts a pause, in which the second expires.
    publish(&mut servers, 1..2, "Key: value");
    publish(&mut servers, 2..3, "Key: value");
    publish(&mut servers, 3..4, "Nats-TTL: never");
    servers.wait(Duration::from_millis(1910));
    servers.listen("in", "");
    servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "in", "", "1");
    assert_eq!(servers.received("in")[0].subject, "s.3");
    assert_eq!(code(&servers.js("STREAM.MSG.GET.S", r#"{"seq":2}"#)), Some(10037));
    servers.js_create(json!({ "name": "M", "mirror": { "name": "S" } }));
    servers.wait(Duration::from_millis(50));
    assert_eq!([servers.stored(0, "S"), servers.stored(0, "M")], [Some(1), Some(1)]);
}

#[test]
fn a_sealed_stream_gains_no_delete_marker() {
    let mut servers = Servers::serving(3);
    let created = servers.js_create(json!({
        "name": "S", "subjects": ["s.>"], "num_replicas": 3, "allow_msg_ttl": true,
        "subject_delete_marker_ttl": 1_000_000_000,
    }));
    publish(&mut servers, 1..2, "Nats-TTL: 2s");
    let mut config = created["config"].clone();
    config["sealed"] = true.into();
    assert_eq!(code(&servers.js_configure("UPDATE", &config)), None);
    servers.wait(Duration::from_secs(5));
    assert_eq!(["last_seq", "messages"].map(|field| state(&mut servers, field)), [1, 0]);
}

#[test]
fn a_schedule_that_cannot_fire_is_refused() {
    let batch = "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\nNats-Batch-Commit: 1";
    let long = format!("s.{}", "x".repeat(100));
    for (config, subject, field, refusal) in [
        (json!({}), "s.1", "Nats-TTL: 5s", "before its first time"),
        (json!({}), "s.1", "Nats-TTL: 15s", ""),
        (json!({ "max_age": 5_000_000_000_u64 }), "s.1", "A: b", "before its first time"),
        (json!({ "max_age": 5_000_000_000_u64 }), "s.1", "Nats-TTL: never", ""),
        (json!({ "max_msg_size": 120 }), &long, "A: b", "size exceeds"),
        (json!({ "max_msg_size": 120 }), "s.1", "A: b", ""),
        (json!({ "retention": "interest" }), "s.2", "A: b", "no consumer"),
        (json!({ "retention": "interest", "allow_atomic": true }), "s.2", batch, "no consumer"),
        (json!({ "max_bytes": 150 }), &long, "A: b", "maximum bytes"),
        (json!({ "retention": "interest" }), "s.1", "A: b", ""),
    ] {
        let mut servers = stream(1, config);
        servers.js_consumer("S", "C", json!({ "filter_subject": "s.1" }));
        let header = format!(
            "NATS/1.0\r\nNats-Schedule: @every 10s\r\nNats-Schedule-Target: s.out\r\n{field}\r\n\r\n"
        );
        let response = json(&servers.request(subject, &header, "x").expect("a response"));
        assert!(response.to_string().contains(refusal), "{field}: {response}");
        servers.wait(Duration::from_secs(12));
        assert_eq!(
            state(&mut servers, "last_seq"),
            if refusal.is_empty() { 2 } else { 0 },
            "{response}"
        );
    }
}

#[test]
fn the_last_live_message_of_a_subject_stands_in_for_an_expired_one() {
    let mut servers = stream(1, json!({}));
    publish(&mut servers, 1..2, "Value: live");
    // The removal of this one starts a pause, in which the next expires.
    publish(&mut servers, 2..3, "Nats-TTL: 1s");
    publish(&mut servers, 1..2, "Nats-TTL: 1s");
    servers.wait(Duration::from_millis(960));
    servers.listen("in", "");
    let get = |servers: &mut Servers, request: &str| {
        servers.client_send("$JS.API.DIRECT.GET.S", "in", "", request);
        let header = String::from_utf8_lossy(&servers.received("in")[0].header).into_owned();
        assert!(header.contains("Value: live"), "{request}: {header}");
    };
    for request in
        [r#"{"last_by_subj":"s.1"}"#, r#"{"last_by_subj":"s.*"}"#, r#"{"multi_last":["s.*"]}"#]
    {
        get(&mut servers, request);
    }
    assert_eq!(servers.stored(0, "S"), Some(1));

    publish(&mut servers, 1..2, "Nats-TTL: 2s");
    publish(
        &mut servers,
        3..4,
        "Nats-Schedule: @every 30s|Nats-Schedule-Target: s.out|Nats-Schedule-Source: s.1",
    );
    servers.stop(0);
    servers.wait(Duration::from_secs(40));
    servers.start(0);
    servers.wait(Duration::from_secs(10));
    get(&mut servers, r#"{"last_by_subj":"s.out"}"#);
}

#[test]
fn a_replica_whose_clock_is_ahead_of_its_leaders_hides_no_message() {
    let mut servers = stream(3, json!({ "max_age": 2_000_000_000 }));
    servers.js_consumer("S", "C", json!({}));
    let (leader, follower) = (servers.stream_leader("S").unwrap(), servers.follower("S"));
    for at in servers.others(follower) {
        let consumer = servers.node(at).groups().last().unwrap();
        servers.ask(at, consumer, Request::StepDown { to: Some(servers.peer(follower)) });
    }
    servers.listen("in", "");
    // The follower would skip the first message, and wait for the removal of the second.
    for by in [2200, 10_000].map(Duration::from_millis) {
        servers.handle(leader, Event::WallClockBehind { by });
        servers.wait(Duration::from_secs(20));
        publish(&mut servers, 1..2, "Key: value");
        servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "in", "", "1");
        assert_eq!(servers.received("in").len(), 1, "{by:?}");
    }
}

#[test]
fn redeliveries_and_delays_keep_their_times_when_the_clock_is_set_back() {
    for case in ["running", "restart", "snapshot"] {
        for by in [0, 600].map(Duration::from_secs) {
            let mut servers = stream(1, json!({}));
            servers.wait(by);
            servers.js_consumer("S", "C", json!({ "ack_wait": 30_000_000_000_u64 }));
            publish(&mut servers, 1..3, "Key: value");
            servers.listen("in", "");
            let pull = |servers: &mut Servers, seconds, ack| {
                servers.wait(Duration::from_secs(seconds));
                servers.client_send(
                    "$JS.API.CONSUMER.MSG.NEXT.S.C",
                    "in",
                    "",
                    r#"{"no_wait":true}"#,
                );
                let message = servers.received("in").pop().filter(|it| !it.reply.is_empty())?;
                servers.client_send(&String::from_utf8_lossy(&message.reply), "", "", ack);
                Some(message.subject)
            };
            let delayed = pull(&mut servers, 0, "-NAK 100s").expect("a message");
            let pending = pull(&mut servers, 0, "+WPI").expect("a message");
            servers.wait(Duration::from_secs(1));
            if case == "snapshot" {
                servers.snapshot_consumer(0, "S", "C");
            }
            if case == "running" {
                servers.handle(0, Event::WallClockBehind { by });
            } else {
                servers.stop(0);
                servers.start_without_disk(0);
                servers.queue(0, Event::WallClockBehind { by });
                servers.open_disk(0);
            }
            let found = [25, 10, 60, 10].map(|seconds| pull(&mut servers, seconds, "+ACK"));
            assert_eq!(found, [None, Some(pending), None, Some(delayed)], "{case}, {by:?}");
        }
    }
}

#[test]
fn a_step_of_the_clock_is_not_inactivity() {
    let mut servers = stream(1, json!({}));
    servers.js_consumer("S", "C", json!({ "inactive_threshold": 60_000_000_000_u64 }));
    servers.now = servers.now + Duration::from_secs(7200);
    servers.handle(0, Event::WallClockBehind { by: Duration::ZERO });
    servers.wait(Duration::from_secs(50));
    assert!(servers.consumer_runs(0, "S", "C"));
    servers.wait(Duration::from_secs(20));
    assert!(!servers.consumer_runs(0, "S", "C"));
}
