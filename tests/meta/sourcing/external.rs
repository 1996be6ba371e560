//! Links to another JetStream, which the test plays.

use super::*;
use crate::rig::nats::json;

/// The time of every delivery.
const TIME: &str = "2026-01-01T00:00:00Z";

/// The other JetStream's side of one link.
struct Origin {
    servers: Servers,
    deliver: String,
}

impl Origin {
    /// Creates the stream `S`, which copies the external stream `O` as its `mirror` or `sources`.
    fn new(field: &str) -> Self {
        let mut servers = Servers::serving(3);
        servers.listen("$JS.>", "");
        let origin = json!({ "name": "O", "external": { "api": "$JS.hub.API" } });
        let origin = if field == "mirror" { origin } else { json!([origin]) };
        servers.js_create(json!({ "name": "S", field: origin, "num_replicas": 3 }));
        Self { servers, deliver: String::new() }
    }

    /// Waits for a request that creates a consumer, responds to it, and returns its first sequence or time.
    fn respond(&mut self, identity: &str, response: &str) -> Value {
        for _ in 0..100 {
            if let Some(request) = self.servers.received("$JS.hub.API.CONSUMER.CREATE.O").pop() {
                if json(&request)["action"] == "update" {
                    let missing = r#"{"error":{"code":400,"err_code":10149,"description":"none"}}"#;
                    self.servers.client_send(&text(&request.reply), "", "", missing);
                    continue;
                }
                let header = format!("NATS/1.0\r\nNats-Stream-Identity: {identity}\r\n\r\n");
                assert_eq!(
                    self.servers.client_send(&text(&request.reply), "", &header, response),
                    1
                );
                let config = &json(&request)["config"];
                self.deliver = config["deliver_subject"].as_str().expect("it is text").into();
                return config.get("opt_start_seq").unwrap_or(&config["opt_start_time"]).clone();
            }
            self.servers.wait(Duration::from_millis(100));
        }
        panic!("no request for a consumer");
    }

