//! Messages that live only so long: `jetstream_test.go` and `jetstream_cluster_4_test.go` of nats-server.

use jetwake::time::Duration;
use jetwake::wire::StreamConfig;

use super::STORAGES;
use crate::rig::{Pair, ack, config, error};

const SECOND: i64 = 1_000_000_000;

fn timed() -> StreamConfig {
    StreamConfig { allow_msg_ttl: true, ..config() }
}

/// Fails if `Lifetimes::added` ignores the header.
#[test]
fn jetstream_message_ttl() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..timed() });
        (0..10).for_each(|_| _ = pair.publish_ttl("1s"));
        pair.commit();
        assert_eq!((pair.one.span(), pair.two.span()), ((10, 1, 10), (10, 1, 10)));
        pair.run_for_ms(2000);
        assert_eq!((pair.one.span(), pair.two.span()), ((0, 11, 10), (0, 11, 10)));
        pair.assert_same();
    }
}

/// jetwake has no TTL file that could be lost: a restart always reads them from the messages, which
/// is nats-server's `TestJetStreamMessageTTLRecovered` too. Fails if `Contents::add` reads the
/// header only of applied messages.
#[test]
fn jetstream_message_ttl_restart() {
    let mut pair = Pair::new(&timed());
    (0..10).for_each(|_| _ = pair.publish_ttl("1s"));
    pair.commit();
    assert_eq!(pair.one.span(), (10, 1, 10));
    pair.restart();
    assert_eq!((pair.one.span(), pair.two.span()), ((10, 1, 10), (10, 1, 10)));
    pair.one.lead();
    pair.run_for_ms(2000);
    assert_eq!((pair.one.span(), pair.two.span()), ((0, 11, 10), (0, 11, 10)));
    pair.assert_same();
}

/// Fails if less than a second is taken for none.
#[test]
fn jetstream_message_ttl_invalid() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..timed() });
        for ttl in ["500ms", "something"] {
            let refused = pair.publish_ttl(ttl).answer();
            assert_eq!(refused, error(400, 10165, "invalid per-message TTL"));
        }
    }
}

/// Fails if `Lifetimes::ended` purges past a message that never ends.
#[test]
fn jetstream_message_ttl_never_expire() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, max_age: SECOND, ..timed() });
        pair.publish_ttl("never");
        pair.publish_many("s.a", "", 10).commit();
        assert_eq!(pair.two.span(), (11, 1, 11));
        pair.run_for_ms(2000);
        assert_eq!((pair.one.span(), pair.two.span()), ((1, 1, 11), (1, 1, 11)));
        pair.assert_same();
    }
}

/// Fails if `check_plain` asks for nothing.
#[test]
fn jetstream_message_ttl_disabled() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..config() });
        let refused = pair.publish_ttl("1s").answer();
        assert_eq!(refused, error(400, 10166, "per-message TTL is disabled"));
    }
}

/// Nothing pulls here: the source's messages are handed over. A stream without TTLs keeps them, and
/// one with TTLs does not. Fails if a sourced TTL is refused, or applied where TTLs are off.
#[test]
fn jetstream_message_ttl_when_sourcing() {
    let source = "Nats-TTL: 1s\r\nNats-Stream-Source: O 1 > > s.a";
    for (config, left) in [(config(), 1), (timed(), 0)] {
        let mut pair = Pair::new(&config);
        assert_eq!(pair.source("s.a", source, "").commit(), ack(1));
        pair.run_for_ms(2000);
        assert_eq!((pair.one.span().0, pair.two.span().0), (left, left));
        pair.assert_same();
    }
}

/// nats-server counts what is to end, and here nothing is proposed when it would have.
/// Fails if `Lifetimes::ended` names what is gone.
#[test]
fn jetstream_remove_ttl_on_remove_msg() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..timed() });
        pair.publish_ttl("1h").commit();
        pair.delete(1).commit();
        pair.pass(Duration::from_secs(3601));
        pair.log.commit();
        assert!(
            pair.log.records.last().expect("a record").1.entries.is_empty(),
            "nothing to remove"
        );
        assert_eq!(pair.one.stream.deadline(), None);
    }
}

