//! Replicas that miss compacted messages: `jetstream_cluster_*_test.go` of nats-server.

use bytes::Bytes;
use jetwake::ids::Sequence;
use jetwake::internals::stream::Notice;
use jetwake::time::Duration;
use jetwake::wire::{DeleteRange, Op, StreamConfig, StreamMessageView};

use crate::catchup::{message, request_of};
use crate::defects::served;
use crate::rig::{Pair, Replica, Sent, Store, ack, config};

/// The total that a replica sends while another catches up from it.
fn caught_up(pair: &mut Pair) -> Vec<Bytes> {
    let mut sent = Vec::new();
    pair.install_snapshot();
    while let Some(request) = pair.two.sent.pop_front() {
        pair.one.receive(&request);
        while let Some(next) = pair.one.sent.pop_front() {
            sent.push(next.payload.clone());
            pair.two.receive(&next);
        }
    }
    assert_eq!(pair.two.notices.pop(), Some(Notice::CaughtUp), "{:?}", pair.two.reports);
    sent
}

/// For a deleted message, nats-server sends a skip, and jetwake a range if the requester supports
/// that. Fails if deleted messages are silently omitted.
#[test]
fn jetstream_cluster_catchup_load_next_msg_too_many_deletes() {
    for end_is_gone in [false, true] {
        let mut pair = Pair::plain();
        for number in 0..100 {
            let subject = if number == 0 || number == 99 { "s.foo" } else { "s.bar" };
            pair.publish(subject, "");
        }
        pair.commit();
        pair.purge("s.bar", 0, 0);
        if end_is_gone {
            pair.delete(100);
        }
        pair.commit();
        let sent = served(&mut pair.one, 5, 5);
        assert_eq!((sent.len(), sent.last()), (2, Some(&Bytes::new())));
        let gone = match Op::of(&sent[0]).expect("not empty") {
            Op::DeleteRange => {
                let range = DeleteRange::decode(&sent[0], &pair.one.limits).expect("a range");
                (range.first.get(), range.count)
            }
            _ => {
                let mut unpacked = Vec::new();
                let view = StreamMessageView::decode(&sent[0], &mut unpacked, &pair.one.limits);
                let view = view.expect("a message");
                assert!(view.subject.is_empty() && view.timestamp == 0);
                (view.sequence.get(), 1)
            }
        };
        assert_eq!(gone, (5, 1));
    }
}

/// A follower is away, the leader compacts its log, and all is purged while the follower comes
/// back. Fails if the purge is applied to the follower's missing messages, or not at all.
#[test]
fn jetstream_cluster_stream_snapshot_catchup_with_purge() {
    let mut pair = Pair::plain();
    (0..10).for_each(|_| _ = pair.publish("s.foo", "x").commit_alone());
    pair.install_snapshot();
    pair.purge("", 0, 0).commit_alone();
    pair.carry();
    pair.log.feed(&mut pair.two);
    assert_eq!(pair.two.span(), (0, 11, 10));
    pair.assert_same();
    pair.hand_over();
    assert_eq!(pair.publish("s.foo", "").commit(), ack(11));
}

/// The logs of both and the state of one are gone; here the one that has its store makes a snapshot of it.
/// Fails if a replica with nothing takes a hole for messages that were deleted.
#[test]
fn jetstream_cluster_stream_catchup_no_state() {
    let mut pair = Pair::plain();
    pair.publish_each("s.created", 100);
    pair.two = Replica::new("n2", Store::default());
    let sent = caught_up(&mut pair);
    assert_eq!(sent.len(), 101, "every message, and the end");
    pair.assert_same();
    let next = pair.publish("s.created", "ZZZ").commit();
    assert_eq!((next, pair.two.span()), (ack(101), (101, 1, 101)));
}

/// Fails if a message of no bytes is taken for one that is gone.
#[test]
fn jetstream_cluster_stream_catchup_interior_nil_msgs() {
    let mut pair = Pair::plain();
    for number in 1..=500 {
        pair.publish("s.foo", if number % 100 == 0 { "" } else { "SNAP" });
    }
    pair.commit_alone();
    assert_eq!(pair.one.span(), (500, 1, 500));
    caught_up(&mut pair);
    assert_eq!(pair.two.span(), (500, 1, 500));
    pair.assert_same();
}

/// Between jetwake servers, the final state also lists the removals. Fails if purged messages are
/// sent one by one.
#[test]
fn jetstream_cluster_snapshot_before_purge_and_catchup() {
    let mut pair = Pair::plain();
    let thousand = |pair: &mut Pair| {
        pair.publish_many("s.foo", "SNAP", 1000).commit_alone();
    };
    thousand(&mut pair);
    pair.log.feed(&mut pair.two);
    thousand(&mut pair);
    let (index, state) = pair.one.snapshot();
    pair.purge("", 0, 0).commit_alone();
    thousand(&mut pair);
    pair.two.install(index, &state);
    pair.serve();
    let sent: Vec<_> = pair.one.sent.drain(..).collect();
    assert_eq!(sent.len(), 2, "a range, and the end");
    let range = DeleteRange::decode(&sent[0].payload, &pair.one.limits).expect("a range");
    assert_eq!((range.first.get(), range.count), (1001, 1000));
    sent.iter().for_each(|sent| pair.two.receive(sent));
    assert_eq!(pair.two.notices, [Notice::CaughtUp], "with the second it has all");
    pair.log.feed(&mut pair.two);
    assert_eq!(pair.two.span(), (1000, 2001, 3000));
    pair.assert_same();
}

