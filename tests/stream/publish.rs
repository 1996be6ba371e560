//! A leader's answers, and its proposals in flight.

use bytes::Bytes;
use jetwake::ids::{ByteCount, RequestId, Sequence};
use jetwake::internals::stream::check_config;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{
    DiscardPolicy, EntryKind, GoTime, MessageDelete, StreamConfig, StreamPurge, StreamSource,
};

use crate::rig::{Log, Pair, Replica, ack, config, duplicate, error};

#[test]
fn a_publish_is_answered_when_it_is_applied() {
    let mut pair = Pair::plain();
    let (a, b) = (pair.publish("s.a", "x").id, pair.publish("s.b", "y").id);
    assert!(pair.one.answers.is_empty());
    pair.commit();
    assert_eq!((pair.one.answer(a), pair.one.answer(b)), (ack(1), ack(2)));
}

#[test]
fn a_message_id_is_stored_once() {
    let mut pair = Pair::plain();
    let first = pair.publish_with("s.a", "Nats-Msg-Id: m", "x").id;
    let conflict = pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer();
    assert_eq!(conflict, error(409, 10158, "duplicate message id is in process"));
    pair.commit();
    assert_eq!(pair.one.answer(first), ack(1));
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer(), duplicate(1));
    pair.one.now = pair.one.now + Duration::from_secs(121);
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit(), ack(2));
}

#[test]
fn defect_45_ids_in_flight_do_not_outlive_the_leadership() {
    let mut pair = Pair::plain();
    let lost = pair.publish_with("s.a", "Nats-Msg-Id: m", "x").id;
    pair.one.step_down();
    assert_eq!(
        pair.one.answer(lost),
        error(503, 10008, "JetStream system temporarily unavailable")
    );
    // Another leader never saw it; this one leads again.
    pair.log = Log::new();
    pair.log.next_request();
    pair.one.lead();
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit(), ack(1));
}

#[test]
fn another_leaders_ids_are_known_here() {
    let mut pair = Pair::plain();
    pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit();
    assert!(pair.two.answers.is_empty(), "only the leader answers");
    pair.two.lead();
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer(), duplicate(1));
}

#[test]
fn defect_44_a_proposal_that_is_not_taken_costs_no_sequence() {
    let mut pair = Pair::plain();
    pair.log.full = true;
    let refused = pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer();
    assert_eq!(refused, error(503, 10023, "insufficient resources"));
    pair.log.full = false;
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit(), ack(1));
}

#[test]
fn expected_sequences_count_what_is_in_flight() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x");
    let last = "Nats-Expected-Last-Sequence: 0";
    let wrong = pair.publish_with("s.a", last, "x").answer();
    assert_eq!(wrong, error(400, 10071, "wrong last sequence: 1"));
    assert_eq!(pair.publish_with("s.b", "Nats-Expected-Last-Sequence: 1", "x").commit(), ack(2));
}

#[test]
fn the_last_sequence_of_a_subject_is_expected() {
    let mut pair = Pair::plain();
    let expect = |n: u64| format!("Nats-Expected-Last-Subject-Sequence: {n}");
    let first = pair.publish_with("s.a", &expect(0), "x").id;
    let [loser, guesser] = [0, 1].map(|last| pair.publish_with("s.a", &expect(last), "x").id);
    assert!(!pair.one.answered(loser), "the first may still be lost");
    let other = pair.publish_with("s.b", &expect(0), "x").after_race();
    assert_eq!((pair.one.answer(first), other), (ack(1), ack(2)));
    assert_eq!(pair.one.answer(loser), error(400, 10071, "wrong last sequence: 1"));
    assert_eq!(pair.one.answer(guesser), error(400, 10164, "wrong last sequence"));
    let wrong = pair.publish_with("s.a", &expect(2), "x").answer();
    assert_eq!(wrong, error(400, 10071, "wrong last sequence: 1"));
    let wild = format!("{}\r\nNats-Expected-Last-Subject-Sequence-Subject: s.*", expect(2));
    assert_eq!(pair.publish_with("s.a", &wild, "x").commit(), ack(3));
    let missing = "Nats-Expected-Last-Subject-Sequence-Subject: s.a";
    let missing = pair.publish_with("s.a", missing, "x").answer();
    let text = "missing sequence for expected last sequence per subject";
    assert_eq!(missing, error(400, 10193, text));
}

