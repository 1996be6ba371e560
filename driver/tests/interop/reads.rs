//! Sends the same gets, key-value writes and acks to nats-server's JetStream and to jetwake, and
//! compares the responses byte for byte, apart from timestamps.

use serde_json::{Value, json};

use super::raw::{Raw, Received, header};
use super::rig::{Layout, Rig};
use crate::support::wait_for;

/// A client that records every response.
struct Session {
    client: Raw,
    transcript: Vec<String>,
}

/// Replaces each RFC 3339 timestamp of this century.
fn without_times(text: &str) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while !rest.is_empty() {
        let is_time = rest.starts_with("20") && rest.as_bytes().get(10) == Some(&b'T');
        let skipped = match rest.find('Z').filter(|_| is_time && rest.as_bytes()[4] == b'-') {
            Some(end) => end + 1,
            None => {
                rest.chars().next().inspect(|next| result.push(*next)).map_or(1, char::len_utf8)
            }
        };
        rest = &rest[skipped..];
    }
    result
}

impl Session {
    fn exchange(&mut self, subject: &str, header: &[u8], payload: &str) -> Received {
        self.client.publish(format!("{subject} _REPLY").as_bytes(), header, payload.as_bytes());
        self.client.receive()
    }

    fn api(&mut self, subject: &str, request: &Value) -> Value {
        let response = self.exchange(&format!("$JS.API.{subject}"), b"", &request.to_string());
        serde_json::from_slice(&response.payload).expect("a JSON response")
    }

    /// Creates a stream.
    fn stream(&mut self, config: &Value) {
        self.create(&format!("STREAM.CREATE.{}", config["name"].as_str().expect("a name")), config);
    }

    /// Publishes a message on each subject.
    fn publish(&mut self, subjects: &[&str]) {
        subjects.iter().for_each(|subject| self.record(subject, b"", "x"));
    }

    /// Creates a stream or consumer, and records the error if there is one.
    fn create(&mut self, subject: &str, request: &Value) {
        let error = self.api(subject, request)["error"].take();
        self.transcript.push(format!("{subject} {request}: {error}"));
    }

    /// Records the responses to a request. A batch ends with a status.
    fn record(&mut self, subject: &str, header: &[u8], payload: &str) {
        let mut response = self.exchange(subject, header, payload);
        let batched = ["\"batch\"", "\"multi_last\""].iter().any(|field| payload.contains(field));
        loop {
            let text = [&response.header[..], b"|", &response.payload].concat();
            let text = format!("{subject} {payload}: {}", String::from_utf8_lossy(&text));
            self.transcript.push(without_times(&text));
            let status = response.header.starts_with(b"NATS/1.0 ");
            if status || !batched || !subject.contains("DIRECT") {
                return;
            }
            response = self.client.receive();
        }
    }

    /// Waits until a stream has so many messages, and records its sequences.
    fn settle(&mut self, stream: &str, messages: u64) {
        let state = wait_for(&format!("{messages} messages in {stream}"), || {
            let request = json!({"deleted_details": true});
            let state = self.api(&format!("STREAM.INFO.{stream}"), &request)["state"].take();
            if state["messages"] == messages { Ok(state) } else { Err(state) }
        });
        let fields = ["first_seq", "last_seq", "bytes", "deleted"].map(|key| &state[key]);
        self.transcript.push(format!("{stream}: {fields:?}"));
    }

    fn consumer(&mut self, stream: &str, name: &str, mut config: Value) {
        config["durable_name"] = name.into();
        let request = json!({"stream_name": stream, "config": config});
        self.create(&format!("CONSUMER.CREATE.{stream}.{name}"), &request);
    }

    /// Pulls a message for each of these bodies, and acknowledges it with that body.
    fn consume(&mut self, stream: &str, name: &str, bodies: &[&str]) {
        for body in bodies {
            let message =
                self.exchange(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}"), b"", "");
            self.exchange(&String::from_utf8_lossy(&message.reply), b"", body);
        }
    }
}

