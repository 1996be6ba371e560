//! The expectation headers of publishers: `jetstream_test.go` and `jetstream_cluster_*_test.go` of
//! nats-server.

use jetwake::wire::{StreamConfig, StreamMessageView};

use super::STORAGES;
use crate::rig::{Pair, Replica, Store, ack, assert_same, config, error};

fn expect(sequence: u64) -> String {
    format!("Nats-Expected-Last-Subject-Sequence: {sequence}")
}

/// Publishes and commits a message. `wrong` is the last sequence in its refusal, if it is refused.
fn check(pair: &mut Pair, subject: &str, fields: &str, wrong: Option<u64>) {
    let next = pair.one.span().2 + 1;
    let refusal = wrong.map(|last| error(400, 10071, &format!("wrong last sequence: {last}")));
    let answer = pair.publish_with(subject, fields, "HELLO").commit();
    assert_eq!(answer, refusal.unwrap_or_else(|| ack(next)), "{subject} {fields}");
}

/// Fails if `expected_stream` or a last sequence is not looked at, or forgotten by a restart.
#[test]
fn jetstream_publish_expect() {
    let mut pair = Pair::plain();
    let fields = "Nats-Expected-Stream: S";
    assert_eq!(pair.publish_with("s.bar", fields, "HELLO").commit(), ack(1));
    let wrong = pair.publish_with("s.bar", "Nats-Expected-Stream: ORDERS", "HELLO").answer();
    assert_eq!(wrong, error(400, 10060, "expected stream does not match"));
    for last in ["10", "0"] {
        let fields = format!("{fields}\r\nNats-Expected-Last-Sequence: {last}");
        check(&mut pair, "s.bar", &fields, Some(1));
    }
    pair.publish_with("s.bar", "Nats-Msg-Id: AAA", "HELLO").commit();
    let fields = "Nats-Msg-Id: ZZZ\r\nNats-Expected-Last-Msg-Id: BBB";
    let wrong = pair.publish_with("s.bar", fields, "HELLO").answer();
    assert_eq!(wrong, error(400, 10070, "wrong last msg ID: AAA"));
    pair.restart_leader();
    let fields =
        "Nats-Msg-Id: BBB\r\nNats-Expected-Last-Sequence: 2\r\nNats-Expected-Last-Msg-Id: AAA";
    assert_eq!(pair.publish_with("s.baz", fields, "HELLO AGAIN").commit(), ack(3));
    pair.assert_same();
}

/// Fails if a purge leaves the last sequence of a subject.
#[test]
fn jetstream_publish_expect_no_msg() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 5, ..config() });
    pair.publish_each("s.22", 1);
    check(&mut pair, "s.33", &expect(0), None);
    check(&mut pair, "s.22", &expect(0), Some(1));
    pair.purge("", 0, 0).commit();
    check(&mut pair, "s.22", &expect(0), None);
    pair.assert_same();
}

/// Fails if the last sequence of the stream is compared.
#[test]
fn jetstream_last_sequence_by_subject() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, max_msgs_per_subject: 1, ..config() });
        for subject in ["s.foo", "s.bar", "s.baz"] {
            pair.publish_each(subject, 1);
        }
        for (subject, sequence, wrong) in [
            ("s.foo", 1, None),
            ("s.foo", 1, Some(4)),
            ("s.bar", 2, None),
            ("s.bar", 5, None),
            ("s.xxx", 5, Some(0)),
        ] {
            check(&mut pair, subject, &expect(sequence), wrong);
        }
        pair.assert_same();
    }
}

