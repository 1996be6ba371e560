//! Work-queue and interest retention.

use std::collections::BTreeSet;

use jetwake::consumer::split_snapshot;
use jetwake::event::Request;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, ok};

fn configure(servers: &mut Servers, action: &str, retention: &str, replicas: usize) {
    let config =
        json!({"name": "S", "subjects": ["s.*"], "retention": retention, "num_replicas": replicas});
    servers.js_configure(action, &config);
}

fn with_stream(retention: &str) -> Servers {
    let mut servers = Servers::serving(3);
    configure(&mut servers, "CREATE", retention, 3);
    servers.listen("_PULL", "");
    servers
}

/// Publishes to `s.<letter>` for each letter.
fn publish(servers: &mut Servers, letters: &str) {
    for letter in letters.chars() {
        ok(servers.js_publish(&format!("s.{letter}"), "x"));
    }
}

/// Pulls so many messages, and returns their ack subjects.
fn pull(servers: &mut Servers, name: &str, count: usize) -> Vec<String> {
    servers.await_consumer_leader("S", name);
    servers.wait(Duration::from_millis(10));
    let subject = format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}");
    servers.client_send(&subject, "_PULL", "", &count.to_string());
    servers.wait(Duration::from_millis(10));
    let replies = servers.received("_PULL").into_iter().map(|message| message.reply);
    let replies = replies.filter(|reply| !reply.is_empty());
    let acks: Vec<_> = replies.map(|reply| String::from_utf8_lossy(&reply).into_owned()).collect();
    assert_eq!(acks.len(), count, "{acks:?}");
    acks
}

fn ack(servers: &mut Servers, subject: &str, body: &str) {
    servers.request(subject, "", body).expect("the consumer has a leader");
}

/// Lets time pass, and checks that each of these servers has exactly these messages.
#[track_caller]
fn expect_on(servers: &mut Servers, on: impl IntoIterator<Item = usize>, expected: &[u64]) {
    servers.await_stream_leader("S");
    servers.wait(Duration::from_secs(3));
    for at in on {
        assert_eq!(servers.stored(at, "S"), Some(expected.len()), "server {at}");
    }
    for sequence in expected {
        let response = servers.js("STREAM.MSG.GET.S", &json!({"seq": sequence}).to_string());
        assert_eq!(response["message"]["seq"], *sequence, "{response}");
    }
    assert_eq!(servers.complaints, [""; 0]);
}

#[track_caller]
fn expect(servers: &mut Servers, expected: &[u64]) {
    expect_on(servers, 0..servers.count(), expected);
}

#[test]
fn a_work_queue_removes_acknowledged_and_terminated_messages_only() {
    let mut servers = with_stream("workqueue");
    publish(&mut servers, "abaaaa");
    servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
    let acks = pull(&mut servers, "A", 5);
    expect(&mut servers, &[1, 2, 3, 4, 5, 6]);
    for (subject, body) in acks.iter().zip(["+ACK", "+WPI", "+TERM", "-NAK", ""]) {
        ack(&mut servers, subject, body);
    }
    expect(&mut servers, &[2, 3, 5]);
    // The consumer is past message 2, but never delivered it.
    servers.js_consumer("S", "A", json!({"filter_subject": "s.*"}));
    servers.restart();
    expect(&mut servers, &[2, 3, 5]);
    servers.js("CONSUMER.DELETE.S.A", "");
    expect(&mut servers, &[2, 3, 5]);
}

#[test]
fn a_flow_of_acks_shares_removals_unless_a_limit_counts_the_messages() {
    for (retention, max_msgs, expected) in
        [("workqueue", -1, 9..20), ("interest", -1, 9..20), ("workqueue", 50, 40..41)]
    {
        let mut servers = with_stream(retention);
        let mut config = servers.js("STREAM.INFO.S", "")["config"].take();
        config["max_msgs"] = max_msgs.into();
        servers.js_configure("UPDATE", &config);
        servers.js_consumer("S", "A", json!({}));
        publish(&mut servers, &"a".repeat(41));
        let (acks, mut counts) = (pull(&mut servers, "A", 41), BTreeSet::new());
        for subject in &acks[1..] {
            servers.client_send(subject, "", "", "+ACK");
            servers.wait(Duration::from_millis(3));
            counts.insert(servers.stored(0, "S"));
        }
        assert!(expected.contains(&counts.len()), "{retention} {max_msgs}: {counts:?}");
        assert_eq!(servers.js("STREAM.INFO.S", "")["state"]["messages"], 1);
        ack(&mut servers, &acks[0], "+ACK");
        expect(&mut servers, &[]);
    }
}

