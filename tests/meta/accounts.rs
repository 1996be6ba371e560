//! Several accounts in one cluster, each with a connection of its own.

use jetwake::event::ClientEvent;
use jetwake::options::{AccountOptions, Quotas, ServerOptions, Tier};
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok, server_name};

const SETTLE: Duration = Duration::from_secs(20);
const NAMES: [&str; 3] = ["$G", "A", "B"];

/// Three servers with the accounts `A`, which has limits, and `B`.
fn servers() -> Servers {
    let [mut limited, unlimited] = ["A", "B"].map(|name| AccountOptions::new(name.into()));
    (limited.max_streams, limited.max_consumers, limited.max_bytes) = (3, 1, 1000);
    let mut servers = Servers::serving(3);
    servers.serve_accounts(vec![limited, unlimited]);
    servers.wait(SETTLE);
    servers
}

fn messages(servers: &mut Servers, stream: &str) -> Value {
    servers.js(&format!("STREAM.INFO.{stream}"), "")["state"]["messages"].take()
}

#[test]
fn accounts_use_the_same_names_and_see_only_their_own_messages() {
    let mut servers = servers();
    for (number, name) in NAMES.into_iter().enumerate() {
        servers.account(number).listen("$JS.EVENT.ADVISORY.STREAM.CREATED.*", "");
        let republish = json!({ "src": "s", "dest": "copy" });
        servers.js_create(json!({ "name": "S", "subjects": ["s"], "num_replicas": 3, "retention": "workqueue", "republish": republish }));
        servers.js_create(json!({ "name": "COPY", "subjects": ["copy"] }));
        servers.js_create(json!({ "name": "M", "mirror": { "name": "COPY" }, "num_replicas": 3 }));
        servers.js_consumer("S", "C", json!({}));
        for sequence in 1..=number + 1 {
            assert_eq!(servers.js_publish("s", name)["seq"], sequence);
        }
    }
    servers.wait(SETTLE);
    servers.restart_as_they_are();
    servers.wait(SETTLE);
    for (number, name) in NAMES.into_iter().enumerate() {
        assert_eq!(servers.account(number).received("$JS.EVENT.>").len(), 3, "{name}");
        let delivery = servers.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "", "").expect("a leader");
        assert_eq!(delivery.payload, name);
        servers.request(std::str::from_utf8(&delivery.reply).expect("text"), "", "");
        servers.wait(SETTLE);
        assert_eq!(
            [messages(&mut servers, "S"), messages(&mut servers, "M")],
            [number, number + 1]
        );
        assert_eq!(servers.js("STREAM.LIST", "")["total"], 3);
        let info = servers.js("INFO", "");
        assert_eq!([&info["streams"], &info["consumers"]], [3, 1]);
    }
    assert_eq!(code(&servers.account(1).js("ACCOUNT.PURGE.B", "")), Some(10035));
    ok(servers.js("ACCOUNT.PURGE.A", ""));
    assert_eq!(servers.request("s", "", ""), None);
    assert_eq!([0, 1, 2].map(|it| servers.account(it).js("INFO", "")["streams"].take()), [3, 0, 3]);
    assert_eq!(servers.complaints, [""; 0]);
}

