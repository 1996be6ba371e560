//! Mirrors and sources that read a durable consumer, and the consumers that serve those of other
//! systems.

use super::*;
use crate::rig::code;
use crate::rig::nats::json;

/// The work queue `O` with a message for each token.
fn with_work_queue(tokens: &str) -> Servers {
    let mut servers = Servers::serving(3);
    let config =
        json!({ "name": "O", "subjects": ["o.>"], "num_replicas": 3, "retention": "workqueue" });
    servers.js_create(config);
    publish(&mut servers, tokens);
    servers
}

fn add_consumer(servers: &mut Servers, ack_policy: &str) {
    let config = json!({
        "ack_policy": ack_policy, "deliver_subject": "to.copy", "filter_subject": "o.a", "max_ack_pending": 2,
    });
    servers.js_consumer("O", "C", config);
}

fn add_copy(servers: &mut Servers, field: &str) -> Value {
    let origin = json!({ "name": "O", "consumer": { "name": "C", "deliver_subject": "to.copy" } });
    let origin = if field == "mirror" { origin } else { json!([origin]) };
    let created = servers.js_create(json!({ "name": "S", field: origin, "num_replicas": 3 }));
    assert_eq!(created["config"][field], origin);
    created
}

#[test]
fn a_named_consumer_selects_the_copies_and_releases_them_under_any_leaders() {
    for (field, expected) in
        [("mirror", "1:o.a 3:o.a 4:o.a 5:o.a 7:o.a"), ("sources", "1:o.a 2:o.a 3:o.a 4:o.a 5:o.a")]
    {
        let mut servers = with_work_queue("a b a a");
        add_consumer(&mut servers, "flow_control");
        assert_eq!(add_copy(&mut servers, field)["config"]["metadata"]["_nats.req.level"], "4");
        for (leader, tokens) in
            [("STREAM.LEADER.STEPDOWN.S", "a b"), ("CONSUMER.LEADER.STEPDOWN.O.C", "a")]
        {
            publish(&mut servers, tokens);
            ok(servers.js(leader, ""));
        }
        servers.wait(Duration::from_secs(10));
        assert_eq!(listing(&mut servers, "S"), expected);
        assert_eq!(listing(&mut servers, "O"), "2:o.b 6:o.b");
    }
}

#[test]
fn a_source_follows_a_recreated_origin_and_a_mirror_releases_none_of_its_messages() {
    for (field, copies, left) in [("sources", "1:o.a 2:o.a", ""), ("mirror", "1:o.a", "1:o.a")] {
        let mut servers = with_work_queue("a");
        add_consumer(&mut servers, "flow_control");
        add_copy(&mut servers, field);
        servers.wait(Duration::from_secs(3));
        let config = info(&mut servers, "O")["config"].take();
        ok(servers.js("STREAM.DELETE.O", ""));
        servers.js_create(config);
        publish(&mut servers, "a");
        add_consumer(&mut servers, "flow_control");
        servers.wait(Duration::from_secs(10));
        assert_eq!([listing(&mut servers, "S"), listing(&mut servers, "O")], [copies, left]);
    }
}

/// Moves a leader, and waits until the link has reset its consumer.
fn lead(servers: &mut Servers, step_down: &str, at: usize) {
    let request = json!({ "placement": { "preferred": crate::rig::server_name(at) } });
    servers.js(step_down, &request.to_string());
    servers.wait(Duration::from_secs(10));
}

/// A source `S` that has copied one message, and got no delivery since its last reset.
fn with_idle_source(leader: usize) -> Servers {
    let mut servers = with_work_queue("a");
    add_consumer(&mut servers, "flow_control");
    add_copy(&mut servers, "sources");
    lead(&mut servers, "CONSUMER.LEADER.STEPDOWN.O.C", 0);
    [2, leader].into_iter().for_each(|at| lead(&mut servers, "STREAM.LEADER.STEPDOWN.S", at));
    servers
}

fn recreate_origin(servers: &mut Servers) {
    let config = info(servers, "O")["config"].take();
    ok(servers.js("STREAM.DELETE.O", ""));
    servers.js_create(config);
    add_consumer(servers, "flow_control");
    lead(servers, "CONSUMER.LEADER.STEPDOWN.O.C", 0);
}

