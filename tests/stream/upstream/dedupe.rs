//! Message ids that are stored once: `jetstream_test.go`, `jetstream_cluster_*_test.go` of nats-server.

use jetwake::time::Duration;
use jetwake::wire::{StreamConfig, StreamMessageView};

use crate::rig::{Pair, Replica, Request, ack, assert_contains, config, duplicate, error};

impl Pair {
    fn send(&mut self, id: &str) -> Request<'_> {
        self.publish_with("s.foo", &format!("Nats-Msg-Id: {id}"), "Hello DeDupe!")
    }
}

/// A window cannot be changed while a stream runs here, so each is a stream of its own.
/// Fails if a window is not that of the configuration, or a purge or a restart forgets ids.
#[test]
fn jetstream_publish_de_dupe() {
    let mut pair = Pair::plain();
    let ids = ["AA", "BB", "CC", "ZZ"];
    for (sequence, id) in (1..).zip(ids) {
        assert_eq!(pair.send(id).commit(), ack(sequence));
    }
    for (sequence, id) in [(1, "AA"), (2, "BB"), (4, "ZZ")] {
        assert_eq!(pair.send(id).answer(), duplicate(sequence));
    }
    assert_eq!(pair.one.span(), (4, 1, 4));
    pair.restart_leader();
    for (sequence, id) in (1..).zip(ids) {
        assert_eq!(pair.send(id).answer(), duplicate(sequence));
    }
    pair.purge("", 0, 0).commit();
    let again = pair.send("AA").answer();
    assert_eq!((again, pair.two.span()), (duplicate(1), (0, 5, 4)));

    let short = StreamConfig { duplicate_window: 100_000_000, ..config() };
    let mut pair = Pair::new(&short);
    for sequence in 1..=3 {
        assert_eq!(pair.send("AAA").commit(), ack(sequence));
        pair.one.now = pair.one.now + Duration::from_millis(200);
    }
    pair.assert_same();
}

/// Fails if the second of two ids is taken for the first.
#[test]
fn jetstream_cluster_msg_id_duplicate_bug() {
    let mut pair = Pair::plain();
    for (id, answer) in [("1", ack(1)), ("1", duplicate(1)), ("2", ack(2))] {
        assert_eq!(pair.send(id).commit(), answer);
    }
}

/// Every third message both replicas start again, and the other leads.
/// Fails if a follower does not keep ids, or a restart forgets them.
#[test]
fn jetstream_cluster_pub_ack_sequence_dupe() {
    let window = StreamConfig { duplicate_window: 60_000_000_000, ..config() };
    let mut pair = Pair::new(&window);
    for sequence in 1..10 {
        if sequence % 3 == 0 {
            (pair.one, pair.two) = (pair.two.restart(), pair.one.restart());
            pair.one.lead();
        }
        let id = format!("id {sequence}");
        let first = pair.send(&id).commit();
        let second = pair.send(&id).answer();
        assert_eq!(first, ack(sequence));
        assert_eq!(second, duplicate(sequence));
    }
    pair.assert_same();
}

/// Fails if an id in flight is answered as one that is stored.
#[test]
fn jetstream_cluster_pub_ack_sequence_dupe_async() {
    let mut pair = Pair::plain();
    for sequence in 1..10 {
        let id = format!("id {sequence}");
        let first = pair.send(&id).id;
        let second = pair.send(&id).answer();
        let conflict = error(409, 10158, "duplicate message id is in process");
        assert_eq!(second, conflict);
        pair.commit();
        let retried = pair.send(&id).answer();
        assert_eq!(pair.one.answer(first), ack(sequence));
        assert_eq!(retried, duplicate(sequence));
    }
}

