//! Message traces, as `nats trace` requests them.

use serde_json::{Value, json};

use crate::rig::Servers;
use crate::rig::nats::json;

/// Servers with the stream `S`, and a client that receives traces.
fn servers() -> Servers {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({"name": "S", "subjects": ["S.>"], "num_replicas": 3}));
    servers.listen("trace", "");
    servers
}

/// Sends a message as a NATS server passes a traced one to a leaf, and returns the events.
fn trace(servers: &mut Servers, subject: &str, fields: &str) -> Vec<Value> {
    let header =
        format!("NATS/1.0\r\nNats-Trace-Dest: trace\r\nNats-Trace-Hop: 1.2\r\n{fields}\r\n");
    servers.client_send(subject, "", &header, "");
    servers.received("trace").iter().map(json).collect()
}

#[test]
fn the_leader_of_a_stream_reports_its_hop() {
    let mut servers = servers();
    for (fields, error, stored) in [
        ("Nats-Trace-Only: true\r\n", None, 0),
        ("", None, 1),
        ("Nats-Expected-Last-Sequence: 9\r\n", Some("wrong last sequence: 1"), 1),
    ] {
        let events = trace(&mut servers, "S.a", fields);
        let [event] = &events[..] else { panic!("{fields}: {events:?}") };
        let info = servers.js("STREAM.INFO.S", "");
        assert_eq!(info["state"]["messages"], stored, "{fields}");
        assert_eq!(event["server"]["name"], info["cluster"]["leader"]);
        assert_eq!(event["request"]["header"]["Nats-Trace-Hop"], json!(["1.2"]));
        let [ingress, stream] = [0, 1].map(|at| &event["events"][at]);
        assert_eq!([&ingress["type"], &ingress["subj"]], ["in", "S.a"]);
        assert_eq!([&stream["type"], &stream["stream"]], ["js", "S"]);
        assert_eq!(stream["error"].as_str(), error, "{fields}");
    }
}

#[test]
fn an_api_request_that_is_only_traced_has_no_effect() {
    let mut servers = servers();
    let events = trace(&mut servers, "$JS.API.STREAM.DELETE.S", "Nats-Trace-Only: true\r\n");
    assert_eq!(servers.js("STREAM.INFO.S", "")["config"]["name"], "S");
    let lengths: Vec<_> =
        events.iter().map(|event| event["events"].as_array().map(Vec::len)).collect();
    assert_eq!(lengths, [Some(1); 3], "each node reports only the arrival");
}
