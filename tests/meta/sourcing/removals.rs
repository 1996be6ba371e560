//! Copying removes a message only where that stream's own configuration allows it.

use super::*;

fn publish_with(servers: &mut Servers, subject: &str, fields: &str) {
    let ack = servers.request(subject, &format!("NATS/1.0\r\n{fields}\r\n\r\n"), "");
    let ack = text(&ack.expect("the stream responds").payload);
    assert!(!ack.contains("error"), "{ack}");
}

fn with_retained_origin(retention: &str, storage: &str) -> Servers {
    let mut servers = Servers::serving(3);
    let origin =
        json!({ "name": "O", "subjects": ["o.>"], "retention": retention, "storage": storage });
    servers.js_create(origin);
    servers
}

#[test]
fn a_copied_rollup_removes_messages_only_where_rollups_are_allowed() {
    for (fields, rolled_up) in [
        ("Nats-Rollup: all", "3:o.a"),
        ("Nats-Rollup: sub", "2:o.b 3:o.a"),
        ("Nats-Schedule-Next: purge\r\nNats-Scheduler: o.b", "1:o.a 3:o.a"),
    ] {
        let mut servers = Servers::serving(3);
        let origin = json!({ "name": "O", "subjects": ["o.>"], "allow_msg_schedules": true });
        servers.js_create(origin);
        let origin = json!({ "name": "O" });
        let copies = [
            (json!({ "name": "A", "sources": [origin] }), "1:o.a 2:o.b 3:o.a"),
            (json!({ "name": "B", "mirror": origin }), "1:o.a 2:o.b 3:o.a"),
            (json!({ "name": "C", "sources": [origin], "allow_rollup_hdrs": true }), rolled_up),
            (json!({ "name": "D", "mirror": origin, "allow_rollup_hdrs": true }), rolled_up),
            // The rollup makes no room here, so it waits.
            (
                json!({ "name": "E", "sources": [origin], "discard": "new",
                    "discard_new_per_subject": true, "max_msgs_per_subject": 1 }),
                "1:o.a 2:o.b",
            ),
        ];
        for (config, _) in &copies {
            servers.js_create(config.clone());
        }
        publish(&mut servers, "a");
        let schedule = "Nats-Schedule: @at 2100-01-01T00:00:00Z\r\nNats-Schedule-Target: o.c";
        publish_with(&mut servers, "o.b", schedule);
        servers.wait(Duration::from_secs(3));
        publish_with(&mut servers, "o.a", fields);
        for (config, expected) in copies {
            let name = config["name"].as_str().expect("it has a name");
            assert_eq!(listing(&mut servers, name), expected, "{fields} in {config}");
        }
    }
}

#[test]
fn a_delete_marker_and_a_ttl_remove_nothing_from_an_archive() {
    let mut servers = Servers::serving(3);
    let minute = 60_000_000_000_u64;
    let origin = json!({ "name": "O", "subjects": ["o.>"], "subject_delete_marker_ttl": minute,
        "max_msgs_per_subject": 1 });
    servers.js_create(origin);
    servers.js_create(json!({ "name": "S", "sources": [{ "name": "O" }] }));
    publish_with(&mut servers, "o.a", "Nats-TTL: 5s");
    servers.wait(Duration::from_secs(70));
    assert_eq!([listing(&mut servers, "O"), listing(&mut servers, "S")], ["", "1:o.a 2:o.a"]);
}

#[test]
fn sources_without_a_duplicate_window_keep_messages_with_equal_ids() {
    let mut servers = with_origin(1, "");
    publish_with(&mut servers, "o.a", "Nats-Msg-Id: 7");
    let sources = json!([{ "name": "O" }, { "name": "O", "filter_subject": "o.*" }]);
    servers.js_create(json!({ "name": "S", "subjects": ["s"], "sources": sources }));
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.a");
    publish_with(&mut servers, "s", "Nats-Msg-Id: 7");
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.a 3:s");
}

/// Restarts the server of `O`, which loses that stream's messages and log.
fn restart_origin_empty(servers: &mut Servers) {
    let at = servers.stream_leader("O").expect("it has a leader");
    servers.stop(at);
    servers.keep_meta_alone(at);
    servers.start(at);
    servers.await_stream_leader("O");
}

