//! Administrative requests of NATS clients, and the advisories about the API and the servers.

use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, code, ok, server_name};

const SETTLE: Duration = Duration::from_secs(30);

/// Four servers with streams that have three replicas and one message each.
fn with_streams(names: impl IntoIterator<Item = impl ToString>) -> Servers {
    let mut servers = Servers::serving(4);
    for name in names.into_iter().map(|name| name.to_string()) {
        servers.js_create(json!({ "name": name, "num_replicas": 3, "allow_atomic": true }));
        ok(servers.js_publish(&name, "data"));
    }
    servers
}

fn peer(at: usize) -> String {
    json!({ "peer": server_name(at) }).to_string()
}

fn events(servers: &mut Servers, subject: &str) -> Vec<Value> {
    servers.received(&format!("$JS.EVENT.ADVISORY.{subject}")).iter().map(json).collect()
}

#[test]
fn an_evacuated_server_gives_up_all_replicas() {
    let mut servers = with_streams(["A", "B", "C"]);
    let host = servers.hosts("A")[0];
    assert_eq!(code(&servers.js("SERVER.EVACUATE", &peer(9))), Some(10044));
    assert_eq!(servers.js("SERVER.EVACUATE", &peer(host))["success"], true);
    servers.wait(SETTLE);
    for name in ["A", "B", "C"] {
        assert!(
            servers.is_replicated(name, 3, 1) && !servers.hosts(name).contains(&host),
            "{name}"
        );
    }
    servers.js_create(json!({ "name": "ALL", "num_replicas": 4 }));
    assert_eq!(code(&servers.js("SERVER.EVACUATE", &peer(host))), Some(10075));
}

