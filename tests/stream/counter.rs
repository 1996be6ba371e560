//! Counters: each message adds to what the last one of its subject says.

use std::sync::Arc;

use bytes::Bytes;
use jetwake::command::Command;
use jetwake::ids::ByteCount;
use jetwake::wire::{StreamConfig, StreamMessageView};

use crate::apply::push_purge;
use crate::batch::batch_ack;
use crate::rig::{Pair, Request, assert_contains, config, error};

pub(crate) fn counting() -> StreamConfig {
    StreamConfig { allow_msg_counter: true, allow_atomic: true, ..config() }
}

impl Pair {
    /// Publishes an increment, which may have to wait for a read of the sum.
    pub(crate) fn add(&mut self, subject: &str, increment: &str) -> Request<'_> {
        let request = self.publish_with(subject, &format!("Nats-Incr: {increment}"), "");
        request.pair.propose_own();
        request
    }

    /// Passes on the sum and last increment of a counter in another stream.
    pub(crate) fn bring(&mut self, origin: &str, increment: i64, sum: i64) -> Request<'_> {
        let fields = format!("Nats-Incr: {increment}\r\nNats-Stream-Source: {origin}");
        self.source("s.a", &fields, &format!(r#"{{"val":"{sum}"}}"#))
    }

    /// Commits a message without the checks of a counter, as another server would.
    pub(crate) fn store_unchecked(&mut self, fields: &str, payload: &str) {
        let header = format!("NATS/1.0\r\n{fields}\r\n\r\n");
        let (header, payload) = (header.as_bytes(), payload.as_bytes());
        let (subject, sequence) = (b"s.a", self.one.stream.state().last);
        let message = StreamMessageView { subject, sequence, timestamp: 5, ..Default::default() };
        self.push_message(StreamMessageView { header, payload, ..message });
        self.commit();
    }

    /// Publishes a message that the leader cannot propose yet, and leaves its commands in `out`.
    fn ask(&mut self, subject: Bytes, fields: &str, payload: Bytes) -> u64 {
        let id = self.log.next_request();
        let header = Bytes::from(format!("NATS/1.0\r\n{fields}\r\n\r\n"));
        assert!(
            self.one
                .step(|stream, cx| stream.publish(cx, id, (subject, header, payload)))
                .is_none()
        );
        id.get()
    }
}

pub(crate) fn told(sequence: u64, value: &str) -> String {
    format!(r#"{{"stream":"S","seq":{sequence},"val":"{value}"}}"#)
}

#[test]
fn a_message_adds_to_the_sum_of_its_subject() {
    let mut pair = Pair::new(&counting());
    let first = pair.add("s.a", "1").id;
    let second = pair.add("s.a", "+20").id;
    let other = pair.add("s.b", "-3").commit();
    assert_eq!(pair.one.answer(first), told(1, "1"));
    assert_eq!(pair.one.answer(second), told(2, "21"), "with what was in flight");
    assert_eq!(other, told(3, "-3"));
    let third = pair.add("s.a", "99999999999999999999999999").commit();
    assert_eq!(third, told(4, "100000000000000000000000020"));
    assert_eq!(pair.two.payload(4), r#"{"val":"100000000000000000000000020"}"#);
    pair.assert_same();
}

#[test]
fn an_unknown_sum_is_read_while_later_increments_wait() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5");
    pair.add("s.b", "7").commit();
    pair.restart_leader();
    // The store answers late.
    let mut ids = Vec::new();
    for subject in ["s.a", "s.a", "s.c", "s.b"] {
        ids.push(pair.ask(subject.into(), "Nats-Incr: 1", Bytes::new()));
        assert!(pair.one.step(|stream, cx| stream.next_proposal(cx)).is_none());
    }
    let reads: Vec<_> = std::iter::from_fn(|| pair.one.out.pop()).collect();
    assert_eq!(reads.len(), 2, "one read a subject: {reads:?}");
    for read in reads {
        assert!(matches!(read, Command::Read { .. }));
        pair.one.out.push(read);
    }
    pair.one.with_stream(|_, _| {});
    pair.propose_own();
    pair.commit();
    let answers: Vec<_> = ids.iter().map(|id| pair.one.answer(*id)).collect();
    assert_eq!(answers, [told(3, "6"), told(4, "7"), told(5, "1"), told(6, "8")]);
    pair.assert_same();
}

/// Fails if a sum goes on from a message that was never stored.
#[test]
fn a_message_that_was_passed_over_counts_nothing() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5").commit();
    push_purge(&mut pair.log, "", 100);
    assert_contains(pair.add("s.a", "1").commit(), r#""err_code":10063"#);
    assert_eq!(pair.add("s.a", "2").commit(), told(100, "2"));
    pair.assert_same();
}

#[test]
fn increments_waiting_for_a_sum_are_answered_when_leadership_ends() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5").commit();
    pair.restart_leader();
    let id = pair.ask("s.a".into(), "Nats-Incr: 1", Bytes::new());
    pair.one.step(|stream, cx| stream.leadership_lost(cx));
    pair.one.with_stream(|_, _| {});
    assert_contains(pair.one.answer(id), "10008");
}