/// A stream's retention when deliveries are exhausted, and after a later update.
const POLICIES: [(&str, &str); 3] =
    [("workqueue", "workqueue"), ("interest", "interest"), ("limits", "interest")];

#[test]
fn an_exhausted_message_stays_until_it_is_terminated() {
    for (first, retention) in POLICIES {
        let mut servers = with_stream(first);
        servers.js_consumer("S", "A", json!({"max_deliver": 1, "ack_wait": 100_000_000}));
        publish(&mut servers, "a");
        let dead = pull(&mut servers, "A", 1);
        servers.wait(Duration::from_secs(1));
        publish(&mut servers, "a");
        let next = pull(&mut servers, "A", 1);
        ack(&mut servers, &next[0], "");
        (0..3).for_each(|at| servers.snapshot_consumer(at, "S", "A"));
        servers.restart();
        configure(&mut servers, "UPDATE", retention, 3);
        expect(&mut servers, &[1]);
        servers.await_consumer_leader("S", "A");
        ack(&mut servers, &dead[0], "+TERM");
        expect(&mut servers, &[]);
    }
}

#[test]
fn the_deletion_of_a_pending_message_acknowledges_no_exhausted_one() {
    for policy in ["explicit", "all"] {
        let mut servers = with_stream("interest");
        servers.js_consumer("S", "A", json!({"max_deliver": 1, "ack_policy": policy}));
        publish(&mut servers, "aa");
        let acks = pull(&mut servers, "A", 2);
        ack(&mut servers, &acks[0], "-NAK");
        ok(servers.js("STREAM.MSG.DELETE.S", r#"{"seq":2}"#));
        expect(&mut servers, &[1]);
        assert_eq!(servers.js("CONSUMER.INFO.S.A", "")["num_ack_pending"], 0);
        ack(&mut servers, &acks[0], "");
        expect(&mut servers, &[]);
    }
}

#[test]
fn any_number_of_exhausted_messages_stay_until_they_are_acknowledged() {
    for (first, retention) in POLICIES {
        let mut servers = Servers::serving(1);
        configure(&mut servers, "CREATE", first, 1);
        servers.listen("_PULL", "");
        let config = json!({"max_deliver": 1, "ack_wait": 1_000_000_000, "max_ack_pending": -1});
        servers.js_consumer("S", "A", config);
        let mut last = Vec::new();
        for _ in 0..11 {
            for _ in 0..999 {
                servers.client_queue("s.a", "", "", "x");
            }
            publish(&mut servers, "a");
            last = pull(&mut servers, "A", 1000);
        }
        servers.wait(Duration::from_secs(5));
        servers.snapshot_consumer(0, "S", "A");
        servers.restart();
        servers.await_consumer_leader("S", "A");
        configure(&mut servers, "UPDATE", retention, 1);
        ack(&mut servers, &last[999], "");
        servers.wait(Duration::from_secs(3));
        assert_eq!(servers.stored(0, "S"), Some(10_999), "{first}, then {retention}");
    }
}

#[test]
fn a_message_that_is_about_to_be_removed_does_not_make_a_publish_fail() {
    for retention in ["workqueue", "interest"] {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "S", "subjects": ["s.*"], "retention": retention,
            "discard": "new", "discard_new_per_subject": true, "max_msgs_per_subject": 1}));
        ["_PULL", "_STORED"].iter().for_each(|subject| servers.listen(subject, ""));
        servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
        let outcomes = |servers: &mut Servers, subjects: &[&str]| {
            for subject in subjects {
                servers.client_queue(subject, "_STORED", "", "x");
            }
            servers.wait(Duration::from_millis(100));
            let acks = servers.received("_STORED");
            let mut stored: Vec<_> =
                acks.iter().filter_map(|ack| json(ack)["seq"].as_u64()).collect();
            stored.sort_unstable();
            stored
        };
        // A refusal has the sequence zero.
        assert_eq!(outcomes(&mut servers, &["s.a", "s.a"]), [0, 1], "{retention}");
        let unwanted = outcomes(&mut servers, &["s.b"; 3]);
        assert_eq!(unwanted, if retention == "interest" { [2, 3, 4] } else { [0, 0, 2] });
    }
}