#[test]
fn a_source_starts_over_when_an_origin_in_memory_does() {
    for retention in ["limits", "interest", "workqueue"] {
        for (later, expected) in
            [("c", "1:o.a 2:o.b 3:o.c"), ("c d e", "1:o.a 2:o.b 3:o.c 4:o.d 5:o.e")]
        {
            let mut servers = with_retained_origin(retention, "memory");
            let sources = json!([{ "name": "O" }]);
            servers.js_create(json!({ "name": "S", "sources": sources, "num_replicas": 3 }));
            publish(&mut servers, "a b");
            assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b");
            restart_origin_empty(&mut servers);
            publish(&mut servers, later);
            servers.wait(Duration::from_secs(20));
            assert_eq!(listing(&mut servers, "S"), expected, "{retention}");
        }
    }
}

#[test]
fn a_source_keeps_its_position_while_an_origin_in_memory_keeps_its_state() {
    let mut servers = with_retained_origin("limits", "memory");
    servers.js_create(json!({ "name": "S", "sources": [{ "name": "O" }] }));
    publish(&mut servers, "a");
    compact(&mut servers, "O");
    let first = servers.stream_leader("O");
    let origin =
        json!({ "name": "O", "subjects": ["o.>"], "storage": "memory", "num_replicas": 3 });
    servers.js_configure("UPDATE", &origin);
    servers.wait_for("three replicas", |servers| servers.members_of_stream("O") == Some(3));
    servers.wait(Duration::from_secs(5));
    for stream in ["O", "S"] {
        servers.js(&format!("STREAM.LEADER.STEPDOWN.{stream}"), "");
        servers.wait(Duration::from_secs(5));
    }
    assert_ne!(servers.stream_leader("O"), first);
    publish(&mut servers, "b");
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.b");
}

#[test]
fn a_new_origin_keeps_the_messages_that_its_mirror_cannot_copy() {
    for (retention, later) in [("interest", "c"), ("interest", "c d e"), ("workqueue", "c d e")] {
        let mut servers = with_retained_origin(retention, "memory");
        servers.js_create(json!({ "name": "M", "mirror": { "name": "O" }, "num_replicas": 3 }));
        publish(&mut servers, "a b");
        assert_eq!(listing(&mut servers, "M"), "1:o.a 2:o.b");
        restart_origin_empty(&mut servers);
        publish(&mut servers, later);
        servers.wait(Duration::from_secs(20));
        assert_eq!(messages(&mut servers, "O").len(), later.split(' ').count(), "{retention}");
        let error = info(&mut servers, "M")["mirror"]["error"].to_string();
        assert!(error.contains("recreate the copy"), "{error}");
    }
}

#[test]
fn a_source_that_is_behind_holds_only_its_own_subjects() {
    for retention in ["interest", "workqueue"] {
        let mut servers = with_retained_origin(retention, "file");
        servers.js_consumer("O", "C", json!({ "filter_subject": "o.job" }));
        let sources = json!([{ "name": "O", "filter_subject": "o.a" }]);
        let full = json!({ "name": "S", "sources": sources, "max_msgs": 1, "discard": "new" });
        servers.js_create(full);
        publish(&mut servers, "a a job job");
        acknowledge_next(&mut servers);
        assert_eq!(listing(&mut servers, "O"), "2:o.a 4:o.job", "{retention}");
        servers.js("STREAM.PURGE.S", "");
        assert_eq!(listing(&mut servers, "O"), "4:o.job", "{retention}");
    }
}

#[test]
fn a_work_queue_removes_what_is_copied_unless_a_consumer_matches_it() {
    let mut servers = with_retained_origin("workqueue", "file");
    servers.js_consumer("O", "C", json!({ "filter_subject": "o.a.job" }));
    publish(&mut servers, "a.early a.x b a.job a.y");
    let sources = json!([{ "name": "O", "filter_subject": "o.a.*", "opt_start_seq": 2 }]);
    servers.js_create(json!({ "name": "S", "sources": sources }));
    assert_eq!(listing(&mut servers, "S"), "1:o.a.x 2:o.a.job 3:o.a.y");
    assert_eq!(listing(&mut servers, "O"), "1:o.a.early 3:o.b 4:o.a.job");
    acknowledge_next(&mut servers);
    assert_eq!(listing(&mut servers, "O"), "1:o.a.early 3:o.b");

    // A second link holds a message that the first has copied, until it is deleted.
    let mirror = json!({ "name": "O", "opt_start_seq": 6 });
    servers.js_create(json!({ "name": "M", "mirror": mirror, "max_msgs": 1, "discard": "new" }));
    publish(&mut servers, "a.x a.y");
    assert_eq!(listing(&mut servers, "O"), "1:o.a.early 3:o.b 7:o.a.y");
    servers.js("STREAM.DELETE.M", "");
    assert_eq!(listing(&mut servers, "O"), "1:o.a.early 3:o.b");
}
