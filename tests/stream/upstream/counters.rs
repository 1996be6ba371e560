//! Counters: `jetstream_test.go` and `jetstream_cluster_4_test.go` of nats-server.

use jetwake::ids::ByteCount;
use jetwake::wire::StreamConfig;
use serde_json::Value;

use crate::counter::{counting, told};
use crate::rig::{Pair, Replica, ack, duplicate, error};

/// The sum stored in a message.
fn value(replica: &Replica, sequence: u64) -> String {
    let json: Value = serde_json::from_str(&replica.payload(sequence)).expect("JSON");
    json["val"].as_str().expect("a sum").to_string()
}

/// This rig cannot recreate a stream under its name, so the two kinds are two streams, and what
/// cannot be changed is refused in `jetstream_allow_msg_counter_incompatible_settings`. Fails if
/// `Stream::count` adds to another sum, or a duplicate counts.
#[test]
fn jetstream_allow_msg_counter() {
    let mut pair = Pair::plain();
    assert_eq!(pair.publish_with("s.a", "Key: Value", "").commit_alone(), ack(1));
    assert_eq!(pair.add("s.a", "1").answer(), error(400, 10168, "message counters is disabled"));

    let mut pair = Pair::new(&counting());
    let invalid = "message counter increment is invalid";
    for (fields, body, code, why) in [
        ("", "", 10169, "message counter increment is missing"),
        ("Key: Value", "", 10169, "message counter increment is missing"),
        ("Key: Value\r\nNats-Incr: 1", "data", 10170, "message counter has payload"),
        ("Nats-Incr: bogus", "", 10171, invalid),
        ("Nats-Incr: 1\r\nNats-Rollup: 1", "", 10171, invalid),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Sequence: 1", "", 10171, invalid),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Subject-Sequence: 1", "", 10171, invalid),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Subject-Sequence-Subject: 1", "", 10171, invalid),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Msg-Id: 1", "", 10171, invalid),
    ] {
        let id = pair.publish_with("s.a", fields, body).answer();
        assert_eq!(id, error(400, code, why), "{fields}");
    }
    for (sequence, increment, sum) in
        [(1, "1", "1"), (2, "2", "3"), (3, "-3", "0"), (4, "1", "1"), (5, "-1", "0")]
    {
        assert_eq!(pair.add("s.a", increment).commit(), told(sequence, sum));
        assert_eq!(value(&pair.two, sequence), sum);
    }
    let once = pair.add("s.a", "1\r\nNats-Msg-Id: dedupe").commit();
    let again = pair.add("s.a", "1\r\nNats-Msg-Id: dedupe").commit();
    assert_eq!(once, told(6, "1"));
    assert_eq!(again, duplicate(6));
    assert_eq!((value(&pair.two, 6), pair.two.kept().len()), ("1".into(), 6));
    pair.assert_same();
    // A message stored by a leader that does not know counters.
    pair.one.step_down();
    pair.store_unchecked("A: b", "");
    pair.one.lead();
    assert_eq!(pair.add("s.a", "1").answer(), error(400, 10172, "message counter is broken"));
}

/// The bound of a server is a field of `Limits` here.
/// Fails if `Stream::count` does not check the size of what it made.
#[test]
fn jetstream_allow_msg_counter_max_payload_and_size() {
    let mut pair = Pair::new(&counting());
    for replica in [&mut pair.one, &mut pair.two] {
        replica.limits.message = ByteCount::new(1024);
    }
    let large = "1".repeat(500);
    let exceeds = error(400, 10054, "message size exceeds maximum allowed");
    assert_eq!(pair.add("s.a", "1").commit(), told(1, "1"));
    assert_eq!(pair.add("s.a", &large).commit(), exceeds);
    assert_eq!(pair.add("s.a", "-2").commit(), told(2, "-1"));
    assert_eq!(pair.add("s.a", &format!("-{large}")).commit(), exceeds);
    assert_eq!(pair.add("s.a", "1").commit(), told(3, "0"));
    // Exactly the first message of a counter.
    for replica in [&mut pair.one, &mut pair.two] {
        pair.log.reconfigure(replica, &StreamConfig { max_msg_size: 37, ..counting() });
    }
    assert_eq!(pair.add("s.a", "1").commit(), told(4, "1"));
    assert_eq!(pair.add("s.a", "10").commit(), exceeds);
    assert_eq!(pair.one.span().2, 4);
}

/// A mirror's refusal is in `tests/meta`; here is what it stores, as a source brings it.
/// Fails if what a source brings is counted where nothing is counted.
#[test]
fn jetstream_allow_msg_counter_source_verbatim() {
    let mut pair = Pair::plain();
    pair.bring("O1 1 foo.* foo foo.1", 1, 1).commit();
    pair.bring("O2 1 foo.* foo foo.2", 2, 2).commit();
    assert_eq!((value(&pair.two, 1), value(&pair.two, 2)), ("1".into(), "2".into()));
    assert!(pair.two.header(2).contains("Nats-Incr: 2\r\n"));
    pair.assert_same();
}

/// Nothing pulls here: what the sources would bring is handed over.
/// Fails if `take_up` keeps one sum for all streams.
#[test]
fn jetstream_allow_msg_counter_source_aggregates() {
    let mut pair = Pair::new(&counting());
    pair.bring("O1 1 foo.* foo foo.1", 1, 1).commit();
    assert_eq!(pair.bring("O2 1 foo.* foo foo.2", 2, 2).commit(), told(2, "3"));
    assert_eq!(value(&pair.two, 2), "3");
    pair.assert_same();
}

/// Nothing pulls here: what the sources would bring is handed over.
/// Fails if `take_up` adds the increment that the message says, and not the sum that it makes.
#[test]
fn jetstream_allow_msg_counter_source_starting_above_zero() {
    let mut pair = Pair::new(&counting());
    assert_eq!(pair.add("s.a", "1").commit(), told(1, "1"));
    // Of each stream only its fifth message is left.
    pair.bring("O1 5 foo.* foo foo.1", 1, 5);
    pair.bring("O2 5 foo.* foo foo.2", 2, 10).commit();
    assert_eq!(pair.add("s.a", "1").commit(), told(4, "17"));
    let header = |sequence| pair.two.header(sequence);
    for (sequence, increment) in [(1, 1), (2, 5), (3, 10), (4, 1)] {
        assert!(header(sequence).contains(&format!("Nats-Incr: {increment}\r\n")), "{sequence}");
    }
    let sources = r#"Nats-Counter-Sources: {"O1":{"foo.1":"5"},"O2":{"foo.2":"10"}}"#;
    assert!(header(4).contains(sources), "{}", header(4));
    pair.assert_same();
}

/// nats-server sets its running total to ten, and here a message in flight does.
/// Fails if a sum in flight is not added to, or one that was applied is believed forever.
#[test]
fn jetstream_cluster_msg_counter_running_total_consistency() {
    let mut pair = Pair::new(&counting());
    let ten = pair.add("s.a", "10").id;
    let behind = pair.add("s.a", "1").commit();
    assert_eq!((pair.one.answer(ten), behind), (told(1, "10"), told(2, "11")));
    // Nothing is in flight: what the store says counts, whatever was known before.
    pair.delete(2).commit();
    assert_eq!(pair.add("s.a", "1").commit(), told(3, "11"));
    assert_eq!(value(&pair.two, 3), "11");
    pair.assert_same();
}