#[test]
fn a_message_without_interest_evicts_no_other() {
    for (limit, value) in [("max_msgs", 2), ("max_bytes", 80)] {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "S", "subjects": ["s.*"], "retention": "interest",
            "num_replicas": 3, "allow_rollup_hdrs": true, limit: value}));
        servers.listen("_STORED", "");
        servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
        for subject in ["s.a", "s.b", "s.a", "s.b", "s.b"] {
            servers.client_queue(subject, "_STORED", "", "x");
        }
        expect(&mut servers, &[1, 3]);
        let acks: Vec<_> =
            servers.received("_STORED").iter().map(|it| json(it)["seq"].clone()).collect();
        assert_eq!(acks, [1, 2, 3, 4, 5], "{limit}");
        servers.restart();
        servers.await_stream_leader("S");
        publish(&mut servers, "a");
        expect(&mut servers, &[3, 6]);
        servers.request("s.b", "NATS/1.0\r\nNats-Rollup: all\r\n\r\n", "");
        expect(&mut servers, &[]);
    }
}

/// An interest stream with room for two messages, of which the consumer of `s.a` needs both.
fn with_full_interest_stream(mut config: Value) -> Servers {
    let mut servers = Servers::serving(3);
    let common = json!({"name": "S", "subjects": ["s.*"], "retention": "interest",
        "num_replicas": 3, "max_msgs": 2});
    config.as_object_mut().expect("an object").extend(common.as_object().cloned().expect("one"));
    servers.js_create(config);
    servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
    publish(&mut servers, "aa");
    servers
}

#[test]
fn a_skipped_message_is_a_duplicate_when_it_is_repeated() {
    let mut servers = with_full_interest_stream(json!({}));
    for duplicate in [Value::Null, true.into()] {
        let ack = servers.request("s.b", "NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n", "");
        let ack = json(&ack.expect("a leader"));
        assert_eq!((&ack["seq"], &ack["duplicate"]), (&json!(3), &duplicate));
    }
}

#[test]
fn a_batch_is_refused_if_a_message_without_interest_would_evict_another() {
    let mut servers = with_full_interest_stream(json!({"allow_atomic": true}));
    for (id, subjects, error, stored) in [
        (1, &["s.a", "s.b"][..], json!(10023), [1, 2]),
        (2, &["s.b"], json!(10023), [1, 2]),
        (3, &["s.a", "s.a"], Value::Null, [3, 4]),
    ] {
        let mut last = None;
        for (number, subject) in (1..).zip(subjects) {
            let commit = if number == subjects.len() { "Nats-Batch-Commit: 1\r\n" } else { "" };
            let fields = format!("Nats-Batch-Id: {id}\r\nNats-Batch-Sequence: {number}\r\n");
            last = servers.request(subject, &format!("NATS/1.0\r\n{fields}{commit}\r\n"), "x");
        }
        assert_eq!(json(&last.expect("a leader"))["error"]["err_code"], error, "batch {id}");
        expect(&mut servers, &stored);
    }
}

#[test]
fn a_copy_without_interest_evicts_no_other() {
    let origin = json!({"name": "O"});
    for (kind, link) in [("mirror", origin.clone()), ("sources", json!([origin]))] {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "O", "subjects": ["s.*"]}));
        servers.js_create(json!({"name": "S", "retention": "interest", "num_replicas": 3,
            "max_msgs": 2, kind: link}));
        servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
        for letter in "ababbb".chars() {
            servers.client_queue(&format!("s.{letter}"), "", "", "x");
        }
        expect(&mut servers, &[1, 3]);
        publish(&mut servers, "ba");
        expect(&mut servers, &[3, 8]);
    }
}

#[test]
fn a_publish_waits_no_longer_than_a_second_for_a_removal() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({"name": "S", "subjects": ["s.*"], "retention": "interest",
        "discard": "new", "max_msgs": 1}));
    servers.listen("_STORED", "");
    // Without a meta leader, the stream removes nothing.
    let leader = servers.stream_leader("S").expect("a leader");
    servers.stop_each(servers.others(leader));
    for _ in 0..2 {
        servers.client_queue("s.a", "_STORED", "", "x");
    }
    servers.wait(Duration::from_millis(900));
    assert_eq!(servers.received("_STORED").len(), 1);
    servers.wait(Duration::from_millis(200));
    assert_eq!(json(&servers.received("_STORED")[0])["error"]["err_code"], 10023);
}

