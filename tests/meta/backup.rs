//! Backup and restore.

mod under_load;

use bytes::{Bytes, BytesMut};
use jetwake::event::{ClientEvent, ClientMessage};
use jetwake::ids::{ByteCount, Sequence};
use jetwake::internals::Random;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{
    BackupEntry, BackupReader, BackupWriter, ConsumerConfig, ConsumerState, StreamInfoState,
    s2_stream,
};
use serde_json::{Value, json};

use crate::rig::nats::json;
use crate::rig::{Servers, ok};

const SECOND: Duration = Duration::from_secs(1);

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("it is text")
}

/// The configuration of the stream `S`, with further fields.
fn config(more: Value) -> Value {
    let mut config = json!({"name": "S", "subjects": ["s.>"], "num_replicas": 3});
    more.as_object().into_iter().flatten().for_each(|(key, value)| config[key] = value.clone());
    config
}

fn with_stream(more: Value) -> Servers {
    let mut servers = Servers::serving(3);
    servers.js_create(config(more));
    servers
}

/// Pulls up to `batch` messages, and returns their ack subjects.
fn pull(servers: &mut Servers, consumer: &str, batch: usize) -> Vec<String> {
    servers.listen("_PULL", "");
    let (subject, request) = (
        format!("$JS.API.CONSUMER.MSG.NEXT.S.{consumer}"),
        json!({"batch": batch, "no_wait": true}),
    );
    assert_eq!(servers.client_send(&subject, "_PULL", "", &request.to_string()), 1);
    let deliveries = servers.received("_PULL").into_iter().filter(|one| !one.reply.is_empty());
    deliveries.map(|delivery| text(&delivery.reply).into()).collect()
}

/// Requests a backup with further options, and returns the response.
fn begin_backup(servers: &mut Servers, request: Value) -> Value {
    begin_backup_of(servers, "S", request)
}

fn begin_backup_of(servers: &mut Servers, stream: &str, mut request: Value) -> Value {
    request["deliver_subject"] = "_BACKUP".into();
    servers.unlisten("_BACKUP", "");
    let response = servers.js(&format!("STREAM.SNAPSHOT.{stream}"), &request.to_string());
    servers.listen("_BACKUP", "");
    response
}

/// Acknowledges chunks until the backup ends, and returns the archive and the final status.
fn receive(servers: &mut Servers, mut between: impl FnMut(&mut Servers)) -> (Vec<u8>, String) {
    let mut archive = Vec::new();
    for _ in 0..10_000 {
        for chunk in servers.received("_BACKUP") {
            if chunk.payload.is_empty() {
                return (archive, text(&chunk.header).trim().into());
            }
            archive.extend_from_slice(&chunk.payload);
            servers.client_send(text(&chunk.reply), "", "", "");
        }
        between(servers);
        servers.wait(Duration::from_millis(10));
    }
    panic!("the backup does not end");
}

/// Returns the stream's configuration and archive.
fn backup(servers: &mut Servers) -> (Value, Vec<u8>) {
    backup_of(servers, "S")
}

fn backup_of(servers: &mut Servers, stream: &str) -> (Value, Vec<u8>) {
    let mut response = begin_backup_of(servers, stream, json!({}));
    assert_eq!(response["error"], Value::Null);
    let (archive, status) = receive(servers, |_| {});
    assert_eq!(status, "NATS/1.0 204");
    (response["config"].take(), archive)
}

fn entries(archive: &[u8]) -> Vec<BackupEntry> {
    let mut reader = BackupReader::default();
    reader.push(archive);
    let next = || reader.next_entry(&Limits::default()).expect("the archive is valid");
    let mut entries: Vec<_> = std::iter::from_fn(next).collect();
    // The consumers are in the order in which their leaders responded.
    let name = |entry: &BackupEntry| match entry {
        BackupEntry::Consumer(config, _) => Some(config.name.clone()),
        _ => None,
    };
    entries
        .chunk_by_mut(|a, b| name(a).and(name(b)).is_some())
        .for_each(|run| run.sort_by_key(name));
    reader.finish().expect("the archive is complete");
    entries
}

