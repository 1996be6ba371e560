//! The order of one client's requests, the way of their responses, and planned changes of leader.

use jetwake::event::ClientMessage;
use jetwake::internals::listener::AFTER_PUBLISHES;
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok};

const SECOND: Duration = Duration::from_secs(1);

/// Servers with the stream `S` on all, and its consumer `C`.
fn with_stream(count: usize) -> Servers {
    let mut servers = Servers::serving(count);
    servers.js_create(
        json!({ "name": "S", "subjects": ["s.>"], "num_replicas": count, "allow_direct": true, "allow_atomic": true }),
    );
    servers.js_consumer("S", "C", json!({}));
    servers.listen("in", "");
    servers.wait(SECOND * 5);
    servers
}

#[test]
fn on_a_single_server_a_request_sees_the_publishes_before_it() {
    let marked = &format!("NATS/1.0\r\n{AFTER_PUBLISHES}: 1\r\n\r\n");
    for (call, header, request, expected) in [
        ("DIRECT.GET.S.s.a", &marked[..], "", "first"),
        ("STREAM.MSG.GET.S", marked, r#"{"seq":1}"#, r#""seq":1"#),
        ("STREAM.INFO.S", "", "", r#""messages":1"#),
        ("STREAM.PURGE.S", "", "", r#""purged":1"#),
        ("STREAM.MSG.DELETE.S", "", r#"{"seq":1}"#, r#""success":true"#),
        ("CONSUMER.INFO.S.C", "", "", r#""num_pending":1"#),
        ("CONSUMER.MSG.NEXT.S.C", "", r#"{"no_wait":true}"#, "first"),
    ] {
        let mut servers = with_stream(1);
        servers.with_slow_disk(0, |servers| {
            servers.client_send("s.a", "", "", "first");
            servers.client_send(&format!("$JS.API.{call}"), "in", header, request);
            servers.wait(SECOND / 20);
        });
        servers.wait(SECOND);
        let response = servers.received("in").remove(0);
        assert!(
            String::from_utf8_lossy(&response.payload).contains(expected),
            "{call}: {response:?}"
        );
    }
}

#[test]
fn a_stream_stores_the_responses_to_its_subjects() {
    for (count, prefix) in [(1, "replies"), (3, "replies"), (3, "_INBOX.kept")] {
        let mut servers = with_stream(count);
        servers.js_create(json!({ "name": "R", "subjects": [format!("{prefix}.>")] }));
        let requests = [
            "s.a",
            "$JS.API.STREAM.INFO.S",
            "$JS.API.DIRECT.GET.S.s.a",
            "$JS.API.CONSUMER.MSG.NEXT.S.C",
        ];
        for (stored, subject) in (1..).zip(requests) {
            servers.client_send(subject, &format!("{prefix}.{stored}"), "", "");
            servers.wait(SECOND);
            assert_eq!(
                servers.js("STREAM.INFO.R", "")["state"]["messages"],
                stored,
                "{prefix}: {subject}"
            );
        }
    }
}

#[test]
fn a_leader_that_steps_down_gives_each_publish_in_flight_its_outcome() {
    let mut servers = with_stream(3);
    let old = servers.stream_leader("S");
    servers.write_times.extend((0..3).map(|at| (at, SECOND / 5)));
    (0..20).for_each(|_| _ = servers.client_send("s.a", "in", "", "x"));
    ok(servers.js("STREAM.LEADER.STEPDOWN.S", ""));
    servers.wait(SECOND * 5);
    let outcome = |ack: &ClientMessage| (code(&json(ack)), json(ack)["seq"].as_u64());
    let outcomes = Vec::from_iter(servers.received("in").iter().map(outcome));
    assert_eq!(outcomes, Vec::from_iter((1..=20).map(|sequence| (None, Some(sequence)))));
    assert!(servers.stream_leader("S").is_some_and(|new| Some(new) != old));
}

#[test]
fn a_leader_that_cannot_hold_publishes_does_not_wait_for_a_batch() {
    let mut servers = with_stream(3);
    servers.client_send(
        "s.a",
        "",
        "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\n\r\n",
        "x",
    );
    ok(servers.js("STREAM.LEADER.STEPDOWN.S", ""));
    servers.wait(SECOND / 5);
    ok(servers.js_publish("s.a", "x"));
}

#[test]
fn only_the_last_page_of_subjects_is_shorter_than_the_first() {
    let mut servers = with_stream(1);
    let subject = |at: usize| format!("s.{at:03}.{}", "x".repeat(at));
    (0..300).for_each(|at| _ = servers.client_send(&subject(at), "", "", ""));
    servers.set_max_payload(16 << 10);
    let (mut listed, mut limits) = (0, Vec::new());
    while listed < 300 {
        let page = servers
            .js("STREAM.INFO.S", &json!({ "subjects_filter": ">", "offset": listed }).to_string());
        listed += page["state"]["subjects"].as_object().expect("subjects").len();
        limits.push(page["limit"].as_u64());
    }
    assert!(limits.len() > 2 && limits.iter().all(|it| *it == limits[0]), "{limits:?}");
}