#[test]
fn an_idle_source_copies_the_first_message_of_a_recreated_origin() {
    for leader in [0, 1] {
        let mut servers = with_idle_source(leader);
        recreate_origin(&mut servers);
        publish(&mut servers, "a");
        servers.wait(Duration::from_secs(10));
        assert_eq!([listing(&mut servers, "S"), listing(&mut servers, "O")], ["1:o.a 2:o.a", ""]);
    }
}

#[test]
fn a_late_response_of_a_deleted_origin_makes_a_source_copy_nothing_twice() {
    for changes_leader in [false, true] {
        let mut servers = with_idle_source(1);
        let late = std::mem::take(&mut servers.reset_responses);
        assert!(!late.is_empty());
        recreate_origin(&mut servers);
        publish(&mut servers, "a");
        servers.wait(Duration::from_secs(10));
        if changes_leader {
            lead(&mut servers, "STREAM.LEADER.STEPDOWN.S", 2);
        }
        servers.loses_confirmations = true;
        publish(&mut servers, "a");
        let copies = "1:o.a 2:o.a 3:o.a";
        assert_eq!([listing(&mut servers, "S"), listing(&mut servers, "O")], [copies, "2:o.a"]);
        late.into_iter().for_each(|(to, event)| servers.queue(to, event));
        servers.run();
        servers.loses_confirmations = false;
        servers.wait(Duration::from_secs(10));
        assert_eq!([listing(&mut servers, "S"), listing(&mut servers, "O")], [copies, ""]);
    }
}

#[test]
fn a_source_copies_the_new_messages_of_a_queue_in_memory_that_has_started_over() {
    let mut servers = Servers::serving(3);
    servers.js_create(
        json!({ "name": "O", "subjects": ["o.*"], "retention": "workqueue", "storage": "memory" }),
    );
    add_consumer(&mut servers, "flow_control");
    add_copy(&mut servers, "sources");
    for _ in 0..2 {
        assert_eq!(servers.js_publish("o.a", "x")["seq"], 1);
        servers.wait(Duration::from_secs(20));
        let host = servers.hosts("O")[0];
        servers.stop(host);
        let disk = &mut servers.servers[host].disk;
        for name in Vec::from_iter(disk.groups().filter(|it| it.as_str().contains("R1M")).cloned())
        {
            disk.perform(jetwake::Command::EraseGroup(name));
        }
        servers.start(host);
        servers.wait(Duration::from_secs(20));
    }
    assert_eq!(listing(&mut servers, "S"), "1:o.a 2:o.a");
}

#[test]
fn bad_consumers_are_refused_or_reported() {
    let mut servers = with_work_queue("a");
    add_consumer(&mut servers, "explicit");
    add_copy(&mut servers, "mirror");
    servers.wait(Duration::from_secs(2));
    assert_eq!(code(&info(&mut servers, "S")["mirror"]), Some(10214));
    let named = json!({ "name": "C", "deliver_subject": "d" });
    let transformed = json!({ "name": "O", "consumer": named, "subject_transforms": [{ "src": "o.a", "dest": "x" }] });
    for (field, origin, expected) in [
        ("mirror", json!({ "name": "O", "consumer": { "name": "C" } }), 10213),
        ("mirror", json!({ "name": "O", "consumer": { "other": 1 } }), 10025),
        ("sources", json!([{ "name": "O", "consumer": named, "opt_start_seq": 2 }]), 10215),
        ("sources", json!([{ "name": "O", "consumer": named }, transformed]), 10216),
    ] {
        let config = json!({ "name": "T", field: origin }).to_string();
        assert_eq!(code(&servers.js("STREAM.CREATE.T", &config)), Some(expected), "{config}");
    }
    for (field, value, expected) in [
        ("deliver_subject", json!(""), 10218),
        ("max_ack_pending", json!(-1), 10220),
        ("ack_wait", json!(1), 10221),
        ("max_deliver", json!(1), 10222),
    ] {
        let mut config = json!({ "ack_policy": "flow_control", "deliver_subject": "d" });
        config[field] = value;
        let request = json!({ "stream_name": "O", "config": config }).to_string();
        assert_eq!(code(&servers.js("CONSUMER.CREATE.O.D", &request)), Some(expected), "{field}");
    }
}