#[test]
fn a_stream_moves_on_request_and_returns_if_that_is_cancelled() {
    let mut servers = with_streams(["S"]);
    let before = servers.hosts("S");
    let free = (0..4).find(|at| !before.contains(at)).expect("a fourth server");
    let leaving =
        *before.iter().find(|at| Some(**at) != servers.stream_leader("S")).expect("a follower");
    let request = json!({ "server": server_name(leaving) }).to_string();
    assert_eq!(code(&servers.js("STREAM.CANCEL_MOVE.S", "")), Some(10129));
    assert_eq!(code(&servers.js("ACCOUNT.STREAM.MOVE.other.S", &request)), Some(10035));
    assert_eq!(code(&servers.js("ACCOUNT.STREAM.MOVE.$G.S", r#"{"tags":["none"]}"#)), Some(10075));

    for field in ["cluster", "domain"] {
        let request = json!({ "server": server_name(leaving), field: "other" }).to_string();
        assert_eq!(code(&servers.js("ACCOUNT.STREAM.MOVE.$G.S", &request)), Some(10044), "{field}");
    }

    servers.transfer_meta(leaving);
    servers.delay_meta(free);
    assert_eq!(servers.js("ACCOUNT.STREAM.MOVE.$G.S", &request)["config"]["name"], "S");
    assert_eq!(servers.assigned_servers(leaving, "S").len(), 4);
    assert_eq!(servers.js("ACCOUNT.STREAM.CANCEL_MOVE.$G.S", "")["config"]["name"], "S");
    servers.let_meta_arrive();
    servers.wait(SETTLE);
    assert_eq!(servers.hosts("S"), before);

    ok(servers.js("ACCOUNT.STREAM.MOVE.$G.S", &request));
    servers.wait(SETTLE);
    assert!(servers.is_replicated("S", 3, 1) && !servers.hosts("S").contains(&leaving));
}

#[test]
fn a_leader_that_was_about_to_leave_takes_publishes_again_when_the_move_is_cancelled() {
    let mut servers = Servers::serving(3);
    servers.js_create(json!({ "name": "S", "num_replicas": 1 }));
    servers.wait(SETTLE);
    let host = servers.hosts("S")[0];
    servers.transfer_meta(servers.others(host)[0]);
    // Publishes are in flight when the leader unsubscribes, so it waits for them.
    servers.write_times.insert(host, Duration::from_millis(50));
    ok(servers.js("ACCOUNT.STREAM.MOVE.$G.S", ""));
    let is_draining = (0..2000).any(|_| {
        servers.wait(Duration::from_millis(5));
        servers.client_send("S", "acks", "", "data") == 0
    });
    assert!(is_draining && servers.stream_leader("S") == Some(host));
    ok(servers.js("ACCOUNT.STREAM.CANCEL_MOVE.$G.S", ""));
    servers.wait(Duration::from_millis(500));
    ok(servers.js_publish("S", "data"));
    servers.wait(SETTLE);
    assert_eq!(servers.hosts("S"), [host]);
}

#[test]
fn a_consumer_moves_to_another_server_of_its_stream_with_its_state() {
    let mut servers = with_streams(["S"]);
    servers.js_consumer("S", "ALL", json!({}));
    servers.js_consumer("S", "C", json!({ "num_replicas": 1, "ack_wait": 1_000_000_000_000_u64 }));
    servers.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "", "").expect("a delivery");
    for verb in ["REMOVE", "EVACUATE"] {
        let host = servers.consumer_hosts("S", "C")[0];
        let response = servers.js(&format!("CONSUMER.PEER.{verb}.S.C"), &peer(host));
        let kind =
            format!("io.nats.jetstream.api.v1.consumer_{}_peer_response", verb.to_lowercase());
        assert_eq!(response, json!({ "type": kind, "success": true }));
        servers.wait(SETTLE);
        assert!(!servers.consumer_hosts("S", "C").contains(&host));
        assert_eq!(servers.js("CONSUMER.INFO.S.C", "")["num_ack_pending"], 1);
        for (consumer, expected) in [("C", 10040), ("ALL", 10075), ("NONE", 10014)] {
            let response = servers.js(&format!("CONSUMER.PEER.{verb}.S.{consumer}"), &peer(host));
            assert_eq!(code(&response), Some(expected), "{consumer}");
        }
    }
}

#[test]
fn a_purge_deletes_all_streams_of_the_named_account_only() {
    let mut servers = with_streams(0..40);
    assert_eq!(code(&servers.js("ACCOUNT.PURGE.other", "")), Some(10035));

    assert_eq!(servers.js("INFO", "")["streams"], 40);
    assert_eq!(servers.js("ACCOUNT.PURGE.$G", "")["initiated"], true);
    assert_eq!(servers.js("INFO", "")["streams"], 0);
}

#[test]
fn responses_batches_and_servers_have_advisories() {
    let mut servers = with_streams(["S"]);
    servers.listen("$JS.EVENT.ADVISORY.>", "");
    for (subject, request) in [("STREAM.CREATE.T", r#"{"name":"T"}"#), ("STREAM.INFO.U", "{}")] {
        let response = servers.js(subject, request);
        let [audit] = &events(&mut servers, "API")[..] else { panic!("{subject}") };
        assert_eq!(
            [&audit["subject"], &audit["request"]],
            [&format!("$JS.API.{subject}"), request]
        );
        assert_eq!(audit["response"].as_str().map(|it| it.parse().ok()), Some(Some(response)));
    }

    ok(servers.js("STREAM.MSG.GET.S", r#"{"seq":1}"#));
    assert_eq!(events(&mut servers, "API"), [Value::Null; 0], "no advisory repeats a message");

    let header = "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1\r\n\r\n";
    servers.client_send("S", "", header, "");
    servers.wait(SETTLE);
    let [batch] = &events(&mut servers, "STREAM.BATCH_ABANDONED.S")[..] else { panic!("no batch") };
    assert_eq!([&batch["batch"], &batch["reason"]], ["b", "timeout"]);

    let next = servers.meta_follower();
    servers.transfer_meta(next);
    let leaders = events(&mut servers, "DOMAIN.LEADER_ELECTED");
    assert_eq!(leaders.iter().map(|it| &it["leader"]).collect::<Vec<_>>(), [&server_name(next)]);

    let removed = servers.others(next).into_iter().find(|at| !servers.hosts("T").contains(at));
    ok(servers.js("SERVER.REMOVE", &peer(removed.expect("a server without T"))));
    servers.wait(SETTLE);
    let names: Vec<_> =
        events(&mut servers, "SERVER.REMOVED").iter().map(|it| it["server"].clone()).collect();
    assert_eq!(names, Vec::from_iter(removed.map(server_name)));
}
