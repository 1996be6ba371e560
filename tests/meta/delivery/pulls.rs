//! Pull requests, their status messages, and priority groups.

use jetwake::event::ClientEvent;
use jetwake::internals::listener::PULLER;
use jetwake::time::Duration;
use serde_json::json;

use super::{Client, NEXT, run, text};
use crate::rig::Servers;

#[test]
fn a_pull_is_served_and_ends_with_the_status_that_applies() {
    run(&[
        (
            "the forms of a body",
            r#"publish a a a a a
            consumer {} => {"num_pending":5}
            pull a => a:1 #1 +4
            pull a 2 => a:2 #2 +3, a:3 #3 +2
            pull a garbage => a:4 #4 +1
            pull a {"batch":2} => a:5 #5 +0
            info => {"num_waiting":1,"num_pending":0,"num_ack_pending":5}
            publish a a => a:6 #6 +0
            info => {"num_waiting":0,"num_pending":1,"delivered":{"consumer_seq":6,"stream_seq":6}}"#,
        ),
        (
            "expiry and heartbeats",
            r#"consumer {}
            pull a {"batch":3,"expires":2500000000,"idle_heartbeat":1000000000}
            wait 900
            wait 200 => a:100 Idle Heartbeat Last-Consumer: 0 Last-Stream: 0
            publish a => a:1 #1 +0
            wait 950
            wait 100 => a:100 Idle Heartbeat Last-Consumer: 1 Last-Stream: 1
            wait 400 => a:408 Request Timeout Pending-Messages: 2 Pending-Bytes: 0
            publish a"#,
        ),
        (
            "no wait",
            r#"consumer {}
            pull a {"batch":3,"no_wait":true} => a:404 No Messages
            publish a
            pull a {"batch":3,"no_wait":true} => a:1 #1 +0, a:404 No Messages
            pull a {"batch":3,"no_wait":true,"expires":1000000000}
            publish a => a:2 #2 +0, a:404 No Messages"#,
        ),
        (
            "no wait, held up by max_ack_pending until a heartbeat is due",
            r#"consumer {"max_ack_pending":1}
            publish a a
            pull a {"batch":2,"no_wait":true,"expires":9000000000,"idle_heartbeat":1000000000} => a:1 #1 +1
            wait 1100 => a:404 No Messages
            ack 1"#,
        ),
        (
            "an inbox gets time to appear, unless it has just left",
            r#"consumer {}
            publish a a
            pull a => a:1 #1 +1
            unlisten in.*
            pull a
            info => {"num_waiting":0,"num_pending":1}
            pull b
            info => {"num_pending":0}"#,
        ),
        (
            "earlier requests claim all messages",
            r#"consumer {"max_ack_pending":1}
            publish a a
            pull a 5 => a:1 #1 +1
            pull b {"batch":1,"no_wait":true} => b:408 Requests Pending"#,
        ),
        (
            "bytes: each message has 3 of subject, 39 of reply and 4 of body",
            r#"consumer {}
            publish a a a a a
            pull a {"batch":9,"max_bytes":45} => a:409 Message Size Exceeds MaxBytes Pending-Messages: 9 Pending-Bytes: 45
            pull a {"batch":9,"max_bytes":46} => a:1 #1 +4
            pull a {"batch":9,"max_bytes":50} => a:2 #2 +3, a:409 Message Size Exceeds MaxBytes Pending-Messages: 8 Pending-Bytes: 4
            pull a {"batch":1,"max_bytes":50} => a:3 #3 +2, a:409 Batch Completed Pending-Messages: 0 Pending-Bytes: 4"#,
        ),
        (
            "limits and bad requests",
            r#"consumer {"max_batch":2,"max_expires":1500000000,"max_bytes":99,"max_waiting":1}
            pull a 3 => a:409 Exceeded MaxRequestBatch of 2
            pull a {"expires":2000000000} => a:409 Exceeded MaxRequestExpires of 1.5s
            pull a {"max_bytes":100} => a:409 Exceeded MaxRequestMaxBytes of 99
            pull a {"expires":9,"idle_heartbeat":5} => a:400 Bad Request - heartbeat value too large
            pull a {"min_pending":1} => a:400 Bad Request - Not a Overflow Priority consumer
            pull a {"id":"x"} => a:400 Bad Request - Not a Pinned Client Priority consumer
            pull a {"priority":10} => a:400 Bad Request - Priority must be between 0 and 9
            pull a {"expires":-1} => a:408 Request Timeout Pending-Messages: 0 Pending-Bytes: 0
            pull a
            pull b => b:409 Exceeded MaxWaiting
            api CONSUMER.DELETE.S.C
            nothing => a:409 Consumer Deleted"#,
        ),
        (
            "requests take turns, and one without a subscriber is dropped",
            r#"consumer {}
            listen gone
            send $JS.API.CONSUMER.MSG.NEXT.S.C 2
            pull b 2
            publish a a a => a:1 #1 +0, a:3 #3 +0, b:2 #2 +0
            unlisten in.*
            publish a
            listen in.*
            info => {"num_waiting":0,"num_pending":1}"#,
        ),
        (
            "a pause holds messages back",
            r#"consumer {"pause_until":"2026-01-01T00:01:00Z"} => {"paused":true}
            publish a
            pull a
            pull b {"no_wait":true} => b:404 No Messages
            wait 30000
            wait 30000 => a:1 #1 +0
            api CONSUMER.PAUSE.S.C {"pause_until":"2027-01-01T00:00:00Z"}
            pull a
            publish a
            api CONSUMER.PAUSE.S.C
            nothing => a:2 #2 +0"#,
        ),
    ]);
}