/// Fails if sequences that never were are sent as deleted.
#[test]
fn jetstream_cluster_stream_reset_with_large_first_seq() {
    let mut pair = Pair::plain();
    pair.purge("", 1_000_000, 0).commit_alone();
    pair.one = pair.one.restart();
    assert_eq!(pair.one.stream.state().first.get(), 1_000_000);
    pair.one.lead();
    pair.publish_many("s.foo", "SNAP", 500).commit_alone();
    assert_eq!(pair.one.span(), (500, 1_000_000, 1_000_499));
    let sent = caught_up(&mut pair);
    assert_eq!(sent.len(), 501, "the messages and the end");
    pair.assert_same();
}

/// Fails if TTLs received in a catchup are ignored.
#[test]
fn jetstream_cluster_message_ttl_catchup() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: true, ..config() });
    for _ in 0..10 {
        pair.publish_with("s.bar", "Nats-TTL: 60s", "");
    }
    pair.commit_alone();
    caught_up(&mut pair);
    assert_eq!(pair.two.span(), (10, 1, 10));
    // Any leader knows when they expire.
    pair.one.step_down();
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, None));
    pair.two.lead();
    assert!(pair.two.stream.deadline().is_some());
    pair.pass(Duration::from_secs(61));
    pair.commit();
    assert_eq!(pair.two.span(), (0, 11, 10));
    pair.assert_same();
}

/// nats-server's follower was reset; here there is no leader, twenty times in a row, and its
/// messages stay. Fails if an unserved catchup empties the store.
#[test]
fn jetstream_cluster_desync_after_error_during_catchup() {
    let mut pair = Pair::plain();
    pair.publish_each("s.foo", 10);
    (0..10).for_each(|_| _ = pair.publish("s.foo", "x").commit_alone());
    let (index, state) = pair.install_snapshot();
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, None));
    for _ in 0..20 {
        pair.two.sent.clear();
        if pair.two.stream.deadline().is_some() {
            pair.two.wait();
        }
    }
    assert_eq!(pair.two.span(), (10, 1, 10), "nothing is given up");
    // It cannot lead with what it has.
    pair.two.lead();
    assert!(matches!(&*pair.two.notices, [Notice::StepDown(_)]), "{:?}", pair.two.notices);
    pair.two.notices.clear();
    pair.two.install(index, &state);
    pair.two.sent.clear();
    for _ in 0..20 {
        if pair.two.sent.is_empty() && pair.two.stream.deadline().is_some() {
            pair.two.wait();
        }
    }
    pair.carry();
    pair.assert_same();
}

/// nats-server's store records which messages were loaded, and here none is sent after the error.
/// Fails if an error does not end a catchup, or a follower says nothing of a wrong sequence.
#[test]
fn jetstream_cluster_leader_aborts_catchup_on_follower_error() {
    let mut pair = Pair::plain();
    pair.publish_many("s.foo", &"0".repeat(1024), 100).commit_alone();
    pair.one.limits.stream_catchup_messages = 10;
    pair.one.limits.read_messages = 5;
    pair.install_snapshot();
    let request = request_of(&mut pair.two);
    pair.one.receive(&request);
    let asks = pair.one.sent.iter().find(|sent| sent.reply.is_some()).expect("one asks").clone();
    let loaded = pair.one.sent.len();
    assert!(loaded <= 11, "{loaded} at once");
    pair.one.sent.clear();
    let (subject, payload) = (asks.reply.expect("it asks"), "simulate error".into());
    let from = pair.two.me;
    pair.one.receive(&Sent { from, to: pair.one.me, subject, reply: None, payload });
    assert!(pair.one.sent.is_empty() && !pair.one.stream.catchup_peers().any());
    assert_eq!((pair.one.budget.total(), pair.one.stream.deadline()), (0, None));
    assert!(
        pair.one.reports.iter().any(|why| why.contains("simulate error")),
        "{:?}",
        pair.one.reports
    );
    // And the other way round: a follower that is sent a message with a wrong sequence.
    let wrong = StreamMessageView {
        subject: b"s.foo",
        payload: b"fail",
        sequence: Sequence::new(102),
        timestamp: 5,
        ..StreamMessageView::default()
    };
    pair.two.receive(&message(&request, wrong.to_bytes().expect("short")));
    let told = pair.two.sent.pop_front().expect("the server is told");
    assert!(!told.payload.is_empty() && pair.two.stream.is_catching_up());
}
