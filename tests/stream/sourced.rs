//! Messages of other streams, as a source brings them: stored as they were there.

use crate::counter::{counting, told};
use crate::rig::{Pair, ack, assert_contains, error};

const ORIGIN: &str = "Nats-Stream-Source: T 7 > > t.a";

#[test]
fn what_a_source_brings_is_stored_as_it_was() {
    let mut pair = Pair::plain();
    // On a subject, with a time to live and an increment, none of which a publisher may bring here.
    let fields = format!("Nats-TTL: 5s\r\nNats-Incr: 3\r\n{ORIGIN}");
    let refused = pair.publish_with("t.a", &fields, r#"{"val":"3"}"#).answer();
    assert_eq!(refused, error(400, 10060, "expected stream does not match"));
    assert_eq!(pair.source("t.a", &fields, r#"{"val":"3"}"#).commit(), ack(1));
    assert_eq!(pair.two.header(1), format!("NATS/1.0\r\n{fields}\r\n\r\n"));
    assert_eq!(pair.two.payload(1), r#"{"val":"3"}"#);
    assert!(pair.two.stored(1).view().sourced);
    pair.assert_same();
    // Messages that no stream accepts are refused here too.
    assert_eq!(pair.source("t..a", &fields, "x").answer(), error(400, 10003, "bad request"));
    assert_contains(pair.source("t.a", "Nats-Incr: x", "x").answer(), "10171");
    let other = pair.source("t.a", "Nats-Expected-Stream: T", "x").answer();
    assert_eq!(other, error(400, 10060, "expected stream does not match"));
    let first = pair.source("t.a", "Nats-Msg-Id: 1", "x").id;
    let second = pair.source("t.a", "Nats-Msg-Id: 1", "x").commit();
    assert_eq!(pair.one.answer(first), ack(2));
    assert_contains(second, "10158");
}

#[test]
fn a_counter_takes_up_what_other_streams_have_counted() {
    let mut pair = Pair::new(&counting());
    pair.publish_with("s.a", "Nats-Incr: 2", "").commit();
    pair.bring("T 1 > > t.a", 1, 40);
    // One was lost in transit: the sums show its amount.
    let next = pair.bring("T 3 > > t.a", 1, 45).id;
    let other = pair.bring("T 4 > > <&>", 1, -7).id;
    let short = pair.bring("U 1", 1, 100).commit();
    assert_eq!(pair.one.answer(next), told(3, "47"));
    assert_eq!(pair.one.answer(other), told(4, "40"));
    assert_eq!(short, told(5, "140"));
    assert!(pair.two.header(3).contains("Nats-Incr: 5\r\n"), "{}", pair.two.header(3));
    let sources = r#"{"T":{"\u003c\u0026\u003e":"-7","t.a":"45"},"U":{"s.a":"100"}}"#;
    assert!(pair.two.header(5).contains(&format!("Nats-Counter-Sources: {sources}\r\n")));
    // Local increments include them, also on the next leader.
    pair.restart_leader();
    let own = pair.publish_with("s.a", "Nats-Incr: 1", "").id;
    pair.propose_own();
    let again = pair.bring("T 5 > > t.a", 1, 46).commit();
    assert_eq!((pair.one.answer(own), again), (told(6, "141"), told(7, "142")));
    assert!(pair.two.header(6).contains(&format!("Nats-Counter-Sources: {sources}\r\n")));
    assert!(pair.two.header(7).contains(r#""t.a":"46""#));
    pair.assert_same();
}

#[test]
fn an_invalid_sum_from_a_source_is_ignored() {
    let mut pair = Pair::new(&counting());
    let broken = error(400, 10172, "message counter is broken");
    for payload in ["", "7", r#"{"val":"x"}"#] {
        let fields = format!("Nats-Incr: 1\r\n{ORIGIN}");
        assert_eq!(pair.source("s.a", &fields, payload).answer(), broken, "{payload}");
    }
    // A publisher has no sum, so it cannot pass for a source.
    assert_eq!(pair.publish_with("s.a", &format!("Nats-Incr: 1\r\n{ORIGIN}"), "").answer(), broken);
    assert_contains(pair.source("s.a", ORIGIN, r#"{"val":"1"}"#).answer(), "10169");
}

/// Fails if a publisher of another stream says what is stored here.
#[test]
fn a_sourced_trace_only_message_is_stored() {
    let mut pair = Pair::plain();
    let fields = "Nats-Trace-Dest: t\r\nNats-Trace-Only: true";
    assert_eq!(pair.source("t.a", fields, "x").commit(), ack(1));
    assert_eq!(pair.two.header(1), format!("NATS/1.0\r\n{fields}\r\n\r\n"));
    assert!(pair.one.traces.is_empty());
}

#[test]
fn a_sourced_rollup_removes_nothing_from_a_stream_that_forbids_rollups() {
    let mut pair = Pair::plain();
    pair.source("t.a", ORIGIN, "first");
    for fields in ["Nats-Rollup: all", "Nats-Schedule-Next: purge\r\nNats-Scheduler: t.a"] {
        pair.source("t.b", fields, "x");
    }
    pair.commit();
    assert_eq!([1, 2, 3].map(|at| pair.two.payload(at)), ["first", "x", "x"]);
    pair.assert_same();
}