const NAMED: (&str, &[u8]) = ("meta.inf", br#"{"name":"S"}"#);

/// The start of a backup from before nats-server 2.15, with these files.
fn tar(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut plain = Vec::new();
    for (name, contents) in files {
        let header = format!("{name:\0<124}{:011o}{:\0<122}ustar", contents.len(), "");
        for part in [header.as_bytes(), contents] {
            plain.extend(part);
            plain.resize(plain.len().next_multiple_of(512), 0);
        }
    }
    let mut compressed = BytesMut::new();
    s2_stream::encode_stream(&plain, &mut compressed);
    compressed.into()
}

fn sequences(archive: &[u8]) -> Vec<u64> {
    let sequence = |entry| match entry {
        BackupEntry::Message { sequence, .. } => Some(Sequence::get(sequence)),
        _ => None,
    };
    entries(archive).into_iter().filter_map(sequence).collect()
}

/// Requests a restore, and returns the subject for its chunks.
fn begin_restore(servers: &mut Servers, config: &Value) -> String {
    let call = format!("STREAM.RESTORE.{}", config["name"].as_str().unwrap_or("S"));
    let response = ok(servers.js(&call, &json!({"config": config, "state": {}}).to_string()));
    response["deliver_subject"].as_str().expect("a subject").into()
}

/// Sends a chunk, and returns the response: null for an acknowledgement, `None` after a timeout.
fn send(servers: &mut Servers, subject: &str, chunk: &[u8]) -> Option<Value> {
    servers.listen("_CHUNK", "");
    let (subject, payload) = (Bytes::from(subject.to_owned()), Bytes::copy_from_slice(chunk));
    let message = ClientMessage { subject, reply: "_CHUNK".into(), payload, header: Bytes::new() };
    for at in 0..servers.count() {
        servers.client_event(at, ClientEvent::Message(message.clone()));
    }
    (0..4000).find_map(|_| {
        servers.wait(Duration::from_millis(10));
        let response = servers.received("_CHUNK").pop()?;
        Some(if response.payload.is_empty() { Value::Null } else { json(&response) })
    })
}

/// Sends an archive and the end, and returns the first response that is no acknowledgement.
fn upload(servers: &mut Servers, subject: &str, archive: &[u8]) -> Option<Value> {
    let chunks = archive.chunks(64 << 10).chain([&[][..]]);
    chunks.map(|chunk| send(servers, subject, chunk)).find(|one| *one != Some(Value::Null))?
}

fn restore(servers: &mut Servers, config: &Value, archive: &[u8]) -> Value {
    let subject = begin_restore(servers, config);
    upload(servers, &subject, archive).expect("a response")
}

/// An archive with the consumer `C`, and messages of incompressible bytes at the even sequences.
fn archive(messages: u64, bytes: usize) -> Vec<u8> {
    archive_with(json!({"durable_name": "C"}), json!({}), (messages, bytes))
}

fn archive_with(config: Value, state: Value, (messages, bytes): (u64, usize)) -> Vec<u8> {
    let (mut writer, mut random) = (BackupWriter::default(), Random::new(1));
    let config = ConsumerConfig::decode(&config.to_string().into(), &Limits::default());
    let config = ConsumerConfig { name: "C".into(), ..config.expect("a configuration") };
    writer.consumer(&config, &serde_json::from_value::<ConsumerState>(state).expect("a state"), 0);
    let (last_seq, total) = (2 * messages + 1, messages * bytes as u64);
    let state =
        StreamInfoState { first_seq: 2, last_seq, messages, bytes: total, ..Default::default() };
    writer.begin(&state, 0);
    for number in 1..=messages {
        let payload: Vec<u8> = (0..bytes / 8).flat_map(|_| random.bits().to_le_bytes()).collect();
        writer.message(Sequence::new(2 * number), number as i64, [b"s.a", b"", &payload]);
    }
    writer.end();
    writer.take(usize::MAX).into()
}

fn assert_absent(servers: &mut Servers) {
    assert_eq!(servers.js("STREAM.INFO.S", "")["error"]["err_code"], 10059);
    servers.wait(SECOND);
    for at in 0..servers.count() {
        assert_eq!((servers.assigned(at, "S"), servers.on_disk(at)), (None, Vec::new()));
    }
}

#[test]
fn a_restored_stream_has_the_sequences_times_gaps_and_consumers_of_the_original() {
    // Storing a message again would transform it again, or fail its expectation.
    let transform = json!({"src": "s.>", "dest": "s.t.>"});
    let mut origin = with_stream(json!({"subject_transform": transform, "first_seq": 100}));
    for number in 0..10_i32 {
        let mut header = format!("NATS/1.0\r\nNats-Msg-Id: {number}\r\n");
        if number > 0 {
            header += &format!("Nats-Expected-Last-Msg-Id: {}\r\n", number - 1);
        }
        origin
            .request("s.a", &(header + "\r\n"), &"x".repeat(1 << (2 * number)))
            .expect("a stream");
        origin.wait(SECOND);
    }
    for sequence in [100, 105, 106, 109] {
        ok(origin.js("STREAM.MSG.DELETE.S", &json!({"seq": sequence}).to_string()));
    }
    origin.js_consumer("S", "C", json!({}));
    let ephemeral = json!({"ack_policy": "explicit", "deliver_policy": "new", "inactive_threshold": 1_u64 << 40});
    ok(origin
        .js("CONSUMER.CREATE.S.E", &json!({"stream_name": "S", "config": ephemeral}).to_string()));
    let acks = pull(&mut origin, "C", 4);
    for (delivery, ack) in [(0, "+ACK"), (2, "+ACK"), (3, "-NAK")] {
        origin.client_send(&acks[delivery], "", "", ack);
    }
    assert_eq!(pull(&mut origin, "C", 1).len(), 1);
    let (config, archive) = backup(&mut origin);
    assert_eq!(sequences(&archive), [101, 102, 103, 104, 107, 108]);

    let mut copy = Servers::serving(3);
    copy.wait(origin.now.since(copy.now));
    let response = restore(&mut copy, &config, &archive);
    let mut info = origin.js("STREAM.INFO.S", "");
    // The time of a deleted last message is lost.
    info["state"]["last_ts"] = response["state"]["last_ts"].clone();
    assert_eq!((&response["config"], &response["state"]), (&info["config"], &info["state"]));
    assert_eq!(pull(&mut copy, "E", 1), [""; 0], "the consumer serves at once");
    copy.restart_as_they_are();
    copy.wait(10 * SECOND);
    assert_eq!(entries(&backup(&mut copy).1)[1..], entries(&archive)[1..]);
    for sequence in 100..110 {
        let get = |servers: &mut Servers| {
            servers.js("STREAM.MSG.GET.S", &format!(r#"{{"seq":{sequence}}}"#))
        };
        assert_eq!(get(&mut copy), get(&mut origin));
    }
    let duplicate =
        copy.request("s.a", "NATS/1.0\r\nNats-Msg-Id: 8\r\n\r\n", "").expect("a stream");
    assert_eq!(json(&duplicate), json!({"stream": "S", "seq": 108, "duplicate": true}));
    assert_eq!(copy.js_publish("s.a", "new")["seq"], 110);
    copy.wait(30 * SECOND);
    // The number of deliveries, the stream sequence and the consumer sequence.
    let position = |ack: String| ack.split('.').skip(4).take(3).collect::<Vec<_>>().join(" ");
    let rest: Vec<_> = pull(&mut copy, "C", 9).into_iter().map(position).collect();
    assert_eq!(rest, ["2 102 6", "3 104 7", "1 107 8", "1 108 9", "1 110 10"]);
    assert_eq!(copy.complaints, [""; 0]);
}

#[test]
fn each_kind_of_stream_is_restored_with_its_messages() {
    let hour = 3_600_000_000_000_i64;
    for (more, expected) in [
        (json!({"sealed": true}), 3),
        (json!({"storage": "memory", "num_replicas": 1}), 3),
        (json!({"retention": "interest"}), 3),
        (json!({"retention": "workqueue"}), 3),
        (json!({"max_msgs": 2}), 2),
        (json!({"max_age": hour}), 0),
        // The marker follows the restored messages.
        (json!({"max_age": hour, "subject_delete_marker_ttl": hour}), 1),
    ] {
        let mut servers = Servers::serving(3);
        let consumer = json!({"durable_name": "C", "ack_policy": "explicit"});
        let archive = archive_with(consumer, json!({}), (3, 200_000));
        let response = restore(&mut servers, &config(more.clone()), &archive);
        assert_eq!(response["config"]["sealed"], more["sealed"] == true, "{response}");
        servers.wait(2 * SECOND);
        let state = servers.js("STREAM.INFO.S", "")["state"].take();
        assert_eq!((&state["messages"], &state["consumer_count"]), (&json!(expected), &json!(1)));
        assert_eq!(state["last_seq"], if expected == 1 { 8 } else { 7 }, "{more}");
    }
    for first_seq in [0, 50] {
        let (config, archive) = backup(&mut with_stream(json!({"first_seq": first_seq})));
        let mut servers = Servers::serving(3);
        assert_eq!(restore(&mut servers, &config, &archive)["state"]["first_seq"], first_seq);
        assert_eq!(servers.js_publish("s.a", "")["seq"], first_seq.max(1));
    }
}

#[test]
fn a_restored_mirror_or_source_resumes_and_republishes_only_new_messages() {
    let republish = json!({"src": ">", "dest": "copied.>"});
    for (field, origin) in [("mirror", json!({"name": "O"})), ("sources", json!([{"name": "O"}]))] {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "O", "num_replicas": 3}));
        let copy = config(json!({"subjects": [], field: origin, "republish": republish}));
        servers.js_create(copy);
        servers.js_publish("O", "one");
        servers.js_publish("O", "two");
        servers.wait(2 * SECOND);
        let (config, archive) = backup(&mut servers);
        assert_eq!(sequences(&archive), [1, 2]);
        ok(servers.js("STREAM.DELETE.S", "{}"));
        servers.js_publish("O", "three");
        servers.listen("copied.>", "");
        assert_eq!(restore(&mut servers, &config, &archive)["error"], Value::Null);
        servers.wait(2 * SECOND);
        assert_eq!(sequences(&backup(&mut servers).1), [1, 2, 3], "{field}");
        let copied: Vec<_> =
            servers.received("copied.>").into_iter().map(|it| it.payload).collect();
        assert_eq!(copied, ["three"], "{field}");
    }
}

