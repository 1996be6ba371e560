//! Deletes and purges, and what is left of them after a start: `jetstream_cluster_*_test.go`,
//! `jetstream_test.go`, `filestore_test.go`, `memstore_test.go` and `store_test.go` of nats-server.

use jetwake::wire::StreamConfig;

use super::STORAGES;
use crate::rig::{Pair, Replica, Store, ack, assert_contains, assert_same, config};

/// Commits a purge, and returns the number of messages that it removed.
fn purge(pair: &mut Pair, filter: &str, before: u64, keep: u64) -> u64 {
    let answer = pair.purge(filter, before, keep).commit();
    let purged = answer.rsplit_once(r#""purged":"#).expect(&answer).1;
    purged.trim_end_matches('}').parse().expect("a number")
}

fn delete(pair: &mut Pair, sequence: u64) {
    assert_contains(pair.delete(sequence).commit(), r#""success":true"#);
}

/// The number of deleted sequences between the first and the last.
fn deleted(replica: &Replica) -> u64 {
    replica.stream.state().deleted_count
}

/// nats-server's file store distinguishes sequences outside its range from deleted ones; its memory
/// store does not. Fails if a message before the first is looked for as one between the ends.
#[test]
fn jetstream_cluster_delete_msg_eof() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        pair.publish_each("s.foo", 3);
        // Each sequence, and the file store's error if it lies outside the stream's ends.
        let (before, after) = (Err(Some("no message found")), Err(Some("stream store EOF")));
        let cases =
            [(0, before), (2, Ok(())), (2, Err(None)), (1, Ok(())), (1, before), (4, after)];
        for (sequence, outcome) in cases.into_iter().chain([(3, Ok(())), (3, before), (4, after)]) {
            let expected = match outcome {
                Ok(()) => r#""success":true"#.into(),
                Err(Some(why)) if storage == STORAGES[0] => {
                    format!(r#""code":500,"err_code":10057,"description":"{why}""#)
                }
                Err(_) => format!(
                    r#""code":400,"err_code":10043,"description":"sequence {sequence} not found""#
                ),
            };
            assert_contains(pair.delete(sequence).commit(), &expected);
        }
        pair.assert_same();
    }
}

/// Fails if a delete does not reach the store, or its mark.
#[test]
fn jetstream_cluster_delete_msg_and_restart() {
    let mut pair = Pair::plain();
    pair.publish_each("s.TEST", 10);
    delete(&mut pair, 1);
    pair.restart();
    assert_eq!((pair.one.span(), pair.two.span()), ((9, 2, 10), (9, 2, 10)));
    pair.two.lead();
    assert_eq!(pair.publish("s.TEST", "").commit(), ack(11));
    pair.assert_same();
}

/// Fails if a purge does not reach the store, or is done again by a start.
#[test]
fn jetstream_cluster_purge_replay_after_restart() {
    let mut pair = Pair::plain();
    pair.publish_each("s.TEST", 10);
    purge(&mut pair, "", 0, 0);
    pair.publish_each("s.TEST", 10);
    pair.restart();
    pair.log.feed(&mut pair.one);
    pair.log.feed(&mut pair.two);
    assert_eq!((pair.one.span(), pair.two.span()), ((10, 11, 20), (10, 11, 20)));
    // And one that has nothing but the log.
    let mut third = Replica::new("n3", Store::default());
    pair.log.feed(&mut third);
    assert_same(&third, &pair.one);
    pair.assert_same();
}

/// Fails if a purge with a subject, or with what it keeps, is done otherwise by a start.
#[test]
fn jetstream_cluster_purge_ex_replay_after_restart() {
    let mut pair = Pair::plain();
    let send = |pair: &mut Pair, subjects: &[u64]| {
        subjects
            .iter()
            .for_each(|subject| _ = pair.publish(&format!("s.{subject}"), "OK").commit());
    };
    send(&mut pair, &[0, 1, 2]);
    for (filter, keep, subjects, span) in [
        ("s.0", 0, &[][..], (2, 2, 3)),
        ("", 0, &[1, 2], (2, 4, 5)),
        ("", 1, &[1, 2, 3, 1], (5, 5, 9)),
        ("s.1", 1, &[1, 2, 3], (7, 5, 12)),
    ] {
        // The leader takes a snapshot, purges, dies, returns and leads again.
        pair.one.snapshot();
        purge(&mut pair, filter, 0, keep);
        send(&mut pair, subjects);
        pair.hand_over();
        pair.one = pair.one.restart();
        pair.log.feed(&mut pair.one);
        pair.hand_over();
        pair.assert_same();
        assert_eq!(pair.one.span(), span);
    }
}

/// There is no reader here: the kept messages are checked. Fails if the bound of a purge counts
/// itself.
#[test]
fn jetstream_cluster_purge_by_sequence() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, max_msgs_per_subject: 5, ..config() });
        pair.publish_each("s.app.username", 20);
        pair.publish_each("s.app.password", 20);
        let of_each = [16, 17, 18, 19, 20, 36, 37, 38, 39, 40];
        assert_eq!(pair.two.kept(), of_each);
        assert_eq!(purge(&mut pair, "s.app.username", 18, 0), 2);
        assert_eq!(pair.two.kept(), of_each[2..]);
        pair.assert_same();
    }
}

