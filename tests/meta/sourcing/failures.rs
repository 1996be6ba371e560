//! Mirrors and sources across crashes, leader changes and missing origins.

use super::*;

fn await_leaders(servers: &mut Servers, streams: &[&str]) {
    servers.wait_for("leaders", |servers| {
        servers.leader().is_some()
            && streams.iter().all(|name| servers.stream_leader(name).is_some())
    });
}

#[test]
fn copies_resume_after_each_server_has_crashed() {
    let mut servers = with_origin(3, "");
    servers.js_create(json!({ "name": "M", "mirror": { "name": "O" } }));
    servers.js_create(json!({ "name": "S", "sources": [{ "name": "O" }], "num_replicas": 3 }));
    for at in 0..3 {
        publish(&mut servers, "a");
        servers.stop(at);
        await_leaders(&mut servers, &["O", "S"]);
        publish(&mut servers, "b");
        servers.start(at);
        await_leaders(&mut servers, &["O", "S", "M"]);
    }
    let expected = "1:o.a 2:o.b 3:o.a 4:o.b 5:o.a 6:o.b";
    assert_eq!([listing(&mut servers, "M"), listing(&mut servers, "S")], [expected; 2]);
}

#[test]
fn a_link_finds_the_leader_of_an_origin_on_other_servers() {
    let mut servers = Servers::serving(4);
    servers.js_create(json!({ "name": "O", "subjects": ["o.>"], "num_replicas": 3 }));
    servers.js_create(json!({ "name": "M", "mirror": { "name": "O" } }));
    let mirror = servers.stream_leader("M").expect("it has a leader");
    assert_eq!(servers.group(mirror, "O"), None);
    publish(&mut servers, "a");
    servers.js("STREAM.LEADER.STEPDOWN.O", "");
    await_leaders(&mut servers, &["O"]);
    publish(&mut servers, "b");
    assert_eq!(listing(&mut servers, "M"), "1:o.a 2:o.b");
    servers.stop(servers.stream_leader("O").expect("it has a leader"));
    await_leaders(&mut servers, &["O"]);
    publish(&mut servers, "c");
    assert_eq!(listing(&mut servers, "M"), "1:o.a 2:o.b 3:o.c");
}

#[test]
fn a_position_outlasts_its_messages_in_the_store_and_in_snapshots() {
    let mut servers = with_origin(3, "a");
    servers.js_create(json!({ "name": "S", "sources": [{ "name": "O" }], "num_replicas": 3 }));
    let behind = (servers.stream_leader("S").expect("it has a leader") + 1) % 3;
    servers.stop(behind);
    await_leaders(&mut servers, &["O", "S"]);
    publish(&mut servers, "b c");
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b 3:o.c");
    servers.js("STREAM.PURGE.S", "");
    compact(&mut servers, "S");
    servers.start(behind);
    servers.wait(Duration::from_secs(10));
    for restart in [false, true] {
        if restart {
            servers.restart_as_they_are();
        }
        for at in 0..3 {
            await_leaders(&mut servers, &["O", "S"]);
            servers.wait(Duration::from_secs(2));
            if servers.stream_leader("S") != Some(at) {
                servers.ask_stream("S", Request::StepDown { to: Some(servers.peer(at)) });
            }
            servers.wait_for("the transfer", |servers| servers.stream_leader("S") == Some(at));
            assert_eq!(listing(&mut servers, "S"), "", "led by {at}");
        }
    }
    publish(&mut servers, "d");
    assert_eq!(listing(&mut servers, "S"), "4:o.d");
}

#[test]
fn a_source_starts_over_with_a_new_origin_and_a_mirror_reports_it() {
    let mut servers = with_origin(1, "a b");
    servers.js_create(json!({ "name": "M", "mirror": { "name": "O" } }));
    servers.js_create(json!({ "name": "S", "sources": [{ "name": "O" }] }));
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b");
    servers.js("STREAM.DELETE.O", "");
    servers.wait(Duration::from_secs(3));
    assert_eq!(info(&mut servers, "M")["mirror"]["error"]["err_code"], 10059);
    servers.js_create(json!({ "name": "O", "subjects": ["o.>"] }));
    publish(&mut servers, "c");
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b 3:o.c");
    assert_eq!(info(&mut servers, "S")["sources"][0]["error"], Value::Null);
    let why = "stream \"O\" has started over since sequence 2 was copied, so the mirror keeps its \
               messages and stops: recreate the copy";
    assert_eq!(info(&mut servers, "M")["mirror"]["error"]["description"], why);
}

#[test]
fn an_interest_stream_or_work_queue_keeps_what_is_not_copied_yet() {
    for retention in ["interest", "workqueue"] {
        let mut servers = Servers::serving(3);
        let origin =
            json!({ "name": "O", "subjects": ["o.>"], "retention": retention, "num_replicas": 3 });
        servers.js_create(origin);
        let sources = json!([{ "name": "O", "filter_subject": "o.a" }]);
        servers
            .js_create(json!({ "name": "S", "sources": sources, "max_msgs": 1, "discard": "new" }));
        servers.js("CONSUMER.CREATE.O.C", &consumer_request("O", "C", ""));
        let consume = |servers: &mut Servers, tokens: &str| {
            for token in tokens.split(' ') {
                publish(servers, token);
                acknowledge_next(servers);
            }
        };
        consume(&mut servers, "a a b");
        assert_eq!(listing(&mut servers, "O"), "2:o.a", "{retention}");
        servers.js("STREAM.PURGE.S", "");
        assert_eq!([listing(&mut servers, "S"), listing(&mut servers, "O")], ["2:o.a", ""]);
        consume(&mut servers, "a");
        assert_eq!(listing(&mut servers, "O"), "4:o.a");
        servers.js("STREAM.DELETE.S", "");
        assert_eq!(listing(&mut servers, "O"), "", "{retention}");
    }
}

#[test]
fn a_mirror_copies_a_message_from_before_the_size_limit_was_lowered() {
    let mut servers = Servers::serving(1);
    servers.js_create(json!({"name": "A"}));
    servers.js_publish("A", &"x".repeat(200_000));
    servers.client_event(
        0,
        jetwake::event::ClientEvent::MaxMessage(jetwake::ids::ByteCount::new(1000)),
    );
    servers.js_create(json!({"name": "M", "mirror": {"name": "A"}}));
    servers.wait(jetwake::time::Duration::from_secs(5));
    assert_eq!(servers.js("STREAM.INFO.M", "")["state"]["messages"], 1);
}