#[test]
fn a_backup_without_positions_repeats_no_copy_and_skips_no_job_of_a_work_queue() {
    // The origin's retention, whether the backup is one of nats-server, and the copies after the restore.
    for (retention, is_foreign, copies) in
        [("limits", true, 1), ("workqueue", true, 2), ("limits", false, 2)]
    {
        let mut servers = with_stream(json!({"retention": retention}));
        servers.js_create(json!({"name": "COPY", "num_replicas": 3}));
        servers.js_publish("s.a", "old");
        servers.wait(SECOND);
        // As if the stream had copied that message, and removed the copy.
        servers.js_publish("COPY", "old");
        ok(servers.js("STREAM.PURGE.COPY", "{}"));
        let state = ok(servers.js("STREAM.INFO.COPY", ""))["state"].take();
        let (mut config, archive) = backup_of(&mut servers, "COPY");
        ok(servers.js("STREAM.DELETE.COPY", "{}"));
        config["sources"] = json!([{"name": "S"}]);
        if !is_foreign {
            config["metadata"]["_jetwake.restore.positions"] = json!("");
        }
        servers.wait(SECOND);
        servers.js_publish("s.a", "new");
        let request = json!({"config": config, "state": state}).to_string();
        let begun = ok(servers.js("STREAM.RESTORE.COPY", &request));
        ok(upload(&mut servers, begun["deliver_subject"].as_str().unwrap(), &archive).unwrap());
        servers.wait(5 * SECOND);
        let info = ok(servers.js("STREAM.INFO.COPY", ""));
        assert_eq!(info["state"]["messages"], copies, "{retention} {is_foreign}: {info}");
    }
}