/// Fails if a purge up to a sequence leaves sequences that count as deleted.
#[test]
fn jetstream_purge_ex_seq_simple() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        pair.publish_many("s.test", "x", 1000).commit();
        assert_eq!(purge(&mut pair, "", 900, 0), 899);
        assert_eq!((pair.two.span(), deleted(&pair.two)), ((101, 900, 1000), 0));
        assert_same(&pair.one.restart(), &pair.two);
    }
}

/// Fails if the first sequence is that of the purge, where a gap is.
#[test]
fn jetstream_purge_ex_seq_in_interior_delete_gap() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        pair.publish("s.start", "x");
        pair.publish_many("s.mid", "x", 1000);
        pair.publish("s.end", "x").commit();
        assert_eq!(purge(&mut pair, "s.mid", 0, 0), 1000);
        assert_eq!((pair.two.span(), deleted(&pair.two)), ((2, 1, 1002), 1000));
        assert_eq!(purge(&mut pair, "", 900, 0), 1);
        assert_eq!((pair.two.span(), deleted(&pair.two)), ((1, 1002, 1002), 0));
        assert_same(&pair.one.restart(), &pair.two);
    }
}

/// The account's usage is what the stream holds. Fails if a purge of a subject keeps its bytes.
#[test]
fn jetstream_purge_ex_and_accounting() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        for _ in 0..100 {
            pair.publish("s.foo", "accounting");
            pair.publish("s.bar", "accounting");
        }
        pair.commit();
        let before = pair.two.stream.state().bytes.get();
        assert_eq!(purge(&mut pair, "s.foo", 0, 0), 100);
        assert_eq!(pair.two.stream.state().bytes.get(), before / 2);
        pair.assert_same();
    }
}

/// Its blocks and files have no counterpart here. Fails if the ends of an empty stream are lost by
/// a start.
#[test]
fn file_store_purge() {
    let mut pair = Pair::plain();
    for round in 1..=2 {
        pair.publish_many("s.foo", "x", 1024).commit();
        assert_eq!(pair.two.stream.state().messages, 1024);
        assert_eq!(purge(&mut pair, "", 0, 0), 1024);
        let empty = (0, round * 1024 + 1, round * 1024);
        assert_eq!((pair.two.span(), pair.two.stream.state().bytes.get()), (empty, 0));
        pair.two = pair.two.restart();
        assert_eq!(pair.two.span(), empty);
    }
    pair.assert_same();
}

/// Fails if a purge beyond the end does not move the first sequence.
#[test]
fn file_store_compact() {
    let mut pair = Pair::plain();
    pair.publish_each("s.foo", 10);
    assert_eq!(purge(&mut pair, "", 6, 0), 5);
    assert_eq!(pair.two.span(), (5, 6, 10));
    assert_eq!(purge(&mut pair, "", 100, 0), 5);
    assert_eq!(pair.two.span(), (0, 100, 99));
    assert_eq!(pair.two.restart().span(), (0, 100, 99));
}