/// Fails if a message that ends later takes the place of the next end.
#[test]
fn jetstream_message_ttl_not_expiring() {
    for storage in STORAGES {
        let mut pair = Pair::new(&StreamConfig { storage, ..timed() });
        pair.publish_ttl("1h");
        assert_eq!(pair.publish_ttl("1s").commit(), ack(2));
        for _ in 0..15 {
            pair.publish_ttl("1h");
            pair.pass(Duration::from_millis(100));
            pair.commit();
        }
        assert!(
            pair.one.kept().contains(&1) && !pair.one.kept().contains(&2),
            "{:?}",
            pair.one.kept()
        );
        pair.assert_same();
    }
}

/// Fails if the id of a refused message stays known.
#[test]
fn jetstream_cluster_ttl_and_dedupe() {
    let mut pair = Pair::plain();
    let off = error(400, 10166, "per-message TTL is disabled");
    for _ in 0..2 {
        assert_eq!(pair.publish_ttl("10s\r\nNats-Msg-Id: msgId").answer(), off);
    }
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: msgId", "").commit(), ack(1));
}

/// Fails if the id of a refused message stays known.
#[test]
fn jetstream_cluster_invalid_ttl_and_dedupe() {
    let mut pair = Pair::new(&timed());
    for ttl in ["invalid!", "-10s"] {
        let refused = pair.publish_ttl(&format!("{ttl}\r\nNats-Msg-Id: msgId")).answer();
        assert_eq!(refused, error(400, 10165, "invalid per-message TTL"));
    }
    assert_eq!(pair.publish_ttl("10s\r\nNats-Msg-Id: msgId").commit(), ack(1));
}

/// nats-server's store removes by its own clock; here the leader proposes it.
/// Fails if deletes in the middle keep `Lifetimes` from what comes behind them.
#[test]
fn file_store_age_limit() {
    let mut pair = Pair::new(&StreamConfig { max_age: SECOND, ..config() });
    pair.publish_many("s.a", "Hello World", 500).commit();
    assert_eq!(pair.one.span(), (500, 1, 500));
    pair.run_for_ms(2000);
    assert_eq!((pair.two.span(), pair.two.stream.state().bytes.get()), ((0, 501, 500), 0));
    pair.publish_many("s.a", "Hello World", 500).commit();
    assert_eq!(pair.one.span(), (500, 501, 1000));
    pair.delete_all([502, 602, 702, 802]).commit();
    assert_eq!(pair.one.span().0, 496);
    pair.run_for_ms(2000);
    assert_eq!((pair.two.span(), pair.two.stream.state().bytes.get()), ((0, 1001, 1000), 0));
    pair.assert_same();
}

/// nats-server's follower removes by its own clock while it is away, and may begin elsewhere; here the
/// follower that was away has what the log says, whenever it comes back.
/// Fails if a replica removes what has ended by itself.
#[test]
fn jetstream_cluster_first_seq_mismatch() {
    let mut pair = Pair::new(&StreamConfig { max_age: 2 * SECOND, ..config() });
    for _ in 0..10 {
        pair.publish_each("s.a", 5);
        pair.pass(Duration::from_millis(250));
    }
    let first = pair.two.stream.state().first;
    assert!(first.get() > 1, "some have ended");
    for _ in 0..16 {
        (0..5).for_each(|_| _ = pair.publish("s.a", "x").commit_alone());
        pair.pass(Duration::from_millis(250));
    }
    pair.commit_alone();
    pair.two.now = pair.one.now;
    pair.two = pair.two.restart();
    assert_eq!(pair.two.stream.state().first, first, "time alone removes nothing");
    pair.log.feed(&mut pair.two);
    pair.assert_same();
}