#[test]
fn the_last_message_id_is_expected() {
    let mut pair = Pair::plain();
    let expect = |id: &str| format!("Nats-Expected-Last-Msg-Id: {id}");
    pair.publish_with("s.a", "Nats-Msg-Id: m1", "x");
    let wrong = pair.publish_with("s.a", &expect("m0"), "x").answer();
    assert_eq!(wrong, error(400, 10070, "wrong last msg ID: m1"));
    assert_eq!(pair.publish_with("s.a", &expect("m1"), "x").commit(), ack(2));
    let none = pair.publish_with("s.a", &expect("m1"), "x").answer();
    assert_eq!(none, error(400, 10070, "wrong last msg ID: "));
}

#[test]
fn refusals_have_upstreams_codes_and_texts() {
    let config = StreamConfig { max_msg_size: 100, ..config() };
    let limits = Limits { publishes_in_flight: 1, ..Limits::default() };
    let mut pair = Pair::with(&config, &limits);
    pair.one.step_down();
    let not_leader = pair.publish("s.a", "x").answer();
    assert_eq!(not_leader, error(500, 10009, "JetStream cluster can not handle request"));
    pair.one.lead();
    let large = "x".repeat(101);
    let long = format!("Nats-Msg-Id: {}", "x".repeat(66_000));
    for (subject, fields, payload, answer) in [
        ("s.a", "", &*large, error(400, 10054, "message size exceeds maximum allowed")),
        ("s.a", &long, "", error(400, 10054, "message size exceeds maximum allowed")),
        ("s..a", "", "", error(400, 10003, "bad request")),
        ("s.*", "", "", error(400, 10003, "bad request")),
        ("t.a", "", "", error(400, 10060, "expected stream does not match")),
        ("s.a", "Nats-Expected-Stream: T", "", error(400, 10060, "expected stream does not match")),
        ("s.a", "Nats-Rollup: sub", "", error(500, 10111, "rollup not permitted")),
        ("s.a", "Nats-TTL: 1s", "", error(400, 10166, "per-message TTL is disabled")),
        ("s.a", "Nats-Incr: +1", "", error(400, 10168, "message counters is disabled")),
        ("s.a", "Nats-Batch-Id: b", "", error(400, 10174, "atomic publish is disabled")),
        ("s.a", "Nats-Schedule: @at", "", error(400, 10188, "message schedules is disabled")),
    ] {
        let id = pair.publish_with(subject, fields, payload).answer();
        assert_eq!(id, answer, "{subject} {fields:.40}");
    }
    pair.publish("s.a", "x");
    assert_eq!(pair.publish("s.a", "x").answer(), error(503, 10023, "insufficient resources"));
}

/// A message with every fault. They are repaired one by one, and each time the next in
/// nats-server's order is reported.
#[test]
fn of_many_faults_the_first_in_nats_server_order_is_reported() {
    let large = "x".repeat(70_000);
    let faults = [
        ("Nats-Incr: +1", 10168),
        ("Nats-Expected-Stream: T", 10060),
        ("Nats-TTL: 1s", 10166),
        ("Nats-Msg-Id: known", 0),
        ("Nats-Expected-Last-Sequence: 9", 10071),
        ("Nats-Expected-Last-Subject-Sequence: 9", 10071),
        ("Nats-Schedule: @at", 10188),
        ("Nats-Scheduler: s.b", 10212),
        ("Nats-Rollup: sub", 10111),
        ("Nats-Expected-Last-Msg-Id: other", 10070),
        ("", 10077),
    ];
    let discard = DiscardPolicy::New;
    let config = StreamConfig { max_msgs: 1, max_msg_size: 80_000, discard, ..config() };
    let mut one = Replica::empty("n1", &config);
    let mut log = Log::new();
    // The last fault comes first, so that the header's own order says nothing.
    let fields = |mended: usize| {
        let left: Vec<&str> = faults[mended..].iter().rev().map(|(field, _)| *field).collect();
        left[usize::from(left.len() > 1)..].join("\r\n")
    };
    let mut told = |one: &mut Replica, subject: &str, fields: &str, payload: &str| {
        let id = log.publish_with(one, subject, fields, payload);
        log.commit_to(&mut [&mut *one]);
        let answer: serde_json::Value = serde_json::from_str(&one.answer(id)).expect("JSON");
        answer["error"]["err_code"].as_u64().unwrap_or(0)
    };
    let long = format!("{}\r\nX: {large}", fields(0));
    assert_eq!(told(&mut one, "t.a", &long, &large), 10060);
    assert_eq!(told(&mut one, "s.a", &long, &large), 10009);
    let mut sealed = Replica::empty("n1", &StreamConfig { sealed: true, ..config });
    one.lead();
    sealed.lead();
    assert_eq!(told(&mut sealed, "s.a", &long, &large), 10109);
    assert_eq!(told(&mut one, "s.a", "Nats-Msg-Id: known", ""), 0);
    assert_eq!(told(&mut one, "s.a", &long, &large), 10054);
    assert_eq!(told(&mut one, "s.a", &long, ""), 10097);
    for (mended, (fault, code)) in faults.iter().enumerate() {
        assert_eq!(told(&mut one, "s.a", &fields(mended), ""), *code, "{fault}");
    }
}