fn gets(session: &mut Session) {
    session.stream(&json!({"name": "S", "subjects": ["s.>"], "allow_direct": true}));
    for (number, subject) in (1..).zip(["s.a", "s.b", "s.a", "s.c.d", "s.b", "s.a", "s.e"]) {
        let header = if number % 3 == 2 { header("Key:  value ") } else { Vec::new() };
        session.record(subject, &header, &"x".repeat(number % 7));
    }
    session.api("STREAM.MSG.DELETE.S", &json!({"seq": 3}));
    let time = session.api("STREAM.MSG.GET.S", &json!({"seq": 4}))["message"]["time"].to_string();
    let payloads = [
        "",
        "{}",
        "null",
        r#"{"seq":1}"#,
        r#"{"SEQ":2,"last_by_subj":null}"#,
        r#"{"seq":2,"no_hdr":true}"#,
        r#"{"no_hdr":true}"#,
        r#"{"seq":3}"#,
        r#"{"seq":7}"#,
        r#"{"seq":99}"#,
        r#"{"last_by_subj":"s.b"}"#,
        r#"{"last_by_subj":"*.*.d"}"#,
        r#"{"last_by_subj":">"}"#,
        r#"{"last_by_subj":"s..a"}"#,
        r#"{"next_by_subj":"s.*","seq":3}"#,
        r#"{"next_by_subj":"s.a","start_time":TIME}"#,
        r#"{"start_time":TIME}"#,
        r#"{"start_time":"1999-01-01T00:00:00+01:00"}"#,
        r#"{"start_time":"2199-01-01T00:00:00Z"}"#,
        r#"{"seq":1,"last_by_subj":"s.a"}"#,
        r#"{"seq":1,"start_time":TIME}"#,
        r#"{"last_by_subj":"s.a","next_by_subj":"s.a"}"#,
        r#"{"last_by_subj":"s.a","batch":2}"#,
        r#"{"batch":2}"#,
        r#"{"seq":3,"batch":1}"#,
        r#"{"seq":1,"batch":3}"#,
        r#"{"seq":1,"batch":-1}"#,
        r#"{"seq":5,"batch":9}"#,
        r#"{"seq":8,"batch":9}"#,
        r#"{"seq":1,"batch":9,"max_bytes":5}"#,
        r#"{"seq":1,"batch":9,"max_bytes":-1}"#,
        r#"{"next_by_subj":"s.b","batch":9}"#,
        r#"{"start_time":TIME,"batch":2}"#,
        r#"{"multi_last":["s.*","s.a"]}"#,
        r#"{"multi_last":["s.>"],"no_hdr":true,"max_bytes":10}"#,
        r#"{"multi_last":["s.>"],"up_to_time":TIME}"#,
        r#"{"multi_last":["s.>"],"up_to_time":"1999-01-01T00:00:00Z"}"#,
        r#"{"multi_last":[">"],"up_to_seq":5,"seq":2,"batch":1}"#,
        r#"{"multi_last":[">"],"up_to_seq":99}"#,
        r#"{"multi_last":[">"],"seq":99}"#,
        r#"{"multi_last":[">"],"up_to_seq":5,"up_to_time":TIME}"#,
        r#"{"multi_last":["s.none"]}"#,
    ];
    for endpoint in ["DIRECT.GET.S", "DIRECT.GET.S.s.b", "STREAM.MSG.GET.S"] {
        for payload in payloads {
            session.record(&format!("$JS.API.{endpoint}"), b"", &payload.replace("TIME", &time));
        }
        let level = header("Nats-Required-Api-Level: 99");
        session.record(&format!("$JS.API.{endpoint}"), &level, r#"{"seq":1}"#);
    }
    for (suffix, payload) in [(".s.none", ""), ("", "{"), ("", r#"{"seq":1,"x":1}"#)] {
        session.record(&format!("$JS.API.DIRECT.GET.S{suffix}"), b"", payload);
    }
}

/// The stream options of key-value and object stores, and the writes that depend on them.
fn buckets(session: &mut Session) {
    let bucket = json!({
        "max_msgs_per_subject": 1, "discard": "new", "allow_rollup_hdrs": true, "deny_delete": true,
        "allow_direct": true, "max_age": 60_000_000_000_u64, "duplicate_window": 60_000_000_000_u64,
        "max_msg_size": 100, "max_consumers": -1, "num_replicas": 1, "description": "a bucket",
        "metadata": {"a": "b"},
    });
    for (name, more) in [
        ("K1", json!({"max_msgs": 2, "compression": "s2"})),
        ("K2", json!({"max_bytes": 80})),
        ("K3", json!({"discard_new_per_subject": true, "storage": "memory"})),
        ("K4", json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 5_000_000_000_u64})),
    ] {
        let mut config = json!({"name": name, "subjects": [format!("$KV.{name}.>")]});
        for (key, value) in [&bucket, &more].into_iter().flat_map(|it| it.as_object().unwrap()) {
            config[key] = value.clone();
        }
        session.stream(&config);
        for (key, fields, value) in [
            ("a", "", "1"),
            ("b", "", "1"),
            ("c", "", "1"),
            ("a", "", "2"),
            ("a", "", "longer"),
            ("a", "", &"x".repeat(101)),
            ("b", "Nats-Expected-Last-Subject-Sequence: 0", "2"),
            ("b", "Nats-Expected-Last-Subject-Sequence: 2", "2"),
            ("b", "KV-Operation: DEL", ""),
            ("a", "KV-Operation: PURGE\r\nNats-Rollup: sub", ""),
        ] {
            let header = if fields.is_empty() { Vec::new() } else { header(fields) };
            session.record(&format!("$KV.{name}.{key}"), &header, value);
            session.record(&format!("$JS.API.DIRECT.GET.{name}.$KV.{name}.{key}"), b"", "");
        }
        let purge = json!({"filter": format!("$KV.{name}.*"), "keep": 1}).to_string();
        session.record(&format!("$JS.API.STREAM.PURGE.{name}"), b"", &purge);
        session.record(&format!("$JS.API.STREAM.MSG.DELETE.{name}"), b"", r#"{"seq":1}"#);
    }
    let mut store = json!({
        "name": "O", "subjects": ["$O.O.C.>", "$O.O.M.>"], "discard": "new", "max_bytes": -1,
        "allow_rollup_hdrs": true, "allow_direct": true,
    });
    session.stream(&store);
    session.record("$O.O.M.a", &header("Nats-Rollup: sub"), "1");
    store["sealed"] = true.into();
    session.create("STREAM.UPDATE.O", &store);
    session.record("$O.O.C.a", b"", "1");
    session.record("$JS.API.STREAM.PURGE.O", b"", "");
    session.record("$JS.API.DIRECT.GET.O.$O.O.M.a", b"", "");
}

fn retention(session: &mut Session) {
    let explicit = |filter: &str| json!({"ack_policy": "explicit", "filter_subject": filter});
    session.stream(&json!({"name": "W", "subjects": ["w.*"], "retention": "workqueue"}));
    session.consumer("W", "A", explicit("w.a"));
    session.consumer("W", "B", explicit("w.*"));
    session.consumer("W", "B", explicit(""));
    session.consumer("W", "B", json!({"ack_policy": "all", "filter_subject": "w.b"}));
    let only_new =
        json!({"ack_policy": "explicit", "filter_subject": "w.b", "deliver_policy": "new"});
    session.consumer("W", "B", only_new);
    session.publish(&["w.a", "w.b", "w.a", "w.a", "w.a"]);
    session.consume("W", "A", &["+ACK", "+TERM", "+WPI", "+ACK"]);
    session.settle("W", 2);
    session.api("CONSUMER.DELETE.W.A", &json!({}));
    session.settle("W", 2);

    session.stream(&json!({"name": "I", "subjects": ["i.*"], "retention": "interest"}));
    session.publish(&["i.a"]);
    session.settle("I", 0);
    session.consumer("I", "A", explicit("i.a"));
    session.consumer("I", "B", json!({"ack_policy": "all", "filter_subjects": ["i.a", "i.b"]}));
    session.publish(&["i.a", "i.b", "i.c", "i.a", "i.b"]);
    session.settle("I", 4);
    session.consume("I", "A", &["+ACK"]);
    session.consume("I", "B", &["+WPI", "+ACK"]);
    session.settle("I", 2);
    session.api("CONSUMER.DELETE.I.B", &json!({}));
    session.settle("I", 1);
}

fn transcript(rig: &Rig) -> Vec<String> {
    let mut client = rig.raw();
    client.send("SUB _REPLY 1\r\n");
    let mut session = Session { client, transcript: Vec::new() };
    gets(&mut session);
    buckets(&mut session);
    retention(&mut session);
    session.transcript
}

#[tokio::test]
async fn gets_buckets_and_retention_match_jetstream() {
    let Some(real) = Rig::start(Layout::nats(1)).await else { return };
    let Some(ours) = Rig::start(Layout::jetwake(1)).await else { return };
    let (expected, found) = (transcript(&real), transcript(&ours));
    let only = |one: &[String], other: &[String]| -> Vec<String> {
        one.iter().filter(|line| !other.contains(line)).cloned().collect()
    };
    let (missing, extra) = (only(&expected, &found), only(&found, &expected));
    assert!(expected == found, "only nats-server: {missing:#?}\nonly jetwake: {extra:#?}");
}