/// Keeps the stream's members from campaigning, so that it has no leader.
fn suspend_stream(servers: &mut Servers, observer: bool) {
    for at in 0..servers.count() {
        let group = servers.group(at, "S").expect("a replica");
        servers.ask(at, group, Request::Observe { observer });
    }
    if let Some(at) = servers.stream_leader("S").filter(|_| observer) {
        let group = servers.group(at, "S").expect("a replica");
        servers.ask(at, group, Request::StepDown { to: None });
    }
}

#[test]
fn acks_without_a_stream_leader_survive_snapshots_restarts_and_the_consumer() {
    for outcome in ["restart", "snapshot", "delete"] {
        let mut servers = with_stream("workqueue");
        servers.js_consumer("S", "A", json!({}));
        publish(&mut servers, "aaa");
        let acks = pull(&mut servers, "A", 3);
        suspend_stream(&mut servers, true);
        ack(&mut servers, &acks[0], "");
        ack(&mut servers, &acks[2], "");
        servers.wait(Duration::from_secs(1));
        assert_eq!(servers.stored(0, "S"), Some(3));
        if outcome == "snapshot" {
            (0..3).for_each(|at| servers.snapshot_consumer(at, "S", "A"));
        }
        if outcome == "delete" {
            assert_eq!(servers.api("CONSUMER.DELETE.S.A", "")["success"], true);
            suspend_stream(&mut servers, false);
        } else {
            servers.restart();
        }
        if outcome != "delete" {
            servers.await_consumer_leader("S", "A");
        }
        expect(&mut servers, &[2]);
    }
}

#[test]
fn a_work_queue_syncs_its_store_so_that_its_consumer_keeps_few_acks() {
    let mut servers = Servers::serving(1);
    configure(&mut servers, "CREATE", "workqueue", 1);
    servers.listen("_PULL", "");
    servers.js_consumer("S", "A", json!({}));
    for _ in 0..17 {
        (0..1000).for_each(|_| _ = servers.client_queue("s.a", "", "", "x"));
        servers.wait(Duration::from_millis(10));
    }
    let consumer = servers.consumer_group(0, "S", "A").unwrap();
    let mut kept = Vec::new();
    for _ in 0..17 {
        for subject in pull(&mut servers, "A", 1000) {
            servers.client_queue(&subject, "", "", "+ACK");
        }
        servers.wait(Duration::from_millis(50));
        let snapshot = servers.node(0).consumer(consumer).unwrap().snapshot();
        kept.push(split_snapshot(&snapshot).unwrap().0.len());
    }
    assert!(kept[15] == 16_000 && kept[16] < 1000, "{kept:?}");
    expect(&mut servers, &[]);
}

#[test]
fn an_interest_stream_keeps_a_message_while_some_consumer_needs_it() {
    let mut servers = with_stream("interest");
    publish(&mut servers, "a");
    expect(&mut servers, &[]);
    servers.js_consumer("S", "A", json!({"filter_subjects": ["s.a", "s.b"]}));
    servers.js_consumer("S", "B", json!({"filter_subjects": ["s.b", "s.c"], "ack_policy": "all"}));
    servers.js_consumer("S", "D", json!({"filter_subject": "s.d", "ack_policy": "none"}));
    publish(&mut servers, "abcdebbd");
    expect(&mut servers, &[2, 3, 4, 5, 7, 8, 9]);
    for subject in pull(&mut servers, "A", 3) {
        ack(&mut servers, &subject, "");
    }
    pull(&mut servers, "D", 1);
    expect(&mut servers, &[3, 4, 7, 8, 9]);
    let acks = pull(&mut servers, "B", 4);
    ack(&mut servers, &acks[1], "");
    expect(&mut servers, &[7, 8, 9]);
    servers.js_consumer("S", "D", json!({"filter_subject": "s.e", "ack_policy": "none"}));
    expect(&mut servers, &[7, 8]);
    // A consumer of new messages needs none of these.
    servers.js_consumer("S", "N", json!({"deliver_policy": "new"}));
    servers.js("CONSUMER.DELETE.S.B", "");
    expect(&mut servers, &[8]);
    servers.js("CONSUMER.DELETE.S.A", "");
    expect(&mut servers, &[]);
}

