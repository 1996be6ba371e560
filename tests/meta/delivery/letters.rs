//! Dead letters that carry the message.

use jetwake::time::Duration;
use serde_json::json;

use super::{Client, text};

const CONSUMER: &str = r#"consumer {"max_deliver":2,"metadata":{"jetwake.dead_letter":"dead.s"}}"#;

impl Client {
    fn create_target(&mut self) {
        self.servers.js_create(json!({
            "name": "DEAD", "subjects": ["dead.>"], "num_replicas": 3, "allow_direct": true,
            "duplicate_window": 100_000_000,
        }));
    }

    fn count(&mut self, stream: &str) -> u64 {
        let info = self.servers.js(&format!("STREAM.INFO.{stream}"), "");
        info["state"]["messages"].as_u64().expect("the stream responds")
    }

    /// The header and the payload of a letter.
    fn letter(&mut self, sequence: u64) -> String {
        self.servers.listen("_GET", "");
        let request = json!({ "seq": sequence }).to_string();
        self.servers.client_send("$JS.API.DIRECT.GET.DEAD", "_GET", "", &request);
        let letter = self.servers.received("_GET").remove(0);
        format!("{}{}", text(&letter.header), text(&letter.payload))
    }
}

#[test]
fn a_letter_has_the_message_its_origin_and_the_reason() {
    let mut client = Client::new();
    client.create_target();
    let header = "NATS/1.0\r\nNats-Msg-Id: 7\r\nTrace: x\r\nJetwake-Dead-Reason: old\r\n\r\n";
    client.servers.request("s.a", header, "first").expect("a stream");
    client.script(CONSUMER);
    client.script("publish b");
    client.step("pull", "a 2");
    client.take();
    client.step("ack", "2 +TERM no\r\nFake: field");
    client.script("ack 1 -NAK \n ack 2 +TERM \n wait 100");
    client.step("pull", "a");
    client.take();
    client.script("ack 1 -NAK \n wait 100");
    assert_eq!(client.count("DEAD"), 2);
    let (terminated, exhausted) = (client.letter(1), client.letter(2));
    for (letter, parts) in [
        (
            &terminated,
            "Sequence: 2|Deliveries: 1|Reason: terminated|Detail: no  Fake: field\r\n|\r\ndata",
        ),
        (
            &exhausted,
            "Dead-Stream: S\r\n|Consumer: C\r\n|Subject: s.a|Deliveries: 2|Reason: max_deliver",
        ),
        (
            &exhausted,
            "\nJetwake-Original-Nats-Msg-Id: 7\r\nTrace: x\r\n|Dead-Time-Stamp: |\r\nfirst",
        ),
    ] {
        parts.split('|').for_each(|part| assert!(letter.contains(part), "{part}: {letter}"));
    }
    assert!(!exhausted.contains("old"));
    client.script(r#"info => {"ack_floor":{"stream_seq":2},"num_redelivered":0}"#);
}

#[test]
fn a_message_stays_until_its_letter_is_stored() {
    let mut client = Client::new();
    client.script(
        r#"consumer {"max_deliver":1}
        api STREAM.UPDATE.S {"name":"S","subjects":["s.>"],"num_replicas":3,"retention":"interest"}
        publish a a
        pull a 2 => a:1 #1 +1, a:2 #2 +0
        ack 1 -NAK
        consumer {"metadata":{"jetwake.dead_letter":"dead.s"}}
        ack 2 +TERM
        ack 2
        wait 5000"#,
    );
    (0..3).for_each(|at| client.servers.snapshot_consumer(at, "S", "C"));
    client.crash_leader();
    client.servers.wait(Duration::from_secs(5));
    assert_eq!(client.count("S"), 2);
    client.create_target();
    client.servers.wait(Duration::from_secs(5));
    assert_eq!((client.count("S"), client.count("DEAD")), (0, 2));
    assert!(client.letter(2).contains("Reason: terminated"));
}

#[test]
fn a_letter_is_not_stored_again_after_its_confirmation_was_lost() {
    let mut client = Client::new();
    client.script(CONSUMER);
    client.script("publish a \n pull a => a:1 #1 +0 \n ask 1 +TERM => a:confirmed");
    // Without its quorum, the consumer's leader sends the letter but cannot record the confirmation.
    let leader = client.leader();
    let others = || (0..3).filter(|at| *at != leader);
    client.servers.tag(leader, &["target"]);
    let target =
        json!({ "name": "DEAD", "subjects": ["dead.>"], "placement": { "tags": ["target"] } });
    client.servers.js_create(target);
    assert_eq!(client.servers.stored(leader, "DEAD"), Some(0));
    client.servers.stop_each(others());
    client.servers.wait(Duration::from_secs(3));
    assert_eq!(client.servers.stored(leader, "DEAD"), Some(1));
    client.servers.stop(leader);
    client.servers.start_each(others());
    client.servers.wait(Duration::from_secs(30));
    client.take();
    client.script(r#"info => {"num_redelivered":1}"#);
    client.servers.start(leader);
    client.servers.wait(Duration::from_secs(30));
    client.script(r#"info => {"num_redelivered":0}"#);
    assert_eq!(client.count("DEAD"), 1);
}

#[test]
fn a_refused_letter_and_a_dropped_one_are_announced() {
    Client::new().script(&format!(
        r#"api STREAM.CREATE.DEAD {{"name":"DEAD","subjects":["dead.>"],"max_msg_size":50}}
        {CONSUMER}
        publish a
        pull a => a:1 #1 +0
        ack 1 +TERM
        wait 100
        event ADVISORY.CONSUMER.LETTER_REFUSED => {{"count":1,"target":"DEAD","error":{{"err_code":10054}}}}
        api STREAM.PURGE.S
        wait 5000
        event ADVISORY.CONSUMER.LETTER_DROPPED => {{"count":1,"stream_seq":1}}"#
    ));
}

#[test]
fn letters_travel_in_batches_whatever_the_order_of_their_messages() {
    let mut client = Client::new();
    client.script(CONSUMER);
    (0..100).for_each(|_| _ = client.servers.js_publish("s.a", &"x".repeat(10_000)));
    client.step("pull", "a 100");
    client.take();
    (1..=100).rev().for_each(|sequence| _ = client.step("ack", &format!("{sequence} +TERM")));
    client.create_target();
    client.script("wait 5000");
    let (leader, group) = client.servers.await_stream_leader("DEAD");
    let records = client.servers.node(leader).status(group).expect("a replica").last.index.get();
    assert!(client.count("DEAD") == 100 && records < 20, "{records}");
}
