//! Push consumers, ordered consumers and inactivity.

use jetwake::event::ClientEvent;
use jetwake::time::Duration;
use serde_json::json;

use super::{Client, run};
use crate::rig::Servers;

#[test]
fn a_push_consumer_sends_only_while_a_client_subscribes() {
    run(&[
        (
            "interest and heartbeats",
            r#"publish a
            consumer {"deliver_subject":"in.a","idle_heartbeat":1000000000} => {"push_bound":null}
            wait 3000
            listen in.a => a:1 #1 +0
            info => {"push_bound":true}
            pull b => b:409 Consumer is push based
            wait 1100 => a:100 Idle Heartbeat Last-Consumer: 1 Last-Stream: 1
            unlisten in.a
            publish a
            wait 3000
            unlisten in.*
            consumer {"deliver_subject":"in.b"}
            listen in.b => b:1 #2 +1 x2, b:2 #3 +0"#,
        ),
        (
            "a deliver group",
            r#"consumer {"deliver_subject":"in.a","deliver_group":"q"}
            unlisten in.*
            publish a
            listen in.a other
            listen in.a q => a:1 #1 +0"#,
        ),
        (
            "a second worker cannot take the deliveries from the first",
            r#"unlisten in.*
            listen in.a q
            listen in.b q
            consumer {"deliver_subject":"in.a","deliver_group":"q"}
            consumer {"deliver_subject":"in.b"} => {"error":{"err_code":10013}}
            publish a => a:1 #1 +0
            unlisten in.a q
            consumer {}
            publish a => b:1 #2 +0 x2, b:2 #3 +0"#,
        ),
        (
            "the response to a create counts the messages before any is sent",
            r#"publish a a
            listen in.a
            consumer {"deliver_subject":"in.a","ack_policy":"none","mem_storage":true,"num_replicas":1} => {"num_pending":2}
            nothing => a:1 #1 +1, a:2 #2 +0"#,
        ),
    ]);
}

#[test]
fn a_push_consumer_delivers_into_the_stream_that_captures_its_subject() {
    run(&[
        (
            "a stream that is created later starts the consumer, and its deletion stops it",
            r#"publish a b
            consumer {"deliver_subject":"copy","ack_policy":"none"}
            api STREAM.CREATE.T {"name":"T","subjects":["copy"],"num_replicas":3}
            wait 200
            publish c
            info => {"push_bound":true,"num_pending":0}
            api STREAM.INFO.T => {"state":{"messages":3}}
            api STREAM.MSG.GET.T {"seq":2} => {"message":{"subject":"s.b"}}
            consumer {"deliver_subject":"other"} => {"error":{"err_code":10013}}
            api STREAM.DELETE.T
            publish d
            info => {"push_bound":null,"num_pending":1}"#,
        ),
        (
            "a wildcard does not start the consumer, but receives what a client does",
            r#"api STREAM.CREATE.T {"name":"T","subjects":["in.*"]}
            publish a
            consumer {"deliver_subject":"in.a"} => {"push_bound":null}
            listen in.a => a:1 #1 +0
            api STREAM.INFO.T => {"state":{"messages":1}}"#,
        ),
        (
            "a stream does not capture the deliveries of its own consumer",
            r#"consumer {"deliver_subject":"in.a"}
            api STREAM.UPDATE.S {"name":"S","subjects":["s.>","in.a"],"num_replicas":3}
            listen in.a
            publish a => a:1 #1 +0
            api STREAM.INFO.S => {"state":{"messages":1}}"#,
        ),
    ]);
}

