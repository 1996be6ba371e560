//! Limits and discard policies: `jetstream_test.go`, `jetstream_cluster_*_test.go`,
//! `filestore_test.go` and `store_test.go` of nats-server.

use jetwake::ids::PeerId;
use jetwake::wire::{DiscardPolicy, StorageType, StreamConfig, StreamMessageView};

use super::STORAGES;
use crate::rig::{Pair, Replica, ack, assert_contains, config, error};

fn full(what: &str) -> String {
    error(503, 10077, &format!("maximum {what} exceeded"))
}

fn one_of_each(storage: StorageType) -> StreamConfig {
    StreamConfig {
        storage,
        discard: DiscardPolicy::New,
        discard_new_per_subject: true,
        max_msgs_per_subject: 1,
        ..config()
    }
}

/// `tests/meta` checks that the configuration needs both limits. Fails if `check_room` does not
/// look at the subject.
#[test]
fn jetstream_cluster_discard_new_and_max_msgs_per_subject() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { max_msgs: 10, ..one_of_each(storage) });
        pair.publish_each("s.foo", 1);
        assert_eq!(pair.publish("s.foo", "").answer(), full("messages per subject"));
        assert_eq!(pair.publish("s.bar", "").commit(), ack(2));
    }
}

/// Fails if a message that the bound refuses is proposed and fails.
#[test]
fn jetstream_cluster_discard_new_per_subject_rejects_without_clfs_bump() {
    let mut pair = Pair::new(&one_of_each(StorageType::File));
    let first = pair.publish("s.foo", "").commit();
    let refused = pair.publish("s.foo", "").answer();
    assert_eq!((first, refused), (ack(1), full("messages per subject")));
    pair.delete(1).commit();
    assert_eq!(pair.publish("s.foo", "").commit(), ack(2));
    assert_eq!((pair.one.stream.state().failed, pair.two.stream.state().failed), (0, 0));
    pair.assert_same();
}

/// Fails if one of the two bounds is looked at alone.
#[test]
fn file_store_max_msgs_and_max_msgs_per_subject() {
    let mut pair = Pair::new(&StreamConfig { max_msgs: 100, ..one_of_each(StorageType::File) });
    for number in 1..=101 {
        let id = pair.publish(&format!("s.{number}"), "value").commit();
        let expected = if number == 101 { full("messages") } else { ack(number) };
        assert_eq!(id, expected);
    }
    for number in 1..=100 {
        let id = pair.publish(&format!("s.{number}"), "value").answer();
        assert_contains(id, r#""err_code":10077"#);
    }
    assert_eq!((pair.two.span(), pair.two.stream.state().deleted_count), ((100, 1, 100), 0));
    pair.assert_same();
}

/// The server's answer in a cluster is the same. Fails if a bound of bytes takes out too much.
#[test]
fn file_store_bytes_limit() {
    let body = "0".repeat(512);
    let mut pair = Pair::plain();
    pair.publish("s.foo", &body).commit_alone();
    let size = pair.one.stream.state().bytes.get();
    let bound = i64::try_from(size * 1024).expect("it fits");
    let mut pair = Pair::new(&StreamConfig { max_bytes: bound, ..config() });
    pair.publish_many("s.foo", &body, 1024).commit();
    assert_eq!(
        (pair.one.span(), pair.one.stream.state().bytes.get()),
        ((1024, 1, 1024), size * 1024)
    );
    pair.publish_many("s.foo", &body, 10).commit();
    assert_eq!(
        (pair.two.span(), pair.two.stream.state().bytes.get()),
        ((1024, 11, 1034), size * 1024)
    );
    pair.assert_same();
}

/// A message as proposed by a foreign leader that ignores the limit.
fn propose_raw(pair: &mut Pair) {
    let message = StreamMessageView {
        subject: b"s.foo",
        sequence: pair.one.stream.state().last,
        timestamp: 5,
        ..StreamMessageView::default()
    };
    pair.push_message(message);
    pair.commit();
}

/// Where a subject replaces its message, nats-server's store has room for it and its leaders of a
/// cluster refuse it, as jetwake's do. Fails if a follower refuses, or takes out, what the leader
/// took.
#[test]
fn store_discard_new() {
    let new = StreamConfig { discard: DiscardPolicy::New, ..config() };
    let each = StreamConfig { max_msgs_per_subject: 1, ..new.clone() };
    let refusing = StreamConfig { discard_new_per_subject: true, ..each.clone() };
    let of_subject = Some("messages per subject");
    for (config, refused) in [
        (StreamConfig { max_msgs: 1, ..new.clone() }, Some("messages")),
        (StreamConfig { max_bytes: 35, ..new }, Some("bytes")),
        (each.clone(), None),
        (refusing.clone(), of_subject),
        (StreamConfig { max_msgs: 1, ..each }, Some("messages")),
        (StreamConfig { max_msgs: 10, ..refusing }, of_subject),
    ] {
        for storage in STORAGES {
            let config = StreamConfig { storage, ..config.clone() };
            let mut pair = Pair::new(&config);
            let others = [PeerId::from_name("n2")].into();
            pair.one.with_stream(|stream, cx| stream.set_members(cx, &others));
            pair.publish("s.foo", "").commit();
            let second = pair.publish("s.foo", "").commit();
            let last = match refused {
                None => 2,
                Some(what) => {
                    assert_eq!(second, full(what), "{config:?}");
                    1
                }
            };
            let first = if config.max_msgs_per_subject == 1 { last } else { 1 };
            assert_eq!(pair.two.span(), (last - first + 1, first, last));
            propose_raw(&mut pair);
            let first = if config.max_msgs_per_subject == 1 { last + 1 } else { 1 };
            assert_eq!(pair.two.span(), (last + 2 - first, first, last + 1), "{config:?}");
            pair.assert_same();
        }
    }
}

/// Fails if either bound of a stream that discards new messages is not looked at.
#[test]
fn jetstream_add_stream_discard_new() {
    for storage in STORAGES {
        let discard = DiscardPolicy::New;
        let config = StreamConfig { storage, discard, max_msgs: 10, max_bytes: 4096, ..config() };
        let mut pair = Pair::new(&config);
        (1..=10).for_each(|number| _ = pair.publish("s.foo", &format!("MSG: {number}")));
        pair.commit();
        assert_eq!(pair.publish("s.foo", "discard me").answer(), full("messages"));
        pair.purge("", 0, 0).commit();
        assert_eq!(pair.publish("s.foo", &"0".repeat(8192)).answer(), full("bytes"));
        assert_eq!(pair.publish("s.foo", &"0".repeat(2048)).commit(), ack(11));
    }
}

/// Fails if `check_size` does not look at the stream's own bound.
#[test]
fn jetstream_add_stream_max_msg_size() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, max_msg_size: 22, ..config() });
        assert_eq!(pair.publish("s.foo", "Hello World!").commit(), ack(1));
        let refused = pair.publish("s.foo", "1234567890ABCDEFGHIJKLMNOPQRSTUVWXYZ").answer();
        let why = "message size exceeds maximum allowed";
        assert_eq!(refused, error(400, 10054, why));
    }
}