#[test]
fn a_leader_unaware_of_a_consumer_keeps_its_messages() {
    let mut servers = with_stream("interest");
    while servers.stream_leader("S") == servers.leader() {
        servers.js("STREAM.LEADER.STEPDOWN.S", "");
        servers.await_stream_leader("S");
    }
    let leader = servers.stream_leader("S").expect("a leader");
    servers.delay_meta(leader);
    let request = r#"{"stream_name":"S","config":{"durable_name":"A","filter_subject":"s.a"}}"#;
    ok(servers.api("CONSUMER.CREATE.S.A", request));
    publish(&mut servers, "ab");
    assert!(servers.assigned_consumer(leader, "S", "A").is_none());
    assert_eq!(servers.stored(leader, "S"), Some(2));
    servers.let_meta_arrive();
    expect(&mut servers, &[1]);
}

#[test]
fn a_change_to_interest_removes_a_backlog_of_many_batches() {
    let mut servers = with_stream("limits");
    servers.js_consumer("S", "A", json!({"filter_subject": "s.a", "num_replicas": 1}));
    publish(&mut servers, "a");
    for _ in 0..4200 {
        servers.client_queue("s.b", "", "", "x");
    }
    publish(&mut servers, "aa");
    let acks = pull(&mut servers, "A", 2);
    ack(&mut servers, &acks[1], "");
    configure(&mut servers, "UPDATE", "interest", 3);
    servers.wait(Duration::from_secs(20));
    expect(&mut servers, &[1, 4203]);
    configure(&mut servers, "UPDATE", "limits", 3);
    publish(&mut servers, "b");
    expect(&mut servers, &[1, 4203, 4204]);
}

#[test]
fn removal_continues_on_a_leader_that_joined_after_the_consumer_was_created() {
    for retention in ["workqueue", "interest"] {
        let mut servers = Servers::serving(3);
        configure(&mut servers, "CREATE", retention, 1);
        servers.listen("_PULL", "");
        servers.js_consumer("S", "A", json!({"num_replicas": 1, "ack_wait": 600_000_000_000_u64}));
        publish(&mut servers, "aaa");
        let (acks, first) = (pull(&mut servers, "A", 3), servers.stream_leader("S"));
        ack(&mut servers, &acks[1], "");
        configure(&mut servers, "UPDATE", retention, 3);
        servers.wait_for("three replicas", |servers| {
            [servers.members_of_stream("S"), servers.members_of_consumer("S", "A")] == [Some(3); 2]
        });
        expect(&mut servers, &[1, 3]);
        servers.stop(first.expect("a leader"));
        servers.wait(Duration::from_secs(20));
        ack(&mut servers, &acks[0], "");
        expect_on(&mut servers, (0..3).filter(|at| Some(*at) != first), &[3]);
        servers.start(first.expect("a leader"));
        expect(&mut servers, &[3]);
    }
}