/// nats-server writes into its map, and here the proposal never reaches a quorum.
/// Fails if `leadership_lost` keeps ids in flight, or drops the others.
#[test]
fn jetstream_cluster_pub_ack_sequence_dupe_reset_after_leader_change() {
    let mut pair = Pair::plain();
    pair.send("genuine").commit();
    pair.send("msgId");
    assert_contains(pair.send("msgId").answer(), "10158");
    pair.log.commit();
    pair.log.records.pop();
    pair.hand_over();
    pair.hand_over();
    let taken = pair.send("msgId").id;
    let known = pair.send("genuine").commit();
    assert_eq!((pair.one.answer(taken), known), (ack(2), duplicate(1)));
    pair.assert_same();
}

/// Fails if ids that come by a catchup are not kept.
#[test]
fn jetstream_cluster_duplicate_msg_ids_on_catchup_and_leader_takeover() {
    let mut pair = Pair::plain();
    (0..10).for_each(|id| _ = pair.send(&id.to_string()));
    pair.commit_alone();
    assert_eq!(pair.send("8").answer(), duplicate(9));
    pair.install_snapshot();
    pair.carry();
    pair.hand_over();
    assert_eq!(pair.send("8").answer(), duplicate(9));
    pair.assert_same();
}

/// Each message is sent twice, over changes of the leader, a replica that lost all it had, and one that
/// was away.
/// Fails if a duplicate is proposed and counted.
#[test]
fn jetstream_cluster_stream_fail_tracking() {
    let mut pair = Pair::plain();
    let mut sent = 0;
    let mut batch = |pair: &mut Pair, commit: fn(&mut Pair)| {
        for _ in 0..5 {
            for _ in 0..2 {
                pair.send(&format!("ID:{sent}"));
                commit(pair);
            }
            sent += 1;
        }
    };
    batch(&mut pair, Pair::commit);
    pair.hand_over();
    batch(&mut pair, Pair::commit);
    // The first replica loses its store, and is away for a while.
    pair.one = Replica::empty("n1", &config());
    batch(&mut pair, Pair::commit_alone);
    pair.log.feed(&mut pair.one);
    batch(&mut pair, Pair::commit);
    pair.hand_over();
    batch(&mut pair, Pair::commit);
    assert_eq!((pair.one.span(), pair.one.stream.state().failed), ((25, 1, 25), 0));
    for sequence in 1..=25 {
        let header = pair.one.header(sequence);
        assert!(header.contains(&format!("Nats-Msg-Id: ID:{}\r\n", sequence - 1)), "{header}");
    }
    pair.assert_same();
}

/// A leader that is a nats-server proposes a message whatever id it expects before it: all refuse it when
/// they apply it.
fn refuse_one(pair: &mut Pair) {
    let state = pair.one.stream.state();
    let message = StreamMessageView {
        subject: b"s.foo",
        header: b"NATS/1.0\r\nNats-Expected-Last-Msg-Id: none\r\n\r\n",
        sequence: state.last.plus(state.failed),
        timestamp: pair.one.now.as_timestamp(),
        ..StreamMessageView::default()
    };
    pair.push_message(message);
    pair.commit_alone();
}

/// Fails if a catchup from a snapshot counts what failed otherwise than the log.
#[test]
fn jetstream_cluster_stream_fail_tracking_snapshots() {
    let mut pair = Pair::plain();
    for number in 0..200 {
        for _ in 0..2 {
            pair.send(&format!("ID:{number}"));
        }
        pair.commit_alone();
        if number % 20 == 19 {
            refuse_one(&mut pair);
        }
        if number < 100 {
            pair.log.feed(&mut pair.two);
        }
    }
    let failed = |replica: &Replica| replica.stream.state().failed;
    assert_eq!((failed(&pair.one), failed(&pair.two)), (10, 5));
    pair.install_snapshot();
    pair.carry();
    assert_eq!((failed(&pair.one), failed(&pair.two)), (10, 10));
    pair.hand_over();
    assert_eq!(pair.send("ID:200").commit(), ack(201));
    for sequence in 1..=201 {
        let header = pair.two.header(sequence);
        assert!(header.contains(&format!("Nats-Msg-Id: ID:{}\r\n", sequence - 1)), "{header}");
    }
    pair.assert_same();
}
