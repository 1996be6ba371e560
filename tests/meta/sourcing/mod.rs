//! Mirrors, sources and republishing, in simulated time.

mod durable;
mod external;
mod failures;
mod removals;
mod sites;

use jetwake::event::Request;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::{Servers, consumer_request, ok};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

/// Three servers with the stream `O`, which stores `o.>` and has a message for each token.
fn with_origin(replicas: u64, tokens: &str) -> Servers {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({ "name": "O", "subjects": ["o.>"], "num_replicas": replicas }));
    publish(&mut servers, tokens);
    servers
}

fn publish(servers: &mut Servers, tokens: &str) {
    for token in tokens.split_whitespace() {
        ok(servers.js_publish(&format!("o.{token}"), token));
        servers.wait(Duration::from_millis(1));
    }
}

fn info(servers: &mut Servers, stream: &str) -> Value {
    servers.js(&format!("STREAM.INFO.{stream}"), "")
}

fn get(servers: &mut Servers, stream: &str, request: &Value) -> Value {
    servers.js(&format!("STREAM.MSG.GET.{stream}"), &request.to_string())["message"].clone()
}

/// A stream's messages, once copying has had time to finish.
fn messages(servers: &mut Servers, stream: &str) -> Vec<Value> {
    servers.wait(Duration::from_secs(3));
    let mut all: Vec<Value> = Vec::new();
    loop {
        let next = all.last().and_then(|last| last["seq"].as_u64()).unwrap_or(0) + 1;
        match get(servers, stream, &json!({ "seq": next, "next_by_subj": ">" })) {
            Value::Null => return all,
            message => all.push(message),
        }
    }
}

/// A stream's messages as `<sequence>:<subject>`.
fn listing(servers: &mut Servers, stream: &str) -> String {
    let line = |one: &Value| format!("{}:{}", one["seq"], one["subject"].as_str().unwrap_or(""));
    messages(servers, stream).iter().map(line).collect::<Vec<_>>().join(" ")
}

/// The header of a message in a stream that allows direct gets.
fn header(servers: &mut Servers, stream: &str, sequence: u64) -> String {
    let (subject, request) = (format!("$JS.API.DIRECT.GET.{stream}"), json!({ "seq": sequence }));
    text(&servers.request(&subject, "", &request.to_string()).expect("a replica responds").header)
}

fn acknowledge_next(servers: &mut Servers) {
    let delivery = servers.request("$JS.API.CONSUMER.MSG.NEXT.O.C", "", "");
    servers.request(&text(&delivery.expect("a delivery").reply), "", "");
}

fn compact(servers: &mut Servers, stream: &str) {
    ok(servers.ask_stream(stream, Request::Snapshot));
}

