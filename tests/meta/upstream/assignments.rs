//! Streams and consumers as the meta group assigns them to servers: `jetstream_cluster_*_test.go` of
//! nats-server.

use jetwake::event::ConsumerAction;
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::{Value, json};

use super::create;
use crate::rig::{META, Servers, api, ok};

/// The number of messages of a stream on each server's disk.
fn copies(servers: &Servers, stream: &str) -> Vec<Option<usize>> {
    (0..servers.count()).map(|at| servers.stored(at, stream)).collect()
}

/// Fails if a second request of the same is refused, or made again.
#[test]
fn jetstream_cluster_double_add() {
    let mut servers = Servers::led(3);
    let first = create(&mut servers, "TEST", "");
    let again = create(&mut servers, "TEST", "");
    assert_eq!(again["cluster"]["raft_group"], first["cluster"]["raft_group"]);
    let first = servers.create_consumer("TEST", "d", "");
    let again = servers.create_consumer("TEST", "d", "");
    assert_eq!(again["created"], first["created"]);
}

/// Fails if what was filled in makes the same request another one.
#[test]
fn jetstream_clustered_stream_create_idempotent() {
    let mut servers = Servers::led(3);
    let audit = r#","storage":"memory","deny_delete":true,"deny_purge":true"#;
    let first = create(&mut servers, "AUDIT", audit);
    let again = create(&mut servers, "AUDIT", audit);
    assert_eq!(again["cluster"]["raft_group"], first["cluster"]["raft_group"]);
    assert_eq!((&first["did_create"], &again["did_create"]), (&json!(true), &Value::Null));
}

/// There are no accounts to ask: the list of streams says that none is left.
/// Fails if a stream cannot go after its consumer.
#[test]
fn jetstream_cluster_delete() {
    let mut servers = Servers::led(3);
    create(&mut servers, "C22", r#","max_msgs":100,"subjects":["foo","bar","baz"]"#);
    servers.create_consumer("C22", "d", "");
    assert_eq!(servers.api("CONSUMER.DELETE.C22.d", "")["success"], true);
    assert_eq!(servers.api("STREAM.DELETE.C22", "")["success"], true);
    assert_eq!(servers.api("STREAM.NAMES", "")["total"], 0);
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.on_disk(at).is_empty()));
}