/// Fails if a bound of one subject takes out too few, or too many.
#[test]
fn jetstream_message_per_subject_keep_bug() {
    for storage in STORAGES {
        for keep in [10, 1] {
            let config = StreamConfig { storage, max_msgs_per_subject: keep, ..config() };
            let mut pair = Pair::new(&config);
            pair.publish_each("s.TEST", 100);
            let keep = keep.unsigned_abs();
            assert_eq!(pair.two.span(), (keep, 101 - keep, 100));
            pair.assert_same();
        }
    }
}

/// `tests/meta` checks that denials cannot be undone. Fails if a leader proposes what its stream
/// denies.
#[test]
fn jetstream_cluster_append_only() {
    let deny = StreamConfig { deny_delete: true, deny_purge: true, ..config() };
    let mut pair = Pair::new(&StreamConfig { storage: STORAGES[1], ..deny });
    pair.publish_each("s.foo", 10);
    let delete = pair.delete(1).id;
    let purge = pair.purge("", 0, 0).commit();
    let why = r#""err_code":10057,"description":"message delete not permitted""#;
    assert_contains(pair.one.answer(delete), why);
    let why = r#""err_code":10110,"description":"stream purge not permitted""#;
    assert_contains(purge, why);
    assert_eq!(pair.two.span(), (10, 1, 10));
}

/// This test chooses by a fixed rule and not at random, and has no reader. Fails if a rollup takes
/// out messages of other subjects, or leaves some of its own.
#[test]
fn jetstream_cluster_rollups() {
    let config = StreamConfig { max_msgs_per_subject: 10, allow_rollup_hdrs: true, ..config() };
    let mut pair = Pair::new(&config);
    for number in 0..1000 {
        pair.publish(&format!("s.{}.temp", number * 7 % 9 + 1), "xx");
        if number % 50 == 49 {
            pair.commit();
        }
    }
    assert_eq!(pair.two.stream.state().messages, 90);
    let of =
        |replica: &Replica, subject| replica.subjects().iter().filter(|it| *it == subject).count();
    assert_eq!(of(&pair.two, "s.3.temp"), 10);
    pair.publish_with("s.3.temp", "Nats-Rollup: sub", "avg").commit();
    assert_eq!((of(&pair.two, "s.3.temp"), of(&pair.two, "s.4.temp")), (1, 10));
    pair.publish_with("s.3.temp", "Nats-Rollup: all", "avg").commit();
    assert_eq!((of(&pair.two, "s.3.temp"), pair.two.stream.state().messages), (1, 1));
    pair.assert_same();
}

/// There is no consumer of a stream's replica to ask: what waits for one is what the stream has.
/// Fails if a rollup of a subject takes out the message that brings it.
#[test]
fn jetstream_rollup() {
    let mut pair = Pair::new(&StreamConfig { allow_rollup_hdrs: true, ..config() });
    for _ in 0..10 {
        pair.publish_each("s.A", 1);
        pair.publish_each("s.B", 1);
    }
    assert_eq!(pair.two.span().0, 20);
    let rollup = pair.publish_with("s.A", "Nats-Rollup: sub", "").commit();
    assert_eq!((rollup, pair.two.span()), (ack(21), (11, 2, 21)));
    assert_eq!(pair.two.message(21).0, "s.A");
    pair.assert_same();
}
