//! A stream whose index is in pages behaves like one whose index is in memory.

use jetwake::time::Duration;
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use crate::rig::{Servers, ok};
use crate::stalls::{config, consume, fill, publish, purge};

const MESSAGES: u64 = 14_000;

/// One subject is rare, and the others take turns.
fn subject(number: u64) -> String {
    if number % 3000 == 7 { "K.rare".into() } else { format!("K.{}.{}", number % 2, number % 50) }
}

/// A stream with 1,000 messages from each second, and the time at which the fourth began.
fn filled(resident: Option<u64>) -> (Servers, String) {
    let mut servers = Servers::serving(1);
    servers.resident = resident;
    servers.restart_as_they_are();
    servers.listen("_IN.*", "");
    ok(servers.js("STREAM.CREATE.K", &config(1, &Value::Null)));
    let time = GoTime::from_time(servers.now + Duration::from_millis(2500)).to_string();
    for _ in 0..MESSAGES / 1000 {
        fill(&mut servers, 1000, "", subject);
        servers.wait(Duration::from_secs(1));
    }
    (servers, time)
}

fn update(servers: &mut Servers, more: &Value) -> Value {
    ok(servers.js("STREAM.UPDATE.K", &config(1, more)));
    Value::Null
}

/// The sequence, the number of pending messages and the status of each response to a direct get.
fn get(servers: &mut Servers, request: &Value) -> Value {
    servers.client_send("$JS.API.DIRECT.GET.K", "_IN.get", "", &request.to_string());
    servers.wait(Duration::from_millis(100));
    let responses = servers.received("_IN.get");
    assert_ne!(responses, []);
    let headers: Vec<_> = responses.iter().map(|it| String::from_utf8_lossy(&it.header)).collect();
    headers.iter().flat_map(|it| it.lines()).filter(|line| !line.contains("Time")).collect()
}

/// The number of a new consumer's messages, and the subjects of the first four.
fn deliver(servers: &mut Servers, config: Value) -> Value {
    let pending = consume(servers, "C", config);
    servers.client_send("$JS.API.CONSUMER.MSG.NEXT.K.C", "_IN.pull", "", "4");
    servers.wait(Duration::from_millis(100));
    let subjects =
        servers.received("_IN.pull").into_iter().map(|it| it.subject.escape_ascii().to_string());
    let subjects: Vec<_> = subjects.collect();
    let delivered = servers.js("CONSUMER.INFO.K.C", "")["delivered"]["stream_seq"].take();
    ok(servers.js("CONSUMER.DELETE.K.C", ""));
    servers.received("_IN.pull");
    json!([pending, subjects, delivered])
}

fn copy(servers: &mut Servers, source: &Value) -> Value {
    ok(servers.js("STREAM.CREATE.C", &json!({"name": "C", "sources": [source]}).to_string()));
    servers.wait(Duration::from_secs(2));
    let copied = servers.js("STREAM.INFO.C", "")["state"]["messages"].take();
    ok(servers.js("STREAM.DELETE.C", ""));
    copied
}

fn purged(servers: &mut Servers, request: &str) -> Value {
    purge(servers, request);
    Value::Null
}

