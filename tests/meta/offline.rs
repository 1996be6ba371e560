//! Assignments by a newer server are kept, offline, and reported as such.

use bytes::Bytes;
use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{
    ClientInfo, ConsumerAssignment, ConsumerConfig, GoTime, MetaSnapshot, RaftGroup,
    StreamAssignment, StreamConfig,
};
use serde_json::json;

use crate::group;
use crate::rig::Servers;

/// `{"unknown":true}` with an operation's byte before it.
fn entry(op: u8, field: &str) -> Bytes {
    let mut bytes = vec![op];
    bytes.extend_from_slice(format!("{{\"{field}\":{{\"unknown\": true}}}}").as_bytes());
    bytes.into()
}

fn compressed(json: &[u8]) -> Bytes {
    let mut out = bytes::BytesMut::from(&[9_u8][..]);
    jetwake::wire::s2_stream::encode_stream(json, &mut out);
    out.freeze()
}

/// Fails if `api_level::read` passes over unknown fields.
#[test]
fn jetstream_cluster_offline_stream_and_consumer_strict_decoding() {
    let limits = Limits::default();
    let as_it_came = &br#"{"unknown": true}"#[..];
    let stream = StreamAssignment::decode(&entry(0, "stream"), &limits).expect("it is kept");
    let why = stream.unsupported.expect("it is not supported");
    assert_eq!(why.config, as_it_came);

    let plain = entry(1, "consumer");
    for bytes in [plain.clone(), compressed(&plain[1..])] {
        let consumer = ConsumerAssignment::decode(&bytes, &limits).expect("it is kept");
        let why = consumer.unsupported.expect("it is not supported");
        assert_eq!(why.config, as_it_came);
        assert_eq!(why.reason, "unsupported - config error: unknown field \"unknown\"");
    }
}

const STREAM: &str = "DowngradeStreamTest";
const CONSUMER: &str = "DowngradeConsumerTest";
/// The level that is above any other, and the one below it.
const HIGHEST: i64 = i64::MAX;
const HIGH: i64 = i64::MAX - 1;

fn client() -> Option<ClientInfo> {
    Some(ClientInfo { account: "$G".into(), cluster: "C".into(), ..ClientInfo::default() })
}

fn on_all(name: &str) -> RaftGroup {
    RaftGroup { cluster: "C".into(), ..group(name, &["n1", "n2", "n3"]) }
}

/// A stream on all three servers that requires this level, if any.
fn requiring(level: Option<i64>) -> StreamAssignment {
    let mut config =
        StreamConfig { num_replicas: 3, ..StreamConfig::new(STREAM, [format!("{STREAM}.>")]) };
    config.metadata.extend(level.map(|level| ("_nats.req.level".into(), level.to_string())));
    StreamAssignment { client: client(), config, group: on_all("S-R3F-x"), ..Default::default() }
}

/// A consumer of the stream of its name, on all three servers, that requires this level, if any.
fn consumer_requiring(level: Option<i64>) -> ConsumerAssignment {
    let mut config =
        ConsumerConfig { name: CONSUMER.into(), num_replicas: 3, ..ConsumerConfig::default() };
    config.metadata.extend(level.map(|level| ("_nats.req.level".into(), level.to_string())));
    ConsumerAssignment {
        client: client(),
        name: CONSUMER.into(),
        stream: CONSUMER.into(),
        config,
        group: on_all("C-R3F-x"),
        ..ConsumerAssignment::default()
    }
}

fn unsupported(level: i64) -> String {
    format!("unsupported - required API level: {level}, current API level: 5")
}

/// Checks that every server reports the stream as offline for this reason, and stays healthy.
fn expect_offline(servers: &mut Servers, stream: &str, reason: &str) {
    let info = servers.api(&format!("STREAM.INFO.{stream}"), "");
    let error = json!({
        "code": 500, "err_code": 10194, "description": format!("stream is offline: {reason}"),
    });
    assert_eq!(info["error"], error);
    assert_eq!(servers.api("STREAM.NAMES", "")["streams"], json!([stream]));
    let list = servers.api("STREAM.LIST", "");
    assert_eq!(list["streams"], json!([]));
    assert_eq!(list["missing"], json!([stream]));
    assert_eq!(list["offline"], json!({ stream: reason }));
    assert!((0..3).all(|at| servers.group(at, stream).is_none()), "it runs nowhere");
    assert!(servers.all_healthy());
}