#[test]
fn each_message_of_a_work_queue_has_at_most_one_consumer() {
    let mut servers = with_stream("workqueue");
    servers.js_consumer("S", "A", json!({"filter_subject": "s.a"}));
    servers.js_consumer("S", "B", json!({"filter_subject": "s.b"}));
    for (name, fields, code) in [
        ("C", r#""ack_policy":"all","filter_subject":"s.c""#, 10098),
        ("C", r#""ack_policy":"explicit""#, 10099),
        ("C", r#""ack_policy":"explicit","filter_subject":"s.*""#, 10100),
        ("C", r#""ack_policy":"explicit","filter_subject":"s.c","deliver_policy":"new""#, 10101),
        ("B", r#""ack_policy":"explicit","filter_subject":"s.a""#, 10100),
    ] {
        let request =
            format!(r#"{{"stream_name":"S","config":{{"durable_name":"{name}",{fields}}}}}"#);
        let response = servers.js(&format!("CONSUMER.CREATE.S.{name}"), &request);
        assert_eq!(response["error"]["err_code"], code, "{fields}");
    }
}

/// The stream sequence in an ack subject, which may have a prefix.
fn sequence_in(subject: &[u8]) -> u64 {
    let sequence = String::from_utf8_lossy(subject).rsplit('.').nth(3).map(str::parse);
    sequence.expect("an ack subject").expect("a number")
}

/// Publishes, pulls and acknowledges while servers fail and are cut off.
fn run_with_faults(seed: u64) {
    let mut servers = with_stream(["workqueue", "interest"][seed as usize % 2]);
    servers.js_consumer("S", "A", json!({"ack_wait": 2_000_000_000}));
    ["_STORED", "_CONFIRMED.>"].iter().for_each(|subject| servers.listen(subject, ""));
    let (mut state, mut acked) = (seed, BTreeSet::new());
    let mut random = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % bound
    };
    for _ in 0..12 {
        let (at, stops) = (random(3) as usize, random(2) == 0);
        if stops {
            servers.stop(at)
        } else {
            servers.cut_off(at, true)
        }
        for _ in 0..4 {
            servers.client_queue("s.a", "_STORED", "", "x");
            servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.A", "_PULL", "", "2");
            servers.wait(Duration::from_millis(random(5000)));
            for message in servers.received("_PULL").iter().filter(|one| !one.reply.is_empty()) {
                // Every fifth message is never acknowledged.
                if !sequence_in(&message.reply).is_multiple_of(5) {
                    let subject = String::from_utf8_lossy(&message.reply);
                    acked.insert(sequence_in(&message.reply));
                    servers.client_queue(&subject, &format!("_CONFIRMED.{subject}"), "", "");
                }
            }
        }
        if stops { servers.start(at) } else { servers.cut_off(at, false) }
    }
    servers.wait(Duration::from_secs(30));
    let stored = servers.received("_STORED");
    let stored = stored.iter().filter_map(|ack| serde_json::from_slice::<Value>(&ack.payload).ok());
    let stored: BTreeSet<u64> = stored.filter_map(|ack| ack["seq"].as_u64()).collect();
    let confirmed = servers.received("_CONFIRMED.>");
    let confirmed: BTreeSet<u64> = confirmed.iter().map(|one| sequence_in(&one.subject)).collect();
    let exists = |sequence: &u64| {
        servers.js("STREAM.MSG.GET.S", &json!({"seq": sequence}).to_string())["error"].is_null()
    };
    let kept: Vec<u64> = (1..=48).filter(exists).collect();
    let context = format!("seed {seed}: kept {kept:?}, confirmed {confirmed:?}");
    assert!(!confirmed.is_empty() && confirmed.iter().all(|one| !kept.contains(one)), "{context}");
    assert!(stored.difference(&acked).all(|one| *one == 0 || kept.contains(one)), "{context}");
    assert!((0..3).all(|at| servers.stored(at, "S") == Some(kept.len())), "{context}");
}

#[test]
fn exactly_the_acknowledged_messages_are_removed_while_servers_fail() {
    let seeds = std::env::var("JETWAKE_RETENTION_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    (0..seeds.unwrap_or(4)).for_each(run_with_faults);
}

#[test]
fn stream_info_waits_for_the_removals_that_a_publish_or_an_update_has_made_due() {
    for is_update in [false, true] {
        let mut servers = with_stream("interest");
        servers.js_consumer("S", "C", json!({ "filter_subject": "s.a" }));
        publish(&mut servers, "a");
        let leader = servers.await_stream_leader("S").0;
        let other = servers.others(leader)[0];
        servers.transfer_meta(other);
        servers.listen("_INFO", "");
        // The stream's leader cannot tell which consumers exist.
        servers.delay_meta(leader);
        let filter = if is_update { "s.c" } else { "s.a" };
        let config = json!({ "durable_name": "C", "ack_policy": "explicit", "filter_subject": filter, "description": "new" });
        let update = json!({ "stream_name": "S", "config": config }).to_string();
        servers.client_send("$JS.API.CONSUMER.CREATE.S.C", "_PULL", "", &update);
        publish(&mut servers, if is_update { "" } else { "b" });
        servers.client_send("$JS.API.STREAM.INFO.S", "_INFO", "", "");
        servers.let_meta_arrive();
        servers.wait(Duration::from_millis(10));
        assert_eq!(json(&servers.received("_INFO")[0])["state"]["messages"], u64::from(!is_update));
    }
}

#[test]
fn a_consumer_that_grows_for_interest_retention_states_its_new_replicas() {
    let mut servers = with_stream("limits");
    servers.js_consumer("S", "C", json!({ "num_replicas": 1 }));
    configure(&mut servers, "UPDATE", "interest", 3);
    servers.wait(Duration::from_secs(10));
    assert_eq!(servers.js("CONSUMER.INFO.S.C", "")["config"]["num_replicas"], 3);
}