#[test]
fn a_source_copies_exactly_the_new_messages_of_a_restored_origin() {
    // Whether the copy is restored too, and how often the origin is.
    for (restores_copy, restores) in [(true, 1), (false, 1), (false, 2)] {
        let mut servers = with_stream(json!({}));
        servers.js_create(json!({"name": "COPY", "num_replicas": 3, "sources": [{"name": "S"}]}));
        servers.js_publish("s.a", "one");
        let first = backup(&mut servers);
        let mut saved = first.clone();
        servers.js_publish("s.a", "after the backup");
        servers.wait(2 * SECOND);
        let copy = backup_of(&mut servers, "COPY");
        if restores_copy {
            ok(servers.js("STREAM.DELETE.COPY", "{}"));
        }
        for _ in 0..restores {
            ok(servers.js("STREAM.DELETE.S", "{}"));
            ok(restore(&mut servers, &saved.0, &saved.1));
            ok(servers.js("STREAM.UPDATE.S", &config(json!({})).to_string()));
            saved = backup(&mut servers);
        }
        assert_eq!(servers.js_publish("s.a", "new")["seq"], 2);
        if restores_copy {
            ok(restore(&mut servers, &copy.0, &copy.1));
        }
        servers.wait(5 * SECOND);
        // The copy now has a position in the restored origin, which another restore replaces.
        ok(servers.js("STREAM.DELETE.S", "{}"));
        let subject = begin_restore(&mut servers, &first.0);
        // The source asks the origin while that is still empty.
        servers.wait(3 * SECOND);
        ok(upload(&mut servers, &subject, &first.1).expect("a response"));
        servers.js_publish("s.a", "newer");
        servers.wait(5 * SECOND);
        let payload = |entry| match entry {
            BackupEntry::Message { parts: [.., payload], .. } => Some(payload),
            _ => None,
        };
        let copied = entries(&backup_of(&mut servers, "COPY").1).into_iter().filter_map(payload);
        assert_eq!(
            Vec::from_iter(copied),
            ["one", "after the backup", "new", "newer"],
            "{restores_copy}"
        );
    }
}