/// Checks that the consumer is offline for this reason, and its stream with it.
fn expect_consumer_offline(servers: &mut Servers, others: &[&str], reason: &str) {
    let info = servers.api(&format!("CONSUMER.INFO.{CONSUMER}.{CONSUMER}"), "");
    let error = json!({
        "code": 500, "err_code": 10195, "description": format!("consumer is offline: {reason}"),
    });
    assert_eq!(info["error"], error);
    let all: Vec<_> = [CONSUMER].iter().chain(others).collect();
    assert_eq!(servers.api(&format!("CONSUMER.NAMES.{CONSUMER}"), "")["consumers"], json!(all));
    let list = servers.api(&format!("CONSUMER.LIST.{CONSUMER}"), "");
    assert_eq!(list["consumers"], json!([]));
    assert_eq!(list["missing"], json!(all));
    assert_eq!(list["offline"], json!({ CONSUMER: reason }));
    let stopped = format!("stopped - unsupported consumer {CONSUMER:?}");
    expect_offline(servers, CONSUMER, &stopped);
}

/// The level that a stream requires in the snapshot, and those of its consumers.
fn levels(servers: &mut Servers) -> (String, Vec<(String, String)>) {
    let snapshot = servers.meta_snapshot();
    let [stream] = &snapshot.streams[..] else { panic!("{snapshot:?}") };
    let level = |metadata: &std::collections::BTreeMap<String, String>| {
        metadata.get("_nats.req.level").cloned().unwrap_or_default()
    };
    let of = |one: &ConsumerAssignment| (one.config.name.clone(), level(&one.config.metadata));
    (level(&stream.stream.config.metadata), stream.consumers.iter().map(of).collect())
}

/// Runs a check before and after a restart.
fn across_restart(servers: &mut Servers, check: impl Fn(&mut Servers)) {
    check(servers);
    servers.restart();
    check(servers);
}

