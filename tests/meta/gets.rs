//! Direct gets and `STREAM.MSG.GET`.

use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ids::ByteCount;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::{Servers, ok};

const DIRECT: &str = "$JS.API.DIRECT.GET.S";

fn create(servers: &mut Servers, more: &str) {
    let config = format!(r#"{{"name":"S","subjects":["s.>"],"allow_direct":true{more}}}"#);
    ok(servers.js("STREAM.CREATE.S", &config));
    servers.listen("_GET", "");
}

fn without_cache(count: usize) -> Servers {
    Servers::serving_with(count, |_, options| {
        options.clients.as_mut().expect("clients are served").cache = ByteCount::new(0);
    })
}

/// Messages 1 to 6, a second apart, of which 3 is deleted and 2 has a header.
fn filled() -> Servers {
    let mut servers = Servers::serving(3);
    create(&mut servers, r#","num_replicas":3"#);
    for (number, subject) in (1..).zip(["s.a", "s.b", "s.a", "s.c.d", "s.b", "s.a"]) {
        let header = if number == 2 { "NATS/1.0\r\nKey: value\r\n\r\n" } else { "" };
        servers.request(subject, header, &"x".repeat(number)).expect("a stream");
        servers.wait(Duration::from_secs(1));
    }
    assert_eq!(servers.js("STREAM.MSG.DELETE.S", r#"{"seq":3}"#)["success"], true);
    servers
}

fn time_of(servers: &mut Servers, sequence: u64) -> Value {
    servers.js("STREAM.MSG.GET.S", &json!({"seq": sequence}).to_string())["message"]["time"].take()
}

/// A response's status or sequence, followed by the values of its batch fields.
fn summary(message: &ClientMessage) -> String {
    let header = String::from_utf8_lossy(&message.header);
    let fields = ["NATS/1.0 ", "Nats-Sequence: ", "Nats-Num-Pending: ", "Nats-Last-Sequence: "];
    let value = |key: &str| header.lines().find_map(|line| line.strip_prefix(key));
    let values = fields.into_iter().chain(["Nats-UpTo-Sequence: "]).filter_map(value);
    values.collect::<Vec<_>>().join(" ")
}

fn responses(servers: &mut Servers) -> String {
    servers.received("_GET").iter().map(summary).collect::<Vec<_>>().join(", ")
}

fn get(servers: &mut Servers, suffix: &str, payload: &str) -> String {
    assert_eq!(servers.client_send(&format!("{DIRECT}{suffix}"), "_GET", "", payload), 1);
    responses(servers)
}

#[test]
fn every_replica_answers_every_form_of_direct_get() {
    let mut servers = filled();
    let time = time_of(&mut servers, 4).to_string();
    for (suffix, payload, expected) in [
        ("", r#"{"seq":2,"unknown":1}"#, "2"),
        ("", r#"{"seq":3}"#, "404 Message Not Found"),
        ("", r#"{"last_by_subj":"s.b"}"#, "5"),
        ("", r#"{"last_by_subj":"*.*.d"}"#, "4"),
        ("", r#"{"next_by_subj":"s.a","seq":2}"#, "6"),
        ("", r#"{"start_time":TIME}"#, "4"),
        ("", r#"{"start_time":"0001-01-01T00:00:00Z"}"#, "1"),
        ("", r#"{"start_time":"9999-01-01T00:00:00Z"}"#, "404 Message Not Found"),
        (".s.a", "", "6"),
        (".s.none", "", "404 Message Not Found"),
        (".s.a", r#"{"seq":1}"#, "408 Bad Request"),
        ("", "", "408 Empty Request"),
        ("", r#"{"batch":2}"#, "408 Empty Request"),
        ("", r#"{"seq":-1}"#, "408 Malformed Request"),
        ("", r#"{"seq":1,"last_by_subj":"s.a"}"#, "408 Bad Request"),
        ("", r#"{"seq":1,"batch":3}"#, "1 4 0, 2 3 1, 4 2 2, 204 EOB 2 4"),
        ("", r#"{"next_by_subj":"s.b","batch":9}"#, "2 1 0, 5 0 2, 204 EOB 0 5"),
        ("", r#"{"start_time":TIME,"batch":9,"max_bytes":10}"#, "4 2 0, 5 1 4, 204 EOB 1 5"),
        ("", r#"{"seq":7,"batch":9}"#, "404 Message Not Found"),
        ("", r#"{"multi_last":["s.*","s.a"]}"#, "5 1 0, 6 0 5, 204 EOB 0 6 6"),
        ("", r#"{"multi_last":["s.>"],"up_to_time":TIME}"#, "1 1 0, 2 0 1, 204 EOB 0 2 3"),
        ("", r#"{"multi_last":[">"],"up_to_seq":5,"seq":2,"batch":1}"#, "4 1 0, 204 EOB 1 4 5"),
        ("", r#"{"multi_last":["s.none",""]}"#, "404 No Results"),
    ] {
        let payload = payload.replace("TIME", &time);
        // Only the connected replica is in the queue group.
        for at in 0..3 {
            (0..3).for_each(|at| _ = servers.disconnect(at));
            servers.connect(at);
            assert_eq!(get(&mut servers, suffix, &payload), expected, "{at}: {suffix} {payload}");
        }
    }
    assert!((0..3).all(|at| servers.node(at).client_backlog() == 0));
}

#[test]
fn responses_have_the_bytes_of_nats_server() {
    let mut servers = filled();
    let time = time_of(&mut servers, 2);
    let response = servers.request(DIRECT, "", r#"{"seq":2}"#).expect("a replica");
    let header = format!(
        "NATS/1.0\r\nKey: value\r\nNats-Stream: S\r\nNats-Subject: s.b\r\nNats-Sequence: 2\r\n\
         Nats-Time-Stamp: {}\r\n\r\n",
        time.as_str().expect("a time")
    );
    assert_eq!((response.header, response.payload), (header.into(), "xx".into()));
    let bare = servers.request(DIRECT, "", r#"{"seq":2,"no_hdr":true}"#).expect("a replica");
    assert_eq!((bare.header, bare.payload), ("".into(), "xx".into()));
    let response = servers.request("$JS.API.STREAM.MSG.GET.S", "", r#"{"seq":2}"#);
    let json = format!(
        r#"{{"type":"io.nats.jetstream.api.v1.stream_msg_get_response","message":{{"subject":"s.b","seq":2,"hdrs":"TkFUUy8xLjANCktleTogdmFsdWUNCg0K","data":"eHg=","time":{time}}}}}"#
    );
    assert_eq!(response.expect("a leader").payload, json);
    for (payload, code) in [("", 10003), (r#"{"seq":1,"batch":1}"#, 10003), (r#"{"seq":3}"#, 10037)]
    {
        assert_eq!(servers.js("STREAM.MSG.GET.S", payload)["error"]["err_code"], code, "{payload}");
    }
}

#[test]
fn a_response_above_max_payload_becomes_an_error() {
    let mut servers = Servers::serving(1);
    create(&mut servers, "");
    servers.js_publish("s.a", &"x".repeat(1000));
    servers.set_max_payload(1010);
    assert_eq!(get(&mut servers, ".s.a", ""), "413 Message Exceeds Server max_payload");
    let error = servers.js("STREAM.MSG.GET.S", r#"{"seq":1}"#)["error"]["description"].take();
    assert!(error.as_str().is_some_and(|text| text.contains("max_payload")), "{error}");
}

#[test]
fn a_long_batch_takes_many_reads_and_multi_last_is_limited() {
    let mut servers = Servers::serving_with(1, |config, _| config.limits.read_messages = 7);
    create(&mut servers, "");
    for number in 1..=1025 {
        servers.client_send(&format!("s.{}.{number}", number % 3), "", "", "x");
    }
    assert_eq!(get(&mut servers, "", r#"{"multi_last":["s.>"]}"#), "413 Too Many Results");
    let messages = (1..=341).map(|at| format!("{} {} {}, ", 3 * at, 341 - at, 3 * at - 3));
    let expected = messages.collect::<String>() + "204 EOB 0 1023";
    assert_eq!(get(&mut servers, "", r#"{"next_by_subj":"s.0.*","batch":1000}"#), expected);
    assert_eq!(get(&mut servers, "", r#"{"multi_last":["s.0.*"]}"#), expected + " 1025");
}

#[test]
fn gets_wait_for_a_congested_connection_within_the_backlog() {
    let mut servers = Servers::serving_with(1, |_, options| {
        options.clients.as_mut().expect("clients are served").backlog = ByteCount::new(1500);
    });
    create(&mut servers, "");
    servers.js_publish("s.a", "x");
    servers.client_event(0, ClientEvent::Congested(true));
    let early = [(); 3].map(|()| get(&mut servers, ".s.a", ""));
    assert_eq!(early, ["", "", "429 Too Many Requests"]);
    servers.client_event(0, ClientEvent::Congested(false));
    assert_eq!(responses(&mut servers), "1, 1");
    servers.client_event(0, ClientEvent::Congested(true));
    assert_eq!(get(&mut servers, ".s.a", ""), "");
    servers.api("STREAM.DELETE.S", "");
    servers.client_event(0, ClientEvent::Congested(false));
    assert_eq!(responses(&mut servers), "503 Stream Replica Not Available");
    assert_eq!(servers.node(0).client_backlog(), 0);
}

#[test]
fn a_slow_reader_pauses_beside_an_observer_and_leaves_room_for_publishes() {
    let mut servers = Servers::serving_with(1, |_, options| {
        options.clients.as_mut().expect("clients are served").backlog = ByteCount::new(6000);
    });
    create(&mut servers, "");
    servers.js_publish("s.a", "x");
    ["_GET", ">"].into_iter().for_each(|subject| servers.listen(subject, ""));
    let slow = |congested| ClientEvent::InterestCongested {
        subject: "_GET".into(),
        queue: "".into(),
        congested,
    };
    servers.client_event(0, slow(true));
    let early = [(); 20].map(|()| get(&mut servers, ".s.a", ""));
    assert_eq!(early[..3], ["", "", "429 Too Many Requests"]);
    servers.js_publish("s.a", "y");
    servers.client_event(0, slow(false));
    assert_eq!(responses(&mut servers), "2, 2");
}

#[test]
fn a_get_waits_for_its_most_specific_subscribers_and_for_any_that_is_blocked() {
    for (reader, slow, is_blocked, waits) in [
        ("_GET.a.>", "_GET.*.*", false, false),
        ("_GET.a.>", "_GET.a.*", false, false),
        ("_GET.*.*", "_GET.a.>", false, true),
        ("_GET.a.b", "_GET.>", false, false),
        ("_GET.a.b", "_GET.>", true, true),
        ("_GET.a.b", "_GET.c.>", true, false),
    ] {
        let mut servers = Servers::serving(1);
        create(&mut servers, "");
        servers.js_publish("s.a", "x");
        [reader, slow].into_iter().for_each(|subject| servers.listen(subject, ""));
        let event = |on| match (is_blocked, slow.into(), "".into()) {
            (true, subject, queue) => ClientEvent::InterestBlocked { subject, queue, blocked: on },
            (_, subject, queue) => ClientEvent::InterestCongested { subject, queue, congested: on },
        };
        servers.client_event(0, event(true));
        servers.client_send(&format!("{DIRECT}.s.a"), "_GET.a.b", "", "");
        assert_eq!(servers.received("_GET.a.b").is_empty(), waits, "{reader} beside {slow}");
        servers.client_event(0, event(false));
        assert_eq!(servers.received("_GET.a.b").is_empty(), !waits, "{reader} beside {slow}");
    }
}

#[test]
fn a_get_finds_a_key_that_is_replaced_while_it_reads() {
    let mut servers = without_cache(3);
    create(&mut servers, r#","num_replicas":3,"max_msgs_per_subject":1"#);
    servers.js_publish("s.a", "x");
    for _ in 0..3 {
        (0..2).for_each(|_| _ = servers.client_queue("s.a", "", "", "x"));
        (0..9).for_each(|_| _ = servers.client_queue(&format!("{DIRECT}.s.a"), "_GET", "", ""));
        servers.js_publish("s.a", "x");
    }
    let found: Vec<_> = servers.received("_GET").iter().map(summary).collect();
    assert!(found.len() == 27 && found.iter().all(|one| one.parse::<u64>().is_ok()), "{found:?}");
}

#[test]
fn a_get_shares_a_recent_message_with_the_cache_and_keeps_no_block_of_the_store() {
    let is_shared = |servers: &mut Servers| {
        assert_eq!(servers.client_send(&format!("{DIRECT}.s.a"), "_GET", "", ""), 1);
        let payload = servers.received("_GET").remove(0).payload;
        assert_eq!(payload, "x");
        !payload.is_unique()
    };
    for (mut servers, cached) in [(Servers::serving(1), true), (without_cache(1), false)] {
        create(&mut servers, "");
        servers.js_publish("s.a", "x");
        assert_eq!(is_shared(&mut servers), cached);
        servers.restart();
        assert_eq!([is_shared(&mut servers), is_shared(&mut servers)], [false, cached]);
        assert_eq!(servers.js("STREAM.PURGE.S", "")["purged"], 1);
        assert_eq!(get(&mut servers, "", r#"{"seq":1}"#), "404 Message Not Found");
    }
}

#[test]
fn a_replica_that_is_cut_off_answers_no_linearizable_get() {
    let mut servers = Servers::serving(3);
    create(&mut servers, r#","num_replicas":3,"metadata":{"jetwake.linearizable":"true"}"#);
    let mirror = r#"{"name":"M","mirror":{"name":"S"},"mirror_direct":true}"#;
    ok(servers.js("STREAM.CREATE.M", mirror));
    servers.js_publish("s.a", "old");
    servers.wait(Duration::from_secs(5));
    for _ in 0..12 {
        assert_eq!(get(&mut servers, ".s.a", ""), "1");
    }
    let leader = servers.await_stream_leader("S").0;
    (0..3).for_each(|at| servers.cut_off(at, true));
    for _ in 0..12 {
        assert_eq!(get(&mut servers, ".s.a", ""), "");
    }
    servers.listen("_LEADER", "");
    servers.client_send("$JS.API.STREAM.MSG.GET.S", "_LEADER", "", r#"{"seq":1}"#);
    assert!(servers.received("_LEADER").is_empty(), "server {leader} has no quorum");
    servers.wait(Duration::from_secs(30));
    assert_eq!(responses(&mut servers), ["503 Stream Replica Not Available"; 12].join(", "));
    let refusal = crate::rig::nats::json(&servers.received("_LEADER")[0]);
    assert_eq!(refusal["error"]["code"], 503);
}