#[test]
fn a_work_queue_keeps_its_messages_for_a_source_in_another_system() {
    let mut servers = with_work_queue("a b c");
    servers.listen("to.1", "");
    servers.listen("to.2", "");
    let request = |servers: &mut Servers, to: &str, identity: &str| {
        let config = json!({
            "name": "JS_SRC_1", "deliver_subject": to, "direct": true, "sourcing": true, "max_deliver": 1,
        });
        let header = format!("NATS/1.0\r\nNats-Stream-Identity: {identity}\r\n\r\n");
        let request = json!({ "stream_name": "O", "config": config }).to_string();
        servers.request("$JS.API.CONSUMER.CREATE.O", &header, &request).expect("a response")
    };
    assert_eq!(code(&json(&request(&mut servers, "to.1", "other"))), Some(10225));
    let first = request(&mut servers, "to.1", "");
    assert_eq!(json(&first)["config"]["ack_policy"], "flow_control");
    servers.wait(Duration::from_secs(60));
    let sent = servers.received("to.1");
    assert_eq!(sent.iter().filter(|one| one.reply.starts_with(b"$JS.ACK.")).count(), 3);
    let flow = sent.iter().find(|one| one.reply.starts_with(b"$JS.FC.")).expect("a request");
    servers.client_send(&text(&flow.reply), "", "NATS/1.0\r\nNats-Last-Stream: 1\r\n\r\n", "");
    assert_eq!(listing(&mut servers, "O"), "2:o.b 3:o.c");

    let header = text(&first.header);
    let identity = header.split_whitespace().last().expect("an identity");
    let second = json(&request(&mut servers, "to.2", identity));
    assert_eq!(second["delivered"]["stream_seq"], 1);
    servers.wait(Duration::from_millis(500));
    let acks = servers.received("to.2").into_iter().map(|one| text(&one.reply)[..24].to_owned());
    assert_eq!(acks.collect::<Vec<_>>(), ["$JS.ACK.O.JS_SRC_1.1.2.1", "$JS.ACK.O.JS_SRC_1.1.3.2"]);
}

#[test]
fn ack_and_flow_control_subjects_can_name_the_account() {
    let mut servers = Servers::serving(1);
    servers.client_event(0, jetwake::event::ClientEvent::LongAckSubjects(true));
    servers.js_create(json!({ "name": "O", "subjects": ["o.>"] }));
    publish(&mut servers, "a");
    servers.listen("to.copy", "");
    add_consumer(&mut servers, "flow_control");
    servers.wait(Duration::from_millis(1500));
    let replies: Vec<_> = servers.received("to.copy").iter().map(|one| text(&one.reply)).collect();
    let [ack, _heartbeat, flow] = &replies[..] else { panic!("{replies:?}") };
    assert!(ack.starts_with("$JS.ACK._.szMpdrwD.O.C.1.1.1."), "{ack}");
    assert!(flow.starts_with("$JS.FC._.szMpdrwD.O.C."), "{flow}");
    servers.client_send(flow, "", "NATS/1.0\r\nNats-Last-Stream: 1\r\n\r\n", "");
    assert_eq!(servers.js("CONSUMER.INFO.O.C", "")["num_ack_pending"], 0);
}

/// A source on the consumer's own server responds at once, so the two would never let time pass.
#[test]
fn a_response_to_flow_control_that_acknowledges_nothing_is_requested_again_only_later() {
    let mut servers = with_work_queue("a a a");
    servers.listen("to.copy", "");
    add_consumer(&mut servers, "flow_control");
    let requests = |servers: &mut Servers, millis| {
        servers.wait(Duration::from_millis(millis));
        let replies = servers.received("to.copy").into_iter().map(|one| text(&one.reply));
        Vec::from_iter(replies.filter(|reply| reply.starts_with("$JS.FC.")))
    };
    let first = requests(&mut servers, 100).pop().expect("a request");
    servers.client_send(&first, "", "NATS/1.0\r\nNats-Last-Stream: 0\r\n\r\n", "");
    assert!(requests(&mut servers, 100).iter().all(|it| *it == first));
    let second = requests(&mut servers, 1000).pop().expect("another request");
    servers.client_send(&second, "", "NATS/1.0\r\nNats-Last-Stream: 2\r\n\r\n", "");
    assert_eq!(listing(&mut servers, "O"), "3:o.a");
}