fn create_supported(servers: &mut Servers) {
    servers.create_stream(CONSUMER, &format!(r#"{{"name":"{CONSUMER}","num_replicas":3}}"#));
    servers.wait(Duration::from_secs(2));
}

/// Fails if an unsupported stream is dropped or started, when what came later does not say why
/// again, or if a snapshot loses what was not understood.
#[test]
fn jetstream_cluster_offline_stream_and_consumer_after_asset_create_or_update() {
    let mut servers = Servers::led(3);
    servers.propose(requiring(Some(HIGH)).encode_assign());
    across_restart(&mut servers, |servers| expect_offline(servers, STREAM, &unsupported(HIGH)));
    assert_eq!(levels(&mut servers).0, HIGH.to_string());

    servers.propose(requiring(Some(HIGHEST)).encode_update());
    across_restart(&mut servers, |servers| expect_offline(servers, STREAM, &unsupported(HIGHEST)));
    assert_eq!(levels(&mut servers).0, HIGHEST.to_string());

    // An offline stream can be removed.
    let removed = servers.api(&format!("STREAM.DELETE.{STREAM}"), "");
    assert_eq!(removed["success"], true, "{removed}");
    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.meta_snapshot(), MetaSnapshot::default());

    create_supported(&mut servers);
    let request = format!(r#"{{"stream_name":"{CONSUMER}","config":{{"name":"consumer"}}}}"#);
    let made = servers.api(&format!("CONSUMER.CREATE.{CONSUMER}.consumer"), &request);
    assert_eq!(made["name"], "consumer", "{made}");
    servers.propose(consumer_requiring(Some(HIGH)).encode_assign());
    across_restart(&mut servers, |servers| {
        expect_consumer_offline(servers, &["consumer"], &unsupported(HIGH))
    });
    let supported = ("consumer".to_string(), "0".to_string());
    let expected = vec![(CONSUMER.to_string(), HIGH.to_string()), supported.clone()];
    assert_eq!(levels(&mut servers), ("0".to_string(), expected));

    servers.propose(consumer_requiring(Some(HIGHEST)).encode_assign_compressed());
    across_restart(&mut servers, |servers| {
        expect_consumer_offline(servers, &["consumer"], &unsupported(HIGHEST))
    });
    let expected = vec![(CONSUMER.to_string(), HIGHEST.to_string()), supported.clone()];
    assert_eq!(levels(&mut servers), ("0".to_string(), expected));

    let removed = servers.api(&format!("CONSUMER.DELETE.{CONSUMER}.{CONSUMER}"), "");
    assert_eq!(removed["success"], true, "{removed}");
    servers.wait(Duration::from_secs(1));
    assert_eq!(levels(&mut servers), ("0".to_string(), vec![supported]));
    // Nothing of it is left that a restart would not start.
    servers.restart();
    servers.await_stream_leader(CONSUMER);
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if a stream that runs goes on after it was changed to what is not understood.
#[test]
fn jetstream_cluster_offline_stream_and_consumer_after_downgrade() {
    let mut servers = Servers::led(3);
    servers.propose(requiring(None).encode_assign());
    expect_online(&mut servers, STREAM);
    assert_eq!(servers.publish(STREAM, "DowngradeStreamTest.a", "kept")["seq"], 1);
    servers.restart();
    expect_online(&mut servers, STREAM);
    assert_eq!(levels(&mut servers).0, "");

    servers.propose(requiring(Some(HIGHEST)).encode_update());
    across_restart(&mut servers, |servers| expect_offline(servers, STREAM, &unsupported(HIGHEST)));
    assert_eq!(levels(&mut servers).0, HIGHEST.to_string());
    assert!((0..3).all(|at| servers.on_disk(at) == ["S-R3F-x"]), "what it held is kept");
    assert_eq!(servers.api(&format!("STREAM.DELETE.{STREAM}"), "")["success"], true);
    servers.wait(Duration::from_secs(1));
    assert_eq!(servers.meta_snapshot(), MetaSnapshot::default());
    assert!((0..3).all(|at| servers.on_disk(at).is_empty()));

    create_supported(&mut servers);
    servers.propose(consumer_requiring(None).encode_assign());
    let runs = |servers: &mut Servers| {
        servers.await_consumer_leader(CONSUMER, CONSUMER);
        let info = servers.api(&format!("CONSUMER.INFO.{CONSUMER}.{CONSUMER}"), "");
        assert_eq!((&info["error"], &info["name"]), (&json!(null), &json!(CONSUMER)));
    };
    across_restart(&mut servers, runs);
    expect_online(&mut servers, CONSUMER);

    servers.propose(consumer_requiring(Some(HIGHEST)).encode_assign());
    across_restart(&mut servers, |servers| {
        expect_consumer_offline(servers, &[], &unsupported(HIGHEST))
    });
    let expected = vec![(CONSUMER.to_string(), HIGHEST.to_string())];
    assert_eq!(levels(&mut servers), ("0".to_string(), expected));
    assert_eq!(servers.complaints, [""; 0]);
}

fn expect_online(servers: &mut Servers, stream: &str) {
    servers.await_stream_leader(stream);
    let info = servers.api(&format!("STREAM.INFO.{stream}"), "");
    assert_eq!((&info["error"], &info["config"]["name"]), (&json!(null), &json!(stream)));
    servers.wait_for("health", Servers::all_healthy);
}

/// Fails if an unsupported stream is opened, or dropped.
#[test]
fn an_unsupported_kind_of_stream_is_kept_offline() {
    let mut servers = Servers::led(3);
    let mut stream = requiring(None);
    stream.config.subjects = vec!["a b".into()];
    servers.propose(stream.encode_assign());
    expect_offline(&mut servers, STREAM, r#"stopped - subjects: "a b" is not a valid subject"#);
    // And one that runs, once it is changed as only a restart could take it up.
    servers.propose(stream.encode_remove());
    let mut stream = requiring(None);
    servers.propose(stream.encode_assign());
    expect_online(&mut servers, STREAM);
    stream.config.first_seq = 7;
    servers.propose(stream.encode_update());
    expect_offline(&mut servers, STREAM, "stopped - first_seq: can not be changed yet");
    servers.restart();
    expect_online(&mut servers, STREAM);
}

/// Fails if its leader proposes what stops each replica that applies it.
#[test]
fn a_stream_that_its_log_could_not_describe_is_kept_offline() {
    let mut servers = Servers::led(3);
    let mut stream = requiring(None);
    stream.config.description = "&".repeat(2 << 20);
    // As it may come, each of these is one byte; as it is proposed, six.
    let assign = stream.encode_assign();
    let assign = std::str::from_utf8(&assign).expect("text").replace("\\u0026", "&");
    servers.propose(assign.into());
    let why = "stopped - the configuration exceeds the 8388608 bytes that limits.json and limits.peer_message allow";
    expect_offline(&mut servers, STREAM, why);
    stream.config.description.truncate(7);
    servers.propose(stream.encode_update());
    servers.restart();
    expect_online(&mut servers, STREAM);
}

/// Fails if a removal erases by the group's name alone.
#[test]
fn a_group_name_assigned_twice_survives_the_removal_of_one_assignment() {
    let mut servers = Servers::led(3);
    servers.propose(requiring(None).encode_assign());
    assert_eq!(servers.publish(STREAM, "DowngradeStreamTest.a", "kept")["seq"], 1);
    servers.propose(requiring(Some(HIGHEST)).encode_update());
    expect_offline(&mut servers, STREAM, &unsupported(HIGHEST));
    let mut other = requiring(None);
    other.config.name = "OTHER".into();
    other.config.subjects = vec!["other".into()];
    servers.propose(other.encode_assign());
    servers.propose(other.encode_remove());
    assert!((0..3).all(|at| servers.on_disk(at) == ["S-R3F-x"]));
}

/// nats-server renames a group when it replaces its servers, and drops members at once when scaling
/// down, without checking which of them hold messages that the others miss.
///
/// Fails if that erases the stream's data, on servers that learn of it by the log or by a snapshot.
#[test]
fn a_stream_whose_servers_are_replaced_at_once_is_kept_offline() {
    let changes: [fn(&mut RaftGroup); 2] =
        [|group| group.name = "S-R3F-y".into(), |group| group.peers.truncate(2)];
    for change in changes {
        let mut servers = Servers::led(3);
        let mut stream = requiring(None);
        servers.propose(stream.encode_assign());
        expect_online(&mut servers, STREAM);
        assert_eq!(servers.publish(STREAM, "DowngradeStreamTest.a", "kept")["seq"], 1);
        let away = servers.meta_follower();
        servers.cut_off(away, true);
        change(&mut stream.group);
        servers.propose(stream.encode_update());
        servers.wait(Duration::from_secs(2));
        servers.snapshot_meta(servers.others(away));
        servers.cut_off(away, false);
        servers.wait(Duration::from_secs(20));
        expect_offline(&mut servers, STREAM, "stopped - its servers can not be replaced at once");
        assert!((0..3).all(|at| servers.on_disk(at) == ["S-R3F-x"]));
    }
}

/// Fails if what the one before had stays on disks forever, since the other is on the same servers.
#[test]
fn a_streams_data_is_erased_when_another_takes_its_name() {
    let mut servers = Servers::led(3);
    let mut stream = requiring(None);
    servers.propose(stream.encode_assign());
    assert_eq!(servers.publish(STREAM, "DowngradeStreamTest.a", "gone")["seq"], 1);
    stream.created = GoTime::from_unix_nanos(1);
    stream.group.name = "S-R3F-y".into();
    servers.propose(stream.encode_assign());
    expect_online(&mut servers, STREAM);
    assert_eq!(servers.publish(STREAM, "DowngradeStreamTest.a", "new")["seq"], 1);
    assert!((0..3).all(|at| servers.on_disk(at) == ["S-R3F-y"]));
}

/// Fails if a server that learns of both from a snapshot takes the new stream for the old one.
#[test]
fn a_stream_that_has_the_name_of_one_that_was_offline_runs_on_all_its_servers() {
    let mut servers = Servers::led(3);
    servers.propose(requiring(Some(HIGHEST)).encode_assign());
    expect_offline(&mut servers, STREAM, &unsupported(HIGHEST));
    let away = servers.meta_follower();
    servers.cut_off(away, true);
    servers.propose(requiring(Some(HIGHEST)).encode_remove());
    let mut stream = requiring(None);
    stream.created = GoTime::from_unix_nanos(1);
    stream.group.name = "S-R3F-y".into();
    servers.propose(stream.encode_assign());
    servers.snapshot_meta(servers.others(away));
    servers.cut_off(away, false);
    servers.wait(Duration::from_secs(20));
    expect_online(&mut servers, STREAM);
    assert!((0..3).all(|at| servers.group(at, STREAM).is_some()));
}

/// Fails if a client can say which level its consumer requires: one that is unsupported takes its stream offline.
#[test]
fn no_client_says_which_level_its_consumer_requires() {
    let mut servers = Servers::led(3);
    create_supported(&mut servers);
    for action in ["", "create"] {
        let config = r#"{"metadata":{"_nats.req.level":"99"}}"#;
        let request =
            format!(r#"{{"stream_name":"{CONSUMER}","config":{config},"action":"{action}"}}"#);
        let made = servers.api(&format!("CONSUMER.CREATE.{CONSUMER}"), &request);
        assert_eq!(made["config"]["metadata"]["_nats.req.level"], "0", "{action:?}: {made}");
        assert_eq!(servers.refused(&format!("STREAM.INFO.{CONSUMER}"), ""), None);
    }
}

/// The disk is intact, and only this start cannot read it.
///
/// Fails if that is taken for corruption: all servers lose the assignments, and none may vote any
/// more.
#[test]
fn a_snapshot_that_is_too_large_for_the_limits_is_no_damage() {
    let mut servers = Servers::led(3);
    let metadata = "x".repeat(100_000);
    let request = format!(r#"{{"name":"S","num_replicas":3,"metadata":{{"m":"{metadata}"}}}}"#);
    servers.create_stream("S", &request);
    assert_eq!(servers.publish("S", "S", "kept")["seq"], 1);
    servers.snapshot_meta(0..3);
    servers.wait(Duration::from_secs(2));
    assert!((0..3).all(|at| servers.has_meta_snapshot(at)));
    let (message, decompressed) = (ByteCount::new(1_000), ByteCount::new(80_000));
    servers.restart_in_vain(&Limits { message, decompressed, ..Limits::default() });
    assert!((0..3).all(|at| servers.on_disk(at).len() == 1), "{:?}", servers.complaints);
    let aside = servers.complaints.iter().find(|response| response.contains("StoodAside"));
    assert!(aside.expect("somebody to say so").contains("80000 allowed"), "{aside:?}");

    servers.restart_within(&Limits::default());
    expect_online(&mut servers, "S");
    assert_eq!(servers.publish("S", "S", "more")["seq"], 2);
}

/// The effect of an unreadable entry is unknown, so later entries may seem to refer to nothing.
///
/// Fails if servers continue after it: they all take the stream for removed, and erase it.
#[test]
fn assignments_of_an_unreadable_entry_are_kept() {
    let mut servers = Servers::led(3);
    let request = |metadata: usize| {
        let metadata = "x".repeat(metadata);
        format!(r#"{{"name":"S","num_replicas":3,"metadata":{{"m":"{metadata}"}}}}"#)
    };
    servers.create_stream("S", &request(20_000));
    assert_eq!(servers.publish("S", "S", "kept")["seq"], 1);
    assert_eq!(servers.refused("STREAM.UPDATE.S", &request(1)), None);
    servers.wait(Duration::from_secs(2));
    servers.restart_in_vain(&Limits { json: ByteCount::new(10_000), ..Limits::default() });
    assert!((0..3).all(|at| servers.on_disk(at).len() == 1), "{:?}", servers.complaints);
    assert!(servers.complaints.iter().any(|response| response.contains("StoodAside")));

    // Once it is readable, nothing is missing.
    servers.restart_within(&Limits::default());
    expect_online(&mut servers, "S");
    assert_eq!(servers.publish("S", "S", "more")["seq"], 2);
}