#[test]
fn a_mirror_takes_nothing_of_publishers() {
    let mirror = Some(StreamSource { name: "O".into(), ..StreamSource::default() });
    let config = StreamConfig { mirror, ..StreamConfig::new("S", []) };
    let refused = check_config(&config).expect_err("mirrors are not supported");
    assert_eq!(refused.field, "mirror");
    let mut pair = Pair::new(&config);
    assert_eq!(
        pair.publish("S", "x").answer(),
        error(400, 10060, "expected stream does not match")
    );
}

#[test]
fn a_delete_says_whether_to_erase_the_bytes() {
    for no_erase in [false, true] {
        let mut pair = Pair::plain();
        pair.publish("s.a", "x").commit();
        pair.log.delete_with(&mut pair.one, 1, no_erase);
        pair.commit();
        let (_, record, _) = pair.log.records.last().expect("a record");
        let (_, entry) = record.entries.views().next().expect("an entry");
        let delete = MessageDelete::decode(&Bytes::copy_from_slice(entry), &pair.one.limits);
        assert_eq!(delete.expect("a delete").no_erase, no_erase);
    }
}

#[test]
fn a_header_of_64_kib_is_refused_as_in_nats_server() {
    let mut pair = Pair::plain();
    let fields = format!("Nats-Msg-Id: {}", "x".repeat(66_000));
    let id = pair.publish_with("s.a", &fields, "").answer();
    assert_eq!(id, error(400, 10097, "header size exceeds maximum allowed of 64k"));
}

#[test]
fn a_large_message_is_compressed_and_read_back_whole() {
    let mut pair = Pair::plain();
    let payload = "compress me ".repeat(2000);
    pair.publish("s.a", &payload).commit();
    let stored = pair.one.store.messages.values().next().expect("stored");
    assert!(stored[0] == 14 && stored.len() < payload.len() / 10);
    assert_eq!(pair.one.stream.state().bytes.get(), 22 + 3 + 8 + payload.len() as u64);
    let id = pair.log.next_request();
    let read = (10, ByteCount::new(1));
    pair.one.with_stream(|stream, cx| stream.read(cx, id, Sequence::ZERO, read));
    assert!(pair.one.answers[&RequestId::new(2)].contains(&payload));
}

#[test]
fn a_trace_follows_a_message_to_where_it_is_stored_and_is_taken_once() {
    let mut pair = Pair::plain();
    let traced = pair.publish_with("s.a", "Nats-Trace-Dest: t", "x").id;
    pair.publish("s.a", "x");
    assert!(pair.one.traces.is_empty());
    pair.commit();
    assert_eq!(pair.one.traces, [(traced, Some(1))]);
    let header = pair.one.header(1);
    let over = "NATS/1.0\r\nNats-Trace-Dest: trace disabled\r\n\r\n";
    assert_eq!(header, over, "whoever is sent the message traces it no further");
    let wrong = "Nats-Trace-Dest: t\r\nNats-Expected-Last-Sequence: 9";
    let refused = pair.publish_with("s.a", wrong, "x").id;
    pair.log.full = true;
    let full = pair.publish_with("s.a", "Nats-Trace-Dest: t", "x").id;
    pair.log.full = false;
    assert_eq!(pair.one.traces[1..], [(refused, None), (full, None)]);
    // A message lost with the leadership is traced no further.
    pair.publish_with("s.a", "Nats-Trace-Dest: t", "x");
    pair.one.step_down();
    pair.one.lead();
    pair.commit();
    assert_eq!(pair.one.traces.len(), 3);
}

/// Fails if the proposal of a purge leaves out what nats-server's has.
#[test]
fn a_purge_names_its_stream_and_how_far_its_leader_was() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "x");
    pair.publish("s.a", "y").commit();
    pair.purge("s.a", 0, 1);
    pair.log.commit();
    let (_, record, _) = pair.log.records.last().expect("the purge");
    let entries = record.entries.data_of(EntryKind::Normal);
    let purge = StreamPurge::decode(&entries[0], &pair.one.limits).expect("a purge");
    assert_eq!((&*purge.stream, purge.last.get()), ("S", 2));
}