/// Fails if the messages that a subject keeps are counted over all subjects.
#[test]
fn file_store_purge_ex_keep_one_bug() {
    let mut pair = Pair::plain();
    let fill = "X".repeat(128);
    for (subject, body) in [("s.A", "META"), ("s.B", &*fill), ("s.A", "META"), ("s.B", &*fill)] {
        pair.publish(subject, body);
    }
    pair.commit();
    assert_eq!(purge(&mut pair, "s.A", 0, 1), 1);
    assert_eq!((pair.two.kept(), pair.two.message(3).0), ([2, 3, 4].to_vec(), "s.A".into()));
    pair.assert_same();
}

/// The index is not a file here: each start makes it from the messages and the store's mark. A
/// bound of one is none for nats-server, and below it is nothing for jetwake: all of a subject goes
/// without a bound. Fails if a start takes what a purge left for what was never there.
#[test]
fn file_store_purge_ex_with_subject() {
    let mut pair = Pair::plain();
    pair.publish("s.0", "x");
    pair.publish_many("s.1", "x", 200);
    pair.publish("s.2", "xxxxxx").commit();
    let before = pair.two.store.clone();
    assert_eq!(purge(&mut pair, "s.1", 1, 0), 0, "nothing is below one");
    assert_eq!(purge(&mut pair, "s.1", 0, 0), 200);
    assert_eq!((pair.two.span(), deleted(&pair.two)), ((2, 1, 202), 200));
    let again = pair.two.restart();
    assert_same(&again, &pair.one);
    // A crash lost the purge, and the log has it.
    let mut crashed = Replica::new("n3", before);
    pair.log.feed(&mut crashed);
    assert_same(&crashed, &pair.one);
}

/// Fails if deletes at the front leave the first sequence where it was, after a start too.
#[test]
fn file_store_remove_partial_recovery() {
    let mut pair = Pair::plain();
    pair.publish_each("s.foo", 100);
    for sequence in 1..=50 {
        delete(&mut pair, sequence);
    }
    let state = pair.two.stream.state();
    assert_eq!((pair.two.span(), deleted(&pair.two)), ((50, 51, 100), 0));
    assert_eq!(pair.two.restart().stream.state(), state);
}

/// jetwake reports the number of deleted messages, and lists them in snapshots. Fails if the front
/// does not move past what is gone already.
#[test]
fn file_store_stream_state_deleted() {
    let mut pair = Pair::plain();
    pair.publish_each("s.foo", 10);
    assert_eq!(deleted(&pair.two), 0);
    for sequence in [2, 4, 6, 8] {
        delete(&mut pair, sequence);
    }
    assert_eq!((deleted(&pair.two), pair.two.kept()), (4, [1, 3, 5, 7, 9, 10].to_vec()));
    delete(&mut pair, 1);
    delete(&mut pair, 3);
    assert_eq!((deleted(&pair.two), pair.two.span()), (2, (4, 5, 10)));
    purge(&mut pair, "", 0, 0);
    assert_eq!((deleted(&pair.two), pair.two.span()), (0, (0, 11, 10)));
    assert_same(&pair.one.restart(), &pair.two);
}

/// Fails if an emptied stream begins at its last message.
#[test]
fn mem_store_delete_all_first_sequence_check() {
    let mut pair = Pair::new(&StreamConfig { storage: STORAGES[1], ..config() });
    pair.publish_each("s.foo", 10);
    for sequence in 1..=10 {
        delete(&mut pair, sequence);
    }
    assert_eq!(pair.two.span(), (0, 11, 10));
    pair.assert_same();
}

/// Fails if a purge counts what was gone, or begins at a sequence that is.
#[test]
fn mem_store_purge_ex_with_deleted_msgs() {
    let mut pair = Pair::new(&StreamConfig { storage: STORAGES[1], ..config() });
    pair.publish_each("s.foo", 10);
    delete(&mut pair, 2);
    delete(&mut pair, 9);
    assert_eq!(purge(&mut pair, "", 9, 0), 7);
    assert_eq!(pair.two.span(), (1, 10, 10));
    pair.assert_same();
}