/// The store may be read again the next time.
#[test]
fn a_failed_read_fails_only_the_increments_waiting_for_it() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5").commit();
    pair.restart_leader();
    let waits = pair.ask("s.a".into(), "Nats-Incr: 1", Bytes::new());
    let Some(Command::Read { id: load, .. }) = pair.one.out.pop() else {
        panic!("it reads the sum")
    };
    // An invalid increment does not wait with it.
    let large = pair.ask("s.a".into(), "Nats-Incr: 1", "x".repeat(2 << 20).into());
    pair.one.with_stream(|_, _| {});
    assert_contains(pair.one.answer(large), "10054");
    pair.one.with_stream(|stream, cx| stream.handle_read_failed(cx, load, "no"));
    pair.propose_own();
    assert_contains(pair.one.answer(waits), "10172");
    assert_eq!(pair.add("s.a", "1").commit(), told(2, "6"));
}

#[test]
fn a_sum_goes_back_to_what_is_left_after_a_delete() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5");
    pair.add("s.a", "5").commit();
    pair.delete(2).commit();
    assert_eq!(pair.add("s.a", "1").commit(), told(3, "6"));
}

#[test]
fn what_is_wrong_with_an_increment_is_said_as_upstream_does() {
    let mut pair = Pair::plain();
    assert_eq!(pair.add("s.a", "1").answer(), error(400, 10168, "message counters is disabled"));
    let mut pair = Pair::new(&StreamConfig { allow_rollup_hdrs: true, ..counting() });
    let invalid = error(400, 10171, "message counter increment is invalid");
    for (fields, payload, refused) in [
        ("", "", error(400, 10169, "message counter increment is missing")),
        ("Other: 1", "", error(400, 10169, "message counter increment is missing")),
        ("Nats-Incr: x", "", invalid.clone()),
        ("Nats-Incr: 1.5", "", invalid.clone()),
        ("Nats-Incr: 1", "x", error(400, 10170, "message counter has payload")),
        ("Nats-Incr: 1\r\nNats-Rollup: sub", "", invalid.clone()),
        ("Nats-Incr: 1\r\nNats-Counter-Sources: x", "", invalid.clone()),
        ("Nats-Incr: 1\r\nNats-Expected-Stream: S", "", invalid.clone()),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Sequence: 0", "", invalid.clone()),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Msg-Id: m", "", invalid.clone()),
        ("Nats-Incr: 1\r\nNats-Expected-Last-Subject-Sequence: 0", "", invalid),
        (
            "Nats-Incr: 1\r\nNats-Stream-Source: T 1",
            "",
            error(400, 10172, "message counter is broken"),
        ),
    ] {
        let id = pair.publish_with("s.a", fields, payload).answer();
        assert_eq!(id, refused, "{fields} {payload}");
    }
}