#[test]
fn more_consumers_than_one_window_are_restored_and_expire_only_afterwards() {
    let mut writer = BackupWriter::default();
    for number in 0..70 {
        let config = ConsumerConfig { name: format!("C{number}"), ..Default::default() };
        writer.consumer(&config, &ConsumerState::default(), 0);
    }
    writer.begin(&StreamInfoState::default(), 0);
    writer.end();
    let mut servers = Servers::serving(3);
    let subject = begin_restore(&mut servers, &config(json!({})));
    for chunk in writer.take(usize::MAX).chunks(1 << 20).chain([&[0xfe, 0, 0, 0][..]; 2]) {
        assert_eq!(send(&mut servers, &subject, chunk), Some(Value::Null));
        servers.wait(4 * SECOND);
    }
    assert_eq!(
        upload(&mut servers, &subject, &[]).expect("a response")["state"]["consumer_count"],
        70
    );
    assert_eq!(entries(&backup(&mut servers).1).len(), 72);
    servers.wait(10 * SECOND);
    assert_eq!(servers.js("CONSUMER.NAMES.S", "")["total"], 0);
}

#[test]
fn a_backup_follows_the_window_of_its_client_while_publishing_goes_on() {
    let mut servers = Servers::serving(3);
    restore(&mut servers, &config(json!({})), &archive(200, 40_000));
    let request = json!({"chunk_size": 100_000, "window_size": 300_000, "no_consumers": true});
    assert_eq!(begin_backup(&mut servers, request.clone())["state"]["last_seq"], 401);
    servers.wait(6 * SECOND);
    let sizes =
        |chunk: &ClientMessage| format!("{}{}", chunk.payload.len(), text(&chunk.header).trim());
    let received: Vec<_> = servers.received("_BACKUP").iter().map(sizes).collect();
    assert_eq!(received, ["100000", "100000", "100000", "0NATS/1.0 408 No Flow Response"]);

    begin_backup(&mut servers, request.clone());
    ok(servers.js("STREAM.MSG.DELETE.S", &json!({"seq": 400}).to_string()));
    let (archive, _) = receive(&mut servers, |servers| drop(servers.js_publish("s.a", "later")));
    assert_eq!(sequences(&archive), (1..=200).map(|number| 2 * number).collect::<Vec<_>>());
    assert_eq!(entries(&archive).len(), 202, "there is no consumer");

    begin_backup(&mut servers, request.clone());
    servers.set_max_payload(50_000);
    assert!(receive(&mut servers, |_| {}).1.starts_with("NATS/1.0 500 the connection"));
    begin_backup(&mut servers, request);
    ok(servers.js("STREAM.DELETE.S", "{}"));
    assert!(receive(&mut servers, |_| {}).1.starts_with("NATS/1.0 500 the stream was deleted"));
}

