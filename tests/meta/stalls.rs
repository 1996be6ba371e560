//! No event does work in proportion to a stream's size, and nothing sees half of a long removal.

use jetwake::event::{Event, Request};
use jetwake::ids::{GroupName, Sequence};
use jetwake::time::Duration;
use jetwake::wire::{RaftSnapshot, s2};
use serde_json::{Value, json};

use crate::rig::{Servers, ok};

/// A loop over half of these keys exceeds [`MAX_VISITS`].
const KEYS: u64 = 60_000;
const MAX_VISITS: usize = 25_000;
/// One step removes 1,024 messages.
const MAX_REMOVALS: usize = 1_100;

pub(crate) fn config(replicas: usize, more: &Value) -> String {
    let mut config = json!({
        "name": "K", "subjects": ["K.>"], "num_replicas": replicas, "allow_direct": true,
        "allow_rollup_hdrs": true, "allow_msg_ttl": true, "allow_atomic": true,
    });
    let fields = more.as_object().into_iter().flatten();
    fields.for_each(|(key, value)| config[key] = value.clone());
    config.to_string()
}

/// The subject of a key. Half of the keys are in each of `K.0.*` and `K.1.*`.
fn key(number: u64) -> String {
    format!("K.{}.{number}", number % 2)
}

/// Stores messages in large records.
pub(crate) fn fill(servers: &mut Servers, count: u64, header: &str, subject: fn(u64) -> String) {
    let (at, group) = servers.await_stream_leader("K");
    for number in 1..=count {
        let (id, now) = (servers.next_request(), servers.now);
        let (subject, header) = (subject(number).into(), header.to_string().into());
        let request = Request::Publish { subject, header, payload: "x".into() };
        servers.node_mut(at).handle(now, Event::Request { id, group, request });
        if number % 500 == 0 || number == count {
            servers.poll(at);
            servers.run();
        }
    }
    servers.answers.clear();
}

fn filled(replicas: usize, more: &Value, count: u64, subject: fn(u64) -> String) -> Servers {
    let mut servers = Servers::serving_with(replicas, |config, _| {
        config.timers.comparison_rest = Duration::from_secs(600);
    });
    ok(servers.js("STREAM.CREATE.K", &config(replicas, more)));
    fill(&mut servers, count, "", subject);
    servers
}

pub(crate) fn purge(servers: &mut Servers, request: &str) {
    ok(servers.js("STREAM.PURGE.K", request));
}

fn update(servers: &mut Servers, more: &Value) {
    ok(servers.js("STREAM.UPDATE.K", &config(1, more)));
}

pub(crate) fn publish(servers: &mut Servers, subject: &str, header: &str) {
    let header = format!("NATS/1.0\r\n{header}\r\n\r\n");
    servers.request(subject, &header, "x").expect("a stream");
}

#[track_caller]
fn assert_bounded(servers: &Servers, case: &str) {
    let (visited, removed) = servers.most_work;
    assert!(visited <= MAX_VISITS, "{case}: one event visited {visited} messages or subjects");
    assert!(removed <= MAX_REMOVALS, "{case}: one event removed {removed} messages");
}

