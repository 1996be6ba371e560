//! Stream and consumer info for clients, wherever the replicas are.

use jetwake::event::Request;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::rig::{META, Servers, api, server_name, stream_config};

/// Five servers with a stream `S` of ten messages and its consumer `d`, which has delivered one of
/// them. The meta leader has a replica of neither.
fn elsewhere(replicas: usize) -> Servers {
    let mut servers = Servers::led(5);
    let leader = servers.meta_leader();
    (0..5).filter(|at| *at != leader).for_each(|at| servers.tag(at, &["away"]));
    servers.create_stream("S", &stream_config("S", replicas, r#","placement":{"tags":["away"]}"#));
    servers.create_consumer("S", "d", "");
    for sequence in 1..=10 {
        assert_eq!(servers.publish("S", "S.a", "x")["seq"], sequence);
    }
    servers.deliver("S", 1);
    assert!(!servers.assigned_servers(leader, "S").contains(&leader));
    servers
}

fn name(at: Option<usize>) -> Value {
    at.map_or(Value::Null, |at| server_name(at).into())
}

/// Fails if the leader of the meta group answers with what it does not have.
#[test]
fn info_of_remote_groups_comes_from_their_servers() {
    for replicas in [1, 3] {
        let mut servers = elsewhere(replicas);
        let response = servers.api("STREAM.INFO.S", "");
        assert_eq!(response["type"], "io.nats.jetstream.api.v1.stream_info_response");
        let listed = servers.api("STREAM.LIST", "");
        assert_eq!((&listed["total"], &listed["missing"]), (&json!(1), &Value::Null), "{listed}");
        for response in [&response, &listed["streams"][0]] {
            let state = &response["state"];
            assert_eq!((&state["messages"], &state["consumer_count"]), (&json!(10), &json!(1)));
            assert_eq!(
                response["cluster"]["leader"],
                name(servers.stream_leader("S")),
                "{response}"
            );
            let others = response["cluster"]["replicas"].as_array().map_or(0, Vec::len);
            assert_eq!(others, replicas - 1, "{response}");
            assert_ne!(response["created"], "0001-01-01T00:00:00Z");
        }
        let response = servers.api("CONSUMER.INFO.S.d", "");
        assert_eq!(response["type"], "io.nats.jetstream.api.v1.consumer_info_response");
        let listed = servers.api("CONSUMER.LIST.S", "");
        for response in [&response, &listed["consumers"][0]] {
            assert_eq!((&response["stream_name"], &response["name"]), (&json!("S"), &json!("d")));
            assert_eq!(response["delivered"]["stream_seq"], 1, "{response}");
            assert_eq!(response["cluster"]["leader"], name(servers.consumer_leader("S", "d")));
            assert_ne!(response["created"], "0001-01-01T00:00:00Z");
        }
    }
}

/// Fails if a member that only follows is asked.
#[test]
fn stream_info_comes_from_the_leader_even_if_there_is_a_local_replica() {
    let mut servers = Servers::led(3);
    servers.api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#);
    servers.await_stream_leader("S");
    let leader = servers.meta_leader();
    if servers.stream_leader("S") == Some(leader) {
        servers.ask_stream("S", Request::StepDown { to: None });
        servers.wait_for("another leader", |servers| {
            servers.stream_leader("S").is_some_and(|at| at != leader)
        });
    }
    servers.wait(Duration::from_secs(2));
    let cluster = &servers.api("STREAM.INFO.S", "")["cluster"];
    assert_eq!(cluster["leader"], name(servers.stream_leader("S")));
    let replicas = cluster["replicas"].as_array().expect("two follow");
    assert_eq!(replicas.len(), 2, "{cluster}");
    assert!(replicas.iter().all(|one| one["current"] == true), "{cluster}");
}

/// Fails if a stream is reported without its messages, or a client waits forever.
#[test]
fn unavailable_info_is_not_invented() {
    let mut servers = elsewhere(1);
    let leader = servers.meta_leader();
    let has = servers.stream_leader("S").expect("it has a leader");
    servers.cut_off(has, true);
    let questions = ["STREAM.INFO.S", "CONSUMER.INFO.S.d", "STREAM.LIST", "CONSUMER.LIST.S"];
    let asked = questions.map(|question| servers.ask(leader, META, api(question, "")));
    servers.wait(Duration::from_millis(3900));
    assert_eq!(asked.map(|id| servers.answer(id)), [const { None }; 4]);
    servers.wait(Duration::from_millis(100));
    let [stream, consumer, streams, consumers] =
        asked.map(|id| servers.answer(id).expect("it is told"));
    assert_eq!(stream["error"]["err_code"], 10008, "{stream}");
    assert_eq!(consumer["error"]["err_code"], 10008, "{consumer}");
    assert_eq!((&streams["streams"], &streams["missing"]), (&json!([]), &json!(["S"])));
    assert_eq!((&consumers["consumers"], &consumers["missing"]), (&json!([]), &json!(["d"])));
    // It is back before the time is over.
    let asked = servers.ask(leader, META, api("STREAM.INFO.S", ""));
    servers.wait(Duration::from_secs(1));
    servers.cut_off(has, false);
    servers.wait(Duration::from_secs(2));
    let response = servers.answer(asked).expect("it is told");
    assert_eq!(response["state"]["messages"], 10, "{response}");
    // Known to be gone.
    servers.stop(has);
    servers.wait(Duration::from_secs(12));
    let asked = servers.ask(leader, META, api("STREAM.LIST", ""));
    assert_eq!(servers.answer(asked).expect("at once")["missing"], json!(["S"]));
    assert_eq!(servers.refused("STREAM.INFO.S", ""), Some(10118));
}

/// Fails if a list only names what is on servers that are lost.
#[test]
fn what_is_on_lost_servers_is_listed_as_it_is_assigned() {
    let mut servers = elsewhere(1);
    let has = servers.stream_leader("S").expect("it has a leader");
    servers.stop(has);
    servers.wait(Duration::from_secs(12));
    let streams = servers.api("STREAM.LIST", "");
    let consumers = servers.api("CONSUMER.LIST.S", "");
    assert_eq!((&streams["missing"], &consumers["missing"]), (&json!(["S"]), &json!(["d"])));
    let (stream, consumer) = (&streams["streams"][0], &consumers["consumers"][0]);
    assert_eq!(stream["config"]["subjects"], json!(["S.>"]), "{streams}");
    assert_eq!(consumer["config"]["ack_policy"], "explicit", "{consumers}");
    assert_eq!((&consumer["stream_name"], &consumer["name"]), (&json!("S"), &json!("d")));
    for response in [stream, consumer] {
        let cluster = &response["cluster"];
        assert_eq!((&cluster["name"], &cluster["leader"]), (&json!("C"), &Value::Null));
        let replica = &cluster["replicas"][0];
        assert_eq!((&replica["name"], &replica["offline"]), (&name(Some(has)), &json!(true)));
        assert_ne!(response["created"], "0001-01-01T00:00:00Z");
    }
}

/// Fails if the account is left out of where a server is asked about a stream.
#[test]
fn streams_of_one_name_in_two_accounts_are_distinct() {
    let mut servers = Servers::led(1);
    for account in ["$G", "B"] {
        let about = format!(r#"{{"name":"S","description":"of {account}"}}"#);
        let created = servers.api_of(account, "STREAM.CREATE.S", &about);
        assert_eq!(created["did_create"], true, "{created}");
    }
    assert_eq!(servers.publish("S", "S", "one")["seq"], 1);
    servers.wait(Duration::from_secs(2));
    for (account, messages) in [("$G", 1), ("B", 0)] {
        let response = servers.api_of(account, "STREAM.INFO.S", "");
        assert_eq!(response["config"]["description"], format!("of {account}"), "{response}");
        assert_eq!(response["state"]["messages"], messages, "{response}");
    }
}