#[test]
fn a_priority_group_selects_the_request() {
    run(&[
        (
            "overflow",
            r#"consumer {"priority_groups":["g"],"priority_policy":"overflow"}
            pull a {"batch":1} => a:400 Bad Request - Priority Group missing
            pull a {"group":"h"} => a:400 Bad Request - Invalid Priority Group
            pull a {"batch":9,"group":"g","min_pending":3}
            publish a a
            publish a => a:1 #1 +2
            pull b {"batch":9,"group":"g","min_ack_pending":2}
            pull c {"batch":1,"group":"g"} => b:3 #3 +0, c:2 #2 +1"#,
        ),
        (
            "prioritized",
            r#"consumer {"priority_groups":["g"],"priority_policy":"prioritized"}
            pull a {"batch":9,"group":"g","priority":5}
            pull b {"batch":2,"group":"g","priority":1}
            publish a a a => a:3 #3 +0, b:1 #1 +0, b:2 #2 +0"#,
        ),
        (
            "pinned client",
            r#"consumer {"priority_groups":["g"],"priority_policy":"pinned_client","priority_timeout":5000000000}
            pull a {"batch":1,"group":"g"}
            pull b {"batch":9,"group":"g"}
            publish a a a => a:1 #1 +0 Pin-Id: $PIN
            event ADVISORY.CONSUMER.PINNED => {"count":1,"group":"g","account":"$G"}
            pull c {"batch":1,"group":"g","id":"other"} => c:423 Pin-Id mismatch
            wait 4000
            pull a {"batch":1,"group":"g","id":"$PIN"} => a:2 #2 +1 Pin-Id: $PIN
            wait 4000
            wait 1100 => b:3 #3 +0 Pin-Id: $PIN
            event ADVISORY.CONSUMER.UNPINNED => {"count":1,"reason":"timeout"}
            api CONSUMER.UNPIN.S.C {"group":"h"} => {"error":{"err_code":10160}}
            api CONSUMER.UNPIN.S.C {"group":"g"}
            event ADVISORY.CONSUMER.UNPINNED => {"count":1,"reason":"admin"}
            publish a => b:423 Wrong-Pin-Id Pending-Messages: 8 Pending-Bytes: 0"#,
        ),
    ]);
}

#[test]
fn the_text_of_a_malformed_pull_stays_inside_the_status_line() {
    let mut client = Client::new();
    client.script("consumer {}");
    for body in ["{", r#"{"batch":"a\r\nb: c"}"#, r#"{"batch":1e99}"#, &"{\"a\":[".repeat(9999)] {
        client.servers.client_send(super::NEXT, "in.a", "", body);
        let [status] = &client.servers.received("in.a")[..] else { panic!("one status: {body}") };
        let line = text(&status.header).strip_suffix("\r\n\r\n").expect("the header ends");
        assert!(line.starts_with("NATS/1.0 400 Bad Request - "), "{line}");
        assert!(!line.contains(['\r', '\n']), "{line}");
    }
}

#[test]
fn a_publisher_forges_neither_a_status_nor_a_field_of_the_server() {
    struct Case {
        published: &'static str,
        pulled: &'static str,
    }
    let mut client = Client::new();
    let config = serde_json::json!({
        "name": "S", "subjects": ["s.>"], "num_replicas": 3, "allow_direct": true,
        "republish": { "src": "s.>", "dest": "again.>" },
    });
    client.servers.js_configure("UPDATE", &config);
    client.script("consumer {} \n listen again.> \n listen got");
    for (sequence, Case { published, pulled }) in (1..).zip([
        Case { published: " 404 No Messages|Order: 7", pulled: "Order: 7" },
        Case { published: "|Status: 503", pulled: "status: 503" },
        Case { published: "|Nats-Pin-Id: mine", pulled: "nats-pin-id: mine" },
        Case { published: "|Nats-Sequence: 99", pulled: "Sequence: 99" },
    ]) {
        let header = format!("NATS/1.0{published}||").replace('|', "\r\n");
        client.servers.client_send("s.a", "", &header, "");
        client.script(&format!("wait 100 \n pull a => a:{sequence} #{sequence} +0 {pulled}"));
        let request = format!(r#"{{"seq":{sequence}}}"#);
        client.servers.client_send("$JS.API.DIRECT.GET.S", "got", "", &request);
        for subject in ["got", "again.a"] {
            let message = client.servers.received(subject).remove(0);
            let lines = Vec::from_iter(super::text(&message.header).lines());
            let first = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name));
            assert_eq!((lines[0], first("Status:")), ("NATS/1.0", None), "{subject}");
            assert_eq!(first("Nats-Sequence: "), Some(&*sequence.to_string()), "{subject}");
        }
    }
}

#[test]
fn a_revocation_ends_the_pulls_with_its_number_and_no_others() {
    let mut servers = Servers::serving(1);
    servers.js_create(json!({ "name": "S", "subjects": ["s.>"] }));
    servers.js_consumer("S", "C", json!({}));
    servers.listen("in.*", "");
    for puller in [7, 8] {
        let header = format!("NATS/1.0\r\n{PULLER}: {puller}\r\n\r\n");
        servers.client_send(NEXT, &format!("in.{puller}"), &header, "10");
    }
    servers.client_event(0, ClientEvent::RevokePulls(7..=7));
    servers.js_publish("s.a", "");
    servers.js_publish("s.b", "");
    servers.wait(Duration::from_millis(100));
    let statuses =
        Vec::from_iter(servers.received("in.7").into_iter().map(|message| message.header));
    assert!(
        matches!(&statuses[..], [only] if only.starts_with(b"NATS/1.0 409 Leadership Change")),
        "{statuses:?}"
    );
    assert_eq!(servers.received("in.8").len(), 2);
}
