//! Streams that are changed while they run: `jetstream_cluster_*_test.go`, `jetstream_test.go` and
//! `filestore_test.go` of nats-server.

use jetwake::time::Duration;
use serde_json::{Value, json};

use super::{create, delete, refuse, same_everywhere, send};
use crate::rig::{META, Servers, api, ok};

/// Changes the stream `TEST` of three replicas.
fn update(servers: &mut Servers, more: &str) -> Value {
    let config = format!(r#"{{"name":"TEST","num_replicas":3{more}}}"#);
    ok(servers.api("STREAM.UPDATE.TEST", &config))
}

/// Fails if a leader keeps to the subjects of before.
#[test]
fn jetstream_cluster_stream_update_subjects() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","subjects":["foo","bar"]"#);
    let response = update(&mut servers, r#","subjects":["bar","baz"]"#);
    assert_eq!(response["config"]["subjects"], json!(["bar", "baz"]));
    assert_eq!(servers.publish("TEST", "foo", "")["error"]["err_code"], 10060);
    assert_eq!(servers.publish("TEST", "baz", "")["seq"], 1);
}

/// Fails if a full stream stays full that is made wider.
#[test]
fn jetstream_cluster_stream_update() {
    let mut servers = Servers::led(3);
    let full = |most: u64| format!(r#","subjects":["foo"],"max_msgs":{most},"discard":"new""#);
    create(&mut servers, "TEST", &full(10));
    send(&mut servers, 10);
    let refused = servers.publish("TEST", "foo", "fail");
    assert_eq!(refused["error"]["description"], "maximum messages exceeded");
    assert_eq!(update(&mut servers, &full(20))["config"]["max_msgs"], 20);
    send(&mut servers, 10);
    assert_eq!(servers.refused("STREAM.UPDATE.TEST", r#"{"name":"TEST22"}"#), Some(10056));
    same_everywhere(&mut servers, 20);
}

/// Fails if a mirror is refused for another reason than nats-server's.
#[test]
fn jetstream_cluster_stream_extended_updates() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","subjects":["foo"]"#);
    let response = update(&mut servers, r#","subjects":["bar","baz"]"#);
    assert_eq!(response["config"]["subjects"], json!(["bar", "baz"]));
    let mirror = r#"{"name":"TEST","num_replicas":3,"mirror":{"name":"ORDERS"}}"#;
    let why = (10055, "stream mirror configuration can not be updated");
    refuse(&mut servers, "STREAM.UPDATE.TEST", mirror, why);
}

/// nats-server's stream has one replica, and its state is asked for there.
/// Fails if a bound that is smaller than what there is takes out nothing, or not the same everywhere.
#[test]
fn jetstream_update_stream() {
    let mut servers = Servers::led(3);
    let hour = r#","subjects":["foo"],"max_age":3600000000000"#;
    create(&mut servers, "TEST", hour);
    for (config, why) in [
        (r#"{"name":"TEST","storage":"memory"}"#, "can not change storage type"),
        (r#"{"name":"TEST","num_replicas":10}"#, "maximum replicas is 5"),
        (r#"{"name":"TEST","retention":"workqueue"}"#, "can not change retention policy"),
    ] {
        let response = servers.api("STREAM.UPDATE.TEST", config);
        let description = response["error"]["description"].as_str().expect("it is refused");
        assert!(description.contains(why), "{description}");
    }
    send(&mut servers, 100);
    let bytes = same_everywhere(&mut servers, 100)["bytes"].as_u64().expect("a number");
    for (more, messages) in [
        (format!(r#"{hour},"max_msgs":200"#), 100),
        (format!(r#"{hour},"max_msgs":50"#), 50),
        (format!(r#"{hour},"max_bytes":{}"#, bytes / 4), 25),
        (r#","subjects":["foo"],"max_age":1000000000"#.into(), 0),
    ] {
        update(&mut servers, &more);
        let state = same_everywhere(&mut servers, messages);
        assert_eq!(state["bytes"], bytes / 100 * messages as u64, "{more}");
    }
    update(&mut servers, hour);
    send(&mut servers, 100);
    update(&mut servers, r#","subjects":["foo","bar"]"#);
    assert_eq!(servers.publish("TEST", "foo", "")["seq"], 201);
    assert_eq!(servers.publish("TEST", "bar", "")["seq"], 202);
    update(&mut servers, r#","subjects":["baz"]"#);
    for gone in ["foo", "bar"] {
        assert_eq!(servers.publish("TEST", gone, "")["error"]["err_code"], 10060);
    }
    assert_eq!(servers.publish("TEST", "baz", "")["seq"], 203);
    let more = r#","subjects":["foo","bar"],"max_msgs":90,"max_bytes":3333333"#;
    let config = update(&mut servers, more)["config"].clone();
    same_everywhere(&mut servers, 90);
    servers.restart();
    servers.await_stream_leader("TEST");
    assert_eq!(servers.api("STREAM.INFO.TEST", "")["config"], config);
    send(&mut servers, 5);
    assert_eq!(same_everywhere(&mut servers, 90)["last_seq"], 208);
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if the per-subject limit is not updated, or only applies at the subject's next message.
#[test]
fn file_store_update_max_msgs_per_subject() {
    let mut servers = Servers::led(3);
    let most = |most: u64| format!(r#","subjects":["foo"],"max_msgs_per_subject":{most}"#);
    create(&mut servers, "TEST", &most(10));
    update(&mut servers, &most(50));
    send(&mut servers, 22);
    same_everywhere(&mut servers, 22);
    update(&mut servers, &most(10));
    same_everywhere(&mut servers, 10);
}

/// nats-server looks at how many proposals are in flight, too.
/// Fails if an update is checked against what is applied alone.
#[test]
fn jetstream_cluster_concurrent_stream_update() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","subjects":["foo"]"#);
    servers.await_stream_leader("TEST");
    let leader = servers.meta_leader();
    let others = servers.others(leader);
    servers.stop_each(others.clone());
    let config = |more: &str| {
        format!(r#"{{"name":"TEST","num_replicas":3,"subjects":["foo"],"sealed":{more}}}"#)
    };
    let sealed = servers.ask(leader, META, api("STREAM.UPDATE.TEST", &config("true")));
    let unsealed = servers.ask(leader, META, api("STREAM.UPDATE.TEST", &config("false")));
    let refused = servers.answer(unsealed).expect("at once");
    let why = "stream configuration update can not unseal a sealed stream";
    assert_eq!(refused["error"]["description"], why);
    assert_eq!(servers.answer(sealed), None);
    servers.start_each(others);
    servers.wait(Duration::from_secs(20));
    assert_eq!(servers.api("STREAM.INFO.TEST", "")["config"]["sealed"], true);
    assert_eq!(servers.publish("TEST", "foo", "")["error"]["err_code"], 10109);
}

/// Fails if an update loses the subject at which catchups are asked for.
#[test]
fn jetstream_cluster_stream_update_sync_bug() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", r#","subjects":["foo","bar"]"#);
    send(&mut servers, 100);
    update(&mut servers, r#","subjects":["foo","bar","baz"]"#);
    let leads = servers.stream_leader("TEST").expect("it is led");
    let away = (leads + 1) % 3;
    servers.stop(away);
    send(&mut servers, 400);
    for sequence in (200..300).step_by(4) {
        delete(&mut servers, sequence);
    }
    servers.compact("TEST");
    servers.start(away);
    same_everywhere(&mut servers, 475);
}