    fn accept(&mut self, identity: &str) -> Value {
        self.respond(identity, r#"{"delivered":{"consumer_seq":0,"stream_seq":0}}"#)
    }

    fn deliver(&mut self, consumer: u64, stream: u64) {
        let reply = format!("$JS.ACK.O.a@b.1.{stream}.{consumer}.1767225600000000000.7@o.{stream}");
        self.servers.client_send(&self.deliver, &reply, "", "data");
    }

    fn status(&mut self, reply: &str, text: &str) {
        self.servers.client_send(&self.deliver, reply, &format!("NATS/1.0 {text}\r\n\r\n"), "");
    }
}

#[test]
fn a_link_starts_again_at_its_position_whenever_it_misses_something() {
    let faults: [fn(&mut Origin); 5] = [
        |origin| origin.deliver(3, 99),
        |origin| {
            origin.status("", "100 Idle Heartbeat\r\nNats-Last-Consumer: 2\r\nNats-Last-Stream: 99")
        },
        |origin| origin.status("", "409 Consumer Deleted"),
        |_silence| {},
        |origin| drop(origin.servers.js("STREAM.LEADER.STEPDOWN.S", "")),
    ];
    let mut origin = Origin::new("mirror");
    for (next, fault) in (1..).step_by(2).zip(faults) {
        assert_eq!(origin.accept("A"), if next == 1 { json!(1) } else { json!(TIME) });
        origin.deliver(1, next + 1);
        assert_eq!(info(&mut origin.servers, "S")["mirror"]["lag"], 7);
        fault(&mut origin);
    }
    assert_eq!(origin.accept("A"), TIME);
    assert_eq!(listing(&mut origin.servers, "S"), "2:o.2 4:o.4 6:o.6 8:o.8 10:o.10");
}

#[test]
fn a_link_answers_flow_control_and_no_other_reply_subject() {
    let mut origin = Origin::new("mirror");
    origin.accept("A");
    origin.status("$JS.FC.O.C.1", "100 FlowControl Request");
    for stalled in ["$JS.FC.O.C.2", "$JS.other.3"] {
        let text = format!(
            "100 Idle Heartbeat\r\nNats-Last-Consumer: 0\r\nNats-Consumer-Stalled: {stalled}"
        );
        origin.status("", &text);
    }
    origin.status("$JS.other.4", "100 FlowControl Request");
    let answered = origin.servers.received("$JS.FC.>").into_iter().map(|one| one.subject);
    assert_eq!(answered.collect::<Vec<_>>(), ["$JS.FC.O.C.1", "$JS.FC.O.C.2"]);
    assert_eq!(origin.servers.received("$JS.other.*"), []);
}

#[test]
fn a_link_acknowledges_only_what_its_stream_has_committed_and_deletes_its_consumer() {
    let mut origin = Origin::new("sources");
    origin.respond(
        "A",
        r#"{"delivered":{"consumer_seq":0,"stream_seq":0},"config":{"ack_policy":"flow_control"}}"#,
    );
    let leader = origin.servers.stream_leader("S").expect("a leader");
    origin.servers.cut_off(leader, true);
    origin.deliver(1, 5);
    origin.status("$JS.FC.O.C.1", "100 FlowControl Request");
    assert_eq!(origin.servers.received("$JS.FC.>"), []);
    origin.servers.cut_off(leader, false);
    origin.servers.wait(Duration::from_secs(3));
    let responses = origin.servers.received("$JS.FC.>");
    let headers: Vec<_> = responses.iter().map(|one| text(&one.header)).collect();
    assert_eq!(headers, ["NATS/1.0\r\nNats-Last-Consumer: 1\r\nNats-Last-Stream: 5\r\n\r\n"]);
    ok(origin.servers.js("STREAM.DELETE.S", ""));
    assert_eq!(origin.servers.received("$JS.hub.API.CONSUMER.DELETE.O.*").len(), 1);
}

#[test]
fn a_link_leaves_out_sourcing_for_an_origin_that_refuses_or_ignores_it() {
    for (response, next) in [
        (r#"{"error":{"code":400,"err_code":10025,"description":"invalid JSON"}}"#, Value::Null),
        (r#"{"delivered":{"consumer_seq":0,"stream_seq":0},"config":{}}"#, Value::Null),
        (
            r#"{"delivered":{"consumer_seq":0,"stream_seq":0},"config":{"sourcing":true}}"#,
            json!(true),
        ),
    ] {
        let mut origin = Origin::new("mirror");
        origin.respond("A", response);
        origin.servers.wait(Duration::from_secs(6));
        let requests = origin.servers.received("$JS.hub.API.CONSUMER.CREATE.O");
        assert_eq!(json(&requests[0])["config"]["sourcing"], next, "{response}");
    }
}

#[test]
fn a_source_reports_bad_responses_and_starts_over_with_a_new_origin() {
    let mut origin = Origin::new("sources");
    for (response, why) in [
        (
            r#"{"error":{"code":404,"err_code":10059,"description":"stream not found"}}"#,
            "stream not found",
        ),
        ("[", "the JetStream at $JS.hub.API sent an invalid response"),
    ] {
        origin.respond("A", response);
        assert_eq!(info(&mut origin.servers, "S")["sources"][0]["error"]["description"], why);
    }
    origin.accept("A");
    origin.deliver(1, 5);
    origin.servers.restart_as_they_are();
    origin.servers.await_stream_leader("S");
    assert_eq!([origin.accept("B"), origin.accept("B")], [json!(TIME), json!(1)]);
    origin.deliver(1, 1);
    assert_eq!(listing(&mut origin.servers, "S"), "1:o.5 2:o.1");
}

#[test]
fn a_link_of_a_full_stream_queues_little_within_a_budget_and_then_goes_on() {
    const MESSAGES: u64 = 400;
    let mut origin = Origin::new("sources");
    for server in &mut origin.servers.servers {
        server.setup.memory_budget = Some(jetwake::ids::ByteCount::new(32 << 20));
    }
    origin.servers.restart_as_they_are();
    let sources = json!([{ "name": "O", "external": { "api": "$JS.hub.API" } }]);
    let mut config =
        json!({ "name": "S", "sources": sources, "num_replicas": 3, "discard": "new" });
    config["max_msgs"] = 1.into();
    origin.servers.await_stream_leader("S");
    origin.servers.js_configure("UPDATE", &config);
    let body = "x".repeat(100_000);
    let deliver = |origin: &mut Origin, consumer, stream| {
        let reply = format!("$JS.ACK.O.a@b.1.{stream}.{consumer}.1767225600000000000.7@o.{stream}");
        origin.servers.client_send(&origin.deliver, &reply, "", &body) == 1
    };
    origin.accept("A");
    let taken = (1..=MESSAGES).take_while(|at| deliver(&mut origin, *at, *at)).count() as u64;
    assert!(taken < 20, "it has queued {taken} messages");

    config["max_msgs"] = (-1).into();
    origin.servers.js_configure("UPDATE", &config);
    origin.servers.wait(Duration::from_secs(2));
    assert_eq!(info(&mut origin.servers, "S")["state"]["messages"], taken);
    origin.accept("A");
    assert!((1..=MESSAGES).all(|at| deliver(&mut origin, at, taken - 1 + at)));
    assert_eq!(info(&mut origin.servers, "S")["state"]["messages"], taken - 1 + MESSAGES);
}
