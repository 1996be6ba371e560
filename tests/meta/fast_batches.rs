//! Fast batches, as their publishers see them.

use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok};

fn servers(mut config: Value) -> Servers {
    let mut servers = Servers::serving(3);
    (config["name"], config["subjects"]) = (json!("S"), json!(["s.*"]));
    (config["num_replicas"], config["allow_batched"]) = (json!(3), json!(true));
    servers.js_create(config);
    servers.listen("in.>", "");
    servers
}

/// Sends messages of the batch `<id>.<window>.<gap mode>` without waiting, and summarizes the
/// responses. Each is `<number>.<operation>`, then optionally `/` and a header field.
fn send(servers: &mut Servers, batch: &str, messages: &str) -> String {
    for message in messages.split(' ') {
        let (position, field) = message.split_once('/').unwrap_or((message, ""));
        let header = format!("NATS/1.0\r\nNats-{field}\r\n\r\n");
        let header = if field.is_empty() { "" } else { &header };
        servers.client_queue("s.a", &format!("in.{batch}.{position}.$FI"), header, position);
    }
    servers.wait(Duration::from_millis(500));
    let summary = |it: Value| match it["type"].as_str() {
        Some("ack") => format!("ack {}/{}", it["seq"], it["msgs"]),
        Some("gap") => format!("gap {}-{}", it["last_seq"], it["seq"]),
        Some(_) => format!("err {} {}", it["seq"], it["error"]["err_code"]),
        None if it["error"].is_object() => it["error"]["err_code"].to_string(),
        None => format!("end {} at {}", it["count"], it["seq"]),
    };
    servers.received("in.>").iter().map(json).map(summary).collect::<Vec<_>>().join(", ")
}

fn stored(servers: &mut Servers) -> Value {
    servers.js("STREAM.INFO.S", "")["state"]["messages"].take()
}

#[test]
fn a_batch_reports_its_flow_gaps_errors_and_end() {
    let mut servers = servers(json!({}));
    for (batch, messages, responses, count) in [
        ("b.2.fail", "1.0 2.1 3.1 4.1 5.2", "ack 0/2, ack 2/2, ack 4/2, end 5 at 5", 5),
        // Messages in between share requests, which end at a window, a header and a gap.
        (
            "b.3.fail",
            "1.0 2.1 3.1 4.1 5.1 6.1 7.1 8.1/Msg-Id:x 9.1 10.1 11.2",
            "ack 0/3, ack 3/3, ack 6/3, ack 9/3, end 11 at 11",
            11,
        ),
        ("b.9.fail", "1.0 2.1 3.1 4.1 6.1 5.1", "ack 0/9, gap 5-6, end 4 at 4", 4),
        (
            "b.9.ok",
            "1.0 2.1 3.1 5.1 6.1 7.1/TTL:1 8.1 9.3",
            "ack 0/9, gap 4-5, err 7 10166, end 8 at 6",
            6,
        ),
        ("b.0.fail", "1.0 2.1 3.3", "ack 0/10, end 2 at 2", 2),
        ("b.9.fail", "1.2", "end 1 at 1", 1),
        ("b.9.fail", "1.0 3.1 4.2", "ack 0/9, gap 2-3, end 1 at 1", 1),
        ("b.9.ok", "1.0 3.1 4.2", "ack 0/9, gap 2-3, end 4 at 3", 3),
        ("b.9.ok", "1.0 2.1 2.1", "ack 0/9, gap 3-2, end 2 at 2", 2),
        ("b.9.ok", "1.0 1.4 3.4 4.2", "ack 0/9, ack 0/9, gap 2-4, ack 0/9, end 4 at 2", 2),
        ("b.9.fail", "1.0 2.1/TTL:1 3.2", "ack 0/9, err 2 10166, end 1 at 1", 1),
        ("b.9.ok", "1.0 2.1/TTL:1 3.2", "ack 0/9, err 2 10166, end 3 at 2", 2),
        // This refusal waits for a quorum, and the next message must not pass it.
        (
            "b.9.fail",
            "1.0 2.1/Expected-Last-Msg-Id:x 3.2",
            "ack 0/9, err 2 10070, end 1 at 1, 10208",
            1,
        ),
        ("b.9.fail", "1.0/Msg-Id:x 2.1/Msg-Id:x 3.2", "ack 0/9, end 3 at 2", 2),
        ("b.9.fail", "1.0/TTL:1 2.2", "ack 0/9, 10166, 10208", 0),
        ("b.9.fail", "1.0/Required-Api-Level:9 2.1 1.4", "10185, 10208, 10208", 0),
        (
            "b.9.fail",
            "1.0/Batch-Id:x 0.0 2.0 1.1 1.3 1.5",
            "10177, 10206, 10206, 10206, 10206, 10206",
            0,
        ),
        ("b.9.maybe", "1.0", "10206", 0),
        (&format!("{}.9.ok", "b".repeat(65)), "1.0", "10207", 0),
    ] {
        assert_eq!(send(&mut servers, batch, messages), responses, "{batch} {messages}");
        assert_eq!(stored(&mut servers), count, "{batch} {messages}");
        ok(servers.js("STREAM.DELETE.S", ""));
        let config =
            json!({"name": "S", "subjects": ["s.*"], "num_replicas": 3, "allow_batched": true});
        servers.js_create(config);
    }
}

