//! Sends the same pulls and acks to a real JetStream and to jetwake, and compares what arrives.

use std::time::Duration;

use async_nats::jetstream::{self, kv};
use futures_util::StreamExt;
use serde_json::{Value, json};

use super::raw::{Raw, Received, header};
use super::rig::{Layout, Rig};
use crate::support::{PATIENCE, ensure, eventually};

/// Each case is a consumer's configuration and a script. The stream starts with six messages on
/// `s.a`, `s.b`, `s.a`, `s.c`, `s.b`, `s.a`; the last has a header.
///
/// A line has the number of messages to wait for, an action and its argument. `ack` names the
/// message by its stream sequence, and asks for a confirmation. `event` subscribes to an advisory.
const CASES: &[(&str, &str)] = &[
    (
        r#""ack_policy":"explicit""#,
        r#"1 pull
        2 pull 2
        1 pull junk
        1 ack 2 +ACK
        1 info
        1 ack 1
        1 info
        2 pull {"batch":2,"no_wait":true}
        1 pull {"no_wait":true}
        1 pull {"batch":3,"max_bytes":500,"expires":50000000}
        2 pull {"batch":1,"expires":1000000000,"idle_heartbeat":500000000,"x":1}
        1 pull {"expires":9,"idle_heartbeat":5}
        1 pull {"min_pending":1}
        1 pull {"id":"x"}
        1 pull {"priority":10}
        1 ack 4 -NAK
        1 ack 3 -NAK {"delay":1000000}
        2 pull 2
        1 ack 3 +WPI
        1 info
        1 api RESET
        1 api RESET {"seq":2}
        1 pull"#,
    ),
    (
        r#""ack_policy":"all","max_batch":9,"max_expires":1500000000,"max_bytes":999"#,
        r#"1 pull 10
        1 pull {"expires":2000000000}
        1 pull {"max_bytes":1000}
        1 pull {"batch":9,"max_bytes":10}
        2 pull {"batch":9,"max_bytes":60}
        2 pull {"batch":1,"max_bytes":60}
        1 ack 2
        1 ack 2 +NXT
        1 info"#,
    ),
    (
        r#""ack_policy":"explicit","max_deliver":2,"deliver_policy":"last","ack_wait":500000000"#,
        r#"0 event MAX_DELIVERIES
        3 pull 3
        1 info"#,
    ),
    (
        r#""ack_policy":"explicit","filter_subjects":["s.b","s.c"],"max_ack_pending":2"#,
        r#"2 pull 2
        0 event MSG_NAKED
        0 event MSG_TERMINATED
        2 ack 2 -NAK 1h
        2 ack 4 +TERM a reason
        1 pull
        1 info"#,
    ),
    (r#""ack_policy":"none","deliver_policy":"last","filter_subject":"s.b""#, "1 pull \n 1 info"),
    (r#""ack_policy":"none","deliver_policy":"new""#, "1 info \n 1 api RESET {\"seq\":1}"),
    (r#""deliver_policy":"by_start_sequence","opt_start_seq":5,"headers_only":true"#, "2 pull 2"),
    (r#""deliver_policy":"last_per_subject","filter_subject":"s.>""#, "3 pull 3"),
    (
        r#""deliver_subject":"push","filter_subject":"s.b","idle_heartbeat":500000000"#,
        "1 pull \n 3 listen push",
    ),
    (
        r#""ack_policy":"explicit","priority_groups":["g"],"priority_policy":"pinned_client""#,
        r#"1 pull {"batch":1}
        1 pull {"group":"h"}
        0 event PINNED
        0 event UNPINNED
        2 pull {"batch":1,"group":"g"}
        1 pull {"batch":1,"group":"g","id":"other"}
        1 api UNPIN {"group":"h"}
        1 api UNPIN {"group":"a b"}
        1 api UNPIN {}
        2 api UNPIN {"group":"g"}
        1 pull {"batch":1,"group":"g","id":"other"}"#,
    ),
    (
        r#""ack_policy":"explicit","priority_groups":["g"],"priority_policy":"overflow""#,
        r#"3 pull {"batch":9,"group":"g","min_pending":5,"expires":500000000}
        2 pull {"batch":2,"group":"g","min_ack_pending":2}"#,
    ),
];

/// Describes a message without the times and ids that differ between runs.
fn describe(message: &Received) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut reply: Vec<_> = text(&message.reply).split('.').map(String::from).collect();
    if let Some(time) = reply.get_mut(7) {
        time.clear();
    }
    let header = text(&message.header);
    let header = header.split("Nats-Pin-Id: ").next().unwrap_or_default();
    let body = match serde_json::from_slice(&message.payload) {
        Ok(Value::Object(mut json)) => {
            for field in ["id", "timestamp", "pinned_id", "ts", "created", "config"] {
                json.entry(field).and_modify(|value| *value = Value::Null);
            }
            // Unlike nats-server, jetwake names the leader also without a cluster.
            json.remove("cluster");
            for field in ["delivered", "ack_floor"] {
                let pair = json.get_mut(field).and_then(Value::as_object_mut);
                pair.and_then(|pair| pair.get_mut("last_active")).map(Value::take);
            }
            Value::Object(json).to_string()
        }
        _ => text(&message.payload),
    };
    format!("{} {} {header:?} {body}", text(&message.subject), reply.join("."))
}

/// Runs all cases, and returns each line with what it received.
fn transcript(address: &str) -> Vec<String> {
    let mut client = Raw::connect(address);
    let stream = json!({ "name": "S", "subjects": ["s.>"] }).to_string();
    assert_eq!(
        client.ask(b"$JS.API.STREAM.CREATE.S", b"", stream.as_bytes())["error"],
        Value::Null
    );
    for (at, subject) in ["s.a", "s.b", "s.a", "s.c", "s.b", "s.a"].into_iter().enumerate() {
        let header = if at == 5 { header("Colour: red") } else { Vec::new() };
        assert_eq!(client.ask(subject.as_bytes(), &header, b"data")["seq"], at + 1);
    }
    let mut lines = Vec::new();
    for (number, (config, script)) in CASES.iter().enumerate() {
        let (mut client, names) = (Raw::connect(address), format!("S.C{number}"));
        let (inbox, mut acks) = (format!("in.{number}"), Vec::<Vec<u8>>::new());
        client.send(format!("SUB {inbox} 1\r\n"));
        let config =
            format!(r#"{{"stream_name":"S","config":{{"durable_name":"C{number}",{config}}}}}"#);
        let create = format!("1 api CREATE {config}");
        for (sid, line) in (2..).zip([create.as_str()].into_iter().chain(script.lines())) {
            let mut words = line.trim().splitn(3, ' ');
            let [count, action, rest] = [(); 3].map(|()| words.next().unwrap_or_default());
            let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
            let mut ask = |subject: &[u8], body: &str| {
                client.publish(&[subject, b" ", inbox.as_bytes()].concat(), b"", body.as_bytes());
            };
            let api = |verb: &str| format!("$JS.API.CONSUMER.{verb}.{names}").into_bytes();
            match action {
                "pull" => ask(&api("MSG.NEXT"), rest),
                "info" => ask(&api("INFO"), ""),
                "api" => ask(&api(first), second),
                "ack" => {
                    let is_it =
                        |ack: &&Vec<u8>| ack.split(|b| *b == b'.').nth(5) == Some(first.as_bytes());
                    ask(acks.iter().rfind(is_it).expect("it was delivered"), second);
                }
                "listen" => client.send(format!("SUB {first} {sid}\r\n")),
                "event" => client
                    .send(format!("SUB $JS.EVENT.ADVISORY.CONSUMER.{first}.{names} {sid}\r\n")),
                other => panic!("unknown action {other}"),
            }
            println!("{address} C{number}: {line}");
            let mut received: Vec<_> =
                (0..count.parse().unwrap()).map(|_: u8| client.receive()).collect();
            // Advisories have no fixed order relative to other messages.
            received.sort_by_key(|message| message.subject.starts_with(b"$JS.EVENT."));
            let described: Vec<_> = received.iter().map(describe).collect();
            lines.push(format!("C{number}: {}\n{}", line.trim(), described.join("\n")));
            acks.extend(received.into_iter().map(|message| message.reply));
        }
    }
    lines
}

/// A server of `jetwake serve`, and a nats-server.
async fn both() -> Option<(Rig, Rig)> {
    Some((Rig::start(Layout::jetwake(1)).await?, Rig::start(Layout::nats(1)).await?))
}

/// Lets keys expire by their own TTL, by a purge's, and by the bucket's. Returns each key's changes.
async fn expiries(rig: &Rig) -> Vec<String> {
    const SECOND: Duration = Duration::from_secs(1);
    let mut context = jetstream::new(rig.client(0).await);
    context.set_timeout(PATIENCE);
    let (max_age, limit_markers) = (SECOND * 2, Some(SECOND));
    let config = kv::Config { bucket: "B".into(), max_age, limit_markers, ..Default::default() };
    let bucket = context.create_key_value(config).await.unwrap();
    let mut watch = bucket.watch_all().await.unwrap();
    let mut changes = Vec::new();
    // A watcher misses a value that is replaced before it is read.
    let mut expect = async |count| {
        for _ in 0..count {
            let entry = tokio::time::timeout(PATIENCE, watch.next()).await;
            let kv::Entry { key, operation, value, .. } = entry.unwrap().unwrap().unwrap();
            changes.push(format!("{key} {operation:?} {value:?}"));
        }
    };
    bucket.put("purged", "1".into()).await.unwrap();
    expect(1).await;
    bucket.purge_with_ttl("purged", SECOND).await.unwrap();
    expect(1).await;
    bucket.put("aged", "2".into()).await.unwrap();
    bucket.create_with_ttl("own", "3".into(), SECOND).await.unwrap();
    expect(4).await;
    // The markers expire too, and leave no further ones.
    eventually("an empty bucket", async || {
        let state = bucket.stream.get_info().await.unwrap().state;
        ensure(state.messages == 0, state)
    })
    .await;
    changes.push(format!("revision {}", bucket.create("own", "4".into()).await.unwrap()));
    changes.sort();
    changes
}

#[tokio::test]
async fn keys_expire_and_leave_the_same_markers_as_in_nats_server() {
    let Some((ours, real)) = both().await else { return };
    let (found, expected) = tokio::join!(expiries(&ours), expiries(&real));
    assert_eq!(found, expected);
    assert!(found.contains(&r#"aged Purge b"""#.into()), "{found:?}");
}

#[tokio::test]
async fn clients_receive_the_same_messages_as_from_nats_server() {
    let Some((ours, real)) = both().await else { return };
    let [found, expected] = std::thread::scope(|scope| {
        let addresses = [&ours, &real].map(|rig| rig.address(0));
        let threads = addresses.map(|address| scope.spawn(move || transcript(&address)));
        threads.map(|thread| thread.join().expect("every expected message arrives"))
    });
    let differ = found.iter().zip(&expected).filter(|(found, expected)| found != expected);
    let differ: Vec<_> = differ.map(|(a, b)| format!("jetwake {a}\nnats-server {b}")).collect();
    assert!(differ.is_empty(), "{}", differ.join("\n\n"));
}