#[test]
fn deliveries_into_a_stream_wait_for_its_leader_and_need_no_flow_control() {
    let mut client = Client::new();
    client.script(r#"api STREAM.CREATE.T {"name":"T","subjects":["copy"]}"#);
    let holder = (0..3).find(|at| client.servers.group(*at, "T").is_some()).expect("it is placed");
    publish_large(&mut client, 12);
    client.servers.stop(holder);
    client.script(
        r#"wait 20000
        consumer {"deliver_subject":"copy","ack_policy":"none","flow_control":true,"idle_heartbeat":1000000000}
        wait 2000
        info => {"num_pending":12}"#,
    );
    assert_ne!(client.leader(), holder);
    client.servers.start(holder);
    client.script(
        r#"wait 20000
        api STREAM.INFO.T => {"state":{"messages":12}}"#,
    );
}

#[test]
fn an_inactive_consumer_is_deleted() {
    const GONE: &str = r#"info => {"error":{"err_code":10014}}"#;
    let push = r#"consumer {"durable_name":"","name":"C","deliver_subject":"in.a"}
        listen in.a
        wait 20000
        unlisten in.a
        wait 4900
        info
        wait 200"#;
    let pull = r#"consumer {"inactive_threshold":1000000000,"ack_wait":5000000000}
        pull a
        wait 20000
        publish a => a:1 #1 +0
        wait 5900
        info
        wait 300"#;
    let abandoned = r#"consumer {"inactive_threshold":1000000000}
        pull a
        unlisten in.*
        wait 2200"#;
    for script in [push, pull, abandoned] {
        run(&[("inactive", &format!("{script}\n{GONE}"))]);
    }
    run(&[("durable", "consumer {} \n wait 20000 \n info")]);
}

/// Publishes messages of 512 KiB.
fn publish_large(client: &mut Client, count: usize) {
    let payload = "x".repeat(512 << 10);
    (0..count).for_each(|_| drop(client.servers.js_publish("s.a", &payload)));
}

#[test]
fn flow_control_holds_messages_back_until_the_client_responds() {
    let mut client = Client::new();
    publish_large(&mut client, 6);
    client.script(
        r#"consumer {"deliver_subject":"in.a","ack_policy":"none","flow_control":true,"idle_heartbeat":1000000000}
        listen in.a => a:1 #1 +5, a:2 #2 +4, a:100 FlowControl Request, a:3 #3 +3, a:4 #4 +2
        wait 1100 => a:100 Idle Heartbeat Last-Consumer: 4 Last-Stream: 4 Consumer-Stalled: $FLOW
        send $JS.FC.S.C.wrong
        flow => a:5 #5 +1, a:6 #6 +0, a:100 FlowControl Request"#,
    );
}

#[test]
fn a_rate_limit_and_a_congested_connection_delay_messages() {
    let mut client = Client::new();
    publish_large(&mut client, 4);
    client.script(r#"consumer {"deliver_subject":"in.a","rate_limit_bps":4194304}"#);
    client.servers.client_event(client.leader(), ClientEvent::Congested(true));
    client.script("listen in.a \n wait 1000");
    client.servers.client_event(client.leader(), ClientEvent::Congested(false));
    client.script(
        "nothing => a:1 #1 +3, a:2 #2 +2
        wait 900 => a:3 #3 +1
        wait 200 => a:4 #4 +0",
    );
}

/// `JETWAKE_ORDERED_CONSUMERS` sets their number.
#[test]
fn abandoned_ordered_consumers_leave_nothing_behind() {
    let count = std::env::var("JETWAKE_ORDERED_CONSUMERS").map_or(100, |n| n.parse().unwrap());
    let mut client = Client::new();
    client.script("publish a b");
    let servers = &mut client.servers;
    let before: Vec<_> = (0..3).map(|at| (servers.on_disk(at), servers.open_groups(at))).collect();
    for number in 0..count {
        let inbox = format!("ordered.{number}");
        let config = json!({
            "name": format!("O{number}"), "deliver_subject": inbox, "filter_subject": "s.b",
            "ack_policy": "none", "max_deliver": 1, "mem_storage": true, "num_replicas": 1,
            "flow_control": true, "idle_heartbeat": 5_000_000_000_u64,
        });
        servers.listen(&inbox, "");
        let request = json!({ "stream_name": "S", "config": config }).to_string();
        assert_eq!(servers.js(&format!("CONSUMER.CREATE.S.O{number}"), &request)["num_pending"], 1);
        assert_eq!(servers.received(&inbox).len(), 1);
        servers.unlisten(&inbox, "");
    }
    servers.wait(Duration::from_secs(8));
    assert_eq!(servers.js("CONSUMER.NAMES.S", "")["total"], 0);
    assert_eq!(servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.O0", "in.a", "", ""), 0);
    for (at, before) in before.into_iter().enumerate() {
        assert_eq!((servers.on_disk(at), servers.open_groups(at)), before);
        let node = format!("{:?}", servers.node(at));
        assert!(node.contains("dispatchers: {}") && node.contains("watches: {}"));
        assert!(
            node.contains("pushing: {}") && node.contains("held: 0, waiting: [], called: None")
        );
    }
}

#[test]
fn a_message_reaches_exactly_the_waiting_consumers_that_match_it() {
    let mut client = Client::new();
    let servers = &mut client.servers;
    let filters = ["s.a", "s.b", "s.*", "s.a.>", "s.>", "s.c", "s.*.x", "s.d", "s.e", "s.f"];
    for (number, filter) in filters.iter().enumerate() {
        let inbox = format!("to.{number}");
        let config = json!({ "deliver_subject": inbox, "filter_subject": filter });
        servers.listen(&inbox, "");
        servers
            .js("CONSUMER.CREATE.S", &json!({ "stream_name": "S", "config": config }).to_string());
    }
    for subject in ["s.a", "s.a.x", "s.z", "s.b", "s.a"] {
        servers.js_publish(subject, "");
        for (number, filter) in filters.iter().enumerate() {
            let matches = jetwake::subject::matches(filter.as_bytes(), subject.as_bytes());
            let received = servers.received(&format!("to.{number}")).len();
            assert_eq!(received, usize::from(matches), "{filter} {subject}");
        }
    }
}

#[test]
fn the_log_of_an_ordered_consumer_stays_small() {
    let mut client = Client::new();
    client.script(
        r#"consumer {"deliver_subject":"in.a","ack_policy":"none","mem_storage":true,"num_replicas":1}
        listen in.a"#,
    );
    let (leader, servers) = (client.leader(), &mut client.servers);
    (0..800).for_each(|_| assert_eq!(servers.client_send("s.a", "", "", ""), 1));
    assert_eq!(servers.received("in.a").len(), 800);
    let group = servers.consumer_group(leader, "S", "C").expect("it runs there");
    let log = servers.node(leader).status(group).expect("it is open").size;
    assert!(log.records < 600, "{log:?}");
}

#[test]
fn a_consumer_that_acknowledges_by_flow_control_asks_a_second_after_a_burst() {
    Client::new().script(
        r#"consumer {"deliver_subject":"in.a","ack_policy":"flow_control","idle_heartbeat":61000000000} => {"error":{"err_code":10052}}
        consumer {"idle_heartbeat":20000000000} => {"config":{"idle_heartbeat":20000000000}}
        listen in.a
        publish a => a:1 #1 +0
        wait 900
        wait 200 => a:100 FlowControl Request"#,
    );
}

#[test]
fn a_delivery_from_elsewhere_keeps_its_subject_unless_the_stream_listens_to_that() {
    let mut servers = Servers::serving(1);
    servers.js_create(json!({ "name": "T", "subjects": ["inbound", "keys.*"] }));
    let cases = [("orders.1", "orders.1"), ("keys.admin", "inbound"), ("orders.*", "inbound")];
    for (sequence, (stored, expected)) in (1..).zip(cases) {
        servers.client_send("inbound", &format!("$JS.ACK.S.C.1.2.3.4.5@{stored}"), "", "x");
        servers.wait(Duration::from_millis(100));
        let response = servers.js("STREAM.MSG.GET.T", &json!({ "seq": sequence }).to_string());
        assert_eq!(response["message"]["subject"], expected, "{stored}");
    }
}

#[test]
fn the_sender_of_a_delivery_chooses_no_subject_that_has_a_further_effect() {
    const REQUEST: &str = "NATS/1.0\r\nNats-Request-Info: {\"acc\":\"GUEST\"}\r\n\r\n";
    for (mut config, header, expected) in [
        (json!({ "subject_transform": { "src": "in.*", "dest": "keys.$1" } }), "", "keys.guest"),
        (json!({ "republish": { "src": ">", "dest": "out.>" } }), "", "in.guest"),
        (json!({ "sources": [{ "name": "KEYS" }] }), "", "in.guest"),
        (json!({}), REQUEST, "in.guest"),
    ] {
        let mut servers = Servers::serving(1);
        (config["name"], config["subjects"]) = (json!("T"), json!(["in.*"]));
        servers.js_create(config.clone());
        servers.client_send("in.guest", "$JS.ACK.S.C.1.2.3.4.5@keys.admin", header, "x");
        servers.wait(Duration::from_millis(100));
        let response = servers.js("STREAM.MSG.GET.T", r#"{"seq":1}"#);
        assert_eq!(response["message"]["subject"], expected, "{config}");
    }
}
