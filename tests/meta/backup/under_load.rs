//! A backup is one state of its stream, whatever happens to the stream while it is read.

use super::*;

const KEYS: u64 = 100;

/// Fills a bucket, and begins a backup that reads no further than its first window.
fn begin_slow_backup(servers: &mut Servers, storage: &str) {
    servers.js_create(config(json!({"max_msgs_per_subject": 1, "storage": storage})));
    let mut random = Random::new(1);
    for key in 0..KEYS {
        let value: String = (0..2000).map(|_| format!("{:016x}", random.bits())).collect();
        ok(servers.js_publish(&format!("s.{key}"), &value));
    }
    begin_backup(servers, json!({"chunk_size": 10_000, "window_size": 10_000}));
}

fn overwrite_all(servers: &mut Servers) {
    (0..KEYS).for_each(|key| _ = ok(servers.js_publish(&format!("s.{key}"), "new")));
}

#[test]
fn a_backup_has_the_messages_that_are_overwritten_deleted_or_purged_meanwhile() {
    let changes: [fn(&mut Servers); 3] = [
        overwrite_all,
        |servers| _ = ok(servers.js("STREAM.MSG.DELETE.S", &json!({"seq": KEYS}).to_string())),
        |servers| _ = ok(servers.js("STREAM.PURGE.S", "{}")),
    ];
    for storage in ["file", "memory"] {
        for change in changes {
            let mut servers = Servers::serving(3);
            begin_slow_backup(&mut servers, storage);
            change(&mut servers);
            let (archive, status) = receive(&mut servers, |_| {});
            assert_eq!(status, "NATS/1.0 204");
            assert_eq!(sequences(&archive), Vec::from_iter(1..=KEYS));
        }
    }
}

#[test]
fn without_pins_a_backup_fails_rather_than_lack_a_message() {
    for (is_changed, expected) in [(false, "NATS/1.0 204"), (true, "NATS/1.0 500 the stream lost")]
    {
        let mut servers = Servers::serving(3);
        servers.servers.iter_mut().for_each(|it| it.setup.disk.pins = false);
        servers.restart_as_they_are();
        begin_slow_backup(&mut servers, "file");
        if is_changed {
            overwrite_all(&mut servers);
        }
        let (_, status) = receive(&mut servers, |_| {});
        assert!(status.starts_with(expected), "{status}");
    }
}

/// Publishes a message with an id, and returns its sequence and whether it is a duplicate.
fn publish_with_id(servers: &mut Servers, id: u64) -> (u64, bool) {
    let header = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n");
    let ack = ok(json(&servers.request(&format!("s.{}", id % 3), &header, "x").unwrap()));
    (ack["seq"].as_u64().unwrap(), ack["duplicate"] == true)
}

#[test]
fn a_restored_stream_knows_the_ids_of_the_messages_that_were_removed_before_the_backup() {
    const IDS: u64 = 5000;
    let mut servers = with_stream(json!({}));
    (1..=IDS).for_each(|id| _ = publish_with_id(&mut servers, id));
    for purge in [json!({"seq": 100}), json!({"filter": "s.2"})] {
        ok(servers.js("STREAM.PURGE.S", &purge.to_string()));
    }
    let (config, archive) = backup(&mut servers);
    let state = servers.js("STREAM.INFO.S", "")["state"].take();
    ok(servers.js("STREAM.DELETE.S", ""));
    let restored = ok(restore(&mut servers, &config, &archive));
    for field in ["messages", "first_seq", "last_seq", "num_deleted"] {
        assert_eq!(restored["state"][field], state[field], "{field}");
    }
    servers.restart_as_they_are();
    servers.await_stream_leader("S");
    servers.wait(SECOND);
    (1..=IDS).for_each(|id| assert_eq!(publish_with_id(&mut servers, id), (id, true)));
}