/// Fails if the subject that is named is not the one that is looked for.
#[test]
fn jetstream_last_sequence_by_subject_with_subject() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, max_msgs_per_subject: 1, ..config() });
        for subject in ["1.foo", "1.bar", "2.foo", "3.bar", "1.baz", "1.bar", "2.baz"] {
            pair.publish_each(&format!("s.{subject}"), 1);
        }
        for (subject, of, sequence, wrong) in [
            ("s.1.foo", "s.1.*", 0, Some(6)),
            ("s.1.bar", "s.1.*", 0, Some(6)),
            ("s.1.xxx", "s.1.*", 0, Some(6)),
            ("s.1.foo", "s.1.*", 1, Some(6)),
            ("s.2.foo", "s.2.*", 1, Some(7)),
            ("s.2.xxx", "s.2.*", 1, Some(7)),
            ("s.1.bar", "s.1.*", 2, Some(6)),
            ("s.1.bar", "s.1.*", 5, Some(6)),
            ("s.1.bar", "s.1.*", 6, None),
            ("s.1.baz", "s.1.*", 2, Some(8)),
            ("s.1.bar", "s.1.*", 7, Some(8)),
            ("s.1.xxx", "s.1.*", 8, None),
            ("s.2.foo", "s.2.*", 2, Some(7)),
            ("s.2.foo", "s.2.*", 7, None),
            ("s.xxx", "s.*", 0, None),
            ("s.xxx", "s.*.*", 0, Some(10)),
            ("s.3.xxx", "s.3.*", 4, None),
            ("s.3.xyz", "s.3.*", 12, None),
        ] {
            let fields = format!(
                "{}\r\nNats-Expected-Last-Subject-Sequence-Subject: {of}",
                expect(sequence)
            );
            check(&mut pair, subject, &fields, wrong);
        }
        let alone = "Nats-Expected-Last-Subject-Sequence-Subject: s.invalid";
        let id = pair.publish_with("s.invalid", alone, "HELLO").answer();
        let why = "missing sequence for expected last sequence per subject";
        assert_eq!(id, error(400, 10193, why));
        pair.assert_same();
    }
}

/// Many publishers come at once, each behind what the others have in flight. The losers get the conflict error, not 10164.
/// Fails if what is in flight does not count.
#[test]
fn jetstream_last_sequence_by_subject_concurrent() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        for sequence in 0..5 {
            let ids: Vec<_> =
                (0..20).map(|_| pair.publish_with("s.foo", &expect(sequence), "").id).collect();
            pair.commit();
            pair.propose_own();
            let taken = ids.iter().filter(|id| pair.one.answer(**id) == ack(sequence + 1)).count();
            let wrong = error(400, 10071, &format!("wrong last sequence: {}", sequence + 1));
            let refused = ids.iter().filter(|id| pair.one.answer(**id) == wrong).count();
            assert_eq!((taken, refused), (1, 19));
        }
        assert_eq!(
            (pair.two.kept(), pair.two.stream.state().failed),
            ([1, 2, 3, 4, 5].to_vec(), 0)
        );
        pair.assert_same();
    }
}

/// nats-server writes into its maps, and here messages are in flight.
/// Fails if `Leadership::take_off` or its counterpart forgets one of the two counts.
#[test]
fn jetstream_cluster_expected_per_subject_consistency() {
    let wrong = error(400, 10164, "wrong last sequence");
    let mut pair = Pair::plain();
    // Another message expects the subject's last sequence.
    let of = format!("{}\r\nNats-Expected-Last-Subject-Sequence-Subject: s.foo", expect(0));
    pair.publish_with("s.other", &of, "");
    assert_eq!(pair.publish_with("s.foo", &expect(0), "").after_race(), wrong);
    assert_eq!(pair.publish_with("s.foo", &expect(0), "").commit(), ack(2));
    // Another message of the subject is in flight, and expects nothing.
    pair.publish("s.foo", "");
    let conflict = error(400, 10071, "wrong last sequence: 3");
    assert_eq!(pair.publish_with("s.foo", &expect(2), "").after_race(), conflict);
    assert_eq!(pair.publish_with("s.foo", &expect(3), "").commit(), ack(4));
    // Proposals in flight are forgotten with the leadership too.
    pair.publish_with("s.foo", &expect(4), "");
    pair.log.commit();
    pair.log.records.pop();
    pair.one.step_down();
    pair.one.lead();
    assert_eq!(pair.publish_with("s.foo", &expect(4), "").commit(), ack(5));
    pair.assert_same();
}

/// The headers of a key-value client. Fails if the answer names the expected sequence.
#[test]
fn jetstream_cluster_key_value_last_seq_mismatch() {
    let mut pair = Pair::plain();
    for (subject, revision) in [("s.foo", 1), ("s.bar", 2)] {
        assert_eq!(pair.publish_with(subject, &expect(0), "1").commit(), ack(revision));
    }
    check(&mut pair, "s.baz", &expect(1), Some(0));
}