#[test]
fn a_second_batch_starts_slowly_and_an_idle_one_is_forgotten() {
    let mut servers = servers(json!({}));
    assert_eq!(send(&mut servers, "a.900.ok", "1.0"), "ack 0/500");
    assert_eq!(send(&mut servers, "b.4.ok", "1.0 2.1 3.1"), "ack 0/1, ack 1/2, ack 3/4");
    servers.wait(Duration::from_secs(12));
    assert_eq!(send(&mut servers, "a.900.ok", "2.1"), "10208");
}

#[test]
fn no_message_is_acknowledged_without_a_quorum() {
    let mut servers = servers(json!({}));
    let leader = servers.stream_leader("S").expect("a leader");
    (1..3).for_each(|other| servers.stop((leader + other) % 3));
    assert_eq!(send(&mut servers, "a.1.fail", "1.0 2.1 3.2"), "ack 0/1");
    servers.wait(Duration::from_secs(30));
    let responses: Vec<_> = servers.received("in.>").iter().map(json).collect();
    assert_eq!(responses.iter().map(code).collect::<Vec<_>>(), [Some(10008)]);
}

#[test]
fn the_setting_survives_a_restart_and_can_be_turned_off() {
    let mut servers = servers(json!({"metadata": {"k": "v"}}));
    servers.restart_as_they_are();
    servers.wait(Duration::from_secs(20));
    let mut config = servers.js("STREAM.INFO.S", "")["config"].take();
    assert_eq!(config["allow_batched"], true);
    assert_eq!(config["metadata"]["_nats.req.level"], "4");
    assert!(!config.to_string().contains("_jetwake"), "{config}");
    config["allow_batched"] = json!(false);
    ok(servers.js("STREAM.UPDATE.S", &config.to_string()));
    assert_eq!(send(&mut servers, "a.1.ok", "1.0"), "10205");
    let mirror = json!({"name": "M", "mirror": {"name": "S"}, "allow_batched": true});
    assert_eq!(code(&servers.js("STREAM.CREATE.M", &mirror.to_string())), Some(10209));
}

#[test]
fn a_new_leader_continues_a_batch_unless_its_count_would_be_in_doubt() {
    let mut servers = servers(json!({}));
    let batches = ["a.9.fail", "b.9.fail", "c.9.ok", "d.9.fail"];
    for batch in batches {
        send(&mut servers, batch, "1.0 2.1");
    }
    assert_eq!(send(&mut servers, batches[3], "3.3"), "end 2 at 8");
    ok(servers.js("STREAM.LEADER.STEPDOWN.S", ""));
    servers.wait(Duration::from_secs(1));
    assert_eq!(send(&mut servers, batches[0], "2.4 3.1 4.2"), "ack 2/9, end 4 at 10");
    assert_eq!(send(&mut servers, batches[1], "4.1"), "10208");
    assert_eq!(send(&mut servers, batches[2], "4.1 5.3"), "gap 3-4, ack 2/9, end 4 at 11");
    assert_eq!(send(&mut servers, batches[3], "3.2"), "10208");
    assert_eq!(stored(&mut servers), 11);
}