#[test]
fn counts_from_other_streams_are_carried_forward() {
    let mut pair = Pair::new(&counting());
    let sources = r#"Nats-Counter-Sources: {"T":{"t.a":"40"}}"#;
    pair.store_unchecked(sources, r#"{"val":"40"}"#);
    assert_eq!(pair.add("s.a", "2").commit(), told(2, "42"));
    assert_contains(pair.one.header(2), sources);
}

#[test]
fn a_counter_that_is_broken_stays_so() {
    let mut pair = Pair::new(&counting());
    pair.store_unchecked("A: b", "no sum");
    assert_eq!(pair.add("s.a", "2").answer(), error(400, 10172, "message counter is broken"));
}

#[test]
fn a_batch_counts_in_order() {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5").commit();
    pair.restart_leader();
    let mut last = 0;
    for number in 1..=3 {
        let commit = if number == 3 { "\r\nNats-Batch-Commit: 1" } else { "" };
        let fields = format!(
            "Nats-Incr: {number}\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{commit}"
        );
        last = pair.publish_with("s.a", &fields, "").id;
    }
    pair.propose_own();
    pair.commit();
    assert_eq!(pair.one.answer(last), batch_ack(4, "b", 3));
    assert_eq!(pair.two.payload(4), r#"{"val":"11"}"#);
    assert_eq!(pair.add("s.a", "0").commit(), told(5, "11"));
    pair.assert_same();
}

/// A leader of a stream with two counters, which knows the sum of neither.
fn forgetful() -> Pair {
    let mut pair = Pair::new(&counting());
    pair.add("s.a", "5");
    pair.add("s.b", "7").commit_alone();
    pair.restart_leader();
    pair
}

/// Fails if a sum is read for a message that is refused whatever the sum is.
#[test]
fn no_sum_is_read_for_an_invalid_increment() {
    let mut pair = forgetful();
    let plain = Bytes::from_static(b"s.a");
    for (fields, code) in [
        ("Nats-Incr: x", "10171"),
        ("Other: 1", "10169"),
        ("Nats-Incr: 1\r\nNats-TTL: 1s", "10166"),
        ("Nats-Incr: 1\r\nNats-Expected-Stream: T", "10171"),
    ] {
        let id = pair.ask(plain.clone(), fields, Bytes::new());
        assert_eq!(pair.one.out.len(), 1, "only the answer to {fields}");
        pair.one.with_stream(|_, _| {});
        assert_contains(pair.one.answer(id), code);
    }
}

/// Fails if a subject that was looked up is kept as a slice of the request, or is never forgotten.
#[test]
fn nothing_of_a_request_stays_in_memory() {
    let mut pair = forgetful();
    let frames = [b"s.a", b"s.b"].map(|subject| Arc::<[u8]>::from(&subject[..]));
    let fields = "Nats-Incr: 1\r\nNats-Msg-Id: m";
    let [stored, refused] = frames
        .each_ref()
        .map(|frame| pair.ask(Bytes::from_owner(frame.clone()), fields, Bytes::new()));
    pair.one.with_stream(|_, _| {});
    pair.propose_own();
    pair.commit();
    assert_eq!(pair.one.answer(stored), told(3, "6"));
    assert_eq!(pair.one.answer(refused), error(409, 10158, "duplicate message id is in process"));
    assert_eq!(frames.each_ref().map(Arc::strong_count), [1, 1]);
}

/// Fails if only the number of messages that wait for a sum is bounded.
#[test]
fn increments_waiting_for_a_sum_share_the_proposal_limit() {
    let mut pair = forgetful();
    pair.one.limits.proposals_waiting = ByteCount::new(1000);
    let large = format!("Nats-Incr: 1\r\nA: {}", "x".repeat(600));
    let ids = ["s.a", "s.b"].map(|subject| pair.ask(subject.into(), &large, Bytes::new()));
    let small = pair.ask("s.b".into(), "Nats-Incr: 1", Bytes::new());
    pair.one.with_stream(|_, _| {});
    assert_eq!(pair.one.answer(ids[1]), error(503, 10023, "insufficient resources"));
    pair.propose_own();
    pair.commit();
    assert_eq!((pair.one.answer(ids[0]), pair.one.answer(small)), (told(3, "6"), told(4, "8")));
}