#[test]
fn every_operation_has_the_same_result_with_pages() {
    /// An operation, and whether it needs a page if the index has no rows in memory.
    type Case = (fn(&mut Servers, &str) -> Value, bool);
    let cases: [Case; 23] = [
        (|it, _| get(it, &json!({"seq": 5000})), false),
        (|it, _| get(it, &json!({"last_by_subj": "K.1.*"})), false),
        (|it, _| deliver(it, json!({})), false),
        (|it, _| deliver(it, json!({"deliver_policy": "last", "filter_subject": "K.0.*"})), false),
        (|it, time| get(it, &json!({"start_time": time})), true),
        (|it, _| get(it, &json!({"seq": 4500, "next_by_subj": "K.rare", "batch": 3})), true),
        (|it, _| get(it, &json!({"multi_last": ["K.0.*"], "up_to_seq": 7000})), true),
        (|it, time| get(it, &json!({"multi_last": ["K.rare"], "up_to_time": time})), true),
        (|it, _| deliver(it, json!({"filter_subject": "K.rare"})), true),
        (
            |it, _| {
                deliver(it, json!({"filter_subject": "K.>", "deliver_policy": "last_per_subject"}))
            },
            true,
        ),
        (
            |it, time| {
                deliver(it, json!({"deliver_policy": "by_start_time", "opt_start_time": time}))
            },
            true,
        ),
        (
            |it, time| {
                copy(it, &json!({"name": "K", "opt_start_time": time, "filter_subject": "K.1.*"}))
            },
            true,
        ),
        (|it, _| ok(it.js("STREAM.MSG.DELETE.K", r#"{"seq":6007}"#)), true),
        (|it, _| purged(it, r#"{"filter":"K.0.2","keep":100}"#), true),
        (|it, _| json!(publish(it, "K.1.3", "Nats-Rollup: sub")), true),
        (|it, _| json!(it.restart_as_they_are()), false),
        (|it, _| purged(it, r#"{"keep":12000}"#), true),
        (|it, _| update(it, &json!({"max_msgs": 11_000})), true),
        (
            |it, _| {
                update(
                    it,
                    &json!({"max_age": 50_400_000_000_u64, "duplicate_window": 1_000_000_000}),
                )
            },
            true,
        ),
        (|it, _| update(it, &json!({"max_msgs_per_subject": 100})), true),
        (|it, _| update(it, &Value::Null), false),
        (|it, _| update(it, &json!({"retention": "interest"})), true),
        (|it, _| purged(it, ""), false),
    ];
    let mut all = [None, Some(0), Some(3000)].map(filled);
    for (number, (act, needs_page)) in cases.into_iter().enumerate() {
        let results = all.each_mut().map(|(servers, time)| {
            servers.pages_read = 0;
            let result = act(servers, time);
            servers.wait(Duration::from_secs(2));
            servers.listen("_IN.*", "");
            let info = servers.js("STREAM.INFO.K", r#"{"subjects_filter":">"}"#)["state"].take();
            let state =
                ["messages", "bytes", "first_seq", "num_deleted", "subjects"].map(|it| &info[it]);
            assert_eq!(servers.stored(0, "K").map(|it| it as u64), info["messages"].as_u64());
            assert_eq!(servers.complaints, [""; 0]);
            json!([result, state])
        });
        assert_eq!([&results[1], &results[2]], [&results[0]; 2], "case {number}");
        assert!(!needs_page || all[1].0.pages_read > 0, "case {number} read no page");
    }
    assert_eq!(all[0].0.pages_read, 0);
}

#[test]
fn a_corrupt_page_is_built_again_while_the_server_runs() {
    let (mut servers, _) = filled(Some(0));
    servers.restart_as_they_are();
    servers.wait(Duration::from_secs(30));
    servers.corrupts_page = true;
    servers.client_send("$JS.API.STREAM.PURGE.K", "_IN.purge", "", r#"{"filter":"K.rare"}"#);
    servers.wait(Duration::from_secs(2));
    assert!(std::mem::take(&mut servers.complaints)[0].contains("a page of the index"));
    assert_eq!(servers.js("STREAM.INFO.K", "")["state"]["messages"], MESSAGES - MESSAGES / 1000);
}

/// The driver of an earlier release opens no replica again.
#[test]
fn a_corrupt_page_halts_the_replica_and_a_restart_has_every_message() {
    let (mut servers, _) = filled(Some(0));
    servers.restart_without_generations();
    servers.corrupts_page = true;
    servers.client_send("$JS.API.STREAM.PURGE.K", "_IN.purge", "", r#"{"filter":"K.rare"}"#);
    servers.wait(Duration::from_secs(1));
    assert!(
        servers.complaints[0].contains("a page of the index cannot be read"),
        "{:?}",
        servers.complaints
    );
    assert_eq!(servers.stored(0, "K"), Some(MESSAGES as usize));
    servers.restart_as_they_are();
    // The purge was committed, and is applied now.
    assert_eq!(servers.js("STREAM.INFO.K", "")["state"]["messages"], MESSAGES - MESSAGES / 1000);
}