#[test]
fn invalid_requests_are_refused() {
    let mut servers = with_stream(json!({}));
    for (subject, request, code) in [
        ("SNAPSHOT.S", json!({}), 10003),
        ("SNAPSHOT.S", json!({"deliver_subject": "a.*"}), 10015),
        ("SNAPSHOT.S", json!({"deliver_subject": "$JS.API.STREAM.DELETE.S"}), 10015),
        ("SNAPSHOT.T", json!({"deliver_subject": "a"}), 10059),
        ("RESTORE.T", json!({}), 10003),
        ("RESTORE.T", json!({"config": {"name": "U"}}), 10056),
        ("RESTORE.T", json!({"config": {"subjects": ["s.a"]}}), 10065),
        ("RESTORE.S", json!({"config": config(json!({}))}), 10130),
        ("RESTORE.S", json!({"config": {}, "state": {}}), 10130),
    ] {
        let response = servers.js(&format!("STREAM.{subject}"), &request.to_string());
        assert_eq!(response["error"]["err_code"], code, "{subject} {request}");
    }
    // A stream that a client could mark would be removed as an abandoned restore.
    servers.js_configure("UPDATE", &config(json!({"metadata": {"_jetwake.restore": "x"}})));
    servers.wait(10 * SECOND);
    servers.js_consumer("S", "C", json!({"num_replicas": 1}));
    let host = servers.consumer_leader("S", "C").expect("a leader");
    servers.stop(host);
    servers.wait(20 * SECOND);
    let error = begin_backup(&mut servers, json!({}))["error"].take();
    assert_eq!(error["description"], r#"snapshot failed: consumer "C" has no leader"#);
    assert_eq!(begin_backup(&mut servers, json!({"no_consumers": true}))["error"], Value::Null);
}

#[test]
fn a_faulty_backup_is_refused_with_its_place_and_leaves_no_stream() {
    let good = archive(20, 40_000);
    let compress = |contents: &[u8]| {
        let mut stream = BytesMut::new();
        s2_stream::encode_stream(contents, &mut stream);
        stream.to_vec()
    };
    let plain = s2_stream::decode_stream(&good.clone().into(), u64::MAX).expect("a stream");
    let after = |at: usize| {
        at + 4 + u32::from_le_bytes([good[at + 1], good[at + 2], good[at + 3], 0]) as usize
    };
    let (second, third) = (after(10), after(after(10)));
    let mut flipped = good.clone();
    flipped[second + 1000] ^= 1;
    let consumer = |config, state| archive_with(config, state, (1, 8));
    let cases = [
        (Vec::new(), "truncated, at byte 0 of the backup (before the first entry)".into()),
        (
            good[..second].into(),
            format!("truncated, at byte {second} of the backup (after message 12)"),
        ),
        (good[..second + 9].into(), format!("within the chunk that starts at byte {second}")),
        (compress(&plain[..plain.len() - 5]), "(after message 40)".into()),
        (
            flipped,
            format!("checksum does not match, at byte {second} of the backup (after message 12)"),
        ),
        (
            [&good[..second], &good[third..]].concat(),
            format!("at byte {second} of the backup (after message 14)"),
        ),
        ([&good[..], &good[..]].concat(), "unexpected data".into()),
        (b"plain text".into(), "expected the identifier of an S2 stream, at byte 0".into()),
        (compress(b"meta.inf\0\0"), "expected NATSARC1 or a tar archive".into()),
        (tar(&[("msgs/1.blk", b"")]), "expected meta.inf first".into()),
        (tar(&[NAMED]), "truncated, at byte".into()),
        (
            tar(&[NAMED, ("msgs/1.blk", &[40; 60])]),
            r#"is corrupt, at byte 10 of the backup (at the file "msgs/1.blk")"#.into(),
        ),
        (tar(&[NAMED, ("msgs/1.idx", b"")]), "a nats-server before 2.10".into()),
        (tar(&[NAMED, ("errors.txt", b"no\nblock")]), r#"reports "no\nblock""#.into()),
        (archive(1, 1 << 21), "2097152 bytes exceeds the 1048576 of limits.message".into()),
        (
            consumer(json!({"num_replicas": 5}), json!({})),
            r#"consumer "C": consumer config replica"#.into(),
        ),
        (
            consumer(json!({}), json!({"ack_floor": {"stream_seq": 1}})),
            "ack floor 1 exceeds".into(),
        ),
    ];
    let mut servers = Servers::serving(3);
    for (archive, expected) in cases {
        let expected: String = expected;
        let error = restore(&mut servers, &config(json!({})), &archive)["error"].take();
        assert_eq!(error["err_code"], 10062, "{expected}");
        assert!(error["description"].as_str().unwrap().contains(&expected), "{expected}: {error}");
        assert_absent(&mut servers);
    }
    servers.restart_within(&Limits { stored_bytes: ByteCount::new(700_000), ..Limits::default() });
    assert_eq!(restore(&mut servers, &config(json!({})), &good)["error"]["err_code"], 10047);
    assert_absent(&mut servers);
}

#[test]
fn an_incomplete_stream_is_hidden_and_removed_whichever_server_crashes() {
    let archive = archive(20, 40_000);
    for victim in ["client", "leader", "only replica", "all"] {
        let config = config(json!({"num_replicas": if victim == "only replica" { 1 } else { 3 }}));
        let mut servers = Servers::serving(3);
        let subject = begin_restore(&mut servers, &config);
        assert_eq!(send(&mut servers, &subject, &archive[..600_000]), Some(Value::Null));
        servers.wait(SECOND);
        let leader = servers.stream_leader("S").expect("a leader");
        assert!(servers.stored(leader, "S") > Some(0));
        assert_eq!(servers.js("STREAM.NAMES", "")["total"], 0);
        assert_eq!(servers.client_send("s.a", "", "", ""), 0);
        assert_eq!(servers.client_send("$JS.API.CONSUMER.MSG.NEXT.S.C", "_PULL", "", ""), 0);
        for (subject, request, code) in [
            ("STREAM.INFO.S", json!({}), 10059),
            ("CONSUMER.INFO.S.C", json!({}), 10059),
            ("STREAM.CREATE.S", config.clone(), 10058),
            ("STREAM.RESTORE.S", json!({"config": config}), 10130),
        ] {
            assert_eq!(servers.js(subject, &request.to_string())["error"]["err_code"], code);
        }
        assert_eq!(servers.refused("STREAM.UPDATE.S", &config.to_string()), Some(10059));
        match victim {
            "client" => {}
            "all" => servers.restart(),
            _ => servers.stop(leader),
        }
        servers.wait(20 * SECOND);
        if matches!(victim, "leader" | "only replica") {
            assert_eq!(servers.assigned((leader + 1) % 3, "S"), None, "{victim}");
            servers.start(leader);
            servers.wait(5 * SECOND);
        }
        assert_absent(&mut servers);
        assert_eq!(restore(&mut servers, &config, &archive)["state"]["messages"], 20, "{victim}");
    }
}

#[test]
fn a_restore_outlasts_a_slow_first_election() {
    let mut servers = Servers::serving(3);
    servers.write_times.extend((0..3).map(|at| (at, SECOND * 5 / 2)));
    let subject = begin_restore(&mut servers, &config(json!({})));
    servers.write_times.clear();
    let response = upload(&mut servers, &subject, &archive(3, 8)).expect("a response");
    assert_eq!(ok(response)["state"]["messages"], 3);
}

#[test]
fn a_restore_is_not_acknowledged_without_a_quorum() {
    let archive = archive(20, 40_000);
    for (pause, why) in
        [(0, "the stream's leader changed"), (6, "the client sent no chunk for five seconds")]
    {
        let mut servers = Servers::serving(3);
        let subject = begin_restore(&mut servers, &config(json!({})));
        send(&mut servers, &subject, &archive[..600_000]);
        servers.wait(SECOND);
        let leader = servers.stream_leader("S").expect("a leader");
        servers.cut_off(leader, true);
        send(&mut servers, &subject, &archive[600_000..]);
        servers.wait(pause * SECOND);
        let response = send(&mut servers, &subject, &[]).expect("a response");
        assert_eq!(response["error"]["description"], format!("restore failed: {why}"));
        servers.cut_off(leader, false);
        servers.wait(20 * SECOND);
        assert_absent(&mut servers);
    }
}

#[test]
fn a_node_that_dies_at_any_point_leaves_the_whole_stream_or_none() {
    let consumer = json!({"durable_name": "C", "ack_policy": "explicit"});
    let at = json!({"consumer_seq": 1, "stream_seq": 2});
    let archive = archive_with(consumer, json!({"delivered": at, "ack_floor": at}), (3, 8));
    let mut outcomes = [0; 2];
    for commands in (0..120).step_by(7) {
        let mut servers = Servers::serving(3);
        let subject = begin_restore(&mut servers, &config(json!({})));
        let victim = (servers.stream_leader("S").expect("a leader") + commands % 2) % 3;
        servers.dies = Some((victim, commands));
        let response = upload(&mut servers, &subject, &archive).unwrap_or_default();
        servers.dies = None;
        servers.restart_as_they_are();
        servers.wait(15 * SECOND);
        let exists = servers.assigned(0, "S").is_some();
        outcomes[usize::from(exists)] += 1;
        if exists {
            assert_eq!(response["error"], Value::Null, "{commands}");
            assert_eq!(sequences(&backup(&mut servers).1), [2, 4, 6], "{commands}");
            assert_eq!(servers.js("CONSUMER.INFO.S.C", "")["ack_floor"]["stream_seq"], 2);
        } else {
            assert_eq!(response["state"], Value::Null, "{commands}");
            assert_absent(&mut servers);
        }
    }
    assert!(outcomes.iter().all(|count| *count > 0), "{outcomes:?}");
}

#[test]
fn a_restore_does_not_apply_the_rollups_that_an_archive_only_stored() {
    let mut servers = with_stream(json!({"sources": [{"name": "O"}]}));
    servers.js_create(json!({"name": "O", "allow_rollup_hdrs": true}));
    servers.js_publish("s.a", "x");
    servers.request("O", "NATS/1.0\r\nNats-Rollup: all\r\n\r\n", "");
    servers.wait(3 * SECOND);
    let (config, archive) = backup(&mut servers);
    servers.js("STREAM.DELETE.S", "");
    assert_eq!(restore(&mut servers, &config, &archive)["error"], Value::Null);
    assert_eq!(sequences(&backup(&mut servers).1), [1, 2]);
}

#[test]
fn a_restore_checks_dead_letter_subjects_against_the_users_rules() {
    let consumer = json!({"durable_name": "C", "ack_policy": "explicit", "metadata": {"jetwake.dead_letter": "v.a"}});
    let payload = Bytes::from(archive_with(consumer, json!({}), (1, 8)));
    for (rules, is_denied) in [("Deny: x v.>", true), ("Allow: x", true), ("Allow: x v.*", false)] {
        let mut servers = Servers::serving(1);
        let subject = begin_restore(&mut servers, &config(json!({"num_replicas": 1}))).into();
        let header = format!("NATS/1.0\r\nJetwake-{rules}\r\n\r\n").into();
        servers.listen("_CHUNK", "");
        let chunk =
            ClientMessage { subject, reply: "_CHUNK".into(), header, payload: payload.clone() };
        servers.client_event(0, ClientEvent::Message(chunk));
        servers.wait(SECOND);
        assert_eq!(
            text(&servers.received("_CHUNK")[0].payload).contains("Permissions"),
            is_denied,
            "{rules}"
        );
    }
}

#[test]
fn endless_padding_is_refused() {
    let mut reader = BackupReader::default();
    reader.push(b"\xff\x06\0\0S2sTwO");
    for _ in 0..9 {
        reader.push(b"\xfe\0\0\x10");
        reader.push(&vec![0; 1 << 20]);
    }
    let error = reader.next_entry(&Default::default()).expect_err("it has no data");
    assert!(error.fault.contains("size limit"), "{error}");
}

#[test]
fn a_restored_schedule_does_not_repeat_a_job_that_was_done() {
    let mut servers = with_stream(json!({"retention": "workqueue", "allow_msg_schedules": true}));
    servers.js_consumer("S", "C", json!({"filter_subject": "s.job"}));
    let header = "NATS/1.0\r\nNats-Schedule: @every 100s\r\nNats-Schedule-Target: s.job\r\n\r\n";
    servers.request("s.daily", header, "x");
    servers.wait(SECOND * 110);
    let [ack] = &pull(&mut servers, "C", 9)[..] else { panic!("expected one job") };
    servers.client_send(ack, "", "", "");
    servers.wait(SECOND * 2);
    let (config, archive) = backup(&mut servers);
    ok(servers.js("STREAM.DELETE.S", ""));
    ok(restore(&mut servers, &config, &archive));
    let jobs = [20, 80].map(|seconds| {
        servers.wait(SECOND * seconds);
        pull(&mut servers, "C", 9).len()
    });
    assert_eq!(jobs, [0, 1]);
}

#[test]
fn a_backup_carries_more_ended_schedules_than_its_metadata_holds() {
    const COUNT: u64 = 11_000;
    let mut servers = with_stream(json!({"allow_msg_schedules": true, "allow_msg_ttl": true}));
    for fields in ["Nats-Schedule: @every 100s\r\nNats-Schedule-Target: s.job", "Nats-TTL: 1s"] {
        for number in 0..COUNT {
            let header = format!("NATS/1.0\r\n{fields}\r\n\r\n");
            ok(json(&servers.request(&format!("s.{number}"), &header, "x").expect("a response")));
        }
    }
    servers.wait(SECOND * 5);
    let (config, archive) = backup(&mut servers);
    ok(servers.js("STREAM.DELETE.S", ""));
    ok(restore(&mut servers, &config, &archive));
    for _ in 0..3 {
        servers.wait(SECOND * 110);
        assert_eq!(servers.js("STREAM.INFO.S", "")["state"]["messages"], COUNT);
        servers.restart();
        servers.await_stream_leader("S");
    }
}

#[test]
fn a_note_before_the_state_is_refused() {
    let (mut archive, note) = (BytesMut::new(), b"jetwake-ids");
    s2_stream::encode_stream(b"NATSARC1", &mut archive);
    let mut compressed = BytesMut::new();
    s2_stream::encode_stream(note, &mut compressed);
    // The chunk after the identifier has the note's checksum. Only its type differs from a note's.
    compressed[10] = 0xca;
    archive.extend_from_slice(&compressed[10..]);
    let mut reader = BackupReader::default();
    reader.push(&archive);
    let error = reader.next_entry(&Limits::default()).expect_err("the state is missing");
    assert!(error.fault.contains("state.json"), "{error}");
}