#[test]
fn a_stream_may_begin_with_a_later_sequence() {
    let mut pair = Pair::new(&StreamConfig { first_seq: 100, ..config() });
    assert_eq!((pair.one.stream.info().first_seq, pair.one.stream.info().last_seq), (100, 99));
    assert_eq!(pair.publish("s.a", "x").commit(), ack(100));
    pair.assert_same_across_restarts();
}

#[test]
fn a_stream_says_when_its_ends_were_published() {
    let mut pair = Pair::plain();
    let times = |one: &Replica| (one.stream.info().first_ts, one.stream.info().last_ts);
    assert_eq!(times(&pair.one), (GoTime::ZERO, GoTime::ZERO));
    let first = GoTime::from_unix_nanos(pair.one.now.as_timestamp());
    pair.publish("s.a", "x");
    pair.one.now = pair.one.now + Duration::from_secs(1);
    pair.publish("s.a", "x").commit();
    assert_eq!(times(&pair.one), (first, GoTime::from_unix_nanos(pair.one.now.as_timestamp())));
}

/// Fails if it is proposed, or acknowledged as if it were stored.
#[test]
fn a_message_that_is_only_traced_is_checked_and_goes_nowhere() {
    let mut pair = Pair::plain();
    for only in ["true", "1", "On"] {
        let fields = format!("Nats-Trace-Dest: t\r\nNats-Trace-Only: {only}");
        let traced = pair.publish_with("s.a", &fields, "x").id;
        assert_eq!(pair.one.answer(traced), r#"Silent(b"")"#);
        assert_eq!(pair.one.traces.pop(), Some((traced, None)));
        let wrong = format!("{fields}\r\nNats-Expected-Last-Sequence: 9");
        let refused = pair.publish_with("s.a", &wrong, "x").answer();
        assert_eq!(refused, error(400, 10071, "wrong last sequence: 0"));
        let batch = format!("{fields}\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: 1");
        assert_eq!(pair.publish_with("s.a", &batch, "x").answer(), r#"Silent(b"")"#);
    }
    pair.commit();
    assert!(pair.one.kept().is_empty());
    pair.one.traces.clear();
    for (number, (fields, traced)) in (1..).zip([
        ("Nats-Trace-Dest: t\r\nNats-Trace-Only: no", true),
        ("Nats-Trace-Only: true", false),
        ("Nats-Trace-Dest: trace disabled\r\nNats-Trace-Only: true", false),
    ]) {
        assert_eq!(pair.publish_with("s.a", fields, "x").commit(), ack(number), "{fields}");
        assert_eq!(pair.one.traces.pop().is_some(), traced, "{fields}");
    }
}

/// Fails if a publisher gets an answer that nats-server does not send.
#[test]
fn a_stream_without_acknowledgements_answers_as_in_nats_server() {
    let config = StreamConfig { no_ack: true, allow_atomic: true, ..config() };
    let mut pair = Pair::new(&config);
    let silent = |text: &str| format!("Silent(b{text:?})");
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").commit(), silent(&ack(1)));
    let wrong = pair.publish_with("s.a", "Nats-Expected-Last-Sequence: 9", "x").answer();
    assert_eq!(wrong, silent(&error(400, 10071, "wrong last sequence: 1")));
    let batch = "Nats-Batch-Id: b\r\nNats-Batch-Sequence: 1";
    assert_eq!(pair.publish_with("s.a", batch, "x").answer(), silent(""));
    pair.log.full = true;
    let full = pair.publish("s.a", "x").answer();
    assert_eq!(full, silent(&error(503, 10023, "insufficient resources")));
    pair.log.full = false;
    let lost = pair.publish("s.a", "x").id;
    pair.one.step_down();
    pair.one.lead();
    let unknown = error(503, 10008, "JetStream system temporarily unavailable");
    assert_eq!(pair.one.answer(lost), silent(&unknown));
    // nats-server says these two all the same.
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: m", "x").answer(), duplicate(1));
    let sealed = StreamConfig { sealed: true, ..config };
    let mut pair = Pair::new(&sealed);
    let sealed = pair.publish("s.a", "x").answer();
    assert_eq!(sealed, error(400, 10109, "invalid operation on sealed stream"));
}