#[test]
fn an_account_exhausts_only_its_own_limits_and_cannot_administer_servers() {
    let mut servers = servers();
    for (number, is_limited) in [(1, true), (2, false), (0, false)] {
        let refused = |response: Value, expected| {
            assert_eq!(code(&response), is_limited.then_some(expected), "account {number}");
        };
        servers.account(number).js_create(json!({ "name": "S", "num_replicas": 3 }));
        servers.js_create(json!({ "name": "T", "max_bytes": 600 }));
        refused(servers.js("STREAM.CREATE.U", r#"{"name":"U","max_bytes":600}"#), 10047);
        servers.js_create(json!({ "name": "V" }));
        refused(servers.js("STREAM.CREATE.W", r#"{"name":"W"}"#), 10027);
        servers.js_consumer("S", "C", json!({}));
        refused(servers.js("CONSUMER.CREATE.S.D", r#"{"stream_name":"S","config":{}}"#), 10026);
        ok(servers.js_publish("S", &"x".repeat(600)));
        refused(servers.js_publish("S", &"x".repeat(600)), 10002);
        let limits = servers.js("INFO", "")["limits"].take();
        let expected = if is_limited { [3, 1, 1000] } else { [-1; 3] };
        assert_eq!(
            ["max_streams", "max_consumers", "max_storage"].map(|it| &limits[it]),
            expected.map(Value::from).each_ref()
        );
    }
    let request = json!({ "peer": server_name(0) }).to_string();
    for subject in ["SERVER.REMOVE", "SERVER.EVACUATE", "META.LEADER.STEPDOWN"] {
        assert_eq!(code(&servers.account(2).js(subject, &request)), Some(10003), "{subject}");
    }
}

#[test]
fn the_streams_of_an_account_that_is_no_longer_served_stay_hidden_and_intact() {
    let mut servers = servers();
    servers.account(2).js_create(json!({ "name": "S", "num_replicas": 3, "allow_direct": true }));
    servers.js_consumer("S", "C", json!({}));
    ok(servers.js_publish("S", "secret"));
    servers.account(0).serve_accounts(Vec::new());
    servers.wait(SETTLE);
    for subject in ["S", "$JS.API.DIRECT.GET.S", "$JS.API.CONSUMER.MSG.NEXT.S.C"] {
        assert_eq!(servers.request(subject, "", r#"{"seq":1}"#), None, "{subject}");
    }
    assert_eq!(code(&servers.js("STREAM.INFO.S", "")), Some(10059));
    servers.serve_accounts(vec![AccountOptions::new("B".into())]);
    servers.wait(SETTLE);
    let acknowledgement = servers.account(1).request("S", "", "").expect("a leader");
    assert_eq!(json(&acknowledgement)["seq"], 2);
}

#[test]
fn the_mirrors_and_schedules_of_a_disabled_account_wait_for_its_return() {
    let mut servers = servers();
    let enable = |servers: &mut Servers, names: &[&str]| {
        let event = ClientEvent::EnabledAccounts(names.iter().map(|it| (*it).into()).collect());
        (0..3).for_each(|at| servers.account(0).client_event(at, event.clone()));
    };
    let header = "NATS/1.0\r\nNats-Schedule: @every 15s\r\nNats-Schedule-Target: t\r\n\r\n";
    for number in [0, 2] {
        let config = json!({ "name": "S", "subjects": ["s", "t"], "allow_msg_schedules": true });
        servers.account(number).js_create(config);
        ok(json(&servers.request("s", header, "").expect("a leader")));
    }
    enable(&mut servers, &NAMES[..2]);
    for number in [0, 2] {
        servers.account(number).js_create(json!({ "name": "M", "mirror": { "name": "S" } }));
    }
    servers.wait(SETTLE);
    let counts = |servers: &mut Servers| ["S", "M"].map(|it| messages(servers, it));
    assert_eq!([0, 2].map(|it| counts(servers.account(it))), [[2, 2], [1, 0]]);
    enable(&mut servers, &NAMES);
    servers.wait(Duration::from_secs(3));
    assert_eq!(counts(servers.account(2)), [2, 2]);
}

#[test]
fn the_consumers_of_a_disabled_account_keep_their_interest() {
    let mut servers = servers();
    servers
        .account(2)
        .js_create(json!({ "name": "S", "num_replicas": 3, "retention": "interest" }));
    servers.js_consumer("S", "C", json!({ "inactive_threshold": 2 * SETTLE.as_nanos() as u64 }));
    ok(servers.js_publish("S", "x"));
    for (names, wait) in [(&NAMES[..2], 10 * SETTLE), (&NAMES, SETTLE)] {
        let event = ClientEvent::EnabledAccounts(names.iter().map(|name| (*name).into()).collect());
        (0..3).for_each(|at| servers.account(0).client_event(at, event.clone()));
        servers.wait(wait);
    }
    assert_eq!(messages(servers.account(2), "S"), 1);
    servers.wait(2 * SETTLE);
    assert_eq!(messages(&mut servers, "S"), 0);
}

#[test]
fn a_source_that_resumes_does_not_repeat_the_copies_in_flight() {
    let mut servers = servers();
    servers.account(2).js_create(json!({ "name": "S", "num_replicas": 3 }));
    servers.js_create(json!({ "name": "M", "num_replicas": 3, "sources": [{ "name": "S" }] }));
    servers.wait(SETTLE);
    servers.write_times.extend((0..3).map(|at| (at, Duration::from_secs(2))));
    servers.client_send("S", "", "", "x");
    servers.wait(Duration::from_millis(2500));
    for names in [&NAMES[..2], &NAMES] {
        let event = ClientEvent::EnabledAccounts(names.iter().map(|it| (*it).into()).collect());
        (0..3).for_each(|at| servers.account(0).client_event(at, event.clone()));
        servers.wait(Duration::from_millis(100));
    }
    servers.account(2).client_send("S", "", "", "y");
    servers.wait(Duration::from_secs(20));
    assert_eq!(["S", "M"].map(|it| messages(&mut servers, it)), [2, 2]);
}

#[test]
fn a_quota_counts_the_bytes_that_a_batch_has_staged_and_not_those_that_a_publish_evicts() {
    let mut servers = servers();
    servers.account(1).js_create(json!({ "name": "S", "allow_atomic": true }));
    let payload = "x".repeat(600);
    let part =
        |rest| format!("NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: {rest}\r\n\r\n");
    servers.request("S", &part("1"), &payload);
    let response = servers.request("S", &part("2\r\nNats-Batch-Commit: 1"), &payload);
    assert_eq!(code(&json(&response.expect("a leader"))), Some(10002));
    servers.js_create(json!({ "name": "T", "max_msgs": 1 }));
    (0..3).for_each(|_| _ = ok(servers.js_publish("T", &payload)));
}

/// Gives the account `B` so many bytes in files, and none in memory.
fn limit_files(servers: &mut Servers, bytes: u64) {
    let mut quotas = Quotas::default();
    let quota = quotas.accounts.entry("B".into()).or_default();
    (quota.memory.total, quota.files.total) = (Some(0), Some(bytes));
    let event = ClientEvent::Quotas(quotas.into());
    (0..3).for_each(|at| servers.account(0).client_event(at, event.clone()));
    servers.account(2).wait(SETTLE);
}

fn change(servers: &mut Servers, verb: &str, config: Value) -> Value {
    let subject = format!("STREAM.{verb}.{}", config["name"].as_str().expect("a name"));
    servers.js(&subject, &config.to_string())
}

#[test]
fn a_quota_counts_every_replica_in_the_cluster_and_removes_nothing() {
    let mut servers = servers();
    limit_files(&mut servers, 10_000);
    let replicated = |bytes: i64| json!({ "name": "R", "num_replicas": 3, "max_bytes": bytes });
    let in_memory = json!({ "name": "M", "storage": "memory" });
    assert_eq!(code(&change(&mut servers, "CREATE", in_memory)), Some(10028));
    assert_eq!(code(&change(&mut servers, "CREATE", replicated(3334))), Some(10047));
    servers.js_create(replicated(-1));
    assert_eq!(fill(&mut servers, "R"), 3);
    ok(servers.js("STREAM.PURGE.R", ""));
    // Placement gives each server one of them.
    let singles = ["X", "Y", "Z"];
    let stored = singles.map(|name| {
        servers.js_create(json!({ "name": name }));
        servers.wait(SETTLE);
        fill(&mut servers, name)
    });
    assert_eq!(stored, [9, 0, 0]);
    ok(change(&mut servers, "UPDATE", replicated(3333)));
    servers.restart_as_they_are();
    limit_files(&mut servers, 2000);
    assert_eq!(singles.map(|name| code(&servers.js_publish(name, ""))), [Some(10002); 3]);
    assert_eq!(messages(&mut servers, "X"), 9);
    ok(change(&mut servers, "UPDATE", replicated(3000)));
    ok(servers.js("STREAM.DELETE.X", ""));
    servers.wait(SETTLE);
    assert_eq!(fill(&mut servers, "Y"), 1);
}

/// Gives the account `B` tiers, each with its replicas and its bytes in files, and room for two streams.
fn set_tiers(servers: &mut Servers, tiers: &[(u8, u64)]) {
    let tier = |&(replicas, bytes): &(u8, u64)| {
        let mut tier = Tier::new(replicas);
        (tier.quota.files.total, tier.max_streams, tier.max_consumers) = (Some(bytes), 2, 1);
        tier
    };
    let event = ClientEvent::Tiers(vec![("B".into(), tiers.iter().map(tier).collect())]);
    (0..3).for_each(|at| servers.account(0).client_event(at, event.clone()));
    servers.account(2).wait(SETTLE);
}

fn fill(servers: &mut Servers, stream: &str) -> usize {
    servers.wait(SETTLE);
    let codes = (0..20).map(|_| code(&servers.js_publish(stream, &"x".repeat(1000))));
    codes.take_while(|code| *code != Some(10002)).count()
}

#[test]
fn each_tier_has_its_own_limits_in_the_whole_cluster() {
    let mut servers = servers();
    set_tiers(&mut servers, &[(1, 5500), (3, 3500)]);
    let stream = |name: &str, replicas: u8, bytes: i64| json!({ "name": name, "num_replicas": replicas, "max_bytes": bytes });
    assert_eq!(code(&change(&mut servers, "CREATE", stream("R", 2, -1))), Some(10120));
    assert_eq!(code(&change(&mut servers, "CREATE", stream("R", 3, 3501))), Some(10047));
    for (name, replicas) in [("R", 3), ("X", 1), ("Y", 1)] {
        servers.js_create(stream(name, replicas, -1));
    }
    assert_eq!(code(&change(&mut servers, "CREATE", stream("Z", 1, -1))), Some(10027));
    assert_eq!(code(&change(&mut servers, "UPDATE", stream("R", 1, -1))), Some(10027));
    assert_eq!(["R", "X", "Y"].map(|name| fill(&mut servers, name)), [3, 5, 0]);
    servers.js_consumer("R", "C", json!({}));
    let second = json!({ "stream_name": "R", "config": { "durable_name": "D" } });
    assert_eq!(code(&servers.js("CONSUMER.CREATE.R.D", &second.to_string())), Some(10026));
    servers.js_consumer("R", "SINGLE", json!({ "num_replicas": 1 }));
    let bytes = servers.js("STREAM.INFO.R", "")["state"]["bytes"].as_u64().unwrap();
    let tiers = servers.js("INFO", "")["tiers"].take();
    let shown =
        |tier: &str| ["streams", "consumers", "storage"].map(|key| tiers[tier][key].clone());
    assert_eq!(shown("R3"), [1, 1, 3 * bytes].map(Value::from));
    assert_eq!(shown("R1"), [2, 1, bytes / 3 * 5].map(Value::from));
    assert_eq!(tiers["R3"]["limits"]["max_storage"], 3500);
}

#[test]
fn a_streams_bytes_move_with_it_between_tiers_and_stay_without_one() {
    let mut servers = servers();
    servers.account(2).js_create(json!({ "name": "X" }));
    servers.js_create(json!({ "name": "Y" }));
    (0..4).for_each(|_| _ = ok(servers.js_publish("X", &"x".repeat(1000))));
    set_tiers(&mut servers, &[(1, 5500), (3, 6500)]);
    assert_eq!(fill(&mut servers, "Y"), 1);
    ok(change(&mut servers, "UPDATE", json!({ "name": "X", "num_replicas": 3 })));
    assert_eq!(["X", "Y"].map(|name| fill(&mut servers, name)), [2, 4]);
    set_tiers(&mut servers, &[(1, 20_000)]);
    assert_eq!((fill(&mut servers, "X"), messages(&mut servers, "X")), (0, 6.into()));
    assert_eq!(fill(&mut servers, "Y"), 14);
}

#[test]
fn a_quota_counts_the_publishes_in_flight_of_all_streams_that_a_server_leads() {
    let mut servers = servers();
    limit_files(&mut servers, 5000);
    let names = Vec::from_iter((0..9).map(|at| format!("S{at}")));
    names.iter().for_each(|name| _ = servers.js_create(json!({ "name": name })));
    for name in names.iter().cycle().take(45) {
        servers.client_queue(name, "", "", &"x".repeat(1000));
    }
    servers.wait(SETTLE);
    // Each server admits four before it hears from the others.
    let stored = names.iter().map(|name| messages(&mut servers, name).as_u64().unwrap());
    assert_eq!(stored.sum::<u64>(), 12);
}

#[test]
fn an_update_reserves_no_more_than_the_smallest_server_offers() {
    let config =
        |name: &str, bytes: i64| json!({ "name": name, "num_replicas": 3, "max_bytes": bytes });
    for small in 0..3 {
        let mut servers = Servers::serving_with(3, |config, options| {
            let bytes = if config.name == server_name(small) { 10_000 } else { 20_000 };
            options.server.insert(ServerOptions::default()).disk =
                jetwake::ids::ByteCount::new(bytes);
        });
        servers.wait(SETTLE);
        servers.js_create(config("S", 4000));
        servers.js_create(config("T", -1));
        // The new limit covers these bytes, so they do not count beside it.
        ok(servers.js_publish("T", &"x".repeat(5000)));
        servers.wait(SETTLE);
        assert_eq!(code(&change(&mut servers, "UPDATE", config("T", 6001))), Some(10047));
        ok(change(&mut servers, "UPDATE", config("T", 6000)));
    }
}

#[test]
fn a_full_account_takes_the_letters_and_firings_that_replace_its_messages() {
    let schedule = "NATS/1.0\r\nNats-Schedule: @at 2026-01-01T00:05:00Z\r\nNats-Schedule-Target: J.now\r\n\r\n";
    for header in ["", schedule] {
        let mut servers = servers();
        limit_files(&mut servers, 30_000);
        servers.js_create(json!({ "name": "J", "subjects": ["J.>"], "retention": "workqueue", "num_replicas": 3, "allow_msg_schedules": true }));
        servers.js_create(json!({ "name": "DEAD", "num_replicas": 3 }));
        let filter = if header.is_empty() { "J.>" } else { "J.now" };
        servers.js_consumer(
            "J",
            "C",
            json!({ "filter_subject": filter, "metadata": { "jetwake.dead_letter": "DEAD" } }),
        );
        servers.wait(SETTLE);
        let is_stored = |at: &u64| {
            let response = servers.request(&format!("J.{at}"), header, &"x".repeat(3000));
            code(&json(&response.expect("a leader"))).is_none()
        };
        assert_eq!((0..9).take_while(is_stored).count(), 3);
        servers.listen("in", "");
        servers.client_send("$JS.API.CONSUMER.MSG.NEXT.J.C", "in", "", "3");
        let mut worked = 0;
        for _ in 0..400 {
            servers.wait(Duration::from_secs(1));
            for job in servers.received("in") {
                let ack = if header.is_empty() { "+TERM" } else { "+ACK" };
                worked += servers.client_send(&String::from_utf8_lossy(&job.reply), "", "", ack);
            }
        }
        assert_eq!((worked, messages(&mut servers, "J")), (3, 0.into()), "{header}");
    }
}