#[test]
fn a_mirror_keeps_sequences_times_and_gaps() {
    for (origin, mirror) in [(1, 1), (1, 3), (3, 3)] {
        let mut servers = with_origin(origin, "a b c d e f");
        servers.js("STREAM.PURGE.O", r#"{"seq":2}"#);
        for sequence in [3, 4, 6] {
            servers.js("STREAM.MSG.DELETE.O", &json!({ "seq": sequence }).to_string());
        }
        servers
            .js_create(json!({ "name": "M", "mirror": { "name": "O" }, "num_replicas": mirror }));
        assert_eq!(listing(&mut servers, "M"), "2:o.b 5:o.e");
        assert_eq!(info(&mut servers, "M")["state"]["last_seq"], 6);
        publish(&mut servers, "g");
        assert_eq!(info(&mut servers, "M")["state"]["last_seq"], 7, "it waits for no heartbeat");
        assert_eq!(messages(&mut servers, "M"), messages(&mut servers, "O"));
        let state = info(&mut servers, "M")["mirror"].clone();
        assert_eq!(
            (&state["name"], &state["lag"], &state["error"]),
            (&json!("O"), &json!(0), &Value::Null)
        );
        assert!(state["active"].as_u64().is_some_and(|nanos| nanos <= 1_000_000_000), "{state}");
        let alternates = json!([{ "name": "M", "cluster": "C" }, { "name": "O", "cluster": "C" }]);
        assert_eq!(info(&mut servers, "O")["alternates"], alternates);
    }
}

#[test]
fn filters_starts_and_transforms_select_the_copies() {
    let mut servers = with_origin(1, "a b c a b");
    let time = get(&mut servers, "O", &json!({ "seq": 4 }))["time"].clone();
    let transforms = json!([{ "src": "o.a", "dest": "x" }, { "src": "o.c", "dest": "" }]);
    let cases = [
        (json!({ "filter_subject": "o.a" }), "1:o.a 4:o.a", "1:o.a 2:o.a"),
        (json!({ "opt_start_seq": 4 }), "4:o.a 5:o.b", "1:o.a 2:o.b"),
        (json!({ "opt_start_time": time }), "4:o.a 5:o.b", "1:o.a 2:o.b"),
        (json!({ "opt_start_seq": 9 }), "", ""),
        (json!({ "subject_transforms": transforms }), "1:x 3:o.c 4:x", "1:x 2:o.c 3:x"),
    ];
    for (number, (mut origin, mirrored, sourced)) in cases.into_iter().enumerate() {
        origin["name"] = json!("O");
        let (mirror, source) = (format!("M{number}"), format!("S{number}"));
        servers.js_create(json!({ "name": mirror, "mirror": origin }));
        servers.js_create(json!({ "name": source, "sources": [origin] }));
        assert_eq!(listing(&mut servers, &mirror), mirrored, "{origin}");
        assert_eq!(listing(&mut servers, &source), sourced, "{origin}");
    }
}

#[test]
fn a_sourced_message_names_its_origin_and_drops_its_conditions() {
    let mut servers = with_origin(1, "");
    let sent =
        "NATS/1.0\r\nNats-Expected-Stream: O\r\nNats-Msg-Id: 7\r\nNats-Stream-Source: old\r\n\r\n";
    let refused = servers.request("o.a", sent, "").expect("a response");
    assert_eq!(crate::rig::code(&crate::rig::nats::json(&refused)), Some(10227));
    let (subject, sent) = ("o.a".into(), sent.into());
    servers.ask_stream(
        "O",
        jetwake::event::Request::Publish { subject, header: sent, payload: "".into() },
    );
    let sources = json!([{ "name": "O" }, { "name": "O", "filter_subject": "o.*" }]);
    let window = 60_000_000_000_u64;
    servers.js_create(json!({ "name": "S", "sources": sources, "allow_direct": true, "duplicate_window": window }));
    assert_eq!(listing(&mut servers, "S"), "1:o.a", "the second copy has the same id");
    let header = header(&mut servers, "S", 1);
    assert!(
        header.starts_with("NATS/1.0\r\nNats-Msg-Id: 7\r\nNats-Stream-Source: O 1 "),
        "{header}"
    );
    assert!(header.contains(" > o.a "), "{header}");
    assert_eq!(info(&mut servers, "S")["config"]["subjects"], Value::Null);
}

#[test]
fn each_source_reports_its_sequence_and_a_captured_copy_moves_none() {
    let mut servers = with_origin(3, "a b a");
    let sources = ["o.a", "o.b", "o.c"].map(|it| json!({ "name": "O", "filter_subject": it }));
    servers.js_create(
        json!({ "name": "S", "sources": sources, "subjects": ["s"], "num_replicas": 3 }),
    );
    servers
        .js_create(json!({ "name": "T", "sources": [{ "name": "O", "filter_subject": "o.b" }] }));
    servers.js_publish("o.b", "");
    assert_eq!(listing(&mut servers, "S").split(' ').count(), 4);
    servers.js_consumer("T", "C", json!({ "deliver_subject": "s", "ack_policy": "none" }));
    servers.wait(Duration::from_secs(5));
    let info = info(&mut servers, "S");
    assert_eq!(info["state"]["messages"], 6);
    assert_eq!(json!([0, 1, 2].map(|at| &info["sources"][at]["seq"])), json!([3, 4, null]));
    assert!(servers.js("STREAM.MSG.GET.S", r#"{"seq":6}"#)["message"]["hdrs"].is_null());
}

#[test]
fn sources_are_added_removed_and_resumed() {
    let mut servers = with_origin(3, "a");
    let mut config = json!({ "name": "S", "subjects": ["s"], "num_replicas": 3 });
    servers.js_create(config.clone());
    for (sources, published, expected) in [
        (json!([{ "name": "O" }]), "b", "1:o.a 2:o.b"),
        (json!([]), "c", "1:o.a 2:o.b"),
        (json!([{ "name": "O" }]), "d", "1:o.a 2:o.b 3:o.c 4:o.d"),
    ] {
        config["sources"] = sources;
        servers.js_configure("UPDATE", &config);
        publish(&mut servers, published);
        assert_eq!(listing(&mut servers, "S"), expected);
    }
}

#[test]
fn a_promoted_mirror_continues_the_sequence() {
    let mut servers = with_origin(3, "a b");
    servers.js_create(json!({ "name": "M", "mirror": { "name": "O" }, "num_replicas": 3 }));
    assert_eq!(listing(&mut servers, "M"), "1:o.a 2:o.b");
    servers.js_configure("UPDATE", &json!({ "name": "M", "subjects": ["m"], "num_replicas": 3 }));
    publish(&mut servers, "c");
    assert_eq!(servers.js_publish("m", "")["seq"], 3);
    assert_eq!(listing(&mut servers, "M"), "1:o.a 2:o.b 3:m");
}

#[test]
fn a_full_stream_reports_its_lag_and_loses_nothing() {
    for origin in [json!({ "mirror": { "name": "O" } }), json!({ "sources": [{ "name": "O" }] })] {
        let mut servers = with_origin(1, "a b c d e");
        let mut config = origin;
        (config["name"], config["max_msgs"], config["discard"]) =
            (json!("S"), json!(2), json!("new"));
        servers.js_create(config);
        assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b");
        let info = info(&mut servers, "S");
        let state = info.get("mirror").unwrap_or(&info["sources"][0]);
        assert_eq!((&state["lag"], &state["error"]["err_code"]), (&json!(3), &json!(10077)));
        servers.js("STREAM.PURGE.S", "");
        assert_eq!(listing(&mut servers, "S"), "3:o.c 4:o.d");
    }
}

#[test]
fn a_counter_adds_up_its_sources_under_a_new_leader() {
    let mut servers = Servers::serving(3);
    let source = |name: &str| json!({ "name": name, "subject_transforms": [{ "src": name, "dest": "sum" }] });
    for name in ["A", "B"] {
        servers.js_create(json!({ "name": name, "allow_msg_counter": true }));
    }
    servers.js_create(
        json!({ "name": "S", "allow_msg_counter": true, "sources": [source("A"), source("B")] }),
    );
    for subject in ["A", "B", "A"] {
        servers.request(subject, "NATS/1.0\r\nNats-Incr: 2\r\n\r\n", "");
        servers.restart_as_they_are();
        servers.wait(Duration::from_secs(15));
    }
    // `{"val":"6"}`
    assert_eq!(
        get(&mut servers, "S", &json!({ "last_by_subj": "sum" }))["data"],
        "eyJ2YWwiOiI2In0="
    );
}

#[test]
fn a_mirror_serves_the_direct_gets_of_its_origin() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({ "name": "O", "subjects": ["o.>"], "allow_direct": true }));
    publish(&mut servers, "a");
    let created =
        servers.js_create(json!({ "name": "M", "mirror": { "name": "O" }, "num_replicas": 3 }));
    assert_eq!(created["config"]["mirror_direct"], true);
    // The rig fails on a second response, which the node that has both streams must not send.
    for _ in 0..6 {
        servers.js("STREAM.LEADER.STEPDOWN.M", "");
        servers.wait(Duration::from_secs(2));
        assert!(header(&mut servers, "O", 1).contains("Nats-Subject: o.a"));
    }
    servers.js("STREAM.DELETE.O", "");
    assert!(header(&mut servers, "O", 1).contains("Nats-Stream: M"));
}

#[test]
fn a_republished_message_reaches_clients_and_other_streams() {
    let mut servers = Servers::serving(3);
    servers.listen("copy.>", "");
    let rule = json!({ "src": "o.a.>", "dest": "copy.>" });
    let mut config =
        json!({ "name": "O", "subjects": ["o.>"], "republish": rule, "num_replicas": 3 });
    servers.js_create(config.clone());
    servers.js_create(json!({ "name": "R", "subjects": ["copy.>"] }));
    for _ in 0..3 {
        publish(&mut servers, "a.x b");
        servers.js("STREAM.LEADER.STEPDOWN.O", "");
        servers.wait(Duration::from_secs(2));
    }
    assert_eq!(listing(&mut servers, "R"), "1:copy.x 2:copy.x 3:copy.x");
    let time = get(&mut servers, "O", &json!({ "seq": 3 }))["time"].clone();
    let expected = format!(
        "NATS/1.0\r\nNats-Stream: O\r\nNats-Subject: o.a.x\r\nNats-Sequence: 3\r\n\
         Nats-Time-Stamp: {}\r\nNats-Last-Sequence: 1\r\n\r\n",
        time.as_str().expect("it is text")
    );
    let copies = servers.received("copy.>");
    assert_eq!(
        (copies.len(), text(&copies[1].header), text(&copies[1].payload)),
        (3, expected, "a.x".into())
    );

    config["republish"]["headers_only"] = json!(true);
    servers.js_configure("UPDATE", &config);
    publish(&mut servers, "a.y");
    let copy = servers.received("copy.y").remove(0);
    assert!(copy.payload.is_empty() && copy.header.ends_with(b"\r\nNats-Msg-Size: 3\r\n\r\n"));

    servers.listen("$JS.API.>", "");
    config["republish"] = json!({ "src": "o.*", "dest": "$JS.API.STREAM.DELETE.{{wildcard(1)}}" });
    servers.js_configure("UPDATE", &config);
    publish(&mut servers, "R");
    assert_eq!(servers.received("$JS.API.>"), [], "the API is no destination");
}

#[test]
fn only_a_path_back_to_the_stream_is_a_cycle() {
    let mut servers = with_origin(1, "");
    let from = |names: &[&str]| Value::from_iter(names.iter().map(|name| json!({ "name": name })));
    for (config, is_cycle) in [
        (json!({ "name": "A", "sources": from(&["A"]) }), true),
        (json!({ "name": "A", "mirror": { "name": "A" } }), true),
        (json!({ "name": "A", "sources": from(&["O", "C"]) }), false),
        (json!({ "name": "B", "mirror": { "name": "A" } }), false),
        (json!({ "name": "C", "sources": from(&["B"]) }), true),
        (json!({ "name": "D", "sources": from(&["O", "A", "B"]) }), false),
        (
            json!({ "name": "E", "subjects": ["e"], "sources": [{ "name": "F", "filter_subject": "f" }] }),
            false,
        ),
        (
            json!({ "name": "F", "subjects": ["f"], "sources": [{ "name": "E", "filter_subject": "e" }] }),
            false,
        ),
    ] {
        let subject = format!("STREAM.CREATE.{}", config["name"].as_str().expect("it has a name"));
        let error = servers.js(&subject, &config.to_string())["error"]["description"].clone();
        assert_eq!(error, if is_cycle { json!("detected cycle") } else { Value::Null }, "{config}");
    }
}