type Case = (&'static str, fn(u64) -> String, fn(&mut Servers), u64);

#[test]
fn every_removal_takes_bounded_steps() {
    let one = |_| "K.one".into();
    let cases: [Case; 14] = [
        ("a filter", key, |it| purge(it, r#"{"filter":"K.0.*"}"#), KEYS / 2),
        ("a filter and keep", key, |it| purge(it, r#"{"filter":"K.*.*","keep":7}"#), 7),
        ("a filter and seq", one, |it| purge(it, r#"{"filter":"K.one","seq":50001}"#), 10_000),
        ("keep", key, |it| purge(it, r#"{"keep":7}"#), 7),
        ("everything", key, |it| purge(it, ""), 0),
        ("a rollup of all", key, |it| publish(it, "K.new", "Nats-Rollup: all"), 1),
        ("a rollup of a subject", one, |it| publish(it, "K.one", "Nats-Rollup: sub"), 1),
        ("max_msgs", key, |it| update(it, &json!({"max_msgs": 10})), 10),
        ("max_bytes", one, |it| update(it, &json!({"max_bytes": 360})), 10),
        (
            "max_msgs_per_subject",
            |number| key(number % (KEYS / 2)),
            |it| update(it, &json!({"max_msgs_per_subject": 1})),
            KEYS / 2,
        ),
        (
            "max_age, at the next message",
            key,
            |it| {
                it.wait(Duration::from_secs(10));
                update(
                    it,
                    &json!({"max_age": 5_000_000_000_u64, "duplicate_window": 1_000_000_000}),
                );
                publish(it, "K.new", "A: b");
            },
            1,
        ),
        (
            "TTLs, at the next message",
            key,
            |it| {
                fill(it, KEYS, "NATS/1.0\r\nNats-TTL: 1\r\n\r\n", key);
                it.wait(Duration::from_millis(1100));
                publish(it, "K.new", "A: b");
            },
            KEYS + 1,
        ),
        (
            "a large message at max_bytes",
            one,
            |it| {
                update(it, &json!({"max_bytes": KEYS * 36}));
                it.request("K.one", "", &"x".repeat(36 * 25_000 - 35));
            },
            KEYS - 25_000 + 1,
        ),
        ("the stream", key, |it| drop(ok(it.js("STREAM.DELETE.K", ""))), 0),
    ];
    for (case, subject, act, left) in cases {
        let mut servers = filled(1, &Value::Null, KEYS, subject);
        act(&mut servers);
        let messages = servers.js("STREAM.INFO.K", "")["state"]["messages"].as_u64();
        assert_eq!(messages.unwrap_or(0), left, "{case}");
        servers.wait(Duration::from_millis(100));
        assert_eq!(servers.stored(0, "K").unwrap_or(0) as u64, left, "{case}");
        assert_bounded(&servers, case);
    }
}

/// Creates a consumer, and returns its number of undelivered messages.
pub(crate) fn consume(servers: &mut Servers, name: &str, mut config: Value) -> Value {
    config["durable_name"] = name.into();
    let request = json!({"stream_name": "K", "config": config}).to_string();
    ok(servers.js(&format!("CONSUMER.CREATE.K.{name}"), &request))["num_pending"].take()
}

/// A field in the header of the first response to a direct get.
fn get(servers: &mut Servers, request: &str, field: &str) -> Value {
    servers.client_send("$JS.API.DIRECT.GET.K", "_IN.get", "", request);
    servers.wait(Duration::from_millis(100));
    let header = String::from_utf8_lossy(&servers.received("_IN.get")[0].header).into_owned();
    let value = header.lines().find_map(|line| line.strip_prefix(field)).expect(&header);
    value.parse().expect("a number")
}

impl Servers {
    /// Restarts the servers with these sizes of a step, and lets their groups elect leaders.
    fn restart_with_steps(&mut self, steps: &[u32]) {
        for (server, step) in self.servers.iter_mut().zip(steps) {
            server.setup.options.work_per_step = *step;
        }
        self.restart_as_they_are();
        self.wait(Duration::from_secs(20));
    }
}

#[test]
fn every_search_takes_bounded_steps() {
    // The first and the second half of the messages have their own keys.
    let halves = |number| format!("K.{}.{number}", (number - 1) / (KEYS / 2));
    let mut servers = filled(1, &Value::Null, KEYS, halves);
    servers.restart_with_steps(&[1024]);
    servers.listen("_IN.*", "");
    type Search = (&'static str, fn(&mut Servers) -> Value, u64);
    let cases: [Search; 9] = [
        ("a filter", |it| consume(it, "half", json!({"filter_subject": "K.1.*"})), KEYS / 2),
        (
            "a first delivery",
            |it| {
                let message = it.request("$JS.API.CONSUMER.MSG.NEXT.K.half", "", "1");
                (message.expect("a consumer").subject == "K.1.30001").then_some(1).into()
            },
            1,
        ),
        (
            "the last per subject",
            |it| {
                let config =
                    json!({"filter_subject": "K.1.>", "deliver_policy": "last_per_subject"});
                consume(it, "last", config)
            },
            KEYS / 2,
        ),
        (
            "10,000 filters",
            |it| {
                let filters: Vec<_> = (1..=10_000).map(|n| format!("*.*.{}", n * 5)).collect();
                consume(it, "many", json!({"filter_subjects": filters}))
            },
            10_000,
        ),
        ("a get", |it| get(it, r#"{"next_by_subj":"K.1.*"}"#, "Nats-Sequence: "), KEYS / 2 + 1),
        (
            "a batched get",
            |it| get(it, r#"{"next_by_subj":"K.1.*","batch":2}"#, "Nats-Num-Pending: "),
            KEYS / 2 - 1,
        ),
        (
            "a source",
            |it| {
                let sources = json!([{"name": "K", "filter_subject": "K.1.*"}]);
                ok(it.js("STREAM.CREATE.C", &json!({"name": "C", "sources": sources}).to_string()));
                it.wait(Duration::from_secs(2));
                let copied = it.js("STREAM.INFO.C", "")["state"]["messages"].take();
                ok(it.js("STREAM.DELETE.C", ""));
                copied
            },
            KEYS / 2,
        ),
        (
            "the info of an idle consumer",
            |it| {
                fill(it, KEYS / 2, "", |number| format!("K.1.new{number}"));
                it.js("CONSUMER.INFO.K.last", "")["num_pending"].take()
            },
            KEYS,
        ),
        (
            "the same after a purge",
            |it| {
                purge(it, r#"{"seq":40001}"#);
                it.js("CONSUMER.INFO.K.last", "")["num_pending"].take()
            },
            KEYS - 10_000,
        ),
    ];
    for (case, search, expected) in cases {
        assert_eq!(search(&mut servers), expected, "{case}");
        assert_bounded(&servers, case);
    }
}

#[test]
fn an_interest_stream_drops_the_messages_of_a_deleted_consumer_in_steps() {
    let mut servers = filled(1, &json!({"retention": "interest"}), 0, key);
    for half in ["0", "1"] {
        let config = json!({"filter_subject": format!("K.{half}.*"), "ack_policy": "explicit"});
        consume(&mut servers, half, config);
    }
    fill(&mut servers, KEYS, "", key);
    ok(servers.js("CONSUMER.DELETE.K.0", ""));
    servers.wait_for("the removal", |servers| servers.stored(0, "K") == Some(KEYS as usize / 2));
    assert!(servers.most_work.0 <= 2 * MAX_VISITS, "{:?}", servers.most_work);
}

#[test]
fn a_meta_snapshot_takes_steps_and_is_the_same_whatever_their_size() {
    let mut servers = filled(3, &Value::Null, 0, key);
    let padding = json!({"metadata": {"padding": "x".repeat(30_000)}});
    (0..12).for_each(|n| drop(consume(&mut servers, &format!("c{n}"), padding.clone())));
    for name in ["A", "B", "Z"] {
        servers.js_create(json!({"name": name}));
    }
    servers.restart_with_steps(&[32, 160, 4096]);
    servers.listen("_IN.*", "");
    let assignments = servers.node(0).assignments().expect("a meta group").snapshot();
    servers.snapshot_meta(0..3);
    servers.client_send(&key(1), "_IN.publish", "", "x");
    servers.client_send("$JS.API.STREAM.DELETE.A", "_IN.delete", "", "");
    let meta = GroupName::new("_meta_").expect("a valid name");
    let file = |servers: &Servers, at| Some(servers.disk(at).log(&meta)?.snapshot.clone()?.file);
    assert_eq!([0, 1, 2].map(|at| file(&servers, at).is_some()), [false, false, true]);
    assert_eq!(servers.received("_IN.publish").len(), 1);

    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.received("_IN.delete").len(), 1);
    for at in 0..3 {
        let file = file(&servers, at).expect("a snapshot");
        let data = RaftSnapshot::decode(&file, &meta).expect("a file").data;
        assert_eq!(s2::decode_block(&data, u64::MAX).expect("a block"), assignments.document());
        assert_eq!(servers.node(at).assignments().expect("a meta group").streams().count(), 3);
    }
}

#[test]
fn one_overlap_among_10_000_subjects_or_filters_is_found() {
    let mut servers = Servers::serving(1);
    let list = |more: &[&str]| -> Vec<_> {
        (0..10_000)
            .map(|n| format!("K.{n}.*"))
            .chain(more.iter().map(|it| it.to_string()))
            .collect()
    };
    let refused =
        servers.js("STREAM.CREATE.K", &config(1, &json!({"subjects": list(&["K.77.a"])})));
    assert_eq!(refused["error"]["description"], r#"subject "K.77.*" overlaps with "K.77.a""#);
    ok(servers.js(
        "STREAM.CREATE.K",
        &config(1, &json!({"subjects": list(&[]), "retention": "workqueue"})),
    ));
    let mut create = |name: &str, filters: Vec<String>| {
        let config =
            json!({"durable_name": name, "filter_subjects": filters, "ack_policy": "explicit"});
        let request = json!({"stream_name": "K", "config": config}).to_string();
        servers.js(&format!("CONSUMER.CREATE.K.{name}"), &request)["error"]["err_code"].as_u64()
    };
    assert_eq!(create("a", list(&["K.9999.a"])), Some(10138));
    assert_eq!(create("a", list(&[])), None);
    let others = |last| (last..last + 10_000).map(|n| format!("K.{n}.a")).collect();
    assert_eq!([create("b", others(9_999)), create("b", others(10_000))], [Some(10100), None]);
}

/// Three replicas of 2,000 keys with different small steps, in the middle of a purge of `K.0.*`.
fn purging() -> Servers {
    let mut servers = filled(3, &Value::Null, 2_000, key);
    ok(servers.js("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#));
    servers.restart_with_steps(&[4, 8, 12]);
    servers.wait(Duration::from_millis(1));
    servers.listen("_IN.*", "");
    servers.client_send("$JS.API.STREAM.PURGE.K", "_IN.purge", "", r#"{"filter":"K.0.*"}"#);
    servers.wait(Duration::from_millis(8));
    assert_eq!(servers.received("_IN.purge"), []);
    servers
}

#[track_caller]
fn assert_replicas_have(servers: &mut Servers, messages: usize) {
    servers.wait_for("the replicas agree", |servers| {
        (0..3).all(|at| servers.stored(at, "K") == Some(messages) && servers.healthy(at))
    });
    assert_eq!(servers.js("STREAM.INFO.K", "")["state"]["messages"], messages);
    assert_eq!(servers.complaints, [""; 0]);
}

#[test]
fn reads_and_later_entries_wait_for_a_long_purge_and_other_streams_do_not() {
    let mut servers = purging();
    let (at, group) = servers.await_stream_leader("K");
    let read = servers.ask(at, group, Request::ReadLast { filter: key(2_000).into() });
    servers.client_send("$JS.API.DIRECT.GET.K", "_IN.get", "", r#"{"seq":2000}"#);
    servers.client_send("$JS.API.STREAM.INFO.K", "_IN.info", "", "");
    servers.client_send(&key(2), "_IN.publish", "", "x");
    servers.client_send("S", "_IN.other", "", "x");
    assert_eq!((servers.received("_IN.other").len(), servers.received("_IN.*")), (1, vec![]));
    assert!(!servers.answers.contains_key(&read));

    assert_replicas_have(&mut servers, 1_001);
    servers.wait(Duration::from_millis(200));
    let mut response = |to: &str| servers.received(to).pop().expect(to);
    assert!(response("_IN.get").header.starts_with(b"NATS/1.0 404"));
    let mut json = |to| serde_json::from_slice::<Value>(&response(to).payload).expect("JSON");
    assert_eq!(json("_IN.purge")["purged"], 1_000);
    assert_eq!(json("_IN.publish")["seq"], 2_001);
    assert_eq!(json("_IN.info")["state"]["messages"], 1_001);
    let nothing = jetwake::Answer::Messages { messages: vec![], next: None::<Sequence> };
    assert_eq!(servers.answers[&read], nothing);
}

#[test]
fn a_long_purge_survives_what_happens_in_its_middle() {
    let faults: [fn(&mut Servers, usize); 4] = [
        |servers, leader| servers.restart_each([leader]),
        |servers, _| servers.restart_each(0..3),
        |servers, _| drop(servers.ask_stream("K", Request::StepDown { to: None })),
        |servers, leader| {
            servers.ask_stream("K", Request::Snapshot);
            servers.restart_each([leader]);
        },
    ];
    for fault in faults {
        let mut servers = purging();
        let (leader, _) = servers.await_stream_leader("K");
        assert_eq!(servers.stored(leader, "K"), Some(2_000));
        fault(&mut servers, leader);
        servers.await_stream_leader("K");
        assert_replicas_have(&mut servers, 1_000);
    }
}

#[test]
fn a_follower_removes_the_deletes_of_a_snapshot_in_steps() {
    let mut servers = filled(3, &Value::Null, 8_000, key);
    let follower = (servers.await_stream_leader("K").0 + 1) % 3;
    servers.stop(follower);
    servers.await_leader();
    purge(&mut servers, r#"{"filter":"K.0.*"}"#);
    purge(&mut servers, r#"{"seq":4001}"#);
    servers.wait(Duration::from_secs(20));
    servers.ask_stream("K", Request::Snapshot);
    servers.start(follower);
    assert_replicas_have(&mut servers, 2_000);
    assert_bounded(&servers, "a catchup");
}
