//! Limits on capacity: the assignments must fit into a snapshot of the meta group, and a server's
//! messages into what it offers.

use jetwake::config::Config;
use jetwake::event::{ClientEvent, Request};
use jetwake::ids::{ByteCount, RequestId};
use jetwake::limits::Limits;
use jetwake::options::{Options, ServerOptions};
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{META, Servers, api, code};

/// "insufficient resources"
const NO_ROOM: u64 = 10023;

/// As little may be unpacked as there can be: the longest subject, and a small message.
fn unpacking_little() -> Limits {
    let [decompressed, message] = [68, 1].map(|kibibytes| ByteCount::new(kibibytes << 10));
    Limits { decompressed, message, ..Limits::default() }
}

/// A consumer of the stream S with so many bytes of metadata.
fn consumer(name: &str, metadata: usize) -> (String, String) {
    let metadata = "x".repeat(metadata);
    let config = format!(r#"{{"durable_name":"{name}","metadata":{{"m":"{metadata}"}}}}"#);
    let request = format!(r#"{{"stream_name":"S","config":{config}}}"#);
    (format!("CONSUMER.CREATE.S.{name}"), request)
}

/// Fails if only what is committed counts, or nothing does.
#[test]
fn no_more_is_assigned_than_a_snapshot_can_have() {
    let mut servers = Servers::led(2);
    servers.restart_within(&unpacking_little());
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    // All of them arrive before the first is committed.
    let leader = servers.meta_leader();
    servers.delay_meta(1 - leader);
    let ask = |number: usize| {
        let (subject, request) = consumer(&format!("c{number}"), 1_000);
        servers.ask(leader, META, api(&subject, &request))
    };
    let asked: Vec<RequestId> = (0..100).map(ask).collect();
    servers.let_meta_arrive();
    let answers: Vec<_> = asked.into_iter().filter_map(|id| servers.answer(id)).collect();
    let taken = answers.iter().take_while(|answer| code(answer).is_none()).count();
    assert!((25..60).contains(&taken), "{taken} have room");
    assert!(answers[taken..].iter().all(|answer| code(answer) == Some(NO_ROOM)));
    servers.snapshot_meta([leader]);
    assert!(servers.has_meta_snapshot(leader) && servers.refused_snapshots == 0);

    // An update that needs no more room is accepted, and a removal makes room.
    let mut request = |name: &str, metadata: usize| {
        let (subject, request) = consumer(name, metadata);
        code(&servers.api(&subject, &request))
    };
    assert_eq!(request("c0", 5_000), Some(NO_ROOM));
    assert_eq!(request("more", 1_000), Some(NO_ROOM));
    assert_eq!([request("c0", 1_000), request("c0", 0), request("c1", 0)], [None; 3]);
    assert_eq!(request("more", 1_000), None);
    assert_eq!(request("larger", 3_000), Some(NO_ROOM));
    for name in ["c2", "c3", "c4"] {
        assert_eq!(servers.api(&format!("CONSUMER.DELETE.S.{name}"), "")["success"], true);
    }
    let (subject, request) = consumer("larger", 3_000);
    assert_eq!(code(&servers.api(&subject, &request)), None);
    assert_eq!(servers.api("STREAM.DELETE.S", "")["success"], true);
    servers.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    let (subject, request) = consumer("largest", 50_000);
    assert_eq!(code(&servers.api(&subject, &request)), None, "all of its room is free again");
}

/// Fails if all that is assigned is written out at every event, to be refused each time.
#[test]
fn a_snapshot_that_was_refused_is_made_again_when_the_log_has_grown() {
    let mut servers = Servers::led(3);
    for number in 0..20 {
        let metadata = "x".repeat(4_000);
        let request = format!(r#"{{"name":"S{number}","metadata":{{"m":"{metadata}"}}}}"#);
        servers.create_stream(&format!("S{number}"), &request);
    }
    let log_before_snapshot = ByteCount::new(4 << 10);
    servers.restart_within(&Limits { log_before_snapshot, ..unpacking_little() });
    assert!(servers.refused_snapshots > 0, "it would be too large");
    servers.refused_snapshots = 0;
    servers.wait(Duration::from_secs(10));
    assert_eq!(servers.refused_snapshots, 0, "nothing has happened");
}

/// Creates a stream that captures its name.
fn create(servers: &mut Servers, name: &str, storage: &str, replicas: usize) {
    servers.js_create(json!({ "name": name, "storage": storage, "num_replicas": replicas }));
}

/// Servers that offer so many bytes of memory and of disk, by name.
fn offering(count: usize, bytes: impl Fn(&str) -> [u64; 2]) -> Servers {
    let offer = |config: &mut Config, options: &mut Options| {
        let server = options.server.insert(ServerOptions::default());
        [server.memory, server.disk] = bytes(&config.name).map(ByteCount::new);
    };
    let mut servers = Servers::serving_with(count, offer);
    servers.wait(Duration::from_secs(3));
    servers
}

#[test]
fn publishes_are_refused_while_the_streams_of_a_storage_type_exceed_the_capacity() {
    let mut servers = offering(1, |_| [2500, 4500]);
    let payload = "x".repeat(1000);
    for (storage, expected) in [("memory", 3), ("file", 5)] {
        let names = [format!("{storage}1"), format!("{storage}2")];
        names.iter().for_each(|name| create(&mut servers, name, storage, 1));
        for number in 0..8 {
            let ack = servers.js_publish(&names[number % 2], &payload);
            assert_eq!(code(&ack), (number >= expected).then_some(NO_ROOM), "{number}: {ack}");
        }
    }
    servers.js("STREAM.PURGE.memory1", "");
    servers.js("STREAM.DELETE.file1", "");
    for name in ["memory2", "file2"] {
        assert_eq!(code(&servers.js_publish(name, &payload)), None, "{name}");
    }
}

#[test]
fn a_server_reports_early_only_if_its_resources_have_changed() {
    let mut servers = offering(3, |_| [1 << 20; 2]);
    create(&mut servers, "S", "file", 3);
    let [single, replicated] = [1, 3].map(|replicas| {
        servers.server_reports = 0;
        for at in 0..10 {
            servers.wait(Duration::from_millis(10));
            servers.js_consumer(
                "S",
                &format!("c{replicas}-{at}"),
                json!({ "num_replicas": replicas }),
            );
        }
        servers.server_reports
    });
    assert!(single <= 3 && replicated >= 30, "{single} and {replicated} reports");
}

#[test]
fn a_replica_that_is_added_reports_no_damage() {
    let mut servers = offering(3, |_| [1 << 20; 2]);
    create(&mut servers, "S", "file", 1);
    servers.js_publish("S", "x");
    for replicas in [3, 1, 3] {
        servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": replicas }));
        servers.wait(Duration::from_secs(30));
        let holders = servers.hosts("S");
        assert_eq!(holders.len(), replicas);
        for at in holders {
            assert_eq!(servers.stream_info(at, "S")["jetwake"]["found"], json!([]));
        }
    }
}

#[test]
fn a_publish_that_the_driver_has_discarded_is_refused_and_counted() {
    let mut servers = Servers::serving(1);
    create(&mut servers, "S", "file", 1);
    servers.listen("acks", "");
    servers.client_event(0, ClientEvent::Discarded { subject: "S".into(), reply: "acks".into() });
    servers.wait(Duration::from_secs(1));
    let ack = crate::rig::nats::json(&servers.received("acks")[0]);
    assert_eq!((code(&ack), &ack["stream"]), (Some(10167), &json!("S")));
    assert_eq!(servers.node(0).client_counters().over_backlog, 1);
}

#[test]
fn a_catchup_pauses_at_the_capacity_of_its_server() {
    let mut servers = offering(3, |name| [1 << 20, if name == "n1" { 2500 } else { 1 << 20 }]);
    create(&mut servers, "S", "file", 3);
    servers.stop(0);
    servers.wait(Duration::from_secs(30));
    (0..8).for_each(|_| assert_eq!(code(&servers.js_publish("S", &"x".repeat(1000))), None));
    servers.ask_stream("S", Request::Snapshot);
    servers.start(0);
    servers.wait(Duration::from_secs(30));
    let info = servers.stream_info(0, "S");
    assert_eq!(info["state"]["messages"], 3);
    assert!(info.to_string().contains("max_file_store is 2500"), "{info}");
}