/// Fails if a list is not filtered by what a stream takes.
#[test]
fn jetstream_cluster_list_filter() {
    let mut servers = Servers::led(3);
    create(&mut servers, "ONE", r#","subjects":["one.>"]"#);
    create(&mut servers, "TWO", r#","subjects":["two.>"]"#);
    servers.wait(Duration::from_secs(2));
    let names = |list: &Value| -> Vec<String> {
        let streams = list["streams"].as_array().expect("a list").iter();
        streams.map(|stream| stream["config"]["name"].as_str().expect("a name").into()).collect()
    };
    assert_eq!(names(&servers.api("STREAM.LIST", "{}")), ["ONE", "TWO"]);
    assert_eq!(names(&servers.api("STREAM.LIST", r#"{"subject":"two.x"}"#)), ["TWO"]);
}

/// Placement cannot be changed while a stream runs here: nats-server sets it, and takes it back.
/// Fails if an empty placement stays.
#[test]
fn jetstream_cluster_unset_empty_placement() {
    let mut servers = Servers::led(3);
    let empty = r#","placement":{}"#;
    assert_eq!(create(&mut servers, "TEST", empty)["config"]["placement"], Value::Null);
    let config = format!(r#"{{"name":"TEST","num_replicas":3{empty}}}"#);
    let response = servers.api("STREAM.UPDATE.TEST", &config);
    assert_eq!(
        (&response["error"], &response["config"]["placement"]),
        (&Value::Null, &Value::Null)
    );
    let placed = create(&mut servers, "OTHER", r#","placement":{"cluster":"C"}"#);
    assert_eq!(placed["config"]["placement"]["cluster"], "C");
}

/// Twenty clients request for the same at once.
/// Fails if requests in flight do not count, and each makes a group of its own.
#[test]
fn jetstream_cluster_parallel_stream_creation_dupe_raft_groups() {
    let mut servers = Servers::led(3);
    let leader = servers.meta_leader();
    let config = r#"{"name":"TEST","subjects":["common.*.*"],"num_replicas":3}"#;
    let ids: Vec<_> =
        (0..20).map(|_| servers.ask(leader, META, api("STREAM.CREATE.TEST", config))).collect();
    servers.wait(Duration::from_secs(5));
    for id in ids {
        let response = servers.answer(id).expect("each is answered");
        assert_eq!(response["error"], Value::Null, "{response}");
    }
    let at = (leader + 1) % 3;
    servers.restart_each([at]);
    servers.wait(Duration::from_secs(15));
    let groups: std::collections::BTreeSet<_> = (0..3).flat_map(|at| servers.on_disk(at)).collect();
    assert_eq!(groups.len(), 1, "{groups:?}");
    assert!((0..3).all(|at| servers.open_groups(at).len() == 1));
}

/// Fails if an ephemeral consumer is put on a server that is offline.
#[test]
fn jetstream_cluster_create_ephemeral_consumer_with_offline_nodes() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", "");
    servers.wait(Duration::from_secs(3));
    let gone = (servers.meta_leader() + 1) % 3;
    servers.stop(gone);
    servers.await_stream_leader("TEST");
    servers.wait(Duration::from_secs(15));
    for _ in 0..10 {
        let response =
            ok(servers.api("CONSUMER.CREATE.TEST", r#"{"stream_name":"TEST","config":{}}"#));
        let name = response["name"].as_str().expect("a name").to_string();
        servers.await_consumer_leader("TEST", &name);
        assert_ne!(servers.consumer_leader("TEST", &name), Some(gone));
    }
}

/// In nats-server's test the server was shut down with its log ahead of what it applied; here it is
/// away meanwhile, and the first message waits for it, as a new group has to reach all its members
/// once. Fails if a stream that was made again under its name keeps what the one before it had.
#[test]
fn jetstream_cluster_meta_recovery_recreate_stream() {
    for by_snapshot in [false, true] {
        let mut servers = Servers::led(3);
        create(&mut servers, "TEST", "");
        for _ in 0..5 {
            servers.publish("TEST", "TEST", "");
        }
        servers.wait_for("all of it", |servers| copies(servers, "TEST") == [Some(5); 3]);
        let away = (servers.meta_leader() + 1) % 3;
        servers.stop(away);
        assert_eq!(servers.api("STREAM.DELETE.TEST", "")["success"], true);
        create(&mut servers, "TEST", "");
        create(&mut servers, "RANDOM", "");
        if by_snapshot {
            servers.snapshot_meta([servers.meta_leader()]);
        }
        servers.start(away);
        assert_eq!(servers.publish("TEST", "TEST", "")["seq"], 1);
        servers.wait_for("the new one", |servers| copies(servers, "TEST") == [Some(1); 3]);
        servers.wait(Duration::from_secs(5));
        assert_eq!(servers.on_disk(away).len(), 2, "nothing is left of the old one");
    }
}

/// In nats-server's test the server was shut down with its log ahead of what it applied; here it is
/// away meanwhile, and the first delivery waits for it, as a new group has to reach all its members
/// once. Fails if a consumer that was made again keeps what the one before it delivered.
#[test]
fn jetstream_cluster_meta_recovery_recreate_consumer() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", "");
    let each = |servers: &mut Servers, sequences: std::ops::RangeInclusive<u64>| {
        for sequence in sequences {
            let sequence = Sequence::new(sequence);
            servers.step("TEST", "d", ConsumerAction::Deliver { sequence });
            let request = ConsumerAction::Acknowledge { sequence, delivery: sequence };
            assert_eq!(servers.step("TEST", "d", request)["success"], true);
        }
    };
    servers.create_consumer("TEST", "d", r#","num_replicas":3"#);
    each(&mut servers, 1..=5);
    servers.wait(Duration::from_secs(2));
    let away = (servers.meta_leader() + 1) % 3;
    servers.stop(away);
    assert_eq!(servers.api("CONSUMER.DELETE.TEST.d", "")["success"], true);
    servers.create_consumer("TEST", "d", r#","num_replicas":3"#);
    servers.wait(Duration::from_secs(3));
    servers.start(away);
    each(&mut servers, 1..=1);
    servers.wait(Duration::from_secs(15));
    // It has the state from the others, and reports it as leader.
    let others = servers.others(away);
    for _ in 0..20 {
        if servers.consumer_leader("TEST", "d") == Some(away) {
            break;
        }
        let Some(leads) = servers.consumer_leader("TEST", "d") else {
            servers.wait(Duration::from_secs(1));
            continue;
        };
        assert!(others.contains(&leads));
        servers.stop(leads);
        servers.wait(Duration::from_secs(12));
        servers.start(leads);
        servers.wait(Duration::from_secs(5));
    }
    assert_eq!(servers.consumer_leader("TEST", "d"), Some(away));
    let info = servers.consumer_info("TEST", "d");
    assert_eq!(info["ack_floor"]["stream_seq"], 1, "{info}");
    assert_eq!(info["delivered"]["stream_seq"], 1, "{info}");
}

/// Fails if a server that was away keeps the group of a consumer that a snapshot no longer has.
#[test]
fn jetstream_cluster_recreate_consumer_from_meta_snapshot() {
    let mut servers = Servers::led(3);
    create(&mut servers, "TEST", "");
    servers.publish("TEST", "TEST", "");
    servers.create_consumer("TEST", "d", "");
    servers.wait_for("the consumer everywhere", |servers| {
        (0..3).all(|at| servers.consumer_runs(at, "TEST", "d"))
    });
    let away = (servers.meta_leader() + 1) % 3;
    servers.stop(away);
    let before = servers.on_disk((away + 1) % 3);
    assert_eq!(servers.api("CONSUMER.DELETE.TEST.d", "")["success"], true);
    servers.create_consumer("TEST", "d", "");
    servers.wait(Duration::from_secs(3));
    servers.snapshot_meta(servers.others(away));
    servers.start(away);
    servers.wait(Duration::from_secs(15));
    let first = servers.open_groups(0);
    assert!((1..3).all(|at| servers.open_groups(at) == first));
    assert_ne!(first, before, "the consumer has another group");
    assert_eq!(servers.on_disk(away).len(), 2);
}

/// Fails if a server that dies behind a creation forgets what it acknowledged.
#[test]
fn jetstream_cluster_hard_kill_after_stream_add() {
    let mut servers = Servers::led(3);
    let response = create(&mut servers, "TEST", "");
    // The rig's disks have what was written, and no more: this is the moment.
    servers.restart_as_they_are();
    let info = ok(servers.api("STREAM.INFO.TEST", ""));
    assert_eq!(info["created"], response["created"]);
    assert_eq!(servers.publish("TEST", "TEST", "")["seq"], 1);
}