/// Each batch has a subject of its own, and each message its number as a subject token.
#[test]
fn fast_batches_reach_a_durable_source_once_and_in_order_whatever_crashes() {
    for seed in 0..6 {
        let mut random = jetwake::internals::Random::new(seed);
        let mut servers = with_work_queue("");
        let mut config = info(&mut servers, "O")["config"].take();
        config["allow_batched"] = json!(true);
        ok(servers.js("STREAM.UPDATE.O", &config.to_string()));
        let consumer = json!({ "ack_policy": "flow_control", "deliver_subject": "to.copy", "max_ack_pending": 5 });
        servers.js_consumer("O", "C", consumer);
        add_copy(&mut servers, "sources");
        servers.listen("in.>", "");
        for batch in 0..8 {
            let (victim, fault_at) = (random.below(3), 1 + random.below(12));
            for number in 1..=12 {
                let reply = format!("in.{batch}.2.fail.{number}.{}.$FI", u8::from(number > 1));
                servers.client_queue(&format!("o.{batch}.{number}"), &reply, "", "");
                servers.wait(Duration::from_micros([0, 300, 400_000][random.below(3)]));
                if number == fault_at && batch % 2 == 0 {
                    servers.stop(victim);
                } else if number == fault_at {
                    servers.cut_off(victim, true);
                }
            }
            servers.wait(Duration::from_secs(random.below(12) as u64));
            servers.cut_off(victim, false);
            servers.start_each((batch % 2 == 0).then_some(victim));
            servers.await_stream_leader("O");
        }
        servers.wait(Duration::from_secs(40));
        let copies = messages(&mut servers, "S");
        assert_eq!(info(&mut servers, "O")["state"]["last_seq"], copies.len(), "seed {seed}");
        assert_eq!(listing(&mut servers, "O"), "", "seed {seed}");
        assert!(copies.len() > 24, "seed {seed}: {} copies", copies.len());
        for batch in 0..8 {
            let prefix = format!("o.{batch}.");
            let numbers =
                copies.iter().filter_map(|it| it["subject"].as_str()?.strip_prefix(&prefix));
            let numbers: Vec<u64> =
                numbers.map(|number| number.parse().expect("a number")).collect();
            let responses = servers.received(&format!("in.{batch}.>"));
            let acks = responses.iter().map(json).filter(|response| response["type"] == "ack");
            let acknowledged = acks.filter_map(|ack| ack["seq"].as_u64()).max().unwrap_or(0);
            let expected = Vec::from_iter(1..=acknowledged.max(numbers.len() as u64));
            assert_eq!(numbers, expected, "seed {seed}, batch {batch}");
        }
    }
}

#[test]
fn two_named_consumers_of_one_origin_are_two_sources() {
    let mut servers = with_work_queue("a b a");
    let sources = [("feed", "o.a"), ("other", "o.b")].map(|(name, filter)| {
        let config = json!({ "ack_policy": "flow_control", "deliver_subject": name, "filter_subject": filter });
        servers.js_consumer("O", name, config);
        json!({ "name": "O", "consumer": { "name": name, "deliver_subject": name } })
    });
    servers.js_create(json!({ "name": "S", "sources": sources, "allow_direct": true }));
    servers.wait(Duration::from_secs(10));
    let headers = [1, 2, 3].map(|sequence| header(&mut servers, "S", sequence)).concat();
    // As nats-server writes it for the consumer `feed`.
    assert!(headers.contains("Nats-Stream-Source: O:C=E2bAJU0S 3 > > o.a"), "{headers}");
    assert_eq!(listing(&mut servers, "O"), "");
}

/// The first byte of so many positions is also the mark of a part of a snapshot.
#[test]
fn a_restart_keeps_the_positions_of_251_or_252_sources() {
    for count in [251, 252] {
        let mut servers = Servers::serving(1);
        servers.js_create(json!({ "name": "O", "subjects": ["o.>"] }));
        let source = |number| json!({ "name": "O", "filter_subject": format!("o.{number}") });
        servers
            .js_create(json!({ "name": "S", "sources": Vec::from_iter((0..count).map(source)) }));
        (0..count).for_each(|number| _ = ok(servers.js_publish(&format!("o.{number}"), "x")));
        servers.wait(Duration::from_secs(10));
        assert_eq!(ok(servers.js("STREAM.PURGE.S", ""))["purged"], count);
        servers.wait(Duration::from_secs(120));
        servers.restart();
        servers.wait(Duration::from_secs(20));
        assert_eq!(info(&mut servers, "S")["state"]["messages"], 0, "{count}");
    }
}