/// A second create is refused before it is proposed, so no replica can store the put twice or never.
/// Fails if a start behind a refusal counts other than those that go on.
#[test]
fn jetstream_cluster_key_value_desync_after_hard_kill() {
    let mut pair = Pair::new(&StreamConfig { max_msgs_per_subject: 1, ..config() });
    assert_eq!(pair.publish_with("s.exists", &expect(0), "1").commit_alone(), ack(1));
    check(&mut pair, "s.exists", &expect(0), Some(1));
    assert_eq!(pair.publish("s.put", "3").commit(), ack(2));
    // Its store lost all of it, or only the last change.
    for changes in [0, 1, 2] {
        let mut killed = Replica::new("n3", Store::default());
        killed.changes_left = Some(changes);
        pair.log.feed(&mut killed);
        let mut killed = killed.restart();
        pair.log.feed(&mut killed);
        assert_same(&pair.one, &killed);
    }
    pair.assert_same();
}

/// Five clients create a key at once, and the winner updates it. Fails if two creates are taken, or
/// what was refused is counted by one replica alone.
#[test]
fn jetstream_cluster_kv_multiple_concurrent_create() {
    let config = StreamConfig { max_msgs_per_subject: 1, max_age: 1_000_000_000, ..config() };
    let mut pair = Pair::new(&config);
    let ids: Vec<_> = (0..5).map(|_| pair.publish_with("s.name", &expect(0), "dlc").id).collect();
    pair.commit();
    let created: Vec<_> = ids.iter().filter(|id| pair.one.answer(**id) == ack(1)).collect();
    assert_eq!(created.len(), 1);
    assert_eq!(pair.publish_with("s.name", &expect(1), "rip").commit(), ack(2));
    pair.two = pair.two.restart();
    assert_eq!(pair.publish("s.name", "ik").commit(), ack(3));
    pair.hand_over();
    pair.one = pair.one.restart();
    let put = pair.publish("s.name", "mh").commit();
    assert_eq!((put, pair.two.stream.state().failed), (ack(4), 0));
    pair.assert_same();
}

/// A leader that had no quorum leads again: what it proposed then, and what it proposes now, follow
/// on each other in the log. nats-server's test uses real elections, and here the records come
/// late. Fails if a leader counts from what is applied, and not from what is in its log.
#[test]
fn jetstream_cluster_consistency_after_leader_change() {
    let mut pair = Pair::plain();
    pair.publish_each("s.foo", 1);
    // Ten without quorum, then the leadership goes, and comes back when they are committed after all.
    pair.publish_many("s.foo", "", 10);
    pair.log.commit();
    pair.one.step_down();
    pair.log.feed(&mut pair.one);
    pair.one.lead();
    pair.publish_many("s.foo", "", 10).commit();
    let mut proposed = Vec::new();
    for (_, entry, _) in &pair.log.records {
        for (_, data) in entry.entries.views() {
            let mut unpacked = Vec::new();
            let view = StreamMessageView::decode(data, &mut unpacked, &pair.one.limits);
            proposed.push(view.expect("a message").sequence.get());
        }
    }
    assert_eq!(proposed, (0..21).collect::<Vec<_>>());
    assert_eq!(pair.publish("s.foo", "").commit(), ack(22));
    pair.hand_over();
    assert_eq!(pair.publish("s.foo", "").commit(), ack(23));
    pair.assert_same();
}

/// Fails if a field is looked for anywhere in the header.
#[test]
fn jetstream_msg_id_header_collision() {
    let mut pair = Pair::plain();
    let fields = [
        "Nats-Msg-Id: 1",
        "Orig-Nats-Msg-Id: 1",
        "Original-Nats-Msg-Id: 1",
        "Original-Nats-Msg-Id: 1\r\nReally-Original-Nats-Msg-Id: 1",
        "X: Nats-Msg-Id:1",
    ];
    for (sequence, fields) in (1..).zip(fields) {
        assert_eq!(pair.publish_with("s.test", fields, "ok").commit(), ack(sequence), "{fields}");
    }
    pair.assert_same();
}

/// Fails if the length of a header is clipped to its sixteen bits.
#[test]
fn jetstream_cluster_large_headers() {
    let mut pair = Pair::plain();
    let value = "0123456789abcdef".repeat(512);
    let fields: Vec<_> = (1..=10).map(|number| format!("LargeHeader-{number}: {value}")).collect();
    let refused = pair.publish_with("s.foo", &fields.join("\r\n"), "Hello Large Headers!").answer();
    let why = "header size exceeds maximum allowed of 64k";
    assert_eq!(refused, error(400, 10097, why));
    assert_eq!(pair.publish_with("s.foo", &fields[..7].join("\r\n"), "Hello").commit(), ack(1));
    pair.assert_same();
}
